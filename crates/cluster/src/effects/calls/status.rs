//! Sums up the state of each call over the nodes that lead a shard, since only those run handlers.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_answers::effects::{CallStatus, ClusterCalls};
use phalanx_net::NodeId;

use crate::effects::client::{Call, EffectsClient};
use crate::routing::calls::Limit;

/// How long a status request waits for a shard that has no leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The status of the calls on one node. It is the same for every shard that the node leads.
pub(in crate::effects) type NodeCalls = (NodeId, Vec<CallStatus>);

pub async fn of_cluster(client: EffectsClient<'_>) -> ClusterCalls {
    let limit = Limit::Each(client.within.min(LEADER_TIMEOUT));
    let answers = join_all(client.router.ask_all(Call::Calls, limit)).await;
    let complete = answers.iter().all(Result::is_ok);
    let nodes: BTreeMap<NodeId, Vec<CallStatus>> = answers.into_iter().flatten().collect();
    let mut calls: BTreeMap<String, CallStatus> = BTreeMap::new();
    for status in nodes.into_values().flatten() {
        let Some(sum) = calls.get_mut(&status.name) else {
            calls.insert(status.name.clone(), status);
            continue;
        };
        sum.has_handler &= status.has_handler;
        sum.in_flight += status.in_flight;
        sum.waiting += status.waiting;
        if status.breaker > sum.breaker || sum.last_error.is_none() {
            sum.last_error = status.last_error;
        }
        sum.breaker = sum.breaker.max(status.breaker);
    }
    let calls = calls.into_values().collect();
    ClusterCalls { calls, complete }
}
