//! One run: a cluster, its clients, what is done to it, and the checks at the end. Everything follows
//! from the seed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use harness::unique::history::Verdict;
use parking_lot::Mutex;
use phalanx::settings::{Peer, ReadMode, Settings};
use phalanx_actors::format::record::Record;
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::ports::{Clock as _, Journal as _};
use phalanx_net::NodeId;
use phalanx_net::status::{MemberRole, MemberView, ShardView};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::checks::{self, Copy};
use crate::clients::{Action, Behaviour, Client, ClientContext, Endpoints, Outcome};
use crate::damage_tracker::{DamageTracker, Tally};
use crate::effects::{self, checks::EffectTally};
use crate::erasure::{self, Register, checks::ErasureTally};
use crate::faults::{self, FaultCounts};
use crate::network::{LinkConditions, Network};
use crate::node::{DISK_US, Node, START_US, SimulatedClock};
use crate::originals::Originals;
use crate::seeded_rng::{SeededRng, Trace};
use crate::siege;
use crate::transactions::{self, TransactionLog, checks::TransactionTally};
use crate::unique::{self, UniqueHistory, stages::StageTally};
use crate::watch::Terms;

/// Once all faults have ended, every shard must answer on every node within this time.
const RECOVERY: Duration = Duration::from_secs(12);
/// The time allowed for all repairs. A replica that was damaged repeatedly has to wait.
const REPAIR: Duration = Duration::from_secs(120);
/// Aggregates of a run.
const STREAMS: usize = 6;
/// The fewest acknowledged commands for a valid run.
const FLOOR: usize = 1;

/// The last index of each replica's log, and the one up to which it is applied.
type LogIndexes = Vec<(Option<u64>, Option<u64>)>;

#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) hash: u64,
    pub(crate) steps: u64,
    pub(crate) acknowledged: usize,
    pub(crate) reads: usize,
    pub(crate) unknown: usize,
    pub(crate) injected: FaultCounts,
    pub(crate) tally: Tally,
    pub(crate) effects: EffectTally,
    pub(crate) transactions: TransactionTally,
    pub(crate) erasures: ErasureTally,
    pub(crate) names: Verdict,
    pub(crate) stages: StageTally,
    /// The longest write outage of a connected majority during `siege::lay`.
    pub(crate) outage: Duration,
    pub(crate) simulated: Duration,
    pub(crate) violations: Vec<String>,
}

/// A cluster with everything around it.
pub(crate) struct World {
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Arc<Network>,
    pub(crate) trace: Arc<Trace>,
    pub(crate) context: Arc<ClientContext>,
    pub(crate) transaction_log: Arc<TransactionLog>,
    pub(crate) register: Arc<Register>,
    pub(crate) originals: Arc<Originals>,
    pub(crate) unique_history: Arc<Mutex<UniqueHistory>>,
    pub(crate) rng: SeededRng,
    pub(crate) clock: Arc<SimulatedClock>,
    /// A node that did not found the cluster and waits to be added.
    pub(crate) newcomer: Option<NodeId>,
    /// Changes of the members that were asked for.
    pub(crate) changes_asked: u32,
    pub(crate) shards: u32,
    /// Whether rows on disks are damaged in this run.
    pub(crate) damages: bool,
    pub(crate) damage_tracker: Arc<DamageTracker>,
    /// The replication factor.
    factor: usize,
    /// The client tasks.
    clients: Vec<JoinHandle<()>>,
    client_numbers: usize,
}

