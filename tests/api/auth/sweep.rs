//! Sweeps the module `sweep/safe.js` for hidden data; see `harness::sweep`.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use harness::cluster::Cluster;
use harness::http::{Client, Request};
use harness::node::{Node, NodeSetup};
use harness::otlp::Recorder;
use harness::sweep::{self, HIDDEN, HIDDEN_IN_FAILURE, MARKERS, Sweep, by, succeed};
use harness::{ports, temp_dir, wait};
use serde_json::{Value, json};

use super::SOON;
use crate::outbox::sources::bus::Bus;
use crate::traces::traced;

mod failures;

const MODULE: &str = include_str!("sweep/safe.js");

/// What fails for each aggregate. `upcast` is last, because its events end the event streams.
const FUNCTIONS: [&str; 18] = [
    "nothing",
    "decide",
    "evolve",
    "effects",
    "timer",
    "timer-body",
    "unique",
    "erase",
    "present",
    "row",
    "publish",
    "request",
    "response",
    "transaction",
    "stranger",
    "built",
    "replay",
    "upcast",
];

/// `provider` answers the module's calls, and collects the traces.
fn configured(setup: NodeSetup, directory: &Path, provider: &Recorder) -> NodeSetup {
    let policy = directory.join("policy.toml");
    fs::write(&policy, sweep::policy()).unwrap();
    let backup = format!("file://{}", directory.join("backup").display());
    let endpoint = format!("[endpoints.provider]\nurl = '{}'\n", provider.url());
    traced(setup.with_config(&endpoint), &provider.url())
        .set("AUTH__POLICY_FILE", policy.display())
        .set("BACKUP__URL", backup)
        .set("CLUSTER__SHARDS", 1)
        .set("MODULES__SAMPLES", false)
        .set("MODULES__VERIFY_SAMPLE", 0)
        .set("LOG__LEVEL", "info,phalanx=debug")
}

fn deploy(address: SocketAddr, source: &str) {
    let request = Request::new("PUT", "/v1/modules/safe").header("Content-Type", "text/javascript");
    succeed(address, request.body(source));
}

/// Waits until the array at `pointer` has `count` items.
#[track_caller]
fn listed(address: SocketAddr, target: &str, pointer: &str, count: usize) -> Vec<Value> {
    let mut last = Value::Null;
    let found = wait::poll(SOON, || {
        last = Client::new(address)
            .send(&by("root", Request::get(target)))
            .json();
        let items = last.pointer(pointer)?.as_array()?;
        (items.len() >= count).then(|| items.clone())
    });
    found.unwrap_or_else(|| panic!("{target}: {last}"))
}

/// Deploys the module, makes everything fail that can fail beforehand, and returns the scenes.
fn plant(address: SocketAddr) -> Vec<Value> {
    deploy(address, MODULE);
    let mut scenes = sweep::plant(address, &["gone"]);
    succeed(
        address,
        Request::new("POST", "/v1/aggregates/vault/acme:gone/erase"),
    );
    // No scene touches this one, so its dead letter keeps its id.
    let idle = json!({"secret": HIDDEN, "fails": "row"}).to_string();
    succeed(address, Request::command("vault", "idle", "Fill", idle));
    scenes.extend(sweep::plant(address, &FUNCTIONS));
    let revised = MODULE.replace("isRevised = false", "isRevised = true");
    deploy(address, &revised);
    let touch = |query: &str| {
        let command = format!("Touch{query}");
        Request::command("payer", "acme:payer", &command, "{}")
    };
    succeed(address, touch(""));
    scenes.push(sweep::scene("payer", "acme:payer"));
    let schedule = succeed(address, touch("?delay=1h")).json();
    let subscription = Request::new("PUT", "/v1/subscriptions/mail")
        .header("Content-Type", "application/json")
        .body(json!({"publication": "fillings", "start": "start"}).to_string());
    succeed(address, subscription);
    let pulled = succeed(
        address,
        Request::post("/v1/subscriptions/mail/pull?wait=9s", ""),
    );
    let letters = |target: &str| listed(address, target, "/dead_letters", 2);
    let unpublished = letters("/v1/subscriptions/mail/dead-letters");
    wait::until("the view is rebuilt", SOON, || {
        let status = succeed(address, Request::get("/v1/projections/vault_rows")).json();
        (status["state"] == "running" && status["whole"] == true).then_some(())
    });
    let unprojected = letters("/v1/projections/vault_rows/dead-letters");
    let unprojected = unprojected
        .iter()
        .find(|it| it.to_string().contains("idle"));
    let effects = listed(address, "/v1/effects?state=parked", "/effects", 9);
    let rejected = listed(address, "/v1/effects?state=rejected", "/effects", 1);
    let shared = json!({
        "module": "safe", "deployModule body": revised, "modules": {"safe": revised}, "inbox": "letters",
        "activateModule version": 2, "refold": false, "findHolder name": "word",
        "publication": "fillings", "readPublicEventSchema event_type": "filled", "event_type": "Filled",
        "subscription": "mail", "ack_token": pulled.json()["ack_token"], "seekSubscription to": "start",
        "schedule_id": schedule["schedule_id"], "source": "bank", "seekSource to": "start", "shard": 0, "name": "point", "standby": "other",
        "resendEffect effect": rejected[0]["id"], "acknowledgeEffect effect": rejected[0]["id"],
        "retryEffect effect": effects[0]["id"], "rejectEffect effect": effects[1]["id"],
        "discardEffect effect": effects[2]["id"], "letter": unprojected.unwrap()["id"],
        "retryParkedAggregate letter": unpublished[0]["id"], "skipParkedMessage letter": unpublished[1]["id"],
    });
    extend(&mut scenes, &shared);
    scenes
}

