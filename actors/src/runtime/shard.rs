//! The shard actor: supervises one shard's aggregates, and starts and ends each `ShardTerm`.
//!
//! The replication layer notifies it of leadership changes. That layer may send `Lead` only after an entry of
//! the new term has been applied locally, so that no entry of an older term can still be applied.

use std::sync::Arc;

use parking_lot::RwLock;
use ractor::{Actor, ActorProcessingErr, ActorRef, SupervisionEvent};

use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::admission::Gauge;
use super::leadership::Leadership;
use super::sequencer::{Sequencer, SequencerLimits};
use super::shard_term::phase::TermPhase;
use super::shard_term::{Services, ShardTerm};
use super::tasks::Tasks;
use crate::api::names::ShardId;
use crate::replay::ports::Replicator;

/// The messages of a shard actor.
#[derive(Debug)]
pub enum ShardMessage {
    /// This node leads in `term`, and everything up to `last_position` is applied.
    Lead {
        /// The leader's term.
        term: u64,
        /// Position number of the last event in the log.
        last_position: u64,
    },
    /// Like `Lead`, but resumes serving in the same Raft term after a `ShardTerm` has closed itself. It is sent once
    /// the outcomes of all earlier proposals are known.
    LeadAgain {
        /// The leader's term.
        term: u64,
        /// Position number of the last event in the log.
        last_position: u64,
    },
    /// This node does not lead any more.
    StepDown,
    /// A `ShardTerm` has closed itself, because a proposal failed or because it wrote a record that ends it, such as a
    /// phase change.
    Closed {
        /// The Raft term of the `ShardTerm` that closed.
        term: u64,
    },
}

/// A handle to one shard. Cheap to clone; hides the mailbox.
#[derive(Debug, Clone)]
pub struct ShardHandle {
    shared: Arc<Shared>,
    actor: ActorRef<ShardMessage>,
}

#[derive(Debug)]
struct Shared {
    shard: ShardId,
    load: Arc<Gauge>,
    serving: RwLock<Option<Arc<ShardTerm>>>,
    refusal: RwLock<Option<String>>,
    abandoned: Notify,
    /// Notified when a `ShardTerm` starts.
    began: Notify,
}

impl ShardHandle {
    /// Starts a shard's actor, initially not leading.
    ///
    /// # Errors
    /// When the actor cannot be started.
    pub async fn start(
        shard: ShardId,
        services: Arc<Services>,
        replicator: Arc<dyn Replicator>,
        limits: SequencerLimits,
    ) -> Result<Self, ractor::SpawnErr> {
        let shared = Arc::new(Shared {
            shard,
            load: Arc::default(),
            serving: RwLock::new(None),
            refusal: RwLock::new(None),
            abandoned: Notify::new(),
            began: Notify::new(),
        });
        let state = ShardState {
            shared: Arc::clone(&shared),
            services,
            replicator,
            limits,
            last_led_term: 0,
            proposals: None,
            tasks: Tasks::current(),
        };
        let (actor, _join) = Actor::spawn(None, ShardActor, state).await?;
        Ok(Self { shared, actor })
    }

    /// The shard's number.
    pub fn shard(&self) -> ShardId {
        self.shared.shard
    }

    /// Reports that this node leads; see [`ShardMessage::Lead`].
    pub fn lead(&self, term: u64, last_position: u64) {
        self.cast(ShardMessage::Lead {
            term,
            last_position,
        });
    }

    /// Resumes serving in the same Raft term after [`Self::abandoned`] has returned. This node must still be the
    /// leader, and every earlier proposal must be either applied or certain never to commit.
    pub fn lead_again(&self, term: u64, last_position: u64) {
        self.cast(ShardMessage::LeadAgain {
            term,
            last_position,
        });
    }

    /// Reports the loss of leadership. New requests are refused from now on.
    pub fn step_down(&self) {
        self.cast(ShardMessage::StepDown);
    }

