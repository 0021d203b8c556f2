//! This node's Raft types and their stored forms.
//!
//! openraft is not used outside `replication`. The stored forms are our own structs, so a change to
//! openraft's types cannot change the bytes on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use openraft::entry::EntryPayload;
use openraft::vote::leader_id_std::{CommittedLeaderId, LeaderId};
use openraft::{BasicNode, ChangeMembers, LogId, Membership, RaftTypeConfig, StoredMembership};
use phalanx_actors::format::codec::{self, CodecError, ValueType};
use phalanx_actors::format::record::Record;
use phalanx_net::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::responder::ProposalResponder;

/// The openraft types used by every shard's Raft group. The chosen `LeaderId` type allows at most one leader per term,
/// as in standard Raft.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = CommandBatch;
    type R = ();
    type NodeId = NodeId;
    type Node = BasicNode;
    type Term = u64;
    type LeaderId = LeaderId<u64, NodeId>;
    type Vote = openraft::Vote<Self::LeaderId>;
    type Membership = RaftMembership;
    type MembershipEdit = ChangeMembers<NodeId, BasicNode>;
    type Payload = RaftPayload;
    type Entry = RaftEntry;
    type AsyncRuntime = crate::election::runtime::SupervisedRuntime;
    type Responder<T>
        = ProposalResponder<T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

// Concrete types, not openraft's aliases such as `VoteOf<TypeConfig>`. Those are associated types, and a
// `From` impl for one conflicts with every blanket `From` impl in a user's crate (E0119).
pub(crate) type Committed = CommittedLeaderId<u64>;
pub(crate) type RaftEntry = openraft::Entry<Committed, RaftPayload>;
pub(crate) type RaftLogId = LogId<Committed>;
pub(crate) type RaftMembership = Membership<NodeId, BasicNode>;
pub(crate) type RaftPayload = EntryPayload<CommandBatch, RaftMembership>;
pub(crate) type RaftStoredMembership = StoredMembership<Committed, RaftMembership>;
pub(crate) type RaftVote = openraft::Vote<LeaderId<u64, NodeId>>;

/// What one log entry carries: the records of a batch of commands. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct CommandBatch {
    pub(crate) records: Arc<[Record]>,
    /// Set if this node proposes the batch.
    pub(crate) append_signal: Option<Arc<AppendSignal>>,
}

impl CommandBatch {
    /// A batch that was read from the local log or received from another node.
    #[must_use]
    pub(crate) fn received(records: Arc<[Record]>) -> Self {
        Self {
            records,
            append_signal: None,
        }
    }

    /// Creates a batch to propose, and a signal that fires once it is appended to the log or refused.
    pub(crate) fn proposed(records: Arc<[Record]>) -> (Self, Arc<AppendSignal>) {
        let append_signal = Arc::<AppendSignal>::default();
        let batch = Self {
            records,
            append_signal: Some(Arc::clone(&append_signal)),
        };
        (batch, append_signal)
    }
}

impl PartialEq for CommandBatch {
    fn eq(&self, other: &Self) -> bool {
        self.records == other.records
    }
}

impl Eq for CommandBatch {}

impl fmt::Display for CommandBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} commands", self.records.len())
    }
}

/// Tells a proposer that its batch is in the leader's log, or never will be. The proposer must wait for this before it
/// proposes the next batch. Raft may refuse a batch for a transient reason (an expired lease, a failed leadership
/// transfer), and if it then accepted the next one, the shard's positions would have a gap.
#[derive(Debug, Default)]
pub(crate) struct AppendSignal(Notify);

impl AppendSignal {
    pub(crate) fn signal(&self) {
        self.0.notify_one();
    }

