//! Links between nodes that are bad without being gone: they come and go, lose packets or all large ones, are narrow,
//! or are torn down again and again.

use std::time::{Duration, Instant};

use harness::authority::{Authority, CertificateSpec};
use harness::http::Request;
use harness::{measured, skipped, temp_dir, wait};
use serde_json::json;

use super::net::{LinkFault, NODES};
use super::testbed::{FaultTime, Load, SHARDS, Testbed, assert_within};

const LASTS: Duration = Duration::from_secs(4);
/// The longest that any shard may be without an acknowledged write while links are bad.
const PROGRESS_WITHIN: Duration = Duration::from_secs(6);

/// Every link between nodes, in both directions.
fn all_ways() -> Vec<(u64, u64)> {
    let pairs = NODES
        .into_iter()
        .flat_map(|from| NODES.map(|to| (from, to)));
    pairs.filter(|(from, to)| from != to).collect()
}

/// Every shard makes progress through some node, measured from each of several moments.
fn assert_progress(what: &str, testbed: &Testbed, load: &Load, moments: &[FaultTime]) {
    let shards: Vec<usize> = (0..SHARDS).collect();
    let outages: Vec<_> = moments
        .iter()
        .flat_map(|moment| testbed.outages(load, &shards, &NODES, *moment))
        .collect();
    assert_within(what, &outages, PROGRESS_WITHIN);
}

#[test]
fn links_that_come_and_go_lose_packets_or_are_reset_stop_nobody() {
    let _alone = crate::exclusive();
    let Some(mut testbed) = Testbed::start("bad links") else {
        return;
    };
    let mut load = testbed.load();

    let (victim, _) = testbed.busiest();
    let ways: Vec<(u64, u64)> = Testbed::ways_of(victim);
    let mut moments = Vec::new();
    let began = Instant::now();
    while began.elapsed() < LASTS {
        moments.push(FaultTime::of(|| testbed.net.harm(&ways, LinkFault::Cut)));
        let cut = testbed.random_ms(150..600);
        wait::let_pass(cut);
        testbed.net.mend();
        let whole = testbed.random_ms(150..600);
        wait::let_pass(whole);
    }
    assert_progress("flapping links", &testbed, &load, &moments);
    load.check();
    testbed.mend();

    let lossy = FaultTime::of(|| testbed.net.harm(&all_ways(), LinkFault::Loss(100)));
    let mut moments = vec![lossy];
    for _ in 0..4 {
        wait::let_pass(LASTS / 4);
        moments.push(FaultTime::now());
    }
    assert_progress("one packet of ten is lost", &testbed, &load, &moments);
    load.check();
    testbed.mend();

    let mut moments = Vec::new();
    let began = Instant::now();
    while began.elapsed() < LASTS {
        moments.push(FaultTime::of(|| {
            testbed.net.harm(&all_ways(), LinkFault::Reset)
        }));
        let torn = testbed.random_ms(20..150);
        wait::let_pass(torn);
        testbed.net.mend();
        let whole = testbed.random_ms(200..700);
        wait::let_pass(whole);
    }
    assert_progress("connections that are reset", &testbed, &load, &moments);
    load.check();
    testbed.mend();
    testbed.finish(load);
}

/// Replicating one of these commands takes longer than the keepalive timeout. Lost connections and leaders are only
/// counted, because the link drops excess packets and TCP sometimes stalls for over a second.
#[test]
fn large_commands_pass_narrow_links() {
    let _alone = crate::exclusive();
    let test = "narrow links";
    // Only the test moves leaders.
    let testbed = Testbed::start_with(test, |_, setup| {
        setup.set("CLUSTER__BALANCE_INTERVAL_MS", 0)
    });
    let Some(mut testbed) = testbed else {
        return;
    };
    for shard in 0..SHARDS {
        testbed.transfer(shard, 1);
    }
    let load = testbed.load();
    if let Err(why) = testbed.net.narrow(1, "8mbit") {
        return skipped(test, &why);
    }
    let lost = || testbed.logs().matches("the connection is lost").count();
    let (before, began) = (lost(), Instant::now());
    for (clients, bytes) in [(2, 1_000_000), (16, 100_000)] {
        let body = json!({"customer": "c".repeat(bytes)}).to_string();
        std::thread::scope(|scope| {
            for client in 0..clients {
                let id = format!("large-{bytes}-{client}");
                let request =
                    Request::command("order", &id, "CreateOrder", body.clone()).key("once");
                let cluster = &testbed.cluster;
                scope.spawn(move || cluster.store_at(1, &request));
            }
        });
    }
    measured(
        &format!("{test}, 3.6 MB to each of two followers"),
        format!(
            "{:?}, {} connections lost, leaders {:?}",
            began.elapsed(),
            lost() - before,
            testbed.leaders()
        ),
    );
    testbed.finish(load);
}

/// Drops large packets to node 3 and, if `is_both_ways`, from it.
fn drop_large_packets(test: &str, mut testbed: Testbed, is_both_ways: bool) {
    let load = testbed.load();
    let mut ways = Testbed::ways_of(3);
    ways.retain(|(_, to)| is_both_ways || *to == 3);
    testbed.net.harm(&ways, LinkFault::Mtu);
    let began = Instant::now();
    let body = json!({"customer": "c".repeat(5_000)}).to_string();
    for (number, node) in (0..24).zip(NODES.into_iter().cycle()) {
        let request = Request::command(
            "order",
            &format!("large-{number}"),
            "CreateOrder",
            body.clone(),
        );
        testbed.cluster.store_at(node, &request.key("once"));
    }
    measured(
        &format!("{test}, 24 large commands"),
        format!("{:?}", began.elapsed()),
    );
    testbed.cluster.wait_log(3, "look at its MTU");
    // The replicas must converge while the link is still faulty.
    testbed.finish(load);
}

#[test]
fn a_link_that_drops_large_packets_is_used_with_small_ones() {
    let _alone = crate::exclusive();
    for (test, is_both_ways) in [("wrong MTU", true), ("wrong MTU, one way", false)] {
        if let Some(testbed) = Testbed::start(test) {
            drop_large_packets(test, testbed, is_both_ways);
        }
    }
}

#[test]
fn so_is_one_that_drops_the_certificates() {
    let _alone = crate::exclusive();
    let (test, directory, ca) = ("wrong MTU with TLS", temp_dir(), Authority::new("ca"));
    let testbed = Testbed::start_with(test, |node, setup| {
        let mut spec = CertificateSpec::node(node);
        spec.names
            .extend((0..100).map(|more| format!("makes-it-large-{more}.test")));
        setup.using(&ca.issue(&directory.path().join(node.to_string()), &spec))
    });
    if let Some(testbed) = testbed {
        drop_large_packets(test, testbed, true);
    }
}
