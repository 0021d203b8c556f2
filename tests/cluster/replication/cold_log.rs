//! Raft reads a log that is only on disk off the runtime's workers.

use harness::cluster::Cluster;
use harness::http::Client;
use harness::{client, temp_dir};

#[test]
fn a_follower_catches_up_from_a_cold_log_without_blocking_a_worker() {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    // Without read models, whose lag may be read on a worker.
    cluster.set_up(|setup| {
        setup
            .set("CLUSTER__SHARDS", 1)
            .set("PROJECTIONS__ENABLED", false)
    });
    cluster.start_ready();
    cluster.kill(3);
    let mut http = Client::anywhere(&[cluster.address(1), cluster.address(2)]);
    for number in 0..100 {
        client::store(&mut http, &client::open(&format!("a-{number}")));
    }
    cluster.kill(1);
    cluster.kill(2);
    cluster.set_up(|setup| setup.variable("FAILPOINTS", "journal::disk_read=sleep(20)"));
    cluster.start_ready();
    cluster.wait_same_logs();
    for node in 1..=3 {
        let reads = cluster
            .node(node)
            .metric("phalanx_journal_worker_reads_total");
        assert_eq!(reads, Some(0.0), "node {node}");
    }
}
