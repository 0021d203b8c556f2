//! Forwards read-model requests from a node without read models to a member that has them.
//!
//! The forwarder chooses the member and decides on failover. It treats requests and responses as opaque, and never
//! forwards a request that came from another member. Invariants:
//!
//! - A mutating request fails over only if the previous member certainly did nothing.
//! - For each read-model store, a node keeps using one member while that member is available, so that the node's
//!   clients do not see older data than they saw before.
//! - The number of requests in flight is bounded per store; any more are rejected immediately.
//!
//! ```text
//! http --Queries--> a member with the role `query` --QueryHandler--> its http
//!          '-- the next one, when that is away, says 503 or keeps no read models
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_base::settings::values::roles::Role;
use phalanx_net::NodeId;
use phalanx_net::metrics::ForwardMetrics;
use phalanx_net::rpc::peers::Peers;
use phalanx_net::rpc::transport::{CallError, CallKind, Lane};
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::protocol::{self, Header, QueryRequest, QueryResponse};
use crate::remote::error::RemoteError;

/// The header with which a member redirects a query to another. Used only between nodes.
pub const ASK: &str = "phalanx-ask";

const UNAVAILABLE: u16 = 503;

/// Answers other members' requests from this node's read models.
pub trait QueryHandler: Debug + Send + Sync + 'static {
    /// Answers one request. An error means that this node cannot serve it.
    fn answer(&self, request: QueryRequest) -> BoxFuture<'static, Result<QueryResponse, String>>;
}

/// Limits on forwarded queries.
#[derive(Debug, Clone, Copy)]
pub struct QueryLimits {
    /// The maximum number of requests in flight.
    pub at_once: usize,
    /// The maximum size of a response to another node, in bytes.
    pub answer_bytes: usize,
}

/// Looks up members' roles.
pub trait Roles: Debug + Send + Sync + 'static {
    /// The roles of a member, as far as they are known.
    fn roles_of(&self, node: NodeId) -> BTreeSet<Role>;
}

/// A client's request, as received.
#[derive(Debug, Clone)]
pub struct Query {
    /// Whether it changes something: it is a POST.
    pub posts: bool,
    /// Path and query.
    pub target: String,
    /// The HTTP headers to forward.
    pub headers: Vec<Header>,
    /// Whether the answer may be large.
    pub is_large: bool,
    /// When the request arrived.
    pub since: Instant,
    /// When the response is due.
    pub deadline: Instant,
}

/// Which member to query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueryTarget {
    /// Any member that keeps read models.
    Any,
    /// Try this member first, then any other.
    First(NodeId),
    /// Try only this member.
    Only(NodeId),
}

/// Why there is no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unanswered {
    /// There is no such member.
    #[error("there is no member {0}")]
    NoMember(NodeId),
    /// No member with read models is available; nothing was done.
    #[error("{0}")]
    Nobody(String),
    /// Too many requests are in flight; nothing was done.
    #[error("too many forwarded queries in flight")]
    Busy,
    /// The deadline passed; nothing was changed.
    #[error("no other member answered in time: {0}")]
    Late(String),
    /// The outcome is unknown.
    #[error("{0}; the request may or may not have taken effect")]
    Unknown(String),
}

/// Forwards read-model requests to a member with the role `query`. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Queries(Arc<Inner>, Arc<Channel>);

/// The forwarding state of one read-model store. Each store has its own request limit, so that a slow store cannot
/// block queries to the others.
#[derive(Debug)]
struct Channel {
    /// The member that answered last.
    last: Mutex<Option<NodeId>>,
    slots: Semaphore,
}

impl Channel {
    fn new(at_once: usize) -> Arc<Self> {
        Arc::new(Self {
            last: Mutex::default(),
            slots: Semaphore::new(at_once.min(Semaphore::MAX_PERMITS)),
        })
    }
}

#[derive(Debug)]
struct Inner {
    me: NodeId,
    peers: Arc<dyn Peers>,
    roles: Arc<dyn Roles>,
    /// Answers peers' requests. Unset during startup, and no longer upgradable during shutdown.
    handler: OnceLock<Weak<dyn QueryHandler>>,
    by_store: Mutex<BTreeMap<String, Arc<Channel>>>,
    at_once: usize,
    /// The maximum size of a response to another node, in bytes.
    answer_bytes: usize,
    metrics: ForwardMetrics,
}

