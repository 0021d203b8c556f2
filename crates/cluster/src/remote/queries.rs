//! Forwards read-model requests from a node without read models to a member that has them.
//!
//! It chooses the member and decides on failover. Requests and responses are opaque, and a request
//! from another member is never forwarded again. Invariants:
//!
//! - A mutating request fails over only if the previous member certainly did nothing.
//! - A node sticks to one member per store while that is available, so its clients' reads do not go
//!   back in time.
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
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::protocol::{self, Header, QueryRequest, QueryResponse};
use crate::remote::error::RemoteError;

/// The header by which a member names another one that can answer what it cannot. It travels between
/// nodes only.
pub const ASK: &str = "phalanx-ask";

const UNAVAILABLE: u16 = 503;

/// Answers the requests of other members out of the read models of this node.
pub trait QueryHandler: Debug + Send + Sync + 'static {
    /// Answers one request; an error says why this node cannot at all.
    fn answer(&self, question: QueryRequest) -> BoxFuture<'static, Result<QueryResponse, String>>;
}

/// How much may be on its way.
#[derive(Debug, Clone, Copy)]
pub struct QueryLimits {
    /// Requests to other members at a time.
    pub at_once: usize,
    /// The longest answer in bytes that goes to another node.
    pub answer_bytes: usize,
}

/// What members do.
pub trait Roles: Debug + Send + Sync + 'static {
    /// The roles of a member, as far as they are known.
    fn roles_of(&self, node: NodeId) -> BTreeSet<Role>;
}

/// A request as this node got it.
#[derive(Debug, Clone)]
pub struct Query {
    /// Whether it changes something: it is a POST.
    pub posts: bool,
    /// Path and query.
    pub target: String,
    /// Those headers that count.
    pub headers: Vec<Header>,
    /// Whether the answer may be large.
    pub is_large: bool,
    /// When it came in.
    pub since: Instant,
    /// Until when there must be an answer.
    pub deadline: Instant,
}

/// Who is to be asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueryTarget {
    /// Any member that keeps read models.
    Any,
    /// This one first, then any other.
    First(NodeId),
    /// This one and no other.
    Only(NodeId),
}

/// Why there is no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unanswered {
    /// There is no such member.
    #[error("there is no member {0}")]
    NoMember(NodeId),
    /// No member that keeps read models can be asked; nothing was done.
    #[error("{0}")]
    Nobody(String),
    /// As many requests as may be on their way are; nothing was done.
    #[error("too many forwarded queries in flight")]
    Busy,
    /// The time was up; nothing was changed.
    #[error("no other member answered in time: {0}")]
    Late(String),
    /// Nobody knows what was done.
    #[error("{0}; it may or may not have been done")]
    Unknown(String),
}

/// Forwards read-model requests to a member with the role `query`. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Queries(Arc<Inner>, Arc<Channel>);

/// The requests about one store, which a slow one must not take from the others.
#[derive(Debug)]
struct Channel {
    /// Who answered last.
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
    /// Gone while this node starts and stops.
    desk: OnceLock<Weak<dyn QueryHandler>>,
    by_store: Mutex<BTreeMap<String, Arc<Channel>>>,
    at_once: usize,
    /// The longest answer in bytes that goes to another node.
    answer_bytes: usize,
    metrics: ForwardMetrics,
}

/// What asking one member came to.
enum Step {
    Answered(QueryResponse),
    /// It did nothing; the reason.
    Passed(String),
    /// It may have done something; the reason.
    Lost(String),
}

