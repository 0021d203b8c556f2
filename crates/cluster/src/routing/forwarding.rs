//! The retry loop of one forwarded request.
//!
//! It calls the known leader, waits if there is none, retries on "not here" or a missing response,
//! and gives up at the deadline. After an attempt with an unknown outcome it reports "not applied"
//! only if a later attempt has looked up the key and says so, and the earlier attempt can no longer
//! arrive after it ([`Unresolved`]).

use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::admission::Permit;
use phalanx_actors::runtime::model::shutting_down;
use phalanx_actors::runtime::transaction::TransactionAnswer;
use phalanx_base::util::Backoff;
use phalanx_net::NodeId;
use phalanx_net::leader_cache::{LeaderHint, LeaderInfo};
use phalanx_net::rpc::transport::CallError;
use tokio::sync::watch;
use tokio::time::Instant;

use super::versions::{id_too_new, too_old};
use super::writes::stores_nothing;
use super::{Cluster, Router, no_majority, removed};
use crate::protocol::{self, OperationRef, OperationResult, Reply, RequestError, RequestHeader};

/// The first pause between two attempts; each further one is twice as long.
const MIN_BACKOFF: Duration = Duration::from_millis(5);
/// The longest one.
const MAX_BACKOFF: Duration = Duration::from_millis(100);
/// Time that an attempt after the first has at least. With less, its answer would hardly come in time, and
/// what was certain before, that nothing is stored, would be so no more.
const MIN_ATTEMPT_DURATION: Duration = Duration::from_millis(10);
/// How long a leader may take from its election until it serves, before whoever waits looks again.
pub(crate) const TERM_START_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a command waits for the format gate, which a new cluster opens a moment after it is ready.
pub(super) const FORMAT_GATE_WAIT: Duration = Duration::from_secs(2);

/// The time of a request.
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
    question: OperationRef<'a>,
    span: Span,
    permit: Option<Permit>,
    /// The attempts that may have stored something; nobody said whether they did.
    unresolved: Unresolved,
    /// Where the last attempt went.
    sent: Sent,
    /// Why the last attempt came to nothing.
    last: Option<String>,
    leaderless_since: Option<Instant>,
    isolated_since: Option<Instant>,
    backoff: Backoff,
    attempts: usize,
    /// Those of them that another node was to hand on.
    detours: usize,
}

/// In which term and how an attempt was to be answered.
#[derive(Debug, Clone, Copy, Default)]
struct Sent {
    term: u64,
    /// Whether another node was to hand it on.
    indirect: bool,
}

/// Attempts of unknown outcome, which may still be in flight. A leader decides the requests of one connection
/// in their order of arrival, and ignores a connection once its peer has opened a newer one. A new term ends
/// all attempts of earlier terms. A relayed attempt takes another connection, so it may arrive in any order.
#[derive(Debug, Default)]
struct Unresolved {
    /// The newest term of those that went straight to its leader.
    direct: Option<u64>,
    /// The newest term of those that another node was to hand on.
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

    /// Whether there is one. From then on the client is told what a later attempt found, or that the
    /// outcome is unknown.
    fn any(&self) -> bool {
        self.direct.is_some() || self.indirect.is_some()
    }

    /// Whether one of them may still take effect after the attempt `sent` was answered.
    fn may_follow(&self, sent: Sent) -> bool {
        self.indirect >= Some(sent.term) || (sent.indirect && self.direct >= Some(sent.term))
    }
}

/// What an attempt led to.
enum Step {
    /// A node said something.
    Said(OperationResult, NodeId),
    /// There is news of the leader: ask again at once.
    News,
    /// Nothing was done, for want of a leader that can be asked.
    Nobody(String),
    /// Nobody knows what was done.
    Unknown(String),
}

impl<'a> ForwardingAttempts<'a> {
    pub(super) fn new(
        router: &'a Router,
        cluster: &'a Cluster,
        stream: &'a StreamName,
        question: OperationRef<'a>,
        span: Span,
    ) -> Self {
        let shard = stream.shard(router.shards());
        Self {
            router,
            cluster,
            stream,
            shard,
            question,
            span,
            permit: None,
            unresolved: Unresolved::default(),
            sent: Sent::default(),
            last: None,
            leaderless_since: None,
            isolated_since: None,
            backoff: Backoff::new(MIN_BACKOFF, MAX_BACKOFF),
            attempts: 0,
            detours: 0,
        }
    }

    /// Follows an attempt at this node in this term, whose outcome is unknown.
    pub(super) fn after(mut self, term: u64) -> Self {
        self.sent = Sent {
            term,
            indirect: false,
        };
        self.unknown_outcome();
        self
    }

