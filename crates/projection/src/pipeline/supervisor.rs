//! Supervises a node's projectors. Each view build (one set of a view's tables) has one projector actor, or one per
//! shard if the view is scoped by aggregate.
//!
//! A failed projector is restarted from the stored offset with exponential backoff. The supervisor
//! never gives up, since the cause (a full disk, a corrupt shard) may be fixed while the node runs.
//!
//! Invariant: a view build has at most one projector per shard, and none for a shard that is delegated to another
//! node. Delegated shards are taken back when the view build is stopped, and before a message is sent to one of their
//! projectors.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_actors::names::ShardId;
use phalanx_actors::views::ProjectionDefinition;
use phalanx_answers::projections::StoreRole;
use phalanx_base::util::Backoff;
use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::Instant;

use super::projector::{Projector, ProjectorContext, ProjectorMessage};
use super::work::{Control, LoanWork};
use crate::state::build::{Build, BuildId, Progress};
use crate::state::loan::Loan;

const TASK: &str = "projector-supervisor";
/// The longest pause before a restart; also the pause while the store cannot be read.
const MAX_BACKOFF: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), MAX_BACKOFF);
/// How long to wait before delegating shards to other nodes again, after taking them back to deliver a message to a
/// local projector. More messages are likely to follow.
const LEND_DELAY: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(crate) enum SupervisorMessage {
    /// Start the projectors of a view build.
    Fill {
        build: Arc<Build>,
        definition: Arc<ProjectionDefinition>,
        paused: watch::Receiver<bool>,
    },
    /// Pass a message to the projector of a shard. It is dropped if none runs.
    Forward {
        build: BuildId,
        shard: ShardId,
        message: ProjectorMessage,
    },
    /// Take back the view build's shards that are delegated to other nodes. Then delegate the shards in `loan`, unless
    /// the local projectors are handling a request or have just been sent one.
    Lend {
        build: BuildId,
        loan: Option<Loan>,
        reply: oneshot::Sender<()>,
    },
    /// Start the projector of a shard again.
    Restart { job: Job, failures: u32 },
    /// Stop the projectors of a view build. Replies once they have stopped.
    StopBuild {
        build: BuildId,
        reply: oneshot::Sender<()>,
    },
    /// Stop all projectors. Replies once they have stopped.
    StopAllBuilds { reply: oneshot::Sender<()> },
}

/// A projector's assignment.
#[derive(Debug, Clone)]
pub(crate) struct Job {
    pub(super) build: Arc<Build>,
    pub(super) definition: Arc<ProjectionDefinition>,
    /// The shard that the projector reads, or `None` if it merges all shards.
    pub(super) shard: Option<ShardId>,
    pub(super) paused: watch::Receiver<bool>,
    /// Limits how many workers the build's projectors may use at once, taken together.
    pub(super) share: Arc<Semaphore>,
}

impl Job {
    pub(super) fn shards(&self) -> Range<ShardId> {
        let all = 0..ShardId::try_from(self.build.shards.len()).unwrap_or(ShardId::MAX);
        self.shard.map_or(all, |shard| shard..shard + 1)
    }

    fn progress(&self) -> impl Iterator<Item = &Progress> {
        let is_own = |shard| self.shard.is_none_or(|own| own == shard);
        let shards = self.build.by_shard();
        shards.filter_map(move |(shard, progress)| is_own(shard).then_some(progress))
    }

    /// The sum of the handled positions, for detecting progress.
    fn reached(&self) -> u64 {
        let reached = self.progress().map(Progress::handled);
        reached.fold(0, u64::saturating_add)
    }
}

#[derive(Debug)]
pub(crate) struct Supervisor;

#[derive(Debug)]
struct Running {
    job: Job,
    actor: ActorRef<ProjectorMessage>,
    failures: u32,
    /// The value of `Job::reached` when the projector started. Any progress beyond it resets the failure count.
    started_at: u64,
}

#[derive(Debug)]
pub(crate) struct SupervisorState {
    context: ProjectorContext,
    running: HashMap<ActorId, Running>,
    /// The view builds being projected. They are compared by pointer, so a reloaded `Build` with the same id counts as
    /// a different one.
    filled: Vec<Filled>,
}

#[derive(Debug)]
struct Filled {
    /// The template for each shard's job.
    job: Job,
    lend_after: Instant,
}

impl Actor for Supervisor {
    type Msg = SupervisorMessage;
    type State = SupervisorState;
    type Arguments = ProjectorContext;

