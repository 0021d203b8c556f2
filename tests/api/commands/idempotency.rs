//! Idempotency keys: one key, one batch of events, one reply.

use std::sync::Barrier;
use std::time::Duration;

use harness::audit::assert_same_reply;
use harness::client;
use harness::clock::FakeClock;
use harness::http::{Client, Request, Response};
use harness::node::{Node, NodeSetup};
use harness::wait;
use serde_json::json;

use crate::cases::{Fixture, assert_problem, case, run};

fn deposit(amount_cents: i64, key: &str) -> Request {
    client::deposit("i-1", amount_cents).key(key)
}

fn opened() -> Fixture {
    let fixture = Fixture::new();
    client::expect_success(&mut fixture.node.client(), &client::open("i-1"));
    fixture
}

fn assert_replay(first: &Response, again: &Response) {
    assert_same_reply(first, again);
    assert_eq!(again.header("Idempotent-Replay"), Some("true"));
}

fn events_of(fixture: &Fixture) -> usize {
    client::history(&mut fixture.node.client(), "i-1")
        .expect("a history")
        .len()
}

#[test]
fn the_same_key_command_and_body_get_the_stored_reply_byte_for_byte() {
    let fixture = Fixture::new();
    let created = fixture.send(&client::open("i-1"));
    assert_eq!(created.status, 201);
    let first = fixture.send(&deposit(5, "k"));
    let plain = fixture.send(&deposit(6, "represented").header("Prefer", "return=representation"));
    client::expect_success(&mut fixture.node.client(), &deposit(7, "later"));
    assert_replay(&created, &fixture.send(&client::open("i-1")));
    assert_replay(&first, &fixture.send(&deposit(5, "k")));
    let again = deposit(6, "represented").header("Prefer", "return=representation");
    assert_replay(&plain, &fixture.send(&again));
    assert_eq!(events_of(&fixture), 4);
}

