//! Unfinished work in fixtures of format 2 or later, which the current binary must finish.
//!
//! It is recorded with the clock at 2010 and left paused, so all timers are overdue, except one set for 2199.

use std::collections::BTreeMap;
use std::time::Duration;

use harness::backup::{balance, ended, resume_effects, state, transfer};
use harness::client::{self, expect_success};
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::wait;
use serde_json::{Value, json};

use super::at;
use super::requests::{get, post};

const SOON: Duration = Duration::from_secs(90);
const SUBSCRIPTION: &str = "/v1/subscriptions/worker";

fn register(http: &mut Client, id: &str, email: &str) {
    let body = json!({"name": id, "email": email}).to_string();
    let request = Request::command("customer", id, "RegisterCustomer", body);
    expect_success(http, &request.key("register"));
}

/// The customer's status, once its claim has an outcome.
fn registration(http: &mut Client, id: &str) -> Value {
    wait::until("a claim has an outcome", SOON, || {
        let status = state(http, "customer", id)?["status"].take();
        (status != "pending").then_some(status)
    })
}

/// Schedules a withdrawal from `saver`, or finds the schedule that exists, and returns its path.
fn schedule(http: &mut Client, year: u32) -> String {
    let target =
        format!("/v1/aggregates/account/saver/commands/Withdraw?at={year}-01-01T00:00:00Z");
    let request = Request::post(&target, r#"{"amount_cents":7}"#).key(&year.to_string());
    let reply = http.send(&request);
    assert_eq!(reply.status, 202, "{}", reply.text());
    reply.header("Location").unwrap().to_owned()
}

/// An accepted and a rejected command with non-expiring idempotency keys.
fn lasting_batch(http: &mut Client) -> Value {
    let withdraw = |key: &str, amount_cents: i64| {
        json!({"aggregate_type": "account", "aggregate_id": "saver", "command": "Withdraw",
            "body": {"amount_cents": amount_cents}, "idempotency_key": key})
    };
    let commands = [withdraw("small", 1), withdraw("large", 5000)];
    let batch = json!({"keys": "lasting", "commands": commands});
    let mut results = post(http, "/v1/commands", &batch)["results"].take();
    // `trace_id` differs for each request.
    let rejection = results[1]["body"].as_object_mut().unwrap();
    rejection.remove("trace_id");
    results
}

/// Pulls at least `count` events, until none is left, and returns their amounts by account. The events of
/// `refused_account` become dead letters.
fn drain(http: &mut Client, count: usize, refused_account: &str) -> Value {
    let mut amounts: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    wait::until("the subscription is drained", SOON, || {
        let batch = post(http, &format!("{SUBSCRIPTION}/pull?wait=100ms"), &json!({}));
        let mut refused = Vec::new();
        for event in batch["events"].as_array().unwrap() {
            let account = event["subject"].as_str().unwrap();
            let amount = event["data"]["amount_cents"].clone();
            amounts.entry(account.to_owned()).or_default().push(amount);
            refused.extend((account == refused_account).then_some(&event["id"]));
        }
        if !batch["ack_token"].is_null() {
            let ack = json!({"ack_token": batch["ack_token"], "refused": refused});
            post(http, &format!("{SUBSCRIPTION}/ack"), &ack);
        }
        let has_all = amounts.values().flatten().count() >= count;
        (has_all && get(http, SUBSCRIPTION)["lag"]["events"] == 0).then_some(())
    });
    json!(amounts)
}

fn parked_effect(http: &mut Client) -> String {
    wait::until("an effect is parked", SOON, || {
        let page = get(http, "/v1/effects?state=parked");
        page["effects"][0]["id"].as_str().map(str::to_owned)
    })
}

/// Records the unfinished work. Never change these steps: the checks must also fit existing fixtures.
pub(super) fn begin(setup: &NodeSetup) {
    let mut node = at(setup, "2010-01-01 00:00:00").start();
    let http = &mut node.client();
    for id in [
        "payer", "payee", "tenant", "landlord", "saver", "acked", "refused",
    ] {
        expect_success(http, &client::open(id));
    }
    for id in ["payer", "tenant", "saver"] {
        expect_success(http, &client::deposit(id, 1000));
    }
    expect_success(http, &transfer("done", "payer", "payee", 1));
    assert_eq!(ended(http, "done").unwrap(), "completed");
    register(http, "owner", "taken@example.com");
    assert_eq!(registration(http, "owner"), "registered");
    lasting_batch(http);
    schedule(http, 2015);
    schedule(http, 2199);
    let rent =
        json!({"from": "tenant", "to": "landlord", "amount_cents": 3, "every_s": 315_360_000});
    let target = "/v1/aggregates/standing_order/rent/commands/StartStandingOrder";
    post(http, target, &rent);

    let subscribe = Request::new("PUT", SUBSCRIPTION).header("Content-Type", "application/json");
    expect_success(http, &subscribe.body(r#"{"publication":"payments"}"#));
    expect_success(http, &client::deposit("acked", 1));
    expect_success(http, &client::deposit("refused", 2));
    drain(http, 2, "refused");
    expect_success(http, &client::deposit("acked", 3));
    expect_success(http, &client::deposit("refused", 4));
    node.stop();

    // The limit parks a transfer after its withdrawal.
    let limited = at(setup, "2010-01-01 01:00:00").set("EFFECTS__MAX_DEPTH", 1);
    let mut node = limited.start();
    let http = &mut node.client();
    expect_success(http, &transfer("parked", "payer", "payee", 20));
    parked_effect(http);
    post(http, "/v1/effects/pause", &json!({}));
    wait::until("effects are paused", SOON, || {
        (get(http, "/v1/effects")["paused"] == true).then_some(())
    });
    expect_success(http, &transfer("pending", "payer", "payee", 300));
    register(http, "first", "free@example.com");
    register(http, "second", "taken@example.com");
    node.stop();
}

/// The responses about the paused work, by path. Changes no data.
pub(super) fn answers(http: &mut Client) -> Value {
    let targets = [
        "/v1/effects".to_owned(),
        format!("{SUBSCRIPTION}/dead-letters"),
        schedule(http, 2015),
        schedule(http, 2199),
    ];
    let mut answers = json!({"/v1/commands": lasting_batch(http)});
    for target in targets {
        answers[&target] = get(http, &target);
    }
    answers
}

/// Asserts that all work resumes and happens exactly once. Cron timers stay pending.
pub(super) fn finish(http: &mut Client, cron_timers: usize) {
    post(http, &format!("{SUBSCRIPTION}/resume"), &json!({}));
    assert_eq!(drain(http, 2, ""), json!({"acked": [3], "a-1": [15000]}));
    let letters = format!("{SUBSCRIPTION}/dead-letters");
    let letter = get(http, &letters)["dead_letters"][0]["id"].take();
    let retry = format!("{letters}/{}/retry", letter.as_str().unwrap());
    post(http, &retry, &json!({}));
    assert_eq!(drain(http, 2, ""), json!({"refused": [2, 4]}));

    assert_eq!(["payer", "payee"].map(|id| balance(http, id)), [979, 1]);
    resume_effects(http);
    let retry = format!("/v1/effects/{}/retry", parked_effect(http));
    post(http, &retry, &json!({}));
    for id in ["parked", "pending", "rent.1"] {
        let status = wait::until("a transfer starts", SOON, || ended(http, id));
        assert_eq!(status, "completed", "{id}");
    }
    assert_eq!(["payer", "payee"].map(|id| balance(http, id)), [679, 321]);

    assert_eq!(registration(http, "first"), "registered");
    assert_eq!(registration(http, "second"), "rejected");
    register(http, "third", "taken@example.com");
    assert_eq!(registration(http, "third"), "rejected");
    let target = "/v1/aggregates/customer/owner/commands/ChangeEmail";
    post(http, target, &json!({"email": "new@example.com"}));

    let (past, future) = (schedule(http, 2015), schedule(http, 2199));
    wait::until("only the future timers are left", SOON, || {
        let idle = json!({"commands": 0, "timers": 2 + cron_timers, "parked": 0, "rejected": 0});
        let is_sent = get(http, &past)["status"] == "done";
        (is_sent && get(http, "/v1/effects")["totals"] == idle).then_some(())
    });
    assert_eq!(get(http, &future)["status"], "pending");
    assert_eq!(balance(http, "saver"), 992);
    let mut ids = (0..).map(|number| format!("next-{number}"));
    wait::until("the owner's change frees the recorded claim", SOON, || {
        let id = ids.next()?;
        register(http, &id, "taken@example.com");
        (registration(http, &id) == "registered").then_some(())
    });
}
