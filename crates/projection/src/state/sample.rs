//! A sample of a view's early and recent events, with digests of the resulting rows. See `control::sampling`.

use std::collections::BTreeMap;
use std::time::Duration;

use phalanx_actors::format::record::Record;
use phalanx_actors::names::StreamName;
use phalanx_actors::views::CompiledSources;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// How many early records, and how many recent ones, are sampled per event kind.
const LANES: u64 = 3;

/// The pause before the next sample is this many times as long as the last sample took to compute.
const PAUSE_FACTOR: u32 = 1000;
const MIN_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_secs(600);

/// Three digests: one of the view's rows, and two of the aggregate states that the view stores (one exact, one ignoring
/// order). They are compared separately, so that one nondeterministic digest does not make the others useless.
pub(crate) type Digests = [u64; 3];

/// Sampled records, with digests of the rows that they produce. It is stored as JSON, nested types included: never
/// rename a field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sample {
    /// Identifies the binary that computed the sample. `code` identifies the view code that it ran.
    pub(crate) program: u64,
    pub(crate) code: Option<u64>,
    /// The view's source aggregate types that are written in Rust.
    pub(crate) types: Vec<String>,
    pub(crate) probes: Vec<Probe>,
    /// For an unscoped view, the digests from projecting all sampled records together. `None` once a sampled aggregate
    /// has been erased.
    pub(crate) joint: Option<Digests>,
}

/// One sampled record, with the digests of the view's output for it. To compute them, a limited number of records from
/// the start of the same stream are projected first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Probe {
    pub(crate) slot: Slot,
    pub(crate) pick: Pick,
    pub(crate) digests: Digests,
}

/// The key of a record in a sample. For each event kind, a sample has `LANES` slots for early records and as many for
/// recent ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Slot {
    kind: u64,
    lane: u64,
    is_last: bool,
}

/// Identifies a sampled record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pick {
    pub(crate) stream: StreamName,
    pub(crate) sequence: u64,
}

/// The records to sample. Only a fixed number are kept for each event kind.
#[derive(Debug, Clone, Default)]
pub(crate) struct Picks(pub(crate) BTreeMap<Slot, Pick>);

impl Picks {
    pub(crate) fn offer(&mut self, sources: &CompiledSources, record: &Record) {
        let lane = record.first_position % LANES;
        sources.event_kinds(record, |kind| {
            let slot = |is_last| Slot {
                kind,
                lane,
                is_last,
            };
            let pick = || Pick {
                stream: record.stream.clone(),
                sequence: record.first_sequence,
            };
            if self.0.insert(slot(true), pick()).is_none() {
                self.0.insert(slot(false), pick());
            }
        });
    }

    pub(crate) fn merge(&mut self, later: Self) {
        for (slot, pick) in later.0 {
            if slot.is_last || !self.0.contains_key(&slot) {
                self.0.insert(slot, pick);
            }
        }
    }
}

/// The records picked for the next sample, and when it is due.
#[derive(Debug, Clone, Default)]
pub(crate) struct Candidates {
    pub(crate) picks: Picks,
    batches: u64,
    sampled_batches: u64,
    /// The largest number of `picks` in any sample so far. Once there are more picks, a new sample is due immediately.
    sampled_slots: usize,
    pause_end: Option<Instant>,
}

impl Candidates {
    pub(crate) fn add(&mut self, picks: Picks) {
        self.batches += u64::from(!picks.0.is_empty());
        self.picks.merge(picks);
    }

    /// Whether to take a new sample. The usual pause between samples is skipped if there are more candidate records
    /// than for any earlier sample. This happens when a new kind of event appears, for example.
    pub(crate) fn is_due(&self, sample: &Sample) -> bool {
        let is_stale = self.batches > self.sampled_batches || sample.joint.is_none();
        self.picks.0.len() > self.sampled_slots
            || (is_stale && self.pause_end.is_none_or(|end| end <= Instant::now()))
    }

    /// Records that `taken`, an earlier clone of `self`, was sampled.
    pub(crate) fn sampled(&mut self, taken: &Self, took: Duration) {
        self.sampled_batches = taken.batches;
        self.sampled_slots = self.sampled_slots.max(taken.picks.0.len());
        self.pause_end = Some(Instant::now() + (took * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_stays_readable() {
        let stored = r#"{"program":1,"code":2,"types":["t"],"probes":[{"slot":{"kind":3,"lane":0,"is_last":true},"pick":{"stream":"t\u0000a","sequence":4},"digests":[5,6,7]}],"joint":[8,9,9]}"#;
        let sample: Sample = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&sample).unwrap(), stored);
    }
}
