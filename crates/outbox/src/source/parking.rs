//! Keeps the order of messages around parked ones, and decides which of them to try again. It does no I/O.
//!
//! Invariant: a message is not applied while an earlier entry of its partition holds one of its lanes.

use std::collections::{BTreeMap, BTreeSet};

use super::early::Watches;
use super::inbox::SourceMessage;
use crate::source_state::{Awaits, Lane, ParkedEntry, Parking, StoredSource};

/// The lanes of one partition that are held back, each with the first offset that holds it.
#[derive(Debug, Default)]
pub struct Holds(BTreeMap<Lane, u64>);

impl Holds {
    /// What holds back the messages of `batch`. If they are parked themselves, their entries do not count.
    pub(super) fn before(stored: &StoredSource, batch: &[SourceMessage]) -> Self {
        let mut holds = Self::default();
        let partition = batch.first().map(|it| it.partition);
        for ParkedEntry { message, lanes, .. } in stored.unresolved() {
            let message = &message.details;
            let is_in_batch = batch
                .binary_search_by_key(&message.offset, |it| it.offset)
                .is_ok();
            if Some(message.partition) == partition && !is_in_batch {
                holds.add(message.offset, lanes);
            }
        }
        holds
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add(&mut self, offset: u64, lanes: &[Lane]) {
        for lane in lanes {
            let first = self.0.entry(*lane).or_insert(offset);
            *first = offset.min(*first);
        }
    }

    /// The offset for which the message at `offset` must wait, if it has this key and these aggregates.
    pub fn holder(&self, offset: u64, key: Lane, lanes: &[Lane]) -> Option<u64> {
        let holder = match lanes.contains(&Lane::ALL) {
            true => self.0.values().min(),
            false => {
                let shared = [key, Lane::ALL];
                lanes
                    .iter()
                    .chain(&shared)
                    .filter_map(|it| self.0.get(it))
                    .min()
            }
        };
        holder.copied().filter(|it| *it < offset)
    }
}

impl Parking {
    pub(super) fn blocked(partition: u32, behind: u64, lanes: Vec<Lane>) -> Self {
        Self {
            reason: format!("blocked: it must follow message {partition}-{behind}"),
            awaits: Awaits::Offset(behind),
            lanes,
        }
    }

    /// It holds nothing back, because the message that it needs may be a later one.
    pub(super) fn early(reason: String) -> Self {
        Self {
            reason,
            awaits: Awaits::Event,
            lanes: Vec::new(),
        }
    }

    pub(super) fn invalid(reason: String, lanes: Vec<Lane>) -> Self {
        Self {
            reason,
            awaits: Awaits::Operator,
            lanes,
        }
    }

    /// It holds nothing back, because it can never be applied.
    pub(super) fn deleted() -> Self {
        let reason = "not-found: the broker deleted the message while it waited";
        Self::invalid(reason.to_owned(), Vec::new())
    }
}

/// The offsets of a partition's entries that are to be tried again.
pub(super) fn due(stored: &StoredSource, partition: u32, watches: &Watches) -> BTreeSet<u64> {
    let holds_back = |offset: u64| {
        let entry = stored.entries.get(&(partition, offset));
        entry.is_some_and(|it| it.retried.is_none() && !it.lanes.is_empty())
    };
    // An entry beyond the partition's offset could overtake a message that waits for a retry.
    let passed = stored
        .entries
        .range((partition, 0)..(partition, stored.offset(partition)));
    let due = passed.filter(|((_, offset), entry)| {
        entry.retried.is_none()
            && match entry.awaits {
                Awaits::Operator => false,
                Awaits::Event => watches.is_due(*offset),
                Awaits::Offset(behind) => !holds_back(behind),
            }
    });
    due.map(|((_, offset), _)| *offset).collect()
}
