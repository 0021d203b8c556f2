//! Runs a purger for each shard that this node leads, and answers the calls of other nodes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::format::effects;
use phalanx_actors::hidden::SCHEDULE_TYPE;
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::replay::ports::Clock;
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_answers::erasure::Obstacle;
use phalanx_backup::Backup;
use phalanx_base::settings::ErasureSettings;
use phalanx_base::timeline::record_at;
use phalanx_base::util::aligned_interval::AlignedInterval;
use phalanx_base::util::failpoints::crash_point;
use phalanx_cluster::effects::client::unreadable;
use phalanx_cluster::manager::ClusterManager;
use phalanx_cluster::routing::calls::{Replying, ServiceCall as _, internal};
use phalanx_cluster::routing::{LeaderService, Router};
use phalanx_journal::{ErasedStream, Journal};
use tokio::sync::{Mutex, Notify};
use tokio::task::JoinHandle;

use super::awaiting::{Awaiting, has_effects};
use super::forgetting::{self, Mentions};
use super::leftovers::pages::Pages;
use super::protocol::{Call, Located, MemberStateCall, RebuildsCall, ShardProgress};
use super::rebuilds::Rebuilds;
use super::request::{self, RequestCommand};
use super::schedules::{self, SCAN_LIFETIME, Scan};
use super::{ViewStores, completion, memory, purger};

/// The timeout for the purge's own commands.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
const TICK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct ErasureDeps {
    pub router: Router,
    pub manager: Arc<ClusterManager>,
    pub journal: Journal,
    pub clock: Arc<dyn Clock>,
    pub backup: Option<Arc<Backup>>,
    pub views: Option<Arc<dyn ViewStores>>,
    pub purge_memory: Option<PurgeMemory>,
}

/// A callback that drops erased data which exists only in memory. It is called with the shard and the purge's
/// position whenever this node confirms that it has completed a purge.
pub struct PurgeMemory(pub Box<dyn Fn(ShardId, u64) + Send + Sync>);

impl std::fmt::Debug for PurgeMemory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PurgeMemory")
    }
}

/// State shared by all shards' purgers.
#[derive(Debug)]
pub(super) struct Service {
    pub(super) router: Router,
    pub(super) manager: Arc<ClusterManager>,
    pub(super) journal: Journal,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) backup: Option<Arc<Backup>>,
    pub(super) views: Option<Arc<dyn ViewStores>>,
    pub(super) purge_memory: Option<PurgeMemory>,
    pub(super) interval_us: i64,
    /// The timer that paces the purgers. Each purger has a clone, so that they all wake at the same time.
    pub(super) ticks: AlignedInterval,
    /// Keeps the `Rebuilds` service alive, since the router holds only a weak reference to it.
    rebuilds: Option<Arc<Rebuilds>>,
    scans: Vec<Scans>,
    /// Held while a shard reads a page of its log for [`Mentions`].
    pub(super) reading: Mutex<()>,
    pub(super) bytes_per_second: u64,
    /// Notified when a scan is cached.
    pub(super) has_scans: Notify,
}

/// What a shard's leader has found for the running purge, and keeps for the calls of the other shards.
#[derive(Debug, Default)]
pub(super) struct Scans {
    pub(super) schedules: Mutex<Option<Scan>>,
    pub(super) mentions: Mutex<Option<Mentions>>,
}

