//! A cluster grows, and its nodes follow other members' replicas only for their readers.

use std::collections::BTreeMap;
use std::path::Path;
use std::thread;

use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::load::{Load, assert_unharmed, audit, patient, summary};
use harness::node::NodeSetup;
use harness::sse::Stream;
use harness::{client, measured, temp_dir, wait};
use serde_json::json;

use crate::members::{
    CHANGE, CLIENTS, accounts, assert_spread, members, newcomer_setup, start_newcomer,
};

const POLLS: &str = "phalanx_feed_polls_total";
const FOLLOWED: &str = "phalanx_feed_followed_shards";
/// The stream reader stops at this account's event.
const LAST: &str = "last";

/// A node without views, because views would make it follow every shard.
fn plain(setup: NodeSetup, shards: usize) -> NodeSetup {
    let setup = patient(setup).set("CLUSTER__SHARDS", shards);
    setup.set("NODE__ROLES", r#"["command", "gateway"]"#)
}

/// Starts one more node and waits until it has joined.
fn grow(cluster: &mut Cluster, directory: &Path, set_up: impl Fn(NodeSetup) -> NodeSetup) -> u64 {
    let (id, setup) = newcomer_setup(cluster, directory, &[1, 2]);
    let body = json!({"id": id, "address": setup.cluster_address.to_string()}).to_string();
    start_newcomer(cluster, id, set_up(setup));
    let added = cluster.send(1, &Request::post("/v1/nodes", body));
    assert!(matches!(added.status, 200 | 202), "{}", added.text());
    wait::until("the node has joined", CHANGE, || {
        (members(cluster, 1).get(&id)? == "serving").then_some(())
    });
    cluster.wait_ready(id);
    id
}

/// The values above 0 of a metric with one label, by that label's value.
fn series(cluster: &Cluster, node: u64, name: &str) -> BTreeMap<String, f64> {
    let text = cluster.send(node, &Request::get("/metrics")).text();
    let sample = |line: &str| {
        let label = line.strip_prefix(name)?.split('"').nth(1)?;
        let value: f64 = line.rsplit(' ').next()?.parse().ok()?;
        (value > 0.0).then(|| (label.to_owned(), value))
    };
    text.lines().filter_map(sample).collect()
}

/// Reads an event, which must be the next one of its account, and returns that account.
fn read_in_order(stream: &mut Stream, seen: &mut BTreeMap<String, usize>) -> String {
    let event = stream.event();
    let id = event["id"].as_str().expect("an id");
    let (account, number) = id.rsplit_once('/').expect("type/id/number");
    let count = seen.entry(account.to_owned()).or_default();
    *count += 1;
    assert_eq!(number, count.to_string(), "{id} is skipped to or repeated");
    account.to_owned()
}

#[test]
fn a_gateway_polls_no_replica_without_a_reader_and_one_with_a_reader() {
    const ROUNDS: u32 = 60;
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| plain(setup, 1));
    let gateway = grow(&mut cluster, directory.path(), |setup| {
        plain(setup, 1).set("NODE__ROLES", r#"["gateway"]"#)
    });
    let (id, _) = &cluster.open_accounts(1)[0];
    let deposit = |key: String| cluster.store_at(gateway, &client::deposit(id, 1).key(&key));
    for round in 0..ROUNDS {
        deposit(format!("unread-{round}"));
    }
    assert_eq!(cluster.node(gateway).metric(POLLS), Some(0.0));

    let mut stream = cluster.stream(gateway, "/v1/events?after=now");
    for round in 0..ROUNDS {
        let stored = deposit(format!("read-{round}"));
        assert_eq!(stream.event()["position"], stored.json()["position"]);
    }
    let polls = series(&cluster, gateway, POLLS);
    // If the two fallback members were polled as often as the source, they would have twice its
    // polls.
    assert!(polls["standby"] < polls["source"], "{polls:?}");
    wait::until("one member is the source", SOON, || {
        let followed = series(&cluster, gateway, FOLLOWED);
        followed.into_values().eq([1.0]).then_some(())
    });
}

#[test]
fn three_nodes_grow_to_nine_under_load_and_a_stream_outlives_its_source() {
    const SHARDS: usize = 12;
    const READER: u64 = 1;
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| plain(setup, SHARDS));
    let accounts = accounts(&cluster);
    let mut stream = cluster.stream(READER, "/v1/events");
    let reader = thread::spawn(move || {
        let (mut seen, last) = (BTreeMap::new(), format!("/{LAST}"));
        while !read_in_order(&mut stream, &mut seen).ends_with(&last) {}
        (stream, seen)
    });
    // The reader's node is not killed, so even a command without a key has a known outcome.
    let load = Load::start(CLIENTS, &[cluster.address(READER)], &accounts);
    for _ in 4..=9 {
        grow(&mut cluster, directory.path(), |setup| plain(setup, SHARDS));
        load.progress(20);
    }
    assert_spread(&cluster, READER, &[1, 2, 3, 4, 5, 6, 7, 8, 9], 3);

    // Four of the 36 replicas are the reader's own.
    let sources = wait::until("eight shards are followed once each", SOON, || {
        let followed = series(&cluster, READER, FOLLOWED);
        (followed.values().sum::<f64>() == 8.0).then_some(followed)
    });
    let source = sources.into_keys().next().expect("a source");
    cluster.kill(source.parse().expect("a node"));
    load.goes_on();
    wait::until("other members have taken over", SOON, || {
        let followed = series(&cluster, READER, FOLLOWED);
        (!followed.contains_key(&source) && followed.values().sum::<f64>() == 8.0).then_some(())
    });
    let deposits = load.stop();
    measured("growth to nine nodes", summary(&deposits));
    assert_unharmed(&deposits, 200);
    audit(cluster.anywhere(), &deposits);

    cluster.store_at(READER, &client::open(LAST));
    let (mut stream, mut seen) = reader.join().expect("the stream has no gap");
    // Other shards may still have events that are older than the last one.
    while seen.values().sum::<usize>() < accounts.len() + deposits.len() + 1 {
        read_in_order(&mut stream, &mut seen);
    }
}
