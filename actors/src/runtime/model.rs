//! A node's command model: the entry point for transports.
//!
//! It finds the shard, takes permits, passes the request to the aggregate's actor and awaits the
//! reply. It holds no aggregate state itself.

mod enqueue;
mod lasting_transaction;
mod past;
mod transact;

use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use tokio::sync::Semaphore;

pub use self::past::comparison_weight;
use super::actor::Key;
use super::admission::{Access, Rendered};
use super::audience::Audience;
use super::leadership::Leadership;
use super::publications::PublicationRegistry;
use super::sequencer::closed;
use super::shard::ShardHandle;
use super::shard_term::{Services, ShardTerm};
pub use super::types::{TypeDescription, TypeRegistry, VariantDescription};
use super::unique::{self, Claims, IdFilter};
use crate::api::layout::Layout;
use crate::api::names::{ShardId, StreamName};
use crate::api::request::{Answer, CommandRequest, Failure, FailureKind, Lasting};
use crate::format::effects::{PendingEffect, transactions};
use crate::format::lasting::Refusal;
use crate::hidden::BOOKKEEPING_TYPE;
use crate::modules::{Revisions, not_installed};
use crate::replay::determinism::StateDifferences;
pub use crate::replay::history::{At, Compared, Comparison, HistoryPage, RecordedEvent};
use crate::replay::ports::BoxFuture;
use crate::replay::unverified::Unverified;
use crate::views::ProjectionRegistry;

/// The limit on concurrent state comparisons. Each may read all of an aggregate's events, so too many would
/// slow down commands. Requests over the limit keep their admission permits while they wait.
const MAX_CONCURRENT_COMPARISONS: usize = 8;
/// The limit on clients' concurrent reads from the journal, for Rust types and again for modules. Further reads wait,
/// so they hold no state in memory and do not lengthen the queues that commands pass.
const MAX_CONCURRENT_READS: usize = 16;

/// Dispatches commands and reads to the aggregates of this node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct CommandModel(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    node_id: u64,
    types: Arc<TypeRegistry>,
    layout: Layout,
    shards: Vec<ShardHandle>,
    services: Arc<Services>,
    stopping: AtomicBool,
    comparisons: Semaphore,
    compiled_reads: Semaphore,
    module_reads: Semaphore,
    key_seed: u64,
    next_key: AtomicU64,
}

impl CommandModel {
    /// Creates the model. `key_seed` makes generated idempotency keys unique across nodes and restarts.
    #[must_use]
    pub fn new(
        node_id: u64,
        types: TypeRegistry,
        shards: Vec<ShardHandle>,
        services: Arc<Services>,
        key_seed: u64,
    ) -> Self {
        crate::replay::metrics::register();
        let types = Arc::new(types);
        services.types.get_or_init(|| Arc::clone(&types));
        let count = u32::try_from(shards.len()).unwrap_or(u32::MAX);
        let layout = Layout::with_boundaries(count, services.boundaries.clone());
        services.layout.get_or_init(|| layout.clone());
        Self(Arc::new(Inner {
            node_id,
            types,
            layout,
            shards,
            services,
            stopping: AtomicBool::new(false),
            comparisons: Semaphore::new(MAX_CONCURRENT_COMPARISONS),
            compiled_reads: Semaphore::new(MAX_CONCURRENT_READS),
            module_reads: Semaphore::new(MAX_CONCURRENT_READS),
            key_seed,
            next_key: AtomicU64::new(1),
        }))
    }

    /// From now on, gives a stored reply only to the principal that sent the original command. Anyone else who
    /// uses its idempotency key gets [`Answer::KeyReused`].
    pub fn restrict_replays(&self) {
        let services = &self.0.services;
        services.restricts_replays.store(true, Ordering::Relaxed);
    }

    /// Refuses commands that have more than `count` effects.
    pub fn limit_effects(&self, count: usize) {
        self.0.services.max_effects.store(count, Ordering::Relaxed);
    }

    /// Sets the service through which commands claim unique values.
    #[doc(hidden)]
    pub fn take_claims_through(&self, claims: Weak<dyn Claims>) {
        self.0.services.claims.get_or_init(|| claims);
    }

