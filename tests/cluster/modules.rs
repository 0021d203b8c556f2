//! JavaScript modules on three nodes: every node decides by the version that was deployed last, and no reader
//! skips an event for lack of its code.

mod calls;
mod deployments;
mod logs;
mod members;
mod overtaken;
mod presentation;
mod sent_transactions;
mod slow_code;
mod stores;
mod typescript;
mod unknown_names;

use std::path::Path;

use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::node::NodeSetup;
use harness::{repository, wait};
use serde_json::{Value, json};

const SHARDS: usize = 3;
/// Enough to have one in each shard.
const IDS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

/// `path` starts at the root of the repository.
fn source(path: &str) -> String {
    let path = repository().join(path);
    std::fs::read_to_string(path).expect("the module is there")
}

/// A module with the type `name`, whose `Add` always stores `mark` as the amount. `statements` can modify its
/// `view`.
fn tally(name: &str, mark: u64, statements: &str) -> String {
    let source = source("tests/api/modules/js/tally.js").replacen("export default", "const m =", 1);
    let changed = format!(
        "{source}
        m.aggregates.tally.commands.Add.decide = () => [{{type: 'Added', data: {{amount: {mark}}}}}];
        const view = m.views.tally_totals;
        {statements}
        export default m;"
    );
    changed.replace("tally", name)
}

fn put(name: &str, source: &str) -> Request {
    Request::new("PUT", &format!("/v1/modules/{name}"))
        .header("Content-Type", "text/javascript")
        .body(source)
}

fn member(setup: NodeSetup) -> NodeSetup {
    harness::load::patient(setup).set("CLUSTER__SHARDS", SHARDS)
}

/// Three nodes that are not started yet.
fn three(directory: &Path) -> Cluster {
    let mut cluster = Cluster::new(directory);
    cluster.set_up(member);
    cluster
}

/// Deploys through one node, and repeats after a 503 or 504, as the contract says.
fn deploy(cluster: &Cluster, node: u64, name: &str, source: &str) -> Value {
    cluster.store_at(node, &put(name, source)).json()
}

fn get(cluster: &Cluster, node: u64, target: &str) -> Value {
    cluster.store_at(node, &Request::get(target)).json()
}

/// Sends `Add` to each of [`IDS`] through one node, and asserts that the module version that stores `mark` decides
/// them all. Returns their positions.
#[track_caller]
fn assert_decided_by(cluster: &Cluster, node: u64, name: &str, mark: u64) -> Vec<String> {
    let key = format!("{:x}", rand::random::<u64>());
    let positions = IDS.map(|id| {
        let add = Request::command(name, id, "Add", r#"{"amount": 0}"#).key(&key);
        let reply = cluster
            .store_at(node, &add.header("Prefer", "return=representation"))
            .json();
        assert_eq!(
            reply["events"][0]["data"],
            json!({"amount": mark}),
            "node {node}: {reply}"
        );
        reply["position"].as_str().expect("a position").to_owned()
    });
    positions.into()
}

/// Asserts that a node's view has this total for each of [`IDS`], as of these positions and under the active code.
#[track_caller]
fn assert_totals(cluster: &Cluster, node: u64, name: &str, positions: &[String], total: u64) {
    for (id, position) in IDS.iter().zip(positions) {
        let read = Request::get(&format!(
            "/v1/views/{name}_totals/{id}?after={position}&wait=9s"
        ));
        let row = wait::until("the row is not outdated", SOON, || {
            Some(cluster.store_at(node, &read).json()).filter(|row| row["lag"]["outdated"] == false)
        });
        assert_eq!(row["total"], total, "{id} at node {node}");
    }
}
