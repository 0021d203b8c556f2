//! A cluster of three node processes, with helpers to control and query it.

mod copies;
pub mod tls;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tokio::net::TcpListener;

use crate::http::{Client, Request, Response};
use crate::node::{Node, NodeSetup};
use crate::sse::Stream;
use crate::{build, client, ports, settled, wait};

/// For an election, with room for a busy machine.
pub const SOON: Duration = Duration::from_secs(60);
/// For a node that has to catch up, with room for a busy machine.
const READY_WITHIN: Duration = Duration::from_secs(90);

/// Three nodes, each with a directory of its own.
#[derive(Debug)]
pub struct Cluster {
    pub setups: Vec<NodeSetup>,
    pub nodes: Vec<Option<Node>>,
}

/// Who serves an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Served {
    pub node: u64,
    pub shard: u64,
}

impl Cluster {
    /// Three members that are not started yet. If `PHALANX_MIXED` names a binary, node 2 runs that.
    pub fn new(directory: &Path) -> Self {
        let members: Vec<(u64, SocketAddr)> =
            (1..=3).map(|id| (id, ports::free_address())).collect();
        let mut setups: Vec<NodeSetup> = members
            .iter()
            .map(|(id, _)| NodeSetup::member(directory, *id, &members))
            .collect();
        if let Some(binary) = build::named_by("PHALANX_MIXED") {
            setups[1] = setups[1].clone().built_as(&binary);
        }
        Self {
            setups,
            nodes: vec![None, None, None],
        }
    }

    /// Changes every node's setup for its next start.
    pub fn set_up(&mut self, change: impl Fn(NodeSetup) -> NodeSetup) {
        for setup in &mut self.setups {
            *setup = change(setup.clone());
        }
    }

    /// Redirects connections from node `from` to node `to`. Returns the listener that gets them, and the real address
    /// of `to`. Call it before the nodes start.
    pub async fn intercept(&self, from: usize, to: usize) -> (TcpListener, SocketAddr) {
        let (address, to) = (ports::free_address(), &self.setups[to - 1]);
        let listener = TcpListener::bind(address).await.expect("the port is free");
        self.setups[from - 1].looks_for(to, address);
        (listener, to.cluster_address)
    }

    /// Starts all three and waits until they have [settled](Self::wait_settled).
    pub fn start_all(&mut self) {
        for node in 1..=3 {
            self.start(node);
        }
        self.wait_settled();
    }

    /// Starts a node that does not run; nodes are counted from 1.
    pub fn start(&mut self, node: u64) {
        let at = index(node);
        self.nodes[at] = Some(self.setups[at].spawn());
    }

    /// Starts one more node, which knows node 1 and waits to be [admitted](Self::admit). Returns its id.
    pub fn start_newcomer(
        &mut self,
        directory: &Path,
        change: impl FnOnce(NodeSetup) -> NodeSetup,
    ) -> u64 {
        let (id, address) = (self.setups.len() as u64 + 1, ports::free_address());
        let known = [(1, self.setups[0].cluster_address), (id, address)];
        let setup = NodeSetup::member(directory, id, &known).set("CLUSTER__BOOTSTRAP", false);
        self.setups.push(change(setup));
        self.nodes.push(None);
        self.start(id);
        id
    }

    /// Adds a running node through node 1, and waits until it is ready.
    pub fn admit(&self, node: u64) {
        self.add_member(node);
        self.wait_ready(node);
    }

    /// Admits a node that runs with an empty directory, and waits until it has its replicas.
    pub fn admit_and_rebalance(&self, node: u64) {
        self.admit(node);
        wait::until("all replicas have moved", SOON, || {
            let status = self.send(1, &Request::get("/v1/cluster")).json();
            let is_joining = |member: &serde_json::Value| member["role"] == "joining";
            let is_settled = status["pending_moves"] == 0
                && !status["members"].as_array()?.iter().any(is_joining);
            is_settled.then_some(())
        });
    }