fn extend(scenes: &mut [Value], values: &Value) {
    for scene in scenes {
        for (name, value) in values.as_object().unwrap() {
            let in_path = |text: &str| json!(text.replace('/', "%2F"));
            scene[name] = match value.as_str() {
                Some(text) if name.ends_with("effect") || name.ends_with("letter") => in_path(text),
                _ => value.clone(),
            };
        }
    }
}

fn sweep(address: SocketAddr, scenes: Vec<Value>) -> BTreeMap<String, String> {
    let sweep = Sweep {
        address,
        scenes,
        own_routes: Vec::new(),
        controls: vec![
            ("deployer", HIDDEN_IN_FAILURE, "readModuleLogs"),
            ("operator", HIDDEN_IN_FAILURE, "listDeadLetters"),
            ("operator", HIDDEN, "listEffects"),
        ],
    };
    sweep.run()
}

/// A module's texts belong in its own log, which a purge clears.
fn assert_not_recorded<'a>(nodes: impl IntoIterator<Item = &'a Node>, collector: &Recorder) {
    let traces = collector.posted("/v1/traces");
    assert!(!traces.is_empty());
    let traces = traces.iter();
    let traces = traces.map(|it| String::from_utf8_lossy(&it.body).into_owned());
    for text in nodes.into_iter().map(Node::log).chain(traces) {
        let has_marker = |line: &&str| MARKERS.iter().any(|it| line.contains(it));
        assert_eq!(text.lines().find(has_marker), None);
    }
}

#[test]
fn no_operation_shows_hidden_data_beyond_the_manuals_table() {
    let Some(mut bus) = Bus::nats("the sweep for hidden data") else {
        return;
    };
    let (directory, provider) = (temp_dir(), Recorder::start());
    let setup = NodeSetup::new(directory.path()).with_config(&bus.source("letters"));
    let node = configured(setup, directory.path(), &provider).start();
    let mut scenes = plant(node.address);
    bus.send([
        json!({"key": "a", "body": json!({"kind": "vault", "id": "acme:decide"}).to_string()}),
    ]);
    let parked = listed(node.address, "/v1/sources/bank/parked", "/parked", 1);
    let newcomer = ports::free_address().to_string();
    let values =
        json!({"message": parked[0]["id"], "node": 1, "addNode id": 2, "address": newcomer});
    extend(&mut scenes, &values);
    let mut unreached = sweep(node.address, scenes);
    // These need a second cluster, and their answers have no data of the application.
    unreached.retain(|id, _| !["promoteStandby", "sealCluster"].contains(&id.as_str()));
    assert!(unreached.is_empty(), "{unreached:#?}");
    assert_not_recorded([&node], &provider);
}

fn start_with_leader_1(cluster: &mut Cluster) {
    cluster.start_all();
    for node in [3, 2] {
        let drain = Request::new("POST", &format!("/v1/nodes/{node}/drain"));
        wait::until("the node leads nothing", SOON, || {
            let answer = succeed(cluster.address(node), drain.clone()).json();
            answer["kept"].as_array()?.is_empty().then_some(())
        });
    }
}

#[test]
fn a_node_that_forwards_every_request_shows_no_more() {
    let (directory, provider) = (temp_dir(), Recorder::start());
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| configured(setup, directory.path(), &provider));
    for setup in &mut cluster.setups[1..] {
        *setup = setup.clone().set("NODE__ROLES", "command,gateway");
    }
    start_with_leader_1(&mut cluster);
    // The scenes name no member, so the cluster keeps its members and its leader.
    sweep(cluster.address(3), plant(cluster.address(3)));
    assert_not_recorded((1..=3).map(|it| cluster.node(it)), &provider);
}
