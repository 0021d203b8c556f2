//! Runs a standby, and switches over to it from its source. The two clusters share only the source's backup.
//!
//! ```text
//! source:   seal N --> ship ---.                    unseal
//!                              v                      v
//! standby:  follow --> apply the seal --> create switches/N --> finish the copy --> promote
//! ```
//!
//! Invariant: when an unseal and promotions race for seal N, only the creator of `switches/N` proceeds.

mod blockers;
mod calls;
mod context;
mod differences;
mod driver;
mod error;
mod gauges;
mod lag;
mod monitor;
mod objections;
mod registration;
mod retirement;
mod role;
mod source;
mod succession;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use parking_lot::Mutex;
use phalanx_actors::format::phase::Phase;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_answers::standby::{NodeFacts, PromoteRequest, Seal, SealRequest, SwitchStatus};
use phalanx_base::settings::Settings;
use phalanx_base::timeline::{Mode, STANDBY_GAP};
use phalanx_base::util::aligned_interval::AlignedInterval;
use phalanx_cluster::manager::ClusterManager;
use phalanx_cluster::routing::calls::{Replying, ServiceCall as _};
use phalanx_cluster::routing::{LeaderService, Router};
use phalanx_journal::Journal;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use self::calls::{Call, MemberCall, Summary, left, push_role, source_of, tell_members};
use self::context::{Context, IDLE_INTERVAL};
pub use self::differences::{BOUNDARIES, missing_settings};
pub use self::error::SwitchError;
use self::error::{Refusal, not_ready};
use self::lag::seconds_since;
use self::monitor::MonitorError;
pub use self::objections::WAIVABLE;
pub use self::registration::{StandbyError, inheritance, register};
pub use self::retirement::{HELD, look_for_successor};
use self::retirement::{is_retired, seal_of};
use self::role::RoleCache;
pub use self::role::load_role;
use self::source::Source;
use crate::service::Backup;
pub use crate::standbys::Facts;
use crate::store::Store;

const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// How often each node of a standby without a policy looks whether its source has got one.
const POLICY_INTERVAL: Duration = Duration::from_secs(2);
const MAX_BATCH_BYTES: usize = 256 << 10;
/// How long a status request waits for an answer from a member, a shard or the backup store.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a standby refuses reads when its source is about to be sealed, so that clients coming from the source do
/// not see stale rows.
const READ_PAUSE: Duration = Duration::from_secs(10);
const FORGET_TIMEOUT: Duration = Duration::from_secs(10);

/// The switch's interface to the rest of the node.
pub trait Host: Debug + Send + Sync {
    /// Whether all members have completed every purge that is in the cluster's logs.
    fn is_purged(&self) -> BoxFuture<'_, bool>;

    fn facts(&self) -> Facts;

    /// The names of the transactions that the active code has.
    fn transactions(&self) -> Vec<String>;

    /// Tries the active code, for [`Self::code_faults`]. Returns at once if it has been tried.
    fn check_code(&self) -> BoxFuture<'_, ()>;

    /// The reasons why this node's code cannot serve the copied data.
    fn code_faults(&self) -> Vec<String>;

    /// The reasons why this node's code or views are not ready for the standby to be promoted.
    fn blockers(&self) -> Vec<String>;
}

#[derive(Debug)]
pub struct SwitchDeps {
    pub router: Router,
    pub manager: Arc<ClusterManager>,
    pub journal: Journal,
    pub backup: Arc<Backup>,
    pub host: Arc<dyn Host>,
    /// The store in `standby.from`.
    pub source_store: Option<Store>,
}

/// Handles the switchover from a source cluster to its standby, on either side. Any node accepts the requests, which
/// are idempotent.
#[derive(Debug)]
pub struct Switch {
    router: Router,
    manager: Arc<ClusterManager>,
    backup: Arc<Backup>,
    host: Arc<dyn Host>,
    role: RoleCache,
    source: Source,
    /// The state of this node as a member of a standby. `None` if `standby.from` is not set.
    standby: Option<Arc<Context>>,
    /// Keeps the services alive: the router holds only weak references.
    _services: [Arc<dyn LeaderService>; 2],
}

