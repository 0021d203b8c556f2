//! The retry loop of one forwarded request.
//!
//! The loop calls the known leader, waits if there is none, retries on "not here" or a missing response, and gives up
//! at the deadline. After an attempt with an unknown outcome, it reports "not applied" only if both of these hold:
//!
//! - A later attempt looked up the idempotency key and found nothing applied.
//! - The earlier attempt can no longer reach the leader (see [`Unresolved`]).

use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::admission::{Access, Permit};
use phalanx_actors::runtime::model::shutting_down;
use phalanx_actors::runtime::transaction::TransactionAnswer;
use phalanx_base::util::Backoff;
use phalanx_net::NodeId;
use phalanx_net::leader_cache::{LeaderHint, LeaderInfo};
use phalanx_net::rpc::transport::CallError;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::writes::stores_nothing;
use super::{Cluster, Router, no_majority, removed};
use crate::protocol::{self, OperationRef, OperationResult, Reply, RequestHeader};

/// The first pause between two attempts; each further one is twice as long.
const MIN_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(100);
/// A retry starts only if at least this much time is left. A later one would probably time out, and so turn "not
/// applied" into "outcome unknown".
const MIN_ATTEMPT_DURATION: Duration = Duration::from_millis(10);
/// How long a request waits for an elected leader to start serving before it retries.
pub(crate) const TERM_START_TIMEOUT: Duration = Duration::from_secs(1);

/// A request's start and deadline.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Span {
    began: Instant,
    deadline: Instant,
}

impl Span {
    pub(super) fn from_now(within: Duration) -> Self {
        let began = Instant::now();
        let deadline = began + within;
        Self { began, deadline }
    }
}

/// The state of one request across its forwarding attempts.
pub(crate) struct ForwardingAttempts<'a> {
    router: &'a Router,
    cluster: &'a Cluster,
    stream: &'a StreamName,
    shard: ShardId,
    operation: OperationRef<'a>,
    span: Span,
    permit: Option<Permit>,
    /// The attempts with an unknown outcome.
    unresolved: Unresolved,
    /// Where the last attempt went.
    sent: Sent,
    /// Why the last attempt failed.
    last: Option<String>,
    leaderless_since: Option<Instant>,
    isolated_since: Option<Instant>,
    backoff: Backoff,
    attempts: usize,
    /// Counts relay choices, to rotate through the peers.
    relay_picks: usize,
}

/// An attempt's term and route.
#[derive(Debug, Clone, Copy, Default)]
struct Sent {
    term: u64,
    /// Whether the attempt was relayed through another node.
    indirect: bool,
}

/// The attempts with an unknown outcome, which may still be in flight.
///
/// A direct attempt cannot overtake an earlier direct one: a leader decides the requests of one connection in their
/// order of arrival, and ignores a connection once its peer has opened a newer one. A relayed attempt uses another
/// connection, so it may arrive before or after any other. No attempt can take effect once a later term has begun.
#[derive(Debug, Default)]
struct Unresolved {
    /// The newest term among the direct attempts.
    direct: Option<u64>,
    /// The newest term among the relayed attempts.
    indirect: Option<u64>,
}

impl Unresolved {
    fn add(&mut self, sent: Sent) {
        let newest = if sent.indirect {
            &mut self.indirect
        } else {
            &mut self.direct
        };
        *newest = (*newest).max(Some(sent.term));
    }

    /// Whether any attempt is unresolved. If so, the client gets a later attempt's result or "outcome unknown".
    fn any(&self) -> bool {
        self.direct.is_some() || self.indirect.is_some()
    }

    /// Whether an unresolved attempt may still take effect after the attempt `sent` was answered.
    fn may_follow(&self, sent: Sent) -> bool {
        self.indirect >= Some(sent.term) || (sent.indirect && self.direct >= Some(sent.term))
    }
}

enum Step {
    /// A result, and the node that produced it.
    Answered(OperationResult, NodeId),
    /// The leader has changed or begun serving: retry at once.
    LeaderChanged,
    /// Not applied: no leader is reachable.
    NoLeader(String),
    /// The outcome is unknown.
    Unknown(String),
}

