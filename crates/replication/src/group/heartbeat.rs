//! Sends the heartbeats of all shards that this node leads at the same time.
//!
//! openraft would send them on a separate schedule per group, waking a processor on both sides for
//! each message. Sent together, they share writes, wake-ups and responses. A group that is not the
//! leader ignores the trigger.

use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use phalanx_base::util::aligned_interval::AlignedInterval;
use phalanx_net::NodeId;

use super::Group;
use super::service::RaftCalls;

/// Sends heartbeats until dropped. `reaches` says whether a node, including this one, is reachable.
pub async fn send_heartbeats(
    groups: Arc<RaftCalls>,
    interval: Duration,
    reaches: impl Fn(NodeId) -> bool,
) {
    let mut rounds = AlignedInterval::every(interval);
    loop {
        rounds.next().await;
        for group in groups.all() {
            group.heartbeat(&reaches).await;
        }
    }
}

impl Group {
    /// Sends a heartbeat if this node leads, unless it has lost contact with its quorum. Otherwise checks the connection
    /// to the leader.
    pub(crate) async fn heartbeat(self: &Arc<Self>, reaches: impl Fn(NodeId) -> bool) {
        let leads = {
            let metrics = self.raft.server_metrics();
            let now = metrics.borrow_watched();
            now.state == ServerState::Leader
        };
        if !leads {
            self.schedule_early_election();
        } else if !self.withholds_heartbeats(reaches)
            && let Err(error) = self.raft.trigger().heartbeat().await
        {
            phalanx_base::debug!(shard = self.shard, %error, "failed to send a heartbeat: the raft group stopped");
        }
    }
}
