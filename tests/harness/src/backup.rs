//! Backups and restores, through the HTTP API and the command line.

pub mod azurite;
pub mod segments;
pub mod store;

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::http::{Client, Request};
use crate::node::NodeSetup;
use crate::wait;

const SOON: Duration = Duration::from_secs(90);

/// How a command of the binary ended.
#[derive(Debug)]
pub struct Ran {
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

impl Ran {
    /// Runs a command to its end.
    pub fn of(mut command: Command) -> Self {
        let output = command.stdin(Stdio::null()).output();
        let output = output.expect("the binary can be started");
        Self {
            code: output.status.code(),
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Runs a CLI command against the node at this address.
    pub fn asking(node: std::net::SocketAddr, arguments: &[&str]) -> Self {
        let mut command = Command::new(crate::node::binary());
        command
            .args(arguments)
            .args(["--url", &format!("http://{node}")]);
        Self::of(command)
    }

    /// Its standard output, if it succeeded.
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.out
    }

    /// Asserts that it ended with this code and said these words.
    #[track_caller]
    pub fn fails(&self, code: i32, words: &str) {
        let says = self.err.contains(words) || self.out.contains(words);
        assert!(
            self.code == Some(code) && says,
            "expected {code} and {words:?}: {self:?}"
        );
    }
}

/// The URL of a backup in this directory.
pub fn file_url(directory: &Path) -> String {
    format!("file://{}", directory.display())
}

/// Runs `phalanx restore` with a node's settings.
pub fn restore(setup: &NodeSetup, url: &str, more: &[&str]) -> Ran {
    Ran::of(setup.subcommand(&[&["restore", "--from", url], more].concat()))
}

/// Creates a restore point. `name` must be unused.
pub fn point(http: &mut Client, name: &str) {
    let request = Request::post("/v1/backup/points", json!({"name": name}).to_string());
    let answer = http.send(&request);
    // An earlier attempt may have succeeded and lost its reply.
    let is_made = answer.status == 201 || answer.json()["rejection"] == "name-taken";
    assert!(is_made, "{}", answer.text());
}

/// Waits until the backup's status satisfies `is_wanted`, and returns it.
pub fn status_when(http: &mut Client, is_wanted: impl Fn(&Value) -> bool) -> Value {
    let mut last = Value::Null;
    let found = wait::poll(SOON, || {
        last = http.try_send(&Request::get("/v1/backup")).ok()?.json();
        is_wanted(&last).then_some(())
    });
    assert!(found.is_some(), "the backup's status stays {last}");
    last
}

/// The newest state of an aggregate; `None` if it does not exist.
pub fn state(http: &mut Client, kind: &str, id: &str) -> Option<Value> {
    let target = format!("/v1/aggregates/{kind}/{id}?as_of=2200-01-01T00:00:00Z");
    let answer = http.send(&Request::get(&target));
    assert!(matches!(answer.status, 200 | 404), "{}", answer.text());
    (answer.status == 200).then(|| answer.json()["state"].clone())
}

/// The balance of an account that exists.
pub fn balance(http: &mut Client, id: &str) -> i64 {
    let state = state(http, "account", id).unwrap_or_else(|| panic!("no account {id}"));
    state["balance_cents"].as_i64().expect("a balance")
}

/// Starts the transfer `id`.
pub fn transfer(id: &str, from: &str, to: &str, amount_cents: i64) -> Request {
    let body = json!({"from": from, "to": to, "amount_cents": amount_cents});
    Request::command("transfer", id, "StartTransfer", body.to_string()).key("start")
}

/// Waits until a transfer has ended, and returns its status; `None` if it does not exist.
pub fn ended(http: &mut Client, id: &str) -> Option<String> {
    wait::until("a transfer ends", SOON, || {
        let Some(state) = state(http, "transfer", id) else {
            return Some(None);
        };
        let status = state["status"].as_str().expect("a status");
        let has_ended = ["completed", "failed", "refunded"].contains(&status);
        has_ended.then(|| Some(status.to_owned()))
    })
}

/// Lets the effects of a restored cluster run.
pub fn resume_effects(http: &mut Client) {
    crate::client::expect_success(http, &Request::new("POST", "/v1/effects/resume"));
}
