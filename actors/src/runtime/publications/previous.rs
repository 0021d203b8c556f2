//! Finds the previous public event of an aggregate, by mapping its earlier events again.
//!
//! Invariant: the result depends only on the stream and the mapping, never on the cache, so a message that is
//! sent twice is the same both times. An event whose mapping fails counts as public, so that receivers notice
//! that it is missing.

use super::{JsonMapping, PublicEvent, UnmappedEvent};
use crate::api::names::ShardId;
use crate::format::erasure;
use crate::format::record::Record;
use crate::replay::fold::LoadError;
use crate::replay::ports::{Journal, JournalError};

/// The maximum distance to the previous public event, in sequence numbers.
const MAX_LOOK_BACK: u64 = 1000;
/// Each range of events that is searched is this many times longer than the one before. That keeps the number
/// of ranges small, since each may cost a replay.
const RANGE_GROWTH: u64 = 8;

/// A cached search result. `sequence` is the number of the stream's last public event below `before`, or 0 if there is
/// none.
#[derive(Debug, Clone, Copy)]
pub(super) struct LastPublic {
    sequence: u64,
    before: u64,
}

/// A search backwards from `record` for the previous public event of its stream.
pub(super) struct LookBack<'a> {
    pub(super) mapping: &'a dyn JsonMapping,
    pub(super) journal: &'a dyn Journal,
    pub(super) shard: ShardId,
    pub(super) record: &'a Record,
}

impl LookBack<'_> {
    /// Sets `previous_sequence` in the record's events. Returns what to cache for the next record.
    pub(super) async fn link(
        &self,
        events: &mut [Result<PublicEvent, UnmappedEvent>],
        cached: Option<LastPublic>,
    ) -> Result<Option<LastPublic>, JournalError> {
        let first = self.record.first_sequence;
        let mut last = match cached {
            Some(cached) if cached.before == first => Some(cached.sequence),
            _ if events.is_empty() && first > 1 => None,
            _ => self.search().await?,
        };
        for event in events {
            let sequence = sequence_of(event);
            if let Ok(event) = event {
                event.previous_sequence = last.filter(|last| sequence <= last + MAX_LOOK_BACK);
            }
            last = Some(sequence);
        }
        let before = end_of(self.record);
        Ok(last.map(|sequence| LastPublic { sequence, before }))
    }

    /// Returns the sequence number of the last public event before `self.record`, or 0 if the stream has none.
    /// Returns `None` if the search reaches `MAX_LOOK_BACK` or an unreadable record without finding one.
    async fn search(&self) -> Result<Option<u64>, JournalError> {
        let (mut end, mut length) = (self.record.first_sequence, 1);
        let floor = end.saturating_sub(MAX_LOOK_BACK).max(1);
        while end > floor {
            let start = end.saturating_sub(length).max(floor);
            match self.last_between(start, end).await? {
                Some(0) => (end, length) = (start, length * RANGE_GROWTH),
                found => return Ok(found),
            }
        }
        Ok((floor == 1).then_some(0))
    }

    /// Returns the sequence number of the last public event in the records that cover `next..end`. Returns 0 if they
    /// have none, and `None` if that cannot be determined.
    async fn last_between(&self, mut next: u64, end: u64) -> Result<Option<u64>, JournalError> {
        let (mut last, mut state) = (Some(0), None);
        while next < end {
            let records = self.fetch(next, (end - next) as usize).await?;
            if records.iter().any(erasure::is_erased) {
                return Ok(None);
            }
            for record in &records[..records.partition_point(|it| it.first_sequence < end)] {
                let mapped = (self.mapping).publish(self.journal, self.shard, record, &mut state);
                last = match mapped.await {
                    Ok(events) => events.last().map(sequence_of).or(last),
                    Err(LoadError::Fold { .. }) => None,
                    Err(LoadError::Journal(error)) => return Err(error),
                };
            }
            match records.last().map(end_of) {
                Some(reached) if reached > next => next = reached,
                _ => return Ok(None),
            }
        }
        Ok(last)
    }

    async fn fetch(&self, from: u64, limit: usize) -> Result<Vec<Record>, JournalError> {
        let (journal, shard, stream) = (self.journal, self.shard, &self.record.stream);
        let records = journal.fetch_stream(shard, stream, from, limit).await?;
        if !records.is_empty() {
            return Ok(records);
        }
        // The records are not indexed yet, so wait and retry. The first attempt does not wait, because waiting forces
        // an index write.
        journal
            .wait_indexed(shard, self.record.first_position)
            .await?;
        journal.fetch_stream(shard, stream, from, limit).await
    }
}

fn sequence_of(event: &Result<PublicEvent, UnmappedEvent>) -> u64 {
    match event {
        Ok(event) => event.sequence_number,
        Err(event) => event.sequence_number,
    }
}

fn end_of(record: &Record) -> u64 {
    record.first_sequence + u64::from(record.event_count)
}
