//! What a shard's leader keeps for one term: the sequencer and the aggregates in memory.
//!
//! All state that may include uncommitted events belongs to a `ShardTerm`, and never outlives it. When a
//! `ShardTerm` is retired, its actors stop and pending requests fail. The next `ShardTerm` starts from the log.

pub(crate) mod phase;
mod spare_actors;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use dashmap::DashMap;
use dashmap::mapref::entry::Entry;
use parking_lot::Mutex;
use ractor::{ActorCell, ActorRuntime, MessagingErr};
use tokio::sync::{Notify, watch};

use self::phase::TermPhase;
use self::spare_actors::SpareActors;
use super::activations::Activations;
use super::activations::queue::ActivationQueue;
use super::actor::{AggregateActor, AggregateArguments, AggregateMessage, Lend};
use super::admission::{Admission, Exhausted, Occupancy, Rendered};
use super::metrics::{CommandMetrics, ResidencyMetrics, SequencerMetrics, TransactionMetrics};
use super::sequencer::{Reply, Sequencer, closed};
use super::state_cache::{CachedState, Partition, StateCache};
use super::types::TypeRegistry;
use super::types::decider::Decider;
use super::unique::Claims;
use crate::api::layout::{Boundaries, Layout};
use crate::api::names::{ShardId, StreamName};
use crate::api::request::{Failure, FailureKind};
use crate::format::phase::Mark;
use crate::modules::{Revisions, not_installed};
use crate::replay::determinism::StateDifferences;
use crate::replay::ports::{Clock, Journal};
use crate::replay::unverified::Unverified;

/// Bounds on what lives in memory.
#[derive(Debug, Clone, Copy)]
pub struct ResidencyLimits {
    /// Aggregates in memory on this node.
    pub max_resident: usize,
    /// The idle timeout for passivation, in nanoseconds.
    pub idle_ns: u64,
    /// Events between snapshots of a live aggregate.
    pub snapshot_every_events: u64,
    /// Passivation writes a snapshot if at least this many events follow the last one.
    pub snapshot_on_passivation_events: u64,
    /// Aggregates that may load at the same time.
    pub max_concurrent_activations: usize,
    /// The maximum size of one command's record. A larger one could not be replicated.
    pub max_record_bytes: usize,
}

/// What every actor of a node shares.
#[derive(Debug)]
pub struct Services {
    /// The store of committed events.
    pub journal: Arc<dyn Journal>,
    /// The time source.
    pub clock: Arc<dyn Clock>,
    /// The memory limits.
    pub limits: ResidencyLimits,
    /// Admission control.
    pub admission: Arc<Admission>,
    /// Limits concurrent aggregate loads.
    pub activations: Activations,
    /// Metrics of aggregates in memory.
    pub metrics: ResidencyMetrics,
    /// Counters of sequencers.
    pub sequencer_metrics: Arc<SequencerMetrics>,
    pub(crate) transaction_metrics: TransactionMetrics,
    pub(crate) cache: StateCache,
    pub(crate) unverified: Unverified,
    pub(crate) differences: StateDifferences,
    resident: AtomicUsize,
    /// The sum of [`Occupancy::large_bytes`].
    resident_bytes: AtomicUsize,
    pub(crate) max_resident_bytes: usize,
    spare_room: Arc<AtomicUsize>,
    /// Wakes the passivation task when a memory limit is exceeded.
    pub(crate) over_limit: Notify,
    /// Wakes requests that wait for passivation.
    pub(crate) room: Notify,
    /// Orders requests that wait for passivation.
    pub(crate) turns: Arc<ActivationQueue>,
    /// Set by `CommandModel::new`, before any command arrives.
    pub(crate) types: OnceLock<Arc<TypeRegistry>>,
    pub(crate) revisions: Arc<Revisions>,
    /// The service that claims unique values. `Weak` avoids a cycle, since that service holds the command model.
    pub(crate) claims: OnceLock<Weak<dyn Claims>>,
    pub(crate) boundaries: Boundaries,
    /// Set by the command model, which knows the shard count.
    pub(crate) layout: OnceLock<Layout>,
    pub(crate) max_effects: AtomicUsize,
    pub(crate) restricts_replays: AtomicBool,
    is_standby: Arc<AtomicBool>,
    /// While true, a shard acts as sealed although its log says that it serves.
    is_held: watch::Receiver<bool>,
}