    async fn pre_start(
        &self,
        _myself: ActorRef<SupervisorMessage>,
        context: ProjectorContext,
    ) -> Result<SupervisorState, ActorProcessingErr> {
        Ok(SupervisorState {
            context,
            running: HashMap::new(),
            filled: Vec::new(),
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<SupervisorMessage>,
        message: SupervisorMessage,
        state: &mut SupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        let tasks = state.context.tasks.clone();
        tasks.supervise(TASK, state.handle(myself, message)).await
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<SupervisorMessage>,
        event: SupervisionEvent,
        state: &mut SupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        let tasks = state.context.tasks.clone();
        tasks.run(TASK, || state.restart_failed(&myself, event));
        Ok(())
    }
}

impl SupervisorState {
    async fn handle(
        &mut self,
        myself: ActorRef<SupervisorMessage>,
        message: SupervisorMessage,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            SupervisorMessage::Fill {
                build,
                definition,
                paused,
            } => {
                let job = Job {
                    build,
                    definition,
                    shard: None,
                    paused,
                    share: self.context.workers.share(),
                };
                self.filled.push(Filled {
                    job: job.clone(),
                    lend_after: Instant::now(),
                });
                self.start_all(&myself, &job).await?;
            }
            SupervisorMessage::Lend { build, loan, reply } => {
                self.lend(&myself, build, loan).await?;
                let _gone = reply.send(());
            }
            SupervisorMessage::Restart { job, failures } => {
                if self.fills(&job.build) {
                    let offsets = self.offsets(&job.build).await;
                    self.start(&myself, job, &offsets, failures).await?;
                }
            }
            SupervisorMessage::Forward {
                build,
                shard,
                message,
            } => {
                if let Some(filled) = self.filled.iter_mut().find(|it| it.job.build.id == build) {
                    let sharing = &filled.job.build.sharing;
                    if sharing.borrowed.is_some() {
                        // This node now only projects shards delegated to it, so it has lost the writer lock since
                        // the message was sent. Drop the message.
                        return Ok(());
                    }
                    if !sharing.holds(shard) {
                        filled.lend_after = Instant::now() + LEND_DELAY;
                        self.lend(&myself, build, None).await?;
                    }
                }
                let mut running = self.running.values();
                if let Some(running) =
                    running.find(|it| it.job.build.id == build && it.job.shards().contains(&shard))
                {
                    // If the projector has stopped, the message's reply channel is dropped, which tells the caller.
                    let _failed = running.actor.send_message(message);
                }
            }
            SupervisorMessage::StopBuild { build, reply } => {
                let left = self
                    .filled
                    .extract_if(.., |it| it.job.build.id == build)
                    .last();
                self.stop(|it| it == build).await;
                if let Some(left) = left {
                    self.recall(&left.job.build).await;
                }
                // The caller may be gone.
                let _gone = reply.send(());
            }
            SupervisorMessage::StopAllBuilds { reply } => {
                // Other nodes keep projecting the shards delegated to them, until the next writer takes those back.
                self.filled.clear();
                self.stop(|_| true).await;
                let _gone = reply.send(());
            }
        }
        Ok(())
    }

    fn restart_failed(&mut self, myself: &ActorRef<SupervisorMessage>, event: SupervisionEvent) {
        if let SupervisionEvent::ActorFailed(cell, error) = event
            && let Some(ended) = self.running.remove(&cell.get_id())
        {
            let job = ended.job;
            let may_fill = match job.build.sharing.borrowed {
                Some(_) => !job.build.sharing.is_recalled.load(Ordering::Relaxed),
                None => self.context.standing.is(StoreRole::Writing),
            };
            if !may_fill {
                // This node is no longer allowed to write these rows, so do not restart the projector. The node
                // that takes over starts its own.
                phalanx_base::debug!(projection = job.build.name, shard = job.shard, %error, "projector exited");
                return;
            }
            let moved = job.reached() > ended.started_at;
            let failures = if moved { 1 } else { ended.failures + 1 };
            let pause = BACKOFF.after(failures);
            phalanx_base::warn!(
                projection = job.build.name, shard = job.shard, %error, failures,
                pause_ms = u64::try_from(pause.as_millis()).unwrap_or(u64::MAX),
                "a projector failed; restarting it"
            );
            for progress in job.progress() {
                progress.set_failure(Some(error.to_string()));
            }
            myself.send_after(pause, move || SupervisorMessage::Restart { job, failures });
        }
    }

    fn fills(&self, build: &Arc<Build>) -> bool {
        self.filled
            .iter()
            .any(|filled| Arc::ptr_eq(&filled.job.build, build))
    }

    /// Whether a projector is already running for `job`. This can be true when a failed projector is due for its
    /// restart, because all of the view's projectors may have been restarted for another reason in the meantime.
    fn runs(&self, job: &Job) -> bool {
        let same = |running: &Running| {
            Arc::ptr_eq(&running.job.build, &job.build) && running.job.shard == job.shard
        };
        self.running.values().any(same)
    }

    /// Reads a view build's stored offsets. Returns an empty list if the read fails or the writer task has stopped.
    async fn offsets(&self, build: &Arc<Build>) -> Vec<u64> {
        let asked = self.context.writer.ask(|reply| Control::Offsets {
            build: Arc::clone(build),
            reply,
        });
        match asked.await {
            Some(Ok(offsets)) => offsets,
            Some(Err(error)) => {
                if self.context.standing.is(StoreRole::Writing) {
                    phalanx_base::error!(%error, "failed to read the offsets of a read model");
                }
                Vec::new()
            }
            None => Vec::new(),
        }
    }

    /// See [`SupervisorMessage::Lend`].
    async fn lend(
        &mut self,
        myself: &ActorRef<SupervisorMessage>,
        build: BuildId,
        loan: Option<Loan>,
    ) -> Result<(), ActorProcessingErr> {
        let is_own =
            |it: &&Filled| it.job.build.id == build && it.job.build.sharing.borrowed.is_none();
        let Some(Filled { job, lend_after }) = self.filled.iter().find(is_own) else {
            return Ok(());
        };
        let is_free = *lend_after <= Instant::now() && *job.build.sharing.calls.borrow() == 0;
        let job = job.clone();
        let was_lent = self.recall(&job.build).await;
        if let Some(loan) = loan.filter(|_| is_free) {
            self.stop(|it| it == build).await;
            let build = Arc::clone(&job.build);
            self.context
                .writer
                .loans(|reply| LoanWork::Lend { build, loan, reply })
                .await;
        } else if !was_lent {
            return Ok(());
        }
        self.start_all(myself, &job).await
    }

    /// Takes back the view build's shards that this node has delegated to other nodes, and returns whether there were
    /// any. If that fails, this node gives up the writer lock.
    async fn recall(&self, build: &Arc<Build>) -> bool {
        let is_lent = build.sharing.borrowed.is_none() && build.sharing.loan().is_some();
        if is_lent {
            let build = Arc::clone(build);
            self.context
                .writer
                .loans(|reply| LoanWork::Recall { build, reply })
                .await;
        }
        is_lent
    }

    /// Starts the view build's projectors that should run on this node but are not running yet.
    async fn start_all(
        &mut self,
        myself: &ActorRef<SupervisorMessage>,
        job: &Job,
    ) -> Result<(), ActorProcessingErr> {
        let shards = match job.definition.is_scoped() {
            true => job.shards().map(Some).collect(),
            false => vec![None],
        };
        let offsets = self.offsets(&job.build).await;
        for shard in shards {
            self.start(
                myself,
                Job {
                    shard,
                    ..job.clone()
                },
                &offsets,
                0,
            )
            .await?;
        }
        Ok(())
    }

    async fn start(
        &mut self,
        myself: &ActorRef<SupervisorMessage>,
        job: Job,
        offsets: &[u64],
        failures: u32,
    ) -> Result<(), ActorProcessingErr> {
        if self.runs(&job)
            || job
                .shard
                .is_some_and(|shard| !job.build.sharing.holds(shard))
        {
            return Ok(());
        }
        if offsets.len() < job.build.shards.len() {
            // The stored offsets could not be read, so try again later.
            let failures = failures + 1;
            myself.send_after(MAX_BACKOFF, move || SupervisorMessage::Restart {
                job,
                failures,
            });
            return Ok(());
        }
        let start = (self.context.clone(), job.clone(), offsets.to_vec());
        let (actor, _joined) =
            Actor::spawn_linked(None, Projector, start, myself.get_cell()).await?;
        let running = Running {
            started_at: job.reached(),
            job,
            actor: actor.clone(),
            failures,
        };
        self.running.insert(actor.get_id(), running);
        Ok(())
    }

    /// Stops the projectors of the view builds that `is_left` selects, and waits for them to exit.
    async fn stop(&mut self, is_left: impl Fn(BuildId) -> bool) {
        let left: Vec<_> = self
            .running
            .extract_if(|_, it| is_left(it.job.build.id))
            .collect();
        let set_stopping = |is_stopping| {
            for (_, it) in &left {
                (it.job.build.is_stopping).store(is_stopping, Ordering::Relaxed);
            }
        };
        set_stopping(true);
        // Each projector stores or abandons its current batch. An error means that it has ended already.
        let _ended = join_all(
            left.iter()
                .map(|(_, it)| it.actor.stop_and_wait(None, None)),
        )
        .await;
        set_stopping(false);
    }
}