impl Switch {
    /// Starts the tasks, which run until they are aborted.
    pub fn start(settings: &Settings, deps: SwitchDeps) -> (Arc<Self>, Vec<JoinHandle<()>>) {
        let (router, backup, host) = (deps.router, deps.backup, deps.host);
        let timeline = backup.timeline().clone();
        let standby = deps.source_store.map(|store| {
            store.require_directory();
            Arc::new(Context {
                router: router.clone(),
                timeline: timeline.clone(),
                host: Arc::clone(&host),
                store,
                settings: settings.standby.clone(),
                batch_bytes: settings.raft.max_batch_bytes.min(MAX_BATCH_BYTES),
                has_backup: backup.url().is_some(),
                progress: Mutex::default(),
                requests: Mutex::default(),
                wake: Notify::new(),
            })
        });
        let this = Arc::new(Self {
            _services: [
                phalanx_cluster::phase::serve(&router),
                crate::follower::serve(&router, deps.journal),
            ],
            role: RoleCache::new(router.clone(), timeline, settings.node.data_dir.clone()),
            source: Source::new(router.clone(), Arc::clone(&backup), Arc::clone(&host)),
            manager: deps.manager,
            router,
            backup,
            host,
            standby,
        });
        (this.router).serve_leader_calls(Call::SERVICE, Arc::<Self>::downgrade(&this));
        let tasks = Tasks::current();
        let running = Arc::clone(&this).run(settings.backup.interval_s);
        let mut handles = vec![tasks.spawn("cluster-role", running)];
        if let Some(context) = &this.standby {
            handles.push(tasks.spawn("standby-follower", driver::run(Arc::clone(context))));
        }
        (this, handles)
    }

    /// Returns this cluster's standby status. Fails only if shard 0 has no reachable leader.
    pub async fn status(&self, within: Duration) -> Result<SwitchStatus, Failure> {
        let deadline = Instant::now() + within;
        let has_phases = self.may_be_source_or_standby();
        let mut summary = Summary::default();
        if has_phases {
            let is_fresh = true;
            let call = |reply| Call::Summary { is_fresh, reply };
            summary = self.router.ask(0, call, within).await?;
        }
        let within = ANSWER_TIMEOUT.min(left(deadline) / 2);
        let (mut blockers, mut seal) = (Vec::new(), seal_of(&summary.phase));
        let mut retired = false;
        if summary.phase.is_standby() {
            blockers.extend(summary.blocker());
            blockers.extend(self.blockers(within).await);
        } else {
            let of_shards = async {
                if has_phases {
                    let shards = self.source.ask_phases(Instant::now() + within).await;
                    let known = shards.iter().flatten();
                    seal = seal.max(known.filter_map(|it| seal_of(&it.phase)).max());
                    retired =
                        (shards.iter()).all(|it| it.as_ref().is_ok_and(|it| is_retired(&it.phase)));
                }
            };
            let of_store = timeout(within, self.source.read_store());
            let _in_time = Box::pin(join(of_shards, of_store)).await;
        }
        let (promotion, facts) = (summary.phase.promotion(), self.host.facts());
        let drill = summary.phase.is_drill();
        Ok(SwitchStatus {
            state: summary.state(),
            lag_seconds: self.lag_seconds(&summary),
            complete_until: summary.complete_until,
            cause: summary.cause,
            timeline: self.backup.timeline().start(),
            source_timeline: source_of(&summary.phase).or(promotion.map(|it| it.origin.source)),
            positions: summary.positions,
            blockers,
            findings: summary.findings,
            source_lost: promotion.is_some_and(|it| it.predecessors.is_empty() && !drill),
            drill,
            left_out: promotion.map(|it| it.left_out.clone()).unwrap_or_default(),
            seal,
            retired,
            successor: self.source.successor(),
            standbys: self.source.standbys(),
            node: NodeFacts {
                time: self.router.now(),
                auth: facts.auth,
                sinks: facts.sinks,
                endpoints: facts.endpoints,
                sources: facts.sources,
            },
        })
    }

    /// Stops this cluster from serving, in favour of a registered standby.
    pub async fn seal(&self, request: SealRequest, within: Duration) -> Result<Seal, SwitchError> {
        let deadline = Instant::now() + within;
        limited(within, Box::pin(self.source.seal(request, deadline))).await
    }

