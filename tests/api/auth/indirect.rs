//! Batches, lasting idempotency keys, scheduled commands, effects, exports and subscriptions
//! cannot bypass roles.

use std::fs;

use harness::client::deposit;
use harness::http::{Client, Request};
use harness::wait;
use serde_json::{Value, json};

use super::audit::entries;
use super::{SOON, Secured, block, by, policy};
use crate::cases::assert_problem;

fn item(id: &str, command: &str) -> Value {
    json!({
        "aggregate_type": "account",
        "aggregate_id": id,
        "command": command,
        "body": {"amount_cents": 5},
    })
}

/// Sends a batch, expects 200, and returns the per-item results.
fn batch(secured: &Secured, principal: &str, batch: &Value) -> Vec<Value> {
    let answer = secured.send_once(principal, Request::post("/v1/commands", batch.to_string()));
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()["results"].as_array().unwrap().clone()
}

fn statuses(results: &[Value]) -> Vec<u64> {
    let statuses = results.iter().map(|result| result["status"].as_u64());
    statuses.flatten().collect()
}

/// Who has sent each event of an account.
fn senders(secured: &Secured, id: &str) -> Vec<Value> {
    let events = secured.get("audit", &format!("/v1/aggregates/account/{id}/events"));
    let events = events.json().as_array().unwrap().clone();
    events.iter().map(|event| event["authid"].clone()).collect()
}

#[test]
fn each_item_of_a_batch_needs_its_permission_and_counts_against_the_limit() {
    let secured = Secured::new();
    secured.open("ada", "ada");
    secured.open("bob", "bob");
    let mixed = json!({"commands": [item("bob", "Deposit"), item("ada", "Deposit"), item("ada", "Withdraw")]});
    assert_eq!(statuses(&batch(&secured, "ada", &mixed)), [403, 200, 200]);
    assert_eq!(
        statuses(&batch(&secured, "till-1", &mixed)),
        [200, 200, 403]
    );
    assert_eq!(senders(&secured, "bob"), ["root", "till-1"]);
    let mut hidden = item("0", "RecordAction");
    hidden["aggregate_type"] = "_audit".into();
    assert_eq!(
        statuses(&batch(&secured, "root", &json!({"commands": [hidden]}))),
        [404]
    );

    // A lasting idempotency key also stores rejections, which may reveal the balance.
    for (key, command, amount, status) in [("k", "Deposit", 5, 200), ("r", "Withdraw", 999, 422)] {
        let mut keyed = item("ada", command);
        keyed["idempotency_key"] = key.into();
        keyed["body"]["amount_cents"] = amount.into();
        let lasting = json!({"keys": "lasting", "commands": [keyed]});
        assert_eq!(statuses(&batch(&secured, "ada", &lasting)), [status]);
        assert_eq!(batch(&secured, "ada", &lasting)[0]["replayed"], true);
        let foreign = batch(&secured, "root", &lasting);
        assert_eq!(foreign[0]["body"]["code"], "idempotency-key-reused");
    }

    let many: Vec<Value> = (0..200)
        .map(|n| item(&format!("n-{n}"), "Deposit"))
        .collect();
    let results = statuses(&batch(&secured, "slow-1", &json!({"commands": many})));
    let limited = results.iter().filter(|status| **status == 429).count();
    assert!(limited > 150, "{results:?}");
}

