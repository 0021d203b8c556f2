//! An application's own routes and tasks, on nodes in this process.
//!
//! The nodes share the process's metrics, so a test that reads them has a prefix or a task name of its own.

mod access;
mod cost;
mod failures;
mod serving;
mod starting;
pub(crate) mod tasks;

use std::net::SocketAddr;
use std::time::Duration;

use phalanx::axum::extract::{Path, State};
use phalanx::axum::routing::{get, post};
use phalanx::axum::{Json, Router};
use phalanx::client::{Error, IdempotencyKey};
use phalanx::domain::{Account, AccountCommand};
use phalanx::prelude::*;
use phalanx::testkit::TestResponse;
use serde_json::{Value, json};

const SOON: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
struct Payment {
    amount_cents: i64,
}

fn program() -> NodeBuilder {
    Node::builder().aggregate::<Account>()
}

fn open_account() -> AccountCommand {
    AccountCommand::OpenAccount {
        owner: "Ada".into(),
        currency: "EUR".into(),
    }
}

fn bank(client: Client) -> Router {
    Router::new()
        .route("/me", get(me))
        .route("/accounts/{id}", post(open))
        .route("/accounts/{id}/deposits", post(deposit))
        .with_state(client)
}

async fn me(caller: Caller) -> Json<Value> {
    Json(json!({
        "principal": caller.principal(),
        "roles": caller.roles(),
        "is_teller": caller.has_role("teller"),
        "tenant": caller.claim("tenant"),
    }))
}

async fn open(
    State(client): State<Client>,
    caller: Caller,
    Path(id): Path<String>,
) -> Result<String, Error> {
    let sent = client.send::<Account>(&id, open_account()).by(&caller);
    Ok(sent.await?.sequence_number().to_string())
}

async fn deposit(
    State(client): State<Client>,
    caller: Caller,
    key: IdempotencyKey,
    Path(id): Path<String>,
    Json(payment): Json<Payment>,
) -> Result<Json<Value>, Error> {
    let command = AccountCommand::Deposit {
        amount_cents: payment.amount_cents,
        reference: None,
    };
    let sent = client.send::<Account>(&id, command).by(&caller).key(&key);
    let sequence_number = sent.await?.sequence_number();
    Ok(Json(json!({"sequence_number": sequence_number})))
}

fn address(node: &TestNode) -> SocketAddr {
    node.url().trim_start_matches("http://").parse().unwrap()
}

#[track_caller]
fn assert_problem(response: &TestResponse, status: u16, code: &str) -> Value {
    assert_eq!(response.status, status, "{}", response.body);
    let problem = response.json();
    assert_eq!(problem["code"], code, "{problem}");
    problem
}

/// The value of the series that has this name and these labels.
fn metric(node: &TestNode, name: &str, labels: [(&str, &str); 2]) -> Option<u64> {
    let text = node.get("/metrics").send().body;
    let labels = labels.map(|(label, value)| format!("{label}=\"{value}\""));
    let mut lines = text.lines().filter(|line| line.starts_with(name));
    let line = lines.find(|line| labels.iter().all(|label| line.contains(label)))?;
    line.rsplit(' ').next()?.parse().ok()
}

fn failures(node: &TestNode, name: &str, reason: &str) -> Option<u64> {
    let labels = [("name", name), ("reason", reason)];
    metric(node, "phalanx_app_failures_total", labels)
}