    /// Asks until there is an answer or no hope; gives the node that answered as well.
    pub(super) async fn run(mut self) -> (OperationResult, NodeId) {
        let me = self.router.node_id();
        let Some(mut news) = self.cluster.leaders.watch(self.shard) else {
            let failed = Err(RequestError::new(
                FailureKind::Internal,
                "there is no such shard",
            ));
            return (failed, me);
        };
        if let Err(failure) = self.router.check_members(self.stream, self.question) {
            return (Err(failure.into()), me);
        }
        loop {
            if self.is_too_late() {
                return (Err(self.ending().into()), me);
            }
            let known = *news.borrow_and_update();
            match self.attempt(known, &mut news).await {
                Step::Said(said, node) => {
                    self.leaderless_since = None;
                    if let Some(last_word) = self.judge(said, node) {
                        return (last_word, node);
                    }
                }
                Step::News => continue,
                Step::Nobody(reason) => {
                    self.cluster.leaders.note_miss(self.shard);
                    self.leaderless_since.get_or_insert_with(Instant::now);
                    self.last = Some(reason);
                }
                Step::Unknown(reason) => {
                    self.unknown_outcome();
                    self.last = Some(reason);
                }
            }
            if let Some(failure) = self.give_up() {
                return (Err(failure.into()), me);
            }
            self.rest(&mut news).await;
        }
    }

    async fn attempt(&mut self, known: LeaderInfo, news: &mut watch::Receiver<LeaderInfo>) -> Step {
        let model = &self.router.0.model;
        let me = model.node_id();
        self.attempts += 1;
        let (serving, stores) = (model.serving_term(self.shard), self.question.stores());
        if let Some(term) = serving.filter(|_| self.cluster.can_answer(me, self.shard, stores)) {
            // It takes a permit of its own.
            self.permit = None;
            self.sent = Sent {
                term,
                indirect: false,
            };
            // Boxed, so that the way to another node stays small.
            let said = self
                .router
                .here_while_heard(self.cluster, self.stream, self.question, None);
            return Step::Said(Box::pin(said).await, me);
        }
        if self.attempts == 1 && !self.unresolved.any() && model.is_stopping() {
            return Step::Said(Err(shutting_down().into()), me);
        }
        if self.permit.is_none() {
            match model.admit_elsewhere(self.stream, self.question.weight()) {
                Ok(permit) => self.permit = Some(permit),
                Err(failure) => return Step::Said(Err(failure.into()), me),
            }
        }
        match known.led() {
            Some(led) if led.node == me && !self.cluster.can_answer(me, self.shard, stores) => {
                Step::Nobody(no_majority(self.shard))
            }
            Some(led) if led.node == me => Box::pin(self.begin(led, news)).await,
            Some(led) if self.cluster.reaches(led.node) => {
                // It may not know its successor, or one of the lanes to it may be down.
                let is_stuck = self.leaderless_since.is_some() && !self.sent.indirect;
                match is_stuck.then(|| self.bystander(Some(led.node))).flatten() {
                    Some(node) => in_passing(self.ask(node, led.term, 1, news).await),
                    None => self.ask(led.node, led.term, 0, news).await,
                }
            }
            led => match self.bystander(led.map(|led| led.node)) {
                Some(node) => self.ask(node, known.term, 1, news).await,
                None => Step::Nobody(match led {
                    Some(led) => format!(
                        "node {} leads shard {}, and this node has no connection to it",
                        led.node, self.shard
                    ),
                    None => no_leader(self.shard),
                }),
            },
        }
    }

    /// Waits until this node, which leads, serves.
    async fn begin(&self, led: LeaderHint, news: &mut watch::Receiver<LeaderInfo>) -> Step {
        let model = &self.router.0.model;
        let left = self.left().min(TERM_START_TIMEOUT);
        tokio::select! {
            biased;
            failure = self.cluster.cut_off(self.shard) => Step::Nobody(failure.detail),
            () = model.began(self.shard, led.term) => Step::News,
            () = superseded(led.term, news) => Step::News,
            () = tokio::time::sleep(left) => {
                Step::Nobody(format!("shard {} is about to be served", self.shard))
            }
        }
    }

