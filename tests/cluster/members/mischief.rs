//! Everything at once: nodes die, freeze, are restarted, drained, added and removed, and leaders are moved,
//! in no order, while clients write through random nodes.
//!
//! At most one node is down at a time, so that a majority remains, except when all are killed together.
//! Invariant: a process is stopped for good only after its node has left the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt as _;
use std::sync::Arc;
use std::time::Duration;

use harness::audit::audit_by;
use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::node::Node;
use harness::workload::Workload;
use harness::{measured, number_from_env, ports, seeded, temp_dir, wait};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::members::{CHANGE, SHARDS, everything, member, newcomer_setup, start_newcomer};

const WRITERS: i64 = 6;
const ACCOUNTS: usize = 16;
/// Each client's pause between requests, which leaves CPU time for the nodes.
const PACE: Duration = Duration::from_millis(2);
/// The fewest answers between two faults, so that each hits a busy cluster.
const LEAST_BETWEEN: u64 = 10;
const FEWEST_MEMBERS: usize = 3;
const MOST_MEMBERS: usize = 5;

/// What can be done to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Kill,
    KillAll,
    Freeze,
    Restart,
    Drain,
    Move,
    Join,
    Leave,
}

/// The faults and their weights.
const FAULTS: [(Fault, u32); 8] = [
    (Fault::Kill, 6),
    (Fault::KillAll, 1),
    (Fault::Freeze, 5),
    (Fault::Restart, 3),
    (Fault::Drain, 3),
    (Fault::Move, 4),
    (Fault::Join, 3),
    (Fault::Leave, 3),
];

struct FaultyCluster {
    cluster: Cluster,
    directory: TempDir,
    /// The HTTP address of each node, including future ones.
    http_addresses: Vec<SocketAddr>,
    members: BTreeSet<u64>,
    /// The node that was asked to leave.
    leaving: Option<u64>,
    dead: Option<u64>,
    frozen: Option<u64>,
    drained: BTreeSet<u64>,
    done: BTreeMap<Fault, u32>,
}

impl FaultyCluster {
    /// Starts three members, and reserves addresses for `newcomers` more.
    fn start(newcomers: usize) -> Self {
        let directory = temp_dir();
        let cluster =
            Cluster::started_with(directory.path(), |setup| member(setup).production_timers());
        let later = (0..newcomers).map(|_| ports::free_address());
        let http_addresses = cluster.addresses().into_iter().chain(later).collect();
        Self {
            cluster,
            directory,
            http_addresses,
            members: BTreeSet::from([1, 2, 3]),
            leaving: None,
            dead: None,
            frozen: None,
            drained: BTreeSet::new(),
            done: BTreeMap::new(),
        }
    }

    /// A member that runs.
    fn any(&self, rng: &mut StdRng) -> u64 {
        let running = self.members.iter().filter(|id| self.runs(**id));
        let running: Vec<u64> = running.copied().collect();
        *running.choose(rng).expect("at most one is out of service")
    }

    fn runs(&self, node: u64) -> bool {
        self.dead != Some(node) && self.frozen != Some(node)
    }

    fn process(&mut self, node: u64) -> &mut Option<Node> {
        let at = usize::try_from(node - 1).expect("fits");
        &mut self.cluster.nodes[at]
    }

    /// What one of the running members answers, when it answers at all.
    fn ask(&self, rng: &mut StdRng, request: &Request) -> Option<(u16, Value)> {
        let mut http = Client::new(self.cluster.address(self.any(rng)));
        let answer = http.try_send(request).ok()?;
        Some((answer.status, answer.json()))
    }

    /// Injects the fault if it is possible now.
    fn fault(&mut self, fault: Fault, rng: &mut StdRng) {
        let node = self.any(rng);
        let whole = self.dead.is_none() && self.frozen.is_none();
        let done = match fault {
            Fault::Kill if whole => {
                self.cluster.kill(node);
                self.dead = Some(node);
                true
            }
            Fault::KillAll if whole => {
                let all = self.members.clone();
                all.iter().for_each(|node| self.cluster.kill(*node));
                all.iter().for_each(|node| self.cluster.start(*node));
                true
            }
            Fault::Freeze if whole => {
                self.cluster.node(node).freeze();
                self.frozen = Some(node);
                true
            }
            Fault::Restart if whole => {
                let mut stopped = self.process(node).take().expect("it runs");
                stopped.terminate();
                let ended = stopped.wait_end(SOON).expect("it ends");
                let log = stopped.log();
                // The node exits with 1 if its handover timed out, or dies by the signal if it has no handler
                // yet.
                let begun = ended.signal().is_none() || !log.is_empty();
                let orderly = matches!(ended.code(), Some(0 | 1)) || !begun;
                assert!(orderly, "after SIGTERM: {ended:?}\n{log}");
                self.cluster.start(node);
                true
            }
            Fault::Drain => {
                let drain = Request::post(&format!("/v1/nodes/{node}/drain"), "");
                self.drained.insert(node);
                self.ask(rng, &drain).is_some()
            }
            Fault::Move => {
                let members: Vec<u64> = self.members.iter().copied().collect();
                let to = *members.choose(rng).expect("there are members");
                let shard = rng.random_range(0..SHARDS);
                let body = json!({"to": to}).to_string();
                let transfer = Request::post(&format!("/v1/shards/{shard}/transfer"), body);
                matches!(self.ask(rng, &transfer), Some((200, _)))
            }
            Fault::Join if self.members.len() < MOST_MEMBERS => self.join(rng),
            Fault::Leave if self.leaving.is_none() && self.members.len() > FEWEST_MEMBERS => {
                let leave = Request::new("DELETE", &format!("/v1/nodes/{node}"));
                let asked = matches!(self.ask(rng, &leave), Some((200 | 202, _)));
                self.leaving = asked.then_some(node);
                asked
            }
            Fault::Kill
            | Fault::KillAll
            | Fault::Freeze
            | Fault::Restart
            | Fault::Join
            | Fault::Leave => false,
        };
        *self.done.entry(fault).or_default() += u32::from(done);
    }