    /// Kills all nodes and deletes their data. Then lets `fill` write the first data directory, as a restore does, and
    /// grows that node to three.
    pub fn refound(&mut self, fill: impl FnOnce(&NodeSetup)) {
        for node in self.nodes.iter_mut().flatten() {
            node.kill();
        }
        for setup in &self.setups {
            std::fs::remove_dir_all(&setup.data_dir).expect("the data is deleted");
        }
        self.setups.truncate(3);
        self.nodes = vec![None, None, None];
        fill(&self.setups[0]);
        self.start(1);
        self.wait_ready(1);
        for node in [2, 3] {
            let setup = &mut self.setups[index(node)];
            *setup = setup.clone().set("CLUSTER__BOOTSTRAP", false);
            self.start(node);
            self.admit_and_rebalance(node);
        }
    }

    /// [`Self::admit`] without the wait for readiness, which a standby's node never reaches.
    pub fn add_member(&self, node: u64) {
        let address = self.setups[index(node)].cluster_address.to_string();
        let body = serde_json::json!({"id": node, "address": address});
        let join = Request::post("/v1/nodes", body.to_string());
        wait::until("a node has joined", SOON, || {
            (self.send(1, &join).status == 200).then_some(())
        });
    }

    /// Starts three members with the tests' default settings, and calls `wait_settled`.
    pub fn started(directory: &Path) -> Self {
        Self::started_with(directory, |setup| setup)
    }

    /// Like `started`, with other settings.
    pub fn started_with(directory: &Path, change: impl Fn(NodeSetup) -> NodeSetup) -> Self {
        let mut cluster = Self::new(directory);
        cluster.set_up(change);
        cluster.start_all();
        cluster
    }

    /// Waits until the running nodes are ready, agree on members and leaders, and their views have caught up.
    #[track_caller]
    pub fn wait_settled(&self) {
        let all = self.setups.iter().zip(&self.nodes);
        let running = all.filter_map(|(setup, node)| Some((setup, node.as_ref()?)));
        settled::wait_settled(&running.collect::<Vec<_>>());
    }

    /// Waits until the running nodes have raised their data format, which each does some time after it is ready.
    /// `read` must fetch an aggregate's state, whose `ETag` names the timeline from then on. All members must have
    /// started. Returns at once under `PHALANX_MIXED`, where an older member may keep the format down.
    #[track_caller]
    pub fn wait_newest_format(&self, read: &Request) {
        if build::named_by("PHALANX_MIXED").is_some() {
            return;
        }
        for node in self.nodes.iter().flatten() {
            let mut http = node.client();
            wait::until("a node has the newest data format", SOON, || {
                let state = client::expect_success(&mut http, read);
                let tag = state.header("ETag").expect("a state has an ETag");
                tag.contains('.').then_some(())
            });
        }
    }

    pub fn node(&self, node: u64) -> &Node {
        self.nodes[index(node)].as_ref().expect("the node runs")
    }

    pub fn kill(&mut self, node: u64) {
        let mut killed = self.nodes[index(node)].take().expect("the node runs");
        killed.kill();
    }

    /// Stops a node with SIGTERM, as an operator does.
    pub fn stop(&mut self, node: u64) {
        let mut stopped = self.nodes[index(node)].take().expect("the node runs");
        stopped.stop();
    }

    /// Stops a node, and starts it with changed settings without waiting for it.
    pub fn restart_with(&mut self, node: u64, change: impl FnOnce(NodeSetup) -> NodeSetup) {
        self.stop(node);
        self.setups[index(node)] = change(self.setups[index(node)].clone());
        self.start(node);
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.setups.iter().map(|setup| setup.address).collect()
    }

    pub fn address(&self, node: u64) -> SocketAddr {
        self.setups[index(node)].address
    }

    /// A client of whichever node can serve.
    pub fn anywhere(&self) -> Client {
        Client::anywhere(&self.addresses()).patient_for(Duration::from_secs(5))
    }

