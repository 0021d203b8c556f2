//! Deletes the rows of erased aggregates from scoped views that are paused or frozen, and so do not reach the erasure.
//!
//! Every node searches the log beyond such a view's offsets for tombstones. The store's writer deletes the rows, and
//! the other nodes wait for that. Invariant: a query is answered only after the erasures that this node knew of at its
//! start have left the rows.

use std::time::Duration;

use phalanx_actors::format::erasure;
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::replay::ports::{FeedCursor, JournalError};
use phalanx_answers::projections::StoreRole;
use tokio::time::{Instant, timeout, timeout_at};

use super::{ERASE_TIMEOUT, SCAN_BYTES, SCAN_TIME};
use crate::pipeline::projector::{ProjectorError, ProjectorMessage};
use crate::query::views::Shared;
use crate::state::build::Build;
use crate::state::entry::Entry;
use crate::state::error::ViewError;
use crate::store::dead_letters::StoredDeadLetter;

/// The writer stores its progress after this many events without an erasure, which bounds the search of other nodes
/// and that after a restart.
const MAX_UNSTORED_EVENTS: u64 = 10_000;

/// How often a node checks whether the writer has deleted the rows.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, thiserror::Error)]
enum EraseError {
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    Projector(#[from] ProjectorError),
}

/// The position up to which no aggregate was erased that still has rows in `build`.
fn cleared(build: &Build, shard: ShardId) -> u64 {
    let noted = build.notes.lock().as_ref().map(|it| it.cleared.get(shard));
    let reached = build.progress(shard).map(|it| it.reached());
    noted.max(reached).unwrap_or(0)
}

impl Shared {
    /// Waits until the view has no rows of erased aggregates. After a start, that includes the erasures that this
    /// node has missed.
    pub(crate) async fn await_erasures(&self, entry: &Entry) -> Result<(), ViewError> {
        let erased = async { self.erase_through(entry, &self.log_ends().await).await };
        let cause = match timeout(ERASE_TIMEOUT, erased).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the node has not caught up with the log".to_owned(),
        };
        let view = entry.name;
        Err(ViewError::Away {
            reason: format!(
                "the view `{view}` is paused or being rebuilt, and may have rows of erased aggregates: {cause}"
            ),
        })
    }

    /// Replaces the reasons that may quote an erased aggregate, for a view that may not have reached the erasure.
    pub(crate) async fn withhold_erased_reasons(&self, letters: &mut [StoredDeadLetter]) {
        let deadline = Instant::now() + ERASE_TIMEOUT;
        for letter in letters {
            let reason = match timeout_at(deadline, self.is_erased(letter)).await {
                Ok(Some(false)) => continue,
                Ok(Some(true)) => "the aggregate is erased",
                Ok(None) | Err(_) => {
                    "the reason is withheld, because this node cannot tell yet whether the aggregate is erased"
                }
            };
            reason.clone_into(&mut letter.reason);
        }
    }

    /// Whether the letter's aggregate is erased; `None` if its stream cannot be read.
    async fn is_erased(&self, letter: &StoredDeadLetter) -> Option<bool> {
        let (shard, stream) = (letter.shard, letter.stream_name()?);
        let end = *self.log_ends().await.get(shard as usize)?;
        let records = (self.streams).read(shard, &stream, letter.sequence_number, end);
        Some(records.await.ok()?.iter().any(erasure::is_erased))
    }

    /// Waits until the shards' leaders have confirmed their last positions since this node's start, and returns the
    /// last position that is known of each shard.
    async fn log_ends(&self) -> Vec<u64> {
        let mut ends = self.on_demand.ends();
        // The sender lives as long as `self`: waiting cannot fail.
        let _is_known = ends.wait_for(Option::is_some).await.is_ok();
        let confirmed = ends.borrow().clone().unwrap_or_default();
        let end = |shard: ShardId| {
            let confirmed = confirmed.get(shard as usize).copied().unwrap_or(0);
            confirmed.max(self.feed.committed_position(shard))
        };
        (0..self.shards).map(end).collect()
    }

    /// Does a bounded amount of the writer's work, on behalf of live queries, other nodes and SQL tools.
    pub(super) async fn erase_from_halted_views(&self) {
        for entry in self.entries.all().iter().filter(|it| it.misses_erasures()) {
            let ends = (0..self.shards).map(|shard| self.feed.committed_position(shard));
            let ends: Vec<u64> = ends.collect();
            if let Ok(Err(error)) = timeout(SCAN_TIME, self.erase_through(entry, &ends)).await {
                phalanx_base::debug!(projection = entry.name, %error, "failed to delete the rows of erased aggregates");
            }
        }
    }

    /// Returns once the aggregates that were erased up to `ends` have no rows. Keeps its progress if it is cancelled.
    async fn erase_through(&self, entry: &Entry, ends: &[u64]) -> Result<(), EraseError> {
        let build = entry.live();
        let definition = build.definition.clone();
        let definition = definition.unwrap_or_else(|| entry.definition());
        let types: Vec<&'static str> = definition.aggregate_types().collect();
        let mut searched = build.bounds.searched.lock().await;
        for (shard, end) in (0..).zip(ends) {
            let from = searched.get(shard).max(cleared(&build, shard));
            let mut cursor = FeedCursor::after(shard, from);
            while cursor.position() < *end {
                let records = self.feed.fetch_types(&mut cursor, &types, SCAN_BYTES);
                let mut records = records.await?;
                let number = cursor.position();
                if records.is_empty() {
                    self.feed.wait_committed(shard, number).await;
                }
                records.retain(|it| {
                    erasure::is_tombstone(it) && types.contains(&it.stream.aggregate_type())
                });
                let last = records.last().map_or(0, |it| it.first_position);
                let streams = records.into_iter().map(|it| it.stream).collect();
                self.delete_rows(&build, streams, last, Position { shard, number })
                    .await?;
                searched.raise(shard, number);
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Deletes the rows of `streams`, or waits until the writer has. The last of them was erased at position `last`,
    /// and the log has been searched up to `through`.
    async fn delete_rows(
        &self,
        build: &Build,
        streams: Vec<StreamName>,
        last: u64,
        through: Position,
    ) -> Result<(), ProjectorError> {
        let shard = through.shard;
        if !self.standing.is(StoreRole::Writing) {
            while cleared(build, shard) < last {
                let _hurry = self.writer.hurry();
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            return Ok(());
        }
        if streams.is_empty() && through.number < cleared(build, shard) + MAX_UNSTORED_EVENTS {
            return Ok(());
        }
        let erase = |reply| ProjectorMessage::Erase {
            streams,
            through,
            is_complete: true,
            reply,
        };
        self.ask_projector(build, shard, erase).await
    }
}
