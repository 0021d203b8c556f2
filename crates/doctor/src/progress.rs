//! Whether this node, the replicas, the views and the backup keep up. The results are only reasons for the verdict.

use std::collections::BTreeMap;

use phalanx_answers::doctor::Finding;
use phalanx_net::NodeId;
use phalanx_net::status::{ClusterView, MemberRole, ShardView};
use tokio::time::timeout;

use crate::finding::{self, unchecked};
use crate::{Doctor, Server, health, member, views};

const MAX_REPLICA_LAG_ENTRIES: u64 = 10_000;

pub(crate) async fn check(doctor: &Doctor, server: &dyn Server) -> Vec<Finding> {
    let within = health::time_limit(doctor);
    let (views, cluster, backup) = tokio::join!(
        Box::pin(views::check(doctor, server, within)),
        timeout(within, Box::pin(of_cluster(doctor))),
        timeout(within, Box::pin(of_backup(doctor))),
    );
    let mut found = views;
    found.extend(of_readiness(doctor, server));
    for (what, result) in [("the replicas", cluster), ("the backup", backup)] {
        found.extend(result.unwrap_or_else(|_| vec![unchecked(what, "timed out")]));
    }
    found
}

fn of_readiness(doctor: &Doctor, server: &dyn Server) -> Option<Finding> {
    let (check, why) = server.failing_check()?;
    let detail = format!("the node is not ready ({check}): {why}");
    Some(finding::NOT_READY.found(detail).at(doctor.router.node_id()))
}

async fn of_backup(doctor: &Doctor) -> Vec<Finding> {
    match doctor.has_backup() {
        true => Vec::from_iter(member::of_backup(doctor).await),
        false => Vec::new(),
    }
}

async fn of_cluster(doctor: &Doctor) -> Vec<Finding> {
    if !doctor.router.has_peers() {
        return Vec::new();
    }
    let (cluster, shards) = tokio::join!(doctor.manager.cluster(), doctor.manager.shards());
    let reaches = |node| doctor.manager.reaches(node);
    [of_members(&cluster), of_shards(&shards, reaches)].concat()
}

fn of_members(cluster: &ClusterView) -> Vec<Finding> {
    let mut found = Vec::new();
    for member in &cluster.members {
        let detail = match member.role {
            MemberRole::Joining => "the member is joining",
            MemberRole::Leaving => "the member is leaving",
            MemberRole::Draining => "the member is draining",
            // The health checks report a member that does not answer.
            MemberRole::Serving | MemberRole::Unknown => continue,
        };
        found.push(finding::MEMBERS_CHANGING.found(detail).at(member.id));
    }
    if cluster.pending_moves > 0 {
        let detail = format!("replicas still to be moved: {}", cluster.pending_moves);
        found.push(finding::MEMBERS_CHANGING.found(detail));
    }
    found
}

fn of_shards(shards: &[ShardView], reaches: impl Fn(NodeId) -> bool) -> Vec<Finding> {
    let mut lagging: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
    let mut leaderless = Vec::new();
    for shard in shards {
        if !shard.leader.is_some_and(&reaches) {
            leaderless.push(shard.shard);
        }
        for follower in &shard.followers {
            if follower.lag > MAX_REPLICA_LAG_ENTRIES && reaches(follower.node) {
                lagging.entry(follower.node).or_default().push(shard.shard);
            }
        }
    }
    let mut found = Vec::new();
    if !leaderless.is_empty() {
        found.push(finding::NO_LEADER.found(format!("the shards {leaderless:?} have no leader")));
    }
    for (node, shards) in lagging {
        let detail = format!(
            "the member is over {MAX_REPLICA_LAG_ENTRIES} entries behind in the shards {shards:?}"
        );
        found.push(finding::REPLICA_BEHIND.found(detail).at(node));
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_shard_needs_a_leader_in_reach_and_followers_that_keep_up() {
        let codes = |leader: Option<NodeId>, follower: NodeId, lag: u64| {
            let shard = json!({
                "shard": 0, "voters": [1, 2, 3], "learners": [], "becoming": [], "changing": false,
                "leader": leader, "term": 1, "serving": true, "followers": [{"node": follower, "lag": lag}],
            });
            let found = of_shards(&[serde_json::from_value(shard).unwrap()], |node| node != 3);
            String::from_iter(found.into_iter().map(|it| it.code))
        };
        assert_eq!(codes(Some(1), 2, 10_000), "");
        assert_eq!(codes(Some(1), 2, 10_001), "replica-behind");
        assert_eq!(codes(Some(1), 3, 10_001), "");
        assert_eq!(codes(Some(3), 2, 0), "no-leader");
        assert_eq!(codes(None, 2, 0), "no-leader");
    }
}
