//! Table-driven request tests, and checks that apply to every problem response.

use std::path::Path;

use serde_json::Value;

use crate::http::{Request, Response};
use crate::node::{Node, NodeSetup};
use crate::settled::wait_settled;
use crate::temp_dir;

/// A node with its directory, for tests that need nothing special.
#[derive(Debug)]
pub struct Fixture {
    pub node: Node,
    pub setup: NodeSetup,
    // Dropped last, after the process is gone.
    directory: tempfile::TempDir,
}

impl Fixture {
    /// Starts a node with default limits.
    #[expect(clippy::new_without_default, reason = "it starts a process")]
    pub fn new() -> Self {
        Self::with(|setup| setup)
    }

    /// Starts a node with other settings.
    pub fn with(change: impl FnOnce(NodeSetup) -> NodeSetup) -> Self {
        let directory = temp_dir();
        let setup = change(NodeSetup::new(directory.path()));
        let node = setup.start();
        wait_settled(&[(&setup, &node)]);
        Self {
            node,
            setup,
            directory,
        }
    }

    /// See [`Node::send`].
    #[track_caller]
    pub fn send(&self, request: &Request) -> Response {
        self.node.send(request)
    }

    /// See [`Node::send_once`].
    #[track_caller]
    pub fn send_once(&self, request: &Request) -> Response {
        self.node.send_once(request)
    }

    /// The directory that holds the node's data, settings and log.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Kills the node and starts it again on the same data.
    pub fn kill_and_restart(&mut self) {
        self.node.kill();
        self.node = self.setup.start();
    }

    /// Stops the node in the orderly way and starts it again on the same data.
    pub fn stop_and_restart(&mut self) {
        self.node.stop();
        self.node = self.setup.start();
    }
}

/// A request and the answer it must get.
#[derive(Debug)]
pub struct Case {
    pub what: String,
    pub request: Request,
    pub status: u16,
    /// The expected problem code. Empty if no problem is expected; `*` accepts any code.
    pub code: &'static str,
}

pub fn case(what: impl Into<String>, request: Request, status: u16, code: &'static str) -> Case {
    Case {
        what: what.into(),
        request,
        status,
        code,
    }
}

/// Sends the requests in order, and fails with a list of the unexpected answers.
pub fn run(node: &Node, cases: &[Case]) {
    let failures: Vec<String> = cases
        .iter()
        .filter_map(|case| {
            let response = match node.client().try_send(&case.request) {
                Ok(response) => response,
                Err(error) => return Some(format!("{}: no answer: {error}", case.what)),
            };
            let wrong = find_fault(&response, case.status, case.code)?;
            Some(format!(
                "{}: {wrong}\n    {} {}",
                case.what,
                response.status,
                response.text().chars().take(400).collect::<String>()
            ))
        })
        .collect();
    assert!(
        failures.is_empty(),
        "{} of {} cases failed:\n{}",
        failures.len(),
        cases.len(),
        failures.join("\n")
    );
}

/// What is wrong with an answer; `None` when it is as expected.
fn find_fault(response: &Response, status: u16, code: &str) -> Option<String> {
    if response.status != status {
        return Some(format!("expected status {status}"));
    }
    if code.is_empty() {
        return None;
    }
    problem_fault(response, code)
}

/// How a problem response violates RFC 9457 or the API contract, if it does.
pub fn problem_fault(response: &Response, code: &str) -> Option<String> {
    if response.header("Content-Type") != Some("application/problem+json") {
        return Some(format!(
            "content type {:?}",
            response.header("Content-Type")
        ));
    }
    let body: Value = match serde_json::from_slice(&response.body) {
        Ok(body) => body,
        Err(error) => return Some(format!("no JSON: {error}")),
    };
    let text = |name: &str| body[name].as_str().unwrap_or_default().to_owned();
    let found = text("code");
    let complaints = [
        (code == "*" || found == code, "another code"),
        (
            text("type") == format!("/problems/{found}"),
            "type is no page of the code",
        ),
        (!text("title").is_empty(), "no title"),
        (
            body["status"] == response.status,
            "the status in the body differs",
        ),
        (!text("detail").is_empty(), "no detail"),
        (!text("instance").is_empty(), "no instance"),
        (body["retryable"].is_boolean(), "retryable is no boolean"),
        (
            ["not_applied", "applied", "unknown"].contains(&text("outcome").as_str()),
            "no outcome",
        ),
        (!text("trace_id").is_empty(), "no trace_id"),
        (
            !matches!(response.status, 429 | 503) || response.header("Retry-After").is_some(),
            "no Retry-After",
        ),
    ];
    complaints
        .into_iter()
        .find(|(holds, _)| !holds)
        .map(|(_, complaint)| format!("expected `{code}`: {complaint}"))
}

/// Fails unless this is the problem of this status and code.
pub fn assert_problem(response: &Response, status: u16, code: &str) {
    let fault = find_fault(response, status, code);
    assert_eq!(fault, None, "{} {}", response.status, response.text());
}
