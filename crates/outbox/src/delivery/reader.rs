//! Reads events into a subscription's delivery `Window`. New events come from the shard's feed. Those of aggregates
//! that have fallen behind come from the journal.

use std::collections::VecDeque;
use std::sync::Arc;

use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::erasure;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::{FeedCursor, JournalError};

use super::acknowledged::Acknowledged;
use super::dead_letters::DeadLetters;
use super::window::{Backlog, Window};
use crate::context::Context;
use crate::message::Mapper;
use crate::model::Delivered;

pub(super) const FEED_READ_BYTES: usize = 128 << 10;
/// Records mapped per iteration of the worker's loop.
const RECORDS_PER_TURN: usize = 256;

#[derive(Debug)]
pub(super) struct Reader {
    context: Arc<Context>,
    shard: ShardId,
    pub(super) mapper: Mapper,
    cursor: FeedCursor,
    /// Fetched from the feed, but not yet processed.
    fetched: VecDeque<Record>,
    /// The last feed position processed.
    pub(super) read: u64,
    /// The events that were already delivered before resharding. The reader skips them.
    pub(super) delivered: Delivered,
}

impl Reader {
    pub(super) fn new(
        context: Arc<Context>,
        shard: ShardId,
        mapper: Mapper,
        read: u64,
        delivered: Delivered,
    ) -> Self {
        Self {
            context,
            shard,
            mapper,
            cursor: FeedCursor::after(shard, read),
            fetched: VecDeque::new(),
            read,
            delivered,
        }
    }

    /// The last feed position fetched.
    pub(super) fn fetched_to(&self) -> u64 {
        self.cursor.position()
    }

    /// Whether there is more to do without waiting for the feed.
    pub(super) fn has_work(&self, window: &Window) -> bool {
        window.has_starved() || window.has_room() && !self.fetched.is_empty()
    }

    /// Fetches from the feed if the buffer is empty and the window has room.
    pub(super) async fn fetch(&mut self, window: &Window) -> Result<(), JournalError> {
        if self.fetched.is_empty() && window.has_room() {
            let feed = &self.context.feed;
            let records = feed.fetch_committed(&mut self.cursor, FEED_READ_BYTES);
            self.fetched = records.await?.into();
        }
        Ok(())
    }

    /// The aggregates in `fetched`.
    pub(super) fn streams(&self) -> impl Iterator<Item = &StreamName> {
        self.fetched.iter().map(|record| &record.stream)
    }

    /// Replaces an erased aggregate's buffered records with stubs, which is what the feed would return for them now.
    pub(super) fn erase(&mut self, stream: &StreamName) -> Result<(), CodecError> {
        for record in self.fetched.iter_mut().filter(|it| it.stream == *stream) {
            *record = erasure::stub(record)?;
        }
        Ok(())
    }

    /// Moves fetched records into `window` for delivery. Returns the number of records processed.
    pub(super) async fn read_feed(
        &mut self,
        window: &mut Window,
        letters: &DeadLetters,
        acknowledged: &Acknowledged,
    ) -> Result<usize, JournalError> {
        let journal = &self.context.journal;
        let mut count = 0;
        while count < RECORDS_PER_TURN
            && window.has_room()
            && let Some(record) = self.fetched.pop_front()
        {
            let stream = &record.stream;
            let settled = self.read.max(self.delivered.until(stream.shard_hash()));
            // The checkpoint may fall between two events of a record, so skip the events up to it.
            let passed = (settled + 1).saturating_sub(record.first_position);
            let from = (record.first_sequence + passed, 0).max(acknowledged.next(stream));
            let needs_delivery = from.0 <= record.last_sequence() && !letters.holds_back(stream);
            if needs_delivery && window.accepts(stream) {
                for message in self.mapper.messages(&**journal, &record, from).await? {
                    window.push(message, false);
                }
            } else if needs_delivery {
                let events = Backlog {
                    from,
                    position: record.first_position + (from.0 - record.first_sequence),
                    time_us: record.time_us,
                    last_sequence: record.last_sequence(),
                    last_position: record.last_position(),
                };
                window.push_backlog(stream, events);
            }
            self.read = record.last_position();
            count += 1;
        }
        Ok(count)
    }

    /// Reads undelivered events from the journal for the aggregates whose delivery queues have run empty.
    pub(super) async fn read_backlogs(&mut self, window: &mut Window) -> Result<(), JournalError> {
        let mut count = 0;
        while count < RECORDS_PER_TURN
            && let Some((stream, backlog)) = window.take_starved()
        {
            count += self.read_backlog(window, &stream, backlog).await?;
        }
        Ok(())
    }

    /// Queues as much of one aggregate's backlog as fits, and puts the rest back. Returns the number of
    /// records fetched from the journal.
    async fn read_backlog(
        &mut self,
        window: &mut Window,
        stream: &StreamName,
        mut backlog: Backlog,
    ) -> Result<usize, JournalError> {
        let (journal, shard) = (&*self.context.journal, self.shard);
        journal.wait_indexed(shard, backlog.last_position).await?;
        let events = usize::try_from(backlog.events()).unwrap_or(usize::MAX);
        let limit = window.stream_capacity().min(events);
        let records = journal
            .fetch_stream(shard, stream, backlog.from.0, limit)
            .await?;
        if records.is_empty() {
            return Err(JournalError::Corrupt {
                shard,
                what: format!("the stream {stream}"),
                reason: format!("event {} is missing", backlog.from.0),
            });
        }
        for record in &records {
            if backlog.events() == 0 || !window.accepts(stream) {
                break;
            }
            for message in self.mapper.messages(journal, record, backlog.from).await? {
                window.push(message, false);
            }
            backlog.from = (record.next_sequence(), 0);
            (backlog.position, backlog.time_us) = (record.last_position(), record.time_us);
        }
        if backlog.events() > 0 {
            window.push_backlog(stream, backlog);
        }
        Ok(records.len())
    }
}