#[test]
fn a_scheduled_command_needs_its_permission_and_belongs_to_its_principal() {
    let secured = Secured::new();
    secured.open("ada", "ada");
    let schedule = |principal, command: &str, when: &str| {
        let target = format!("/v1/aggregates/account/ada/commands/{command}?{when}");
        let request = Request::post(&target, r#"{"amount_cents":5}"#).key(when);
        secured.send(principal, request)
    };
    const LATER: &str = "at=2100-01-01T00:00:00Z";
    assert_problem(&schedule("till-1", "Withdraw", LATER), 403, "forbidden");
    let [pending, done] = [LATER, "delay=1ms"].map(|when| {
        let created = schedule("till-1", "Deposit", when);
        assert_eq!(created.status, 202, "{}", created.text());
        created.header("Location").unwrap().to_owned()
    });
    assert_problem(
        &schedule("till-2", "Deposit", LATER),
        422,
        "idempotency-key-reused",
    );
    wait::until("the command is sent", SOON, || {
        (secured.get("till-1", &done).json()["status"] == "done").then_some(())
    });
    assert_eq!(senders(&secured, "ada"), ["root", "till-1"]);
    for principal in ["till-2", "ada", "*"] {
        for request in [Request::get(&done), Request::new("DELETE", &pending)] {
            let refused = secured.send(principal, request);
            assert_problem(&refused, 404, "schedule-not-found");
            assert!(!refused.text().contains("account"), "{}", refused.text());
            assert_eq!(refused.json().get("permission"), None);
        }
    }
    for request in [Request::get(&done), Request::new("DELETE", &pending)] {
        let refused = secured.send("ops", request);
        assert_problem(&refused, 403, "forbidden");
        assert_eq!(refused.json()["permission"], "command:account/ada/Deposit");
    }
    assert_eq!(secured.get("root", &done).status, 200);
    assert_eq!(schedule("ada", "Withdraw", "delay=30d").status, 202);
    for (principal, query, listed) in [
        ("ops", "", Some(&["ada", "till-1"][..])),
        ("ops", "?principal=ada", Some(&["ada"])),
        ("till-1", "", Some(&["till-1"])),
        ("ada", "?principal=ada", Some(&["ada"])),
        ("till-2", "?aggregate_id=ada", Some(&[])),
        ("till-2", "?principal=till-1", None),
        ("audit", "", None),
    ] {
        let page = secured.get(principal, &format!("/v1/scheduled{query}"));
        let Some(listed) = listed else {
            assert_problem(&page, 403, "forbidden");
            continue;
        };
        let schedules = page.json()["schedules"].as_array().unwrap().clone();
        let principals: Vec<Value> = schedules.iter().map(|it| it["principal"].clone()).collect();
        assert_eq!(principals, listed, "{principal}{query}");
    }
    let reject = |principal| {
        secured.send(
            principal,
            Request::new("POST", "/v1/effects/a:b:1:0/reject"),
        )
    };
    assert_problem(&reject("till-1"), 403, "forbidden");
    assert_problem(&reject("ops"), 404, "effect-not-found");
    assert_eq!(
        secured
            .send("till-1", Request::new("DELETE", &pending))
            .status,
        200
    );
}

#[test]
fn effects_and_exports_need_the_permission_for_what_they_show() {
    let secured = Secured::new();
    secured.open("ada", "ada");
    let principals = ["ada", "till-1", "audit", "ops"];
    for (request, allowed) in [
        (Request::get("/v1/aggregates/account/ada/effects"), "audit"),
        (Request::get("/v1/aggregates/transfer/t/effects"), ""),
        (Request::get("/v1/effects"), "ops"),
        (Request::new("POST", "/v1/effects/pause"), "ops"),
        (Request::get("/v1/export?aggregate_type=account"), "audit"),
        (Request::get("/v1/export?aggregate_type=%20"), ""),
        (Request::get("/v1/export"), ""),
    ] {
        for principal in principals {
            let status = secured.send(principal, request.clone()).status;
            let expected = if principal == allowed { 200 } else { 403 };
            assert_eq!(status, expected, "{principal}: {request:?}");
        }
    }
    assert_eq!(entries(&secured, 1)[0]["path"], "/v1/effects/pause");
    let hidden = secured.get("root", "/v1/aggregates/_audit/0/events");
    assert_problem(&hidden, 404, "unknown-aggregate-type");
}

#[test]
fn a_consumer_pulls_only_its_subscription_and_only_while_its_token_is_valid() {
    let secured = Secured::new();
    secured.open("ada", "ada");
    let definition = r#"{"publication":"payments","start":"start"}"#;
    let put = |name: &str| {
        let request = Request::new("PUT", &format!("/v1/subscriptions/{name}"));
        request
            .header("Content-Type", "application/json")
            .body(definition)
    };
    let post = |rest: &str| Request::new("POST", &format!("/v1/subscriptions/{rest}"));
    for name in ["billing", "other"] {
        assert_eq!(secured.send("ops", put(name)).status, 201);
    }
    for (principal, request) in [
        ("billing", put("billing")),
        ("billing", post("other/pull")),
        ("billing", post("other/ack")),
        ("billing", post("other/extend")),
        ("billing", post("billing/dead-letters/skip")),
        ("billing", post("billing/seek")),
        (
            "billing",
            Request::get("/v1/subscriptions/billing/dead-letters"),
        ),
        ("ops", post("billing/pull")),
    ] {
        assert_problem(&secured.send(principal, request), 403, "forbidden");
    }
    assert_eq!(secured.send("till-1", deposit("ada", 5)).status, 200);
    let token = wait::until("an event is pulled", SOON, || {
        let pulled = secured.send("billing", post("billing/pull?wait=5s")).json();
        pulled["ack_token"].as_str().map(str::to_owned)
    });
    let ack = json!({"ack_token": token}).to_string();
    let extend = Request::post("/v1/subscriptions/billing/extend", ack.clone());
    assert_eq!(secured.send("billing", extend).status, 200);
    let ack = Request::post("/v1/subscriptions/billing/ack", ack);
    assert_eq!(secured.send("billing", ack).status, 200);
    let trail = entries(&secured, 2);
    assert_eq!(trail.len(), 2, "{trail:?}");
    assert_eq!(trail[0]["body"]["publication"], "payments");

    std::thread::scope(|scope| {
        let mut http = Client::new(secured.node.address).patient_for(SOON);
        let waiting =
            scope.spawn(move || http.send_once(&by("billing", post("billing/pull?wait=30s"))));
        fs::write(
            &secured.policy,
            policy().replace(&block("billing", "consumer"), ""),
        )
        .unwrap();
        wait::until("the token is revoked", SOON, || {
            (secured.get("billing", "/v1/whoami").status == 401).then_some(())
        });
        assert_eq!(secured.send("till-1", deposit("ada", 7)).status, 200);
        assert_problem(&waiting.join().unwrap(), 401, "unauthenticated");
    });
}