    /// The ids of the visible aggregates for which the unique function `name` gives `value`, in any shard. The caller
    /// applies the timeout.
    #[doc(hidden)]
    pub async fn unique_holders(
        &self,
        aggregate_type: &str,
        name: &str,
        value: &str,
        is_visible: IdFilter<'_>,
    ) -> Result<Vec<String>, Failure> {
        unique::holders(&self.0.services, aggregate_type, name, value, is_visible).await
    }

    /// A handle to the shard for the current term. `None` unless this node leads the shard.
    #[doc(hidden)]
    #[must_use]
    pub fn leadership(&self, shard: ShardId) -> Option<Leadership> {
        self.shard(shard)?.leadership()
    }

    /// Waits until this node serves a shard.
    #[doc(hidden)]
    pub async fn wait_for_leadership(&self, shard: ShardId) -> Leadership {
        match self.shard(shard) {
            Some(handle) => handle.wait_for_leadership().await,
            None => std::future::pending().await,
        }
    }

    /// The types that are served now, including those of modules.
    #[must_use]
    pub fn current_types(&self) -> Arc<TypeRegistry> {
        let deployed = self.revisions().current();
        Arc::clone(deployed.as_ref().map_or(&self.0.types, |it| &it.types))
    }

    /// The aggregate types that are compiled into this binary, without those of modules.
    #[doc(hidden)]
    #[must_use]
    pub fn compiled_types(&self) -> &TypeRegistry {
        &self.0.types
    }

    /// The sets of modules that this node has installed.
    #[doc(hidden)]
    #[must_use]
    pub fn revisions(&self) -> &Arc<Revisions> {
        &self.0.services.revisions
    }

    /// Enables modules alongside the compiled types, views and publications. Afterwards, the caller must call
    /// [`Leadership::require_revision`] in each Raft term that this node leads.
    #[doc(hidden)]
    pub fn follow_revisions(
        &self,
        projections: ProjectionRegistry,
        publications: PublicationRegistry,
        engines: usize,
    ) {
        let types = Arc::clone(&self.0.types);
        (self.revisions()).follow(types, projections, publications, engines);
    }

    /// Fails unless every member is known to read data format `format`. `what` names the feature in the error.
    #[doc(hidden)]
    pub fn require_format(&self, format: u32, what: &str) -> Result<(), Failure> {
        self.0.services.require_format(format, what)
    }

    /// Whether an effect of a shard that this node leads takes its metadata to the target. Fails while the node lacks the
    /// modules that would tell.
    #[doc(hidden)]
    pub fn passes_metadata(&self, shard: ShardId, effect: &PendingEffect) -> Result<bool, Failure> {
        let term = self.shard(shard).and_then(ShardHandle::serving);
        term.ok_or_else(closed)?.check_revision()?;
        let source = effect.id.source.aggregate_type();
        Ok(self
            .current_types()
            .passes_metadata(source, &effect.delivery))
    }

    /// The streams whose state comes from older code's snapshot, and that wait for a replay by the current code.
    #[doc(hidden)]
    #[must_use]
    pub fn unverified(&self) -> &Unverified {
        &self.0.services.unverified
    }

    /// The Rust types whose replay has given another state on this node.
    #[doc(hidden)]
    #[must_use]
    pub fn state_differences(&self) -> &StateDifferences {
        &self.0.services.differences
    }

    /// The current time on the clock that gives events their timestamps.
    #[doc(hidden)]
    #[must_use]
    pub fn now(&self) -> jiff::Timestamp {
        self.0.services.clock.now()
    }

    /// This node's id.
    #[must_use]
    pub fn node_id(&self) -> u64 {
        self.0.node_id
    }

    /// The number of shards of the cluster.
    #[must_use]
    pub fn shards(&self) -> u32 {
        u32::try_from(self.0.shards.len()).unwrap_or(u32::MAX)
    }

    /// The shard count and the boundaries of the cluster.
    #[must_use]
    #[inline]
    pub fn layout(&self) -> &Layout {
        &self.0.layout
    }

