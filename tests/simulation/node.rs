//! A simulated node: the real journal on a simulated disk, and the real core on top.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use phalanx::domain::move_money::MoveMoney;
use phalanx::domain::{Account, Customer, StandingOrder, Transfer};
use phalanx::node::core::{Core, CoreDeps};
use phalanx::settings::Settings;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::Clock;
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_cluster::membership::cache::MembershipCache;
use phalanx_cluster::routing::Router;
use phalanx_journal::{
    Done, FatalHook, Identity, Journal, JournalOptions, MemoryDisk, Storage, Survivors,
};
use phalanx_net::NodeId;
use phalanx_net::rpc::peers::Peers;
use phalanx_replication::storage::seed::LogSeed;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::damage_tracker::DamageTracker;
use crate::effects::alarm::Alarm;
use crate::erasure::person::Person;
use crate::network::Network;
use crate::originals::Originals;
use crate::seeded_rng::{SeededRng, Trace};
use crate::unique::profile::{self, Build};
use crate::watch::Terms;

/// The true time at the start of a run.
pub(crate) const START_US: i64 = 1_700_000_000_000_000;

/// The true simulated time.
#[derive(Debug)]
pub(crate) struct SimulatedClock {
    began: Instant,
    jumped_us: AtomicI64,
    /// The one node whose wall clock may be wrong, and by how much.
    pub(crate) faulty: NodeId,
    pub(crate) error_us: AtomicI64,
}

impl SimulatedClock {
    pub(crate) fn new(faulty: NodeId) -> Arc<Self> {
        Arc::new(Self {
            began: Instant::now(),
            jumped_us: AtomicI64::new(0),
            faulty,
            error_us: AtomicI64::new(0),
        })
    }

    /// Sets the time of day forward. The monotonic clock does not notice.
    pub(crate) fn jump(&self, by_us: i64) {
        self.jumped_us.fetch_add(by_us, Ordering::Relaxed);
    }
}

impl Clock for SimulatedClock {
    fn now(&self) -> Timestamp {
        let since = i64::try_from(self.began.elapsed().as_micros()).unwrap();
        let jumped = self.jumped_us.load(Ordering::Relaxed);
        Timestamp::from_microsecond(START_US + since + jumped).unwrap()
    }

    fn monotonic_ns(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap()
    }
}

/// The clocks of one node.
#[derive(Debug)]
struct NodeClock(NodeId, Arc<SimulatedClock>);

impl Clock for NodeClock {
    fn now(&self) -> Timestamp {
        let Self(node, clock) = self;
        let error_us = clock.error_us.load(Ordering::Relaxed) * i64::from(*node == clock.faulty);
        clock.now() + SignedDuration::from_micros(error_us)
    }

    fn monotonic_ns(&self) -> u64 {
        self.1.monotonic_ns()
    }
}

pub(crate) struct Node {
    pub(crate) id: NodeId,
    settings: Settings,
    /// Survives crashes, because a real node syncs its roster before using it.
    roster: Arc<MembershipCache>,
    disk: MemoryDisk,
    network: Arc<Network>,
    trace: Arc<Trace>,
    rng: Arc<SeededRng>,
    clock: Arc<SimulatedClock>,
    /// Who served which shard in which term, over all nodes.
    terms: Arc<Terms>,
    /// Which replicas were damaged, over all nodes.
    damage_tracker: Arc<DamageTracker>,
    originals: Arc<Originals>,
    /// How long the disk takes for a write, in microseconds.
    pub(crate) disk_us: Arc<Mutex<(u64, u64)>>,
    /// The code version that the node runs from its next start.
    pub(crate) build: Build,
    running: Option<Running>,
}

struct Running {
    core: Core,
    journal: Journal,
    disk: JoinHandle<()>,
    watches: Vec<JoinHandle<()>>,
    gone: watch::Sender<bool>,
}

/// How a client uses a node.
#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) node: NodeId,
    pub(crate) router: Router,
    /// Turns true when the node crashes.
    pub(crate) gone: watch::Receiver<bool>,
}

/// How often an idle journal writer checks for free space.
const SPACE_POLL: Duration = Duration::from_millis(100);

/// How long a healthy disk takes, in microseconds.
pub(crate) const DISK_US: (u64, u64) = (80, 1_500);

