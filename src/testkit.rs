//! A node in the test's own process, for testing an application's HTTP interface.
//!
//! ```
//! use phalanx::prelude::*;
//!
//! let node = TestNode::start(Node::builder().samples());
//! let body = r#"{"owner": "ada", "currency": "EUR"}"#;
//! let reply = node.command("account", "a-1", "OpenAccount", body).send();
//! assert_eq!(reply.status, 201);
//! ```
//!
//! Domain rules need no node: test them with [`phalanx_actors::testkit`].

#![expect(clippy::panic, reason = "a test kit reports by panicking")]

mod request;

use std::fmt::Display;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};
use std::{panic, thread};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tempfile::TempDir;
use tokio::runtime::Runtime;

pub use self::request::{TestRequest, TestResponse};
use phalanx_base::settings::Settings;

use crate::client::Client;
use crate::node::{Node, NodeBuilder, NodeError};

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const PURGE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The characters to percent-encode in a path segment: all but the unreserved characters of RFC 3986.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// A real single node with one shard, a free loopback port and a temporary data directory.
///
/// The node has its own runtime, and its methods block, so it works in both `#[test]` and
/// `#[tokio::test]`. Any number of nodes can run at once, but they share the process's metrics.
///
/// Dropping it stops the node and removes the directory. The drop panics if one of the node's background
/// tasks has panicked.
#[derive(Debug)]
pub struct TestNode {
    address: SocketAddr,
    /// `None` only while being dropped.
    pub(crate) running: Option<(Runtime, Node)>,
    _directory: TempDir,
}

impl TestNode {
    /// Starts a node and waits until it is ready.
    ///
    /// # Panics
    /// When the node does not start, or is not ready within a minute.
    #[must_use]
    #[track_caller]
    pub fn start(builder: NodeBuilder) -> Self {
        Self::start_with(builder, |_| {})
    }

    /// Like [`start`](Self::start), with settings that `configure` has changed.
    ///
    /// # Panics
    /// As `start` does, and when the settings are invalid.
    #[must_use]
    #[track_caller]
    pub fn start_with(builder: NodeBuilder, configure: impl FnOnce(&mut Settings)) -> Self {
        let directory = or_panic(tempfile::tempdir(), "failed to create a data directory");
        let mut settings = Settings::default();
        settings.node.data_dir = directory.path().join("node");
        settings.http.listen = (Ipv4Addr::LOCALHOST, 0).into();
        settings.http.shutdown_linger_ms = 0;
        settings.cluster.listen = (Ipv4Addr::LOCALHOST, 0).into();
        settings.journal.reserve_free_bytes = 0;
        configure(&mut settings);

        let started = outside_runtime(|| {
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(2)
                .enable_all()
                .build()
                .map_err(NodeError::Runtime)?;
            let node = runtime.block_on(builder.start(settings));
            node.map(|node| (runtime, node))
        });
        let (runtime, node) = or_panic(started, "failed to start the test node");
        let node = Self {
            address: node.http_address(),
            running: Some((runtime, node)),
            _directory: directory,
        };
        node.wait_until_ready();
        node
    }

    /// The node's URL, `http://127.0.0.1:PORT`. Use it with your own HTTP client, for example to read
    /// event streams.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The node's typed client. Await its requests in an async test, or with [`block_on`](Self::block_on).
    #[must_use]
    pub fn client(&self) -> Client {
        self.running().1.client()
    }

    /// Runs a client request or an `async` block to completion.
    pub fn block_on<F>(&self, work: F) -> F::Output
    where
        F: IntoFuture + Send,
        F::Output: Send,
    {
        let runtime = &self.running().0;
        outside_runtime(|| runtime.block_on(work.into_future()))
    }

    fn running(&self) -> &(Runtime, Node) {
        or_panic(
            self.running.as_ref().ok_or("it has stopped"),
            "no test node",
        )
    }

    /// Prepares a request. `path` includes the query and is sent as given.
    pub fn request(&self, method: &str, path: &str) -> TestRequest {
        TestRequest::new(self.address, method, path)
    }

    /// Prepares a `GET` request.
    pub fn get(&self, path: &str) -> TestRequest {
        self.request("GET", path)
    }

    /// Prepares a command. `body` is JSON, as text or as a `serde_json::Value`.
    pub fn command(
        &self,
        aggregate_type: &str,
        id: &str,
        command: &str,
        body: impl Display,
    ) -> TestRequest {
        let [aggregate_type, id, command] =
            [aggregate_type, id, command].map(|segment| utf8_percent_encode(segment, SEGMENT));
        let path = format!("/v1/aggregates/{aggregate_type}/{id}/commands/{command}");
        self.request("POST", &path).json(body)
    }

    /// Prepares a request for the transaction `name`. `body` is JSON, as for a [command](Self::command).
    pub fn transaction(&self, name: &str, body: impl Display) -> TestRequest {
        let path = format!("/v1/transactions/{}", utf8_percent_encode(name, SEGMENT));
        self.request("POST", &path).json(body)
    }

    /// Prepares the erasure of an aggregate.
    pub fn erase(&self, aggregate_type: &str, id: &str) -> TestRequest {
        let [aggregate_type, id] =
            [aggregate_type, id].map(|segment| utf8_percent_encode(segment, SEGMENT));
        self.request(
            "POST",
            &format!("/v1/aggregates/{aggregate_type}/{id}/erase"),
        )
    }

    /// Purges the data of the erased aggregates. Returns once the purge is done, including any rebuild of views.
    ///
    /// # Panics
    /// When the purge cannot be started, or is not done within a minute.
    #[track_caller]
    pub fn purge(&self) {
        let router = self.running().1.router().clone();
        let deadline = Instant::now() + PURGE_TIMEOUT;
        let started = self.block_on(Box::pin(phalanx_erasure::purge_now(&router, PURGE_TIMEOUT)));
        or_panic(started, "failed to start the purge");
        loop {
            let progress =
                self.block_on(Box::pin(phalanx_erasure::progress(&router, PURGE_TIMEOUT)));
            let waiting_for = or_panic(progress, "failed to read the purge's progress").waiting_for;
            if waiting_for.is_empty() {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "the purge is still waiting for {waiting_for:?} after {PURGE_TIMEOUT:?}"
            );
            thread::sleep(POLL_INTERVAL);
        }
    }

    #[track_caller]
    fn wait_until_ready(&self) {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            let response = self.get("/readyz").send();
            if response.status == 200 {
                return;
            }
            assert!(
                Instant::now() < deadline,
                "the test node is not ready after {READY_TIMEOUT:?}: {}",
                response.body
            );
            thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        if let Some((runtime, node)) = self.running.take() {
            let stopped = outside_runtime(move || runtime.block_on(node.shutdown()));
            // Report only panics. Unfinished requests do not matter, because the data directory is removed next.
            if let Err(NodeError::Panic(panic)) = stopped
                && !thread::panicking()
            {
                panic!("the test node failed: {panic}");
            }
        }
    }
}

/// Runs `work` on another thread, because Tokio panics if code in an async test calls `block_on` or drops a runtime.
fn outside_runtime<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(work).join())
        .unwrap_or_else(|payload| panic::resume_unwind(payload))
}

#[track_caller]
fn or_panic<T>(result: Result<T, impl Display>, context: &str) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{context}: {error}"),
    }
}
