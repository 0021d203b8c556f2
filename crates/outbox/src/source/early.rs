//! Decides when the messages that are parked as too early are tried again. It does no I/O.
//!
//! Invariant: such a message holds nothing back. But once one of its aggregates has a new event, it is tried again before
//! any later message of its partition is applied to that aggregate.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_actors::names::StreamName;

/// One partition's early messages. Their aggregates are not stored, so each is due until it was tried in this term.
#[derive(Debug, Default)]
pub(super) struct Watches {
    by_offset: BTreeMap<u64, Watch>,
    /// The later messages, by offset and aggregate, for which the aggregate has been read. They do not read it again,
    /// or one that clients keep changing would hold them up for ever.
    checked: BTreeSet<(u64, StreamName)>,
}

#[derive(Debug, Default)]
struct Watch {
    /// The last known sequence number of each of the message's aggregates.
    sequences: BTreeMap<StreamName, Option<u64>>,
    is_due: bool,
    /// Whether a new event was noticed since the last attempt began, which may therefore have missed it.
    has_news: bool,
}

impl Watches {
    pub(super) fn is_due(&self, offset: u64) -> bool {
        self.by_offset.get(&offset).is_none_or(|it| it.is_due)
    }

    /// Whether the early message at `offset` may be one for `target`.
    pub(super) fn concerns(&self, offset: u64, target: &StreamName) -> bool {
        let watch = self.by_offset.get(&offset);
        watch.is_none_or(|it| it.sequences.contains_key(target))
    }

    pub(super) fn targets(&self) -> impl Iterator<Item = &StreamName> {
        self.by_offset.values().flat_map(|it| it.sequences.keys())
    }

    /// Notes an aggregate's sequence number. An unknown one counts as a new event.
    pub(super) fn observe(&mut self, target: &StreamName, sequence: Option<u64>) {
        for watch in self.by_offset.values_mut() {
            if let Some(known) = watch.sequences.get_mut(target)
                && (known.is_none() || *known != sequence)
            {
                *known = sequence;
                (watch.is_due, watch.has_news) = (true, true);
            }
        }
    }

    /// Returns whether the message at `offset` has yet to read `target`, which the caller must then do.
    pub(super) fn begin_check(&mut self, offset: u64, target: &StreamName) -> bool {
        self.checked.insert((offset, target.clone()))
    }

    pub(super) fn begin_attempt(&mut self, offset: u64) {
        if let Some(watch) = self.by_offset.get_mut(&offset) {
            watch.has_news = false;
        }
    }

    /// The message's next attempt must read its aggregates again.
    pub(super) fn end_attempt(&mut self, offset: u64) {
        self.checked.retain(|it| it.0 != offset);
    }

    /// The message at `offset` was parked, or stays so, because it is too early for `targets`.
    pub(super) fn watch(&mut self, offset: u64, targets: Vec<StreamName>) {
        let watch = self.by_offset.entry(offset).or_default();
        let with_sequence = |target: StreamName| {
            let known = watch.sequences.get(&target).copied().flatten();
            (target, known)
        };
        watch.sequences = targets.into_iter().map(with_sequence).collect();
        watch.is_due = watch.has_news;
    }

    /// The message at `offset` is not early, or no longer. It may have added events.
    pub(super) fn forget(&mut self, offset: u64) {
        self.by_offset.remove(&offset);
        self.checked.clear();
    }
}