/// Runs a seed. To be called on a runtime with paused time.
pub(crate) async fn run(seed: u64, prints: bool) -> Report {
    let trace = Trace::new(prints);
    let rng = SeededRng::new(seed);
    let mut world = World::found(&rng, Arc::clone(&trace));
    for node in &mut world.nodes {
        node.start().await;
    }
    world.update_endpoints();
    for _ in 0..rng.between(3, 6) {
        world.send_client(Behaviour::usual(STREAMS));
    }
    let sagas = effects::Client::new(&world);
    world.clients.push(tokio::spawn(sagas.run()));
    for _ in 0..2 {
        let client = transactions::Client::new(&world);
        world.clients.push(tokio::spawn(client.run()));
        let contender = unique::Client::new(&world);
        world.clients.push(tokio::spawn(contender.run()));
    }
    let erasures = erasure::Client::new(&world);
    world.clients.push(tokio::spawn(erasures.run()));
    let mut injected = Box::pin(faults::make(&mut world)).await;
    Box::pin(world.make_whole()).await;
    let outage = Box::pin(siege::lay(&mut world)).await;
    Box::pin(world.make_whole()).await;
    Box::pin(unique::Client::new(&world).probe()).await;
    Box::pin(world.settle()).await;
    Box::pin(faults::join_when_full(&mut world, &mut injected)).await;
    world.check_times();
    // Timers are still pending here, so there are rows to compare.
    world.check_effect_rows();
    Box::pin(erasure::purge_all(&world)).await;
    let days = Box::pin(effects::let_days_pass(&mut world)).await;
    let (effects, transactions, erasures, names) = world.check(days);
    let stages = Box::pin(unique::stages::run(&mut world)).await;
    let operation_log = &world.context.operation_log;
    let acknowledged = operation_log.count(|o| matches!(o.outcome, Outcome::Accepted { .. }));
    if acknowledged < FLOOR {
        trace.violated(format!("only {acknowledged} commands were acknowledged"));
    }
    Report {
        acknowledged,
        reads: operation_log
            .count(|o| matches!(o.outcome, Outcome::State { .. } | Outcome::NotFound)),
        unknown: operation_log.count(|o| o.outcome == Outcome::Unknown),
        injected,
        tally: world.damage_tracker.tally(),
        effects,
        transactions,
        erasures,
        names,
        stages,
        outage,
        simulated: trace.elapsed(),
        hash: trace.hash(),
        steps: trace.steps(),
        violations: trace.violations(),
    }
}

impl World {
    fn found(rng: &SeededRng, trace: Arc<Trace>) -> Self {
        let count = if rng.happens(0.25) { 5 } else { 3 };
        let newcomer = (count == 3 && rng.happens(0.4)).then_some(4);
        let members: Vec<NodeId> = (1..=newcomer.unwrap_or(count)).collect();
        let shards = u32::try_from(rng.between(1, 3)).unwrap();
        let conditions = LinkConditions {
            delay_us: *rng.pick(&[(50, 400), (200, 2_000), (1_000, 15_000)]),
            straggles: *rng.pick(&[0.0, 0.002, 0.02]),
            straggle_ms: *rng.pick(&[(10, 60), (50, 700)]),
            repeats: *rng.pick(&[0.0, 0.005, 0.05]),
            breaks: *rng.pick(&[0.0, 0.0005, 0.005]),
        };
        let all = settings(&members, newcomer, shards, rng);
        trace.note(&format!(
            "{count} nodes, newcomer {newcomer:?}, {shards} shards, {conditions:?}"
        ));
        let transport = all[0].transport.clone();
        let network = Network::new(
            members,
            conditions,
            transport,
            rng.fork(),
            Arc::clone(&trace),
        );
        let clock = SimulatedClock::new(rng.between(1, count));
        let terms = Terms::new(Arc::clone(&trace));
        let damage_tracker = DamageTracker::new(Arc::clone(&trace));
        let originals = Arc::new(Originals::new(shards));
        let factor = usize::try_from(all[0].cluster.replication_factor).unwrap();
        let nodes: Vec<Node> = all
            .into_iter()
            .map(|settings| {
                let (network, terms) = (Arc::clone(&network), Arc::clone(&terms));
                let (damage_tracker, clock) = (Arc::clone(&damage_tracker), Arc::clone(&clock));
                let (originals, rng) = (Arc::clone(&originals), rng.fork());
                Node::new(
                    settings,
                    network,
                    terms,
                    damage_tracker,
                    originals,
                    rng,
                    clock,
                )
            })
            .collect();
        let stream = |number| StreamName::new("account", &format!("a{number}")).unwrap();
        let context = Arc::new(ClientContext {
            endpoints: Endpoints::default(),
            operation_log: Default::default(),
            trace: Arc::clone(&trace),
            streams: (0..STREAMS).map(stream).collect(),
            closing: AtomicBool::new(false),
            quiet: Mutex::default(),
        });
        Self {
            register: Register::new(&nodes),
            originals,
            nodes,
            network,
            trace,
            context,
            transaction_log: Arc::default(),
            unique_history: Arc::default(),
            rng: rng.fork(),
            clock,
            newcomer,
            changes_asked: 0,
            shards,
            damages: rng.happens(0.6),
            damage_tracker,
            factor,
            clients: Vec::new(),
            client_numbers: 0,
        }
    }

