//! A cluster that serves the bills of `tests/api/modules/js`, whose handlers fail at [`UNLUCKY`].

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::postgres::Postgres;
use harness::{load, repository, views, wait};
use serde_json::{Value, json};

pub(super) const UNLUCKY: i64 = 13;

pub(super) fn module_path(name: &str) -> PathBuf {
    repository().join(format!("tests/api/modules/js/{name}.js"))
}

/// The setting `projections.store` for a new database, if PostgreSQL runs here.
pub(super) fn postgres(test: &str) -> Option<String> {
    let server = Postgres::shared().map_err(|why| harness::skipped(test, &why));
    server.map(|it| it.url(&it.database())).ok()
}

/// `statements` are appended to the module.
pub(super) fn put(name: &str, statements: &str) -> Request {
    let source = std::fs::read_to_string(module_path(name)).expect("the module is there");
    put_source(name, source + statements)
}

/// `name` may end in a query.
pub(super) fn put_source(name: &str, source: String) -> Request {
    Request::new("PUT", &format!("/v1/modules/{name}"))
        .header("Content-Type", "text/javascript")
        .body(source)
}

pub(super) fn deploy(cluster: &Cluster, name: &str, statements: &str) {
    cluster.store_at(1, &put(name, statements));
}

pub(super) fn charge(bill: &str, person: &str, amount: i64) -> Request {
    let body = json!({"person": person, "amount": amount}).to_string();
    Request::command("bill", bill, "Charge", body).key(&new_key())
}

pub(super) fn new_key() -> String {
    format!("{:x}", rand::random::<u64>())
}

/// A node's rows, once they have every stored event.
pub(super) fn rows(cluster: &Cluster, node: u64, view: &str) -> Vec<Value> {
    let present = views::present(&mut Client::new(cluster.address(node)));
    rows_after(cluster, node, view, &present)
}

pub(super) fn rows_after(
    cluster: &Cluster,
    node: u64,
    view: &str,
    positions: &[String],
) -> Vec<Value> {
    // Wait for this node's view to catch up, or another node may answer.
    let mut status = Value::Null;
    let is_whole = wait::poll(SOON, || {
        status = cluster
            .send(node, &Request::get(&format!("/v1/projections/{view}")))
            .json();
        (status["whole"] == true).then_some(())
    });
    assert!(
        is_whole.is_some(),
        "{}\nnode {node}: {status}",
        cluster.logs()
    );
    views::rows(&mut Client::new(cluster.address(node)), view, positions)
}

/// Waits until these nodes all report that exactly they fill the view. Returns each shard's node.
pub(super) fn wait_for_holders(cluster: &Cluster, view: &str, nodes: &[u64]) -> Vec<u64> {
    let (status, mut holders) = (Request::get(&format!("/v1/projections/{view}")), Vec::new());
    for node in nodes {
        let is_spread = wait::poll(SOON, || {
            let shards = cluster.send(*node, &status).json()["shards"].take();
            holders = shards
                .as_array()?
                .iter()
                .filter_map(|it| it["node"].as_u64())
                .collect();
            (BTreeSet::from_iter(&holders) == BTreeSet::from_iter(nodes)).then_some(())
        });
        assert!(
            is_spread.is_some(),
            "{}\nnode {node} names {holders:?}, not {nodes:?}",
            cluster.logs()
        );
    }
    holders
}

/// Starts one more node, with the settings that `change` makes, and waits until it is a member.
pub(super) fn join(
    cluster: &mut Cluster,
    directory: &Path,
    change: impl Fn(NodeSetup) -> NodeSetup,
) {
    let id = cluster.start_newcomer(directory, |setup| change(load::patient(setup)));
    cluster.admit_and_rebalance(id);
}
