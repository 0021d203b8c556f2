//! `POST /v1/transactions/{name}` with the sample `MoveMoney`, and its description.

use harness::client;
use harness::http::Request;
use serde_json::{Value, json};

use super::{balances, move_money, with_accounts};
use crate::cases::{Fixture, assert_problem, case, run};

#[test]
fn money_moves_once_with_a_result_for_each_command() {
    let fixture = with_accounts();
    let request = move_money("", "acme!a", "acme!b", 30).key("k");
    let dry_run = fixture.send(&move_money("?dry_run=true", "acme!a", "acme!b", 99).key("k"));
    assert_eq!(dry_run.status, 200, "{}", dry_run.text());
    let first = fixture.send(&request);
    assert_eq!(first.status, 200, "{}", first.text());
    let position = first.header("Phalanx-Position").unwrap();
    let result = |id: &str, event: &str| {
        json!({
            "aggregate_type": "account", "aggregate_id": id, "sequence_number": 3, "position": position,
            "events": [{"type": event, "sequence_number": 3}],
        })
    };
    let results = [
        result("acme!a", "MoneyWithdrawn"),
        result("acme!b", "MoneyDeposited"),
    ];
    assert_eq!(
        first.json(),
        json!({"position": position, "results": results})
    );
    let again = fixture.send(&request);
    assert_eq!(again.header("Idempotent-Replay"), Some("true"));
    assert_eq!(again.text(), first.text());
    let other = fixture.send(&move_money("", "acme!a", "acme!b", 31).key("k"));
    assert_problem(&other, 422, "idempotency-key-reused");
    assert_eq!(balances(&fixture), [70, 130]);
}

#[test]
fn a_refusal_says_whose_rule_it_is_and_stores_nothing() {
    let fixture = with_accounts();
    let dollars = r#"{"owner":"ada","currency":"USD"}"#;
    let open = Request::command("account", "acme!usd", "OpenAccount", dollars).key("open");
    client::store(&mut fixture.node.client(), &open);
    for (to, cents, rejection, index) in [
        ("acme!b", 101, "insufficient-funds", json!(0)),
        ("acme!nobody", 1, "account-not-open", json!(1)),
        ("acme!usd", 1, "currency-mismatch", Value::Null),
    ] {
        let refused = fixture.send(&move_money("", "acme!a", to, cents));
        assert_problem(&refused, 422, "command-rejected");
        assert_eq!(refused.json()["rejection"], rejection);
        assert_eq!(refused.json()["index"], index, "{rejection}");
    }
    let to = |id| move_money("", "acme!a", id, 1);
    let named = |name: &str| Request::post(&format!("/v1/transactions/{name}"), "{}");
    run(
        &fixture.node,
        &[
            case("another partition", to("globex!b"), 400, "cross-partition"),
            case("no id", to("acme!"), 400, "invalid-id"),
            case("no fields", named("MoveMoney"), 400, "malformed-body"),
            case(
                "another name",
                named("movemoney"),
                404,
                "unknown-transaction",
            ),
            case(
                "a name that is no text",
                named("%FF"),
                404,
                "unknown-transaction",
            ),
            case(
                "If-Match",
                to("acme!b").header("If-Match", "*"),
                400,
                "invalid-header",
            ),
        ],
    );
    assert_eq!(balances(&fixture), [100, 100]);
}

#[test]
fn the_node_describes_its_transactions() {
    let fixture = Fixture::new();
    let types = fixture.send(&Request::get("/v1/types")).json();
    let described = &types["transactions"][0];
    assert_eq!(described["name"], "MoveMoney");
    assert_eq!(described["schema"]["properties"]["from"]["type"], "string");
    assert_eq!(described["rejections"][0]["name"], "currency-mismatch");

    let document = fixture.send(&Request::get("/openapi.json")).json();
    let resolve = |schema: &Value| {
        let pointer = &schema["$ref"].as_str().unwrap()[1..];
        document.pointer(pointer).unwrap().clone()
    };
    let operation = &document["paths"]["/v1/transactions/MoveMoney"]["post"];
    assert_eq!(operation["operationId"], "transactions.MoveMoney");
    let body = resolve(&operation["requestBody"]["content"]["application/json"]["schema"]);
    assert_eq!(body["required"], json!(["from", "to", "amount_cents"]));
    let refused = &operation["responses"]["422"]["content"]["application/problem+json"]["schema"];
    let own = resolve(&refused["anyOf"][0]);
    assert_eq!(own["properties"]["rejection"]["const"], "currency-mismatch");
}

#[test]
fn each_outcome_is_counted_once() {
    let fixture = with_accounts();
    let request = move_money("", "acme!a", "acme!b", 30).key("k");
    for _ in 0..3 {
        assert_eq!(fixture.send(&request).status, 200);
    }
    for _ in 0..3 {
        let refused = fixture.send(&move_money("", "acme!a", "acme!b", 71));
        assert_problem(&refused, 422, "command-rejected");
    }
    let response = fixture.send(&Request::get("/metrics"));
    let metrics = response.text();
    for (outcome, count) in [("accepted", 1), ("replayed", 2), ("rejected", 3)] {
        let line = format!("\nphalanx_transactions_total{{outcome=\"{outcome}\"}} {count}\n");
        assert!(metrics.contains(&line), "no {line} in {metrics}");
    }
}