    /// Replaces all nodes by a stopped cluster of one with these logs, as a restore does.
    pub(crate) fn replace_cluster(&mut self, logs: Vec<Vec<Record>>) {
        let counts = Vec::from_iter(logs.iter().map(Vec::len));
        self.trace.note(&format!("a restore of {counts:?} records"));
        self.nodes.iter_mut().for_each(Node::crash);
        self.network = self.network.separate(1);
        let mut node = Node::new(
            settings(&[1], None, self.shards, &self.rng).remove(0),
            Arc::clone(&self.network),
            Terms::new(Arc::clone(&self.trace)),
            DamageTracker::new(Arc::clone(&self.trace)),
            // Nothing is purged after the restore.
            Arc::new(Originals::new(0)),
            self.rng.fork(),
            Arc::clone(&self.clock),
        );
        node.build = self.nodes[0].build;
        node.seed(logs);
        self.nodes = vec![node];
    }

    pub(crate) fn client(&mut self, behaviour: Behaviour) -> Client {
        self.client_numbers += 1;
        Client {
            number: self.client_numbers,
            behaviour,
            rng: self.rng.fork(),
            context: Arc::clone(&self.context),
            requests: 0,
            heard: vec![0; STREAMS],
        }
    }

    /// Starts one more client.
    pub(crate) fn send_client(&mut self, behaviour: Behaviour) {
        let client = self.client(behaviour);
        self.clients.push(tokio::spawn(client.run()));
    }

    /// A node's index in `nodes`.
    pub(crate) fn place(&self, node: NodeId) -> usize {
        self.nodes.iter().position(|n| n.id == node).unwrap()
    }

    /// Tells clients which nodes are running.
    pub(crate) fn update_endpoints(&self) {
        let endpoints = self.nodes.iter().filter_map(Node::endpoint).collect();
        self.context.endpoints.set(endpoints);
    }

    /// A shard's serving leader, and the status that it reports.
    pub(crate) fn led(&self, shard: u32) -> Option<(NodeId, ShardView)> {
        let views = self.nodes.iter().filter_map(Node::core);
        let leads = views.filter_map(|core| {
            let view = core.steward.node_view();
            let at = view.shards.into_iter().find(|at| at.shard == shard)?;
            (at.leader == Some(view.node) && at.serving).then_some((view.node, at))
        });
        leads.max_by_key(|(_, at)| at.term)
    }

    /// Damages a node's replica if `may_damage` allows it. Returns whether it did.
    pub(crate) fn damage(&self, at: usize, shard: u32) -> bool {
        let allowed = self.may_damage(at);
        if allowed {
            let bits = *self.rng.pick(&[1, 8, 64]);
            self.nodes[at].damage(shard, bits);
        }
        allowed
    }

    /// Whether a node's replicas may be damaged: each shard must keep a majority of intact voters on other
    /// nodes, also during the repair.
    fn may_damage(&self, at: usize) -> bool {
        let node = self.nodes[at].id;
        // The tracker does not count a discarded replica, which may have been damaged again since.
        let flipped = |other: &Node| (0..self.shards).any(|shard| other.has_flipped_bits(shard));
        let whole =
            |other: &Node| other.is_up() && !self.damage_tracker.has(other.id) && !flipped(other);
        let others_are_whole = self
            .nodes
            .iter()
            .all(|other| other.id == node || whole(other));
        let suffice = |shard| {
            let Some((_, led)) = self.led(shard) else {
                return false;
            };
            let newest = self.newest_term(shard) == led.term;
            let others = led.voters.iter().filter(|voter| **voter != node).count();
            newest && !led.changing && others > self.factor / 2
        };
        self.nodes[at].is_up() && others_are_whole && (0..self.shards).all(suffice)
    }

