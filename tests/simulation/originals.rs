//! Keeps each committed record as it was first stored, since a purge removes what the checks need: its key, its
//! stream and its checksum.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Feed as _, FeedCursor};
use phalanx_journal::Journal;

const PAGE_BYTES: usize = 1 << 20;

/// The records of all shards, read once from whichever replica has them first.
#[derive(Debug)]
pub(crate) struct Originals(Mutex<BTreeMap<ShardId, (FeedCursor, Vec<Record>)>>);

impl Originals {
    pub(crate) fn new(shards: u32) -> Self {
        let empty = |shard| (shard, (FeedCursor::after(shard, 0), Vec::new()));
        Self(Mutex::new((0..shards).map(empty).collect()))
    }

    /// Reads what only this journal has committed so far. Call it before each write, so that no purge comes first.
    pub(crate) fn catch_up(&self, journal: &Journal) {
        for (shard, (cursor, records)) in self.0.lock().iter_mut() {
            while cursor.position() < journal.committed_position(*shard) {
                match journal.unhidden_feed().read_committed(cursor, PAGE_BYTES) {
                    Ok(page) if !page.is_empty() => records.extend(page),
                    // The replica is damaged, and another one will have the records.
                    _ => break,
                }
            }
        }
    }

    /// The first record that was committed at this one's position.
    pub(crate) fn of(&self, shard: ShardId, record: &Record) -> Record {
        let shards = self.0.lock();
        let (_, records) = &shards[&shard];
        let found = records.binary_search_by_key(&record.first_position, |it| it.first_position);
        records[found.expect("a record is read before it is indexed")].clone()
    }
}
