//! The nodes of a PostgreSQL store share the filling of scoped views.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Instant;

use harness::cluster::{Cluster, SOON};
use harness::erasure::{erase_and_start_purge, wait_for_only};
use harness::http::Request;
use harness::node::{NodeSetup, SHARDS};
use harness::sse::Stream;
use harness::{build, load, ports, report, temp_dir, wait};
use rustix::process::Signal;
use serde_json::Value;

use super::bills::{UNLUCKY, charge, deploy, postgres, rows, wait_for_holders};

const VIEW: &str = "bill_lines";
const BILLS: usize = 24;

/// Returns once each node holds shards.
fn start(directory: &Path, store: &str, nodes: u64, shards: u64) -> Cluster {
    let members: Vec<_> = (1..=nodes).map(|id| (id, ports::free_address())).collect();
    let mut cluster = Cluster {
        setups: (1..=nodes)
            .map(|id| NodeSetup::member(directory, id, &members))
            .collect(),
        nodes: (1..=nodes).map(|_| None).collect(),
    };
    cluster.set_up(|it| {
        load::patient(it)
            .set("PROJECTIONS__STORE", store)
            .set("CLUSTER__SHARDS", shards)
    });
    (1..=nodes).for_each(|node| cluster.start(node));
    cluster.wait_settled();
    deploy(&cluster, "bills", "");
    deploy(&cluster, "owned", "");
    wait_for_holders(&cluster, VIEW, &Vec::from_iter(1..=nodes));
    cluster
}

fn status(cluster: &Cluster, node: u64) -> Value {
    cluster
        .store_at(node, &Request::get(&format!("/v1/projections/{VIEW}")))
        .json()
}

/// The store's writer, then the other two nodes.
fn roles(cluster: &Cluster) -> [u64; 3] {
    let writer = wait_for_holders(cluster, VIEW, &[1, 2, 3])[0];
    [writer, writer % 3 + 1, (writer + 1) % 3 + 1]
}

fn charge_all(cluster: &Cluster, node: u64, amount: i64) {
    for bill in 0..BILLS {
        cluster.store_at(node, &charge(&format!("b{bill}"), "ada", amount));
    }
}

#[track_caller]
fn assert_totals(cluster: &Cluster, node: u64, total: i64) {
    let mut rows = rows(cluster, node, VIEW);
    rows.retain(|row| row["id"].as_str().is_some_and(|id| !id.contains('/')));
    assert_eq!(
        Vec::from_iter(rows.iter().map(|it| it["running"].as_i64())),
        [Some(total); BILLS]
    );
}

/// The stream must report line `line` of each bill once, without a reset.
fn assert_told(stream: &mut Stream, line: i64) {
    let mut left: BTreeSet<String> = (0..BILLS).map(|bill| format!("b{bill}/{line}")).collect();
    while !left.is_empty() {
        let told = stream.event();
        let rows = told["rows"].as_array().unwrap_or_else(|| panic!("{told}"));
        for key in rows
            .iter()
            .filter_map(|it| it["key"].as_str())
            .filter(|it| it.contains('/'))
        {
            assert!(left.remove(key), "{told}");
        }
    }
}

fn follow(cluster: &Cluster, node: u64) -> Stream {
    rows(cluster, node, VIEW);
    let mut stream = Stream::open(
        cluster.address(node),
        &format!("/v1/views/{VIEW}/changes"),
        None,
    );
    assert_eq!(stream.told().kind, "reset");
    stream
}

#[test]
fn rows_and_changes_go_on_when_a_holder_is_killed() {
    let Some(store) = postgres("a killed holder") else {
        return;
    };
    let directory = temp_dir();
    let mut cluster = start(directory.path(), &store, 3, SHARDS);
    let [writer, standby, victim] = roles(&cluster);
    rows(&cluster, writer, VIEW);
    let mut stream = follow(&cluster, standby);
    charge_all(&cluster, writer, 1);
    assert_totals(&cluster, writer, 1);
    assert_told(&mut stream, 1);
    charge_all(&cluster, writer, 1);
    cluster.kill(victim);
    let began = Instant::now();
    wait_for_holders(&cluster, VIEW, &[writer, standby]);
    report(&format!(
        "the shards of a killed holder moved after {:?}",
        began.elapsed()
    ));
    assert_told(&mut stream, 2);
    charge_all(&cluster, writer, 1);
    assert_told(&mut stream, 3);
    assert_totals(&cluster, standby, 3);
}

