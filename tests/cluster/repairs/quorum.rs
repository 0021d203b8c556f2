//! Shards that are short of voters: they stay available where they can, and readiness tells the truth.

use harness::cluster::tls::state;
use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::tables::{damage, log_blocks};
use harness::{client, temp_dir, wait};

use super::{
    ILL, QUIET, change_members, cluster_of, damage_old_event, join_new_node, newest,
    quick_elections, start_ready, store_old_events, wait_lasting, wait_voters, without_views,
};

fn readiness(cluster: &Cluster, node: u64) -> u16 {
    cluster.send(node, &Request::get("/readyz")).status
}

#[test]
fn a_flipped_bit_on_the_leader_and_a_dead_follower_leave_the_shard_available() {
    let directory = temp_dir();
    let mut cluster = cluster_of(directory.path(), 3, 1);
    cluster.set_up(without_views);
    cluster.start_all();
    store_old_events(&mut cluster.anywhere());
    // More entries than a new replica may lack when it gets its vote.
    let mut http = cluster.anywhere();
    for n in 0..300 {
        client::store(&mut http, &client::deposit("first", 1).key(&n.to_string()));
    }
    // An orderly stop moves the log into table files.
    cluster.nodes[2].take().expect("it runs").stop();
    start_ready(&mut cluster, &[ILL]);
    cluster.transfer(0, ILL);
    cluster.kill(2);
    // Let the leader learn that the quorum needs it, so that only replication to the new node meets the
    // damage.
    wait_lasting("node 2 is gone", || {
        state(&cluster, ILL, 2).0 != "connected"
    });
    damage_old_event(&cluster.setups[2].data_dir);

    join_new_node(&mut cluster, directory.path(), 1, 1);
    change_members(&cluster, 1, &Request::new("DELETE", "/v1/nodes/2"));
    cluster.wait_log(ILL, "the shard is refused");

    for node in [1, ILL] {
        cluster.store_at(node, &client::deposit(QUIET, 5).key(&format!("at-{node}")));
    }
    cluster.wait_log(ILL, "the replica is repaired");
    wait_voters(&cluster, 1, &[1, ILL, 4]);
    for node in [ILL, 4] {
        cluster.wait_ready(node);
        cluster.transfer(0, node);
        let history = client::history(&mut Client::new(cluster.address(node)), QUIET);
        assert_eq!(
            client::balances(&history.expect("a history")),
            [0, 0, 5, 10]
        );
    }
}

#[test]
fn a_connected_voter_that_cannot_vote_makes_nobody_ready() {
    let directory = temp_dir();
    let mut cluster = cluster_of(directory.path(), 3, 1);
    cluster.set_up(quick_elections);
    cluster.start_all();
    store_old_events(&mut cluster.anywhere());
    cluster.transfer(0, 2);
    cluster.nodes[2].take().expect("it runs").stop();
    // Damage at the end of the log: what the replica acknowledged is unknown, so it starts no group.
    damage(&newest(&log_blocks(&cluster.setups[2].data_dir), 0));
    cluster.kill(2);
    cluster.start(ILL);
    cluster.wait_log(ILL, "the shard is refused");

    wait_lasting("node 1 stays unready", || readiness(&cluster, 1) == 503);
    cluster.start(2);
    cluster.wait_ready(1);
}

#[test]
fn two_dead_nodes_of_five_leave_the_others_ready() {
    let directory = temp_dir();
    let mut cluster = cluster_of(directory.path(), 5, 8);
    cluster.set_up(quick_elections);
    start_ready(&mut cluster, &[1, 2, 3, 4, 5]);
    let lost = |shard: &serde_json::Value| {
        let voters = shard["voters"].as_array().expect("voters");
        voters.contains(&4.into()) && voters.contains(&5.into())
    };
    wait::until("nodes 4 and 5 share a shard", SOON, || {
        cluster.shards(1)?.iter().any(lost).then_some(())
    });
    cluster.kill(4);
    cluster.kill(5);

    // Outlasts the grace period in which a leaderless shard still counts as ready.
    wait_lasting("the others stay ready", || {
        (1..=3).all(|node| readiness(&cluster, node) == 200)
    });
    cluster.kill(3);
    wait::until("a minority is not ready", SOON, || {
        (readiness(&cluster, 1) == 503).then_some(())
    });
}