/// Starts the purge tasks, which run until they are aborted. They do not wake up periodically unless something has
/// been erased.
pub fn start(settings: &ErasureSettings, deps: ErasureDeps) -> Vec<JoinHandle<()>> {
    let shards = deps.router.shards();
    let interval_us = settings.purge_interval_s.saturating_mul(1_000_000);
    let service = Arc::new(Service {
        router: deps.router,
        manager: deps.manager,
        journal: deps.journal,
        clock: deps.clock,
        backup: deps.backup,
        views: deps.views.clone(),
        purge_memory: deps.purge_memory,
        interval_us: i64::try_from(interval_us).unwrap_or(i64::MAX),
        ticks: AlignedInterval::every(TICK_INTERVAL),
        rebuilds: deps.views.map(|views| Arc::new(Rebuilds(views))),
        scans: (0..shards).map(|_| Scans::default()).collect(),
        reading: Mutex::new(()),
        bytes_per_second: settings.bytes_per_second,
        has_scans: Notify::new(),
    });
    (service.router).serve_leader_calls(Call::SERVICE, Arc::<Service>::downgrade(&service));
    if let Some(rebuilds) = &service.rebuilds {
        let rebuilds = Arc::<Rebuilds>::downgrade(rebuilds);
        (service.router).serve_leader_calls(RebuildsCall::SERVICE, rebuilds);
    }
    let tasks = Tasks::current();
    let mut handles = Vec::new();
    for shard in 0..shards {
        let service = Arc::clone(&service);
        handles.push(tasks.spawn("erasure", async move {
            let lead = |leadership| Arc::clone(&service).lead(leadership);
            let leading = service.router.while_leading(shard, lead);
            let following = async {
                if service.purge_memory.is_some() {
                    memory::follow_purges(&service, shard).await;
                }
                std::future::pending().await
            };
            tokio::select! {
                biased;
                () = leading => {}
                () = following => {}
            }
        }));
    }
    handles.push(tasks.spawn("erasure-scans", service.expire_scans()));
    handles
}

impl Service {
    async fn lead(self: Arc<Self>, leadership: Leadership) {
        purger::run(&self, &leadership).await;
    }

    pub(super) fn scans(&self, shard: ShardId) -> Result<&Scans, Failure> {
        let index = usize::try_from(shard).unwrap_or(usize::MAX);
        (self.scans.get(index)).ok_or_else(|| internal("there is no such shard"))
    }

    /// Drops cached scans once they expire.
    async fn expire_scans(self: Arc<Self>) {
        loop {
            self.has_scans.notified().await;
            tokio::time::sleep(SCAN_LIFETIME).await;
            for scans in &self.scans {
                let mut mentions = scans.mentions.lock().await;
                mentions.take_if(|it| it.has_expired());
                let has_mentions = mentions.is_some();
                drop(mentions);
                let mut scan = scans.schedules.lock().await;
                scan.take_if(|scan| scan.has_expired());
                if has_mentions || scan.is_some() {
                    self.has_scans.notify_one();
                }
            }
        }
    }

    async fn answer(&self, leadership: &Leadership, call: Call) -> Result<Bytes, Failure> {
        let shard = leadership.shard();
        leadership.barrier().await?;
        let journal = &self.journal;
        let pages = Pages { journal, shard };
        match call {
            Call::Request(reply) => reply.with(self.request(shard).await?),
            Call::Locate(stream, reply) => reply.with(self.locate(shard, stream).await?),
            Call::Check {
                position,
                timeout,
                reply,
            } => reply.with(completion::obstacles(self, shard, position, timeout).await?),
            Call::Progress(timeout, reply) => reply.with(self.progress(shard, timeout).await?),
            Call::PurgeSchedules {
                targets,
                age,
                reply,
            } => {
                let purged = schedules::purge_foreign(self, leadership, &targets, age);
                reply.with(Box::pin(purged).await?)
            }
            Call::ForgetInClaims(targets, reply) => {
                reply.with(Box::pin(forgetting::in_shard(self, leadership, &targets)).await?)
            }
            Call::Summarize(log, reply) => reply.with(pages.summarize(log).await?),
            Call::Claims(after, reply) => reply.with(pages.claims(after).await?),
            Call::OfErased(held, reply) => reply.with(pages.of_erased(held).await?),
            Call::StillHeld(held, reply) => reply.with(pages.still_held(held).await?),
            Call::Orphaned(held, reply) => reply.with(pages.orphaned(held).await?),
        }
    }

