//! A source or a standby, with its own directory and backup.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::Postmortem;
use crate::backup::{Ran, file_url};
use crate::cases::assert_problem;
use crate::cluster::{Cluster, SOON};
use crate::http::{Client, Request, Response};
use crate::node::NodeSetup;
use crate::{client, temp_dir, wait};

/// Its fields are dropped in this order.
pub struct Site {
    postmortem: Postmortem,
    pub cluster: Cluster,
    directory: tempfile::TempDir,
}

impl Site {
    /// One node or three that are not started yet.
    pub fn new(nodes: usize, shards: u64) -> Self {
        let directory = temp_dir();
        let cluster = super::backed_up(directory.path(), nodes, shards);
        Self {
            postmortem: Postmortem::of("source", &cluster),
            cluster,
            directory,
        }
    }

    /// A single node that serves.
    #[track_caller]
    pub fn source(shards: u64) -> Self {
        Self::new(1, shards).serving()
    }

    /// A single node that follows this site.
    #[track_caller]
    pub fn standby(&self, shards: u64) -> Self {
        Self::new(1, shards).standby_of(self).following()
    }

    /// Changes the settings for the next start.
    pub fn with(mut self, change: impl Fn(NodeSetup) -> NodeSetup) -> Self {
        self.cluster.set_up(change);
        self
    }

    /// Adds the section `[standby]`.
    pub fn standby_of(mut self, source: &Self) -> Self {
        self.postmortem.name = "standby";
        self.with(|setup| super::follow(setup, &source.store_url()))
    }

    /// Starts the nodes, and waits until they serve and their views have caught up.
    #[track_caller]
    pub fn serving(mut self) -> Self {
        self.restart();
        self.cluster.wait_settled();
        self
    }

    /// Starts it, and waits until it can take over.
    #[track_caller]
    pub fn following(mut self) -> Self {
        self.restart();
        self.status_when(super::is_ready);
        self
    }

    pub fn kill(&mut self) {
        self.cluster.nodes.fill_with(|| None);
    }

    /// Kills the nodes that run and starts all, without waiting for them.
    pub fn restart(&mut self) {
        self.kill();
        for node in 1..=self.cluster.setups.len() as u64 {
            self.cluster.start(node);
        }
    }

    /// See [`Cluster::start_newcomer`].
    pub fn start_newcomer(&mut self, change: impl FnOnce(NodeSetup) -> NodeSetup) -> u64 {
        let id = self.cluster.start_newcomer(self.directory.path(), change);
        self.postmortem.setups.clone_from(&self.cluster.setups);
        id
    }

    /// Holds the nodes' data and logs, and the backup.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub fn store(&self) -> PathBuf {
        self.directory().join("backup")
    }

    pub fn store_url(&self) -> String {
        file_url(&self.store())
    }

    /// The address of node 1, which gets all requests except status requests.
    pub fn address(&self) -> SocketAddr {
        self.cluster.address(1)
    }

    pub fn http(&self) -> Client {
        self.cluster.client(1)
    }

    #[track_caller]
    pub fn send(&self, request: &Request) -> Response {
        self.http().send(request)
    }

    /// Sends a request that must succeed.
    #[track_caller]
    pub fn ok(&self, request: &Request) -> Response {
        client::expect_success(&mut self.http(), request)
    }

    #[track_caller]
    pub fn get(&self, target: &str) -> Value {
        self.ok(&Request::get(target)).json()
    }

    /// Runs a command of the binary against it.
    pub fn cli(&self, arguments: &[&str]) -> Ran {
        Ran::asking(self.address(), arguments)
    }

    /// Waits until the answer to a GET has this value at a JSON pointer. A drill answers too.
    #[track_caller]
    pub fn wait_for(&self, target: &str, pointer: &str, wanted: impl Into<Value>) {
        let wanted: Value = wanted.into();
        let (mut http, mut last) = (self.http().in_drill(), Value::Null);
        let found = wait::poll(SOON, || {
            last = http.try_send(&Request::get(target)).ok()?.json();
            (last.pointer(pointer) == Some(&wanted)).then_some(())
        });
        assert!(
            found.is_some(),
            "{target} has no {wanted} at {pointer}: {last}"
        );
    }

    /// Asserts that a request gets 503 with this code. A node that is starting may give other 503s first.
    #[track_caller]
    pub fn assert_unavailable(&self, request: &Request, code: &str) {
        let (mut http, mut last) = (self.http(), None::<Response>);
        wait::poll(SOON, || {
            let response = last.insert(http.send_once(request));
            (response.status != 503 || response.code() == code).then_some(())
        });
        let response = last.expect("it was sent");
        assert_eq!(response.code(), code, "{request:?}: {}", response.text());
        assert_problem(&response, 503, code);
        assert_eq!(response.json()["outcome"], "not_applied");
        assert_eq!(response.json()["retryable"], true);
    }

    /// Waits until the doctor has a finding with this code, among any others.
    #[track_caller]
    pub fn wait_finding(&self, code: &str) {
        let mut last = Value::Null;
        let found = wait::poll(SOON, || {
            last = self.get("/v1/doctor");
            let mut findings = last["findings"].as_array()?.iter();
            findings.any(|it| it["code"] == code).then_some(())
        });
        assert!(found.is_some(), "no {code} in {last}");
    }

    #[track_caller]
    pub fn status_when(&self, is_wanted: impl Fn(&Value) -> bool) -> Value {
        super::status_when(&self.cluster, is_wanted)
    }

    #[track_caller]
    pub fn timeline(&self) -> u64 {
        let status = self.status_when(|_| true);
        status["timeline"].as_u64().expect("a timeline")
    }

    /// Waits until this standby has applied all that its source has committed.
    #[track_caller]
    pub fn catch_up_with(&self, source: &Self) {
        let body = json!({"standby": self.timeline(), "dry_run": true});
        let heads = source
            .ok(&Request::post("/v1/cluster/seal", body.to_string()))
            .json();
        let heads = heads["positions"].as_array().expect("positions");
        self.status_when(|status| {
            let mut heads = heads.iter().enumerate();
            heads.all(|(shard, head)| status["positions"][shard].as_u64() >= head.as_u64())
        });
    }

    /// Seals this source, and returns the seal's number.
    #[track_caller]
    pub fn seal_for(&self, standby: &Self) -> u64 {
        let seal = self.ok(&super::seal_request(standby.timeline())).json();
        seal["seal"].as_u64().expect("a number")
    }

    /// Makes the planned switch to this standby, and waits until it has settled.
    #[track_caller]
    pub fn take_over_from(&self, source: &Self) {
        let ran = wait::until("the standby has no blocker", SOON, || {
            self.status_when(super::is_ready);
            // The next copied batch may start a rebuild, which blocks the promotion again.
            let ran = super::promote(self.address(), source.address());
            (!super::was_blocked(&ran)).then_some(ran)
        });
        ran.ok();
        self.cluster.wait_settled();
    }

    /// Stops a single node, and runs `phalanx verify` on its data.
    #[track_caller]
    pub fn stop_and_verify(&mut self) {
        self.cluster.nodes[0].take().expect("the node runs").stop();
        let mut verify = std::process::Command::new(crate::node::binary());
        verify.args(["verify", "--data-dir"]);
        verify.arg(&self.cluster.setups[0].data_dir);
        Ran::of(verify).ok();
    }
}
