//! A cluster under load on a private network, and its final checks.
//!
//! A test starts it, adds load, injects and ends faults, and audits. A run with too little traffic fails.
//! Invariant: dropping a testbed kills its nodes before it removes their network.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::audit::audit_by;
use harness::client;
use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::workload::Workload;
use harness::{measured, seeded, skipped, temp_dir, wait};
use rand::rngs::StdRng;
use serde_json::Value;
use tempfile::TempDir;

use super::net::{NODES, Net};
use super::probers::{Probers, Report};
use super::stall_detector::StallDetector;

pub(crate) const SHARDS: usize = 4;
const WRITERS: i64 = 4;
const ACCOUNTS: usize = 12;
const PACE: Duration = Duration::from_millis(8);
/// The minimum of acknowledged commands per second for a valid run. Even a busy machine does far more.
const LEAST_RATE: f64 = 5.0;
/// The guaranteed p99 failover time.
const WRITABLE_WITHIN: Duration = Duration::from_secs(2);
/// A replica that lags by at most this many entries counts as caught up.
const FOLLOWS: u64 = 64;

#[derive(Debug)]
pub(crate) struct Testbed {
    pub(crate) cluster: Cluster,
    pub(crate) net: Net,
    pub(crate) stall_detector: StallDetector,
    test: String,
    /// The writers' accounts, with their shards.
    accounts: Vec<(String, usize)>,
    /// An account of each shard for the probers.
    pub(crate) posts: Vec<String>,
    rng: StdRng,
    _directory: TempDir,
}

/// The clients of a testbed.
#[derive(Debug)]
pub(crate) struct Load {
    writers: Workload,
    /// The writers' accounts.
    accounts: Arc<[String]>,
    pub(crate) probers: Probers,
    began: Instant,
}

impl Testbed {
    /// Three ready nodes with production timers; `None` where there can be no such network.
    pub(crate) fn start(test: &str) -> Option<Self> {
        Self::start_with(test, |_, setup| setup)
    }

    /// Like `start`, with a changed setup for each node.
    pub(crate) fn start_with(
        test: &str,
        change: impl Fn(u64, NodeSetup) -> NodeSetup,
    ) -> Option<Self> {
        let directory = temp_dir();
        let net = Net::create(test, directory.path())?;
        let members = NODES.map(|node| (node, net.member_address(node)));
        let setups = NODES.map(|node| {
            let mut setup = NodeSetup::member(directory.path(), node, &members)
                .production_timers()
                .set("AUTH__OPEN", true)
                .set("TRANSPORT__PLAINTEXT", true);
            setup.address = net.http_address(node);
            let wrapper = net.wrapper(node);
            let wrapper: Vec<&str> = wrapper.iter().map(String::as_str).collect();
            change(node, setup.wrapped_by(&wrapper))
        });
        let mut cluster = Cluster {
            setups: setups.to_vec(),
            nodes: vec![None, None, None],
        };
        for node in NODES {
            cluster.start(node);
        }
        let mut testbed = Self {
            cluster,
            net,
            stall_detector: StallDetector::start(),
            test: test.to_owned(),
            accounts: Vec::new(),
            posts: Vec::new(),
            rng: seeded(test),
            _directory: directory,
        };
        testbed.wait_whole();
        let opened = testbed.cluster.open_accounts(ACCOUNTS);
        let placed = |(id, position): (String, String)| (id, shard_of(&position));
        testbed.accounts = opened.into_iter().map(placed).collect();
        for shard in 0..SHARDS {
            let id = client::id_in(shard as u64, "account", "post");
            testbed.cluster.store_at(1, &client::open(&id));
            testbed.posts.push(id);
        }
        Some(testbed)
    }

    /// Clients at all nodes, with and without retries.
    pub(crate) fn load(&mut self) -> Load {
        self.load_on(&(0..SHARDS).collect::<Vec<_>>())
    }

    /// Like `load`, but the writers use only these shards.
    pub(crate) fn load_on(&mut self, shards: &[usize]) -> Load {
        let used = self
            .accounts
            .iter()
            .filter(|(_, shard)| shards.contains(shard));
        let accounts: Arc<[String]> = used.map(|(id, _)| id.clone()).collect();
        let addresses = self.cluster.addresses();
        let rng = &mut self.rng;
        let nodes: Vec<(u64, SocketAddr)> = NODES.into_iter().zip(addresses.clone()).collect();
        Load {
            writers: Workload::start_paced(WRITERS, &addresses, &accounts, PACE, rng),
            accounts,
            probers: Probers::start(&nodes, &self.posts),
            began: Instant::now(),
        }
    }

    pub(crate) fn writers_accounts(&self) -> Vec<String> {
        self.accounts.iter().map(|(id, _)| id.clone()).collect()
    }