    /// Adds a node, if a reserved address is left.
    fn join(&mut self, rng: &mut StdRng) -> bool {
        let Some(http_address) = self.http_addresses.get(self.cluster.setups.len()) else {
            return false;
        };
        let http_address = *http_address;
        let known: Vec<u64> = self.members.iter().copied().collect();
        let (id, mut setup) = newcomer_setup(&self.cluster, self.directory.path(), &known);
        setup.address = http_address;
        let address = setup.cluster_address;
        start_newcomer(&mut self.cluster, id, setup.production_timers());
        let body = json!({"id": id, "address": address.to_string()}).to_string();
        let join = Request::post("/v1/nodes", body);
        // Once a member accepts the request, the join continues by itself.
        wait::until("a node is added", CHANGE, || {
            matches!(self.ask(rng, &join), Some((200 | 202, _))).then_some(())
        });
        self.members.insert(id);
        true
    }

    /// Restarts, resumes and undrains the affected nodes.
    fn mend(&mut self, rng: &mut StdRng) {
        if let Some(node) = self.dead.take() {
            self.cluster.start(node);
        }
        if let Some(node) = self.frozen.take() {
            self.cluster.node(node).signal(Signal::CONT);
        }
        let drained = std::mem::take(&mut self.drained);
        for node in drained {
            let undrain = Request::new("DELETE", &format!("/v1/nodes/{node}/drain"));
            // A leaving member cannot be undrained (409), and a removed one is unknown (404).
            let over = matches!(self.ask(rng, &undrain), Some((200 | 404 | 409, _)));
            if !over {
                self.drained.insert(node);
            }
        }
    }

    /// Kills the leaving member once it is removed. Returns whether no removal is pending.
    fn see_off(&mut self, rng: &mut StdRng) -> bool {
        let Some(node) = self.leaving else {
            return true;
        };
        let leave = Request::new("DELETE", &format!("/v1/nodes/{node}"));
        let gone =
            matches!(self.ask(rng, &leave), Some((200, said)) if said["standing"] == "removed");
        if gone {
            self.members.remove(&node);
            self.leaving = None;
            self.dead = self.dead.filter(|dead| *dead != node);
            self.frozen = self.frozen.filter(|frozen| *frozen != node);
            // SIGKILL also ends a frozen process.
            if let Some(mut process) = self.process(node).take() {
                process.kill();
            }
        }
        gone
    }

    /// No node ends by itself, whatever is done to others.
    fn assert_alive(&mut self) {
        // Killed nodes are `None`.
        for process in self.cluster.nodes.iter_mut().flatten() {
            let ended = process.status();
            assert!(ended.is_none(), "{ended:?}\n{}", process.log());
        }
    }

    /// Ends all faults, and waits until membership changes have finished and each member is ready.
    fn wait_whole(&mut self, rng: &mut StdRng) {
        let settled = wait::poll(CHANGE, || {
            self.mend(rng);
            (self.drained.is_empty() && self.see_off(rng)).then_some(())
        });
        assert!(settled.is_some(), "{}", everything(&self.cluster));
        for node in &self.members {
            self.cluster.wait_ready(*node);
        }
    }
}

fn choose(rng: &mut StdRng) -> Fault {
    let chosen = FAULTS.choose_weighted(rng, |(_, weight)| *weight);
    chosen.expect("the weights are right").0
}

#[test]
fn whatever_happens_in_whatever_order_every_promise_is_kept() {
    let mut rng = seeded("mischief of every kind");
    let harms = number_from_env("PHALANX_MISCHIEF", 30);
    // Some more than are likely to be needed.
    let newcomers = usize::try_from(harms / 6 + 2).expect("fits");
    let mut site = FaultyCluster::start(newcomers);
    let opened = site.cluster.open_accounts(ACCOUNTS);
    let accounts: Arc<[String]> = opened.into_iter().map(|(id, _)| id).collect();
    let mut writers =
        Workload::start_everywhere(WRITERS, &site.http_addresses, &accounts, PACE, &mut rng);
    for _ in 0..harms {
        writers.progress(LEAST_BETWEEN);
        site.fault(choose(&mut rng), &mut rng);
        wait::let_pass(Duration::from_millis(rng.random_range(0..1_500)));
        site.assert_alive();
        site.see_off(&mut rng);
        if rng.random_bool(0.6) {
            site.mend(&mut rng);
        }
    }
    site.wait_whole(&mut rng);
    site.assert_alive();
    writers.progress(LEAST_BETWEEN);
    let reply_logs = writers.stop();
    let mut checked = None;
    for node in &site.members {
        let http = Client::new(site.cluster.address(*node)).patient_for(Duration::from_secs(60));
        checked = Some(audit_by(http, &accounts, &reply_logs));
    }
    measured(
        "mischief of every kind",
        format!(
            "{:?}, members in the end {:?}: {checked:?}",
            site.done, site.members
        ),
    );
    let done: u32 = site.done.values().sum();
    assert!(
        u64::from(done) * 3 >= harms,
        "too little was done: {:?}",
        site.done
    );
}