impl<'a> ForwardingAttempts<'a> {
    pub(super) fn new(
        router: &'a Router,
        cluster: &'a Cluster,
        stream: &'a StreamName,
        operation: OperationRef<'a>,
        span: Span,
    ) -> Self {
        let shard = stream.shard_in(router.layout());
        Self {
            router,
            cluster,
            stream,
            shard,
            operation,
            span,
            permit: None,
            unresolved: Unresolved::default(),
            sent: Sent::default(),
            last: None,
            leaderless_since: None,
            isolated_since: None,
            backoff: Backoff::new(MIN_BACKOFF, MAX_BACKOFF),
            attempts: 0,
            relay_picks: 0,
        }
    }

    /// Records an earlier local attempt in `term` whose outcome is unknown.
    pub(super) fn after(mut self, term: u64) -> Self {
        self.sent = Sent {
            term,
            indirect: false,
        };
        self.unknown_outcome();
        self
    }

    /// Retries the request until it has a result or fails for good. Also returns the node that responded.
    pub(super) async fn run(mut self) -> (OperationResult, NodeId) {
        let me = self.router.node_id();
        let Some(mut leader_changes) = self.cluster.leaders.watch(self.shard) else {
            let failed = Err(Failure::new(
                FailureKind::Internal,
                "there is no such shard",
            ));
            return (failed, me);
        };
        loop {
            if self.is_too_late() {
                return (Err(self.final_failure()), me);
            }
            let known = *leader_changes.borrow_and_update();
            match self.attempt(known, &mut leader_changes).await {
                Step::Answered(result, node) => {
                    self.leaderless_since = None;
                    if let Some(outcome) = self.handle_result(result, node) {
                        return (outcome, node);
                    }
                }
                Step::LeaderChanged => continue,
                Step::NoLeader(reason) => {
                    self.cluster.leaders.note_miss(self.shard);
                    self.leaderless_since.get_or_insert_with(Instant::now);
                    self.note_refusal(reason);
                }
                Step::Unknown(reason) => {
                    self.unknown_outcome();
                    self.last = Some(reason);
                }
            }
            if let Some(failure) = self.give_up() {
                return (Err(failure), me);
            }
            self.back_off(&mut leader_changes).await;
        }
    }

    async fn attempt(
        &mut self,
        known: LeaderInfo,
        leader_changes: &mut watch::Receiver<LeaderInfo>,
    ) -> Step {
        let model = &self.router.0.model;
        let me = model.node_id();
        self.attempts += 1;
        let (serving, stores) = (model.serving_term(self.shard), self.operation.stores());
        if let Some(term) = serving.filter(|_| self.cluster.can_answer(me, self.shard, stores)) {
            // Release the router's admission permit, because the command model acquires its own.
            self.permit = None;
            self.sent = Sent {
                term,
                indirect: false,
            };
            // Boxed to keep the forwarding path's future small.
            let result =
                self.router
                    .here_unless_cut_off(self.cluster, self.stream, self.operation, None);
            return Step::Answered(Box::pin(result).await, me);
        }
        if self.attempts == 1 && !self.unresolved.any() && model.is_stopping() {
            return Step::Answered(Err(shutting_down()), me);
        }
        if self.permit.is_none() {
            match self.router.admit_elsewhere(self.stream, self.operation) {
                Ok(permit) => self.permit = Some(permit),
                Err(failure) => return Step::Answered(Err(failure), me),
            }
        }
        match known.led() {
            Some(led) if led.node == me && !self.cluster.can_answer(me, self.shard, stores) => {
                Step::NoLeader(no_majority(self.shard))
            }
            Some(led) if led.node == me => Box::pin(self.begin(led, leader_changes)).await,
            Some(led) if self.cluster.reaches(led.node) => {
                // If a direct attempt found no leader, try a relay. The cached leader may have been deposed and not
                // know its successor, or one of this node's connections to it may be down.
                let is_stuck = self.leaderless_since.is_some() && !self.sent.indirect;
                match is_stuck.then(|| self.pick_relay(Some(led.node))).flatten() {
                    Some(node) => {
                        ignore_relay_failure(self.ask(node, led.term, 1, leader_changes).await)
                    }
                    None => self.ask(led.node, led.term, 0, leader_changes).await,
                }
            }
            led => match self.pick_relay(led.map(|led| led.node)) {
                Some(node) => self.ask(node, known.term, 1, leader_changes).await,
                None => Step::NoLeader(match led {
                    Some(led) => format!(
                        "node {} leads shard {}, but this node has no connection to it",
                        led.node, self.shard
                    ),
                    None => no_leader(self.shard),
                }),
            },
        }
    }

