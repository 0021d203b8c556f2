//! Section `[modules]`: deployments of JavaScript modules, and the engines that run them.

use serde::de::{self, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The settings of modules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ModuleSettings {
    /// Whether this node accepts deployments. `None` (written `"auto"`) accepts them only if authentication is on, or
    /// the node listens on a loopback address.
    ///
    /// Default `"auto"`.
    #[serde(serialize_with = "write_auto", deserialize_with = "read_auto")]
    pub allow_deploy: Option<bool>,
    /// Whether the node has the sample types. If not, modules may use their names. `None` (written `"auto"`) is true
    /// in a program that calls `NodeBuilder::samples`. The stock node then does as its cluster did, and a new cluster
    /// has no samples.
    ///
    /// Default `"auto"`.
    #[serde(serialize_with = "write_auto", deserialize_with = "read_auto")]
    pub samples: Option<bool>,
    /// Number of JavaScript engines that run modules in parallel. 0 means one for each core, and at least 2.
    ///
    /// Default 0, range 0 to 128.
    pub engines: usize,
    /// CPU time limit of one call into a module, in milliseconds. Loading a module gets ten times as much, and so does
    /// each replayed event.
    ///
    /// Default 250, range 10 to 60000.
    pub cpu_limit_ms: u64,
    /// Memory of one module in one engine, in bytes. A replay gets three times as much.
    ///
    /// Default 134217728, range 8388608 to 2147483648.
    pub heap_bytes: usize,
    /// The size beyond which no command may enlarge the state of a module's aggregate, in bytes of estimated memory. It
    /// may be at most an eighth of `heap_bytes`, and 0 means that much.
    ///
    /// Default 0, range 0 to 268435456.
    pub max_state_bytes: usize,
    /// Maximum size of a module's source code, in bytes. The size is also limited to half of
    /// `transport.max_message_bytes`.
    ///
    /// Default 4194304, range 1024 to 67108864.
    pub max_source_bytes: usize,
    /// Maximum number of aggregates per type that are replayed to check a new module version before it is activated.
    /// That check stops after four seconds. The remaining aggregates are checked after the activation.
    ///
    /// Default 1000000, range 0 to 1000000.
    pub verify_sample: usize,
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

impl Default for ModuleSettings {
    fn default() -> Self {
        Self {
            allow_deploy: None,
            samples: None,
            engines: 0,
            cpu_limit_ms: 250,
            heap_bytes: 128 << 20,
            max_state_bytes: 0,
            max_source_bytes: 4 << 20,
            verify_sample: 1_000_000,
        }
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
