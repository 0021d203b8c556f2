//! Detects that a client's write is missing from a view because of a dead letter, even though the view has advanced
//! past the write's position.
//!
//! A transaction's position is that of its last event, but all of its events are checked.

use std::sync::atomic::Ordering;

use phalanx_actors::format::group;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::replay::ports::{Feed, FeedCursor, JournalError};
use phalanx_actors::transaction::MAX_ITEMS;
use phalanx_answers::projections::Lag;
use tokio::time::Instant;

use super::views::{REPLICA_MOVE_TIMEOUT, Views};
use crate::state::entry::Entry;
use crate::state::error::ViewError;
use crate::state::lag::HeldBack;
use crate::store::dead_letters;

/// A write that a client has asked for, and that a dead letter keeps out of a view.
#[derive(Debug, Clone, Copy)]
pub(super) struct SetAside {
    pub(super) view: &'static str,
    pub(super) position: Position,
}

impl SetAside {
    /// Fails unless the query has ruled out all parked events. With one shard, a cursor or a leader's last position
    /// looks like a write, and may be anybody's.
    pub(super) fn refuse(self, held: HeldBack, lag: Lag) -> Result<(), ViewError> {
        if held.aggregates == 0 {
            return Ok(());
        }
        Err(ViewError::SetAside {
            view: self.view.to_owned(),
            position: self.position,
            lag,
        })
    }
}

impl Views {
    /// Whether a dead letter has kept the event at `position`, or an earlier event of the same transaction, out of the
    /// rows.
    pub(super) async fn is_set_aside(
        &self,
        entry: &Entry,
        position: Position,
        until: Instant,
    ) -> Result<bool, ViewError> {
        let build = entry.live();
        if build.letters.load(Ordering::Relaxed) == 0 || position.number == 0 {
            return Ok(false);
        }
        let until = until.max(Instant::now() + REPLICA_MOVE_TIMEOUT);
        let streams = written_streams(&*self.0.feed, position);
        let Ok(streams) = tokio::time::timeout_at(until, streams).await else {
            // The feed did not say in time which aggregate wrote the event, so assume that it has a dead letter.
            return Ok(true);
        };
        let streams = streams.map_err(|error| ViewError::Store(error.to_string()))?;
        let (mut reader, build, _) = self.snapshot(entry).await?;
        for stream in &streams {
            let since =
                dead_letters::since(reader.connection(), build.id, stream, self.is_shared()).await;
            let since = since.map_err(|error| self.failed(error))?;
            if since.is_some_and(|since| since <= position.number) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// The stream of the event at the given position and, if that event is part of a transaction, the streams of the
/// transaction's earlier records.
async fn written_streams(
    feed: &dyn Feed,
    Position { shard, number }: Position,
) -> Result<Vec<StreamName>, JournalError> {
    let mut record = record_at(feed, shard, number).await?;
    let time_us = record.time_us;
    let mut streams = vec![record.stream.clone()];
    // Search backwards for a transaction header. A transaction's records share one timestamp, so a different timestamp
    // ends the search. An equal one proves nothing: only the header's member count shows which records belong to it.
    while record.first_position > 1 && streams.len() <= MAX_ITEMS {
        record = record_at(feed, shard, record.first_position - 1).await?;
        let members = group::members(&record) as usize;
        if members >= streams.len() {
            return Ok(streams);
        }
        if members > 0 || record.time_us != time_us {
            break;
        }
        streams.push(record.stream.clone());
    }
    streams.truncate(1);
    Ok(streams)
}

/// The record that contains position `number`, which must be committed and greater than 0.
async fn record_at(feed: &dyn Feed, shard: ShardId, number: u64) -> Result<Record, JournalError> {
    let before = number - 1;
    loop {
        let mut cursor = FeedCursor::after(shard, before);
        let records = feed.fetch_committed(&mut cursor, 1).await?;
        if let Some(record) = records.into_iter().next() {
            return Ok(record);
        }
        // The record is still in transit from another node.
        feed.wait_committed(shard, before).await;
    }
}
