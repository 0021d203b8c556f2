//! Routes a request to the leader of its stream's shard: locally if this node leads it, otherwise
//! by forwarding.
//!
//! The router chooses the target node and decides when to retry or give up, but never decides a command itself. Once
//! an attempt may have stored something, the caller gets either the result of a later attempt with the same
//! idempotency key, or "outcome unknown". Invariants:
//!
//! - A command or a transaction is forwarded with the term of its intended leader and takes effect
//!   in that term or never. An attempt in a later term therefore sees all effects of earlier attempts.
//! - All attempts of a request carry one idempotency key, generated here if the client sent none.
//! - A request that is waiting or in flight holds one of this node's admission permits.
//!
//! ```text
//! submit, transact, read_*, history -> here? -> CommandModel
//!                                      else  -> forwarding -> Peers -> receive -> CommandModel
//! ```

#[doc(hidden)]
pub mod authorizer;
#[doc(hidden)]
pub mod calls;
mod client_reads;
mod forwarding;
mod head;
mod leader_calls;
mod markers;
mod readiness;
mod receive;
mod spans;
mod state_limit;
mod writes;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use phalanx_actors::CommandModel;
use phalanx_actors::format::effects::PendingEffect;
use phalanx_actors::layout::Layout;
use phalanx_actors::metadata;
use phalanx_actors::modules::Revisions;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::history::{At, Compared, Comparison, EventForm, HistoryPage};
use phalanx_actors::request::{Answer, Failure, FailureKind, StateView};
use phalanx_actors::runtime::admission::Permit;
use phalanx_actors::runtime::audience::Audience;
use phalanx_actors::runtime::model::shutting_down;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_actors::runtime::types::{TypeDescription, TypeRegistry};
use tokio::sync::{Semaphore, watch};

use self::forwarding::{ForwardingAttempts, Span, until};
#[doc(hidden)]
pub use self::leader_calls::LeaderService;
use phalanx_base::telemetry::trace::{SpanKind, Tracer};
use phalanx_net::NodeId;
use phalanx_net::leader_cache::LeaderCache;
use phalanx_net::metrics::ForwardMetrics;
use phalanx_net::rpc::peers::Peers;

use self::leader_calls::LeaderServices;
use self::readiness::Readiness;
use self::writes::Write;
#[doc(hidden)]
pub use self::writes::command_request;
use super::protocol::{OperationRef, OperationResult, PAGE_BYTES, Reply, history_weight};

/// The format of the first release whose members exchange stored events, and the stored versions of upcast ones.
const STORED_EVENTS_FORMAT: u32 = 7;

/// The router's timeouts and limits.
#[derive(Debug, Clone, Copy)]
pub struct RouterLimits {
    /// How long a request waits for a reachable leader.
    pub leader_wait: Duration,
    /// How long a request waits while this node is not connected to a majority of the shard's voters.
    pub isolated_wait: Duration,
    /// The maximum size of a response to another node, in bytes.
    pub answer_bytes: usize,
    /// How long a shard may lack a live leader before this node is unready; about one election.
    pub lapse: Duration,
    /// How many reads of clients are forwarded at once. They share their connections' calls with commands.
    pub forwarded_reads: usize,
}

/// Routes each request to the leader of its shard. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Router(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    model: CommandModel,
    cluster: Option<Cluster>,
    /// Set by [`Router::end`].
    ended: watch::Sender<bool>,
    leader_services: LeaderServices,
    authorizer: OnceLock<std::sync::Weak<dyn authorizer::Authorizer>>,
    tracer: OnceLock<Tracer>,
    tasks: Tasks,
}

/// The parts of the router that exist only on a node with peers.
#[derive(Debug)]
struct Cluster {
    peers: Arc<dyn Peers>,
    leaders: Arc<LeaderCache>,
    limits: RouterLimits,
    metrics: ForwardMetrics,
    readiness: Readiness,
    /// See [`RouterLimits::forwarded_reads`].
    reads: Semaphore,
}

impl Router {
    /// The router of a cluster of one: everything is answered here.
    #[must_use]
    pub fn alone(model: CommandModel) -> Self {
        Self::build(model, None)
    }

    /// The router of a node with peers.
    #[must_use]
    pub fn new(
        model: CommandModel,
        peers: Arc<dyn Peers>,
        leaders: Arc<LeaderCache>,
        limits: RouterLimits,
    ) -> Self {
        let readiness = Readiness::new(model.shards(), limits.lapse);
        let cluster = Some(Cluster {
            peers,
            leaders,
            limits,
            metrics: ForwardMetrics::default(),
            readiness,
            reads: Semaphore::new(limits.forwarded_reads),
        });
        Self::build(model, cluster)
    }

