//! Reads one shard's committed records for a projector.
//!
//! A read from the feed may end in the middle of a transaction, because pages from another node are cut by size.
//! Invariant: this reader returns only whole transactions, so a view never commits part of one.

use std::time::Duration;

use phalanx_actors::format::group;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Feed, FeedCursor, JournalError};

use super::shared_pass::PassReader;

/// How often to check whether the feed has applied the purges up to `horizon`.
const HORIZON_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A cursor in a shard that never stops inside a transaction.
#[derive(Debug)]
pub(super) struct ShardReader {
    cursor: FeedCursor,
    /// The records of a partly fetched transaction.
    held: Vec<Record>,
    /// This reader reads only from replicas that have applied the purges up to this position.
    horizon: u64,
}

impl ShardReader {
    pub(super) fn after(shard: ShardId, position: u64, horizon: u64) -> Self {
        Self {
            cursor: FeedCursor::after(shard, position),
            held: Vec::new(),
            horizon,
        }
    }

    pub(super) fn shard(&self) -> ShardId {
        self.cursor.shard()
    }

    /// The position up to which `read` has returned records. It excludes a partly fetched transaction.
    pub(super) fn position(&self) -> u64 {
        match self.held.first() {
            Some(header) => header.first_position.saturating_sub(1),
            None => self.fetched(),
        }
    }

    /// The position up to which records have been fetched from the feed, including a partly fetched transaction.
    /// `read` returns nothing until the feed has records after it.
    pub(super) fn fetched(&self) -> u64 {
        self.cursor.position()
    }

    /// Reads about `max_bytes`, or more if a single transaction is larger. Returns no records while a remote fetch is
    /// pending, or while the feed may still contain purged aggregates. May omit records whose type is not in `types`.
    pub(super) async fn read(
        &mut self,
        feed: &dyn Feed,
        passes: &mut PassReader,
        types: &[&'static str],
        max_bytes: usize,
    ) -> Result<Vec<Record>, JournalError> {
        loop {
            if self.fetched() < self.horizon && !feed.hides_through(self.shard(), self.horizon) {
                // Sleep here. The caller waits only until the feed has records, which it already does, so the caller
                // would otherwise spin.
                tokio::time::sleep(HORIZON_POLL_INTERVAL).await;
                return Ok(Vec::new());
            }
            let mut records =
                Box::pin(passes.fetch(feed, &mut self.cursor, types, self.horizon, max_bytes))
                    .await?;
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