    pub(crate) async fn wait(&self) {
        self.0.notified().await;
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredLogId {
    term: u64,
    index: u64,
}

impl From<RaftLogId> for StoredLogId {
    fn from(log_id: RaftLogId) -> Self {
        Self {
            term: **log_id.committed_leader_id(),
            index: log_id.index(),
        }
    }
}

impl From<StoredLogId> for RaftLogId {
    fn from(stored: StoredLogId) -> Self {
        Self::new_term_index(stored.term, stored.index)
    }
}

/// A vote as stored and sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredVote {
    term: u64,
    node_id: NodeId,
    committed: bool,
}

impl From<&RaftVote> for StoredVote {
    fn from(vote: &RaftVote) -> Self {
        Self {
            term: vote.leader_id.term,
            node_id: vote.leader_id.voted_for,
            committed: vote.committed,
        }
    }
}

impl From<StoredVote> for RaftVote {
    fn from(stored: StoredVote) -> Self {
        let mut vote = Self::new(stored.term, stored.node_id);
        vote.committed = stored.committed;
        vote
    }
}

/// A membership as stored: the voter sets (two during joint consensus), and every node with its address. Phalanx leaves
/// the addresses empty.
#[derive(Debug, Serialize, Deserialize)]
struct StoredConfig {
    voters: Vec<BTreeSet<NodeId>>,
    addresses: BTreeMap<NodeId, String>,
}

/// The payload of an entry that carries no commands.
#[derive(Serialize, Deserialize)]
enum StoredPayload {
    Blank,
    Membership(StoredConfig),
}

/// The last applied log id and membership, in the form that [`applied_to_bytes`] stores.
#[derive(Deserialize)]
struct StoredApplied {
    last: Option<StoredLogId>,
    membership_log_id: Option<StoredLogId>,
    membership: StoredConfig,
}

impl From<&RaftMembership> for StoredConfig {
    fn from(membership: &RaftMembership) -> Self {
        Self {
            voters: membership.get_joint_config().clone(),
            addresses: membership
                .nodes()
                .map(|(id, node)| (*id, node.addr.clone()))
                .collect(),
        }
    }
}

impl StoredConfig {
    fn restore(self) -> Result<RaftMembership, CodecError> {
        if self.voters.is_empty() && self.addresses.is_empty() {
            return Ok(RaftMembership::default());
        }
        let nodes: BTreeMap<NodeId, BasicNode> = self
            .addresses
            .into_iter()
            .map(|(id, address)| (id, BasicNode::new(address)))
            .collect();
        RaftMembership::new(self.voters, nodes).map_err(|_| {
            CodecError::Decode(bincode::error::DecodeError::Other(
                "invalid raft membership",
            ))
        })
    }
}

pub(crate) fn vote_to_bytes(vote: &RaftVote) -> Result<Bytes, CodecError> {
    Ok(codec::seal(ValueType::Vote, 1, &StoredVote::from(vote))?.into())
}

pub(crate) fn vote_from_bytes(bytes: &[u8]) -> Result<RaftVote, CodecError> {
    codec::unseal::<StoredVote>(ValueType::Vote, bytes).map(Into::into)
}

pub(crate) fn log_id_to_bytes(log_id: RaftLogId) -> Result<Bytes, CodecError> {
    Ok(codec::to_bytes(&StoredLogId::from(log_id))?.into())
}

pub(crate) fn log_id_from_bytes(bytes: &[u8]) -> Result<RaftLogId, CodecError> {
    codec::from_bytes::<StoredLogId>(bytes).map(Into::into)
}

/// The stored form of a payload without commands; `None` for commands.
pub(crate) fn payload_to_bytes(payload: &RaftPayload) -> Result<Option<Bytes>, CodecError> {
    let stored = match payload {
        EntryPayload::Blank => StoredPayload::Blank,
        EntryPayload::Membership(membership) => StoredPayload::Membership(membership.into()),
        EntryPayload::Normal(_) => return Ok(None),
    };
    Ok(Some(codec::seal(ValueType::Entry, 1, &stored)?.into()))
}

pub(crate) fn payload_from_bytes(bytes: &[u8]) -> Result<RaftPayload, CodecError> {
    Ok(match codec::unseal(ValueType::Entry, bytes)? {
        StoredPayload::Blank => EntryPayload::Blank,
        StoredPayload::Membership(config) => EntryPayload::Membership(config.restore()?),
    })
}

pub(crate) fn applied_to_bytes(
    last: Option<RaftLogId>,
    membership: &RaftStoredMembership,
) -> Result<Bytes, CodecError> {
    // Encode a tuple with the same bytes as `StoredApplied`, to avoid cloning its fields for every entry. `addresses`
    // can be a list, because bincode writes a map as a list of pairs.
    let config = membership.membership();
    let addresses: Vec<(NodeId, &str)> = config
        .nodes()
        .map(|(id, node)| (*id, node.addr.as_str()))
        .collect();
    let stored = (
        last.map(StoredLogId::from),
        membership.log_id().map(StoredLogId::from),
        config.get_joint_config(),
        addresses,
    );
    Ok(codec::seal(ValueType::Applied, 1, &stored)?.into())
}

pub(crate) fn applied_from_bytes(
    bytes: &[u8],
) -> Result<(Option<RaftLogId>, RaftStoredMembership), CodecError> {
    let stored: StoredApplied = codec::unseal(ValueType::Applied, bytes)?;
    let membership = RaftStoredMembership::new(
        stored.membership_log_id.map(Into::into),
        stored.membership.restore()?,
    );
    Ok((stored.last.map(Into::into), membership))
}
