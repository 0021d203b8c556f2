//! After startup or a network partition, keeps views unavailable until they reach each shard's latest position.
//! That position comes from the leader, since local replicas may lag.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::Feed;
use phalanx_base::util::Backoff;
use phalanx_base::util::aligned_interval::{AlignedInterval, GRANULARITY};
use phalanx_cluster::routing::Router;
use phalanx_projection::Views;
use tokio::time::Instant;

/// Timeout for asking a leader for its latest position.
const HEAD_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum time to wait for a shard's leader before asking its replicas instead.
const MIN_LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(200));
/// A pause of the process that lasts longer than this, as in a suspended VM, is treated like a network partition.
const MAX_PROCESS_PAUSE: Duration = Duration::from_secs(10);

/// Makes views unavailable until they catch up, and returns the task that tracks their progress.
pub(crate) fn begin(
    views: Views,
    router: Router,
    feed: Arc<dyn Feed>,
) -> impl Future<Output = ()> + Send {
    let shards = 0..router.shards();
    // A node without peers will commit every entry in its log, so its views must catch up to the log's end.
    let logged = |shard| feed.logged_position(shard);
    let ends: Option<Vec<u64>> =
        (!router.has_peers()).then(|| shards.clone().map(logged).collect());
    views.hold_back(ends.as_deref());
    async move {
        loop {
            let ends = shards.clone().map(|shard| end_of(&router, &*feed, shard));
            let ends = join_all(ends).await;
            tokio::select! {
                () = views.catch_up_with(&ends) => {}
                () = reconnected(&router) => views.mark_stale(),
            }
        }
    }
}

/// Fetches a shard's last position from its leader.
///
/// One leaderless shard must not block all views, so after a timeout this asks the shard's replicas instead. The
/// timeout allows for an election, because restarted replicas do not know the commit position until there is a
/// leader. The replicas are never asked while this node is cut off from the majority, because their answer could be
/// arbitrarily stale.
async fn end_of(router: &Router, feed: &dyn Feed, shard: ShardId) -> u64 {
    let logged = feed.logged_position(shard);
    let (mut applied, mut since) = (0, Instant::now());
    let mut backoff = BACKOFF;
    // Wait at least six lease durations for a leader, because the first election after a restart can take
    // three.
    let leader_timeout = MIN_LEADER_TIMEOUT.max(router.isolation_delay() * 3);
    loop {
        if router.has_peers() {
            if let Ok(head) = Box::pin(router.head(shard, HEAD_TIMEOUT)).await {
                return head;
            }
        } else if feed.committed_position(shard) >= logged {
            return logged;
        }
        // Restart the timeout while the log is being reapplied. After a crash, the shard has no leader until that
        // is done.
        let applied_now = feed.committed_position(shard).min(logged);
        if applied_now > applied || router.is_cut_off() {
            (applied, since) = (applied_now, Instant::now());
        } else if since.elapsed() > leader_timeout {
            if !feed.unreadable_shards().contains(&shard) {
                feed.look_around().await;
                return feed.committed_position(shard);
            }
            since = Instant::now();
        }
        tokio::time::sleep(backoff.next()).await;
    }
}

/// Returns when this node has recovered from a network partition or a process pause.
async fn reconnected(router: &Router) {
    if !router.has_peers() {
        return std::future::pending().await;
    }
    let mut rounds = AlignedInterval::every(GRANULARITY);
    let mut was_away = false;
    loop {
        let before = Instant::now();
        rounds.next().await;
        let is_cut_off = router.is_cut_off();
        was_away |= is_cut_off || before.elapsed() > MAX_PROCESS_PAUSE;
        if was_away && !is_cut_off {
            return;
        }
    }
}
