//! Waits until all shards of a standby cluster have copied the source cluster's events up to the same point.
//!
//! A standby copies in rounds, with one batch for each shard. The batches commit independently, so one shard may
//! already have an event while another still lacks an earlier one. The last record of each batch says how much of the
//! source's history has been copied.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_actors::format::phase;
use phalanx_actors::hidden::{self, PHASE_TYPE};
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::Feed;
use phalanx_base::timeline::{STANDBY_GAP, record_at};

/// The longest wait for all shards to catch up. It is short, because a projector handles no messages meanwhile.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Waits until every shard of this standby has copied as much of the source's history as the most advanced shard has
/// now. Returns `false` on a timeout, or if a shard is unreadable or has been promoted.
pub(super) async fn wait_until_complete(feed: &dyn Feed, shards: Range<ShardId>) -> bool {
    let waiting = async {
        let newest = all_reach(feed, shards.clone(), 0).await?;
        all_reach(feed, shards, newest).await
    };
    matches!(tokio::time::timeout(TIMEOUT, waiting).await, Ok(Some(_)))
}

/// Waits until every shard's [`phase::copy_progress`] is at least `wanted`, and returns the highest.
async fn all_reach(feed: &dyn Feed, shards: Range<ShardId>, wanted: u64) -> Option<u64> {
    let mut waits = Vec::new();
    for shard in shards {
        waits.push(reach(feed, shard, wanted));
    }
    let reached: Option<Vec<u64>> = join_all(waits).await.into_iter().collect();
    reached?.into_iter().max()
}

async fn reach(feed: &dyn Feed, shard: ShardId, wanted: u64) -> Option<u64> {
    loop {
        let end = feed.committed_position(shard);
        let progress = progress_at(feed, shard, end).await?;
        if progress >= wanted {
            return Some(progress);
        }
        feed.wait_committed(shard, end).await;
    }
}

/// Returns how much of the source cluster's history the shard had copied when its log ended at `position`.
async fn progress_at(feed: &dyn Feed, shard: ShardId, mut position: u64) -> Option<u64> {
    while position >= STANDBY_GAP {
        feed.wait_committed(shard, position - 1).await;
        let record = record_at(feed, shard, position).await.ok()??;
        let kind = record.stream.aggregate_type();
        if kind == PHASE_TYPE || !hidden::is_hidden(kind) {
            return phase::copy_progress(&record);
        }
        // Skip internal records, such as the membership changes that a standby writes between batches.
        position = record.first_position.saturating_sub(1);
    }
    Some(0)
}