    /// Opens an event stream at a node, as soon as that node listens.
    pub fn stream(&self, node: u64, target: &str) -> Stream {
        wait::until("a stream opens", SOON, || {
            Stream::try_open(self.address(node), target, None).ok()
        })
    }

    /// Opens accounts `a-0`, `a-1`, ..., waiting for leaders, and returns each one's position.
    pub fn open_accounts(&self, count: usize) -> Vec<(String, String)> {
        let mut http = self.anywhere();
        (0..count)
            .map(|n| {
                let id = format!("a-{n}");
                let position = client::store(&mut http, &client::open(&id));
                (id, position)
            })
            .collect()
    }

    /// Waits until a node that runs says that it is ready.
    pub fn wait_ready(&self, node: u64) {
        let ready = wait::poll(READY_WITHIN, || {
            let mut http = Client::new(self.address(node));
            let answer = http.try_send(&Request::get("/readyz")).ok()?;
            (answer.status == 200).then_some(())
        });
        assert!(
            ready.is_some(),
            "node {node} does not become ready:\n{}",
            self.node(node).log()
        );
    }

    /// Who serves an account, found out by a fresh read.
    pub fn served_by(&self, http: &mut Client, id: &str, position: &str) -> Served {
        let request = client::fresh_after(id, position);
        let served = &client::expect_success(http, &request).json()["served_by"];
        Served {
            node: served["node"].as_u64().expect("a node"),
            shard: served["shard"].as_u64().expect("a shard"),
        }
    }

    /// Which node leads each shard that these accounts lie in.
    pub fn leaders(&self, accounts: &[(String, String)]) -> BTreeMap<u64, u64> {
        let mut http = self.anywhere();
        let served = accounts
            .iter()
            .map(|(id, position)| self.served_by(&mut http, id, position));
        served.map(|served| (served.shard, served.node)).collect()
    }

    pub fn client(&self, node: u64) -> Client {
        Client::new(self.address(node))
    }

    /// [`Client::send`] to one node.
    #[track_caller]
    pub fn send(&self, node: u64, request: &Request) -> Response {
        self.client(node).send(request)
    }

    /// [`Client::send_once`] to one node.
    #[track_caller]
    pub fn send_once(&self, node: u64, request: &Request) -> Response {
        self.client(node).send_once(request)
    }

    /// Sends one node a command that must succeed.
    #[track_caller]
    pub fn store_at(&self, node: u64, request: &Request) -> Response {
        client::expect_success(&mut self.client(node), request)
    }

    /// Drains `node` through node `at`. Repeats until it leads nothing, because a lagging follower can block a
    /// handover. Returns how many shards moved.
    pub fn drain(&self, at: u64, node: u64) -> usize {
        let drain = Request::new("POST", &format!("/v1/nodes/{node}/drain"));
        let mut moved = 0;
        wait::until("a node is drained", SOON, || {
            let answer = self.send(at, &drain);
            assert_eq!(answer.status, 200, "{}", answer.text());
            let told = answer.json();
            assert_eq!(told["draining"], true, "{told}");
            moved += told["moved"].as_array().map_or(0, Vec::len);
            told["kept"].as_array()?.is_empty().then_some(())
        });
        moved
    }

    /// Waits until each of the three nodes leads a shard of these accounts. After a failure, that takes
    /// [`NodeSetup::balancing`].
    pub fn wait_spread(&self, accounts: &[(String, String)]) {
        wait::until("every node leads something", SOON, || {
            let leaders: BTreeSet<u64> = self.leaders(accounts).into_values().collect();
            (leaders.len() == 3).then_some(())
        });
    }

    /// Waits until a node's log says something.
    pub fn wait_log(&self, node: u64, words: &str) {
        let at = self.node(node);
        let found = wait::poll(SOON, || at.log().contains(words).then_some(()));
        assert!(
            found.is_some(),
            "node {node} never said {words:?}:\n{}",
            at.log()
        );
    }
}

fn index(node: u64) -> usize {
    usize::try_from(node - 1).expect("fits")
}
