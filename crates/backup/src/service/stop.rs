//! Completes the backup when the node stops.
//!
//! This covers every shard that the process has led, even if it is no longer the leader: when all members stop
//! together, no new leader will ship the remaining records. This is safe, because only committed records are copied,
//! and segments are never overwritten.

use std::time::Duration;

use futures_util::future::join_all;
use phalanx_base::timeline;
use phalanx_base::util::Backoff;
use tokio::time::Instant;

use super::slot::Slot;
use super::worker::Worker;
use crate::error::BackupError;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(500));
/// The retry limit, except for store outages, which are retried until the deadline.
const MAX_RETRIES: u32 = 3;

/// One shard's unshipped events.
struct UnshippedEvents {
    events: u64,
    /// False if it is unknown how far the backup has got. `events` then counts only the events that were committed
    /// since this node last became the leader.
    is_exact: bool,
    reason: String,
}

pub(super) async fn complete(worker: &Worker, slots: &[Slot], deadline: Instant) {
    let shards = slots
        .iter()
        .map(|slot| Box::pin(complete_shard(worker, slot, deadline)));
    let short: Vec<UnshippedEvents> = join_all(shards).await.into_iter().flatten().collect();
    if let Some(UnshippedEvents { reason, .. }) = short.first() {
        let events: u64 = short.iter().map(|shard| shard.events).sum();
        let is_exact = short.iter().all(|shard| shard.is_exact);
        let more = if is_exact { "" } else { " or more" };
        phalanx_base::error!(
            shards = short.len(),
            %reason,
            "the backup lacks {events} events{more}; keep this data directory until a running node has backed them up"
        );
    }
}

async fn complete_shard(
    worker: &Worker,
    slot: &Slot,
    deadline: Instant,
) -> Option<UnshippedEvents> {
    let (progress, goal) = (slot.last_progress(), slot.committed());
    if progress.inherited.is_none() || progress.stored >= Some(goal) {
        return None;
    }
    // If every attempt to read the backup store has failed, the store may belong to another cluster. In that case, do
    // not trust the position in its `head` object.
    let trusts_head = progress.stored.is_some() || progress.error.is_none();
    let mut reason = "the store did not answer within node.shutdown_grace_ms".to_owned();
    let attempts = async {
        let mut backoff = BACKOFF;
        while let Err(error) = attempt(worker, slot, goal, trusts_head).await {
            reason = error.to_string();
            let is_outage = matches!(error, BackupError::Store { .. });
            if !is_outage && backoff.failures() >= MAX_RETRIES {
                return false;
            }
            tokio::time::sleep(backoff.next()).await;
        }
        true
    };
    if tokio::time::timeout_at(deadline, attempts).await == Ok(true) {
        return None;
    }
    let stored = slot.last_progress().stored;
    let after = stored.or(progress.inherited)?;
    let events = timeline::events_between(&*slot.feed, slot.shard, after, goal);
    (goal > stored.unwrap_or(0)).then_some(UnshippedEvents {
        events,
        is_exact: stored.is_some(),
        reason,
    })
}

async fn attempt(
    worker: &Worker,
    slot: &Slot,
    goal: u64,
    trusts_head: bool,
) -> Result<(), BackupError> {
    // A later leader may already have shipped `goal`, even beyond this replica's log.
    if trusts_head
        && let Ok(Some(head)) = worker.folder(slot.shard).head().await
        && head.position >= goal
    {
        return Ok(());
    }
    if slot.feed.committed_position(slot.shard) < goal {
        slot.feed.wait_committed(slot.shard, goal - 1).await;
    }
    Box::pin(worker.round(slot, None)).await.map(drop)
}