    /// Waits until this node, already elected, starts serving.
    async fn begin(
        &self,
        led: LeaderHint,
        leader_changes: &mut watch::Receiver<LeaderInfo>,
    ) -> Step {
        let model = &self.router.0.model;
        let left = self.left().min(TERM_START_TIMEOUT);
        tokio::select! {
            biased;
            failure = self.cluster.cut_off(self.shard) => Step::NoLeader(failure.detail),
            () = model.began(self.shard, led.term) => Step::LeaderChanged,
            () = superseded(led.term, leader_changes) => Step::LeaderChanged,
            () = tokio::time::sleep(left) => {
                Step::NoLeader(format!("the leader of shard {} is not serving it yet", self.shard))
            }
        }
    }

    async fn ask(
        &mut self,
        to: NodeId,
        term: u64,
        hops: u8,
        leader_changes: &mut watch::Receiver<LeaderInfo>,
    ) -> Step {
        self.sent = Sent {
            term,
            indirect: hops > 0,
        };
        let header = RequestHeader {
            stream: self.stream.clone(),
            term,
            hops,
            time_left: self.left(),
        };
        let message = match protocol::encode_operation(&header, self.operation) {
            Ok(message) => message,
            Err(error) => {
                let failed = Err(Failure::new(FailureKind::Internal, error.to_string()));
                return Step::Answered(failed, self.router.node_id());
            }
        };
        let answered = self.send(to, term, message, leader_changes).await;
        match answered {
            Ok(bytes) => match protocol::decode_result(self.stream, &bytes) {
                Ok((_, Ok(Reply::NotHere { leader, reason }))) => {
                    if self.is_client_request() {
                        self.cluster.metrics.not_here.increment(1);
                    }
                    match leader {
                        Some(led) if self.cluster.leaders.hear(self.shard, led) => {
                            Step::LeaderChanged
                        }
                        Some(_) | None => Step::NoLeader(reason),
                    }
                }
                Ok((node, result)) => Step::Answered(result, node),
                Err(error) => Step::Unknown(format!(
                    "failed to decode the response of node {to}: {error}"
                )),
            },
            Err(error @ CallError::NotSent { .. }) => Step::NoLeader(error.to_string()),
            Err(error @ CallError::Busy { .. }) => {
                let failed = Err(Failure::new(FailureKind::Overloaded, error.to_string()));
                Step::Answered(failed, self.router.node_id())
            }
            Err(error @ CallError::Unknown { .. }) => Step::Unknown(error.to_string()),
            Err(CallError::Refused(reason)) => {
                let detail = format!("node {to} refused the request: {reason}");
                Step::Answered(Err(Failure::new(FailureKind::Internal, detail)), to)
            }
        }
    }

    async fn send(
        &self,
        to: NodeId,
        term: u64,
        message: Bytes,
        leader_changes: &mut watch::Receiver<LeaderInfo>,
    ) -> Result<Bytes, CallError> {
        let (lane, kind) = (self.operation.lane(), self.operation.kind());
        let _slot = match self.operation.access(self.stream) {
            Access::Read => {
                let slot = timeout_at(self.span.deadline, self.cluster.reads.acquire()).await;
                Some(slot.map_err(|_| CallError::Busy {
                    to,
                    reason: "too many forwarded reads (transport.max_calls_in_flight)".to_owned(),
                })?)
            }
            Access::Write | Access::Lookup => None,
        };
        let started = Instant::now();
        let left = self.span.deadline.saturating_duration_since(started);
        // Keep waiting for a relayed command even if the relay stops responding. If we retried in the same term, the
        // leader could reject the retry and then still accept the delayed first attempt.
        let is_patient = self.sent.indirect && self.operation.stores();
        let should_abandon = |known: &LeaderInfo| {
            known.is_after(term) || !is_patient && self.cluster.leaders.is_silent(to)
        };
        let answered = tokio::select! {
            biased;
            answered = self.cluster.peers.call(to, lane, kind, message, left) => answered,
            // Stop waiting for this response: a retry at the current leader can resolve the outcome.
            () = until(leader_changes, should_abandon) => Err(CallError::Unknown {
                to,
                reason: "the called node is unresponsive, or the shard has a new leader".to_owned(),
            }),
        };
        let metrics = &self.cluster.metrics;
        let counter = match &answered {
            Ok(_) => &metrics.answered,
            Err(CallError::NotSent { .. } | CallError::Busy { .. }) => &metrics.not_sent,
            Err(CallError::Unknown { .. }) => &metrics.unknown,
            Err(CallError::Refused(_)) => &metrics.refused,
        };
        if self.is_client_request() {
            counter.increment(1);
            metrics.seconds.record(started.elapsed());
        }
        answered
    }

