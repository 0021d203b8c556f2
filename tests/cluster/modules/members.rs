//! Members that miss a deployment: one that is away, and one that joins later.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use harness::cluster::{Cluster, SOON};
use harness::http::Request;
use harness::node::NodeSetup;
use harness::sse::Stream;
use harness::{temp_dir, wait};
use serde_json::{Value, json};

use super::{
    IDS, SHARDS, assert_decided_by, assert_totals, deploy, get, member, put, tally, three,
};

/// The second version of a tally's view counts twice.
const DOUBLING: &str = "view.version = 2;
    view.on.tally.Added = (data, {id}, rows) => rows.put({id, total: (rows.get(id)?.total ?? 0) + 2 * data.amount});";

/// The amounts of events by their `source`, without the repeats that a subscription may deliver.
fn amounts(events: &[Value]) -> BTreeMap<String, Vec<Value>> {
    let mut found: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for (index, event) in events.iter().enumerate() {
        if events[..index]
            .iter()
            .all(|earlier| earlier["id"] != event["id"])
        {
            let source = event["source"].as_str().expect("a source").to_owned();
            found
                .entry(source)
                .or_default()
                .push(event["data"]["amount"].clone());
        }
    }
    found
}

/// What [`amounts`] gives if each aggregate of these types has these amounts.
fn expected(types: &[(&str, &[u64])]) -> BTreeMap<String, Vec<Value>> {
    let of_type = |(name, marks): &(&str, &[u64])| {
        IDS.map(|id| {
            (
                format!("/v1/aggregates/{name}/{id}"),
                marks.iter().map(|it| json!(it)).collect(),
            )
        })
    };
    types.iter().flat_map(of_type).collect()
}

/// Reads a node's event stream from its start, from the moment at which it answers.
fn stream_from_start(address: SocketAddr, count: usize) -> Vec<Value> {
    let (mut events, mut last_id) = (Vec::new(), None);
    wait::until("the stream has all events", SOON, || {
        let mut stream =
            Stream::try_open(address, "/v1/events?after=start", last_id.as_deref()).ok()?;
        let began = std::time::Instant::now();
        while events.len() < count {
            assert!(began.elapsed() < SOON, "only {:?}", amounts(&events));
            let message = stream.try_message()?;
            last_id = Some(stream.last_id.clone()).filter(|id| !id.is_empty());
            if !message.data.is_empty() {
                events.push(message.json());
            }
        }
        Some(())
    });
    events
}

pub(super) fn subscribe(cluster: &Cluster, name: &str) {
    let body = json!({"publication": format!("{name}_feed"), "start": "start"});
    let request = Request::new("PUT", &format!("/v1/subscriptions/{name}"));
    cluster.store_at(
        1,
        &request
            .header("Content-Type", "application/json")
            .body(body.to_string()),
    );
}

/// Pulls through a node until it has this many different events.
pub(super) fn pull(cluster: &Cluster, node: u64, name: &str, count: usize) -> Vec<Value> {
    let target = format!("/v1/subscriptions/{name}");
    let mut events = Vec::new();
    wait::until("the subscription delivers all events", SOON, || {
        let batch = cluster
            .store_at(node, &Request::post(&format!("{target}/pull?wait=1s"), ""))
            .json();
        if !batch["ack_token"].is_null() {
            events.extend(batch["events"].as_array()?.iter().cloned());
            // If it fails, the batch comes again.
            let token = json!({"ack_token": batch["ack_token"]});
            cluster.send(
                node,
                &Request::post(&format!("{target}/ack"), token.to_string()),
            );
        }
        (amounts(&events).values().flatten().count() >= count).then_some(())
    });
    wait::until("nothing is parked", SOON, || {
        (get(cluster, node, &target)["parked"] == 0).then_some(())
    });
    events
}

