//! The samples `transfer`, `standing_order` and `customer`, over HTTP.

use std::process::Command;
use std::time::Duration;

use harness::client;
use harness::http::Request;
use harness::wait;
use serde_json::{Value, json};

use super::{SOON, balance, bank, command, get, post, state, wait_until_nothing_is_pending};
use crate::cases::{Fixture, assert_problem};

fn transfer(id: &str, query: &str, to: &str, amount_cents: i64) -> Request {
    let body = json!({"from": "a", "to": to, "amount_cents": amount_cents});
    command("transfer", id, &format!("StartTransfer{query}"), &body)
}

fn settled(fixture: &Fixture, request: &Request) {
    let reply = fixture.send(request);
    assert_eq!(reply.json()["settled"], true, "{}", reply.text());
}

#[test]
fn a_transfer_completes_fails_or_is_refunded() {
    let fixture = bank();
    for (id, to, amount, status, reason) in [
        ("paid", "b", 30, "completed", Value::Null),
        ("too-much", "b", 500, "failed", json!("insufficient-funds")),
        ("nobody", "c", 20, "refunded", json!("account-not-open")),
    ] {
        settled(&fixture, &transfer(id, "?wait=9s", to, amount));
        let expected = json!({"from": "a", "to": to, "amount_cents": amount, "status": status, "reason": reason});
        assert_eq!(state(&fixture, "transfer", id), expected);
        let position = get(&fixture, &format!("/v1/aggregates/transfer/{id}"))["position"].take();
        let position = position.as_str().unwrap();
        let row = get(
            &fixture,
            &format!("/v1/views/transfers/{id}?after={position}&wait=9s"),
        );
        assert!(row.to_string().contains(status), "{row}");
    }
    assert_eq!([balance(&fixture, "a"), balance(&fixture, "b")], [70, 30]);
    // Storing the rejection does not create the account.
    let missing = fixture.send(&client::fresh("c"));
    assert_problem(&missing, 404, "aggregate-not-found");
}

#[test]
fn caused_events_name_their_cause_and_who_began_it() {
    let fixture = Fixture::with(|setup| setup.set("HTTP__PRINCIPAL_HEADER", "X-User"));
    for request in [
        client::open("a"),
        client::open("b"),
        client::deposit("a", 9),
    ] {
        client::expect_success(&mut fixture.node.client(), &request);
    }
    settled(
        &fixture,
        &transfer("t", "?wait=9s", "b", 5)
            .key("pay-1")
            .header("X-User", "till-1"),
    );
    let events = |stream: &str| get(&fixture, &format!("/v1/aggregates/{stream}/events"));
    for (stream, at, cause) in [
        ("account/a", 2, "transfer/t/1"),
        ("transfer/t", 1, "account/a/3"),
        ("account/b", 1, "transfer/t/2"),
        ("transfer/t", 2, "account/b/2"),
    ] {
        let event = &events(stream)[at];
        let seen = [
            &event["causationid"],
            &event["correlationid"],
            &event["authid"],
        ];
        assert_eq!(seen, [cause, "pay-1", "till-1"], "{event}");
    }
}

#[test]
fn commands_for_effects_are_neither_described_nor_reachable() {
    let fixture = bank();
    let step = json!({"aggregate_type": "transfer", "aggregate_id": "t", "command": "ConfirmStep"});
    for name in ["ConfirmStep", "ConfirmStep?delay=1s"] {
        let response = fixture.send(&command("transfer", "t", name, &json!({})));
        assert_problem(&response, 404, "unknown-command");
    }
    let batch = json!({"keys": "lasting", "commands": [step]}).to_string();
    assert_eq!(
        fixture.send(&Request::post("/v1/commands", batch)).json()["results"][0]["status"],
        404
    );
    let in_list = |item: Value| {
        let list = crate::transactions::list("", &[item]);
        fixture.node.client().send(&list)
    };
    assert_problem(&in_list(step), 404, "unknown-command");
    for hidden in ["_call", "_claim", "_schedule", "_effects"] {
        let response = fixture.send(&command(hidden, "x", "Cancel", &json!({})));
        assert_problem(&response, 404, "unknown-aggregate-type");
        let condition = json!({"aggregate_type": hidden, "aggregate_id": "x", "if_match": 0});
        assert_problem(&in_list(condition), 404, "unknown-aggregate-type");
    }
    for page in ["/v1/types", "/openapi.json"] {
        assert!(!get(&fixture, page).to_string().contains("ConfirmStep"));
    }
}