    /// Whether this is a client's request rather than an internal one.
    fn is_client_request(&self) -> bool {
        !self.stream.is_hidden()
    }

    fn unknown_outcome(&mut self) {
        if self.operation.stores() {
            self.unresolved.add(self.sent);
        }
    }

    /// Keeps the reason for the final failure, unless an earlier attempt may be stored. A refusal says that nothing was
    /// stored, which holds only for its own attempt.
    fn note_refusal(&mut self, reason: String) {
        if !self.unresolved.any() {
            self.last = Some(reason);
        }
    }

    /// Returns the result if it is final; otherwise records it for the next attempt.
    fn handle_result(&mut self, result: OperationResult, node: NodeId) -> Option<OperationResult> {
        let here = node == self.router.node_id();
        if self.operation.stores()
            && stores_nothing(&result)
            && self.unresolved.may_follow(self.sent)
        {
            let reason = "this attempt had no effect, but an earlier one may still be in flight";
            self.last = Some(reason.to_owned());
            return None;
        }
        match result {
            Err(error) => match error.kind {
                // A sealed or standby shard looks up no idempotency keys, so it cannot resolve an earlier attempt.
                FailureKind::Sealed | FailureKind::Standby if self.unresolved.any() => {
                    Some(Err(unknown("the shard no longer accepts commands")))
                }
                FailureKind::ShuttingDown if here && !self.unresolved.any() => Some(Err(error)),
                FailureKind::Overloaded if !self.unresolved.any() => Some(Err(error)),
                FailureKind::NoLeader
                | FailureKind::ShuttingDown
                | FailureKind::NotReady
                | FailureKind::Overloaded => {
                    self.note_refusal(error.to_string());
                    None
                }
                FailureKind::OutcomeUnknown => {
                    self.unknown_outcome();
                    self.last = Some(error.to_string());
                    None
                }
                FailureKind::Hypothesis | FailureKind::StorageFull => Some(Err(error)),
                // An earlier attempt may have committed. The other failures do not rule that out, because they can
                // occur before the idempotency key is looked up. So report the outcome as unknown.
                _ if self.unresolved.any() => Some(Err(unknown("a later attempt failed"))),
                _ => Some(Err(error)),
            },
            Ok(Reply::NotHere { leader, reason }) => {
                if let Some(led) = leader {
                    self.cluster.leaders.hear(self.shard, led);
                }
                self.note_refusal(reason);
                None
            }
            Ok(Reply::Transaction(answer)) => match &*answer {
                // Validation precedes the idempotency key lookup, so an earlier attempt stays unresolved.
                TransactionAnswer::Invalid(_) if self.unresolved.any() => {
                    Some(Err(unknown("a later attempt was refused as invalid")))
                }
                _ => Some(Ok(Reply::Transaction(answer))),
            },
            other @ Ok(Reply::Answer(_) | Reply::History(_) | Reply::Compared(_)) => Some(other),
        }
    }

    /// The final failure, if retrying is futile or the time is up.
    fn give_up(&mut self) -> Option<Failure> {
        let now = Instant::now();
        let leaders = &self.cluster.leaders;
        if !self
            .cluster
            .reaches_majority(self.router.node_id(), self.shard)
        {
            // Treat the node as isolated since the request began, because isolation is detected with a delay.
            self.isolated_since = Some(self.span.began);
        } else if leaders.is_cut_off(self.shard) && self.is_voter(self.router.node_id()) {
            self.isolated_since.get_or_insert(now);
        } else {
            self.isolated_since = None;
        }
        let limits = &self.cluster.limits;
        let lasts = |since: Option<Instant>, bound| since.is_some_and(|since| now - since >= bound);
        let cannot_succeed = !self.unresolved.any()
            && (lasts(self.isolated_since, limits.isolated_wait)
                || lasts(self.leaderless_since, limits.leader_wait));
        let is_over = self.is_too_late() || self.cluster.peers.is_cast_out();
        (cannot_succeed || is_over).then(|| self.final_failure())
    }