    /// Lets a sealed cluster serve again, unless a standby has taken over. Without `is_standby_lost`, the backup must
    /// prove that none has.
    pub async fn unseal(&self, is_standby_lost: bool, within: Duration) -> Result<(), SwitchError> {
        let deadline = Instant::now() + within;
        limited(
            within,
            Box::pin(self.source.unseal(is_standby_lost, deadline)),
        )
        .await
    }

    /// Removes a standby's registration from this cluster's backup, so that purges no longer wait for it.
    pub async fn forget(&self, name: &str) -> Result<(), SwitchError> {
        limited(FORGET_TIMEOUT, Box::pin(self.source.forget(name))).await
    }

    /// Makes this standby serve. The promotion goes on if the future is dropped.
    pub async fn promote(
        &self,
        request: PromoteRequest,
        within: Duration,
    ) -> Result<(), SwitchError> {
        let (deadline, is_dry_run) = (Instant::now() + within, request.dry_run);
        let precedes_seal = !request.positions.is_empty();
        let call = |reply| Call::Promote {
            request,
            // Give the leader half of the time. The rest is for its error reply and for the checks below.
            within: within / 2,
            reply,
        };
        let refusal: Option<Refusal> = self.router.ask(0, call, within).await?;
        if let Some(refusal) = refusal {
            return Err(refusal.into());
        }
        if !is_dry_run {
            push_role(&self.router).await;
            return Ok(());
        }
        self.check_own_backup(left(deadline) / 2).await?;
        // Retry briefly while there are blockers: the views may still be catching up with the events just applied.
        let within = ANSWER_TIMEOUT.min(left(deadline) / 3);
        let last_attempt = Instant::now() + within;
        loop {
            let blockers = self.blockers(within).await;
            if blockers.is_empty() || self.backup.timeline().role().promotion.is_some() {
                if precedes_seal {
                    Box::pin(tell_members(&self.router, MemberCall::PauseReads)).await;
                }
                return Ok(());
            }
            if Instant::now() >= last_attempt {
                return Err(Refusal::NotReady(blockers.join("; ")).into());
            }
            sleep(IDLE_INTERVAL).await;
        }
    }