    fn build(model: CommandModel, cluster: Option<Cluster>) -> Self {
        Self(Arc::new(Inner {
            model,
            cluster,
            ended: watch::Sender::new(false),
            leader_services: LeaderServices::default(),
            authorizer: OnceLock::new(),
            tracer: OnceLock::new(),
            tasks: Tasks::current(),
        }))
    }

    /// Stops forwarding, for shutdown. Requests that wait for a leader or a response fail at once, and so do later
    /// requests that need forwarding. The outcome of a command in flight is unknown.
    pub fn end(&self) {
        self.0.ended.send_replace(true);
    }

    /// Whether there are other nodes.
    #[must_use]
    pub fn has_peers(&self) -> bool {
        self.0.cluster.is_some()
    }

    /// The last known leader of a shard; `None` without peers.
    #[doc(hidden)]
    #[must_use]
    pub fn known_leader(&self, shard: ShardId) -> Option<NodeId> {
        self.0.cluster.as_ref()?.leaders.known(shard).leader
    }

    /// The other nodes that this one can call now.
    #[doc(hidden)]
    pub fn reached_peers(&self) -> Vec<NodeId> {
        let Some(cluster) = &self.0.cluster else {
            return Vec::new();
        };
        let peers = cluster.peers.peers().into_iter();
        peers.filter(|peer| cluster.reaches(*peer)).collect()
    }

    /// The protocol of the connection to a peer, if there is one.
    #[doc(hidden)]
    pub fn peer_protocol(&self, peer: NodeId) -> Option<u32> {
        self.0.cluster.as_ref()?.peers.protocol(peer)
    }

    /// See [`CommandModel::current_types`].
    #[doc(hidden)]
    #[must_use]
    pub fn current_types(&self) -> Arc<TypeRegistry> {
        self.0.model.current_types()
    }

    /// See [`CommandModel::compiled_types`].
    #[doc(hidden)]
    #[must_use]
    pub fn compiled_types(&self) -> &TypeRegistry {
        self.0.model.compiled_types()
    }

    /// Calls `read` with the description of a type that is not hidden. Compiled-in types are checked first, because
    /// that needs no lock or reference count update.
    #[doc(hidden)]
    pub fn with_type<T>(&self, name: &str, read: impl FnOnce(&TypeDescription) -> T) -> Option<T> {
        match self.compiled_types().get(name) {
            Some(description) => Some(read(description)),
            None => self.current_types().get(name).map(read),
        }
    }

    /// See [`CommandModel::revisions`].
    #[doc(hidden)]
    #[must_use]
    pub fn revisions(&self) -> &Arc<Revisions> {
        self.0.model.revisions()
    }

    /// See [`CommandModel::require_format`].
    #[doc(hidden)]
    pub fn require_format(&self, format: u32, what: &str) -> Result<(), Failure> {
        self.0.model.require_format(format, what)
    }

    /// See [`CommandModel::passes_metadata`].
    pub(crate) fn passes_metadata(
        &self,
        shard: ShardId,
        effect: &PendingEffect,
    ) -> Result<bool, Failure> {
        self.0.model.passes_metadata(shard, effect)
    }

    /// The cluster's time. Compare the times of events with this, not with the wall clock.
    #[doc(hidden)]
    #[must_use]
    pub fn now(&self) -> jiff::Timestamp {
        self.0.model.now()
    }

