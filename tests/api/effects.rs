//! Work across aggregates on one node: sagas, timers, claims, scheduled commands and batches.

mod batches;
mod parked;
mod samples;
mod scheduled;

use std::time::Duration;

use harness::client;
use harness::http::Request;
use harness::wait;
use serde_json::{Value, json};

use crate::cases::Fixture;

const SOON: Duration = Duration::from_secs(60);

/// Opens the account `a` with 100 cents, and `b` without any.
fn bank() -> Fixture {
    let fixture = Fixture::new();
    for request in [
        client::open("a"),
        client::open("b"),
        client::deposit("a", 100),
    ] {
        client::expect_success(&mut fixture.node.client(), &request);
    }
    fixture
}

/// `command` may have a query.
fn command(kind: &str, id: &str, command: &str, body: &Value) -> Request {
    let target = format!("/v1/aggregates/{kind}/{id}/commands/{command}");
    Request::post(&target, body.to_string())
}

fn get(fixture: &Fixture, target: &str) -> Value {
    let response = fixture.send(&Request::get(target).header("Phalanx-Justification", "operator"));
    assert_eq!(response.status, 200, "{target}: {}", response.text());
    response.json()
}

fn state(fixture: &Fixture, kind: &str, id: &str) -> Value {
    get(fixture, &format!("/v1/aggregates/{kind}/{id}"))["state"].take()
}

fn balance(fixture: &Fixture, id: &str) -> Value {
    state(fixture, "account", id)["balance_cents"].take()
}

fn post(fixture: &Fixture, target: &str) -> Value {
    let response = fixture.send(&Request::post(target, ""));
    assert_eq!(response.status, 200, "{target}: {}", response.text());
    response.json()
}

fn wait_until_nothing_is_pending(fixture: &Fixture) {
    wait::until("all effects are settled", SOON, || {
        (get(fixture, "/v1/effects")["effects"] == json!([])).then_some(())
    });
}
