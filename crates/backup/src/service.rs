//! A node's part in the backup. It uploads, checks and purges the backup of each shard that it leads, and reports
//! their status to other members. It also creates named restore points.
//!
//! Commands never wait for any of this: the shippers, which upload the records, only read the journal.

mod gauges;
mod leaders;
mod point;
mod purging;
mod sharing;
mod slot;
mod stop;
mod worker;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use phalanx_actors::format::erasure::original_checksum;
use phalanx_actors::format::phase::Phase;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::Feed;
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_answers::backup::{Lag, ShardStatus, State, Status};
use phalanx_cluster::routing::calls::{Replying, ServiceCall as _, internal};
use phalanx_net::NodeId;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use self::leaders::{CONCURRENT_CALLS, Call, Leaders, Report, StatusRequest, hash};
pub use self::point::PointError;
pub(crate) use self::purging::Purged;
use phalanx_base::settings::Settings;
use phalanx_base::timeline::{Mode, Timeline};
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_cluster::routing::{LeaderService, Router};

use self::sharing::{Probe, Sharing};
use self::slot::Slot;
use self::worker::Worker;
use super::error::BackupError;
use super::objects::Point;
use super::standbys::SourceFolder;
use super::store::Store;
use super::store::url_mark::{FOLLOWED, USED, UrlMark};

/// Timeout for reading a shard's `head` object during a status request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a new backup cannot begin.
#[derive(Debug, thiserror::Error)]
pub enum BeginError {
    #[error(
        "this node writes no backup: it has no backup.url, or its cluster is a standby or a drill"
    )]
    Off,
    #[error("a sealed cluster begins no new backup; `phalanx cluster unseal` lets it serve again")]
    Sealed,
    #[error(transparent)]
    Store(#[from] BackupError),
}

/// One node's backup service.
#[derive(Debug)]
pub struct Backup {
    /// `None` if this node has no `backup.url`.
    worker: Option<Worker>,
    interval: Duration,
    timeline: Timeline,
    router: Router,
    slots: Vec<Slot>,
}

fn is_backed_up(phase: &Phase) -> bool {
    !phase.is_standby() && !phase.is_drill()
}

impl Backup {
    /// Starts the service and, if there is a `store`, its background tasks, which run until aborted. `feed` belongs
    /// to the local journal, and must not hide erased aggregates.
    pub fn start(
        settings: &Settings,
        store: Option<Store>,
        router: Router,
        feed: Arc<dyn Feed>,
        timeline: Timeline,
    ) -> (Arc<Self>, Vec<JoinHandle<()>>) {
        let interval = Duration::from_secs(settings.backup.interval_s);
        let worker = store.map(|store| Worker {
            leaders: Leaders::new(router.clone(), store.url()),
            used: UrlMark::open(&settings.node.data_dir, USED, &store),
            followed: UrlMark::open(&settings.node.data_dir, FOLLOWED, &store),
            store,
            interval,
            cluster: settings.cluster.name.clone(),
            timeline: timeline.clone(),
            purge_bytes_per_second: settings.erasure.bytes_per_second,
            purge_lock: Mutex::new(()),
            log_throttle: LogThrottle::default(),
            sharing: Sharing::default(),
            promoted_us: AtomicI64::new(0),
            has_standbys: false.into(),
        });
        if let Some(worker) = worker.as_ref().filter(|it| it.used.is_set()) {
            worker.store.require_directory();
        }
        let slot = |shard| Slot::new(shard, router.clone(), Arc::clone(&feed));
        let this = Arc::new(Self {
            worker,
            interval,
            timeline,
            slots: (0..router.shards()).map(slot).collect(),
            router,
        });
        let service: Arc<dyn LeaderService> = this.clone();
        this.router
            .serve_leader_calls(Call::SERVICE, Arc::downgrade(&service));
        if this.timeline.is_drill() {
            phalanx_base::warn!("this cluster is a drill, so it writes no backup");
        }
        let mut tasks = Vec::new();
        if this.worker().is_some() {
            tasks.push(Tasks::current().spawn("backup-gauges", Arc::clone(&this).update_gauges()));
            for shard in 0..this.router.shards() {
                tasks.push(Tasks::current().spawn("backup", Arc::clone(&this).run(shard)));
            }
        }
        (this, tasks)
    }

