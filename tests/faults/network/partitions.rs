//! Nodes that cannot reach each other, in every shape.

use std::time::{Duration, Instant};

use harness::cluster::SOON;
use harness::http::Request;
use harness::sse::Stream;
use harness::{client, measured, skipped, wait};

use super::net::{LinkFault, NODES};
use super::probers::{Observation, ProbeResult};
use super::testbed::{
    FaultTime, Load, SHARDS, Testbed, assert_short, percentile, shard_of, spread,
};

/// How soon an isolated node must start refusing all requests.
const KNOWN_WITHIN: Duration = Duration::from_secs(1);
/// The p90 latency limit for an isolated node's refusals.
const REFUSED_WITHIN: Duration = Duration::from_secs(1);
const REFUSED_AT_MOST: Duration = Duration::from_secs(3);
const LASTS: Duration = Duration::from_secs(4);

#[test]
fn a_node_that_is_cut_off_is_replaced_and_says_so() {
    let _alone = crate::exclusive();
    let Some(mut testbed) = Testbed::start("two-way cut") else {
        return;
    };
    let mut load = testbed.load();
    testbed.wait_served(&load);
    let (victim, led) = testbed.busiest();
    let cut = FaultTime::of(|| testbed.net.harm(&Testbed::ways_of(victim), LinkFault::Cut));
    let outages = testbed.outages(&load, &led, &Testbed::others(victim), cut);
    assert_short("two-way cut of a leader", &outages);
    wait::let_pass((KNOWN_WITHIN + Duration::from_secs(5)).saturating_sub(cut.done.elapsed()));
    let asked: Vec<Observation> = load.probers.since(cut.done);
    let asked: Vec<Observation> = asked.into_iter().filter(|s| s.node == victim).collect();
    assert_refused(&testbed, &asked, cut.done);
    load.check();
    testbed.mend();
    testbed.wait_served(&load);
    testbed.finish(load);
}

#[test]
fn a_leader_that_reaches_the_others_and_is_not_reached_hands_over() {
    let _alone = crate::exclusive();
    let test = "a firewall before a leader";
    let Some(mut testbed) = Testbed::start(test) else {
        return;
    };
    let mut load = testbed.load();
    testbed.wait_served(&load);
    let (victim, led) = testbed.busiest();
    let others = Testbed::others(victim);
    let ways: Vec<(u64, u64)> = others.iter().map(|from| (*from, victim)).collect();
    let cut = FaultTime::of(|| testbed.net.harm(&ways, LinkFault::Firewall));
    assert_short(test, &testbed.outages(&load, &led, &others, cut));
    testbed.cluster.wait_log(victim, "none of them reaches it");
    wait::let_pass(LASTS.saturating_sub(cut.done.elapsed()));
    load.check();
    testbed.mend();
    testbed.wait_served(&load);
    testbed.finish(load);
}

/// Checks the answers of an isolated node.
fn assert_refused(testbed: &Testbed, asked: &[Observation], cut: Instant) {
    let stored = asked.iter().find(|seen| seen.is_write() && seen.is_done());
    assert!(stored.is_none(), "stored without a majority: {stored:?}");
    let refuses =
        |seen: &&Observation| matches!(&seen.said, ProbeResult::Refused { status: 503, .. });
    let others = asked.iter().filter(|seen| !refuses(seen));
    let known = others.map(|seen| seen.began).max().unwrap_or(cut) - cut;
    let settled: Vec<&Observation> = asked
        .iter()
        .filter(|seen| seen.began > cut + known)
        .collect();
    let mut times: Vec<Duration> = settled.iter().map(|seen| seen.took()).collect();
    times.sort_unstable();
    measured(
        "a node that is cut off refuses everything after",
        format!("{known:?}"),
    );
    measured("and then answers 503 within", spread(&times));
    if !testbed.stall_detector.held(cut, Instant::now()) {
        skipped("how soon a cut off node refuses", "the machine stood still");
    } else {
        assert!(known < KNOWN_WITHIN, "{asked:?}");
        assert!(times.len() >= SHARDS, "{asked:?}");
        assert!(percentile(&times, 90) < REFUSED_WITHIN, "{times:?}");
        assert!(percentile(&times, 100) < REFUSED_AT_MOST, "{times:?}");
    }
}

/// Temporarily cuts the links that `ways` selects for the busiest leader.
fn cut_some(
    what: &str,
    testbed: &mut Testbed,
    load: &mut Load,
    ways: impl Fn(u64) -> Vec<(u64, u64)>,
) {
    testbed.wait_served(load);
    let (victim, led) = testbed.busiest();
    let cut = FaultTime::of(|| testbed.net.harm(&ways(victim), LinkFault::Cut));
    let outages = testbed.outages(load, &led, &Testbed::others(victim), cut);
    assert_short(what, &outages);
    wait::let_pass(LASTS.saturating_sub(cut.done.elapsed()));
    load.check();
    testbed.mend();
}

