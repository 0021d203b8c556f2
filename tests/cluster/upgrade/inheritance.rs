//! The last release stores no facts of its cluster, so this build derives them from its directories.

use harness::backup::Ran;
use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::node::NodeSetup;
use harness::{build, client, temp_dir, wait};

use super::last_release;
use crate::inheritance::{Policy, assert_closes, deploy_orders, facts};

#[test]
fn a_cluster_of_the_last_release_that_names_nothing_rolls_and_grows_while_mixed() {
    let Some(older) = last_release("the facts of the last release") else {
        return;
    };
    let (older, newer) = (older.as_str(), build::binary());
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |it| it.inheriting().built_as(older));
    cluster.store_at(1, &client::open("a"));
    let assert_serves = |cluster: &Cluster, node| {
        assert_eq!(facts(&mut cluster.client(node)), (8, true));
        cluster.store_at(node, &client::deposit("a", 1));
    };
    let replace = |cluster: &mut Cluster, node, binary| {
        cluster.restart_with(node, |it| it.built_as(binary));
        cluster.wait_ready(node);
        assert_serves(cluster, node);
    };
    replace(&mut cluster, 2, newer);
    // Each newcomer knows only node 1, which runs the other release.
    let id = cluster.start_newcomer(directory.path(), NodeSetup::inheriting);
    cluster.admit(id);
    assert_serves(&cluster, id);
    for (node, binary) in [(id, older), (2, older), (1, newer)] {
        replace(&mut cluster, node, binary);
    }
    let last = cluster.start_newcomer(directory.path(), |it| it.inheriting().built_as(older));
    cluster.admit(last);
    for node in 2..=last {
        replace(&mut cluster, node, newer);
    }
}

#[test]
fn a_node_of_the_last_release_without_samples_stays_so_and_can_go_back() {
    let Some(older) = last_release("a released node without samples") else {
        return;
    };
    for had_samples_first in [false, true] {
        let directory = temp_dir();
        let setup = NodeSetup::new(directory.path()).inheriting();
        let released = setup.clone().built_as(&older);
        if had_samples_first {
            released.start().stop();
        }
        let released = released.set("MODULES__SAMPLES", false);
        let mut node = released.start();
        if had_samples_first {
            deploy_orders(&mut node.client());
        }
        node.stop();
        for setup in [&setup, &setup, &released] {
            let mut node = setup.start();
            assert_eq!(facts(&mut node.client()), (8, false));
            node.stop();
        }
    }
}

#[test]
fn the_audit_trail_shows_that_a_directory_of_the_last_release_had_a_policy() {
    let Some(older) = last_release("the policy of the last release") else {
        return;
    };
    let directory = temp_dir();
    let (setup, policy) = (
        NodeSetup::new(directory.path()),
        Policy::new(directory.path()),
    );
    let mut node = policy.apply(setup.clone()).built_as(&older).start();
    client::expect_success(&mut node.client(), &policy.sign(client::open("a")));
    let pause = Request::new("POST", "/v1/effects/pause");
    client::expect_success(&mut node.client(), &policy.sign(pause));
    wait::until("the pause is audited", SOON, || {
        let trail = node.send(&policy.sign(Request::get("/v1/audit")));
        trail.text().contains("/v1/effects/pause").then_some(())
    });
    node.stop();

    Ran::of(setup.subcommand(&["check-config", "--quiet"])).fails(2, "auth.open = true");
    assert_closes(&mut setup.spawn().client());
}