    /// A random duration, to vary the timing of faults.
    pub(crate) fn random_ms(&mut self, range: std::ops::Range<u64>) -> Duration {
        Duration::from_millis(rand::RngExt::random_range(&mut self.rng, range))
    }

    /// The shards as a node sees them; `None` when it does not answer.
    pub(crate) fn shards(&self, node: u64) -> Option<Vec<Value>> {
        self.cluster.shards(node)
    }

    /// Who leads each shard, as all nodes agree.
    pub(crate) fn leaders(&self) -> Vec<u64> {
        wait::until("all nodes agree who leads", SOON, || {
            let leaders = |node| -> Option<Vec<u64>> {
                let shards = self.shards(node)?;
                shards
                    .iter()
                    .map(|shard| shard["leader"].as_u64())
                    .collect()
            };
            let first = leaders(1)?;
            let agreed = leaders(2).as_ref() == Some(&first) && leaders(3).as_ref() == Some(&first);
            agreed.then_some(first)
        })
    }

    /// The node that leads most shards, and which.
    pub(crate) fn busiest(&self) -> (u64, Vec<usize>) {
        let leaders = self.leaders();
        let led = |node: u64| -> Vec<usize> {
            let own = leaders.iter().enumerate().filter(|(_, l)| **l == node);
            own.map(|(shard, _)| shard).collect()
        };
        let all = NODES.map(|node| (node, led(node)));
        let busiest = all.into_iter().max_by_key(|(_, shards)| shards.len());
        busiest.expect("there are three nodes")
    }

    /// The other two.
    pub(crate) fn others(node: u64) -> Vec<u64> {
        NODES.into_iter().filter(|other| *other != node).collect()
    }

    /// All links to and from a node.
    pub(crate) fn ways_of(node: u64) -> Vec<(u64, u64)> {
        let others = Self::others(node).into_iter();
        others
            .flat_map(|other| [(node, other), (other, node)])
            .collect()
    }

    /// Transfers a shard's leadership, retrying until it succeeds.
    pub(crate) fn transfer(&self, shard: usize, to: u64) {
        self.cluster.transfer(shard, to);
    }

    /// Heals the network and waits until every node is connected and caught up.
    pub(crate) fn mend(&mut self) {
        let began = Instant::now();
        self.net.mend();
        self.wait_whole();
        measured(
            &format!("{}, whole again", self.test),
            format!("{:?}", began.elapsed()),
        );
    }

    /// Waits until every node is ready, connected and caught up.
    pub(crate) fn wait_whole(&self) {
        let mut last = None;
        let whole = wait::poll(SOON * 2, || {
            last = self.lacks();
            last.is_none().then_some(())
        });
        assert!(
            whole.is_some(),
            "the cluster is not whole: {last:?}\n{}",
            self.logs()
        );
    }