    /// Fails the requests that are waiting for a commit, because their outcome may stay unknown for a long time. The
    /// node serves the shard again once it knows whether their proposals committed.
    pub fn give_up(&self) {
        let serving = self.serving();
        if let Some(serving) = serving.filter(|serving| !serving.sequencer().is_quiet()) {
            serving.sequencer().close();
        }
    }

    /// Stops serving the shard, for example because its storage is damaged. `reason` is shown to operators.
    pub fn refuse(&self, reason: String) {
        *self.shared.refusal.write() = Some(reason);
        self.step_down();
    }

    /// Clears the refusal: the damage is gone, and this node may lead again.
    pub fn accept(&self) {
        *self.shared.refusal.write() = None;
    }

    /// Why this node refuses to serve the shard, if it does.
    pub fn refusal(&self) -> Option<String> {
        self.shared.refusal.read().clone()
    }

    /// The current `ShardTerm`; `None` if this node does not serve the shard.
    pub fn serving(&self) -> Option<Arc<ShardTerm>> {
        self.shared.serving.read().clone()
    }

    /// Waits until a `ShardTerm` serves in this term or a later one.
    pub async fn began(&self, term: u64) {
        loop {
            let began = self.shared.began.notified();
            if self.serving().is_some_and(|serving| serving.term() >= term) {
                return;
            }
            began.await;
        }
    }

    /// A handle to the shard for the current term. `None` if this node does not serve it, or the term is ending.
    pub(crate) fn leadership(&self) -> Option<Leadership> {
        let serving = self.serving().filter(|term| !term.sequencer().is_closed());
        serving.map(|term| Leadership::new(term, Arc::clone(self.load())))
    }

    /// Waits until this node serves the shard.
    pub(crate) async fn wait_for_leadership(&self) -> Leadership {
        loop {
            let began = self.shared.began.notified();
            if let Some(leadership) = self.leadership() {
                return leadership;
            }
            began.await;
        }
    }

    /// Waits until a `ShardTerm` ends although this node has not stepped down. The `ShardTerm` proposes nothing more,
    /// but its earlier proposals may still commit. Serving resumes in a new Raft term, or through [`Self::lead_again`]
    /// once the outcomes of those proposals are known.
    pub async fn abandoned(&self) {
        self.shared.abandoned.notified().await;
    }

    /// Requests in flight on this shard.
    pub(crate) fn load(&self) -> &Arc<Gauge> {
        &self.shared.load
    }

    /// Stops the actor and everything that it supervises.
    pub fn stop(&self) {
        self.actor.stop(None);
    }

    fn cast(&self, message: ShardMessage) {
        // Sending fails only if the shard's actor has stopped, and then the message no longer matters.
        let _stopped = self.actor.send_message(message);
    }
}

#[derive(Debug)]
struct ShardActor;

#[derive(Debug)]
struct ShardState {
    shared: Arc<Shared>,
    services: Arc<Services>,
    replicator: Arc<dyn Replicator>,
    limits: SequencerLimits,
    /// The newest Raft term in which a `ShardTerm` was started. `Lead` must not start a second one in that term,
    /// because the first one's proposals may still commit, and the second would not know of them.
    last_led_term: u64,
    /// The task that proposes for the newest `ShardTerm`.
    proposals: Option<JoinHandle<()>>,
    tasks: Tasks,
}

impl Actor for ShardActor {
    type Msg = ShardMessage;
    type State = ShardState;
    type Arguments = ShardState;

    async fn pre_start(
        &self,
        _myself: ActorRef<ShardMessage>,
        state: ShardState,
    ) -> Result<ShardState, ActorProcessingErr> {
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<ShardMessage>,
        message: ShardMessage,
        state: &mut ShardState,
    ) -> Result<(), ActorProcessingErr> {
        let tasks = state.tasks.clone();
        tasks
            .supervise("shard", state.handle(&myself, message))
            .await;
        Ok(())
    }

