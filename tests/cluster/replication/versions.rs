//! Releases that speak different versions of the protocol between nodes, made by a failpoint.

use std::collections::BTreeSet;

use harness::client;
use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::{build, temp_dir, wait};

/// Versions that this release speaks, from and to.
const OURS: (u32, u32) = (5, 11);

/// Lets a node speak these versions instead.
fn speaking(cluster: &mut Cluster, node: u64, (least, most): (u32, u32)) {
    let setup = &mut cluster.setups[usize::try_from(node - 1).expect("fits")];
    let action = format!("cluster::protocol=return({least}-{most})");
    *setup = setup.clone().variable("FAILPOINTS", &action);
}

/// Waits until a node says that it is connected to another one in this version.
fn wait_spoken(cluster: &Cluster, node: u64, other: u64, version: u32) {
    let words = format!("\"peer\":{other},\"lane\":\"Command\",\"protocol\":{version}");
    cluster.wait_log(node, &words);
}

#[test]
fn neighbouring_versions_run_together_in_the_newest_that_both_speak() {
    if build::lacks_failpoints("neighbouring versions") {
        return;
    }
    let (least, most) = OURS;
    // Older releases, and the next one.
    for neighbour in BTreeSet::from([
        (least - 1, most),
        (least, least),
        (least, most - 1),
        (least, most + 1),
    ]) {
        let common = most.min(neighbour.1);
        let directory = temp_dir();
        let mut cluster = Cluster::new(directory.path());
        speaking(&mut cluster, 2, neighbour);
        speaking(&mut cluster, 3, neighbour);
        for node in 1..=3 {
            cluster.start(node);
        }
        let accounts = cluster.open_accounts(16);
        for (id, _) in &accounts {
            for node in 1..=3 {
                let deposit = client::deposit(id, 5).key(&format!("at-{node}"));
                cluster.store_at(node, &deposit);
            }
        }
        for (node, other) in [(1, 2), (1, 3), (2, 1), (3, 1)] {
            wait_spoken(&cluster, node, other, common);
        }
        // Status exchange and leader transfers work across versions.
        for node in 1..=3 {
            wait::until("all are seen to serve", SOON, || {
                let view = cluster.send(node, &Request::get("/v1/cluster")).json();
                let mut members = view["members"].as_array()?.iter();
                members.all(|m| m["role"] == "serving").then_some(())
            });
        }
        for (asked, drained) in [(1, 3), (3, 1)] {
            cluster.drain(asked, drained);
        }
        wait::until("the third one has heard of it", SOON, || {
            let view = cluster.send(2, &Request::get("/v1/cluster")).json();
            let roles = [0, 1, 2].map(|at| view["members"][at]["role"].clone());
            (roles == ["draining", "serving", "draining"]).then_some(())
        });
        // Nodes 2 and 3 use their own newest version with each other.
        wait_spoken(&cluster, 2, 3, neighbour.1);
        wait_spoken(&cluster, 3, 2, neighbour.1);
    }
}

#[test]
fn versions_without_an_overlap_refuse_each_other_with_both_ranges() {
    if build::lacks_failpoints("versions without an overlap") {
        return;
    }
    let (least, most) = OURS;
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    speaking(&mut cluster, 3, (most + 1, most + 2));
    for node in 1..=3 {
        cluster.start(node);
    }
    let theirs = format!("versions {} to {}", most + 1, most + 2);
    let ours = format!("versions {least} to {most}");
    for node in 1..=3 {
        cluster.wait_log(node, &theirs);
        cluster.wait_log(node, &ours);
        cluster.wait_log(node, "upgrade via a release that speaks both");
    }
    for (node, other) in [(1, 3), (2, 3), (3, 1), (3, 2)] {
        let reason = wait::until("a member is refused", SOON, || {
            let view = cluster.send(node, &Request::get("/v1/cluster")).json();
            let member = &view["members"][other - 1];
            let reason = member["reason"].as_str().unwrap_or_default();
            (member["state"] == "refused").then(|| reason.to_owned())
        });
        assert!(
            reason.contains(&theirs) && reason.contains(&ours),
            "{reason}"
        );
    }
}

#[test]
fn an_id_that_an_older_member_cannot_read_waits_for_its_upgrade() {
    if build::lacks_failpoints("an id that an older member cannot read") {
        return;
    }
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    let upgraded = cluster.setups[2].clone();
    speaking(&mut cluster, 3, (5, 5));
    cluster.start_all();
    wait_spoken(&cluster, 1, 3, 5);
    let open = client::open("ada+shop@example.com");
    let refused = cluster.send_once(1, &open);
    assert_eq!((refused.status, &*refused.code()), (503, "not-ready"));
    assert!(refused.text().contains("node 3"), "{}", refused.text());
    cluster.kill(3);
    cluster.setups[2] = upgraded;
    cluster.start(3);
    assert_eq!(cluster.store_at(1, &open).status, 201);
}