    /// The first reason why the cluster is not healthy, if any.
    fn lacks(&self) -> Option<String> {
        for node in NODES {
            let mut http =
                Client::new(self.cluster.address(node)).patient_for(Duration::from_secs(3));
            let mut get = |target: &str| http.try_send(&Request::get(target));
            match get("/readyz?verbose") {
                Ok(answer) if answer.status == 200 => {}
                other => return Some(format!("node {node} is not ready: {other:?}")),
            }
            let Ok(view) = get("/v1/cluster") else {
                return Some(format!("node {node} does not show the cluster"));
            };
            let members = view.json()["members"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            let apart = members
                .iter()
                .find(|member| !matches!(member["state"].as_str(), Some("this" | "connected")));
            if let Some(member) = apart {
                return Some(format!("node {node} misses {member}"));
            }
            for shard in self.shards(node).unwrap_or_default() {
                let followers = shard["followers"].as_array().cloned().unwrap_or_default();
                let behind = |f: &Value| f["lag"].as_u64().is_none_or(|lag| lag > FOLLOWS);
                if followers.len() < 2 || followers.iter().any(behind) {
                    return Some(format!("node {node} sees {shard}"));
                }
            }
        }
        None
    }

    /// Waits until each shard accepts a write through these nodes, and returns each outage since `harm`.
    pub(crate) fn outages(
        &self,
        load: &Load,
        shards: &[usize],
        through: &[u64],
        harm: FaultTime,
    ) -> Vec<Outage> {
        let outage = |shard: &usize| {
            let first_write = || load.probers.first_write(*shard, through, harm.done);
            let writable = wait::poll(SOON, first_write).unwrap_or_else(|| {
                panic!("shard {shard} is not writable again\n{}", self.logs());
            });
            Outage {
                lasted: writable - harm.began,
                counts: self.stall_detector.held(harm.began, writable),
            }
        };
        shards.iter().map(outage).collect()
    }

    /// Waits until every node has acknowledged two more writes in every shard, with a read between them.
    pub(crate) fn wait_served(&self, load: &Load) {
        let shards: Vec<usize> = (0..SHARDS).collect();
        for _ in 0..2 {
            let now = FaultTime::now();
            for node in NODES {
                self.outages(load, &shards, &[node], now);
            }
        }
    }

    /// Stops the load, waits for the replicas to converge, and audits all replies.
    pub(crate) fn finish(self, load: Load) -> Report {
        self.finish_and(load, |_| ())
    }

    /// Like `finish`, and calls `look` once the writes have stopped.
    pub(crate) fn finish_and(self, load: Load, look: impl FnOnce(&Self)) -> Report {
        let lasted = load.began.elapsed();
        let reply_logs = load.writers.stop();
        let report = load.probers.stop();
        let acks: usize = reply_logs.iter().map(|log| log.acks.len()).sum();
        let rate = (acks + report.writes()) as f64 / lasted.as_secs_f64();
        self.wait_whole();
        self.cluster.wait_same_logs();
        look(&self);
        let checked = audit_by(self.cluster.anywhere(), &load.accounts, &reply_logs);
        report.audit(&mut self.cluster.anywhere());
        measured(
            &format!("{}, acknowledged commands", self.test),
            format!("{rate:.0}/s; of writers {checked:?}"),
        );
        measured(&format!("{}, probers", self.test), report.summary());
        assert!(
            rate >= LEAST_RATE,
            "too little happened to mean anything: {rate:.1}/s"
        );
        let ids = self.accounts.iter().map(|(id, _)| id).chain(&self.posts);
        self.cluster.assert_copies_agree(SHARDS, ids);
        report
    }

    /// What every node wrote, for a failure's message.
    pub(crate) fn logs(&self) -> String {
        self.cluster.logs()
    }
}

impl Load {
    /// Panics when a client had to give up, so that a long run ends early.
    pub(crate) fn check(&mut self) {
        self.writers.check();
    }
}

/// The interval in which a fault was injected.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FaultTime {
    /// Just before the injection. Outages are measured from here.
    pub(crate) began: Instant,
    /// Just after the injection. Only later requests are sure to meet the fault.
    pub(crate) done: Instant,
}

impl FaultTime {
    /// Runs and times `deed`.
    pub(crate) fn of(deed: impl FnOnce()) -> Self {
        let began = Instant::now();
        deed();
        let done = Instant::now();
        Self { began, done }
    }

    /// The current instant, without a fault.
    pub(crate) fn now() -> Self {
        Self::of(|| ())
    }
}

/// How long a shard was not writable.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outage {
    pub(crate) lasted: Duration,
    /// Whether the machine ran without stalls meanwhile.
    pub(crate) counts: bool,
}

/// `assert_within` with the guaranteed failover time.
pub(crate) fn assert_short(what: &str, outages: &[Outage]) {
    assert_within(what, outages, WRITABLE_WITHIN);
}

/// Prints the outages and asserts that their p99 is within `limit`. With fewer than 100 samples, the
/// median must be within `limit`, and the maximum within twice that.
pub(crate) fn assert_within(what: &str, outages: &[Outage], limit: Duration) {
    let counted = outages.iter().filter(|outage| outage.counts);
    let mut times: Vec<Duration> = counted.map(|outage| outage.lasted).collect();
    times.sort_unstable();
    measured(
        &format!("{what}, writable again after"),
        format!(
            "{}; {} left out because the machine stood still",
            spread(&times),
            outages.len() - times.len()
        ),
    );
    if times.is_empty() {
        // Without a valid measurement, the test must not count as passed.
        return skipped(what, "the machine stood still during each measurement");
    }
    if times.len() < 100 {
        assert!(percentile(&times, 50) < limit, "{what}: {times:?}");
        assert!(percentile(&times, 100) < limit * 2, "{what}: {times:?}");
    } else {
        assert!(percentile(&times, 99) < limit, "{what}: {times:?}");
    }
}

/// The distribution of sorted times in words.
pub(crate) fn spread(times: &[Duration]) -> String {
    let at = |percent| percentile(times, percent).as_millis();
    format!(
        "{} times, p50 {} ms, p90 {} ms, p99 {} ms, most {} ms",
        times.len(),
        at(50),
        at(90),
        at(99),
        times.last().copied().unwrap_or_default().as_millis()
    )
}

/// The nearest-rank percentile of sorted times.
pub(crate) fn percentile(times: &[Duration], percent: usize) -> Duration {
    let rank = (times.len() * percent).div_ceil(100).max(1);
    times.get(rank - 1).copied().unwrap_or_default()
}

/// The shard that a position lies in.
pub(crate) fn shard_of(position: &str) -> usize {
    let (shard, _) = position.split_once(':').expect("a position has two parts");
    shard.parse().expect("a shard is a number")
}
