//! Reading an uncached log does not block the runtime's workers.

use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::{client, temp_dir, wait};

const WORKER_READS: &str = "phalanx_journal_worker_reads_total";

#[test]
fn a_follower_catches_up_from_a_cold_log_without_blocking_a_worker() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        setup.production_timers().set("CLUSTER__SHARDS", 1)
    });
    cluster.kill(3);
    let mut http = Client::anywhere(&[cluster.address(1), cluster.address(2)]);
    for number in 0..100 {
        client::store(&mut http, &client::open(&format!("a-{number}")));
    }
    cluster.kill(1);
    cluster.kill(2);
    cluster.set_up(|setup| setup.variable("FAILPOINTS", "journal::disk_read=sleep(20)"));
    cluster.start_all();
    cluster.wait_same_logs();
    for node in 1..=3 {
        let reads = cluster.node(node).metric(WORKER_READS);
        assert_eq!(reads, Some(0.0), "node {node}");
    }
}

#[test]
fn the_lag_of_a_paused_view_is_read_without_blocking_a_worker() {
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path());
    let mut node = setup.start();
    let mut http = node.client();
    let pause = Request::new("POST", "/v1/projections/accounts/pause");
    client::expect_success(&mut http, &pause);
    for number in 0..100 {
        client::store(&mut http, &client::open(&format!("a-{number}")));
    }
    node.stop();

    let node = setup.start();
    let mut http = node.client();
    let lag = wait::until("the lag is known", SOON, || {
        let lag = http.get("/v1/projections/accounts").json()["lag"].clone();
        (lag["events"].as_u64() >= Some(100)).then_some(lag)
    });
    assert!(lag["seconds"].as_f64() > Some(0.0), "{lag}");
    assert_eq!(node.metric(WORKER_READS), Some(0.0));
}