    /// This node.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.0.model.node_id()
    }

    /// The number of shards of the cluster.
    #[must_use]
    pub fn shards(&self) -> u32 {
        self.0.model.shards()
    }

    /// The shard count and the boundaries of the cluster.
    #[must_use]
    #[inline]
    pub fn layout(&self) -> &Layout {
        self.0.model.layout()
    }

    /// See [`CommandModel::released_position`].
    #[must_use]
    pub fn released_position(&self, shard: ShardId) -> u64 {
        self.0.model.released_position(shard)
    }

    /// Reads an aggregate's state from its leader's memory. Also returns the responding node.
    #[doc(hidden)]
    pub async fn read_fresh(
        &self,
        stream: &StreamName,
        within: Duration,
    ) -> (Result<Answer, Failure>, NodeId) {
        self.read_fresh_for(stream, None, within).await
    }

    /// Like [`Self::read_fresh`], but returns the state as the type's `present` function shows it to `audience`. With
    /// `None`, returns the raw state.
    #[doc(hidden)]
    pub async fn read_fresh_for(
        &self,
        stream: &StreamName,
        audience: Option<&Audience>,
        within: Duration,
    ) -> (Result<Answer, Failure>, NodeId) {
        let model = &self.0.model;
        let Some(cluster) = &self.0.cluster else {
            return (
                model.read_for(stream.clone(), audience).await.into_result(),
                model.node_id(),
            );
        };
        let span = Span::from_now(within);
        let shard = stream.shard_in(model.layout());
        if cluster.is_here(model.node_id(), shard, false) {
            let result = tokio::select! {
                biased;
                answer = model.read_for(stream.clone(), audience) => cluster.limit_answer(answer),
                failure = cluster.cut_off(shard) => Err(failure),
            };
            if !failed(&result).is_some_and(is_not_served_here) {
                return (result, model.node_id());
            }
        }
        let operation =
            audience.map_or(OperationRef::Read, |it| OperationRef::ClientRead(it, None));
        self.answer_elsewhere(cluster, stream, operation, span)
            .await
    }

    /// A stream's events from `from_sequence` on: at most `limit`, stopping at `max_bytes`, but at least one if any
    /// exists.
    ///
    /// # Errors
    /// When no leader is reachable, or its storage fails.
    pub fn history(
        &self,
        stream: &StreamName,
        from_sequence: u64,
        limit: usize,
        max_bytes: usize,
        within: Duration,
    ) -> impl Future<Output = Result<HistoryPage, Failure>> {
        let form = EventForm::Upcast;
        self.history_as(stream, form, from_sequence, limit, max_bytes, within)
    }

    /// [`Self::history`] in either form.
    #[doc(hidden)]
    pub async fn history_as(
        &self,
        stream: &StreamName,
        form: EventForm,
        from_sequence: u64,
        limit: usize,
        max_bytes: usize,
        within: Duration,
    ) -> Result<HistoryPage, Failure> {
        let model = &self.0.model;
        let Some(cluster) = &self.0.cluster else {
            return model
                .history_as(stream, form, from_sequence, limit, max_bytes)
                .await;
        };
        if form == EventForm::Stored {
            self.require_format(STORED_EVENTS_FORMAT, "reading events as they were stored")?;
        }
        let span = Span::from_now(within);
        let mut all = HistoryPage::default();
        let mut bytes = 0;
        let mut from_sequence = from_sequence.max(1);
        loop {
            let operation = OperationRef::History {
                from_sequence,
                limit: limit - all.events.len(),
                form,
            };
            let attempts = ForwardingAttempts::new(self, cluster, stream, operation, span);
            let Reply::History(page) = self.follow(attempts, operation, false).await.0? else {
                return Err(wrong_response_type());
            };
            bytes += page.events.iter().map(history_weight).sum::<usize>();
            let came = !page.events.is_empty();
            all.events.extend(page.events);
            all.next_sequence = page.next_sequence;
            match page.next_sequence {
                Some(next) if came && all.events.len() < limit && bytes < max_bytes => {
                    from_sequence = next;
                }
                _ => return Ok(all),
            }
        }
    }

    /// Reads a past state; `None` if the aggregate did not exist then. If `at` is after the aggregate's last event,
    /// returns the newest state. Also returns the responding node.
    #[doc(hidden)]
    pub async fn read_past(
        &self,
        stream: &StreamName,
        at: At,
        within: Duration,
    ) -> Result<(Option<StateView>, NodeId), Failure> {
        let model = &self.0.model;
        let Some(cluster) = &self.0.cluster else {
            let view = model.state_at(stream, at).await?;
            return Ok((view, model.node_id()));
        };
        let span = Span::from_now(within);
        let operation = OperationRef::Past(at);
        let (result, node) = self
            .answer_elsewhere(cluster, stream, operation, span)
            .await;
        match result? {
            Answer::State(view) => Ok((Some(view), node)),
            Answer::NotFound => Ok((None, node)),
            _ => Err(wrong_response_type()),
        }
    }

    /// Compares two states of an aggregate; `None` if it does not exist. See [`CommandModel::compare`]. Also returns
    /// the responding node.
    #[doc(hidden)]
    pub async fn read_comparison(
        &self,
        stream: &StreamName,
        comparison: &Comparison,
        within: Duration,
    ) -> Result<(Option<Compared>, NodeId), Failure> {
        let model = &self.0.model;
        let Some(cluster) = &self.0.cluster else {
            let found = model.compare(stream, comparison).await?;
            return Ok((found, model.node_id()));
        };
        let span = Span::from_now(within);
        let operation = OperationRef::Compare(comparison);
        let attempts = ForwardingAttempts::new(self, cluster, stream, operation, span);
        let (result, node) = self.follow(attempts, operation, false).await;
        match result? {
            Reply::Compared(compared) => Ok((Some(compared), node)),
            Reply::Answer(Answer::NotFound) => Ok((None, node)),
            Reply::Answer(_)
            | Reply::Transaction(_)
            | Reply::History(_)
            | Reply::NotHere { .. } => Err(wrong_response_type()),
        }
    }

    fn admit_elsewhere(
        &self,
        stream: &StreamName,
        operation: OperationRef<'_>,
    ) -> Result<Permit, Failure> {
        (self.0.model).admit_elsewhere(stream, operation.access(stream), operation.weight())
    }

    async fn answer_elsewhere(
        &self,
        cluster: &Cluster,
        stream: &StreamName,
        operation: OperationRef<'_>,
        span: Span,
    ) -> (Result<Answer, Failure>, NodeId) {
        let attempts = ForwardingAttempts::new(self, cluster, stream, operation, span);
        let (result, node) = self.follow(attempts, operation, false).await;
        (result.and_then(expect_answer), node)
    }

    /// Tries to forward the request until there is a result or [`Self::end`] is called. `may_be_stored` means that an
    /// earlier attempt's outcome is unknown.
    async fn follow(
        &self,
        attempts: ForwardingAttempts<'_>,
        operation: OperationRef<'_>,
        may_be_stored: bool,
    ) -> (OperationResult, NodeId) {
        let mut ended = self.0.ended.subscribe();
        if *ended.borrow_and_update() && !may_be_stored {
            let refused = Err(shutting_down());
            return (refused, self.node_id());
        }
        tokio::select! {
            biased;
            _ = ended.wait_for(|ended| *ended) => {
                let kind = if operation.stores() {
                    FailureKind::OutcomeUnknown
                } else {
                    FailureKind::ShuttingDown
                };
                let reason = "the node is shutting down and stopped waiting for an answer";
                (Err(Failure::new(kind, reason)), self.node_id())
            }
            // Boxed to keep the local path's future small.
            outcome = Box::pin(attempts.run()) => outcome,
        }
    }

    /// Like [`Self::here`], but a read fails as soon as this node loses its quorum. Otherwise the read could hang,
    /// queued after a command that cannot commit.
    async fn here_unless_cut_off(
        &self,
        cluster: &Cluster,
        stream: &StreamName,
        operation: OperationRef<'_>,
        term: Option<u64>,
    ) -> OperationResult {
        if operation.stores() {
            // Commands are admitted in the order in which their futures are first polled. Avoid `select!`, which
            // may yield before it polls the future, and so could reorder them.
            return self.here(stream, operation, term).await;
        }
        tokio::select! {
            biased;
            result = self.here(stream, operation, term) => cluster.limit_response(result?),
            failure = cluster.cut_off(stream.shard_in(self.layout())) => Err(failure),
        }
    }

    /// Executes the operation on this node. If `term` is given, a write is accepted only in that Raft term. The futures
    /// that read history are boxed, to keep this function's future small.
    async fn here(
        &self,
        stream: &StreamName,
        operation: OperationRef<'_>,
        term: Option<u64>,
    ) -> OperationResult {
        let model = &self.0.model;
        match operation {
            OperationRef::Command(command) => {
                let write = Write::Command(command.clone());
                self.commit(SpanKind::Server, term, stream, write).await
            }
            OperationRef::Transaction(transaction) => {
                let write = Write::Transaction(transaction.clone());
                self.commit(SpanKind::Server, term, stream, write).await
            }
            OperationRef::Read => model
                .read(stream.clone())
                .await
                .into_result()
                .map(Reply::Answer),
            OperationRef::History {
                from_sequence,
                limit,
                form,
            } => {
                let page =
                    Box::pin(model.history_as(stream, form, from_sequence, limit, PAGE_BYTES));
                let mut page = truncate_page(page.await?);
                // A member of the last release may be asking, and could not read the versions.
                if model.require_format(metadata::FORMAT, "a history").is_err() {
                    for event in &mut page.events {
                        event.module_version = None;
                        event.stored_version = None;
                    }
                }
                Ok(Reply::History(page))
            }
            OperationRef::ClientRead(audience, None) => {
                let answer = model.read_for(stream.clone(), Some(audience)).await;
                answer.into_result().map(Reply::Answer)
            }
            OperationRef::ClientRead(audience, Some(sequence)) => {
                let at = At::Sequence(sequence);
                let view = Box::pin(model.state_for(stream, at, Some(audience))).await?;
                Ok(Reply::Answer(view.map_or(Answer::NotFound, Answer::State)))
            }
            OperationRef::Past(at) => {
                let view = Box::pin(model.state_at(stream, at)).await?;
                Ok(Reply::Answer(view.map_or(Answer::NotFound, Answer::State)))
            }
            OperationRef::Compare(comparison) => {
                let compared = Box::pin(model.compare(stream, comparison)).await?;
                Ok(compared.map_or(Reply::Answer(Answer::NotFound), Reply::Compared))
            }
        }
    }
}