    pub fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    /// Returns `None` while the backup is off. This is checked on every call, because a node does not learn that its
    /// cluster is a restore drill until it has joined.
    fn worker(&self) -> Option<&Worker> {
        self.worker.as_ref().filter(|_| !self.timeline.is_drill())
    }

    /// Like `worker`, but `None` on a standby, whose backup begins at promotion.
    fn active_worker(&self) -> Option<&Worker> {
        self.worker()
            .filter(|_| self.timeline.mode() != Mode::Standby)
    }

    /// Like [`Self::active_worker`], for a shard that this node leads. Asks the shard itself for its phase,
    /// because the node's cached mode may be stale.
    fn worker_for(&self, shard: ShardId) -> Option<&Worker> {
        let leadership = self.router.local_leadership(shard);
        let is_off = leadership.is_some_and(|it| !is_backed_up(it.phase()));
        self.worker().filter(|_| !is_off)
    }

    /// Where this cluster's standbys register; `None` while the backup is off.
    pub(crate) fn source_folder(&self) -> Option<SourceFolder> {
        self.active_worker().map(Worker::source_folder)
    }

    /// Whether a standby is registered in the backup, as last heard. `None` while the backup is off.
    pub(crate) fn followed(&self) -> Option<&UrlMark> {
        self.active_worker().map(|worker| &worker.followed)
    }

    /// Lets the leaders copy the whole log again if the backup has vanished. Does no harm to a backup that is there.
    pub async fn begin(&self) -> Result<(), BeginError> {
        let worker = self.active_worker().ok_or(BeginError::Off)?;
        if self.timeline.mode() == Mode::Sealed {
            return Err(BeginError::Sealed);
        }
        Ok(Box::pin(worker.begin()).await?)
    }

    /// Checks that the backup store is writable by writing a test object. Succeeds at once if the backup is off.
    pub(crate) async fn check_writable(&self) -> Result<(), BackupError> {
        match self.worker() {
            Some(worker) => worker.store.check_writable().await,
            None => Ok(()),
        }
    }

    /// Whether the store has a backup of this cluster, as opposed to none or another cluster's.
    pub(crate) async fn is_own(&self) -> Result<bool, BackupError> {
        let (Some(worker), Some(slot)) = (self.active_worker(), self.slots.first()) else {
            return Ok(false);
        };
        if !worker.source_folder().has_manifest().await? {
            return Ok(false);
        }
        match Box::pin(worker.check_other_shards(slot)).await {
            Err(BackupError::Foreign { .. }) => Ok(false),
            checked => checked.map(|()| true),
        }
    }

    /// Starts or stops the heartbeats. The first ones are written at once, since a standby cannot tell its lag without.
    pub(crate) fn set_has_standbys(&self, has_standbys: bool) {
        if let Some(worker) = self.worker()
            && !worker.has_standbys.swap(has_standbys, Ordering::Relaxed)
            && has_standbys
        {
            for slot in &self.slots {
                slot.heartbeat.notify_one();
            }
        }
    }

    /// Whether a shard that this node leads has another history than its backup. `None` while that is unknown.
    pub(crate) fn has_diverged(&self) -> Option<bool> {
        let compared = (self.slots.iter()).filter_map(|it| it.progress().has_diverged);
        compared.max()
    }

    /// Returns a shard's backup status. If position `needed` is not backed up yet, the shard's leader starts an upload
    /// immediately.
    pub(crate) async fn ship(
        &self,
        shard: ShardId,
        needed: u64,
        within: Duration,
    ) -> Result<ShardStatus, Failure> {
        let worker = self.worker().ok_or_else(|| internal("the backup is off"))?;
        let query = StatusRequest {
            needed,
            ..StatusRequest::default()
        };
        Ok(worker.leaders.status(shard, query, within).await?.status)
    }