enum Step {
    Answered(QueryResponse),
    /// Not applied, with the reason.
    NotApplied(String),
    /// Outcome unknown, with the reason.
    OutcomeUnknown(String),
}

impl Queries {
    /// Creates a forwarder from `me` to the read models of `peers`.
    #[must_use]
    pub fn new(
        me: NodeId,
        peers: Arc<dyn Peers>,
        roles: Arc<dyn Roles>,
        limits: QueryLimits,
    ) -> Self {
        let inner = Inner {
            me,
            peers,
            roles,
            handler: OnceLock::new(),
            by_store: Mutex::default(),
            at_once: limits.at_once,
            answer_bytes: limits.answer_bytes,
            metrics: ForwardMetrics::default(),
        };
        Self(Arc::new(inner), Channel::new(limits.at_once))
    }

    /// A forwarder for one store's views, with its own request limit.
    #[doc(hidden)]
    #[must_use]
    pub fn of_store(&self, store: String) -> Self {
        let mut channels = self.0.by_store.lock();
        let channel = channels
            .entry(store)
            .or_insert_with(|| Channel::new(self.0.at_once));
        Self(Arc::clone(&self.0), Arc::clone(channel))
    }

    /// Registers the handler of peers' requests. Only the first call has an effect.
    pub fn open(&self, handler: Weak<dyn QueryHandler>) {
        self.0.handler.get_or_init(|| handler);
    }

    /// Queries a member with read models. Returns that member and its response.
    ///
    /// # Errors
    /// See [`Unanswered`].
    pub async fn ask(
        &self,
        query: &Query,
        whom: QueryTarget,
    ) -> Result<(NodeId, QueryResponse), Unanswered> {
        self.ask_until(query, whom, &|_| true).await
    }

    /// Reads an internal path of one member; `None` if it does not answer with the JSON of a `T` in time.
    pub async fn get_json<T: DeserializeOwned>(
        &self,
        node: NodeId,
        path: &str,
        within: Duration,
    ) -> Option<T> {
        let since = Instant::now();
        let query = Query {
            posts: false,
            target: path.to_owned(),
            headers: Vec::new(),
            is_large: false,
            since,
            deadline: since + within,
        };
        let asked = self.ask(&query, QueryTarget::Only(node));
        let (_, answer) = Box::pin(asked).await.ok()?;
        serde_json::from_slice(&answer.body).ok()
    }

    /// Like [`Self::ask`], but tries the next member if `is_usable` rejects a response. Use it only for reads.
    pub async fn ask_until(
        &self,
        query: &Query,
        whom: QueryTarget,
        is_usable: &(dyn Fn(&QueryResponse) -> bool + Sync),
    ) -> Result<(NodeId, QueryResponse), Unanswered> {
        if let QueryTarget::Only(node) = whom
            && !self.0.peers.peers().contains(&node)
        {
            return Err(Unanswered::NoMember(node));
        }
        let Ok(_slot) = self.1.slots.try_acquire() else {
            return Err(Unanswered::Busy);
        };
        let mut tried: Vec<NodeId> = Vec::new();
        let mut unavailable: Option<(NodeId, QueryResponse)> = None;
        let mut last = self.0.unavailable_reason(whom);
        let mut first = match whom {
            QueryTarget::Any => *self.1.last.lock(),
            QueryTarget::First(node) | QueryTarget::Only(node) => Some(node),
        };
        while let Some(member) = self.0.next(whom, first.take(), &tried) {
            tried.push(member);
            let left = query.deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            match self.0.send_to(member, query, left).await {
                Step::Answered(answer) if answer.status == UNAVAILABLE => {
                    first = redirect_target(&answer).filter(|node| !tried.contains(node));
                    unavailable = Some((member, answer));
                }
                Step::Answered(answer) if !is_usable(&answer) => {
                    last = format!("node {member} lacks the view, or has not caught up");
                }
                Step::Answered(answer) => {
                    if !matches!(whom, QueryTarget::Only(_)) {
                        *self.1.last.lock() = Some(member);
                    }
                    return Ok((member, answer));
                }
                Step::NotApplied(reason) => last = reason,
                Step::OutcomeUnknown(reason) if query.posts => {
                    return Err(Unanswered::Unknown(reason));
                }
                Step::OutcomeUnknown(reason) => last = reason,
            }
            phalanx_base::debug!(member, "a forwarded query failed; trying another member");
        }
        // Prefer returning a member's 503, which tells the client more than a connection error.
        match unavailable {
            Some(unavailable) => Ok(unavailable),
            None if Instant::now() >= query.deadline => Err(Unanswered::Late(last)),
            None => Err(Unanswered::Nobody(last)),
        }
    }

