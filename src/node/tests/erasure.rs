//! The leader's part of a purge, on a real node.

use std::path::Path;
use std::time::Duration;

use harness::wait;
use phalanx_actors::hidden::SCHEDULE_TYPE;
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Answer, CommandRequest, Precondition};
use phalanx_answers::erasure::Obstacle::{self, Effects, Purge};
use phalanx_answers::erasure::PurgeProgress;
use phalanx_cluster::effects::schedule::{ScheduledCommand, When};
use phalanx_cluster::routing::Router;
use phalanx_domain::{Account, Customer, Transfer};
use phalanx_erasure::protocol::{Call, Located};
use phalanx_erasure::*;
use serde_json::json;

use crate::node::Node;
use crate::testkit::TestNode;

const SOON: Duration = Duration::from_secs(60);
const SHARDS: u32 = 2;
const WEEK_S: u64 = 604_800;

/// A node without views, which can be started again on the same directory.
fn start(directory: &Path, purge_interval_s: u64) -> TestNode {
    let builder = Node::builder()
        .aggregate::<Account>()
        .aggregate::<Customer>()
        .aggregate::<Transfer>();
    TestNode::start_with(builder, |settings| {
        settings.erasure.purge_interval_s = purge_interval_s;
        settings.node.data_dir = directory.join("node");
        settings.cluster.shards = SHARDS;
    })
}

fn router(node: &TestNode) -> Router {
    node.running.as_ref().unwrap().1.router().clone()
}

fn in_shard(kind: &str, prefix: &str, shard: u32) -> StreamName {
    StreamName::in_shard(kind, prefix, shard, SHARDS).unwrap()
}

#[track_caller]
fn post(node: &TestNode, path: &str, body: &serde_json::Value) -> serde_json::Value {
    let answer = node.request("POST", path).json(body).send();
    assert!(answer.status < 300, "{path}: {}", answer.body);
    answer.json()
}

/// `action` is the end of the path, and may have a query.
#[track_caller]
fn send(
    node: &TestNode,
    stream: &StreamName,
    action: &str,
    body: &serde_json::Value,
) -> serde_json::Value {
    let (kind, id) = (stream.aggregate_type(), stream.id());
    post(node, &format!("/v1/aggregates/{kind}/{id}/{action}"), body)
}

fn open(node: &TestNode, account: &StreamName) {
    let body = json!({"owner": "Ada", "currency": "EUR"});
    send(node, account, "commands/OpenAccount", &body);
}

fn close_and_erase(node: &TestNode, account: &StreamName) {
    send(node, account, "commands/CloseAccount", &json!({}));
    send(node, account, "erase", &json!({}));
}

fn erased_account(node: &TestNode, prefix: &str, shard: u32) -> StreamName {
    let account = in_shard("account", prefix, shard);
    open(node, &account);
    close_and_erase(node, &account);
    account
}

fn waiting_for(node: &TestNode, stream: &StreamName) -> Option<Vec<Obstacle>> {
    let status = node.block_on(Box::pin(status(&router(node), stream, SOON)));
    status.unwrap().map(|status| status.waiting_for)
}

fn wait_until_purged(node: &TestNode, stream: &StreamName) {
    wait::until("the aggregate is purged", SOON, || {
        waiting_for(node, stream).filter(Vec::is_empty)
    });
}

fn set_effects(node: &TestNode, action: &str) {
    let answer = node
        .request("POST", &format!("/v1/effects/{action}"))
        .send();
    assert_eq!(answer.status, 200, "{}", answer.body);
}

#[test]
fn the_interval_counts_from_the_erasure_across_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path(), WEEK_S);
    let old = erased_account(&node, "old", 0);
    wait::let_pass(Duration::from_secs(2));
    assert_eq!(waiting_for(&node, &old), Some(vec![Purge]));
    assert_eq!(waiting_for(&node, &in_shard("account", "other", 0)), None);
    drop(node);

    // This file is left from a run with views. No rebuild covers it, so the purge must delete it.
    let views = directory.path().join("node/views.sqlite");
    std::fs::write(&views, "Ada").unwrap();
    let node = start(directory.path(), 2);
    wait_until_purged(&node, &old);
    assert!(!views.exists());
}

