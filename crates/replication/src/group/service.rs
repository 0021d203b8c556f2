//! The registry of this node's Raft groups, which also dispatches peers' Raft calls to them.
//!
//! Groups come and go at runtime: a corrupt replica's group stops, and its replacement gets a new
//! one. Votes are refused for one lease duration after startup, because the previous process may
//! have granted a lease and grants are not persisted.
//!
//! Invariant: appends reach a group in arrival order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use parking_lot::RwLock;
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_net::NodeId;
use phalanx_net::rpc::transport::{CallKind, Service};

use super::vote_floor::NotCaughtUp;
use super::{Group, text};
use crate::network::wire;

/// Why a group did not answer a peer's Raft call. The peer receives the text.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RaftCallError {
    #[error(transparent)]
    NotCaughtUp(#[from] NotCaughtUp),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error(transparent)]
    Raft(Box<dyn std::error::Error + Send + Sync>),
    #[error("this node's disk is full")]
    DiskFull,
    #[error(
        "shard {0}: vote refused, because the candidate may lack entries that this node's discarded replica had \
         acknowledged"
    )]
    CandidateBehindDiscard(ShardId),
    #[error(
        "shard {0}: vote refused, because this node has just started and honors any lease it granted to the \
         previous leader"
    )]
    LeaseMayHold(ShardId),
    #[error("{0}")]
    ElectionUnderWay(&'static str),
}

impl RaftCallError {
    pub(super) fn raft(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Raft(Box::new(error))
    }
}

/// Holds this node's Raft groups and serves peers' calls to them.
#[derive(Debug, Default)]
pub struct RaftCalls {
    groups: RwLock<BTreeMap<ShardId, Arc<Group>>>,
}

impl RaftCalls {
    /// Registers a group.
    pub fn add(&self, group: Arc<Group>) {
        self.groups.write().insert(group.shard(), group);
    }

    /// Unregisters a shard's group, which should already have stopped.
    pub fn remove(&self, shard: ShardId) {
        self.groups.write().remove(&shard);
    }

    /// The group of a shard.
    #[must_use]
    pub fn get(&self, shard: ShardId) -> Option<Arc<Group>> {
        self.groups.read().get(&shard).cloned()
    }

    /// All current groups, in shard order.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<Group>> {
        self.groups.read().values().cloned().collect()
    }

    fn start(&self, kind: CallKind, mut request: Bytes) -> Answer {
        let shard = match wire::take_shard(&mut request) {
            Ok(shard) => shard,
            Err(error) => return refused(error.to_string()),
        };
        let Some(group) = self.get(shard) else {
            return refused(format!("this node has no replica of shard {shard}"));
        };
        match kind {
            CallKind::Append => Box::pin(async move { group.append(request).await.map_err(text) }),
            CallKind::Vote => Box::pin(async move { group.vote(&request).await.map_err(text) }),
            CallKind::PreVote => {
                Box::pin(async move { group.pre_vote(&request).await.map_err(text) })
            }
            CallKind::TakeOver => {
                Box::pin(async move { group.take_over(&request).await.map_err(text) })
            }
            other => refused(format!("the raft service does not handle {other:?} calls")),
        }
    }
}

type Answer = BoxFuture<'static, Result<Bytes, String>>;

fn refused(reason: String) -> Answer {
    Box::pin(std::future::ready(Err(reason)))
}

impl Service for RaftCalls {
    fn handle(&self, _from: NodeId, kind: CallKind, request: Bytes) -> Answer {
        let mut answer = self.start(kind, request);
        // Poll once here: the first poll hands the message to the group, so messages reach it in arrival order.
        // `unconstrained` keeps Tokio's cooperative budget from deferring that poll.
        let mut first = tokio::task::unconstrained(answer.as_mut());
        let step = std::pin::Pin::new(&mut first).poll(&mut Context::from_waker(Waker::noop()));
        match step {
            Poll::Ready(done) => Box::pin(std::future::ready(done)),
            Poll::Pending => answer,
        }
    }
}
