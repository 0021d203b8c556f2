//! Work across aggregates on one node: sagas, timers, claims, scheduled commands and batches.

mod batches;
mod bulk;
mod outcome;
mod rejected;
mod sagas;
mod sample_failures;
mod samples;
mod scheduled;

use std::process::Command;
use std::sync::Barrier;
use std::time::Duration;

use harness::backup::Ran;
use harness::client;
use harness::http::{Request, Response};
use harness::node::{NodeSetup, binary};
use harness::wait;
use serde_json::{Value, json};

use crate::cases::Fixture;

const SOON: Duration = Duration::from_secs(60);

/// Opens the account `a` with 100 cents, and `b` without any.
fn bank() -> Fixture {
    bank_with(|setup| setup)
}

fn bank_with(change: impl FnOnce(NodeSetup) -> NodeSetup) -> Fixture {
    let fixture = Fixture::with(change);
    for request in [
        client::open("a"),
        client::open("b"),
        client::deposit("a", 100),
    ] {
        client::expect_success(&mut fixture.node.client(), &request);
    }
    fixture
}

/// `command` may end in a query string.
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

/// Sends all requests at the same moment.
fn in_parallel(fixture: &Fixture, requests: impl IntoIterator<Item = Request>) -> Vec<Response> {
    let requests: Vec<Request> = requests.into_iter().collect();
    let start = &Barrier::new(requests.len());
    std::thread::scope(|scope| {
        let send = |request| {
            let mut http = fixture.node.client();
            scope.spawn(move || {
                start.wait();
                http.send_once(&request)
            })
        };
        let sent: Vec<_> = requests.into_iter().map(send).collect();
        sent.into_iter().map(|it| it.join().unwrap()).collect()
    })
}

/// Runs `phalanx effects` against the node.
fn effects_cli(fixture: &Fixture, arguments: &[&str]) -> Ran {
    let mut command = Command::new(binary());
    let url = format!("http://{}", fixture.node.address);
    command.arg("effects").args(arguments).args(["--url", &url]);
    Ran::of(command)
}

fn wait_until_nothing_is_pending(fixture: &Fixture) {
    wait::until("all effects are settled", SOON, || {
        (get(fixture, "/v1/effects")["effects"] == json!([])).then_some(())
    });
}
