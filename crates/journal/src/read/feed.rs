//! Reads a shard's committed events in position order, for projectors and event streams.
//!
//! Only applied entries are read, so no reader, on a leader or a follower, sees an event that could
//! still be truncated. The records of erased streams are returned as stubs, without their content.
//!
//! Invariant: records are returned in order without gaps, and a reader that resumes where it
//! stopped reads the log sequentially, without a search.

use std::sync::Arc;

use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{BoxFuture, Feed, FeedCursor, JournalError};

use crate::Journal;
use crate::disk::blocking;
use crate::format::disk::Table;
use crate::format::rows;
use crate::format::types::{AppliedRecord, LogPayload};
use crate::write::shard::Shard;
use crate::write::shared::Shared;

impl Shard {
    /// Advances the committed position past these records.
    pub(crate) fn advance_committed(&self, records: &[AppliedRecord]) {
        let Some(AppliedRecord { record, .. }) = records.last() else {
            return;
        };
        let last = record.last_position();
        self.committed.send_if_modified(|committed| {
            let grows = last > *committed;
            *committed = last.max(*committed);
            grows
        });
    }
}

impl Feed for Journal {
    fn committed_position(&self, shard: ShardId) -> u64 {
        let shard = self.0.shared.shard(shard);
        shard.map_or(0, |shard| *shard.committed.borrow())
    }

    fn logged_position(&self, shard: ShardId) -> u64 {
        let own = self.0.shared.shard(shard);
        let logged = own.map_or(0, |own| own.log.lock().last_position());
        logged.max(self.committed_position(shard))
    }

    fn read_committed(
        &self,
        cursor: &mut FeedCursor,
        max_bytes: usize,
    ) -> Result<Vec<Record>, JournalError> {
        self.read_feed(cursor, max_bytes, Shared::read_hidden)
    }

    fn fetch_committed<'a>(
        &'a self,
        cursor: &'a mut FeedCursor,
        max_bytes: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, JournalError>> {
        self.fetch_feed(cursor, max_bytes, Shared::read_hidden)
    }

    fn fetch_types<'a>(
        &'a self,
        cursor: &'a mut FeedCursor,
        types: &'a [&'static str],
        max_bytes: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, JournalError>> {
        Box::pin(async move {
            if self.0.shared.is_far_behind(cursor) {
                let (start, types) = (cursor.clone(), types.to_vec());
                let selection = self.read_blocking(move |it| it.0.shared.select(&start, &types));
                cursor.select(Box::pin(selection).await?);
            }
            let read: ReadPage = |shared, cursor, max_bytes| {
                shared.read_hiding(cursor, max_bytes, Shared::read_selected)
            };
            self.fetch_feed(cursor, max_bytes, read).await
        })
    }

    fn wait_committed(&self, shard: ShardId, beyond: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(shard) = self.0.shared.shard(shard) else {
                return std::future::pending().await;
            };
            let mut committed = shard.committed.subscribe();
            // The sender lives as long as `self`: waiting cannot fail.
            let _grown = committed.wait_for(|committed| *committed > beyond).await;
        })
    }
}

/// A feed that does not redact erased streams.
#[derive(Debug)]
struct UnhiddenFeed(Journal);

impl Feed for UnhiddenFeed {
    fn committed_position(&self, shard: ShardId) -> u64 {
        self.0.committed_position(shard)
    }

    fn logged_position(&self, shard: ShardId) -> u64 {
        self.0.logged_position(shard)
    }

    fn read_committed(
        &self,
        cursor: &mut FeedCursor,
        max_bytes: usize,
    ) -> Result<Vec<Record>, JournalError> {
        self.0.read_feed(cursor, max_bytes, Shared::read_committed)
    }

    fn fetch_committed<'a>(
        &'a self,
        cursor: &'a mut FeedCursor,
        max_bytes: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, JournalError>> {
        self.0.fetch_feed(cursor, max_bytes, Shared::read_committed)
    }

    fn wait_committed(&self, shard: ShardId, beyond: u64) -> BoxFuture<'_, ()> {
        self.0.wait_committed(shard, beyond)
    }
}

type ReadPage = fn(&Shared, &mut FeedCursor, usize) -> Result<Vec<Record>, JournalError>;

impl Journal {
    /// A feed that returns the full records of erased streams until they are purged. Readers that copy the log need
    /// this, because redacted records lack their pending effects.
    #[doc(hidden)]
    #[must_use]
    pub fn unhidden_feed(&self) -> Arc<dyn Feed> {
        Arc::new(UnhiddenFeed(self.clone()))
    }