#[test]
fn a_request_outlasts_a_restart_and_leaves_later_erasures_to_the_next_purge() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path(), WEEK_S);
    let customer = in_shard("customer", "c", 0);
    let body = json!({"name": "Ada", "email": "ada@example.com"});
    send(&node, &customer, "commands/RegisterCustomer?wait=9s", &body);
    set_effects(&node, "pause");
    // The tombstone's effect, which releases the address, is paused and blocks the purge.
    let erased = send(&node, &customer, "erase?wait=200ms", &json!({}));
    assert_eq!(erased["settled"], false);
    assert_eq!(waiting_for(&node, &customer), Some(vec![Purge, Effects]));
    let unblocked = erased_account(&node, "unblocked", 0);

    let started = node.block_on(Box::pin(purge_now(&router(&node), SOON)));
    assert_eq!(started.unwrap(), 2);
    let later = erased_account(&node, "later", 0);
    wait_until_purged(&node, &unblocked);
    assert_eq!(waiting_for(&node, &customer), Some(vec![Effects]));
    let progress = node.block_on(Box::pin(progress(&router(&node), SOON)));
    let expected = PurgeProgress {
        erased: 1,
        due: 0,
        blocked: 1,
        shards: SHARDS,
        shards_purged: 1,
        waiting_for: vec![Effects],
        ..PurgeProgress::default()
    };
    assert_eq!(progress.unwrap(), expected);
    drop(node);

    let node = start(directory.path(), WEEK_S);
    set_effects(&node, "resume");
    wait_until_purged(&node, &customer);
    assert_eq!(waiting_for(&node, &later), Some(vec![Purge]));
}

/// Stores a schedule as release 0.2.0 did: under an id that says nothing of its target.
fn schedule_of_format_2(node: &TestNode, prefix: &str, target: &StreamName) -> StreamName {
    let schedule = in_shard(SCHEDULE_TYPE, prefix, 1);
    let command = ScheduledCommand {
        target: target.clone(),
        command: "Deposit".to_owned(),
        body: json!({"amount_cents": 5, "reference": "Ada"}).to_string(),
        precondition: Precondition::Any,
        occurred_at_us: None,
        when: When::After(3_600_000_000),
        principal: None,
    };
    let request = CommandRequest::new("Schedule", json!({"command": command}).to_string());
    let answer = node.block_on(Box::pin(router(node).submit(&schedule, &request, SOON)));
    assert!(matches!(answer, Ok(Answer::Accepted(_))), "{answer:?}");
    schedule
}

fn schedule_beside(node: &TestNode, target: &StreamName) -> StreamName {
    let body = json!({"amount_cents": 5, "reference": "Ada"});
    let reply = send(node, target, "commands/Deposit?delay=3600s", &body);
    StreamName::new(SCHEDULE_TYPE, reply["schedule_id"].as_str().unwrap()).unwrap()
}

#[test]
fn schedules_go_with_their_target_wherever_they_lie() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path(), WEEK_S);
    let [gone, kept] = ["gone", "kept"].map(|prefix| in_shard("account", prefix, 0));
    let [of_gone, of_kept] = [&gone, &kept].map(|account| {
        open(&node, account);
        let foreign = schedule_of_format_2(&node, account.id(), account);
        [schedule_beside(&node, account), foreign]
    });
    let listed = || {
        let page = node.get("/v1/scheduled").send().json();
        let schedules = page["schedules"].as_array().unwrap().iter();
        Vec::from_iter(schedules.map(|it| it["aggregate_id"].clone()))
    };
    assert_eq!(listed().len(), 4);

    close_and_erase(&node, &gone);
    assert_eq!(listed(), [kept.id(), kept.id()]);
    // Until the purge, a restore can still undo the erasure with its schedules.
    assert!(of_gone.iter().all(|it| waiting_for(&node, it).is_none()));

    (node.block_on(Box::pin(purge_now(&router(&node), SOON)))).unwrap();
    wait_until_purged(&node, &gone);
    for schedule in &of_gone {
        assert_eq!(waiting_for(&node, schedule), Some(Vec::new()));
    }
    assert!(of_kept.iter().all(|it| waiting_for(&node, it).is_none()));
    assert_eq!(listed(), [kept.id(), kept.id()]);
    let locate = |reply| Call::Locate(gone, reply);
    let located = node.block_on(router(&node).ask(0, locate, SOON));
    let Ok(Located::Listed(records)) = located else {
        panic!("{located:?}");
    };
    let mut shards = Vec::from_iter(records.iter().map(|it| it.shard));
    shards.dedup();
    assert_eq!(shards, [1, 0]);
}

#[test]
fn a_guard_that_reads_an_erased_aggregate_does_not_park_its_effect() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(directory.path(), WEEK_S);
    let payer = in_shard("account", "payer", 0);
    open(&node, &payer);
    send(
        &node,
        &payer,
        "commands/Deposit",
        &json!({"amount_cents": 5}),
    );
    let payee = erased_account(&node, "payee", 1);

    let transfer = in_shard("transfer", "t", 0);
    let body = json!({"from": payer.id(), "to": payee.id(), "amount_cents": 5});
    let reply = send(&node, &transfer, "commands/StartTransfer?wait=9s", &body);
    assert_eq!(reply["outcome"]["rejections"], json!(["aggregate-erased"]));
    assert_eq!(reply["outcome"]["events"][2]["type"], "TransferRefunded");
}