impl Services {
    /// Fails unless every member is known to read data format `format`. `what` names the feature in the error.
    pub(crate) fn require_format(&self, format: u32, what: &str) -> Result<(), Failure> {
        match self.journal.accepted_format() >= format {
            true => Ok(()),
            false => Err(Failure::needs_format(format, what)),
        }
    }

    /// Creates the services.
    #[must_use]
    pub fn new(
        journal: Arc<dyn Journal>,
        clock: Arc<dyn Clock>,
        limits: ResidencyLimits,
        admission: Admission,
    ) -> Self {
        Self {
            journal,
            clock,
            admission: Arc::new(admission),
            activations: Activations::new(limits.max_concurrent_activations),
            limits,
            metrics: ResidencyMetrics::default(),
            sequencer_metrics: Arc::default(),
            transaction_metrics: TransactionMetrics::default(),
            cache: StateCache::default(),
            unverified: Unverified::default(),
            differences: StateDifferences::default(),
            resident: AtomicUsize::new(0),
            resident_bytes: AtomicUsize::new(0),
            max_resident_bytes: usize::MAX,
            // Keep at most twice as many spare actors as one round of passivation frees.
            spare_room: Arc::new(AtomicUsize::new(limits.max_resident / 16 + 1)),
            over_limit: Notify::new(),
            room: Notify::new(),
            turns: Arc::default(),
            types: OnceLock::new(),
            revisions: Arc::default(),
            claims: OnceLock::new(),
            boundaries: Boundaries::new(),
            layout: OnceLock::new(),
            max_effects: AtomicUsize::new(usize::MAX),
            restricts_replays: AtomicBool::new(false),
            is_standby: Arc::default(),
            is_held: watch::channel(false).1,
        }
    }

    /// Sets the cluster's boundaries: the sets of aggregate types that share one shard. There are none by default.
    #[doc(hidden)]
    #[must_use]
    pub fn with_boundaries(mut self, boundaries: Boundaries) -> Self {
        self.boundaries = boundaries;
        self
    }

    /// Sets whether a shard with an empty log waits to become a standby, instead of accepting commands.
    #[doc(hidden)]
    #[must_use]
    pub fn with_standby(mut self, is_standby: Arc<AtomicBool>) -> Self {
        self.is_standby = is_standby;
        self
    }

    /// Makes a shard act as sealed while `is_held` is true, although its log says that it serves.
    #[doc(hidden)]
    #[must_use]
    pub fn with_hold(mut self, is_held: watch::Receiver<bool>) -> Self {
        self.is_held = is_held;
        self
    }

    /// Enables a cache of this size for passivated states. There is none by default.
    #[must_use]
    pub fn with_state_cache(mut self, max_bytes: usize) -> Self {
        self.cache.max_bytes = max_bytes;
        self
    }

    /// Limits the total encoded size of the large states in memory. Above `max_bytes`, some are passivated.
    #[must_use]
    pub fn with_max_resident_bytes(mut self, max_bytes: usize) -> Self {
        self.max_resident_bytes = max_bytes;
        self
    }

    /// Bytes of the state cache.
    pub fn cached_bytes(&self) -> usize {
        self.cache.bytes()
    }

    pub(crate) fn is_over_resident_bytes(&self) -> bool {
        self.resident_bytes.load(Ordering::Relaxed) > self.max_resident_bytes
    }

    /// The bytes available for a new idempotency key filter. Half of `max_resident_bytes` is reserved for states.
    pub(crate) fn key_filter_room_bytes(&self) -> usize {
        (self.max_resident_bytes / 2).saturating_sub(self.resident_bytes.load(Ordering::Relaxed))
    }

    /// Updates the bytes charged for an actor's state and key filter.
    pub(crate) fn resize(&self, occupancy: &Occupancy, bytes: usize) {
        let before = occupancy.large_bytes.load(Ordering::Relaxed);
        if before == bytes {
            return;
        }
        occupancy.large_bytes.store(bytes, Ordering::Relaxed);
        self.resident_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.resident_bytes.fetch_sub(before, Ordering::Relaxed);
        let gauge = &self.cache.metrics.resident_bytes;
        gauge.increment(bytes as f64 - before as f64);
        if bytes > before && self.is_over_resident_bytes() {
            self.over_limit.notify_one();
        }
    }