    /// Requests in flight.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.0.services.admission.in_flight()
    }

    /// Refuses new requests; those in flight continue.
    pub fn stop_admitting(&self) {
        self.0.stopping.store(true, Ordering::Release);
    }

    /// Whether new requests are refused.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.0.stopping.load(Ordering::Acquire)
    }

    /// The term in which this node serves a shard; `None` when it does not.
    #[must_use]
    pub fn serving_term(&self, shard: ShardId) -> Option<u64> {
        let serving = self.shard(shard).and_then(ShardHandle::serving);
        serving.map(|i| i.term())
    }

    /// Position number of the newest event that this node may have acknowledged; 0 if it does not serve the shard.
    #[must_use]
    pub fn released_position(&self, shard: ShardId) -> u64 {
        let serving = self.shard(shard).and_then(ShardHandle::serving);
        serving.map_or(0, |i| i.sequencer().released_position())
    }

    /// Waits until this node serves a shard in this term or a later one.
    pub async fn began(&self, shard: ShardId, term: u64) {
        match self.shard(shard) {
            Some(handle) => handle.began(term).await,
            None => std::future::pending().await,
        }
    }

    /// The reason why this node has taken a shard out of service, if it has.
    #[must_use]
    pub fn refusal(&self, shard: ShardId) -> Option<String> {
        self.shard(shard).and_then(ShardHandle::refusal)
    }

    /// The readiness checks by name, each with the reason if it fails.
    #[must_use]
    pub fn readiness(&self) -> Vec<(String, Result<(), String>)> {
        let admitting = if self.0.stopping.load(Ordering::Acquire) {
            Err("the node is shutting down".to_owned())
        } else {
            Ok(())
        };
        let mut checks = vec![("admission".to_owned(), admitting)];
        checks.extend(self.failed_code_checks());
        for handle in &self.0.shards {
            let state = match (handle.refusal(), handle.serving()) {
                (Some(reason), _) => Err(reason),
                (None, None) => Err("no leader yet".to_owned()),
                (None, Some(_)) => Ok(()),
            };
            checks.push((format!("shard {}", handle.shard()), state));
        }
        checks
    }

    /// The checks of [`Self::readiness`] that fail because this node lacks the code to read the stored events.
    #[doc(hidden)]
    pub fn failed_code_checks(&self) -> impl Iterator<Item = (String, Result<(), String>)> {
        let terms = self.0.shards.iter().filter_map(ShardHandle::serving);
        let waiting_term = terms.filter_map(|term| term.lacks_revision_since()).min();
        let is_ready = self.revisions().is_ready(waiting_term, Instant::now());
        let modules = is_ready.then_some(()).ok_or_else(not_installed);
        let checks = [
            ("event shapes", self.0.types.shapes().check()),
            ("modules", modules),
        ];
        (checks.into_iter())
            .filter_map(|(name, check)| Some((name.to_owned(), Err(check.err()?.detail))))
    }

    /// Decides a command. Dropping the future does not undo the command.
    pub async fn command(&self, stream: StreamName, request: CommandRequest) -> Answer {
        self.submit(None, stream, request).await
    }

    /// Decides a command if this node leads its shard in `term` (in any term for `None`). The command cannot take
    /// effect in another term.
    pub async fn submit(
        &self,
        term: Option<u64>,
        stream: StreamName,
        mut request: CommandRequest,
    ) -> Answer {
        let (lasting, is_internal) = (request.lasting.take(), request.is_internal);
        if let Some(lasting) = &lasting
            && (is_internal || lasting.cause.is_some())
            && transactions::name_in(&request.command).is_some()
        {
            // Boxed to keep the common path's future small.
            let running: BoxFuture<'_, Answer> =
                Box::pin(self.transact_once(term, &stream, &request, lasting));
            return running.await;
        }
        let bytes = weight(&request);
        let mut kind = stream.aggregate_type();
        // A request that only stores a refusal runs no domain code. It can therefore use `BOOKKEEPING_TYPE` if the
        // target's type is not registered on this node.
        if lasting.is_some()
            && Refusal::answer_from_request(&request).is_some()
            && self.current_types().dyn_type(kind).is_none()
        {
            kind = BOOKKEEPING_TYPE;
        }
        let admitted = match self.admit(kind, &stream, term, bytes, Access::Write).await {
            Ok(admitted) => admitted,
            Err(failure) => return Answer::Failed(failure),
        };
        let mut key = self.take_key(&mut request, lasting);
        key.is_internal = is_internal;
        key.request_digest = request.request_digest;
        let (receiver, shard_term) = admitted.enter(|dyn_type, shard_term, reply| {
            dyn_type.command(shard_term, &stream, request, key, reply);
        });
        receiver
            .await
            .unwrap_or_else(|_| Answer::Failed(dropped(&shard_term)))
    }

    /// Takes the request's idempotency key, or generates one.
    fn take_key(&self, request: &mut CommandRequest, lasting: Option<Arc<Lasting>>) -> Key {
        match request.idempotency_key.take() {
            Some(key) => Key::new(key, request.key_is_new, true, request.request_id, lasting),
            None => Key::new(self.generate_key(), true, false, None, None),
        }
    }

    /// Reads an aggregate's state from memory.
    pub async fn read(&self, stream: StreamName) -> Answer {
        self.read_for(stream, None).await
    }

    /// Answers a read from the state that the actor cached at an earlier read, bypassing the actor. `None` if the
    /// read must go to the actor, as it always must for a module's aggregate.
    fn read_unchanged(&self, stream: &StreamName, audience: Option<&Audience>) -> Option<Answer> {
        let (_, term) = self.serving(stream).ok()?;
        let Rendered { view, state } = term.read_unchanged(stream)?;
        let Some(audience) = audience.filter(|it| it.must_present || state.is_some()) else {
            return Some(Answer::State(view));
        };
        let rules = &*self.0.types.dyn_type(stream.aggregate_type())?.rules;
        let shown = audience.show(rules, state.as_deref()?, view, &self.0.services);
        Some(shown.map_or_else(Answer::Failed, Answer::State))
    }

    /// Like [`Self::read`], applying `present` if `audience` is set.
    #[doc(hidden)]
    pub async fn read_for(&self, stream: StreamName, audience: Option<&Audience>) -> Answer {
        if let Some(answer) = self.read_unchanged(&stream, audience) {
            return answer;
        }
        let access = audience.map_or(Access::Lookup, |_| Access::Read);
        let admitted = match self
            .admit(stream.aggregate_type(), &stream, None, 256, access)
            .await
        {
            Ok(admitted) => admitted,
            Err(failure) => return Answer::Failed(failure),
        };
        let (receiver, _) = admitted.enter(|dyn_type, shard_term, reply| {
            dyn_type.read(shard_term, &stream, audience.cloned(), reply);
        });
        receiver.await.unwrap_or_else(|_| {
            Answer::Failed(Failure::new(
                FailureKind::NoLeader,
                "the shard stopped before it could answer",
            ))
        })
    }

    fn shard(&self, shard: ShardId) -> Option<&ShardHandle> {
        let place = usize::try_from(shard).ok()?;
        self.0.shards.get(place)
    }

    /// Generates an idempotency key. Events expose their keys, so a client could guess the next one. The key
    /// therefore contains a space, which is not allowed in a client's key, so that no client can use it first.
    #[must_use]
    pub fn generate_key(&self) -> String {
        let number = self.0.next_key.fetch_add(1, Ordering::Relaxed);
        // Preallocate, because `format!` would start with too small a buffer.
        let mut key = String::with_capacity(32);
        let _infallible = write!(key, "~{:x} {number:x}", self.0.key_seed);
        key
    }

    /// Generates a [request id](CommandRequest::request_id). Any two ids collide with probability 2^-64.
    #[must_use]
    pub fn generate_request_id(&self) -> u64 {
        let number = self.0.next_key.fetch_add(1, Ordering::Relaxed);
        let unique = [self.node_id(), self.0.key_seed, number].map(u64::to_le_bytes);
        xxhash_rust::xxh3::xxh3_64(unique.as_flattened())
    }
}

/// The bytes that a command counts against the node's limit on bytes in flight.
#[must_use]
pub fn weight(request: &CommandRequest) -> usize {
    request.body.len() + request.command.len() + 256
}

/// The failure for a write whose reply channel was dropped without an answer.
///
/// If the leader ended its term deliberately, with a final record, every appended write gets an answer. So
/// this write was never appended, and has not taken effect. In any other case its outcome is unknown.
fn dropped(term: &ShardTerm) -> Failure {
    match term.sequencer().has_last_record() {
        true => closed(),
        false => unanswered(),
    }
}

/// The failure for a write that may have been stored.
fn unanswered() -> Failure {
    Failure::new(
        FailureKind::OutcomeUnknown,
        "the shard stopped before it could answer; retry with the same idempotency key",
    )
}

/// The failure with which a node refuses requests while it shuts down.
#[must_use]
pub fn shutting_down() -> Failure {
    Failure::new(
        FailureKind::ShuttingDown,
        "the node is shutting down; nothing was stored",
    )
}