    /// Collects the status from every shard's leader.
    pub async fn status(&self, within: Duration) -> Result<Status, Failure> {
        let mut status = Status {
            state: State::Off,
            url: self.active_worker().map(|it| it.store.url().to_owned()),
            timeline: self.timeline.start(),
            drill: self.timeline.is_drill(),
            interval_s: self.interval.as_secs(),
            lag: None,
            shards: Vec::new(),
        };
        let Some(worker) = self.active_worker() else {
            return Ok(status);
        };
        let asked = stream::iter(0..self.router.shards());
        let asked = asked.map(|shard| shard_status(worker, shard, within));
        status.shards = asked.buffered(CONCURRENT_CALLS).try_collect().await?;
        status.lag = Some(Lag::total(&status.shards));
        let fails = status.shards.iter().any(|shard| shard.error.is_some());
        status.state = if fails {
            State::Failing
        } else {
            State::Running
        };
        Ok(status)
    }

    /// Creates a named restore point. First waits until all previously acknowledged events are backed up, and the
    /// leaders have checked that the backup can be restored.
    pub async fn make_point(&self, name: &str, within: Duration) -> Result<Point, PointError> {
        if self.timeline.is_drill() {
            return Err(PointError::Drill);
        }
        if self.timeline.mode() == Mode::Standby {
            return Err(PointError::Leader(Failure::standby()));
        }
        let worker = self.worker().ok_or(PointError::Off)?;
        point::make(worker, name, within).await
    }

    /// Reports how far the backup of a shard that this node leads has been purged. `position` is that of the purge
    /// record that the caller is waiting for; the purge task is woken if it has not got that far.
    pub async fn purged(&self, shard: ShardId, position: u64) -> Result<Purged, BackupError> {
        match (self.worker_for(shard), self.slots.get(shard as usize)) {
            (Some(worker), Some(slot)) => Box::pin(purging::report(worker, slot, position)).await,
            _ => Ok(Purged {
                through: u64::MAX,
                other_timelines: Vec::new(),
                standbys: Vec::new(),
            }),
        }
    }

    /// Checks with a probe that `backup.url` refers to the same store on all members. If a member had a separate store,
    /// the purge up to `position` would miss it.
    pub async fn is_shared(&self, shard: ShardId, position: u64, members: &[NodeId]) -> bool {
        match (self.worker_for(shard), self.slots.get(shard as usize)) {
            (Some(worker), Some(slot)) => purging::is_shared(worker, slot, position, members).await,
            _ => true,
        }
    }

    /// At shutdown, uploads the remaining events, or logs how many are left at `deadline`. The tasks from `start`
    /// must have been aborted first.
    pub async fn complete(&self, deadline: Instant) {
        if let Some(worker) = self.worker() {
            stop::complete(worker, &self.slots, deadline).await;
        }
    }

    pub fn url(&self) -> Option<&str> {
        self.worker().map(|worker| worker.store.url())
    }

    async fn run(self: Arc<Self>, shard: ShardId) {
        let work = |leadership| self.lead(leadership);
        self.router.while_leading_in_any_phase(shard, work).await;
    }

    async fn lead(&self, leadership: Leadership) {
        let (shard, phase) = (leadership.shard(), leadership.phase());
        let worker = self.worker().filter(|_| is_backed_up(phase));
        let (Some(worker), Some(slot)) = (worker, self.slots.get(shard as usize)) else {
            return;
        };
        // A promoted standby's timeline counts as started at the promotion. That does not apply if a recovery has
        // since started a later timeline.
        if let Some(promotion) = phase.promotion()
            && promotion.ends.first() >= Some(&self.timeline().start())
        {
            worker
                .promoted_us
                .store(promotion.time_us, Ordering::Relaxed);
        }
        // If the shard is sealed, a standby is waiting for the record that sealed it. Wait until the feed has that
        // record, so that the first upload includes it.
        let head = slot.committed();
        slot.is_sealed.store(!phase.is_serving(), Ordering::Relaxed);
        if !phase.is_serving() && slot.feed.committed_position(shard) < head {
            slot.feed.wait_committed(shard, head - 1).await;
        }
        Box::pin(worker.run(slot)).await;
    }