    pub(crate) fn types(&self) -> Option<Arc<TypeRegistry>> {
        let deployed = self.revisions.current().map(|it| Arc::clone(&it.types));
        deployed.or_else(|| self.types.get().cloned())
    }

    pub(crate) fn layout(&self) -> &Layout {
        static ONE_SHARD: Layout = Layout::new(1);
        self.layout.get().unwrap_or(&ONE_SHARD)
    }

    /// The most effects that one command may have.
    pub(crate) fn max_effects(&self) -> usize {
        self.max_effects.load(Ordering::Relaxed)
    }

    /// Whether a stored reply is given only to the principal that sent the original command.
    pub(crate) fn restricts_replays(&self) -> bool {
        self.restricts_replays.load(Ordering::Relaxed)
    }

    /// Aggregates in memory.
    pub fn resident(&self) -> usize {
        self.resident.load(Ordering::Acquire)
    }

    /// The hard limit on aggregates in memory, slightly above `max_resident`. At this limit, loading an aggregate
    /// waits until another is passivated. The hidden aggregates that enforce unique values are exempt, because the
    /// limits on requests in flight already bound how many of them are in use.
    pub fn hard_bound(&self) -> usize {
        self.limits.max_resident + self.limits.max_resident / 16 + 1
    }

    fn add_resident(&self) {
        let resident = self.resident.fetch_add(1, Ordering::AcqRel) + 1;
        self.metrics.resident.increment(1);
        if resident > self.limits.max_resident {
            self.over_limit.notify_one();
        }
    }

    pub(crate) fn remove_residents(&self, count: usize) {
        self.resident.fetch_sub(count, Ordering::AcqRel);
        self.metrics.resident.decrement(count as f64);
        // Wake only one waiting request, since there may not be room for all their aggregates.
        self.room.notify_one();
    }
}

/// An aggregate in memory.
#[derive(Debug)]
pub(crate) struct Resident {
    cell: ActorCell,
    pub(crate) occupancy: Arc<Occupancy>,
}

/// A shard's sequencer and resident aggregates for one term of leadership.
pub struct ShardTerm {
    shard: ShardId,
    sequencer: Arc<Sequencer>,
    services: Arc<Services>,
    supervisor: ActorCell,
    pub(crate) registry: DashMap<StreamName, Resident>,
    cached: Arc<Partition>,
    pub(crate) spares: SpareActors,
    /// The stream that stores this term's effect updates and purges, and its last sequence number. `None` until the
    /// first such record.
    pub(crate) bookkeeping: Mutex<Option<(StreamName, u64)>>,
    /// Held while a transaction enters its participants' mailboxes.
    lending: Mutex<()>,
    /// The shard's minimum module revision at the start of the term. Unset until `Leadership::require_revision`.
    pub(crate) marked_revision: OnceLock<u64>,
    pub(crate) phase: TermPhase,
    /// The newest standby progress `Mark` read in this term. Locked while a batch is copied.
    pub(crate) newest_mark: tokio::sync::Mutex<Option<Mark>>,
    began: Instant,
}

impl std::fmt::Debug for ShardTerm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShardTerm")
            .field("sequencer", &self.sequencer)
            .field("resident", &self.registry.len())
            .finish_non_exhaustive()
    }
}

impl ShardTerm {
    pub(crate) fn new(
        shard: ShardId,
        sequencer: Arc<Sequencer>,
        services: Arc<Services>,
        supervisor: ActorCell,
        phase: TermPhase,
    ) -> Arc<Self> {
        Arc::new(Self {
            shard,
            sequencer,
            cached: services.cache.open(),
            spares: SpareActors::new(Arc::clone(&services.spare_room)),
            services,
            supervisor,
            registry: DashMap::with_shard_amount(8),
            bookkeeping: Mutex::default(),
            lending: Mutex::default(),
            marked_revision: OnceLock::new(),
            phase,
            newest_mark: tokio::sync::Mutex::default(),
            began: Instant::now(),
        })
    }

