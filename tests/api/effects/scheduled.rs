//! Commands with `?at=` and `?delay=`.

use std::time::Duration;

use harness::http::Request;
use harness::{client, wait};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{
    SOON, balance, bank, command, effects_cli, get, in_parallel, post,
    wait_until_nothing_is_pending,
};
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
fn the_retry_of_a_cancelled_schedule_says_so() {
    let fixture = bank();
    let request = withdraw("delay=30d", 30).key("rent");
    let path = schedule(&fixture, &request);
    let mut expected = fixture.send(&request).json();
    assert_eq!(expected.get("status"), None);
    assert_eq!(fixture.send(&Request::new("DELETE", &path)).status, 200);
    expected["status"] = "cancelled".into();
    let again = fixture.send(&request);
    assert_eq!((again.status, again.json()), (202, expected));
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

fn at(account: &str, name: &str, time: Timestamp, amount_cents: i64) -> Request {
    let body = json!({"amount_cents": amount_cents});
    command("account", account, &format!("{name}?at={time}"), &body)
}

fn amounts(fixture: &Fixture, account: &str) -> Vec<i64> {
    let history = client::history(&mut fixture.node.client(), account).expect("a history");
    history.iter().skip(1).map(|entry| entry.amount).collect()
}

#[test]
fn commands_that_fall_due_in_an_outage_run_in_due_order() {
    let mut fixture = bank();
    // Paused, so that a slow machine sends none before all are scheduled.
    post(&fixture, "/v1/effects/pause");
    let first = Timestamp::now() + Duration::from_secs(2);
    let last = first + Duration::from_millis(100);
    let mut withdrawals = Vec::new();
    for account in (0..20).map(|n| n.to_string()) {
        client::expect_success(&mut fixture.node.client(), &client::open(&account));
        withdrawals.push(schedule(&fixture, &at(&account, "Withdraw", last, 5)));
        schedule(&fixture, &at(&account, "Deposit", first, 5).key("k"));
    }
    fixture.node.kill();
    wait::until("all are due", SOON, || {
        (Timestamp::now() > last).then_some(())
    });
    fixture.node = fixture.setup.start();
    post(&fixture, "/v1/effects/resume");
    for path in withdrawals {
        assert_eq!(ended(&fixture, &path)["status"], "done");
    }
}

#[test]
fn more_than_a_page_of_commands_for_past_times_run_in_due_order() {
    let fixture = bank();
    post(&fixture, "/v1/effects/pause");
    let mut expected = Vec::new();
    for n in 1..=300 {
        let second = 1000 - n / 2;
        let time = Timestamp::from_second(second).unwrap();
        schedule(&fixture, &at("b", "Deposit", time, n));
        expected.push((second, n));
    }
    post(&fixture, "/v1/effects/resume");
    wait_until_nothing_is_pending(&fixture);
    expected.sort_unstable();
    let expected: Vec<i64> = expected.into_iter().map(|(_, n)| n).collect();
    assert_eq!(amounts(&fixture, "b"), expected);
}

#[test]
fn a_key_is_either_plain_or_scheduled() {
    let mut fixture = bank();
    let (plain, later) = (withdraw("dry_run=false", 10), withdraw("delay=0", 10));
    assert_eq!(fixture.send(&plain.clone().key("plain")).status, 200);
    let done = schedule(&fixture, &later.clone().key("done"));
    assert_eq!(ended(&fixture, &done)["status"], "done");
    schedule(&fixture, &withdraw("delay=30d", 10).key("pending"));
    let open = |query: &str| {
        let body = json!({"owner": "o", "currency": "EUR"});
        command("account", "new", &format!("OpenAccount{query}"), &body).key("open")
    };
    schedule(&fixture, &open("?delay=30d"));
    for _ in 0..2 {
        for request in [
            later.clone().key("plain"),
            later.clone().key("\"plain\""),
            plain.clone().key("done"),
            plain.clone().key("pending"),
            plain.clone().key("\"pending\""),
            open(""),
        ] {
            assert_problem(&fixture.send(&request), 422, "idempotency-key-reused");
        }
        let item = json!({
            "aggregate_type": "account", "aggregate_id": "a", "command": "Withdraw",
            "body": {"amount_cents": 10}, "idempotency_key": "pending",
        });
        let batch = json!({"keys": "lasting", "commands": [item]}).to_string();
        let results = fixture.send(&Request::post("/v1/commands", batch)).json();
        assert_eq!(
            results["results"][0]["body"]["code"],
            "idempotency-key-reused"
        );
        assert_eq!(schedule(&fixture, &later.clone().key("done")), done);
        fixture.kill_and_restart();
    }
    assert_eq!(balance(&fixture, "a"), 80);
}

#[test]
fn a_key_that_is_sent_plain_and_scheduled_at_once_pays_once() {
    let fixture = bank();
    for n in 0..30 {
        let mut queries = ["delay=0", "dry_run=false", "delay=0", "dry_run=false"];
        queries.rotate_left(n % 2);
        let requests = queries.map(|query| withdraw(query, 1).key(&n.to_string()));
        let mut statuses: Vec<_> = in_parallel(&fixture, requests)
            .iter()
            .map(|it| it.status)
            .collect();
        statuses.sort_unstable();
        assert!(
            [[200, 200, 422, 422], [202, 202, 422, 422]]
                .iter()
                .any(|it| statuses == it),
            "{statuses:?}"
        );
    }
    wait_until_nothing_is_pending(&fixture);
    assert_eq!(balance(&fixture, "a"), 70);
}

#[test]
fn the_list_has_every_pending_schedule_by_due_time() {
    let fixture = bank();
    let rent = json!({"from": "a", "to": "b", "amount_cents": 1, "every_s": 3600});
    fixture.send(&command(
        "standing_order",
        "rent",
        "StartStandingOrder",
        &rent,
    ));
    ended(&fixture, &schedule(&fixture, &withdraw("delay=0", 1)));
    let cancelled = schedule(&fixture, &withdraw("delay=1h", 1));
    fixture.send(&Request::new("DELETE", &cancelled));
    // Pairs are due at the same time.
    let mut expected = Vec::new();
    for n in (0..22).rev() {
        let (account, due) = (
            (n % 7).to_string(),
            Timestamp::from_second(4_000_000_000 + n / 2).unwrap(),
        );
        let path = schedule(&fixture, &at(&account, "Deposit", due, 1));
        expected.push(json!({
            "schedule_id": path.rsplit('/').next(), "status": "pending", "due": due, "principal": null,
            "parked": false, "body": {"amount_cents": 1},
            "aggregate_type": "account", "aggregate_id": account, "command": "Deposit",
        }));
    }
    let list = |query: &str| {
        let (mut all, mut cursor) = (Vec::new(), String::new());
        loop {
            let page = get(&fixture, &format!("/v1/scheduled?{query}{cursor}"));
            all.extend(page["schedules"].as_array().unwrap().iter().cloned());
            match page["next_cursor"].as_str() {
                Some(next) => cursor = format!("&cursor={next}"),
                None => return all,
            }
        }
    };
    let all = list("limit=1000");
    assert!(
        all.len() == 22 && expected.iter().all(|it| all.contains(it)),
        "{all:#?}"
    );
    assert!(all.is_sorted_by_key(|it| it["due"].as_str()));
    for limit in [1, 3, 22] {
        assert_eq!(list(&format!("limit={limit}")), all);
    }
    let of_3: Vec<Value> = all
        .iter()
        .filter(|it| it["aggregate_id"] == "3")
        .cloned()
        .collect();
    assert_eq!(list("aggregate_type=account&aggregate_id=3&limit=2"), of_3);
    assert_eq!(list("aggregate_id=3&principal="), of_3);
    assert!(list("aggregate_type=order").is_empty() && list("principal=ada").is_empty());
    for query in [
        "aggregate_type=_schedule",
        "aggregate_id=a%20b",
        "cursor=x",
        "limit=0",
        "state=done",
    ] {
        let response = fixture.send(&Request::get(&format!("/v1/scheduled?{query}")));
        assert_problem(&response, 400, "invalid-query");
    }

    let shown = effects_cli(
        &fixture,
        &[
            "scheduled",
            "--type",
            "account",
            "--id",
            "3",
            "--limit",
            "2",
        ],
    )
    .ok();
    let rows: Vec<&str> = shown.lines().collect();
    assert!(
        rows[1].starts_with(of_3[0]["schedule_id"].as_str().unwrap()),
        "{shown}"
    );
    assert!(
        rows[2].contains("account/3  Deposit") && rows[3].starts_with("more with --cursor"),
        "{shown}"
    );
    assert_eq!(
        effects_cli(&fixture, &["scheduled", "--principal", "ada"]).ok(),
        "nothing is scheduled\n"
    );
}
