//! Live queries at nodes that lag, forward a view, share a database or are cut off.

use harness::client::{self, deposit};
use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::live::{self, Live};
use harness::{temp_dir, wait};
use serde_json::{Value, json};

use super::bills::{new_key, postgres};

const BALANCE: &str = "/result/rows/0/balance_cents";

fn queries() -> Value {
    json!({"q": "/v1/views/accounts?currency=EUR"})
}

fn add_one(cluster: &Cluster) -> Value {
    client::store(&mut cluster.anywhere(), &deposit("a", 1).key(&new_key())).into()
}

#[test]
fn a_result_does_not_go_back_at_a_lagging_node_and_a_cut_off_one_reports_its_lag() {
    let directory = temp_dir();
    let mut cluster = Cluster::started(directory.path());
    cluster.store_at(1, &client::open("a"));
    let [mut first, mut second] = [1, 2].map(|it| Live::open(cluster.address(it), &queries()));
    second.expect("q", BALANCE, 0);
    // A view that is paused before it has caught up forwards its queries to another member.
    for node in [1, 2] {
        wait::until("the node's own view is whole", SOON, || {
            (cluster.node(node).metric("phalanx_live_query_runs_total") > Some(0.0)).then_some(())
        });
    }
    cluster.store_at(2, &Request::post("/v1/projections/accounts/pause", ""));
    second.expect("q", "/following", false);
    add_one(&cluster);
    let cursors = json!({"q": first.expect("q", BALANCE, 1)["cursor"]});
    let mut moved = Live::send(cluster.address(2), &live::request(&queries(), &cursors));
    moved.until("q", |seen| {
        assert_ne!(seen.pointer(BALANCE), Some(&json!(0)));
        seen["following"] == false || seen["result"].is_object()
    });
    cluster.store_at(2, &Request::post("/v1/projections/accounts/resume", ""));
    moved.expect("q", BALANCE, 1);

    cluster.kill(2);
    cluster.kill(3);
    let mut alone = Live::open(cluster.address(1), &queries());
    alone.until("q", |seen| {
        seen["following"] == false && seen["lag"]["seconds"].as_f64() > Some(0.0)
    });
}

/// Node 3 keeps no views, and its stream outlives the member that serves it.
fn follow_from_a_gateway(store: &str) {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| setup.set("PROJECTIONS__STORE", store));
    cluster.setups[2] = cluster.setups[2]
        .clone()
        .set("NODE__ROLES", r#"["command", "gateway"]"#);
    cluster.start_all();
    cluster.store_at(1, &client::open("a"));
    let mut gateway = Live::open(cluster.address(3), &queries());
    gateway.expect("q", BALANCE, 0);
    let has_run = |node| cluster.node(node).metric("phalanx_live_query_runs_total") > Some(0.0);
    assert!(!has_run(3));
    let source = if has_run(1) { 1 } else { 2 };
    let mut other = Live::open(cluster.address(3 - source), &queries());
    let mut write = |cluster: &Cluster, balance: i64| {
        let at = add_one(cluster);
        for live in [&mut gateway, &mut other] {
            assert_eq!(
                live.result_at("q", &at)["rows"][0]["balance_cents"],
                balance
            );
        }
    };
    write(&cluster, 1);
    write(&cluster, 2);
    cluster.kill(source);
    write(&cluster, 3);
}

#[test]
fn a_gateway_follows_the_file_of_another_member() {
    follow_from_a_gateway("sqlite");
}

#[test]
fn every_node_follows_the_writer_of_a_shared_database() {
    if let Some(url) = postgres("live queries in PostgreSQL") {
        follow_from_a_gateway(&url);
    }
}