impl Cluster {
    /// Whether a peer is connected and answers.
    fn reaches(&self, peer: NodeId) -> bool {
        self.peers.is_connected(peer) && !self.leaders.is_silent(peer)
    }

    /// Resolves with the client's error once this node, as the shard's leader, has lost its quorum.
    async fn cut_off(&self, shard: ShardId) -> Failure {
        if let Some(mut news) = self.leaders.watch(shard) {
            until(&mut news, |_| self.leaders.is_cut_off(shard)).await;
        }
        Failure::new(FailureKind::NoLeader, no_majority(shard))
    }

    /// Whether this node is connected to enough voters for the shard to have a leader among them.
    fn reaches_majority(&self, me: NodeId, shard: ShardId) -> bool {
        let is_reached = |node| node == me || self.reaches(node);
        // If the voters are still unknown, any connected peer may know them.
        let reaches_any = || self.peers.peers().iter().any(|peer| self.reaches(*peer));
        let is_quorum = self.leaders.is_quorum(shard, is_reached);
        is_quorum.unwrap_or_else(reaches_any)
    }

    /// Whether this node can answer as a shard's leader. A read needs only the lease, which stays valid for a while
    /// after the voters have disconnected. A command (`stores`) also needs a connected majority: otherwise it would
    /// enter the log without a chance to commit, and its outcome would be unknown.
    fn can_answer(&self, me: NodeId, shard: ShardId, stores: bool) -> bool {
        !self.leaders.is_cut_off(shard) && (!stores || self.reaches_majority(me, shard))
    }

