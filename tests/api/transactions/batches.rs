//! Named transactions in `POST /v1/commands`.

use harness::http::Request;
use harness::inbox::amounts;
use serde_json::{Value, json};

use super::{balances, batch, batched_move, column, move_money, open_accounts, with_accounts};
use crate::cases::assert_problem;

fn keyed(mut item: Value, key: &str) -> Value {
    item["idempotency_key"] = key.into();
    item
}

#[test]
fn transactions_that_share_a_participant_run_in_the_order_of_the_list() {
    let fixture = with_accounts();
    open_accounts(&fixture, &["acme!c"]);
    // `acme!b` is in all of them, but never the first participant.
    let payer = |n: i64| if n % 2 == 0 { "acme!a" } else { "acme!c" };
    let items: Vec<Value> = (1..=12)
        .map(|n| batched_move(payer(n), "acme!b", n))
        .collect();
    let answer = fixture.send(&batch(&items));
    assert_eq!(column(&answer, "/status"), json!(vec![200; 12]));
    let expected: Vec<i64> = [100].into_iter().chain(1..=12).collect();
    assert_eq!(amounts(&mut fixture.node.client(), "acme!b"), expected);
}

#[test]
fn a_failure_skips_only_the_transactions_that_follow_it_through_a_participant() {
    let fixture = with_accounts();
    open_accounts(&fixture, &["acme!c", "acme!d", "other!a", "other!b"]);
    let answer = fixture.send(&batch(&[
        batched_move("acme!a", "acme!b", 60),
        batched_move("acme!a", "acme!b", 60),
        json!({"name": "MoveAll"}),
        json!({"name": "MoveMoney", "body": {"from": "other!a"}}),
        batched_move("other!a", "acme!d", 1),
        batched_move("acme!c", "acme!b", 1),
        batched_move("acme!d", "acme!c", 1),
        batched_move("acme!a", "acme!d", 1),
        keyed(batched_move("other!a", "other!b", 1), "k"),
        keyed(batched_move("other!a", "other!b", 1), "two words"),
    ]));
    assert_eq!(
        column(&answer, "/status"),
        json!([200, 422, 404, 400, 400, 424, 424, 424, 200, 400])
    );
    let blocked_by = json!([null, null, null, null, null, [1], [5], [1, 6], null, null]);
    assert_eq!(column(&answer, "/body/blocked_by"), blocked_by);
    let bodies = column(&answer, "/body");
    assert_eq!(bodies[2]["code"], "unknown-transaction");
    assert_eq!(bodies[4]["code"], "cross-partition");
    let alone = fixture.send(&move_money("", "acme!a", "acme!b", 60)).json();
    for member in ["code", "rejection", "index", "aggregate_id", "instance"] {
        assert_eq!(bodies[1][member], alone[member], "{member}");
    }
    assert_eq!(balances(&fixture), [40, 160]);
}

#[test]
fn a_key_is_replayed_in_a_batch_and_on_the_transactions_own_route() {
    let fixture = with_accounts();
    let first = keyed(batched_move("acme!a", "acme!b", 10), "k");
    let other = keyed(batched_move("acme!a", "acme!b", 11), "k");
    let answer = fixture.send(&batch(&[first.clone(), first, other]));
    assert_eq!(column(&answer, "/replayed"), json!([false, true, false]));
    let bodies = column(&answer, "/body");
    assert_eq!(bodies[1], bodies[0]);
    assert_eq!(bodies[2]["code"], "idempotency-key-reused");
    let alone = fixture.send(&move_money("", "acme!a", "acme!b", 10).key("k"));
    assert_eq!(alone.json(), bodies[0]);
    assert_eq!(balances(&fixture), [90, 110]);
}

#[test]
fn a_batch_of_the_wrong_shape_runs_no_transaction() {
    let fixture = with_accounts();
    let item = batched_move("acme!a", "acme!b", 1);
    for (body, pointer, cause) in [
        (
            json!({"transactions": [item], "commands": []}),
            "/transactions",
            "not both",
        ),
        (
            json!({"transactions": [item], "keys": "lasting"}),
            "/keys",
            "lasting keys",
        ),
        (
            json!({"transactions": vec![&item; 1001]}),
            "/transactions",
            "at most 1000",
        ),
        (
            json!({"transactions": [item, {"name": "MoveMoney", "if_match": 1}]}),
            "/transactions/1",
            "if_match",
        ),
    ] {
        let refused = fixture.send(&Request::post("/v1/commands", body.to_string()));
        assert_problem(&refused, 400, "malformed-body");
        assert_eq!(refused.json()["pointer"], pointer);
        assert!(refused.text().contains(cause), "{}", refused.text());
    }
    assert_problem(
        &fixture.send(&batch(&[item]).key("k")),
        400,
        "invalid-header",
    );
    assert_eq!(column(&fixture.send(&batch(&[])), "/status"), json!([]));
    assert_eq!(balances(&fixture), [100, 100]);
}
