//! `phalanx recover`: the way back from a quorum that is gone for good.

use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::{client, temp_dir, views, wait};

use super::{cluster_of, join_new_node, start_ready, wait_voters};

/// Runs the command; returns its exit code and all that it printed.
fn recover(setup: &NodeSetup, arguments: &[&str]) -> (Option<i32>, String) {
    let output = setup.subcommand(&["recover"]).args(arguments).output();
    let output = output.expect("the binary can be started");
    let text = [output.stdout, output.stderr].concat();
    (
        output.status.code(),
        String::from_utf8_lossy(&text).into_owned(),
    )
}

fn assert_ends(setup: &NodeSetup, arguments: &[&str], code: i32, words: &str) -> String {
    let (ended, text) = recover(setup, arguments);
    assert!(
        ended == Some(code) && text.contains(words),
        "{ended:?}: {text}"
    );
    text
}

/// Every account has its first event and takes one more at this node, and its views show that.
fn assert_all_continue(cluster: &Cluster, node: u64, accounts: &[(String, String)]) {
    for (id, _) in accounts {
        let replayed = cluster.store_at(node, &client::open(id));
        assert_eq!(replayed.header("Idempotent-Replay"), Some("true"), "{id}");
        let stored = cluster.store_at(node, &client::deposit(id, 1).key("recovered"));
        assert_eq!(stored.json()["sequence_number"], 2, "{id}");
    }
    let ids: Vec<String> = accounts.iter().map(|(id, _)| id.clone()).collect();
    let mut http = Client::new(cluster.address(node));
    let histories = views::histories(&mut http, &ids);
    views::check_accounts(&mut http, &histories);
}

#[test]
fn the_survivor_of_a_lost_quorum_serves_again_and_grows_to_a_cluster() {
    let directory = temp_dir();
    let mut cluster = cluster_of(directory.path(), 3, 4);
    cluster.start_all();
    let accounts = cluster.open_accounts(12);
    cluster.wait_same_logs();
    let survivor = cluster.setups[0].clone();
    assert_ends(&survivor, &["--yes"], 1, "is in use by another process");
    cluster.kill(1);
    let lost = client::store(
        &mut cluster.anywhere(),
        &client::deposit("a-0", 99).key("lost"),
    );
    assert_ends(&survivor, &["--yes"], 1, "node 2 accepts connections");
    cluster.kill(2);
    cluster.kill(3);

    let plan = assert_ends(&survivor, &[], 1, "repeat with --yes");
    assert!(
        plan.contains("may be lost") && plan.contains("again: 2, 3."),
        "{plan}"
    );
    assert_ends(
        &survivor,
        &["--yes"],
        0,
        "node 1 is the only voter, on timeline",
    );
    assert_ends(&survivor, &["--yes"], 0, "nothing was changed");

    // The lost nodes come back against all advice, with a longer log, and elect a leader of their own.
    start_ready(&mut cluster, &[1]);
    cluster.start(2);
    cluster.start(3);
    assert_all_continue(&cluster, 1, &accounts);
    let stale = cluster.send(1, &client::fresh_after("a-0", &lost));
    assert_eq!(
        (stale.status, stale.code().as_str()),
        (409, "position-unknown")
    );
    cluster.kill(2);
    cluster.kill(3);

    for _ in 0..2 {
        join_new_node(&mut cluster, directory.path(), 1, 4);
    }
    wait_voters(&cluster, 1, &[1, 4, 5]);
    wait::until("the lost members are removed", SOON, || {
        let gone = cluster.send(4, &Request::get("/v1/cluster")).json();
        (gone["members"].as_array()?.len() == 3).then_some(())
    });
    cluster.kill(1);
    let stored = cluster.store_at(4, &client::deposit("a-0", 1).key("grown"));
    assert_eq!(stored.json()["sequence_number"], 3);
}

#[test]
fn shards_that_a_survivor_lacks_come_from_the_other_survivors() {
    let directory = temp_dir();
    let mut cluster = cluster_of(directory.path(), 5, 8);
    start_ready(&mut cluster, &[1, 2, 3, 4, 5]);
    // Makes node 1's replicas lag.
    cluster.kill(1);
    let accounts = cluster.open_accounts(24);
    wait::until("every replica that runs has the whole log", SOON, || {
        let shards = cluster.shards(2)?;
        let followers = shards
            .iter()
            .flat_map(|shard| shard["followers"].as_array())
            .flatten();
        let mut running = followers.filter(|follower| follower["node"] != 1);
        running.all(|follower| follower["lag"] == 0).then_some(())
    });
    (2..=5).for_each(|node| cluster.kill(node));
    let survivor = cluster.setups[0].clone();

    assert_ends(&survivor, &["--yes"], 1, "no readable replica of shards");
    let dirs = [1, 2, 3].map(|at| cluster.setups[at].data_dir.to_string_lossy().into_owned());
    let arguments = [
        "--yes", "--from", &dirs[0], "--from", &dirs[1], "--from", &dirs[2],
    ];
    assert_ends(&survivor, &arguments, 0, "again: 2, 3, 4, 5.");

    start_ready(&mut cluster, &[1]);
    assert_all_continue(&cluster, 1, &accounts);
}
