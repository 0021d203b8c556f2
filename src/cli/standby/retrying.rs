//! Repeats the requests to one node during a switchover. The node may be in the source or the standby cluster.

use std::cell::Cell;
use std::time::{Duration, Instant};

use http::HeaderValue;
use phalanx_answers::standby::{PromoteRequest, Seal, SealRequest, SwitchStatus};
use serde_json::json;

use crate::cli::ask::{Answer, Failure, Node};
use crate::cli::client::RequestError;

/// Kept short, because both clusters may be unavailable while a step of the switchover is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Retrying<'a> {
    url: &'a str,
    /// Overrides the process-wide token.
    authorization: Option<HeaderValue>,
    /// For how long a request is retried while its failures are transient.
    retry_for: Duration,
    /// Whether a request to the node has ever succeeded. Until then, a failed connection suggests a wrong
    /// address rather than a restart.
    has_answered: Cell<bool>,
}

impl<'a> Retrying<'a> {
    pub(super) fn new(
        url: &'a str,
        authorization: Option<HeaderValue>,
        retry_for: Duration,
    ) -> Self {
        Self {
            url,
            authorization,
            retry_for,
            has_answered: Cell::new(false),
        }
    }

    /// Retries even the first connection, for a node that may still be starting.
    pub(super) fn expect_start(&self) {
        self.has_answered.set(true);
    }

    pub(super) fn url(&self) -> &'a str {
        self.url
    }

    pub(super) fn status(&self) -> Result<SwitchStatus, Failure> {
        self.ask(|node| node.get("/v1/standby"))
    }

    pub(super) fn seal(&self, standby: u64, dry_run: bool) -> Result<Seal, Failure> {
        self.ask(|node| node.post("/v1/cluster/seal", json!(SealRequest { standby, dry_run })))
    }

    pub(super) fn promote(&self, request: &PromoteRequest) -> Result<SwitchStatus, Failure> {
        self.ask(|node| node.post("/v1/standby/promote", json!(request)))
    }

    fn ask<T>(&self, send: impl Fn(Node<'_>) -> Result<Answer<T>, Failure>) -> Result<T, Failure> {
        let token = self.authorization.as_ref().and_then(|it| it.to_str().ok());
        let header = token.map(|token| ("authorization", token));
        let node = Node {
            headers: header.as_slice(),
            ..Node::new(self.url, false)
        };
        let started = Instant::now();
        let answer = loop {
            match send(node) {
                Err(failure)
                    if self.is_transient(&failure) && started.elapsed() < self.retry_for =>
                {
                    std::thread::sleep(RETRY_PAUSE);
                }
                answer => break answer?,
            }
        };
        self.has_answered.set(true);
        Ok(answer.value)
    }

    fn is_transient(&self, failure: &Failure) -> bool {
        let is_unreachable = failure.is_unanswered()
            || matches!(failure, Failure::Request(RequestError::Connect { .. }));
        // 502 is how a proxy reports a lost connection.
        matches!(failure.status(), Some(502..=504)) || is_unreachable && self.has_answered.get()
    }
}
