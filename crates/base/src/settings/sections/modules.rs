//! Section `[modules]`: deployments of JavaScript modules, and the engines that run them.

use serde::de::{self, Unexpected, Visitor};
use serde::{Deserializer, Serializer};

use crate::settings::declaration::section;

section! {
    /// The settings of modules. `None` is written "auto".
    #[non_exhaustive]
    pub struct ModuleSettings {
        /// Whether this node accepts deployments: true, false, or "auto", which is true with `[auth]` or on loopback.
        /// With false, they get 403; modules deployed through other members still run here.
        #[serde(serialize_with = "write_auto", deserialize_with = "read_auto")]
        pub allow_deploy: Option<bool>,
        /// Whether the node has the sample types, views and publications; if not, modules can take their names, such as
        /// `account` and `order`. With "auto", the stock node does as its cluster did, and a new cluster has none; a
        /// program that calls `samples()` has them.
        #[serde(serialize_with = "write_auto", deserialize_with = "read_auto")]
        pub samples: Option<bool>,
        /// Child processes that run modules. 0 means one for each core, and at least 2. Larger lets more calls run at
        /// once; smaller saves memory.
        #[key(range = 0..=128)]
        pub engines: usize = 0,
        /// CPU time of one call into a module, in milliseconds. Loading and each replayed event get ten times as much.
        /// Larger allows heavier rules; smaller frees an engine sooner from an endless loop.
        #[key(range = 10..=60_000)]
        pub cpu_limit_ms: u64 = 250,
        /// Memory of one module in one engine, in bytes. A replay gets three times as much. Larger allows larger
        /// states; smaller bounds the engines' memory.
        #[key(range = 8_388_608..=2_147_483_648)]
        pub heap_bytes: usize = 128 << 20,
        /// Size beyond which no command may enlarge the state of a module's aggregate, in bytes of estimated memory. It
        /// may be at most an eighth of `heap_bytes`, and 0 means that much. Larger allows larger states; smaller keeps
        /// their commands and replays quick.
        #[key(range = 0..=268_435_456)]
        pub max_state_bytes: usize = 0,
        /// Largest source of a module, in bytes. Half of `transport.max_message_bytes` limits it too. Larger allows
        /// more libraries; smaller keeps the log and loading times small.
        #[key(range = 1024..=67_108_864)]
        pub max_source_bytes: usize = 4 << 20,
        /// Maximum number of aggregates per type that a new module version replays before activation, within four
        /// seconds. The others are checked afterwards. Larger finds rarer differences; smaller deploys faster.
        #[key(range = 0..=1_000_000)]
        pub verify_sample: usize = 1_000_000,
    }
}

impl ModuleSettings {
    /// The number of engines to run: `engines`, or if that is 0, the number of cores but at least 2.
    #[doc(hidden)]
    #[must_use]
    pub fn engine_count(&self) -> usize {
        match self.engines {
            0 => std::thread::available_parallelism()
                .map_or(0, std::num::NonZero::get)
                .max(2),
            engines => engines,
        }
    }

    /// The limit on a state: `max_state_bytes`, or if that is 0, the most that the heap allows.
    #[doc(hidden)]
    #[must_use]
    pub fn state_limit(&self) -> usize {
        match self.max_state_bytes {
            0 => self.largest_state_limit(),
            bytes => bytes,
        }
    }

    /// Leaves room for the copies that `evolve` makes, and for the state's JSON in a replay.
    pub(crate) fn largest_state_limit(&self) -> usize {
        self.heap_bytes / 8
    }
}

fn write_auto<S: Serializer>(value: &Option<bool>, serializer: S) -> Result<S::Ok, S::Error> {
    match value {
        Some(value) => serializer.serialize_bool(*value),
        None => serializer.serialize_str("auto"),
    }
}

fn read_auto<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<bool>, D::Error> {
    struct Auto;

    impl Visitor<'_> for Auto {
        type Value = Option<bool>;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("true, false or \"auto\"")
        }

        fn visit_bool<E>(self, value: bool) -> Result<Self::Value, E> {
            Ok(Some(value))
        }

        /// Environment variables arrive as strings.
        fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
            match text {
                "auto" => Ok(None),
                _ => (text.parse().map(Some))
                    .map_err(|_| E::invalid_value(Unexpected::Str(text), &self)),
            }
        }
    }

    deserializer.deserialize_any(Auto)
}
