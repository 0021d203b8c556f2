//! No caller can exhaust a shared limit, and idempotent replays do not exhaust a caller's rate limit.

use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use harness::client::{account_target, deposit, store};
use harness::http::{Client, Request, Response};
use harness::sse::Stream;
use harness::wait;
use serde_json::{Value, json};

use super::{SOON, Secured, block, by, policy, token};
use crate::cases::assert_problem;

const ROLES: &str = r#"
[roles.offline]
allow = ["command:account/*/*"]
rate_limit_per_second = 5
"#;
const WATCH: &str = "/v1/aggregates/account/ada/watch";
const QUEUE_LENGTH: usize = 14;

/// Starts a node with `more` appended to the default policy.
fn start(more: &str, settings: &[(&str, u32)]) -> Secured {
    Secured::with_policy(&(policy() + more), |setup| {
        let settings = settings.iter();
        settings.fold(setup, |setup, (key, value)| setup.set(key, value))
    })
}

fn with_twelve_in_flight() -> Secured {
    let limits = [
        ("ACTORS__MAX_IN_FLIGHT", 12),
        ("ACTORS__MAX_IN_FLIGHT_PER_SHARD", 12),
        ("ACTORS__MAX_IN_FLIGHT_PER_AGGREGATE", 12),
    ];
    let role = "[roles.opener]\nallow = [\"command:account/*/*\", \"read:account/{subject}\"]\n";
    start(&format!("{role}{}", block("opener", "opener")), &limits)
}

fn stream(secured: &Secured, principal: &str, target: &str) -> Stream {
    Stream::open_as(secured.node.address, target, &token(principal))
}

/// The status that a further stream would get.
fn probe(secured: &Secured, principal: &str, target: &str) -> u16 {
    secured
        .send_once(principal, Request::new("HEAD", target))
        .status
}

/// Sends a request many times at once. The answers come as they arrive.
fn flood(secured: &Secured, request: &Request, count: usize) -> Receiver<Response> {
    let (sender, answers) = mpsc::channel();
    for _ in 0..count {
        let (sender, request) = (sender.clone(), request.clone());
        let mut http = Client::new(secured.node.address).patient_for(SOON);
        std::thread::spawn(move || {
            if let Ok(answer) = http.try_send(&request) {
                sender.send(answer).ok();
            }
        });
    }
    answers
}

fn item(id: &str, key: usize, command: &str, body: &Value) -> Value {
    json!({
        "aggregate_type": "account",
        "aggregate_id": id,
        "command": command,
        "body": body,
        "idempotency_key": format!("item-{key}"),
    })
}

fn openings(count: usize) -> Vec<Value> {
    let body = json!({"owner": "x", "currency": "EUR"});
    let opening = |n| item(&format!("new-{n}"), n, "OpenAccount", &body);
    (0..count).map(opening).collect()
}

/// How many items of a batch succeed.
fn successes(secured: &Secured, principal: &str, items: &[Value]) -> usize {
    let batch = json!({"commands": items}).to_string();
    let answer = secured.send_once(principal, Request::post("/v1/commands", batch));
    assert_eq!(answer.status, 200, "{}", answer.text());
    let results = answer.json()["results"].as_array().unwrap().clone();
    let is_success = |result: &&Value| result["status"].as_u64().unwrap() < 300;
    results.iter().filter(is_success).count()
}

#[test]
fn a_customer_leaves_streams_to_others_under_a_policy_without_limits() {
    let secured = start("", &[("HTTP__MAX_EVENT_STREAMS", 6)]);
    secured.open("ada", "ada");
    let changes = "/v1/views/accounts/changes";
    let hers = [WATCH, changes].map(|target| stream(&secured, "ada", target));
    for target in [WATCH, changes] {
        assert_eq!(probe(&secured, "ada", target), 429);
    }
    assert_eq!(secured.send_once("ada", deposit("ada", 1)).status, 200);
    let _others = ["till-1", "till-2"].map(|teller| stream(&secured, teller, WATCH));

    drop(hers);
    wait::until("her share is free again", SOON, || {
        (probe(&secured, "ada", WATCH) == 200).then_some(())
    });
}

#[test]
fn max_streams_replaces_the_share_of_each_principal() {
    let role = "[roles.viewer]\nallow = [\"read:account/{subject}\", \"events:account\"]\nmax_streams = 4\n";
    let tokens = block("v-1", "viewer") + &block("v-2", "viewer");
    let secured = start(
        &format!("{role}{tokens}"),
        &[("HTTP__MAX_EVENT_STREAMS", 6)],
    );
    let events = "/v1/events?aggregate_type=account";
    let _held = [events; 4].map(|target| stream(&secured, "v-1", target));
    assert_eq!(probe(&secured, "v-1", events), 429);
    let refused = secured.get_once("v-1", "/v1/aggregates/account/v-1/watch");
    assert_problem(&refused, 429, "rate-limited");
    assert!(refused.text().contains("max_streams"), "{}", refused.text());

    let _rest = [events; 2].map(|target| stream(&secured, "v-2", target));
    assert_eq!(probe(&secured, "v-2", events), 503);
}