#[test]
fn a_leader_that_only_hears_or_only_speaks_is_replaced() {
    let _alone = crate::exclusive();
    let Some(mut testbed) = Testbed::start("one-way cuts") else {
        return;
    };
    let mut load = testbed.load();
    cut_some(
        "leader that hears nobody",
        &mut testbed,
        &mut load,
        |victim| {
            Testbed::others(victim)
                .iter()
                .map(|other| (*other, victim))
                .collect()
        },
    );
    cut_some(
        "leader that nobody hears",
        &mut testbed,
        &mut load,
        |victim| {
            Testbed::others(victim)
                .iter()
                .map(|other| (victim, *other))
                .collect()
        },
    );
    testbed.finish(load);
}

#[test]
fn two_nodes_that_cannot_talk_use_the_third_as_a_bridge() {
    let _alone = crate::exclusive();
    let Some(mut testbed) = Testbed::start("bridge") else {
        return;
    };
    let mut load = testbed.load();
    for one_way in [false, true] {
        testbed.wait_served(&load);
        let (end, _) = testbed.busiest();
        let other = Testbed::others(end)[0];
        let ways = [(end, other), (other, end)];
        let ways = if one_way { &ways[..1] } else { &ways[..] };
        let cut = FaultTime::of(|| testbed.net.harm(ways, LinkFault::Cut));
        let all: Vec<usize> = (0..SHARDS).collect();
        let what = if one_way {
            "one way of three"
        } else {
            "bridge"
        };
        // Each shard must soon be writable through some node, and then through every node.
        let outages = testbed.outages(&load, &all, &NODES, cut);
        assert_short(&format!("{what}, through any node"), &outages);
        for node in NODES {
            let outages = testbed.outages(&load, &all, &[node], cut);
            assert_short(&format!("{what}, through node {node}"), &outages);
        }
        wait::let_pass(LASTS.saturating_sub(cut.done.elapsed()));
        load.check();
        testbed.mend();
    }
    testbed.finish(load);
}

#[test]
fn views_and_streams_go_on_at_a_node_that_cannot_hear_the_leader() {
    let _alone = crate::exclusive();
    let Some(mut testbed) = Testbed::start("views over a bridge") else {
        return;
    };
    let opened = testbed.cluster.store_at(1, &client::open("bridged"));
    let leader =
        testbed.leaders()[shard_of(opened.header("Phalanx-Position").expect("a position"))];
    let far = Testbed::others(leader)[0];
    let mut stream = Stream::open(testbed.cluster.address(far), "/v1/events?after=now", None);
    testbed
        .net
        .harm(&[(leader, far), (far, leader)], LinkFault::Cut);
    let paid = testbed
        .cluster
        .store_at(far, &client::deposit("bridged", 7).key("pay"));
    let position = paid.header("Phalanx-Position").expect("a position");
    let query = format!("/v1/views/accounts/bridged?after={position}&wait=8s");
    let row = testbed.cluster.send_once(far, &Request::get(&query));
    assert_eq!(row.json()["balance_cents"], 7, "{}", row.text());
    assert_eq!(stream.event()["position"], position);
}

#[test]
fn leaders_are_moved_from_a_node_that_does_not_reach_them() {
    let _alone = crate::exclusive();
    let testbed = Testbed::start_with("moves over a bridge", |_, setup| {
        setup.set("CLUSTER__BALANCE_INTERVAL_MS", 0)
    });
    let Some(mut testbed) = testbed else {
        return;
    };
    for shard in [0, 1] {
        testbed.transfer(shard, 2);
    }
    testbed.net.harm(&[(1, 2), (2, 1)], LinkFault::Cut);
    testbed.cluster.wait_log(1, "the connection is lost");
    let done = |request: Request| {
        wait::until("node 1 has it done", SOON, || {
            let answer = testbed.cluster.send_once(1, &request);
            (answer.status == 200).then(|| answer.json())
        })
    };
    let moved = done(Request::post(
        "/v1/shards/0/transfer",
        r#"{"to":3}"#.to_owned(),
    ));
    assert_eq!(moved["to"], 3);
    assert_eq!(
        done(Request::new("POST", "/v1/nodes/2/drain"))["draining"],
        true
    );
    wait::until("node 3 leads instead", SOON, || {
        (testbed.shards(3)?[1]["leader"] == 3).then_some(())
    });
    assert_eq!(
        done(Request::new("DELETE", "/v1/nodes/2/drain"))["was_draining"],
        true
    );
}

#[test]
fn streams_end_at_a_node_that_is_cut_off_and_go_on_at_the_others() {
    let _alone = crate::exclusive();
    let Some(mut testbed) = Testbed::start("streams of a node that is cut off") else {
        return;
    };
    let account = testbed.posts[0].clone();
    let watch = format!("/v1/aggregates/account/{account}/watch");
    let targets = ["/v1/events?after=now", "/v1/views/accounts/changes", &watch];
    let [others, own] = [2, 1].map(|node| {
        targets.map(|target| Stream::open(testbed.cluster.address(node), target, None))
    });
    testbed.net.harm(&Testbed::ways_of(1), LinkFault::Cut);
    for mut stream in own {
        stream.drain(SOON);
    }
    let paid = testbed
        .cluster
        .store_at(2, &client::deposit(&account, 7).key("pay"));
    for mut stream in others {
        while stream.event()["position"].as_str() != paid.header("Phalanx-Position") {}
    }
}