#[test]
fn a_node_that_was_away_skips_no_event_and_takes_over_with_the_new_version() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    cluster.start_all();
    deploy(&cluster, 3, "tally", &tally("tally", 1, ""));
    subscribe(&cluster, "tally");
    let positions = assert_decided_by(&cluster, 3, "tally", 1);
    assert_totals(&cluster, 3, "tally", &positions, 1);

    cluster.kill(3);
    let raised =
        "Object.assign(m.aggregates.tally.events.Added, {version: 2, upcast: {1: it => it}});";
    deploy(
        &cluster,
        1,
        "tally",
        &tally("tally", 2, &format!("{DOUBLING}{raised}")),
    );
    deploy(&cluster, 2, "late", &tally("late", 5, ""));
    subscribe(&cluster, "late");
    assert_decided_by(&cluster, 2, "tally", 2);
    assert_decided_by(&cluster, 1, "late", 5);

    // Node 2 can commit nothing without node 3, which is asked before it is ready.
    cluster.kill(1);
    cluster.start(3);
    let streamed = std::thread::scope(|scope| {
        let stream = scope.spawn(|| stream_from_start(cluster.address(3), 5 * IDS.len()));
        assert_decided_by(&cluster, 3, "late", 5);
        for shard in 0..SHARDS {
            cluster.transfer(shard, 3);
        }
        assert_decided_by(&cluster, 3, "tally", 2);
        stream.join().expect("the stream is read")
    });
    assert_eq!(
        amounts(&streamed),
        expected(&[("tally", &[1, 2, 2]), ("late", &[5, 5])])
    );
    assert_eq!(
        amounts(&pull(&cluster, 3, "tally", 3 * IDS.len())),
        expected(&[("tally", &[1, 2, 2])])
    );
    assert_eq!(
        amounts(&pull(&cluster, 3, "late", 2 * IDS.len())),
        expected(&[("late", &[5, 5])])
    );

    // A node answers from its own view once that has caught up.
    let positions = ["tally", "late"]
        .map(|name| assert_decided_by(&cluster, 3, name, if name == "late" { 5 } else { 2 }));
    for view in ["tally_totals", "late_totals"] {
        wait::until("the node's own view is whole", SOON, || {
            let status = get(&cluster, 3, &format!("/v1/projections/{view}"));
            assert_eq!(status["dead_letters"], 0, "{status}");
            (status["whole"] == true && status["state"] == "running").then_some(())
        });
    }
    assert_totals(&cluster, 3, "tally", &positions[0], 14);
    assert_totals(&cluster, 3, "late", &positions[1], 15);
    assert_eq!(
        cluster.node(3).metric("phalanx_quarantines_total"),
        Some(0.0)
    );
}

#[test]
fn a_leader_that_stood_still_during_a_deployment_does_not_revive_the_old_version() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    cluster.set_up(NodeSetup::production_timers);
    cluster.start_all();
    deploy(&cluster, 1, "tally", &tally("tally", 1, ""));
    for shard in 0..SHARDS {
        cluster.transfer(shard, 3);
    }
    assert_decided_by(&cluster, 3, "tally", 1);
    cluster.node(3).freeze();
    deploy(&cluster, 1, "tally", &tally("tally", 2, ""));
    cluster.node(3).signal(rustix::process::Signal::CONT);
    assert_decided_by(&cluster, 3, "tally", 2);
    for shard in 0..SHARDS {
        cluster.transfer(shard, 3);
    }
    assert_decided_by(&cluster, 3, "tally", 2);

    // Without a quorum, nothing is deployed.
    cluster.kill(1);
    cluster.kill(2);
    let refused = cluster.send_once(3, &put("tally", &tally("tally", 3, "")));
    assert!(matches!(refused.status, 503 | 504), "{}", refused.text());
    cluster.start(1);
    assert_eq!(
        deploy(&cluster, 1, "tally", &tally("tally", 3, ""))["version"],
        3
    );
    assert_decided_by(&cluster, 3, "tally", 3);
}

#[test]
fn a_node_that_joins_gets_the_modules() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    cluster.start_all();
    deploy(&cluster, 1, "tally", &tally("tally", 1, ""));
    assert_decided_by(&cluster, 1, "tally", 1);
    let second = tally("tally", 2, DOUBLING);
    deploy(&cluster, 1, "tally", &second);

    cluster.start_newcomer(directory.path(), member);
    cluster.admit(4);

    assert_eq!(
        cluster
            .store_at(4, &Request::get("/v1/modules/tally/versions/2"))
            .text(),
        second
    );
    wait::until("it leads a shard", SOON, || {
        (0..SHARDS).find(|shard| cluster.try_transfer(*shard, 4))
    });
    assert_decided_by(&cluster, 4, "tally", 2);
    deploy(&cluster, 4, "tally", &tally("tally", 3, DOUBLING));
    let positions = assert_decided_by(&cluster, 2, "tally", 3);
    assert_totals(&cluster, 4, "tally", &positions, 12);
    let streamed = stream_from_start(cluster.address(4), 3 * IDS.len());
    assert_eq!(amounts(&streamed), expected(&[("tally", &[1, 2, 3])]));
}
