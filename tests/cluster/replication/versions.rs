//! Releases that speak different versions of the protocol between nodes, made by a failpoint.

use harness::client;
use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::{build, temp_dir, wait};

/// Versions that this release speaks, from and to.
const OURS: (u32, u32) = (11, 12);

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
    let next_release = (least, most + 1);
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    speaking(&mut cluster, 2, next_release);
    speaking(&mut cluster, 3, next_release);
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
        wait_spoken(&cluster, node, other, most);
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
    wait_spoken(&cluster, 2, 3, next_release.1);
    wait_spoken(&cluster, 3, 2, next_release.1);
}

#[test]
fn an_etag_names_its_timeline_only_once_every_member_reads_that() {
    if build::lacks_failpoints("ETags during an upgrade") {
        return;
    }
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    speaking(&mut cluster, 3, (OURS.0, OURS.0));
    cluster.start_all();
    cluster.store_at(1, &client::open("a"));
    let tag = |cluster: &Cluster| {
        let read = cluster.send(1, &Request::get("/v1/aggregates/account/a?at_sequence=1"));
        read.header("ETag").map(str::to_owned)
    };
    assert_eq!(tag(&cluster).as_deref(), Some("\"1\""));

    cluster.stop(3);
    speaking(&mut cluster, 3, OURS);
    cluster.start(3);
    let upgraded = wait::until("the tag has a timeline", SOON, || {
        tag(&cluster).filter(|tag| tag == "\"1.0\"")
    });
    let deposit = client::deposit("a", 1).key("k");
    cluster.store_at(3, &deposit.header("If-Match", &upgraded));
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
fn a_member_of_0_5_0_is_refused_with_the_remedy() {
    if build::lacks_failpoints("a member of 0.5.0") {
        return;
    }
    let directory = temp_dir();
    let mut cluster = Cluster::started(directory.path());
    cluster.stop(3);
    speaking(&mut cluster, 3, (5, 10));
    cluster.start(3);
    let reason = wait::until("the member is refused", SOON, || {
        let view = cluster.send(1, &Request::get("/v1/cluster")).json();
        let member = &view["members"][2];
        (member["state"] == "refused").then(|| member["reason"].to_string())
    });
    for words in ["stop all", "0.6.0"] {
        assert!(reason.contains(words), "{reason}");
        cluster.wait_log(1, words);
    }
    cluster.store_at(1, &client::open("a"));
}