    async fn update_gauges(self: Arc<Self>) {
        let mut mode = self.timeline.watch_mode();
        // The sender lives as long as `self`: waiting cannot fail.
        drop(mode.wait_for(|mode| *mode != Mode::Standby).await);
        if let Some(worker) = self.worker() {
            gauges::show(worker, &self.slots).await;
        }
    }

    async fn answer(&self, shard: ShardId, request: Bytes) -> Result<Bytes, Failure> {
        let slot = self.slots.get(shard as usize);
        let slot = slot.ok_or_else(|| internal("there is no such shard"))?;
        match Call::decode(&request)? {
            Call::FirstRecord(reply) => {
                let first = slot.first_record().await.map_err(internal)?;
                reply.with(first.as_ref().map(hash))
            }
            Call::FirstChecksum(reply) => {
                let first = slot.first_record().await.map_err(internal)?;
                reply.with(first.as_ref().map(original_checksum))
            }
            Call::Status { url, query, reply } => reply.with(self.report(slot, &url, query).await),
        }
    }

    async fn answer_probe(&self, shard: ShardId, request: Bytes) -> Result<Bytes, Failure> {
        let probe = Probe::decode(&request)?;
        let Some(worker) = self.worker().filter(|it| it.store.url() == probe.url) else {
            return probe.reply.with(false);
        };
        // The leader that asks has a backup at this URL, which this node must know before it leads.
        worker.mark_used().await;
        let sees = sharing::sees(&worker.folder(shard), probe.writer, &probe.value).await;
        match sees {
            Err(BackupError::Vanished { .. }) => probe.reply.with(true),
            sees => probe.reply.with(!sees.map_err(internal)?),
        }
    }

    /// Reports the shard's status to a member whose backup is at `url`.
    async fn report(&self, slot: &Slot, url: &str, query: StatusRequest) -> Report {
        let is_elsewhere = self.url() != Some(url);
        if is_elsewhere {
            let mut status = slot.status_at(query.stored).await;
            status.error = Some(format!(
                "node {} leads the shard and has another backup.url, or none; give all members the same backup.url",
                status.leader
            ));
            return Report {
                status,
                is_elsewhere,
            };
        }
        let is_checked = match slot.progress().stored {
            Some(stored) if stored < query.needed => {
                slot.ship.notify_one();
                false
            }
            Some(_) => query.check && slot.checked().await,
            None => false,
        };
        let mut status = slot.status().await;
        if query.check && !is_checked && status.stored >= Some(query.needed) {
            let unchecked = || "its leader is still checking the backup".to_owned();
            status.error.get_or_insert_with(unchecked);
        }
        Report {
            status,
            is_elsewhere,
        }
    }
}

/// Asks the shard's leader for its backup status. A leader with a different `backup.url` does not know how much this
/// node's backup store holds. In that case, asks again with the stored position, so that the leader can compute the
/// lag.
async fn shard_status(
    worker: &Worker,
    shard: ShardId,
    within: Duration,
) -> Result<ShardStatus, Failure> {
    let (leaders, deadline) = (&worker.leaders, Instant::now() + within);
    let report = leaders
        .status(shard, StatusRequest::default(), within)
        .await?;
    if !report.is_elsewhere {
        return Ok(report.status);
    }
    let folder = worker.folder(shard);
    let head = tokio::time::timeout(HEAD_TIMEOUT.min(within / 2), folder.head()).await;
    let Ok(Ok(Some(head))) = head else {
        return Ok(report.status);
    };
    let query = StatusRequest {
        stored: Some(head.position),
        ..StatusRequest::default()
    };
    let within = deadline.saturating_duration_since(Instant::now());
    Ok(leaders.status(shard, query, within).await?.status)
}

impl LeaderService for Backup {
    fn call(&self, leadership: Leadership, request: Bytes) -> Replying<'_> {
        Box::pin(self.answer(leadership.shard(), request))
    }

    fn call_member(&self, shard: ShardId, request: Bytes) -> Replying<'_> {
        Box::pin(self.answer_probe(shard, request))
    }
}
