//! Restores full voting to the replicas of a copied data directory, which may be out of date, once they have caught up.
//!
//! Invariant: the directory stays marked as copied, across restarts, until every replica has caught up.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_base::util::aligned_interval::{AlignedInterval, GRANULARITY};
use phalanx_cluster::manager::ClusterManager;
use phalanx_journal::Journal;
use phalanx_net::rpc::peers::Peers;
use phalanx_replication::group::service::RaftCalls;
use tokio::time::Instant;

/// How often to log the shards that are still catching up.
const REMINDER_INTERVAL: Duration = Duration::from_secs(10);

/// If the data directory is a copy, waits for its replicas to catch up. Then records the directory's fingerprint, by
/// which a later startup detects whether it runs on a copy.
pub(crate) async fn catch_up(
    journal: Journal,
    groups: Arc<RaftCalls>,
    manager: Arc<ClusterManager>,
    peers: Arc<dyn Peers>,
) {
    if journal.is_copy() {
        tracing::info!(
            "the data directory is a copy and may be out of date; its replicas' voting is restricted \
            until they have caught up"
        );
        lift_vote_floors(&journal, &groups, &manager, &*peers).await;
        tracing::info!("the copied data directory has caught up");
    }
    if let Err(error) = journal.record_fingerprint() {
        tracing::warn!(%error, "failed to record the fingerprint of the data directory");
    }
}

async fn lift_vote_floors(
    journal: &Journal,
    groups: &RaftCalls,
    manager: &ClusterManager,
    peers: &dyn Peers,
) {
    let mut rounds = AlignedInterval::every(GRANULARITY);
    let mut reminded = Instant::now();
    loop {
        let voters = manager.current_voters().await;
        let mut steps = Vec::new();
        for (shard, voters) in (0..).zip(&voters) {
            steps.push(async move {
                let is_done = match groups.get(shard) {
                    Some(group) => group.lift_vote_floor(voters, peers).await,
                    // The shard has no Raft group. If its replica is damaged, keep waiting, because a restart
                    // might miss the damage and start the group. If the replica was discarded, keep waiting
                    // too, because its new group starts with restricted voting.
                    None => {
                        let note = journal.read(move |j| j.read_note(shard)).await;
                        !journal.is_damaged(shard) && matches!(note, Ok(None))
                    }
                };
                (!is_done).then_some(shard)
            });
        }
        let waiting: Vec<u32> = join_all(steps).await.into_iter().flatten().collect();
        if waiting.is_empty() {
            return;
        }
        if reminded.elapsed() >= REMINDER_INTERVAL {
            reminded = Instant::now();
            tracing::warn!(
                shards = ?waiting,
                "the data directory is a copy, and these replicas are waiting for the other voters. Start \
                 those nodes. Alternatively, if this node has not run since the copy was made, stop it and \
                 delete the file `fingerprint`"
            );
        }
        rounds.next().await;
    }
}