    /// Checks that the standby's own backup store is writable. Nothing else writes to it before the promotion, so a
    /// fault would otherwise go unnoticed.
    async fn check_own_backup(&self, within: Duration) -> Result<(), Refusal> {
        let cause = match timeout(within, Box::pin(self.backup.check_writable())).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the store did not answer in time".to_owned(),
        };
        Err(Refusal::NotReady(format!(
            "writing to the standby's own backup store failed ({cause}); repair the store, or change the standby's \
             `backup.url`"
        )))
    }

    async fn blockers(&self, within: Duration) -> Vec<String> {
        Box::pin(blockers::find(&self.router, &self.manager, within)).await
    }

    fn lag_seconds(&self, summary: &Summary) -> Option<f64> {
        Some(seconds_since(summary.current_as_of_us?, self.router.now()))
    }

    /// Whether the cluster may be a source or a standby. The answer can change, because a joining node does not know
    /// its timeline at first.
    fn may_be_source_or_standby(&self) -> bool {
        let timeline = self.backup.timeline();
        self.standby.is_some()
            || self.backup.url().is_some()
            || timeline.start() >= STANDBY_GAP
            || timeline.mode() != Mode::Serving
    }

    async fn run(self: Arc<Self>, backup_interval_s: u64) {
        let watching = async {
            if self.backup.url().is_some() {
                let (source, interval_s) = (&self.source, backup_interval_s);
                Box::pin(join(source.watch(interval_s), source.ask_peers())).await;
            }
        };
        let watching = join(watching, Box::pin(self.await_source_policy()));
        join(Box::pin(self.keep_refreshing()), watching).await;
    }

    /// Notes it if the source turns on `[auth]` while this cluster copies it.
    async fn await_source_policy(&self) {
        let Some(context) = &self.standby else {
            return;
        };
        let (facts, mut ticks) = (
            context.timeline.facts(),
            AlignedInterval::every(POLICY_INTERVAL),
        );
        while !facts.get().has_policy {
            if context.timeline.mode() == Mode::Standby {
                // The monitor reports a failing store.
                let found = registration::source_has_policy(&context.store, &context.settings);
                if found.await.unwrap_or(false) {
                    facts.note_policy();
                }
            }
            ticks.next().await;
        }
    }

    async fn keep_refreshing(&self) {
        let (mut ticks, mut shown) = (AlignedInterval::every(TICK_INTERVAL), Vec::new());
        loop {
            ticks.next().await;
            if !self.may_be_source_or_standby() {
                continue;
            }
            gauges::show_mode(self.backup.timeline().mode());
            self.source.show(&mut shown);
            if self.standby.is_some() || self.backup.timeline().start() >= STANDBY_GAP {
                let leadership = self.router.local_leadership(0);
                let summary = leadership.map(|it| self.summary(it.phase()));
                let summary = summary.unwrap_or_default();
                let lag_seconds = self.lag_seconds(&summary);
                gauges::show_standby(summary.state(), lag_seconds, summary.cause.is_some());
            }
            // Ignore a failure: while shard 0 has no reachable leader, the cached role stays as it is.
            let _refreshed = Box::pin(self.role.refresh(false)).await;
        }
    }

    /// Summarizes the standby's progress. Call it on the leader of shard 0, with that shard's phase.
    fn summary(&self, phase: &Phase) -> Summary {
        let cause = match (&self.standby, phase.is_standby()) {
            (Some(context), true) => return context.summary(phase.clone()),
            (Some(_), false) if self.backup.timeline().successor().is_some() => Some(
                "a standby has taken over from this cluster. To make it a standby in turn, start its nodes with empty \
                 data directories"
                    .to_owned(),
            ),
            (Some(_), false) if phase.promotion().is_none() => {
                Some(MonitorError::Serving(0).to_string())
            }
            (None, true) => Some(format!(
                "node {} leads shard 0 but does not have standby.from set; give all members the same [standby] \
                 settings",
                self.router.node_id()
            )),
            (_, false) => None,
        };
        Summary {
            phase: phase.clone(),
            cause,
            ..Summary::default()
        }
    }

    async fn answer(&self, leadership: Leadership, request: Bytes) -> Result<Bytes, Failure> {
        let phase = leadership.phase();
        match Call::decode(&request)? {
            Call::Summary { is_fresh, reply } => {
                if is_fresh {
                    leadership.barrier().await?;
                }
                reply.with(self.summary(phase))
            }
            Call::Promote {
                request,
                within,
                reply,
            } => reply.with(match (phase, &self.standby) {
                (Phase::Standby(origin), Some(context)) => {
                    context.promote(*origin, &request, within).await?
                }
                (Phase::Drill(_), _) => (!request.drill).then_some(Refusal::Drill),
                _ if phase.promotion().is_some() => request.drill.then_some(Refusal::Promoted),
                _ if phase.is_standby() => {
                    let blocker = self.summary(phase).blocker();
                    Some(Refusal::NotReady(blocker.unwrap_or_default()))
                }
                _ => Some(Refusal::NotAStandby),
            }),
        }
    }

    async fn answer_member(&self, request: Bytes) -> Result<Bytes, Failure> {
        match MemberCall::decode(&request)? {
            MemberCall::RefreshRole(reply) => {
                Box::pin(self.role.refresh(true)).await?;
                reply.with(())
            }
            MemberCall::MayServe(reply) => reply.with(self.source.may_serve()),
            MemberCall::PauseReads(reply) => {
                self.backup.timeline().pause_standby_reads(READ_PAUSE);
                reply.with(())
            }
            MemberCall::Blockers(reply) => {
                // Refresh this member's cached role. It must not report that it is ready for promotion before it has
                // learned that the standby has caught up.
                if !self.backup.timeline().role().has_caught_up {
                    Box::pin(self.role.refresh(false)).await?;
                }
                self.host.check_code().await;
                reply.with(self.host.blockers())
            }
        }
    }
}

impl LeaderService for Switch {
    fn call(&self, leadership: Leadership, request: Bytes) -> Replying<'_> {
        Box::pin(self.answer(leadership, request))
    }

    fn call_member(&self, _shard: ShardId, request: Bytes) -> Replying<'_> {
        Box::pin(self.answer_member(request))
    }
}

async fn limited<T>(
    within: Duration,
    work: impl Future<Output = Result<T, SwitchError>>,
) -> Result<T, SwitchError> {
    match timeout(within, work).await {
        Ok(result) => result,
        Err(_) => Err(not_ready("the backup's store or a leader did not answer in time").into()),
    }
}
