//! Waits until nodes have finished starting. `/readyz` alone ignores views, moving leaders and the members' own events.

use std::time::Duration;

use serde_json::Value;

use crate::http::Request;
use crate::node::{Node, NodeSetup};
use crate::wait;

/// For a node that has to catch up, with room for a busy machine.
const SETTLED_WITHIN: Duration = Duration::from_secs(90);

/// Waits until these nodes are ready, agree on every shard's leader, have announced themselves, and their views have
/// caught up. For a node that needs a token, checks only readiness.
#[track_caller]
pub fn wait_settled(nodes: &[(&NodeSetup, &Node)]) {
    let mut reason = String::new();
    let settled = wait::poll(SETTLED_WITHIN, || {
        check(nodes).map_err(|found| reason = found).ok()
    });
    if settled.is_none() {
        let logs: Vec<String> = nodes.iter().map(|(_, node)| node.log()).collect();
        panic!("not settled: {reason}\n{}", logs.join("---\n"));
    }
}

fn check(nodes: &[(&NodeSetup, &Node)]) -> Result<(), String> {
    let mut agreed = None;
    for (setup, node) in nodes {
        let mut http = node.client();
        let mut get = |target: &str| {
            let answer = http.try_send(&Request::get(target));
            answer.map_err(|error| format!("{}{target}: {error}", node.address))
        };
        let ready = get("/readyz?verbose")?;
        if ready.status != 200 {
            return Err(ready.text());
        }
        if setup.has_auth() {
            continue;
        }
        let shards = get("/v1/shards")?.json();
        let leaders: Vec<_> = list(&shards["shards"])
            .map(|shard| shard["leader"].as_u64())
            .collect();
        if leaders.contains(&None) || *agreed.get_or_insert_with(|| leaders.clone()) != leaders {
            return Err(format!("leaders {agreed:?}, against {shards}"));
        }
        // An announcement is an event, which would otherwise land anywhere among the test's own.
        let cluster = get("/v1/cluster")?.json();
        let is_unannounced = |member: &&Value| {
            member["state"] == "connected" && member.get("zone").is_some_and(Value::is_null)
        };
        if let Some(member) = list(&cluster["members"]).find(is_unannounced) {
            return Err(format!("not announced: {member}"));
        }
        let views = get("/v1/projections")?.json();
        let is_catching_up = |view: &&Value| {
            view["whole"] == false && (view["state"] == "running" || view["state"] == "checking")
        };
        if let Some(view) = list(&views["projections"]).find(is_catching_up) {
            return Err(view.to_string());
        }
    }
    Ok(())
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