    /// The newest term of a shard that anybody knows of.
    fn newest_term(&self, shard: u32) -> u64 {
        let views = self.nodes.iter().filter_map(Node::core);
        let shards = views.flat_map(|core| core.steward.node_view().shards);
        let terms = shards.filter(|at| at.shard == shard).map(|at| at.term);
        terms.max().unwrap_or_default()
    }

    /// Ends all faults, stops the clients, and waits for the cluster to recover.
    async fn make_whole(&mut self) {
        self.mend().await;
        self.context.closing.store(true, Ordering::SeqCst);
        self.recover().await;
        for client in std::mem::take(&mut self.clients) {
            client.await.unwrap();
        }
        let prober = transactions::Client::new(self);
        Box::pin(prober.probe(RECOVERY)).await;
        self.heal().await;
        self.settle().await;
    }

    /// Ends all faults.
    pub(crate) async fn mend(&mut self) {
        self.trace.note("all is mended");
        self.network.calm_down();
        self.clock.error_us.store(0, Ordering::Relaxed);
        for node in &mut self.nodes {
            *node.disk_us.lock() = DISK_US;
            node.fill_disk(false);
            if !node.is_up() {
                node.start().await;
            }
        }
        self.update_endpoints();
    }

    /// Every aggregate must be usable through every node before long.
    async fn recover(&mut self) {
        let mut prober = self.client(Behaviour::usual(STREAMS));
        let endpoints = self.context.endpoints.all();
        let deadline = Instant::now() + RECOVERY;
        for at in 0..STREAMS {
            for endpoint in &endpoints {
                self.context.endpoints.set(vec![endpoint.clone()]);
                loop {
                    let read = prober.ask(at, Action::Read, 1).await;
                    if matches!(read, Outcome::State { .. } | Outcome::NotFound) {
                        break;
                    }
                    if Instant::now() > deadline {
                        let stream = self.context.streams[at].id();
                        self.trace.violated(format!(
                            "{stream} cannot be read through node {} {RECOVERY:?} after all was \
                             mended: {read:?}",
                            endpoint.node
                        ));
                        break;
                    }
                }
            }
            self.context.endpoints.set(endpoints.clone());
            loop {
                let action = if prober.heard[at] == 0 {
                    Action::Open
                } else {
                    Action::Deposit(1)
                };
                let stored = prober.ask(at, action, 5).await;
                if matches!(stored, Outcome::Accepted { .. }) {
                    break;
                }
                if Instant::now() > deadline {
                    let stream = self.context.streams[at].id();
                    self.trace.violated(format!(
                        "{stream} takes no commands {RECOVERY:?} after all was mended: {stored:?}"
                    ));
                    break;
                }
            }
        }
    }

    /// Finds all damage by reading every replica, and waits for the repairs. Restarts nodes to find damage
    /// in data that is read only at startup.
    async fn heal(&mut self) {
        if !self.damages {
            return;
        }
        self.read_copies().await;
        for at in 0..self.nodes.len() {
            let node = self.nodes[at].id;
            let is_left = |shard| self.votes(node, shard) && self.nodes[at].has_flipped_bits(shard);
            if (0..self.shards).any(is_left) {
                self.nodes[at].crash();
                self.nodes[at].start().await;
            }
        }
        self.update_endpoints();
        self.read_copies().await;
        // A damaged row of an effect may have been deleted since, without being read.
        self.nodes.iter().for_each(Node::flush_index);
        for (node, shard) in self
            .nodes
            .iter()
            .flat_map(|n| (0..self.shards).map(move |s| (n, s)))
        {
            if self.votes(node.id, shard) && node.has_flipped_bits(shard) {
                let what = format!("node {}, shard {shard}: damage is left", node.id);
                self.trace.violated(what);
            }
        }
    }

    fn votes(&self, node: NodeId, shard: u32) -> bool {
        let led = self.led(shard);
        led.is_some_and(|(_, at)| at.voters.contains(&node))
    }