    /// Whether this node leads a shard and can answer for it.
    fn is_here(&self, me: NodeId, shard: ShardId, stores: bool) -> bool {
        self.leaders.is_leader(shard, me) && self.can_answer(me, shard, stores)
    }
}

/// The error that a removed node returns.
#[doc(hidden)]
pub fn removed() -> Failure {
    let reason = "this node was removed from the cluster; send the request to a current member";
    Failure::new(FailureKind::NotReady, reason)
}

fn no_majority(shard: ShardId) -> String {
    format!("this node leads shard {shard} but has no connection to a majority of its voters")
}

fn failed<T>(result: &Result<T, Failure>) -> Option<FailureKind> {
    result.as_ref().err().map(|failure| failure.kind)
}

/// Whether this node did nothing because it does not serve the shard, which another node may.
fn is_not_served_here(kind: FailureKind) -> bool {
    matches!(
        kind,
        FailureKind::NoLeader | FailureKind::NotReady | FailureKind::Sealed | FailureKind::Standby
    )
}

fn expect_answer(reply: Reply) -> Result<Answer, Failure> {
    match reply {
        Reply::Answer(answer) => Ok(answer),
        Reply::Transaction(_) | Reply::History(_) | Reply::Compared(_) | Reply::NotHere { .. } => {
            Err(wrong_response_type())
        }
    }
}

/// Truncates a page to [`PAGE_BYTES`]. Events that share a sequence number are parts of one stored event, and are
/// never separated.
fn truncate_page(mut page: HistoryPage) -> HistoryPage {
    let mut bytes = 0;
    let too_many = page.events.iter().find(|event| {
        bytes += history_weight(event);
        bytes > PAGE_BYTES
    });
    let Some(beyond) = too_many.map(|event| event.sequence_number) else {
        return page;
    };
    let before = page.events.partition_point(|e| e.sequence_number < beyond);
    let kept = if before > 0 {
        before
    } else {
        page.events.partition_point(|e| e.sequence_number <= beyond)
    };
    if let Some(next) = page.events.get(kept) {
        page.next_sequence = Some(next.sequence_number);
        page.events.truncate(kept);
    }
    page
}

fn wrong_response_type() -> Failure {
    Failure::new(
        FailureKind::Internal,
        "another node sent a response of the wrong type",
    )
}

#[cfg(test)]
pub(crate) mod tests;
