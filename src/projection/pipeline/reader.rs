//! Reads one shard's committed records for a projector or a merger.
//!
//! A feed may end a read anywhere: pages from another node are cut by size. Invariant: what is handed out never ends
//! inside the group of records that a transaction stored, so neither does a commit of a view.

use phalanx_actors::format::group;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Feed, FeedCursor, JournalError};

/// A place in a shard, outside any group.
#[derive(Debug)]
pub(super) struct ShardReader {
    cursor: FeedCursor,
    /// The beginning of a group whose end has not been fetched yet.
    held: Vec<Record>,
}

impl ShardReader {
    pub(super) fn after(shard: ShardId, position: u64) -> Self {
        Self {
            cursor: FeedCursor::after(shard, position),
            held: Vec::new(),
        }
    }

    pub(super) fn shard(&self) -> ShardId {
        self.cursor.shard()
    }

    /// The position up to which records were handed out.
    pub(super) fn position(&self) -> u64 {
        match self.held.first() {
            Some(header) => header.first_position.saturating_sub(1),
            None => self.fetched(),
        }
    }

    /// The position behind which the feed must have more before the next read gives anything.
    pub(super) fn fetched(&self) -> u64 {
        self.cursor.position()
    }

    /// The next records: about `max_bytes`, or one group that is larger. None while they are on their way from
    /// another node.
    pub(super) async fn read(
        &mut self,
        feed: &dyn Feed,
        max_bytes: usize,
    ) -> Result<Vec<Record>, JournalError> {
        loop {
            let mut records = feed.fetch_committed(&mut self.cursor, max_bytes).await?;
            if records.is_empty() {
                return Ok(records);
            }
            if !self.held.is_empty() {
                self.held.append(&mut records);
                records = std::mem::take(&mut self.held);
            }
            let whole = group::whole(&records);
            self.held.extend(records.drain(whole..));
            if !records.is_empty() {
                return Ok(records);
            }
        }
    }
}