#[test]
fn paused_effects_wait_across_a_kill_and_history_fires_nothing() {
    let mut fixture = bank();
    post(&fixture, "/v1/effects/pause");
    for id in ["t1", "t2", "t3"] {
        let reply = fixture.send(&transfer(id, "?wait=50ms", "b", 10));
        assert_eq!(
            (reply.status, &reply.json()["settled"]),
            (201, &json!(false))
        );
    }
    assert_eq!(
        fixture
            .send(&transfer("dry", "?dry_run=true", "b", 10))
            .status,
        200
    );
    fixture.kill_and_restart();
    let own = get(&fixture, "/v1/aggregates/transfer/t1/effects");
    let effect = &own["effects"][0];
    assert_eq!(
        [&effect["id"], &effect["target"], &effect["command"]],
        ["transfer:t1:1:0", "account/a", "Withdraw"]
    );
    let (mut ids, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = get(
            &fixture,
            &format!("/v1/effects?state=pending&limit=1{cursor}"),
        );
        assert_eq!(
            (&page["paused"], &page["totals"]["commands"]),
            (&json!(true), &json!(3))
        );
        ids.extend(
            page["effects"]
                .as_array()
                .unwrap()
                .iter()
                .map(|e| e["source"].to_string()),
        );
        match page["next_cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => break,
        }
    }
    ids.sort();
    assert_eq!(
        ids,
        ["\"transfer/t1\"", "\"transfer/t2\"", "\"transfer/t3\""]
    );
    let refused = fixture.send(&Request::post("/v1/effects/transfer:t1:1:0/discard", ""));
    assert_problem(&refused, 409, "effect-not-parked");
    assert_eq!(balance(&fixture, "a"), 100);

    let url = format!("http://{}", fixture.setup.address);
    let cli = |arguments: &[&str]| {
        let mut command = Command::new(harness::node::binary());
        let output = command
            .arg("effects")
            .args(arguments)
            .args(["--url", &url])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let listed = cli(&["list"]);
    assert!(
        listed.contains("delivery is paused") && listed.contains("transfer:t2:1:0"),
        "{listed}"
    );
    cli(&["resume"]);
    wait::until("the transfers complete", SOON, || {
        (balance(&fixture, "b") == 30).then_some(())
    });
    wait_until_nothing_is_pending(&fixture);

    fixture.kill_and_restart();
    let rebuild = fixture.send(&Request::post("/v1/projections/transfers/rebuild", ""));
    assert!(rebuild.status < 300, "{}", rebuild.text());
    wait::until("the rebuild ends", SOON, || {
        let status = get(&fixture, "/v1/projections/transfers");
        status["rebuild"].is_null().then_some(())
    });
    let event = json!({"after_sequence": 1, "type": "TransferDebited", "data": {}});
    let what_if = json!({"insert": [event]}).to_string();
    assert_eq!(
        fixture
            .send(&Request::post(
                "/v1/aggregates/transfer/t1/what-if",
                what_if
            ))
            .status,
        200
    );
    wait_until_nothing_is_pending(&fixture);
    assert_eq!([balance(&fixture, "a"), balance(&fixture, "b")], [70, 30]);
}

#[test]
fn a_standing_order_makes_up_for_an_outage_and_stops() {
    let mut fixture = bank();
    let body = json!({"from": "a", "to": "b", "amount_cents": 1, "every_s": 1});
    let start = command("standing_order", "rent", "StartStandingOrder", &body);
    client::expect_success(&mut fixture.node.client(), &start);
    fixture.node.kill();
    wait::let_pass(Duration::from_millis(3100));
    fixture.node = fixture.setup.start();
    let payments = || {
        state(&fixture, "standing_order", "rent")["payments"]
            .as_u64()
            .unwrap()
    };
    wait::until("three payments", SOON, || (payments() >= 3).then_some(()));
    let stop = command("standing_order", "rent", "StopStandingOrder", &json!({}));
    client::expect_success(&mut fixture.node.client(), &stop);
    let count = payments();
    wait::until("every payment arrives", SOON, || {
        (balance(&fixture, "b") == count).then_some(())
    });
    wait_until_nothing_is_pending(&fixture);
    assert_eq!(payments(), count);
    assert_eq!(state(&fixture, "transfer", "rent.3")["status"], "completed");
    let events = get(&fixture, "/v1/aggregates/standing_order/rent/events");
    let time = |value: &Value| value.as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
    for number in 1..=3_u8 {
        let due = time(&events[0]["time"]) + Duration::from_secs(number.into());
        let event = &events[usize::from(number)];
        assert_eq!(time(&event["data"]["due"]), due);
        assert!(time(&event["time"]) >= due, "{event}");
    }
}

#[test]
fn a_refused_change_keeps_the_old_address_and_a_successful_one_frees_it() {
    let fixture = Fixture::new();
    let send = |id: &str, name: &str, body: Value| {
        settled(
            &fixture,
            &command("customer", id, &format!("{name}?wait=9s"), &body),
        );
        let state = state(&fixture, "customer", id);
        format!(
            "{} {}",
            state["status"].as_str().unwrap(),
            state["email"].as_str().unwrap()
        )
    };
    let register =
        |id, email: &str| send(id, "RegisterCustomer", json!({"name": "n", "email": email}));
    let change = |id, email: &str| send(id, "ChangeEmail", json!({"email": email}));
    assert_eq!(
        register("1", "Ada+x@example.com"),
        "registered Ada+x@example.com"
    );
    assert_eq!(
        register("2", "ada+X@EXAMPLE.com "),
        "rejected ada+X@EXAMPLE.com"
    );
    assert_eq!(
        register("2", "two@example.com"),
        "registered two@example.com"
    );
    assert_eq!(
        change("1", "TWO@example.com"),
        "registered Ada+x@example.com"
    );
    assert_eq!(
        change("1", "ada+x@example.com"),
        "registered ada+x@example.com"
    );
    assert_eq!(
        register("3", "ada+x@example.com"),
        "rejected ada+x@example.com"
    );
    assert_eq!(change("1", "one@example.com"), "registered one@example.com");
    assert_eq!(
        register("3", "ada+x@example.com"),
        "registered ada+x@example.com"
    );
    let expected = json!({"name": "n", "email": "one@example.com", "status": "registered"});
    assert_eq!(state(&fixture, "customer", "1"), expected);
}

#[test]
fn the_benchmark_runs_all_its_phases() {
    let fixture = Fixture::new();
    let output = Command::new(harness::node::binary())
        .args([
            "bench",
            &format!("http://{}", fixture.setup.address),
            "--effects",
            "--json",
        ])
        .args([
            "--idle-timers",
            "200",
            "--aggregates",
            "200",
            "--clients",
            "4",
        ])
        .args(["--duration", "300ms", "--warmup", "0s"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(
        report["transfers_per_second"].as_f64() > Some(0.0),
        "{report}"
    );
    assert_eq!(get(&fixture, "/v1/effects")["totals"]["timers"], 200);
}
