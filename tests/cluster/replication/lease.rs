//! A lease outlives the settings that granted it.

use std::time::{Duration, Instant};

use harness::cluster::Cluster;
use harness::{client, temp_dir};

#[test]
fn followers_that_restart_with_a_shorter_lease_keep_the_one_they_granted() {
    const LEASE: Duration = Duration::from_secs(6);
    const KEY: &str = "RAFT__ELECTION_TIMEOUT_MAX_MS";
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        let setup = setup.production_timers().set("CLUSTER__SHARDS", 1);
        setup.set(KEY, LEASE.as_millis())
    });
    cluster.transfer(0, 1);
    let granted = Instant::now();
    cluster.store_at(1, &client::open("a"));

    cluster.node(1).freeze();
    cluster.set_up(|setup| setup.set(KEY, 600));
    for follower in [2, 3] {
        cluster.kill(follower);
        cluster.start(follower);
    }
    cluster.wait_ready(2);
    cluster.store_at(2, &client::deposit("a", 1).key("later"));
    assert!(
        granted.elapsed() >= LEASE,
        "a second leader wrote during the lease"
    );
}

/// A leader whose machine was paused with its clock is in the same position: its lease seems to hold.
#[test]
fn by_default_a_fresh_read_needs_an_answer_from_a_quorum() {
    let directory = temp_dir();
    let cluster = Cluster::started_with(directory.path(), |setup| {
        let setup = setup.set("CLUSTER__SHARDS", 1);
        setup.set("HTTP__REQUEST_TIMEOUT_MS", 3000)
    });
    cluster.transfer(0, 1);
    cluster.store_at(1, &client::open("a"));
    assert_eq!(cluster.send(1, &client::fresh("a")).status, 200);

    cluster.node(2).freeze();
    cluster.node(3).freeze();
    let read = cluster.send_once(1, &client::fresh("a"));
    assert!([503, 504].contains(&read.status), "{}", read.text());
}