    /// Answers another member's request from this node's read models.
    pub(crate) fn receive(&self, payload: &[u8]) -> BoxFuture<'static, Result<Bytes, RemoteError>> {
        let handler = self.0.handler.get().and_then(Weak::upgrade);
        let request = protocol::read_housekeeping::<QueryRequest>(payload);
        let most = self.0.answer_bytes;
        Box::pin(async move {
            let request = request?;
            let handler = handler.ok_or(RemoteError::NotServing)?;
            let answer = handler.answer(request).await.map_err(RemoteError::Query)?;
            let message = protocol::query_answer(&answer)?;
            if message.len() <= most {
                return Ok(message);
            }
            // An oversized message would close the connection and fail its other calls.
            Err(RemoteError::TooLong {
                len: message.len(),
                max: most,
            })
        })
    }
}

impl Inner {
    fn next(&self, whom: QueryTarget, first: Option<NodeId>, tried: &[NodeId]) -> Option<NodeId> {
        if let QueryTarget::Only(node) = whom {
            return (tried.is_empty() && self.peers.is_connected(node)).then_some(node);
        }
        let is_fit = |node: &NodeId| !tried.contains(node) && self.peers.is_connected(*node);
        if let Some(first) = first.filter(is_fit) {
            return Some(first);
        }
        let all = self.peers.peers();
        let keeps = |node: &NodeId| self.roles.roles_of(*node).contains(&Role::Query);
        let mut fit: Vec<NodeId> = all.into_iter().filter(keeps).filter(is_fit).collect();
        if fit.is_empty() {
            return None;
        }
        // Spread the load: each node prefers a different member.
        let turn = usize::try_from(self.me).unwrap_or_default() % fit.len();
        fit.rotate_left(turn);
        fit.first().copied()
    }

    fn unavailable_reason(&self, whom: QueryTarget) -> String {
        match whom {
            QueryTarget::Only(node) => format!("node {node} cannot be reached from here"),
            QueryTarget::Any | QueryTarget::First(_) => {
                "no reachable member has the role `query` (node.roles); \
                 GET /v1/cluster lists the members"
                    .to_owned()
            }
        }
    }

    async fn send_to(&self, member: NodeId, query: &Query, left: Duration) -> Step {
        let millis = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        let request = QueryRequest {
            posts: query.posts,
            target: query.target.clone(),
            headers: query.headers.clone(),
            waited_ms: millis(query.since.elapsed()),
            time_left_ms: millis(left),
        };
        let payload = match protocol::housekeeping(&request) {
            Ok(payload) => payload,
            Err(error) => return Step::NotApplied(error.to_string()),
        };
        let lane = if query.is_large {
            Lane::Bulk
        } else {
            Lane::Command
        };
        let began = std::time::Instant::now();
        let call = self
            .peers
            .call(member, lane, CallKind::Query, payload, left)
            .await;
        self.metrics.seconds.record(began.elapsed().as_secs_f64());
        match call {
            Ok(bytes) => match protocol::read_query_answer(&bytes) {
                Ok(answer) => {
                    self.metrics.answered.increment(1);
                    Step::Answered(answer)
                }
                Err(error) => {
                    self.metrics.unknown.increment(1);
                    Step::OutcomeUnknown(error.to_string())
                }
            },
            Err(error @ (CallError::NotSent { .. } | CallError::Busy { .. })) => {
                self.metrics.not_sent.increment(1);
                Step::NotApplied(error.to_string())
            }
            Err(CallError::Refused(reason)) => {
                self.metrics.refused.increment(1);
                Step::NotApplied(format!("node {member}: {reason}"))
            }
            Err(error @ CallError::Unknown { .. }) => {
                self.metrics.unknown.increment(1);
                Step::OutcomeUnknown(error.to_string())
            }
        }
    }
}

/// The member that a response redirects to.
fn redirect_target(answer: &QueryResponse) -> Option<NodeId> {
    let (_, node) = answer.headers.iter().find(|(name, _)| name == ASK)?;
    std::str::from_utf8(node).ok()?.parse().ok()
}

#[cfg(test)]
mod tests;