impl Queries {
    /// The way from `me` to the read models of `peers`, within these limits.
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
            desk: OnceLock::new(),
            by_store: Mutex::default(),
            at_once: limits.at_once,
            answer_bytes: limits.answer_bytes,
            metrics: ForwardMetrics::default(),
        };
        Self(Arc::new(inner), Channel::new(limits.at_once))
    }

    /// The same for the views of one store.
    #[doc(hidden)]
    #[must_use]
    pub fn of_store(&self, store: String) -> Self {
        let mut channels = self.0.by_store.lock();
        let channel = channels
            .entry(store)
            .or_insert_with(|| Channel::new(self.0.at_once));
        Self(Arc::clone(&self.0), Arc::clone(channel))
    }

    /// Has other members' requests answered, as long as somebody holds the desk. The first one stays.
    pub fn open(&self, desk: Weak<dyn QueryHandler>) {
        self.0.desk.get_or_init(|| desk);
    }

    /// Asks a member that keeps read models; gives it as well.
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

    /// [`Self::ask`] for a read, which passes over the members whose answers are not usable.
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
        let mut said: Option<(NodeId, QueryResponse)> = None;
        let mut last = self.0.nobody(whom);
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
            match self.0.put(member, query, left).await {
                Step::Answered(answer) if answer.status == UNAVAILABLE => {
                    first = named(&answer).filter(|node| !tried.contains(node));
                    said = Some((member, answer));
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
                Step::Passed(reason) => last = reason,
                Step::Lost(reason) if query.posts => return Err(Unanswered::Unknown(reason)),
                Step::Lost(reason) => last = reason,
            }
            phalanx_base::debug!(member, "a forwarded query failed; trying another member");
        }
        // What a member says of itself is worth more than that others cannot be asked.
        match said {
            Some(said) => Ok(said),
            None if Instant::now() >= query.deadline => Err(Unanswered::Late(last)),
            None => Err(Unanswered::Nobody(last)),
        }
    }

    /// Answers a request of another member out of this node's read models.
    pub(crate) fn receive(&self, request: &[u8]) -> BoxFuture<'static, Result<Bytes, RemoteError>> {
        let desk = self.0.desk.get().and_then(Weak::upgrade);
        let question = protocol::read_housekeeping::<QueryRequest>(request);
        let most = self.0.answer_bytes;
        Box::pin(async move {
            let question = question?;
            let desk = desk.ok_or(RemoteError::NotServing)?;
            let answer = desk.answer(question).await.map_err(RemoteError::Query)?;
            let message = protocol::query_answer(&answer)?;
            if message.len() <= most {
                return Ok(message);
            }
            // It would end the connection, and every other call on it.
            Err(RemoteError::TooLong {
                len: message.len(),
                max: most,
            })
        })
    }
}

impl Inner {
    /// Whom to ask next.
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
        // Nodes prefer different members.
        let turn = usize::try_from(self.me).unwrap_or_default() % fit.len();
        fit.rotate_left(turn);
        fit.first().copied()
    }

    fn nobody(&self, whom: QueryTarget) -> String {
        match whom {
            QueryTarget::Only(node) => format!("node {node} cannot be reached from here"),
            QueryTarget::Any | QueryTarget::First(_) => {
                "no reachable member has the role `query` (node.roles); \
                 GET /v1/cluster lists the members"
                    .to_owned()
            }
        }
    }

    /// Puts the request to one member.
    async fn put(&self, member: NodeId, query: &Query, left: Duration) -> Step {
        let millis = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        let question = QueryRequest {
            posts: query.posts,
            target: query.target.clone(),
            headers: query.headers.clone(),
            waited_ms: millis(query.since.elapsed()),
            time_left_ms: millis(left),
        };
        let request = match protocol::housekeeping(&question) {
            Ok(request) => request,
            Err(error) => return Step::Passed(error.to_string()),
        };
        let lane = if query.is_large {
            Lane::Bulk
        } else {
            Lane::Command
        };
        let began = std::time::Instant::now();
        let call = self
            .peers
            .call(member, lane, CallKind::Query, request, left)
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
                    Step::Lost(error.to_string())
                }
            },
            Err(error @ (CallError::NotSent { .. } | CallError::Busy { .. })) => {
                self.metrics.not_sent.increment(1);
                Step::Passed(error.to_string())
            }
            Err(CallError::Refused(reason)) => {
                self.metrics.refused.increment(1);
                Step::Passed(format!("node {member}: {reason}"))
            }
            Err(error @ CallError::Unknown { .. }) => {
                self.metrics.unknown.increment(1);
                Step::Lost(error.to_string())
            }
        }
    }
}

/// The member that an answer says to ask.
fn named(answer: &QueryResponse) -> Option<NodeId> {
    let (_, node) = answer.headers.iter().find(|(name, _)| name == ASK)?;
    std::str::from_utf8(node).ok()?.parse().ok()
}

#[cfg(test)]
mod tests;