    /// Starts a purge if needed. Returns how many aggregates await one.
    async fn request(&self, shard: ShardId) -> Result<u64, Failure> {
        let mut awaiting = Awaiting::new(&self.journal, shard);
        let (mut newest, mut aggregates) = (None, 0);
        while let Some(page) = awaiting.next_page().await? {
            for erased in page {
                newest = newest.max(Some(erased.position));
                aggregates += aggregate_count(&erased);
            }
        }
        if let Some(through) = newest {
            let start = RequestCommand::Start {
                through,
                has_foreign_schedules: false,
            };
            request::send(self, shard, start).await?;
            crash_point!("erasure::requested");
        }
        Ok(aggregates)
    }

    async fn locate(&self, shard: ShardId, stream: StreamName) -> Result<Located, Failure> {
        let name = stream.clone();
        let erasure = self.journal.read(move |it| it.erasure(shard, &name)).await;
        let Some(erasure) = erasure.map_err(unreadable)? else {
            return Ok(Located::NotErased);
        };
        if let Some(number) = erasure.purge {
            let record = record_at(&self.journal, shard, number).await;
            let record = record.map_err(unreadable)?;
            let record =
                record.ok_or_else(|| unreadable("the purge record is not readable yet"))?;
            let mut records = effects::section(&record).map_err(internal)?.outcomes;
            records.push(Position { shard, number });
            return Ok(Located::Listed(records));
        }
        let is_blocked = has_effects(&self.journal, shard, &stream).await?;
        let request = request::load(self, shard).await?;
        let is_requested = request.includes(&ErasedStream {
            stream,
            position: erasure.tombstone.unwrap_or(0),
            time_us: erasure.time_us,
        });
        Ok(Located::Unlisted(match (is_blocked, is_requested) {
            (false, _) => vec![Obstacle::Purge],
            (true, true) => vec![Obstacle::Effects],
            (true, false) => vec![Obstacle::Purge, Obstacle::Effects],
        }))
    }

    /// Returns a shard's purge progress. Checks the purge records after the streams that await a purge, so
    /// that a stream which a purge record lists during this call is seen by at least one of the two checks.
    async fn progress(&self, shard: ShardId, timeout: Duration) -> Result<ShardProgress, Failure> {
        let request = request::load(self, shard).await?;
        let mut progress = ShardProgress::default();
        let (mut is_due, mut is_blocked) = (false, false);
        let mut awaiting = Awaiting::new(&self.journal, shard);
        while let Some(page) = awaiting.next_page().await? {
            for erased in page {
                if !request.includes(&erased) {
                    progress.erased += aggregate_count(&erased);
                } else if has_effects(&self.journal, shard, &erased.stream).await? {
                    progress.blocked += aggregate_count(&erased);
                    is_blocked = true;
                } else {
                    progress.due += aggregate_count(&erased);
                    is_due = true;
                }
            }
        }
        progress.waiting_for = completion::obstacles(self, shard, u64::MAX, timeout).await?;
        (progress.waiting_for).extend(is_due.then_some(Obstacle::Purge));
        (progress.waiting_for).extend(is_blocked.then_some(Obstacle::Effects));
        Ok(progress)
    }
}

/// Returns 1 for an aggregate, and 0 for a schedule, which counts as part of its target aggregate.
fn aggregate_count(erased: &ErasedStream) -> u64 {
    u64::from(erased.stream.aggregate_type() != SCHEDULE_TYPE)
}

impl LeaderService for Service {
    fn call(&self, leadership: Leadership, request: Bytes) -> Replying<'_> {
        Box::pin(async move {
            let call = Call::decode(&request)?;
            let stores = matches!(
                call,
                Call::Request(_) | Call::PurgeSchedules { .. } | Call::ForgetInClaims(..)
            );
            let answer = Box::pin(self.answer(&leadership, call));
            match stores {
                true => answer.await,
                false => phalanx_journal::peeking(answer).await,
            }
        })
    }

    fn call_member(&self, shard: ShardId, request: Bytes) -> Replying<'_> {
        Box::pin(async move {
            let state_call = MemberStateCall::decode(&request)?;
            let state = completion::own_state(self, shard, &state_call).await;
            state_call.reply.with(state)
        })
    }
}
