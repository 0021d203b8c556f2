//! Transactions and ids with a partition, as a client sees them.

mod batches;
mod ids;
mod lists;
mod named;

use harness::client;
use harness::http::{Request, Response};
use serde_json::{Value, json};

use crate::cases::Fixture;

/// Opens accounts with 100 cents each, at sequence number 2. Waits for the storage format upgrade.
fn open_accounts(fixture: &Fixture, ids: &[&str]) {
    let mut http = fixture.node.client();
    for id in ids {
        client::store(&mut http, &client::open(id));
        client::store(&mut http, &client::deposit(id, 100).key("first"));
    }
}

/// A node of two shards with the accounts `acme!a` and `acme!b`.
fn with_accounts() -> Fixture {
    let fixture = Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 2));
    open_accounts(&fixture, &["acme!a", "acme!b"]);
    fixture
}

/// The balances of `acme!a` and `acme!b`.
fn balances(fixture: &Fixture) -> [i64; 2] {
    ["acme!a", "acme!b"].map(|id| {
        let history = client::history(&mut fixture.node.client(), id).unwrap();
        history.iter().map(client::Entry::balance_change).sum()
    })
}

pub(crate) fn item(id: &str, command: &str, amount_cents: i64) -> Value {
    json!({
        "aggregate_type": "account", "aggregate_id": id, "command": command,
        "body": {"amount_cents": amount_cents},
    })
}

pub(crate) fn condition(id: &str, sequence_number: u64) -> Value {
    json!({"aggregate_type": "account", "aggregate_id": id, "if_match": sequence_number})
}

/// `query` is empty, or begins with `?`.
pub(crate) fn list(query: &str, items: &[Value]) -> Request {
    let body = json!({"commands": items}).to_string();
    Request::post(&format!("/v1/transactions{query}"), body)
}

pub(crate) fn move_money(query: &str, from: &str, to: &str, amount_cents: i64) -> Request {
    let body = json!({"from": from, "to": to, "amount_cents": amount_cents}).to_string();
    Request::post(&format!("/v1/transactions/MoveMoney{query}"), body)
}

/// A `MoveMoney` for a batch.
pub(crate) fn batched_move(from: &str, to: &str, amount_cents: i64) -> Value {
    json!({"name": "MoveMoney", "body": {"from": from, "to": to, "amount_cents": amount_cents}})
}

pub(crate) fn batch(transactions: &[Value]) -> Request {
    Request::post(
        "/v1/commands",
        json!({"transactions": transactions}).to_string(),
    )
}

/// The value at `pointer` in each result of a batch, or null.
#[track_caller]
pub(crate) fn column(response: &Response, pointer: &str) -> Value {
    assert_eq!(response.status, 200, "{}", response.text());
    let body = response.json();
    let results = body["results"].as_array().unwrap().iter();
    results
        .map(|it| it.pointer(pointer).cloned().unwrap_or_default())
        .collect()
}