    /// Whether an attempt that begins now could not be answered in time.
    fn is_too_late(&self) -> bool {
        let left = self.left();
        left.is_zero() || self.attempts > 0 && left < MIN_ATTEMPT_DURATION
    }

    /// The final failure, given what is certain about the attempts so far.
    fn final_failure(&self) -> Failure {
        let last = self.last.clone().unwrap_or_else(|| no_leader(self.shard));
        if self.unresolved.any() {
            unknown(&last)
        } else if self.cluster.peers.is_cast_out() {
            removed()
        } else if let Some(reason) = self.router.0.model.refusal(self.shard) {
            Failure::new(FailureKind::NotReady, reason)
        } else {
            Failure::new(FailureKind::NoLeader, format!("{last}; nothing was stored"))
        }
    }

    /// Backs off, waking early when the leader changes.
    async fn back_off(&mut self, leader_changes: &mut watch::Receiver<LeaderInfo>) {
        let pause = self.backoff.peek().min(self.left());
        tokio::select! {
            changed = leader_changes.changed() => {
                self.backoff.reset();
                // `changed` is never an error, because the leader cache lives as long as the router.
                drop(changed);
            }
            () = tokio::time::sleep(pause) => {
                self.backoff.next();
            }
        }
    }

    fn left(&self) -> Duration {
        self.span.deadline.saturating_duration_since(Instant::now())
    }

    fn is_voter(&self, node: NodeId) -> bool {
        self.cluster.leaders.voters(self.shard).contains(&node)
    }

    /// Picks a connected peer other than the leader as a relay, round-robin.
    ///
    /// A relay helps if only this node is cut off from the leader, but not during an election. So a relay is tried
    /// on the first attempt, and then not again until the backoff reaches its maximum. A voter that knows no leader
    /// skips even that first try.
    fn pick_relay(&mut self, leader: Option<NodeId>) -> Option<NodeId> {
        let me = self.router.node_id();
        let first = self.attempts == 1 && (leader.is_some() || !self.is_voter(me));
        if !first && self.backoff.peek() < MAX_BACKOFF {
            return None;
        }
        let connected: Vec<NodeId> = self
            .cluster
            .peers
            .peers()
            .into_iter()
            .filter(|peer| Some(*peer) != leader && self.cluster.reaches(*peer))
            .collect();
        self.relay_picks += 1;
        let turn = self.relay_picks.checked_rem(connected.len())?;
        connected.get(turn).copied()
    }
}

/// Turns a relay's `NoLeader` or `Overloaded` error into `Step::NoLeader`, so that the request neither fails nor
/// restarts its timeout for finding a leader. Used when the leader is also directly reachable.
fn ignore_relay_failure(step: Step) -> Step {
    match step {
        Step::Answered(Err(error), _)
            if matches!(error.kind, FailureKind::NoLeader | FailureKind::Overloaded) =>
        {
            Step::NoLeader(error.to_string())
        }
        step => step,
    }
}

/// Resolves once a leader of a later term is known.
pub(crate) async fn superseded(term: u64, leader_changes: &mut watch::Receiver<LeaderInfo>) {
    until(leader_changes, |known| known.is_after(term)).await;
}

/// Resolves once `holds` is true of the cached leader.
pub(crate) async fn until(
    leader_changes: &mut watch::Receiver<LeaderInfo>,
    holds: impl FnMut(&LeaderInfo) -> bool,
) {
    if leader_changes.wait_for(holds).await.is_err() {
        // The leader cache was dropped: the node has stopped.
        std::future::pending::<()>().await;
    }
}

fn no_leader(shard: ShardId) -> String {
    format!("no leader of shard {shard} is known")
}

fn unknown(last: &str) -> Failure {
    Failure::new(
        FailureKind::OutcomeUnknown,
        format!(
            "the command was forwarded to a leader and its outcome is unknown ({last}); retry \
             with the same idempotency key"
        ),
    )
}