    /// Reads all replicas, and waits until the damage found is repaired.
    async fn read_copies(&self) {
        self.repair().await;
        for shard in 0..self.shards {
            for node in self.copies(shard) {
                let read = Copy::read(node.journal().unwrap(), shard);
                let what = read.map_or_else(|error| error.to_string(), |_| "whole".to_owned());
                self.trace
                    .note(&format!("node {}, shard {shard} is read: {what}", node.id));
            }
        }
        self.repair().await;
    }

    /// Waits until each shard has all its voters, and no member refuses a replica.
    async fn repair(&self) {
        let deadline = Instant::now() + REPAIR;
        while let Some(lacks) = self.lacks() {
            if Instant::now() > deadline {
                self.trace
                    .violated(format!("a damaged copy is not repaired: {lacks}"));
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Describes the first shard that is not fully repaired. Ignores the replicas of removed members.
    fn lacks(&self) -> Option<String> {
        (0..self.shards).find_map(|shard| {
            let Some((leader, led)) = self.led(shard) else {
                return Some(format!("shard {shard} has no leader"));
            };
            if led.voters.len() < self.factor || led.changing {
                return Some(format!("shard {shard}: {led:?}"));
            }
            let members = self.nodes[self.place(leader)].members();
            let mut refusing = self.nodes.iter().filter(|node| {
                members.contains(&node.id) && node.journal().unwrap().is_damaged(shard)
            });
            let refusing = refusing.next()?.id;
            Some(format!("node {refusing} refuses shard {shard}: {led:?}"))
        })
    }

    /// Waits until no change of the members is under way.
    pub(crate) async fn arrive(&self) {
        let deadline = Instant::now() + RECOVERY * 2;
        loop {
            let mut views = Vec::new();
            for node in &self.nodes {
                views.push(node.core().unwrap().steward.cluster().await);
            }
            let under_way = views.iter().find(|view| {
                let changing =
                    |m: &MemberView| matches!(m.role, MemberRole::Joining | MemberRole::Leaving);
                view.pending_moves > 0 || view.members.iter().any(changing)
            });
            let Some(view) = under_way else {
                return;
            };
            if Instant::now() > deadline {
                self.trace
                    .violated(format!("a change of the members does not end: {view:?}"));
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Waits until the replicas of all shards agree at the same moment, because a late election can add an
    /// entry to a shard that already agreed.
    pub(crate) async fn settle(&self) {
        self.arrive().await;
        let deadline = Instant::now() + RECOVERY;
        while let Some((shard, ends)) = self.apart() {
            if Instant::now() > deadline {
                self.trace
                    .violated(format!("shard {shard}: copies do not meet: {ends:?}"));
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// A shard whose replicas have not converged, with each replica's last and applied index.
    fn apart(&self) -> Option<(u32, LogIndexes)> {
        (0..self.shards).find_map(|shard| {
            let ends: LogIndexes = self
                .copies(shard)
                .map(|node| {
                    let journal = node.journal().unwrap();
                    let last = journal.log_bounds(shard).unwrap().map(|b| b.last_index);
                    let applied = journal.applied(shard).unwrap().map(|a| a.index);
                    (last, applied)
                })
                .collect();
            let first = ends.first().copied().unwrap_or_default();
            let indexed = self.copies(shard).all(|node| {
                let journal = node.journal().unwrap();
                journal.indexed_position(shard) == journal.last_position(shard).unwrap()
            });
            let meet = indexed && ends.iter().all(|end| *end == first && end.0 == end.1);
            let meet = meet && !ends.is_empty();
            (!meet).then_some((shard, ends))
        })
    }

    /// A shard's voters, according to its leader. Having a Raft group proves nothing, as every node runs
    /// one per shard.
    pub(crate) fn copies(&self, shard: u32) -> impl Iterator<Item = &Node> {
        let voters = self.led(shard).map(|(_, at)| at.voters);
        let voters = voters.unwrap_or_default();
        self.nodes
            .iter()
            .filter(move |node| voters.contains(&node.id))
    }

    /// No record is dated by a wrong clock. The checks that no timer is early rely on these times.
    fn check_times(&self) {
        let run_us = START_US..=self.clock.now().as_microsecond();
        for shard in 0..self.shards {
            for node in self.copies(shard).take(1) {
                let log = Copy::read(node.journal().unwrap(), shard).unwrap().log;
                for record in checks::records(&log).filter(|it| !run_us.contains(&it.time_us)) {
                    let (stream, time_us) = (&record.stream, record.time_us);
                    self.trace
                        .violated(format!("{stream} is dated {time_us}, outside {run_us:?}"));
                }
            }
        }
    }

    /// All replicas of a shard have the same effect rows.
    fn check_effect_rows(&self) {
        for shard in 0..self.shards {
            let rows = |node: &Node| node.journal().unwrap().all_effect_rows(shard).unwrap();
            let all: Vec<_> = self.copies(shard).map(rows).collect();
            if all.iter().any(|rows| *rows != all[0]) {
                let counts: Vec<_> = all.iter().map(BTreeMap::len).collect();
                self.trace.violated(format!(
                    "shard {shard}: the replicas' effect rows differ; they have {counts:?}"
                ));
            }
        }
    }

    /// `days` is how far the clock has jumped.
    fn check(&self, days: i64) -> (EffectTally, TransactionTally, ErasureTally, Verdict) {
        self.check_effect_rows();
        let mut longest = BTreeMap::new();
        for shard in 0..self.shards {
            let read = |node: &Node| Copy::read(node.journal().unwrap(), shard).unwrap();
            let copies: Vec<_> = self
                .copies(shard)
                .map(|node| (node.id, read(node)))
                .collect();
            checks::copies_agree(&self.trace, shard, &copies);
            for (node, copy) in &copies {
                transactions::checks::every_entry_conserves_money(&self.trace, *node, &copy.log);
            }
            let logs = copies.into_iter().map(|(_, copy)| copy.log);
            let log = logs.max_by_key(Vec::len);
            let log = log.unwrap_or_default();
            self.trace
                .note(&format!("shard {shard}: {} entries", log.len()));
            longest.insert(shard, log);
        }
        let operation_log = self.context.operation_log.operations();
        checks::history_fits(&self.trace, &longest, &operation_log);
        (
            effects::checks::effects_fit(&self.trace, &longest, days),
            transactions::checks::transactions_fit(&self.trace, &longest, &self.transaction_log),
            erasure::checks::erasures_fit(&self.trace, &longest, &self.originals, &self.register),
            self.unique_history
                .lock()
                .check(&self.trace, &longest, &self.originals),
        )
    }
}

/// The settings of every node.
fn settings(
    members: &[NodeId],
    newcomer: Option<NodeId>,
    shards: u32,
    rng: &SeededRng,
) -> Vec<Settings> {
    let reads = *rng.pick(&[ReadMode::Lease, ReadMode::Lease, ReadMode::ReadIndex]);
    let resident = usize::try_from(*rng.pick(&[2, 1_000])).unwrap();
    let of = |id: &NodeId| {
        let mut settings = Settings::default();
        settings.node.id = *id;
        settings.cluster.name = "simulated".to_owned();
        settings.cluster.advertise = format!("node-{id}:7080");
        settings.cluster.shards = shards;
        settings.cluster.reads = reads;
        settings.cluster.peers = members
            .iter()
            .filter(|member| *member != id && (newcomer == Some(*id) || newcomer != Some(**member)))
            .map(|member| Peer {
                id: *member,
                address: format!("node-{member}:7080"),
            })
            .collect();
        settings.cluster.bootstrap = newcomer != Some(*id);
        if members.len() == 5 {
            settings.cluster.replication_factor = 5;
        }
        // `plots::stragglers` blocks a lane for up to 1.6 s, which its connection must survive.
        settings.transport.keepalive_timeout_ms = 1500;
        // Frequent passivation, eviction and snapshots.
        settings.actors.max_resident = resident;
        settings.journal.keep_moved_replicas_s = 1;
        settings.actors.state_cache_bytes = 1_200;
        settings.actors.idle_timeout_s = 1;
        settings.actors.snapshot_every_events = 4;
        settings.actors.snapshot_on_passivation_events = 2;
        settings.raft.max_batch_commands = 8;
        settings
    };
    members.iter().map(of).collect()
}