#[test]
fn a_frozen_holder_loses_its_shards_and_repeats_nothing() {
    let Some(store) = postgres("a frozen holder") else {
        return;
    };
    let directory = temp_dir();
    let mut cluster = start(directory.path(), &store, 3, SHARDS);
    for (total, role) in [(2, "standby"), (4, "writer")] {
        let [writer, first, second] = roles(&cluster);
        let (frozen, others) = if role == "writer" {
            (writer, [first, second])
        } else {
            (second, [writer, first])
        };
        charge_all(&cluster, first, 1);
        cluster.node(frozen).freeze();
        let began = Instant::now();
        wait_for_holders(&cluster, VIEW, &others);
        report(&format!(
            "the shards of a frozen {role} moved after {:?}",
            began.elapsed()
        ));
        charge_all(&cluster, first, 1);
        cluster.node(frozen).signal(Signal::CONT);
        roles(&cluster);
        assert_totals(&cluster, frozen, total);
    }
    if build::lacks_failpoints("a holder that hangs in a transaction") {
        return;
    }
    let [writer, other, hanging] = roles(&cluster);
    cluster.kill(hanging);
    wait_for_holders(&cluster, VIEW, &[writer, other]);
    cluster.set_up(|it| it.variable("FAILPOINTS", "projection::before_commit=1*sleep(12000)"));
    cluster.start(hanging);
    cluster.wait_ready(hanging);
    roles(&cluster);
    charge_all(&cluster, writer, 1);
    assert_totals(&cluster, writer, 5);
    assert_eq!(roles(&cluster)[0], writer);
    charge_all(&cluster, writer, 1);
    assert_totals(&cluster, hanging, 6);
}

#[test]
fn dead_letters_pauses_rebuilds_and_purges_cover_the_shards_of_all_holders() {
    let Some(store) = postgres("operations on a shared view") else {
        return;
    };
    let directory = temp_dir();
    let cluster = start(directory.path(), &store, 3, SHARDS);
    let operate = |node: u64, action: &str| {
        cluster.store_at(
            node,
            &Request::new("POST", &format!("/v1/projections/{VIEW}/{action}")),
        );
    };
    let assert_everywhere = |total: i64, letters: usize| {
        for node in 1..=3 {
            wait::until(
                &format!("node {node} counts {letters} dead letters"),
                SOON,
                || (status(&cluster, node)["dead_letters"] == letters).then_some(()),
            );
            assert_totals(&cluster, node, total);
        }
    };
    for amount in [1, UNLUCKY, 1] {
        charge_all(&cluster, 1, amount);
    }
    assert_everywhere(1, BILLS);
    let [writer, standby, _] = roles(&cluster);
    operate(standby, "pause");
    wait_for_holders(&cluster, VIEW, &[writer]);
    let reached = || {
        Vec::from_iter(
            (0..4).map(|shard| status(&cluster, writer)["shards"][shard]["reached"].take()),
        )
    };
    let before = reached();
    charge_all(&cluster, 1, 1);
    assert_eq!(reached(), before);
    operate(writer, "resume");
    let writer = roles(&cluster)[0];
    // One call ends after ten seconds, or at a letter whose shard is changing its leader.
    wait::until("no dead letter is listed", SOON, || {
        operate(writer, "dead-letters/skip");
        let list = Request::get(&format!("/v1/projections/{VIEW}/dead-letters"));
        let left = cluster.store_at(writer, &list).json()["dead_letters"]
            .as_array()?
            .len();
        report(&format!("a skip of all dead letters left {left}"));
        (left == 0).then_some(())
    });
    assert_everywhere(3, 0);

    let build = status(&cluster, writer)["build"].take();
    operate(roles(&cluster)[1], "rebuild");
    charge_all(&cluster, 1, 1);
    wait::until("the swap", SOON, || {
        (status(&cluster, writer)["build"] != build).then_some(())
    });
    assert_everywhere(4, 0);

    roles(&cluster);
    let erased = ["bill/p", "bill/q", "bill/r", "bill/s"];
    for bill in ["p", "q", "r", "s"] {
        cluster.store_at(1, &charge(bill, "eve", 1));
    }
    erase_and_start_purge(&mut cluster.anywhere(), &erased);
    charge_all(&cluster, 1, 1);
    wait_for_only(&mut cluster.anywhere(), &erased, &[]);
    assert_everywhere(5, 0);
}

#[test]
fn the_busiest_of_six_nodes_folds_at_most_a_quarter_of_the_events() {
    const EVENTS: u64 = 1200;
    let Some(store) = postgres("six holders") else {
        return;
    };
    let directory = temp_dir();
    let cluster = start(directory.path(), &store, 6, 12);
    for bill in 0..EVENTS {
        cluster.store_at(bill % 6 + 1, &charge(&format!("b{bill}"), "ada", 1));
    }
    let folded: Vec<u64> = wait::until("each event is counted once", SOON, || {
        let folded: Vec<u64> = (1..=6)
            .filter_map(|node| status(&cluster, node)["events_handled"].as_u64())
            .collect();
        (folded.iter().sum::<u64>() == EVENTS).then_some(folded)
    });
    report(&format!("of {EVENTS} events, six nodes folded {folded:?}"));
    assert!(folded.iter().all(|it| it * 4 <= EVENTS), "{folded:?}");
}