impl Node {
    pub(crate) fn new(
        settings: Settings,
        network: Arc<Network>,
        terms: Arc<Terms>,
        damage_tracker: Arc<DamageTracker>,
        originals: Arc<Originals>,
        rng: SeededRng,
        clock: Arc<SimulatedClock>,
    ) -> Self {
        Self {
            id: settings.node.id,
            roster: Arc::new(roster(&settings)),
            settings,
            disk: MemoryDisk::stepped(),
            trace: Arc::clone(&network.trace),
            network,
            rng: Arc::new(rng),
            clock,
            terms,
            damage_tracker,
            originals,
            disk_us: Arc::new(Mutex::new(DISK_US)),
            build: profile::ORIGINAL,
            running: None,
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.running.is_some()
    }

    pub(crate) fn endpoint(&self) -> Option<Endpoint> {
        let running = self.running.as_ref()?;
        Some(Endpoint {
            node: self.id,
            router: running.core.router.clone(),
            gone: running.gone.subscribe(),
        })
    }

    pub(crate) fn core(&self) -> Option<&Core> {
        self.running.as_ref().map(|running| &running.core)
    }

    pub(crate) fn journal(&self) -> Option<&Journal> {
        self.running.as_ref().map(|running| &running.journal)
    }

    pub(crate) fn disk(&self) -> MemoryDisk {
        self.disk.clone()
    }

    /// Makes the disk report no free space, or unlimited space.
    pub(crate) fn fill_disk(&self, full: bool) {
        self.trace
            .note(&format!("the disk of node {} is full: {full}", self.id));
        self.disk.set_free_bytes(if full { 0 } else { u64::MAX });
    }

    /// Flips `bits` random bits in a replica. The node notices only when it reads them.
    pub(crate) fn damage(&self, shard: ShardId, bits: usize) {
        let rng = &self.rng;
        let mut below = |end: usize| usize::try_from(rng.between(0, end as u64 - 1)).unwrap();
        let flipped: Vec<_> = (0..bits)
            .filter_map(|_| self.disk.flip_bit(shard, &mut below))
            .collect();
        self.trace.note(&format!(
            "node {}, shard {shard}: {} bits are flipped, such as {:?}",
            self.id,
            flipped.len(),
            flipped.first(),
        ));
        self.damage_tracker.inflict(self.id, shard);
    }

    /// Makes the index durable, so that no deleted row can come back.
    pub(crate) fn flush_index(&self) {
        self.disk.flush_lazy_writes();
    }

    /// Whether a flipped bit is left in a replica.
    pub(crate) fn has_flipped_bits(&self, shard: ShardId) -> bool {
        self.disk.has_flipped_bits(shard)
    }

    /// The members that it knows of.
    pub(crate) fn members(&self) -> Vec<NodeId> {
        let members = self.roster.members().into_iter();
        members.map(|(id, _)| id).collect()
    }

    /// Starts from what the disk holds.
    pub(crate) async fn start(&mut self) {
        assert!(!self.is_up());
        self.trace.note(&format!("node {} starts", self.id));
        // Without the file `clock`, a node that starts and hears only one other clock believes the slower one.
        self.clock.error_us.fetch_max(0, Ordering::Relaxed);
        let journal = self.open();
        let disk = tokio::spawn(work(
            self.disk.clone(),
            journal.clone(),
            Arc::clone(&self.rng),
            Arc::clone(&self.disk_us),
            Arc::clone(&self.originals),
        ));
        let mut types = TypeRegistry::default();
        types.register::<Account>().unwrap();
        types.register::<Transfer>().unwrap();
        types.register::<StandingOrder>().unwrap();
        types.register::<Customer>().unwrap();
        types.register::<Alarm>().unwrap();
        types.register::<Person>().unwrap();
        (self.build)(&mut types);
        types.register_transaction::<MoveMoney>().unwrap();
        let lines = self.network.join(self.id);
        let ground = CoreDeps {
            types,
            journal: journal.clone(),
            clock: Arc::new(NodeClock(self.id, Arc::clone(&self.clock))),
            peers: lines as Arc<dyn Peers>,
            roster: Arc::clone(&self.roster),
            key_seed: self.rng.number(),
        };
        let core = Core::start(&self.settings, ground).await.unwrap();
        for handle in &core.shards {
            // `DamageTracker::watch` checks damaged replicas.
            if let Some(reason) = handle.refusal()
                && !journal.is_damaged(handle.shard())
            {
                let shard = handle.shard();
                self.trace.violated(format!(
                    "node {} refuses shard {shard} after a crash: {reason}",
                    self.id
                ));
            }
        }
        self.network.serve(self.id, core.services());
        let mut watches = self.terms.watch(self.id, &core, &journal);
        watches.push(self.damage_tracker.watch(&core, &journal, &self.disk));
        self.running = Some(Running {
            core,
            journal,
            disk,
            watches,
            gone: watch::Sender::new(false),
        });
    }

    /// Fills the empty disk with a log for each shard, whose only voter is this node.
    pub(crate) fn seed(&self, logs: Vec<Vec<Record>>) {
        let journal = self.open();
        let done = || -> Done { Box::new(Result::unwrap) };
        for (shard, records) in (0..).zip(logs) {
            let mut log = LogSeed::begin(journal.clone(), shard, self.id, done()).unwrap();
            for entry in records.chunks(self.settings.raft.max_batch_commands) {
                log.append(entry.to_vec(), done()).unwrap();
            }
        }
        journal.shutdown();
    }

    fn open(&self) -> Journal {
        let identity = Identity {
            cluster_name: self.settings.cluster.name.clone(),
            node_id: self.id,
            shards: self.settings.cluster.shards,
        };
        let (trace, id) = (Arc::clone(&self.trace), self.id);
        let options = JournalOptions {
            // Small, so that the log is read from the disk as well.
            log_cache_bytes_per_shard: 4 << 10,
            fatal: FatalHook::new(move |failure| {
                trace.violated(format!("node {id}: the disk failed by itself: {failure}"));
            }),
            ..JournalOptions::new(PathBuf::from("simulated"), identity)
        };
        let clock = Arc::new(NodeClock(self.id, Arc::clone(&self.clock)));
        Journal::open(&options, Storage::Memory(self.disk.clone()), clock).unwrap()
    }

    /// Cuts the power. What was written and not synced survives in part or not at all.
    pub(crate) fn crash(&mut self) {
        let survivors = Survivors {
            unsynced_writes: usize::try_from(self.rng.between(0, 3)).unwrap(),
            lazy_writes: usize::try_from(self.rng.between(0, 400)).unwrap(),
        };
        self.crash_with(survivors, self.rng.happens(0.5));
    }

    /// Cuts the power; nothing survives that was not synced.
    pub(crate) fn crash_and_lose(&mut self) {
        self.crash_with(Survivors::default(), false);
    }

    fn crash_with(&mut self, survivors: Survivors, in_sync: bool) {
        let Some(running) = self.running.take() else {
            return;
        };
        let silent = self.rng.happens(0.5);
        self.trace.note(&format!(
            "node {} crashes, silent {silent}, in a sync {in_sync}, {survivors:?}",
            self.id
        ));
        self.network.end(self.id, silent);
        running.disk.abort();
        for watch in &running.watches {
            watch.abort();
        }
        if in_sync {
            self.disk.crash_in_sync(survivors);
            running.journal.step();
        }
        self.disk.crash(survivors);
        // Clients see their connections break.
        running.gone.send_replace(true);
        tokio::spawn(bury(running));
    }
}

/// The nodes in the settings are the founders if `cluster.bootstrap` is set. Otherwise no founder is known.
fn roster(settings: &Settings) -> MembershipCache {
    let peers = settings.cluster.peers.iter();
    let mut all: BTreeMap<NodeId, String> =
        peers.map(|peer| (peer.id, peer.address.clone())).collect();
    all.insert(settings.node.id, settings.cluster.advertised_address());
    MembershipCache::in_memory(settings.node.id, all, settings.cluster.bootstrap)
}

/// Stops the tasks of a crashed node, which has already lost its disk and network.
async fn bury(running: Running) {
    for task in &running.core.background {
        task.abort();
    }
    for shard in &running.core.shards {
        shard.stop();
    }
    for group in running.core.groups.all() {
        let stopped = tokio::time::timeout(Duration::from_secs(5), group.shutdown());
        let _late = stopped.await;
    }
}

/// Performs the queued writes with simulated latency.
async fn work(
    disk: MemoryDisk,
    journal: Journal,
    rng: Arc<SeededRng>,
    pace: Arc<Mutex<(u64, u64)>>,
    originals: Arc<Originals>,
) {
    loop {
        tokio::select! {
            biased;
            () = disk.queued() => {}
            () = tokio::time::sleep(SPACE_POLL) => {
                journal.look_for_space();
                continue;
            }
        }
        let (from, to) = *pace.lock();
        tokio::time::sleep(rng.micros(from, to)).await;
        originals.catch_up(&journal);
        journal.step();
    }
}
