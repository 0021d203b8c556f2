//! Unique values of a module's type, on one node with several shards. Faults are in `tests/cluster`.

mod backup;
mod commands;
mod deployments;
mod holders;
mod purges;
mod transactions;

use harness::backup::state;
use harness::client::{command, expect_success};
use harness::http::{Request, Response};
use harness::node::Node;
use harness::unique::{deployment, edited, set};
use serde_json::{Value, json};

use crate::cases::{Fixture, assert_problem};

fn serving(source: &str) -> Fixture {
    let site = Fixture::new();
    ok(&site.node, &deployment(source));
    site
}

fn without_unique() -> String {
    edited("unique:", "//")
}

fn set_email(id: &str, email: &str) -> Request {
    set(id, &json!({"email": email}))
}

fn try_email(id: &str, email: &str) -> Request {
    command("user", id, "Set?dry_run=true", &json!({"email": email}))
}

/// Null if the user has none, or does not exist.
fn email_of(node: &Node, id: &str) -> Value {
    state(&mut node.client(), "user", id).unwrap_or_default()["email"].clone()
}

#[track_caller]
fn ok(node: &Node, request: &Request) -> Response {
    expect_success(&mut node.client(), request)
}

/// Expects and returns a `value-taken` rejection for the constraint `unique`.
#[track_caller]
fn taken(node: &Node, request: &Request, unique: &str) -> Value {
    let answer = node.send(request);
    assert_problem(&answer, 422, "command-rejected");
    let problem = answer.json();
    assert_eq!(problem["rejection"], "value-taken", "{problem}");
    assert_eq!(problem["unique"], unique, "{problem}");
    problem
}
