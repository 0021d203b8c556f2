//! Builds requests for the sample accounts, and parses their answers.
//!
//! Invariant: a history that is returned is complete, from the first event to the last.

use std::collections::HashMap;

use serde_json::{Value, json};

use crate::http::{Client, Request, Response};
use crate::node::SHARDS;

/// One event of an account's history, in the order in which it was listed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub sequence: u64,
    pub kind: String,
    pub amount: i64,
    pub position: String,
}

impl Entry {
    fn from_cloud_event(event: &Value) -> Self {
        Self {
            sequence: number(&event["sequence"])
                .unwrap_or_else(|| panic!("no sequence number: {event}")),
            kind: event["type"].as_str().unwrap_or_default().to_owned(),
            amount: event["data"]["amount_cents"].as_i64().unwrap_or(0),
            position: event["position"].as_str().unwrap_or_default().to_owned(),
        }
    }

    /// What it adds to the balance.
    pub fn balance_change(&self) -> i64 {
        match self.kind.as_str() {
            "MoneyWithdrawn" => -self.amount,
            _ => self.amount,
        }
    }
}

/// CloudEvents writes the extension `sequence` as text; a number is as good.
fn number(value: &Value) -> Option<u64> {
    value
        .as_u64()
        .or_else(|| value.as_str().and_then(|text| text.parse().ok()))
}

/// Opens an account.
pub fn open(id: &str) -> Request {
    open_for(id, &format!("owner of {id}"))
}

/// Opens an account for this owner.
pub fn open_for(id: &str, owner: &str) -> Request {
    let body = json!({"owner": owner, "currency": "EUR"});
    Request::command("account", id, "OpenAccount", body.to_string()).key("open")
}

pub fn deposit(id: &str, amount_cents: i64) -> Request {
    let body = json!({"amount_cents": amount_cents});
    Request::command("account", id, "Deposit", body.to_string())
}

/// Asks for more money than any account holds.
pub fn overdraw(id: &str) -> Request {
    let body = json!({"amount_cents": i64::MAX});
    Request::command("account", id, "Withdraw", body.to_string())
}

/// Where the state of an account is read.
pub fn account_target(id: &str) -> String {
    format!("/v1/aggregates/account/{id}")
}

/// A fresh read with a justification, which is rate limited.
pub fn fresh(id: &str) -> Request {
    Request::get(&account_target(id)).header("Phalanx-Justification", "fraud-check")
}

/// Reads the state from memory after a write, which is always allowed.
pub fn fresh_after(id: &str, position: &str) -> Request {
    Request::get(&format!("{}?after={position}", account_target(id)))
}

/// Reads all pages of an account's history. Any final status other than 200 is an error.
pub fn history(http: &mut Client, id: &str) -> Result<Vec<Entry>, Response> {
    let mut target = format!("{}/events?limit=1000", account_target(id));
    let mut entries = Vec::new();
    loop {
        let page = http.send(&Request::get(&target));
        if page.status != 200 {
            return Err(page);
        }
        let events = page.json();
        let events = events.as_array().expect("a history is an array");
        entries.extend(events.iter().map(Entry::from_cloud_event));
        match next_page(&page) {
            Some(next) => target = next,
            None => return Ok(entries),
        }
    }
}

/// The target of `Link: <...>; rel="next"`.
pub fn next_page(page: &Response) -> Option<String> {
    let link = page.header("Link")?;
    let (address, parameters) = link.strip_prefix('<')?.split_once('>')?;
    assert!(parameters.contains("rel=\"next\""), "{link}");
    let path = match address.split_once("://") {
        Some((_, rest)) => &rest[rest.find('/').expect("an absolute link has a path")..],
        None => address,
    };
    Some(path.to_owned())
}

/// Sends a request that must succeed.
#[track_caller]
pub fn expect_success(http: &mut Client, request: &Request) -> Response {
    let response = http.send(request);
    assert!(
        matches!(response.status, 200 | 201),
        "{request:?}: {} {}",
        response.status,
        response.text()
    );
    response
}

/// Sends a command that must succeed, and returns its position.
#[track_caller]
pub fn store(http: &mut Client, request: &Request) -> String {
    let response = expect_success(http, request);
    let position = response.header("Phalanx-Position");
    position.expect("a command's reply has it").to_owned()
}

/// Whether this is a retryable refusal, with the headers and fields that the API requires.
pub fn may_come_again(response: &Response) -> bool {
    let code = response.code();
    let outcome = || response.json()["outcome"].clone();
    match (response.status, code.as_str()) {
        (429, "rate-limited") => response.header("Retry-After").is_some(),
        (503, "overloaded" | "no-leader" | "shutting-down" | "not-ready") => {
            response.header("Retry-After").is_some() && outcome() == "not_applied"
        }
        (504, "outcome-unknown") => outcome() == "unknown",
        (507, "storage-full") => outcome() == "not_applied",
        _ => false,
    }
}

/// The balance after each sequence number, 0 included.
pub fn balances(entries: &[Entry]) -> Vec<i64> {
    let mut balance = 0;
    let changes = entries.iter().map(|entry| {
        balance += entry.balance_change();
        balance
    });
    std::iter::once(0).chain(changes).collect()
}

/// The sequence numbers at which each amount was deposited.
pub fn deposits(entries: &[Entry]) -> HashMap<i64, Vec<u64>> {
    let mut found: HashMap<i64, Vec<u64>> = HashMap::new();
    for entry in entries
        .iter()
        .filter(|entry| entry.kind == "MoneyDeposited")
    {
        found.entry(entry.amount).or_default().push(entry.sequence);
    }
    found
}

/// A command for any type of aggregate. `name` may have a query.
pub fn command(kind: &str, id: &str, name: &str, body: &Value) -> Request {
    Request::command(kind, id, name, body.to_string())
}

/// Reads as an operator.
pub fn get(http: &mut Client, target: &str) -> Value {
    let request = Request::get(target).header("Phalanx-Justification", "operator");
    http.send(&request).json()
}

/// The shard of an aggregate whose id has no partition. The hash is part of the stored format.
pub fn shard_of(kind: &str, id: &str, shards: u64) -> u64 {
    xxhash_rust::xxh3::xxh3_64(format!("{kind}\0{id}").as_bytes()) % shards
}

/// An id that begins with `name` and lies in this shard of a node with the default [`SHARDS`].
pub fn id_in(shard: u64, kind: &str, name: impl std::fmt::Display) -> String {
    id_among(SHARDS, shard, kind, name)
}

/// [`id_in`] for any number of shards.
pub fn id_among(shards: u64, shard: u64, kind: &str, name: impl std::fmt::Display) -> String {
    let mut ids = (0..1000).map(|number| format!("{name}-{number}"));
    ids.find(|id| shard_of(kind, id, shards) == shard)
        .expect("the shard exists")
}
