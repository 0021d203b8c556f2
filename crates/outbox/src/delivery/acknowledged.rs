//! Per-aggregate acknowledgements beyond the checkpoint, so a new leader does not redeliver those messages.
//!
//! Each aggregate has its own key, so a write holds only what changed. An outdated entry is still correct, and a
//! missing one only causes duplicate deliveries.

use std::collections::{BTreeSet, HashMap};

use phalanx_actors::names::StreamName;

use crate::model::{Ahead, Assignment, MAX_AHEAD_STORE_BYTES, Place, ahead_prefix};
use crate::store::{Changes, Content, StoreError, encode};

/// The maximum number of aggregates that are tracked per subscription and shard.
const MAX_AGGREGATES: usize = 8192;

#[derive(Debug)]
struct Entry {
    ahead: Ahead,
    is_stored: bool,
    has_changed: bool,
}

#[derive(Debug)]
pub(super) struct Acknowledged {
    prefix: String,
    start_id: u64,
    entries: HashMap<StreamName, Entry>,
    by_position: BTreeSet<(u64, StreamName)>,
    /// Stored keys that are no longer needed.
    obsolete: Vec<String>,
}

impl Acknowledged {
    pub(super) fn load(
        content: &Content,
        name: &str,
        assignment: &Assignment,
    ) -> Result<Self, StoreError> {
        let mut loaded = Self {
            prefix: ahead_prefix(name),
            start_id: assignment.start_id(),
            entries: HashMap::new(),
            by_position: BTreeSet::new(),
            obsolete: Vec::new(),
        };
        for (rest, ahead) in content.all::<Ahead>(&loaded.prefix)? {
            match Ahead::stream(&rest).filter(|_| ahead.start_id == loaded.start_id) {
                Some(stream) => {
                    loaded.by_position.insert((ahead.position, stream.clone()));
                    let entry = Entry {
                        ahead,
                        is_stored: true,
                        has_changed: false,
                    };
                    loaded.entries.insert(stream, entry);
                }
                None => loaded.obsolete.push(format!("{}{rest}", loaded.prefix)),
            }
        }
        Ok(loaded)
    }

    /// The `Place` of the aggregate's first message that may still need delivery.
    pub(super) fn next(&self, stream: &StreamName) -> Place {
        self.entries.get(stream).map_or((0, 0), |it| it.ahead.next)
    }

    /// Records that the aggregate's messages before `next` need no more delivery. The entry is needed until the
    /// checkpoint reaches `position`.
    pub(super) fn insert(&mut self, stream: &StreamName, position: u64, next: Place) {
        let is_stored = match self.entries.get(stream) {
            Some(known) if known.ahead.next >= next => return,
            Some(known) => {
                self.by_position
                    .remove(&(known.ahead.position, stream.clone()));
                known.is_stored
            }
            None if self.entries.len() >= MAX_AGGREGATES => return,
            None => false,
        };
        let ahead = Ahead {
            start_id: self.start_id,
            position,
            next,
        };
        let entry = Entry {
            ahead,
            is_stored,
            has_changed: true,
        };
        self.entries.insert(stream.clone(), entry);
        self.by_position.insert((position, stream.clone()));
    }

    /// Drops entries at or before the checkpoint.
    pub(super) fn prune(&mut self, checkpoint: u64) {
        while (self.by_position.first()).is_some_and(|(position, _)| *position <= checkpoint)
            && let Some((_, stream)) = self.by_position.pop_first()
        {
            if self.entries.remove(&stream).is_some_and(|it| it.is_stored) {
                self.obsolete.push(format!("{}{stream}", self.prefix));
            }
        }
    }

    /// The changes to write to the store. New keys are left out once `content`, the store's current
    /// content, would reach `MAX_AHEAD_STORE_BYTES`.
    pub(super) fn changes(&self, content: &Content) -> Changes {
        let removals = self.obsolete.iter().map(|key| (key.clone(), None));
        let mut changes: Changes = removals.collect();
        let mut bytes = content.bytes();
        for (stream, entry) in self.entries.iter().filter(|(_, it)| it.has_changed) {
            if entry.is_stored || bytes < MAX_AHEAD_STORE_BYTES {
                let (key, value) = (format!("{}{stream}", self.prefix), encode(&entry.ahead));
                if !entry.is_stored {
                    bytes += key.len() + value.as_ref().map_or(0, String::len);
                }
                changes.insert(key, value);
            }
        }
        changes
    }

    /// Records which entries are now stored. Call this after writing [`Self::changes`], and pass the store's new
    /// content.
    pub(super) fn stored(&mut self, content: &Content) {
        self.obsolete.clear();
        for (stream, entry) in self.entries.iter_mut().filter(|(_, it)| it.has_changed) {
            entry.is_stored = content.contains(&format!("{}{stream}", self.prefix));
            entry.has_changed = !entry.is_stored;
        }
    }
}