    /// The shard.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// The leader's term.
    pub fn term(&self) -> u64 {
        self.sequencer.term()
    }

    pub(crate) fn sequencer(&self) -> &Sequencer {
        &self.sequencer
    }

    pub(crate) fn services(&self) -> &Services {
        &self.services
    }

    /// Fails unless this node has the module revision that earlier leaders used.
    pub(crate) fn check_revision(&self) -> Result<(), Failure> {
        let revisions = &self.services.revisions;
        let has_it = match self.marked_revision.get() {
            Some(revision) => revisions.has(*revision),
            // The shard's minimum module revision has not been read yet. That is safe only if this node does not track
            // module deployments.
            None => !revisions.is_followed(),
        };
        if has_it { Ok(()) } else { Err(not_installed()) }
    }

    /// If this node lacks the module revision that the shard requires, returns when the term began, since the
    /// revision has been missing from then on. `None` if [`Self::check_revision`] passes.
    pub(crate) fn lacks_revision_since(&self) -> Option<Instant> {
        self.check_revision().is_err().then_some(self.began)
    }

    pub(crate) fn is_resident(&self, stream: &StreamName) -> bool {
        self.registry.contains_key(stream)
    }

    /// Whether a deployment has replaced or removed the code that the stream's actor holds.
    pub(crate) fn holds_replaced_code(&self, stream: &StreamName, actor: &Occupancy) -> bool {
        let held = actor.revision.load(Ordering::Relaxed);
        let active = |types: Arc<TypeRegistry>| -> Option<u64> {
            types.dyn_type(stream.aggregate_type())?.rules.revision()
        };
        held != 0 && self.services.types().and_then(active) != Some(held)
    }

    /// Returns the state cached by the last read, if the aggregate is idle and unchanged and the leader lease is valid.
    pub(crate) fn read_unchanged(&self, stream: &StreamName) -> Option<Rendered> {
        let resident = self.registry.get(stream)?;
        let view = resident.occupancy.rendered()?;
        resident.occupancy.touch(self.services.clock.monotonic_ns());
        drop(resident);
        self.sequencer.passes_gate_now().then_some(view)
    }

    /// If the aggregate is deciding a command, waits until that command has appended its events. Commands that are
    /// decided later take their timestamps after this call began.
    pub(crate) async fn decided(&self, stream: &StreamName) {
        let resident = self.registry.get(stream);
        let occupancy = resident.map(|resident| Arc::clone(&resident.occupancy));
        if let Some(occupancy) = occupancy {
            occupancy.decided().await;
        }
    }

    /// Puts a message into the mailbox of the stream's actor, starting it if need be.
    pub(crate) fn deliver(
        self: &Arc<Self>,
        rules: &Arc<dyn Decider>,
        stream: &StreamName,
        metrics: &Arc<CommandMetrics>,
        mut reply: Reply,
        message: impl FnOnce(Reply) -> AggregateMessage,
    ) {
        let cell = match self.actor(rules, stream, metrics, &mut reply) {
            Ok(cell) => cell,
            Err(failure) => return reply.fail(failure),
        };
        if let Err(MessagingErr::SendErr(message)) = cell.send_message(message(reply)) {
            // The actor stopped with its `ShardTerm` between the look-up and now.
            message.fail(closed());
        }
    }

    /// Puts a transaction into the mailboxes of all its participants. All mailboxes receive transactions in the same
    /// order, so two transactions cannot deadlock.
    pub(crate) fn request_loans(&self, lenders: &[ActorCell], messages: Vec<Lend>) {
        let _in_order = self.lending.lock();
        for (lender, message) in lenders.iter().zip(messages) {
            // If the actor has stopped, the `Lend` is dropped, which fails the transaction.
            let _stopped = lender.send_message(AggregateMessage::Lend(message));
        }
    }

