//! The `outcome` of a command that is sent with `?wait=`.

use std::time::{Duration, Instant};

use harness::http::Request;
use harness::{client, wait};
use serde_json::{Value, json};

use super::{SOON, balance, bank, command, get, in_parallel, post};
use crate::cases::Fixture;

fn transfer(id: &str, query: &str, to: &str, amount_cents: i64) -> Request {
    let body = json!({"from": "a", "to": to, "amount_cents": amount_cents});
    command("transfer", id, &format!("StartTransfer?{query}"), &body)
}

/// Sends `request`, asserts `settled`, and returns the `outcome`.
fn outcome(fixture: &Fixture, request: &Request) -> Value {
    let mut reply = fixture.send(request).json();
    assert_eq!(reply["settled"], true, "{reply}");
    reply["outcome"].take()
}

fn event_types(outcome: &Value) -> Vec<&str> {
    let events = outcome["events"].as_array().expect("an outcome").iter();
    events.map(|it| it["type"].as_str().unwrap()).collect()
}

#[test]
fn an_outcome_has_the_addressed_aggregates_events_and_every_steps_rejection() {
    let fixture = bank();
    let refunded = ["TransferDebited", "RefundStarted", "TransferRefunded"];
    for (id, to, amount, events, rejections) in [
        (
            "paid",
            "b",
            30,
            &["TransferDebited", "TransferCompleted"][..],
            json!([]),
        ),
        (
            "too-much",
            "b",
            500,
            &["TransferFailed"],
            json!(["insufficient-funds"]),
        ),
        ("nobody", "c", 20, &refunded, json!(["account-not-open"])),
    ] {
        let request = transfer(id, "wait=9s", to, amount).key("k");
        let first = outcome(&fixture, &request);
        assert_eq!(event_types(&first), events, "{id}");
        assert_eq!(first["sequence_number"], events.len() + 1, "{id}");
        assert_eq!(first["rejections"], rejections, "{id}");
        assert_eq!(outcome(&fixture, &request), first, "a replay of {id}");
    }
    let deposit = command(
        "account",
        "a",
        "Deposit?wait=1s",
        &json!({"amount_cents": 1}),
    );
    let reply = fixture.send(&deposit).json();
    let plain = json!({
        "sequence_number": reply["sequence_number"], "events": [], "rejections": [], "after": reply["position"],
    });
    assert_eq!(reply["outcome"], plain);
}

#[test]
fn of_thirty_who_ask_for_five_shares_each_is_told_whether_it_got_one() {
    let fixture = bank();
    let asked = (0..30).map(|n| transfer(&n.to_string(), "wait=9s", "b", 20));
    let mut told: Vec<String> = in_parallel(&fixture, asked)
        .iter()
        .map(|reply| reply.json()["outcome"]["rejections"].to_string())
        .collect();
    told.sort();
    assert_eq!(told[..25], [r#"["insufficient-funds"]"#; 25]);
    assert_eq!(told[25..], ["[]"; 5]);
    assert_eq!(balance(&fixture, "b"), 100);
}

#[test]
fn a_taken_address_is_told_from_a_free_one_and_after_covers_the_view() {
    let fixture = Fixture::new();
    for n in 0..100 {
        let body = json!({"name": "n", "email": format!("{}@example.com", n / 2)});
        let request = command(
            "customer",
            &n.to_string(),
            "RegisterCustomer?wait=9s",
            &body,
        );
        let outcome = outcome(&fixture, &request);
        let (status, rejections) = match n % 2 {
            0 => ("registered", json!([])),
            _ => ("rejected", json!(["value-taken"])),
        };
        assert_eq!(outcome["rejections"], rejections);
        let after = outcome["after"].as_str().unwrap();
        let row = get(
            &fixture,
            &format!("/v1/views/customers/{n}?after={after}&wait=9s"),
        );
        assert!(row.to_string().contains(status), "{row}");
    }
}

#[test]
fn after_has_the_last_position_of_every_step() {
    let fixture = bank();
    for n in 0..8 {
        let (id, to) = (format!("t-{n}"), format!("to-{n}"));
        client::expect_success(&mut fixture.node.client(), &client::open(&to));
        let outcome = outcome(&fixture, &transfer(&id, "wait=9s", &to, 1));
        let mut last = std::collections::BTreeMap::new();
        for name in [
            "account/a".to_owned(),
            format!("account/{to}"),
            format!("transfer/{id}"),
        ] {
            let position = get(&fixture, &format!("/v1/aggregates/{name}"))["position"].take();
            let (shard, number) = position.as_str().unwrap().split_once(':').unwrap();
            let last: &mut u64 = last.entry(shard.to_owned()).or_default();
            *last = number.parse::<u64>().unwrap().max(*last);
        }
        let expected = last
            .iter()
            .map(|(shard, number)| format!("{shard}:{number}"));
        assert_eq!(outcome["after"], expected.collect::<Vec<_>>().join(","));
    }
}

#[test]
fn there_is_no_outcome_of_what_has_not_run() {
    let fixture = bank();
    let dry = fixture.send(&transfer("t", "wait=1s&dry_run=true", "b", 500));
    assert_eq!(dry.json()["settled"], true);
    assert_eq!(dry.json().get("outcome"), None);
    post(&fixture, "/v1/effects/pause");
    let held = fixture.send(&transfer("t", "wait=20ms", "b", 5));
    assert_eq!(held.json()["settled"], false);
    assert_eq!(held.json().get("outcome"), None);
}

#[test]
fn the_steps_of_a_settled_saga_are_read_without_a_barrier() {
    let fixture = bank();
    let request = transfer("t", "wait=9s", "b", 30).key("k");
    let first = outcome(&fixture, &request);
    let gated = || fixture.node.metric("phalanx_read_gate_answers_sum");
    let before = gated().expect("the transfer's guard has read states");
    for _ in 0..20 {
        assert_eq!(outcome(&fixture, &request), first);
    }
    // One read barrier per saga step would add 100.
    let passed = gated().unwrap() - before;
    assert!(passed < 20.0, "{passed} answers passed the read gate");
}

#[test]
fn a_request_that_waits_through_a_pause_is_answered_when_its_saga_is_settled() {
    let fixture = bank();
    post(&fixture, "/v1/effects/pause");
    let mut http = fixture.node.client();
    let began = Instant::now();
    let waiting = std::thread::spawn(move || http.send_once(&transfer("t", "wait=9s", "b", 30)));
    wait::until("the withdrawal is pending", SOON, || {
        (get(&fixture, "/v1/effects")["effects"] != json!([])).then_some(())
    });
    post(&fixture, "/v1/effects/resume");
    let reply = waiting.join().unwrap().json();
    // A missed wake-up would also report `settled`, but only after the full wait.
    assert!(began.elapsed() < Duration::from_secs(9), "{reply}");
    assert_eq!(reply["settled"], true, "{reply}");
    assert_eq!(get(&fixture, "/v1/effects")["effects"], json!([]));
}