#[test]
fn a_key_with_another_body_or_command_is_refused_and_changes_nothing() {
    let fixture = opened();
    let first = fixture.send(&deposit(5, "k"));
    assert_problem(
        &fixture.send(&deposit(6, "k")),
        422,
        "idempotency-key-reused",
    );
    let other = Request::command("account", "i-1", "ReceivePremium", r#"{"amount_cents":5}"#);
    assert_problem(
        &fixture.send(&other.key("k")),
        422,
        "idempotency-key-reused",
    );
    assert_replay(&first, &fixture.send(&deposit(5, "k")));
    assert_eq!(events_of(&fixture), 2);
}

#[test]
fn a_key_belongs_to_its_aggregate() {
    let fixture = opened();
    client::expect_success(&mut fixture.node.client(), &client::open("i-2"));
    client::expect_success(&mut fixture.node.client(), &deposit(5, "k"));
    let other = fixture.send(&client::deposit("i-2", 6).key("k"));
    assert_eq!(other.status, 200, "{}", other.text());
    assert_eq!(other.header("Idempotent-Replay"), None);
}

#[test]
fn after_a_rejection_a_retry_decides_again() {
    let fixture = opened();
    let withdraw = Request::command("account", "i-1", "Withdraw", r#"{"amount_cents":5}"#);
    let withdraw = withdraw.key("w");
    assert_problem(&fixture.send(&withdraw), 422, "command-rejected");
    client::expect_success(&mut fixture.node.client(), &deposit(5, "d"));
    let now = fixture.send(&withdraw);
    assert_eq!(now.status, 200, "{}", now.text());
    assert_replay(&now, &fixture.send(&withdraw));
}

#[test]
fn a_stored_reply_survives_a_restart_and_a_kill() {
    let mut fixture = opened();
    let first = fixture.send(&deposit(5, "k"));
    let plain = deposit(6, "r").header("Prefer", "return=representation");
    let represented = fixture.send(&plain);
    fixture.kill_and_restart();
    assert_replay(&first, &fixture.send(&deposit(5, "k")));
    assert_replay(&represented, &fixture.send(&plain));
    fixture.stop_and_restart();
    assert_replay(&first, &fixture.send(&deposit(5, "k")));
    assert_problem(
        &fixture.send(&deposit(6, "k")),
        422,
        "idempotency-key-reused",
    );
    assert_eq!(events_of(&fixture), 3);
}

#[test]
fn a_stored_reply_survives_the_aggregate_leaving_memory() {
    let fixture = Fixture::with(|setup| setup.set("ACTORS__IDLE_TIMEOUT_S", 1));
    client::expect_success(&mut fixture.node.client(), &client::open("i-1"));
    let first = fixture.send(&deposit(5, "k"));
    wait::until("the account leaves memory", Duration::from_secs(60), || {
        let resident = fixture.node.metric("phalanx_actors_resident")?;
        (resident == 0.0).then_some(())
    });
    assert_replay(&first, &fixture.send(&deposit(5, "k")));
    assert_problem(
        &fixture.send(&deposit(6, "k")),
        422,
        "idempotency-key-reused",
    );
    assert_eq!(events_of(&fixture), 2);
}

#[test]
fn a_key_is_free_again_after_its_retention() {
    let fixture = Fixture::with(|setup| {
        setup
            .set("JOURNAL__IDEMPOTENCY_RETENTION_S", 1)
            .set("ACTORS__IDLE_TIMEOUT_S", 1)
    });
    client::expect_success(&mut fixture.node.client(), &client::open("i-1"));
    client::expect_success(&mut fixture.node.client(), &deposit(5, "k"));
    wait::until("the key runs again", Duration::from_secs(60), || {
        let reply = fixture.send(&deposit(5, "k"));
        assert_eq!(reply.status, 200, "{}", reply.text());
        reply.header("Idempotent-Replay").is_none().then_some(())
    });
    assert_eq!(events_of(&fixture), 3);
}

#[test]
fn a_key_lasts_for_ever_also_if_it_was_stored_under_a_retention() {
    let Some(clock) = FakeClock::create("a_key_lasts_for_ever") else {
        return;
    };
    let directory = harness::temp_dir();
    let setup = clock.given_to(NodeSetup::new(directory.path()));
    let limited = (setup.clone()).set("JOURNAL__IDEMPOTENCY_RETENTION_S", 86_400);
    let mut stored = Vec::new();
    for (setup, key) in [(&limited, "limited"), (&setup, "default")] {
        let mut node = setup.start();
        client::store(&mut node.client(), &client::open("i-1"));
        stored.push((key, node.send(&deposit(900, key))));
        node.stop();
    }
    clock.set(400 * 86_400);
    let mut node = setup.start();
    for (key, first) in &stored {
        assert_replay(first, &node.send(&deposit(900, key)));
    }
    node.stop();
}

#[test]
fn concurrent_requests_with_one_key_store_one_event_and_get_one_reply() {
    const CLIENTS: usize = 24;
    let fixture = opened();
    for round in 1..=10 {
        let together = Barrier::new(CLIENTS);
        let request = deposit(round, &format!("round-{round}"));
        let replies: Vec<Response> = std::thread::scope(|scope| {
            let clients: Vec<_> = (0..CLIENTS)
                .map(|_| {
                    scope.spawn(|| {
                        let mut http = Client::new(fixture.node.address);
                        http.get("/livez");
                        together.wait();
                        http.send_once(&request)
                    })
                })
                .collect();
            clients
                .into_iter()
                .map(|client| client.join().expect("a client finishes"))
                .collect()
        });
        for reply in &replies {
            assert_eq!(reply.status, 200, "{}", reply.text());
            assert_same_reply(&replies[0], reply);
        }
        let expected = json!(round + 1);
        assert_eq!(replies[0].json()["sequence_number"], expected);
    }
    assert_eq!(events_of(&fixture), 11);
}

/// Generated keys are visible in events and predictable. Sending one in advance would block
/// another caller's command.
#[test]
fn keys_that_a_node_makes_up_cannot_be_sent() {
    let fixture = opened();
    let mut http = fixture.node.client();
    client::expect_success(&mut http, &client::deposit("i-1", 5));
    let events = http.get("/v1/aggregates/account/i-1/events").json();
    let made_up = events[1]["causationid"].as_str().expect("a key");
    let answer = fixture.send(&deposit(6, made_up));
    assert_problem(&answer, 400, "invalid-header");
}

#[test]
fn only_keys_of_1_to_255_visible_ascii_characters_are_taken() {
    let fixture = opened();
    let (longest, too_long) = ("k".repeat(255), "k".repeat(256));
    let refused = |key: &str| {
        let what = format!("key {key:?}");
        case(what, deposit(1, key), 400, "invalid-header")
    };
    run(
        &fixture.node,
        &[
            case("255 characters", deposit(1, &longest), 200, ""),
            case("all kinds", deposit(1, "!~{}[]\"'/\\:;,"), 200, ""),
            refused(&too_long),
            refused(""),
            refused("a b"),
            refused("a\tb"),
            refused("caf\u{e9}"),
        ],
    );
}

#[test]
fn a_retry_with_its_precondition_gets_the_stored_reply_although_the_aggregate_moved_on() {
    let fixture = opened();
    let request = deposit(5, "k").header("If-Match", "\"1\"");
    let first = fixture.send(&request);
    assert_eq!(first.status, 200, "{}", first.text());
    client::expect_success(&mut fixture.node.client(), &deposit(6, "other"));
    assert_replay(&first, &fixture.send(&request));
    let create = client::open("i-3").header("If-None-Match", "*");
    let created = fixture.send(&create);
    assert_eq!(created.status, 201, "{}", created.text());
    assert_replay(&created, &fixture.send(&create));
}

#[test]
fn new_keys_need_no_lookup_and_those_from_before_a_crash_are_known() {
    let mut fixture = opened();
    let deposits = |node: &Node, count: usize| -> Vec<Response> {
        let mut http = node.client();
        let send =
            |number: usize| client::expect_success(&mut http, &deposit(1, &format!("k{number}")));
        (0..count).map(send).collect()
    };
    let before = deposits(&fixture.node, 20);
    fixture.kill_and_restart();
    for (first, again) in before.iter().zip(&deposits(&fixture.node, 40)) {
        assert_replay(first, again);
    }
    assert!(fixture.node.metric("phalanx_key_lookups_saved_total") >= Some(20.0));
}

#[test]
fn an_idle_node_removes_expired_keys_from_its_files() {
    let mut fixture = Fixture::with(|setup| setup.set("JOURNAL__IDEMPOTENCY_RETENTION_S", 1));
    let mut http = fixture.node.client();
    client::expect_success(&mut http, &client::open("i-1"));
    for number in 0..20 {
        client::expect_success(&mut http, &deposit(1, &format!("k{number}")));
    }
    drop(http);
    // The restart flushes the key index to disk.
    fixture.stop_and_restart();
    wait::until("the keys are swept", Duration::from_secs(120), || {
        (fixture.node.metric("phalanx_expired_keys_swept_total")? > 0.0).then_some(())
    });
    assert_eq!(events_of(&fixture), 21);
}