    fn read_feed(
        &self,
        cursor: &mut FeedCursor,
        max_bytes: usize,
        read_page: ReadPage,
    ) -> Result<Vec<Record>, JournalError> {
        let (records, moved) = blocking::in_place(|| {
            let mut moved = cursor.clone();
            (read_page(&self.0.shared, &mut moved, max_bytes), moved)
        });
        *cursor = moved;
        records
    }

    fn fetch_feed<'a>(
        &'a self,
        cursor: &'a mut FeedCursor,
        max_bytes: usize,
        read_page: ReadPage,
    ) -> BoxFuture<'a, Result<Vec<Record>, JournalError>> {
        let start = cursor.clone();
        let read = self.read(move |journal| {
            let mut moved = start.clone();
            let records = read_page(&journal.0.shared, &mut moved, max_bytes);
            (records, moved)
        });
        Box::pin(async move {
            let (records, moved) = read.await;
            *cursor = moved;
            records
        })
    }
}

impl Shared {
    fn read_hidden(
        &self,
        cursor: &mut FeedCursor,
        max_bytes: usize,
    ) -> Result<Vec<Record>, JournalError> {
        self.read_hiding(cursor, max_bytes, Self::read_committed)
    }

    fn read_hiding(
        &self,
        cursor: &mut FeedCursor,
        max_bytes: usize,
        read: ReadPage,
    ) -> Result<Vec<Record>, JournalError> {
        let mut moved = cursor.clone();
        let records = self.hiding(cursor.shard(), || {
            moved = cursor.clone();
            read(self, &mut moved, max_bytes)
        })?;
        *cursor = moved;
        Ok(records)
    }

    pub(super) fn read_committed(
        &self,
        cursor: &mut FeedCursor,
        max_bytes: usize,
    ) -> Result<Vec<Record>, JournalError> {
        let shard = self.readable(cursor.shard())?;
        let (first, applied) = {
            let log = shard.log.lock();
            (log.first_index, log.applied.as_ref().map(|a| a.index))
        };
        let (Some(first), Some(applied)) = (first, applied) else {
            return Ok(Vec::new());
        };
        if cursor.position() >= *shard.committed.borrow() {
            return Ok(Vec::new());
        }
        let mut next = match cursor.next_index() {
            Some(next) => next,
            None => self.find_position(shard, first, applied, cursor.position())?,
        };
        let mut records: Vec<Record> = Vec::new();
        while records.is_empty() && next <= applied {
            let entries = self.read_log(shard.id, next..applied + 1, max_bytes)?;
            let Some(last) = entries.last() else {
                break;
            };
            next = last.index + 1;
            for entry in &entries {
                let LogPayload::Records(of_entry) = &entry.payload else {
                    continue;
                };
                let unread = |record: &&Record| record.last_position() > cursor.position();
                records.extend(of_entry.iter().filter(unread).cloned());
            }
        }
        if let Some(record) = records.first()
            && record.first_position > cursor.position() + 1
        {
            let reason = format!("position {} is missing", cursor.position() + 1);
            return Err(shard.corrupt(format!("the log before entry {next}"), reason));
        }
        let reached = records
            .last()
            .map_or(cursor.position(), Record::last_position);
        cursor.advance(reached, next);
        Ok(records)
    }

    /// Finds the first entry in `first..=applied` that has an event after `position`.
    pub(super) fn find_position(
        &self,
        shard: &Shard,
        first: u64,
        applied: u64,
        position: u64,
    ) -> Result<u64, JournalError> {
        if position == 0 {
            return Ok(first);
        }
        let (mut low, mut high) = (first, applied);
        // If `position` lies within the cached entries, search only those, to avoid disk reads.
        let cached = shard.log.lock().oldest_cached();
        if let Some((index, _)) = cached.filter(|(_, last_position)| *last_position <= position) {
            low = index.min(applied);
        }
        while low < high {
            let middle = low + (high - low) / 2;
            if self.position_after(shard, middle)? > position {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        Ok(low)
    }

    /// Position number of the last event up to and including the log entry `index`.
    fn position_after(&self, shard: &Shard, index: u64) -> Result<u64, JournalError> {
        if let Some(end) = shard.log.lock().cached_end(index) {
            return Ok(end.last_position);
        }
        let what = || format!("log row {index}.0");
        let row = self
            .disk
            .get(Table::Log, &rows::log_key(shard.id, index, 0));
        let row = row.map_err(|error| shard.read_failed(what(), error))?;
        let row = row.ok_or_else(|| shard.corrupt(what(), "it is missing"))?;
        let opened = rows::open_header(&row).map_err(|error| shard.corrupt(what(), error))?;
        Ok(opened.0.last_position)
    }
}
