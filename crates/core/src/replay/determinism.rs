//! Notices an `evolve` that is not deterministic, by folding the same events several times.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::fold::{CHUNK, LoadError, Replayed, guarded};
use super::ports::{self, Journal};
use super::rules::Rules;
use crate::api::names::{ShardId, StreamName};

/// How many folds are compared. A tie between two entries of a `HashMap` escapes them once in 128 times.
pub const FOLDS: usize = 8;

/// What it means that those folds differ.
pub const NOT_DETERMINISTIC: &str = "`evolve` gives different states for the same events; it must not read a clock or \
    random numbers, or depend on the order of a HashMap or HashSet";

/// Returns the first event up to `until` after which the folds differ. They are compared at the records that have a state
/// hash, which bounds the cost for large states.
pub(super) fn first_difference(
    rules: &dyn Rules,
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    until: u64,
) -> Result<Option<u64>, LoadError> {
    let mut folds = [(); FOLDS].map(|()| Replayed::new(rules.initial()));
    loop {
        let records = journal.peek_stream(shard, stream, folds[0].sequence + 1, CHUNK)?;
        for record in &records {
            for fold in &mut folds {
                fold.fold(rules, std::slice::from_ref(record), u64::MAX)?;
            }
            let [first, others @ ..] = &folds;
            let is_last = first.sequence >= until;
            let differs = |other: &Replayed| {
                guarded(|| Ok(rules.has_same_entries(&first.state, &other.state))) == Ok(false)
            };
            if (is_last || rules.recorded_hash(record).is_some()) && others.iter().any(differs) {
                return Ok(Some(first.sequence));
            }
            if is_last {
                return Ok(None);
            }
        }
        if ports::reached_end(&records, CHUNK) {
            return Ok(None);
        }
    }
}

/// For each Rust type whose replay has given another state on this node, a description of the first case. Cheap to
/// clone.
#[derive(Debug, Clone, Default)]
pub struct StateDifferences(Arc<Mutex<BTreeMap<String, String>>>);

impl StateDifferences {
    /// Keeps the difference, unless its type has one.
    pub fn add(&self, stream: &StreamName, what: &str) {
        let mut all = self.0.lock();
        let first = all.entry(stream.aggregate_type().to_owned());
        first.or_insert_with(|| format!("{stream}: {what}"));
    }

    /// Whether the type has a difference.
    #[must_use]
    pub fn contains(&self, aggregate_type: &str) -> bool {
        self.0.lock().contains_key(aggregate_type)
    }

    /// The descriptions, ordered by type.
    #[must_use]
    pub fn list(&self) -> Vec<String> {
        self.0.lock().values().cloned().collect()
    }
}
