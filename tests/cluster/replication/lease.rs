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
