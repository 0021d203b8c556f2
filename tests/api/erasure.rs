//! Erasure over HTTP: the routes, what other routes answer afterwards, schedules, and the purge's status.

mod cost;
mod readers;
mod requests;
mod retries;
mod schedules;
mod status;
mod without_events;

use std::time::Duration;

use harness::http::{Client, Request, Response};
use harness::{client, wait};
use serde_json::{Value, json};

const SOON: Duration = Duration::from_secs(120);
/// Stands for personal data.
const MARKER: &str = "quartz-7731";

/// `aggregate` is `type/id`.
fn erase(aggregate: &str, query: &str) -> Request {
    Request::new("POST", &format!("/v1/aggregates/{aggregate}/erase{query}"))
}

fn read(rest: &str) -> Request {
    Request::get(&format!("/v1/aggregates/{rest}")).header("Phalanx-Justification", "operator")
}

#[track_caller]
fn ok(response: &Response) -> Value {
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

fn open(id: &str) -> Request {
    client::open_for(id, MARKER)
}

fn close(id: &str) -> Request {
    Request::command("account", id, "CloseAccount", "{}").key("close")
}

/// Opens and closes an account, which makes it erasable.
fn closed_account(http: &mut Client, id: &str) {
    client::expect_success(http, &open(id));
    client::expect_success(http, &close(id));
}

/// Returns the position of the erasure.
fn erased_account(http: &mut Client, id: &str) -> String {
    closed_account(http, id);
    client::store(http, &erase(&format!("account/{id}"), ""))
}

/// Registers a customer with [`MARKER`] in its name and address, and returns the resulting status.
fn register(http: &mut Client, id: &str) -> Value {
    let body = json!({"name": MARKER, "email": format!("{MARKER}@example.com")}).to_string();
    let request = Request::command("customer", id, "RegisterCustomer", body).key("register");
    client::expect_success(http, &request);
    wait::until("the claim is decided", SOON, || {
        let status = http.send(&read(&format!("customer/{id}"))).json()["state"]["status"].take();
        (status == "registered" || status == "rejected").then_some(status)
    })
}

/// Starts a purge, and waits until the aggregate is `purged`.
fn purge(http: &mut Client, aggregate: &str) {
    let started = http.send(&Request::new("POST", "/v1/erasures/purge"));
    assert_eq!(started.status, 202, "{}", started.text());
    let purged = json!({"state": "purged", "waiting_for": []});
    wait::until("the aggregate is purged", SOON, || {
        (http.send(&read(&format!("{aggregate}/erasure"))).json() == purged).then_some(())
    });
}

/// Sends a one-item batch with `"keys": "lasting"`, and returns the item's result.
fn lasting(http: &mut Client, item: &Value) -> Value {
    let body = json!({"keys": "lasting", "commands": [item]}).to_string();
    let batch = Request::post("/v1/commands", body);
    wait::until("the command is answered", SOON, || {
        let result = ok(&http.send(&batch))["results"][0].take();
        (result["status"] != 503 && result["status"] != 504).then_some(result)
    })
}
