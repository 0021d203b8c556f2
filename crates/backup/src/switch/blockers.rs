//! Finds the reasons why a standby's members or replicas are not yet ready to take over the source's traffic.

use std::time::Duration;

use futures_util::future::{join, join_all};
use phalanx_base::settings::values::roles::Role;
use phalanx_cluster::manager::ClusterManager;
use phalanx_cluster::routing::Router;
use phalanx_net::status::MemberRole;

use super::calls::MemberCall;

pub(super) async fn find(
    router: &Router,
    manager: &ClusterManager,
    within: Duration,
) -> Vec<String> {
    let nodes = match router.has_peers() {
        true => manager.member_ids(),
        false => vec![router.node_id()],
    };
    let mut calls = Vec::new();
    for node in &nodes {
        calls.push(router.ask_member(*node, 0, MemberCall::Blockers, within));
    }
    let replicas = tokio::time::timeout(within, Box::pin(of_replicas(router, manager)));
    let (replicas, answers) = join(replicas, join_all(calls)).await;
    let unknown = |_| Some("timed out while counting the replicas".to_owned());
    let mut blockers = Vec::from_iter(replicas.unwrap_or_else(unknown));
    for (node, answer) in nodes.into_iter().zip(answers) {
        match answer {
            Ok(found) => blockers.extend(found.iter().map(|it| format!("node {node}: {it}"))),
            Err(_) => blockers.push(format!("node {node} is not responding")),
        }
    }
    blockers
}

async fn of_replicas(router: &Router, manager: &ClusterManager) -> Option<String> {
    if !router.has_peers() {
        return None;
    }
    let (cluster, voters) = Box::pin(join(manager.cluster(), manager.current_voters())).await;
    let mut holders = cluster.members;
    holders.retain(|it| it.roles.contains(&Role::Command) && it.role != MemberRole::Leaving);
    let wanted = manager.replication_factor().min(holders.len());
    let shard = voters.iter().position(|it| it.len() < wanted)?;
    Some(format!("shard {shard} has fewer than {wanted} voters"))
}
