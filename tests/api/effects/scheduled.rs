//! Commands with `?at=` and `?delay=`.

use harness::http::Request;
use harness::wait;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{SOON, balance, bank, command, get, wait_until_nothing_is_pending};
use crate::cases::{Fixture, assert_problem};

fn withdraw(query: &str, amount_cents: i64) -> Request {
    command(
        "account",
        "a",
        &format!("Withdraw?{query}"),
        &json!({"amount_cents": amount_cents}),
    )
}

/// Returns the schedule's path.
fn schedule(fixture: &Fixture, request: &Request) -> String {
    let reply = fixture.send(request);
    assert_eq!(reply.status, 202, "{}", reply.text());
    let path = format!(
        "/v1/scheduled/{}",
        reply.json()["schedule_id"].as_str().unwrap()
    );
    assert_eq!(reply.header("Location"), Some(&*path));
    path
}

fn ended(fixture: &Fixture, path: &str) -> Value {
    wait::until("the command is sent", SOON, || {
        Some(get(fixture, path)).filter(|schedule| schedule["status"] != "pending")
    })
}

#[test]
fn a_command_is_sent_once_and_not_early_across_a_kill() {
    let mut fixture = bank();
    let request = withdraw("delay=1500ms", 30).key("rent");
    let first = fixture.send(&request);
    fixture.kill_and_restart();
    let again = fixture.send(&withdraw("delay=1500ms", 30).key("\"rent\""));
    assert_eq!((again.status, again.text()), (202, first.text()));
    assert_eq!(again.header("Idempotent-Replay"), Some("true"));
    let other = fixture.send(&withdraw("delay=1500ms", 31).key("rent"));
    assert_problem(&other, 422, "idempotency-key-reused");

    let path = schedule(&fixture, &request);
    let done = ended(&fixture, &path);
    assert_eq!(done["status"], "done");
    assert_eq!(
        done["reply"]["events"],
        json!([{"type": "MoneyWithdrawn", "sequence_number": 3}])
    );
    let time = |value: &Value| value.as_str().unwrap().parse::<Timestamp>().unwrap();
    let events = get(&fixture, "/v1/aggregates/account/a/events");
    assert!(time(&events[2]["time"]) >= time(&first.json()["due"]));
    assert_problem(
        &fixture.send(&Request::new("DELETE", &path)),
        409,
        "schedule-not-pending",
    );
    assert_eq!(balance(&fixture, "a"), 70);
}

#[test]
fn rejections_and_conditions_count_when_the_command_is_sent() {
    let fixture = bank();
    let past = "at=2020-01-01T01:00:00+01:00";
    let rejected = ended(&fixture, &schedule(&fixture, &withdraw(past, 500)));
    assert_eq!(rejected["status"], "rejected");
    assert_eq!(rejected["due"], "2020-01-01T00:00:00Z");
    assert_eq!(rejected["reply"]["rejection"], "insufficient-funds");
    assert_eq!(rejected["reply"]["balance_cents"], 100);
    let stale = withdraw("delay=0", 1).header("If-Match", "\"1\"");
    assert_eq!(
        ended(&fixture, &schedule(&fixture, &stale))["reply"]["status"],
        412
    );
    let marked = withdraw("delay=0s", 0).body("\u{feff}{\"amount_cents\": 5.0}\r\n");
    assert_eq!(
        ended(&fixture, &schedule(&fixture, &marked))["status"],
        "done"
    );
    assert_eq!(balance(&fixture, "a"), 95);
}

#[test]
fn a_cancelled_command_leaves_no_timer() {
    let fixture = bank();
    let path = schedule(&fixture, &withdraw("delay=30d", 30));
    assert_eq!(get(&fixture, &path)["status"], "pending");
    assert_eq!(get(&fixture, "/v1/effects")["totals"]["timers"], 1);
    let cancel = Request::new("DELETE", &path);
    assert_eq!(fixture.send(&cancel).json()["status"], "cancelled");
    assert_problem(&fixture.send(&cancel), 409, "schedule-not-pending");
    assert_eq!(get(&fixture, &path)["status"], "cancelled");
    assert_eq!(get(&fixture, "/v1/effects")["totals"]["timers"], 0);
}

#[test]
fn bad_input_names_its_cause_and_stores_nothing() {
    let fixture = bank();
    for (query, parameter) in [
        ("at=tomorrow", "at"),
        ("at=2030-01-01", "at"),
        ("at=9999-01-01T00:00:00Z", "at"),
        ("delay=-1s", "delay"),
        ("delay=10", "delay"),
        ("delay=99999999999999999999d", "delay"),
        ("delay=1s&at=2030-01-01T00:00:00Z", "delay"),
        ("delay=1s&dry_run=true", "dry_run"),
        ("delay=1s&wait=1s", "wait"),
        ("wait=soon", "wait"),
    ] {
        let response = fixture.send(&withdraw(query, 1));
        assert_problem(&response, 400, "invalid-query");
        assert_eq!(response.json()["parameter"], parameter, "{query}");
    }
    let malformed = fixture.send(&withdraw("delay=1s", 1).body(r#"{"amount":1}"#));
    assert_problem(&malformed, 400, "malformed-body");
    for id in ["nothing", "a%20b"] {
        let missing = fixture.send(&Request::get(&format!("/v1/scheduled/{id}")));
        assert_problem(&missing, 404, "schedule-not-found");
        let missing = fixture.send(&Request::post(&format!("/v1/effects/{id}/retry"), ""));
        assert_problem(&missing, 404, "effect-not-found");
    }
    for query in ["state=all", "cursor=x", "cursor=99.AA", "limit=0"] {
        let response = fixture.send(&Request::get(&format!("/v1/effects?{query}")));
        assert_problem(&response, 400, "invalid-query");
    }
    wait_until_nothing_is_pending(&fixture);
    assert_eq!(balance(&fixture, "a"), 100);
}
