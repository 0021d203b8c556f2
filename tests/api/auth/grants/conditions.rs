//! Conditions on a command's body hold however the command is spelt and sent.

use std::fs;

use harness::client::{deposit, fresh};
use harness::http::Request;
use harness::wait;
use serde_json::{Value, json};

use super::super::{SOON, Secured, block};
use super::{example, payment, start, start_transfer, with_root};
use crate::cases::assert_problem;

const PAYER: &str = r#"
[roles.payer]
allow = ["command:transfer/*/StartTransfer?from={subject}"]
"#;

/// The accounts of `ada` and `bob` with 100 cents each.
fn open_accounts(secured: &Secured) {
    for id in ["ada", "bob"] {
        secured.open(id, id);
        assert_eq!(secured.send("root", deposit(id, 100)).status, 200);
    }
}

fn balance(secured: &Secured, id: &str) -> i64 {
    let state = secured.send("root", fresh(id)).json();
    state["state"]["balance_cents"].as_i64().unwrap()
}

fn exists(secured: &Secured, transfer: &str) -> bool {
    let events = format!("/v1/aggregates/transfer/{transfer}/events");
    let status = secured.get("root", &events).status;
    assert!(matches!(status, 200 | 404), "{status}");
    status == 200
}

/// Different encodings of the same payment out of `from`.
fn spellings(from: &str) -> Vec<Vec<u8>> {
    let plain = payment(from, "x");
    let marked = format!("\u{feff}{plain}");
    let escaped: String = from.bytes().map(|b| format!("\\u{b:04x}")).collect();
    vec![
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        marked.into_bytes(),
        plain.into_bytes(),
        format!(r#"{{"to":"ada","\u0066rom":"{escaped}","amount_cents":1}}"#).into_bytes(),
        format!("\r\n{{ \"amount_cents\": 1.0,\r\n\t\"from\" : \"{from}\", \"to\":\"x\"}}\n")
            .into_bytes(),
    ]
}

#[test]
fn a_condition_holds_for_every_spelling_of_the_body() {
    let secured = start(&format!("{PAYER}{}", block("ada", "payer")));
    let ways = [("", 201), ("?delay=30d", 202)];
    for (n, (own, foreign)) in spellings("ada")
        .into_iter()
        .zip(spellings("bob"))
        .enumerate()
    {
        for (query, status) in ways {
            let sent = start_transfer(&format!("own-{n}"), query, own.clone());
            let answer = secured.send("ada", sent);
            assert_eq!(answer.status, status, "{n}{query}: {}", answer.text());
        }
        for query in ["", "?delay=1ms", "?dry_run=true", "?wait=1s"] {
            let refused = secured.send("ada", start_transfer("t", query, foreign.clone()));
            assert_problem(&refused, 403, "forbidden");
            assert!(refused.text().contains("`from`"), "{}", refused.text());
        }
    }
    for (from, status) in [
        (r#""from":"ada","from":"bob","#, 400),
        (r#""from":"bob","\u0066rom":"ada","#, 400),
        (r#""from":"ada",,"#, 400),
        (r#""From":"ada","#, 403),
        (r#""from":"Ada","#, 403),
        (r#""from":"ada ","#, 403),
        (r#""from":["ada"],"#, 403),
        (r#""from":null,"#, 403),
        (r#""note":{"from":"ada"},"from":"bob","#, 403),
        ("", 403),
    ] {
        let body = format!(r#"{{{from}"to":"ada","amount_cents":1}}"#);
        let answer = secured.send("ada", start_transfer("t", "", body));
        assert_eq!(answer.status, status, "{from}: {}", answer.text());
    }
    for body in [r#"["bob","ada",1]"#, "from=ada&to=x&amount_cents=1"] {
        let answer = secured.send("ada", start_transfer("t", "", body));
        assert_problem(&answer, 400, "malformed-body");
    }
    let encoded = "/v1/aggregates/%74ransfer/%74/commands/%53tartTransfer";
    let answer = secured.send("ada", Request::post(encoded, payment("bob", "ada")));
    assert_problem(&answer, 403, "forbidden");
    assert!(exists(&secured, "own-0") && !exists(&secured, "t"));
}

#[test]
fn a_condition_holds_in_batches_retries_and_for_stored_schedules() {
    let policy = format!("{PAYER}{}", block("ada", "payer"));
    let secured = start(&policy);
    let item = |id: &str, body: &str| {
        let target = r#""aggregate_type":"transfer","command":"StartTransfer""#;
        format!(r#"{{{target},"aggregate_id":"{id}","body":{body}}}"#)
    };
    let twice = r#"{"from":"ada","from":"bob","to":"ada","amount_cents":1}"#;
    let items = [
        item("foreign", &payment("bob", "ada")),
        item("own", &payment("ada", "bob")),
        item("twice", twice),
        item("empty", "null"),
    ];
    let batch = format!(r#"{{"commands":[{}]}}"#, items.join(","));
    let answer = secured.send("ada", Request::post("/v1/commands", batch));
    let results = answer.json()["results"].as_array().unwrap().clone();
    let statuses: Vec<Value> = results.iter().map(|it| it["status"].clone()).collect();
    assert_eq!(statuses, [403, 201, 400, 403]);
    assert!(exists(&secured, "own") && !exists(&secured, "foreign"));

    let keyed = start_transfer("keyed", "", payment("ada", "bob")).key("k");
    assert_eq!(secured.send("ada", keyed.clone()).status, 201);
    let later = start_transfer("later", "?delay=30d", payment("ada", "bob"));
    let scheduled = secured.send("ada", later);
    let schedule = scheduled.header("Location").unwrap();
    assert_eq!(secured.get("ada", schedule).json()["status"], "pending");
    let listed = secured.get("ada", "/v1/scheduled").json();
    assert_eq!(listed["schedules"][0]["aggregate_id"], "later");

    // A retry must meet the changed condition, even though its reply is stored.
    let changed = policy.replace("{subject}", "savings");
    fs::write(&secured.policy, with_root(&changed)).unwrap();
    wait::until("the retry is refused", SOON, || {
        (secured.send("ada", keyed.clone()).status == 403).then_some(())
    });
    assert_problem(&secured.get("ada", schedule), 404, "schedule-not-found");
}

#[test]
fn all_conditions_of_one_permission_must_hold() {
    let policy = r#"
[roles.member]
allow = [
  "command:transfer/*/*?from={claim:accounts}&to={claim:accounts}",
  "command:transfer/*/*?from=pool&amount_cents=1",
  "command:account/*/*?owner={subject}",
]
"#;
    let claims = "claims = { accounts = [\"a-1\", \"a-2\"] }\n";
    let secured = start(&format!("{policy}{}{claims}", block("ada", "member")));
    for (n, (from, to, cents, status)) in [
        ("a-1", "a-2", "5", 201),
        ("a-2", "a-1", "5", 201),
        ("a-1", "b-1", "1", 403),
        ("b-1", "a-1", "1", 403),
        ("pool", "b-1", "1", 201),
        ("pool", "b-1", "10e-1", 201),
        ("pool", "a-1", "10", 403),
    ]
    .into_iter()
    .enumerate()
    {
        let body = format!(r#"{{"from":"{from}","to":"{to}","amount_cents":{cents}}}"#);
        let answer = secured.send("ada", start_transfer(&format!("t-{n}"), "", body));
        assert_eq!(answer.status, status, "{n}: {}", answer.text());
    }
    // A field outside the command's schema cannot satisfy a condition.
    let body = r#"{"amount_cents":1,"owner":"ada"}"#;
    let withdraw = Request::command("account", "bob", "Withdraw", body);
    assert_problem(&secured.send("ada", withdraw), 403, "forbidden");
}

#[test]
fn the_customer_of_the_manual_pays_only_with_her_own_money() {
    let tokens = ["ada", "bob", "ada~rent"].map(|name| block(name, "customer"));
    let secured = start(&format!("{}{}", example("Roles"), tokens.concat()));
    open_accounts(&secured);
    let standing = |from: &str| json!({"from": from, "to": "bob", "amount_cents": 1, "every_s": 1});
    let pay = |from: &str| json!({"from": from, "to": "bob", "amount_cents": 10});
    let cents = json!({"amount_cents": 1});
    let person = json!({"name": "Ada", "email": "ada@example.com"});
    let (begin, stop) = ("StartStandingOrder", "StopStandingOrder");
    let command = |principal: &str, target: &str, command: &str, body: &Value| {
        let target = format!("/v1/aggregates/{target}/commands/{command}");
        secured.send(principal, Request::post(&target, body.to_string()))
    };
    for (principal, target, name, body, status) in [
        ("ada", "transfer/ada~1", "StartTransfer", pay("ada"), 201),
        ("ada", "transfer/ada~2", "StartTransfer", pay("bob"), 403),
        ("ada", "standing_order/ada~2", begin, standing("bob"), 403),
        ("ada", "standing_order/bob~1", begin, standing("ada"), 403),
        (
            "bob",
            "transfer/ada~rent.1",
            "StartTransfer",
            pay("bob"),
            403,
        ),
        (
            "ada",
            "standing_order/ada~rent",
            begin,
            standing("ada"),
            201,
        ),
        ("bob", "standing_order/ada~rent", stop, json!({}), 403),
        (
            "ada~rent",
            "standing_order/ada~rent~1",
            stop,
            json!({}),
            403,
        ),
        // The ids and the rows of a tenant are out of a customer's reach.
        ("ada", "transfer/ada!1", "StartTransfer", pay("ada"), 403),
        (
            "ada",
            "account/ada",
            "OpenAccount",
            json!({"owner": "acme", "currency": "EUR"}),
            403,
        ),
        ("ada", "account/ada", "Deposit", cents.clone(), 403),
        ("ada", "account/bob", "Withdraw", cents.clone(), 403),
        ("ada", "account/bob", "CloseAccount", json!({}), 403),
        (
            "ada",
            "order/ada~1",
            "CreateOrder",
            json!({"customer": "bob"}),
            403,
        ),
        (
            "ada",
            "order/ada~1",
            "CreateOrder",
            json!({"customer": "ada"}),
            201,
        ),
        ("ada", "order/ada~1", "Pay", json!({}), 403),
        (
            "bob",
            "order/ada~1",
            "Cancel",
            json!({"reason": "none"}),
            403,
        ),
        (
            "ada",
            "order/ada~1",
            "Cancel",
            json!({"reason": "none"}),
            200,
        ),
        (
            "bob",
            "customer/ada",
            "RegisterCustomer",
            person.clone(),
            403,
        ),
        (
            "ada",
            "customer/ada",
            "RegisterCustomer",
            person.clone(),
            201,
        ),
        (
            "ada",
            "prescription/ada",
            "SignPrescription",
            json!({}),
            403,
        ),
    ] {
        let answer = command(principal, target, name, &body);
        let what = format!("{principal}: {target} {name}: {}", answer.text());
        assert_eq!(answer.status, status, "{what}");
    }
    let payment = "/v1/views/transfers/ada~rent.1";
    wait::until("both payments have arrived", SOON, || {
        let is_paid = secured.get("ada", payment).json()["status"] == "completed";
        (is_paid && balance(&secured, "bob") > 110).then_some(())
    });
    assert_eq!(secured.get("bob", payment).status, 404);
    let stopped = command("ada", "standing_order/ada~rent", stop, &json!({}));
    assert_eq!(stopped.status, 200);
    let read = Request::get("/v1/aggregates/transfer/ada~1");
    let read = read.header("Phalanx-Justification", "operator");
    assert_eq!(secured.send("ada", read.clone()).status, 200);
    assert_problem(&secured.send("bob", read), 403, "forbidden");
}