    async fn ask(
        &mut self,
        to: NodeId,
        term: u64,
        hops: u8,
        news: &mut watch::Receiver<LeaderInfo>,
    ) -> Step {
        self.sent = Sent {
            term,
            indirect: hops > 0,
        };
        let unknown = too_old(self.cluster, to, self.stream, self.question);
        if let Some(reason) = unknown.or_else(|| id_too_new(self.cluster, self.stream, || vec![to]))
        {
            return Step::Nobody(reason);
        }
        let heading = RequestHeader {
            stream: self.stream.clone(),
            term,
            hops,
            time_left: self.left(),
        };
        let message = match protocol::encode_operation(&heading, self.question) {
            Ok(message) => message,
            Err(error) => {
                let failed = Err(RequestError::new(FailureKind::Internal, error.to_string()));
                return Step::Said(failed, self.router.node_id());
            }
        };
        let answered = self.send(to, term, message, news).await;
        match answered {
            Ok(bytes) => match protocol::decode_result(self.stream, &bytes) {
                Ok((_, Ok(Reply::NotHere { leader, reason }))) => {
                    if self.is_clients() {
                        self.cluster.metrics.not_here.increment(1);
                    }
                    match leader {
                        Some(led) if self.cluster.leaders.hear(self.shard, led) => Step::News,
                        Some(_) | None => Step::Nobody(reason),
                    }
                }
                Ok((node, said)) => Step::Said(said, node),
                Err(error) => Step::Unknown(format!(
                    "failed to decode the response of node {to}: {error}"
                )),
            },
            Err(error @ CallError::NotSent { .. }) => Step::Nobody(error.to_string()),
            Err(error @ CallError::Busy { .. }) => {
                let failed = Err(RequestError::new(
                    FailureKind::Overloaded,
                    error.to_string(),
                ));
                Step::Said(failed, self.router.node_id())
            }
            Err(error @ CallError::Unknown { .. }) => Step::Unknown(error.to_string()),
            Err(CallError::Refused(reason)) => {
                let detail = format!("node {to} refuses the request: {reason}");
                Step::Said(Err(RequestError::new(FailureKind::Internal, detail)), to)
            }
        }
    }

    /// Puts a question to a node and counts what became of it.
    async fn send(
        &self,
        to: NodeId,
        term: u64,
        message: Bytes,
        news: &mut watch::Receiver<LeaderInfo>,
    ) -> Result<Bytes, CallError> {
        let (lane, kind) = (self.question.lane(), self.question.kind());
        let started = Instant::now();
        let left = self.span.deadline.saturating_duration_since(started);
        // An abandoned relayed command might still arrive, so no rejection in its term could be final.
        let is_patient = self.sent.indirect && self.question.stores();
        let is_in_vain = |known: &LeaderInfo| {
            known.is_after(term) || !is_patient && self.cluster.leaders.is_silent(to)
        };
        let answered = tokio::select! {
            biased;
            answered = self.cluster.peers.call(to, lane, kind, message, left) => answered,
            // Whoever leads by then can say what became of it.
            () = until(news, is_in_vain) => Err(CallError::Unknown {
                to,
                reason: "it is unresponsive, or the shard has a new leader".to_owned(),
            }),
        };
        let metrics = &self.cluster.metrics;
        let counter = match &answered {
            Ok(_) => &metrics.answered,
            Err(CallError::NotSent { .. } | CallError::Busy { .. }) => &metrics.not_sent,
            Err(CallError::Unknown { .. }) => &metrics.unknown,
            Err(CallError::Refused(_)) => &metrics.refused,
        };
        if self.is_clients() {
            counter.increment(1);
            metrics.seconds.record(started.elapsed());
        }
        answered
    }

    /// Whether it is a client's request; nodes ask some things for themselves.
    fn is_clients(&self) -> bool {
        !self.stream.aggregate_type().starts_with('_')
    }

    /// Nobody knows what became of the last attempt.
    fn unknown_outcome(&mut self) {
        if self.question.stores() {
            self.unresolved.add(self.sent);
        }
    }

