//! Repeats calls in a fresh instance, to find a module that keeps values between its calls or reads the clock while it
//! loads.
//!
//! Invariant: only the module's code can make a repeat differ. The repeat gets the first run's random values, stops
//! after as many events, and counts for nothing if it exceeds a limit.

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher as _;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use crate::instance::Instance;
use crate::protocol::{Cause, ScriptFailure};

/// How many calls of each command are repeated before sampling begins.
const FIRST_REPEATS: u8 = 4;
/// Between two sampled repeats, calls run for this multiple of the time that a repeat takes.
const SAMPLE_RATIO: u32 = 100;

/// What a request to `runtime/main.js` is about.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Subject<'a> {
    op: &'a str,
    r#type: &'a str,
    #[serde(alias = "transaction", alias = "inbox")]
    command: &'a str,
    /// The key of the cached state that the command starts from.
    token: Option<u64>,
    /// The same for each participant of a transaction.
    tokens: Vec<Option<u64>>,
    /// The key under which the next state is cached, instead of being returned.
    keep: Option<u64>,
}

impl<'a> Subject<'a> {
    pub(crate) fn of(input: &'a str) -> Self {
        serde_json::from_str(input).unwrap_or_default()
    }

    pub(crate) fn difference(&self, module: &str) -> ScriptFailure {
        let name = match self.command {
            "" => self.op,
            command => command,
        };
        let failure = ScriptFailure::new(format!(
            "{module}.js: `{name}` has a different result in a freshly loaded module. Either it is reading a variable \
             that a call changes; keep such values in the aggregate's state. Or the module reads the clock while it \
             loads, as in `.default(Date.now())`, which gives 0; use `context.now` in `decide`"
        ));
        ScriptFailure {
            cause: Cause::Difference,
            ..failure
        }
    }
}

/// Chooses which of an instance's calls are repeated.
#[derive(Debug, Default)]
pub(crate) struct Repeats {
    /// By the hash of a subject.
    counts: HashMap<u64, u8>,
    until_sample: Duration,
}

impl Repeats {
    fn key(&self, subject: &Subject<'_>) -> u64 {
        (self.counts.hasher()).hash_one((subject.op, subject.r#type, subject.command))
    }

    pub(crate) fn is_due(&self, subject: &Subject<'_>) -> bool {
        let count = self.counts.get(&self.key(subject));
        self.until_sample.is_zero() || count.is_none_or(|it| *it < FIRST_REPEATS)
    }

    pub(crate) fn count_call(&mut self, took: Duration) {
        self.until_sample = self.until_sample.saturating_sub(took);
    }

    pub(crate) fn count_repeat(&mut self, subject: &Subject<'_>, took: Duration) {
        let count = self.counts.entry(self.key(subject)).or_default();
        *count = count.saturating_add(1);
        self.until_sample = took * SAMPLE_RATIO;
    }
}

/// A request in the form that an instance without cached states can answer.
#[derive(Debug)]
pub(crate) struct Repeat {
    input: String,
    keep: Option<u64>,
}

impl Repeat {
    /// Must precede the call, which replaces the cached state. Returns `None` if `first` lacks that state.
    pub(crate) fn prepare(
        first: &mut Instance,
        subject: &Subject<'_>,
        input: &str,
    ) -> Option<Self> {
        let input = match subject.token {
            None if subject.tokens.is_empty() => input.to_owned(),
            None => {
                let mut request = members(input)?;
                request.remove("tokens");
                let mut states: Vec<Box<RawValue>> =
                    serde_json::from_str(request.get("states")?.get()).ok()?;
                for (state, token) in states.iter_mut().zip(&subject.tokens) {
                    if let Some(token) = token {
                        *state = cached_state(first, *token)?;
                    }
                }
                request.insert("states".to_owned(), to_raw_value(&states).ok()?);
                serde_json::to_string(&request).ok()?
            }
            Some(token) => {
                let mut request = members(input)?;
                request.remove("token");
                request.insert("state".to_owned(), cached_state(first, token)?);
                serde_json::to_string(&request).ok()?
            }
        };
        let keep = subject.keep;
        Some(Self { input, keep })
    }

    /// Whether `fresh` has another result than `first`, whose last call gave `output`. Returns `None` if the repeat
    /// cannot run.
    pub(crate) fn differs(
        &self,
        first: &mut Instance,
        output: &str,
        mut fresh: Instance,
    ) -> Option<bool> {
        // A call gets its state from the node, so its result does not show a different initial state. A version of the
        // first runtime may be correct although it has one, if its first event overwrites the field.
        if first.runtime > 1 && fresh.initial_states != first.initial_states {
            return Some(true);
        }
        let circumstances = first.circumstances();
        let kept = (self.keep).and_then(|keep| Some((keep, cached_state(first, keep)?)));
        // Run twice, because a counter in the module gives equal results in two fresh instances.
        for _ in 0..2 {
            let repeated = fresh.repeat(&self.input, &circumstances)?;
            if !repeated.is_ok_and(|it| is_same_reply(&it, output)) {
                return Some(true);
            }
            if let Some((keep, state)) = &kept
                && cached_state(&mut fresh, *keep)?.get() != state.get()
            {
                return Some(true);
            }
        }
        Some(false)
    }
}

fn members(object: &str) -> Option<BTreeMap<String, Box<RawValue>>> {
    serde_json::from_str(object).ok()
}

fn cached_state(instance: &mut Instance, token: u64) -> Option<Box<RawValue>> {
    let reply = instance.call(&format!(r#"{{"op":"cached","token":{token}}}"#), true);
    members(&reply.ok()?)?.remove("state")
}

/// Compares two replies, but for what they say of the cache.
fn is_same_reply(one: &str, other: &str) -> bool {
    let result = |reply: &str| {
        let mut reply: Value = serde_json::from_str(reply).ok()?;
        reply.as_object_mut()?.remove("evicted");
        Some(reply)
    };
    one == other || result(one).is_some_and(|it| Some(it) == result(other))
}