    /// Finds or starts the stream's actor, and counts the request against the per-aggregate limit.
    pub(crate) fn actor(
        self: &Arc<Self>,
        rules: &Arc<dyn Decider>,
        stream: &StreamName,
        metrics: &Arc<CommandMetrics>,
        reply: &mut Reply,
    ) -> Result<ActorCell, Failure> {
        match self.registry.get(stream) {
            Some(resident) => self.enter(&resident, reply),
            None => match self.registry.entry(stream.clone()) {
                Entry::Occupied(entry) => self.enter(entry.get(), reply),
                Entry::Vacant(entry) => match self.start(rules, stream, metrics) {
                    Ok(resident) => {
                        let entered = self.enter(&resident, reply);
                        // Count the resident before another task can see and remove it.
                        self.services.add_resident();
                        entry.insert(resident);
                        entered
                    }
                    Err(failure) => Err(failure),
                },
            },
        }
    }

    fn enter(&self, resident: &Resident, reply: &mut Reply) -> Result<ActorCell, Failure> {
        reply
            .permit()
            .enter(&resident.occupancy)
            .map_err(|exhausted| overloaded(&self.services, exhausted))?;
        resident.occupancy.touch(self.services.clock.monotonic_ns());
        Ok(resident.cell.clone())
    }

    /// Starts an actor for the stream. Call this with the stream's registry entry locked. [`ShardTerm::retire`]
    /// closes the sequencer and then visits every entry, so the lock ensures that it cannot miss the new actor.
    fn start(
        self: &Arc<Self>,
        rules: &Arc<dyn Decider>,
        stream: &StreamName,
        metrics: &Arc<CommandMetrics>,
    ) -> Result<Resident, Failure> {
        if self.sequencer.is_closed() {
            return Err(closed());
        }
        let occupancy = Arc::<Occupancy>::default();
        let arguments = AggregateArguments {
            rules: rules.clone(),
            stream: stream.clone(),
            shard_term: Arc::clone(self),
            metrics: Arc::clone(metrics),
            occupancy: Arc::clone(&occupancy),
            cached: self.services.cache.take(&self.cached, stream),
        };
        Ok(Resident {
            cell: self.actor_for(arguments)?,
            occupancy,
        })
    }

    fn actor_for(&self, arguments: AggregateArguments) -> Result<ActorCell, Failure> {
        if let Some(spare) = self.spares.take() {
            let assign = AggregateMessage::Assign(Box::new(arguments));
            // Sending fails only if the shard is no longer served here, because nothing else stops a spare actor.
            spare.send_message(assign).map_err(|_| closed())?;
            return Ok(spare);
        }
        let (actor, _started) = ActorRuntime::spawn_linked_instant(
            None,
            AggregateActor,
            arguments,
            self.supervisor.clone(),
        )
        .map_err(|error| Failure::new(FailureKind::Internal, error.to_string()))?;
        Ok(actor.get_cell())
    }

    /// Caches a passivated actor's state.
    pub(crate) fn cache_state(
        &self,
        stream: &StreamName,
        actor: &Arc<Occupancy>,
        state: Option<CachedState>,
    ) {
        self.services.cache.fill(&self.cached, stream, actor, state);
    }

    /// Keeps a passivated actor for another aggregate, or stops it.
    pub(crate) fn offer_spare(&self, actor: ActorCell) {
        self.spares.offer(actor, &self.sequencer);
    }

    /// Passivates an aggregate unless it has requests in flight.
    pub(crate) fn passivate(&self, stream: &StreamName) -> bool {
        let removed = self.registry.remove_if(stream, |stream, resident| {
            let is_idle = resident.occupancy.is_idle();
            if is_idle {
                StateCache::reserve(&self.cached, stream, &resident.occupancy);
            }
            is_idle
        });
        match removed {
            Some((_, resident)) => {
                // The actor may have stopped already.
                let _gone = resident.cell.send_message(AggregateMessage::Passivate);
                self.services.remove_residents(1);
                self.services.metrics.passivations.increment(1);
                true
            }
            None => false,
        }
    }

    /// Fails pending requests and stops every actor.
    pub(crate) fn retire(&self) {
        self.sequencer.close();
        let mut count = 0;
        self.registry.retain(|_, resident| {
            resident.cell.stop(None);
            count += 1;
            false
        });
        self.services.remove_residents(count);
        self.spares.stop_all();
        self.services.cache.close(&self.cached);
    }
}

/// The failure when no permit is free.
pub(crate) fn overloaded(services: &Services, exhausted: Exhausted) -> Failure {
    services.metrics.overloaded.increment(1);
    Failure::new(FailureKind::Overloaded, exhausted.to_string())
}