    async fn post_stop(
        &self,
        _myself: ActorRef<ShardMessage>,
        state: &mut ShardState,
    ) -> Result<(), ActorProcessingErr> {
        state.retire();
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _myself: ActorRef<ShardMessage>,
        event: SupervisionEvent,
        state: &mut ShardState,
    ) -> Result<(), ActorProcessingErr> {
        if let SupervisionEvent::ActorFailed(_, error) = event {
            // Panics in domain code are caught earlier, so this is a runtime bug. The actor's state may have
            // included uncommitted events and is now lost, so restart the shard from its log.
            tracing::error!(shard = state.shared.shard, %error, "an aggregate's actor failed");
            let tasks = state.tasks.clone();
            tasks.supervise("shard", state.abandon()).await;
        }
        Ok(())
    }
}

impl ShardState {
    async fn handle(&mut self, myself: &ActorRef<ShardMessage>, message: ShardMessage) {
        match message {
            ShardMessage::Lead {
                term,
                last_position,
            } => {
                if term > self.last_led_term {
                    self.services.clock.synchronized().await;
                    self.lead(myself, term, last_position);
                }
            }
            ShardMessage::LeadAgain {
                term,
                last_position,
            } => {
                if term == self.last_led_term && self.serving_term().is_none() {
                    self.lead(myself, term, last_position);
                }
            }
            ShardMessage::StepDown => self.retire(),
            ShardMessage::Closed { term } => {
                if self.serving_term() == Some(term) {
                    self.abandon().await;
                }
            }
        }
    }

    fn serving_term(&self) -> Option<u64> {
        self.shared.serving.read().as_ref().map(|i| i.term())
    }

    fn lead(&mut self, myself: &ActorRef<ShardMessage>, term: u64, last_position: u64) {
        if self.shared.refusal.read().is_some() {
            return;
        }
        self.retire();
        self.last_led_term = term;
        let shard = self.shared.shard;
        let phase = match TermPhase::load(&self.services, shard, last_position) {
            Ok(phase) => phase,
            Err(error) => {
                let reason = format!("failed to read the phase of shard {shard}: {error}");
                tracing::error!(shard, %reason, "the shard is refused");
                *self.shared.refusal.write() = Some(reason);
                return;
            }
        };
        let mut limits = self.limits;
        if phase.current.is_standby() {
            // Lift the batch limits so that an append is never split. A standby must commit copied records atomically
            // with the `Mark` that records its progress.
            limits.batch_commands = usize::MAX;
            limits.batch_bytes = usize::MAX;
        }
        let sequencer = Sequencer::new(
            self.shared.shard,
            term,
            last_position,
            limits,
            Arc::clone(&self.replicator),
            Arc::clone(&self.services.journal),
            Arc::clone(&self.services.sequencer_metrics),
        );
        self.proposals = Some(
            self.tasks
                .spawn("sequencer", Arc::clone(&sequencer).run_proposals()),
        );
        self.tasks
            .spawn("read-gate", Arc::clone(&sequencer).run_gate());
        let (watched, actor) = (Arc::clone(&sequencer), myself.clone());
        let released = phase.released();
        self.tasks.spawn("term-watch", async move {
            tokio::select! {
                _ = watched.closed() => {}
                () = released => {}
            }
            let _stopped = actor.send_message(ShardMessage::Closed { term });
        });
        let shard_term = ShardTerm::new(
            self.shared.shard,
            sequencer,
            Arc::clone(&self.services),
            myself.get_cell(),
            phase,
        );
        *self.shared.serving.write() = Some(shard_term);
        self.shared.began.notify_waiters();
        tracing::debug!(shard = self.shared.shard, term, last_position, "serving");
    }

    /// Retires the `ShardTerm`, and notifies `abandoned` once it has stopped proposing.
    async fn abandon(&mut self) {
        if self.serving_term().is_none() {
            // Already retired; no notification is needed.
            return;
        }
        self.retire();
        if let Some(proposals) = self.proposals.take() {
            // This wait is short: the task exits now that its sequencer is closed, unless it has already panicked.
            let _ended = proposals.await;
        }
        self.shared.abandoned.notify_one();
    }

    fn retire(&mut self) {
        let Some(shard_term) = self.shared.serving.write().take() else {
            return;
        };
        tracing::debug!(
            shard = self.shared.shard,
            term = shard_term.term(),
            "retired"
        );
        shard_term.retire();
    }
}
