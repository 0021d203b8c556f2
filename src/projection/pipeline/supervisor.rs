//! Supervises the projectors of a node, one actor per build and shard, or one merger for a build that takes
//! its events in time order.
//!
//! A failed projector is restarted from the stored offset with exponential backoff. The supervisor
//! never gives up, since the cause (a full disk, a corrupt shard) may be fixed while the node runs.
//! Invariant: no build has two projectors for one shard.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::names::ShardId;
use phalanx_base::util::Backoff;
use ractor::{Actor, ActorId, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::sync::{oneshot, watch};

use super::merger::{Merger, MergerStart};
use super::projector::{Projector, ProjectorContext, ProjectorMessage, ProjectorStart};
use super::work::Control;
use crate::state::build::{Build, BuildId, Progress};
use crate::state::store_status::StoreRole;

const TASK: &str = "projector-supervisor";
/// The longest pause before a restart; also the pause while the store cannot be read.
const MAX_BACKOFF: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), MAX_BACKOFF);

/// What the supervisor hears.
#[derive(Debug)]
pub(crate) enum SupervisorMessage {
    /// Fill a build.
    Fill {
        build: Arc<Build>,
        paused: watch::Receiver<bool>,
    },
    /// Start the projector of a shard again.
    Again { job: Job, failures: u32 },
    /// Fill a build no more; the reply says that no projector of it runs.
    Leave {
        build: BuildId,
        reply: oneshot::Sender<()>,
    },
    /// Fill nothing any more; the reply says that no projector runs.
    LeaveAll { reply: oneshot::Sender<()> },
}

/// What a projector is for.
#[derive(Debug, Clone)]
pub(crate) struct Job {
    build: Arc<Build>,
    /// `None` for a merger, which reads all shards.
    shard: Option<ShardId>,
    paused: watch::Receiver<bool>,
}

impl Job {
    fn progress(&self) -> impl Iterator<Item = &Progress> {
        let is_own = |shard| self.shard.is_none_or(|own| own == shard);
        let shards = self.build.by_shard();
        shards.filter_map(move |(shard, progress)| is_own(shard).then_some(progress))
    }

    /// Grows with every event that is taken in.
    fn reached(&self) -> u64 {
        let reached = self.progress().map(Progress::reached);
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
    /// How far it was when it started: what it managed since ends a row of failures.
    started_at: u64,
}

#[derive(Debug)]
pub(crate) struct SupervisorState {
    context: ProjectorContext,
    running: HashMap<ActorId, Running>,
    /// Builds that are filled. One that was left and loaded again is another one.
    filled: Vec<Arc<Build>>,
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
            SupervisorMessage::Fill { build, paused } => {
                self.filled.push(Arc::clone(&build));
                let shards = match &build.definition {
                    Some(definition) if definition.is_in_time_order() => vec![None],
                    _ => build.by_shard().map(|(shard, _)| Some(shard)).collect(),
                };
                for shard in shards {
                    let job = Job {
                        build: Arc::clone(&build),
                        shard,
                        paused: paused.clone(),
                    };
                    myself.send_message(SupervisorMessage::Again { job, failures: 0 })?;
                }
            }
            SupervisorMessage::Again { job, failures } => {
                if !self.fills(&job.build) || self.runs(&job) {
                    return Ok(());
                }
                let offsets = self.offsets(&job.build).await;
                if offsets.len() >= job.build.shards.len() {
                    self.start(&myself, job, offsets, failures).await?;
                } else {
                    // The store cannot be read now.
                    let failures = failures + 1;
                    myself.send_after(MAX_BACKOFF, move || SupervisorMessage::Again {
                        job,
                        failures,
                    });
                }
            }
            SupervisorMessage::Leave { build, reply } => {
                self.leave(build).await;
                // Whoever asked may be gone.
                let _gone = reply.send(());
            }
            SupervisorMessage::LeaveAll { reply } => {
                for build in std::mem::take(&mut self.filled) {
                    self.leave(build.id).await;
                }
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
            if !self.context.standing.is(StoreRole::Writing) {
                // Another one writes, or nobody can. Whoever begins to write fills everything anew.
                phalanx_base::debug!(projection = job.build.name, shard = job.shard, %error, "ended");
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
            myself.send_after(pause, move || SupervisorMessage::Again { job, failures });
        }
    }

    fn fills(&self, build: &Arc<Build>) -> bool {
        self.filled.iter().any(|filled| Arc::ptr_eq(filled, build))
    }

    /// Whether there is a projector for a job. While one waited to be started again, its build may have been
    /// left and filled anew.
    fn runs(&self, job: &Job) -> bool {
        let same = |running: &Running| {
            Arc::ptr_eq(&running.job.build, &job.build) && running.job.shard == job.shard
        };
        self.running.values().any(same)
    }

    /// The stored offsets of a build; empty when the writer is gone.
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

    async fn start(
        &mut self,
        myself: &ActorRef<SupervisorMessage>,
        job: Job,
        offsets: Vec<u64>,
        failures: u32,
    ) -> Result<(), ActorProcessingErr> {
        let (context, paused) = (self.context.clone(), job.paused.clone());
        let build = Arc::clone(&job.build);
        let (actor, _joined) = match (job.shard, build.definition.clone()) {
            (Some(shard), _) => {
                let at = usize::try_from(shard)?;
                let start = ProjectorStart {
                    context,
                    build,
                    shard,
                    offset: offsets.get(at).copied().unwrap_or_default(),
                    paused,
                };
                Actor::spawn_linked(None, Projector, start, myself.get_cell()).await?
            }
            (None, Some(definition)) => {
                let start = MergerStart {
                    context,
                    build,
                    definition,
                    offsets,
                    paused,
                };
                Actor::spawn_linked(None, Merger, start, myself.get_cell()).await?
            }
            (None, None) => return Ok(()),
        };
        let running = Running {
            started_at: job.reached(),
            job,
            actor: actor.clone(),
            failures,
        };
        self.running.insert(actor.get_id(), running);
        Ok(())
    }

    /// Stops the projectors of a build and waits until they have.
    async fn leave(&mut self, build: BuildId) {
        self.filled.retain(|filled| filled.id != build);
        let of_build = |running: &Running| running.job.build.id == build;
        let ids: Vec<ActorId> = self
            .running
            .iter()
            .filter(|(_, running)| of_build(running))
            .map(|(id, _)| *id)
            .collect();
        for id in ids {
            if let Some(running) = self.running.remove(&id) {
                // It finishes the batch that it is at. An error means that it has ended already.
                let _ended = running.actor.stop_and_wait(None, None).await;
            }
        }
    }
}