    /// Returns the result if it is final; otherwise records it for the next attempt.
    fn judge(&mut self, said: OperationResult, node: NodeId) -> Option<OperationResult> {
        let here = node == self.router.node_id();
        if self.question.stores() && stores_nothing(&said) && self.unresolved.may_follow(self.sent)
        {
            let reason = "this attempt had no effect, but an earlier one may still be in flight";
            self.last = Some(reason.to_owned());
            return None;
        }
        match said {
            Err(error) => match error.kind() {
                FailureKind::ShuttingDown if here && !self.unresolved.any() => Some(Err(error)),
                FailureKind::Overloaded if !self.unresolved.any() => Some(Err(error)),
                FailureKind::NotReady
                    if matches!(error, RequestError::FormatGate)
                        && !self.unresolved.any()
                        && self.span.began.elapsed() >= FORMAT_GATE_WAIT =>
                {
                    Some(Err(error))
                }
                FailureKind::NoLeader
                | FailureKind::ShuttingDown
                | FailureKind::NotReady
                | FailureKind::Overloaded => {
                    self.last = Some(error.to_string());
                    None
                }
                FailureKind::OutcomeUnknown => {
                    self.unknown_outcome();
                    self.last = Some(error.to_string());
                    None
                }
                // These can occur before the key is looked up, so they say nothing about earlier attempts.
                FailureKind::Internal
                | FailureKind::Quarantined
                | FailureKind::MalformedBody
                | FailureKind::UnknownAggregateType
                | FailureKind::UnknownCommand
                    if self.unresolved.any() =>
                {
                    Some(Err(unknown(&error.to_string()).into()))
                }
                FailureKind::Internal
                | FailureKind::Quarantined
                | FailureKind::MalformedBody
                | FailureKind::UnknownAggregateType
                | FailureKind::UnknownCommand
                | FailureKind::Hypothesis
                | FailureKind::StorageFull => Some(Err(error)),
            },
            Ok(Reply::NotHere { leader, reason }) => {
                if let Some(led) = leader {
                    self.cluster.leaders.hear(self.shard, led);
                }
                self.last = Some(reason);
                None
            }
            Ok(Reply::Transaction(answer)) => match &*answer {
                // This, too, is found before the key is looked up.
                TransactionAnswer::Invalid(invalid) if self.unresolved.any() => {
                    Some(Err(unknown(&invalid.to_string()).into()))
                }
                _ => Some(Ok(Reply::Transaction(answer))),
            },
            other @ Ok(Reply::Answer(_) | Reply::History(_) | Reply::Compared(_)) => Some(other),
        }
    }

    /// The failure to end with, once there is no hope or no time.
    fn give_up(&mut self) -> Option<Failure> {
        let now = Instant::now();
        let leaders = &self.cluster.leaders;
        if !self
            .cluster
            .reaches_majority(self.router.node_id(), self.shard)
        {
            // It took a while to find that out.
            self.isolated_since = Some(self.span.began);
        } else if leaders.is_cut_off(self.shard) && self.is_voter(self.router.node_id()) {
            self.isolated_since.get_or_insert(now);
        } else {
            self.isolated_since = None;
        }
        let limits = &self.cluster.limits;
        let lasts = |since: Option<Instant>, bound| since.is_some_and(|since| now - since >= bound);
        let hopeless = !self.unresolved.any()
            && (lasts(self.isolated_since, limits.isolated_wait)
                || lasts(self.leaderless_since, limits.leader_wait));
        let is_over = self.is_too_late() || self.cluster.peers.is_cast_out();
        (hopeless || is_over).then(|| self.ending())
    }

    /// Whether an attempt that begins now could not be answered in time.
    fn is_too_late(&self) -> bool {
        let left = self.left();
        left.is_zero() || self.attempts > 0 && left < MIN_ATTEMPT_DURATION
    }

    /// The failure to end with: what is certain of the attempts so far.
    fn ending(&self) -> Failure {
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

    /// Pauses, but not beyond news of the leader.
    async fn rest(&mut self, news: &mut watch::Receiver<LeaderInfo>) {
        let pause = self.backoff.peek().min(self.left());
        tokio::select! {
            changed = news.changed() => {
                self.backoff.reset();
                // It cannot fail: the board lives as long as the router.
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

    /// A connected node other than the leader that can hand a request on; another one each time.
    /// In an election, or when a leader has just died, the others know no more than this node. So
    /// they are asked at first, in case that only this node is cut off, and then now and then.
    fn bystander(&mut self, leader: Option<NodeId>) -> Option<NodeId> {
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
        self.detours += 1;
        let turn = self.detours.checked_rem(connected.len())?;
        connected.get(turn).copied()
    }
}

/// What an attempt by way of another node led to, where the leader can be asked as well: that the other one is busy
/// or cannot help ends neither the request nor its wait for a leader.
fn in_passing(step: Step) -> Step {
    match step {
        Step::Said(Err(error), _)
            if matches!(
                error.kind(),
                FailureKind::NoLeader | FailureKind::Overloaded
            ) =>
        {
            Step::Nobody(error.to_string())
        }
        step => step,
    }
}

/// Ready once a leader of a later term is known.
pub(crate) async fn superseded(term: u64, news: &mut watch::Receiver<LeaderInfo>) {
    until(news, |known| known.is_after(term)).await;
}

/// Ready once something holds that the board tells of.
pub(crate) async fn until(
    news: &mut watch::Receiver<LeaderInfo>,
    holds: impl FnMut(&LeaderInfo) -> bool,
) {
    if news.wait_for(holds).await.is_err() {
        // The board is gone, and with it the node.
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