#[test]
fn a_customer_leaves_justified_reads_to_the_tellers() {
    let secured = Secured::new();
    secured.open("ada", "ada");
    // This justification allows 100 reads a second.
    let read =
        Request::get(&account_target("ada")).header("Phalanx-Justification", "teller-screen");
    let refusals = |principal: &str, count| {
        let answers = flood(&secured, &by(principal, read.clone()), count);
        let answers: Vec<Response> = answers.iter().collect();
        assert_eq!(answers.len(), count);
        let refused = answers.iter().filter(|answer| answer.status != 200);
        refused
            .inspect(|answer| assert_problem(answer, 429, "rate-limited"))
            .count()
    };
    assert!(refusals("ada", 300) > 0);
    assert_eq!(refusals("till-1", 40), 0);
}

#[test]
fn a_consumer_leaves_pulls_to_the_others() {
    // With 32 shards, 64 pulls may wait.
    let secured = start("", &[("CLUSTER__SHARDS", 32)]);
    let post = |rest: &str| Request::new("POST", &format!("/v1/subscriptions/{rest}"));
    for name in ["billing", "other"] {
        let put = Request::new("PUT", &format!("/v1/subscriptions/{name}"))
            .header("Content-Type", "application/json")
            .body(r#"{"publication":"payments","start":"start"}"#);
        harness::client::expect_success(&mut secured.node.client(), &by("ops", put));
    }
    let answers = flood(&secured, &by("billing", post("billing/pull?wait=60s")), 64);
    for _ in 0..13 {
        let refused = answers.recv_timeout(SOON).unwrap();
        assert_problem(&refused, 429, "rate-limited");
    }
    assert_eq!(secured.send_once("root", post("other/pull")).status, 200);
}

#[test]
fn a_customer_who_waits_leaves_room_for_other_requests() {
    let secured = with_twelve_in_flight();
    secured.open("ada", "ada");
    let pause = Request::new("POST", "/v1/projections/accounts/pause");
    assert_eq!(secured.send("ops", pause).status, 200);
    let position = store(&mut secured.node.client(), &by("ada", deposit("ada", 1)));
    let waiting = Request::get(&format!("/v1/views/accounts/ada?after={position}&wait=9s"));

    let answers = flood(&secured, &by("ada", waiting), 12);

    let refused = answers.recv_timeout(SOON).unwrap();
    assert_problem(&refused, 429, "rate-limited");
    assert!(refused.text().contains("requests in flight"));
    assert_eq!(secured.get_once("ada", "/v1/scheduled").status, 429);
    for principal in ["till-1", "ada"] {
        assert_eq!(secured.send_once(principal, deposit("ada", 1)).status, 200);
    }
}

#[test]
fn a_batch_runs_within_the_share_of_its_caller() {
    let secured = with_twelve_in_flight();
    // Running all 60 at once would overload the node for everybody.
    assert_eq!(successes(&secured, "opener", &openings(60)), 60);
}

#[test]
fn an_offline_queue_finishes_although_each_attempt_starts_with_replays() {
    let principals = ["across", "within", "singly", "scheduled"];
    let tokens = principals.map(|principal| block(principal, "offline"));
    let secured = start(&format!("{ROLES}{}", tokens.concat()), &[]);
    secured.open("ada", "ada");
    let cent = json!({"amount_cents": 1});
    let deposits: Vec<Value> = (0..QUEUE_LENGTH)
        .map(|key| item("ada", key, "Deposit", &cent))
        .collect();
    let one_by_one = |principal: &str, query: &str| {
        let target = format!("{}/commands/Deposit{query}", account_target("ada"));
        let is_accepted = |n: &usize| {
            let request = Request::post(&target, cent.to_string()).key(&format!("{principal}-{n}"));
            secured.send_once(principal, request).status < 300
        };
        (0..QUEUE_LENGTH).take_while(is_accepted).count()
    };
    let attempt = || {
        [
            successes(&secured, "across", &openings(QUEUE_LENGTH)),
            successes(&secured, "within", &deposits),
            one_by_one("singly", ""),
            one_by_one("scheduled", "?delay=30d"),
        ]
    };

    let mut done = attempt();
    assert!(done[0] < QUEUE_LENGTH, "new commands are limited");
    // The rate limit admits five more commands per attempt.
    for _ in 0..2 {
        wait::let_pass(Duration::from_millis(1100));
        done = attempt();
    }

    assert_eq!(done, [QUEUE_LENGTH; 4]);
    let events = secured.get("audit", "/v1/aggregates/account/ada/events");
    let stored = events.json().as_array().unwrap().len();
    assert_eq!(stored, 1 + 2 * QUEUE_LENGTH);
}
