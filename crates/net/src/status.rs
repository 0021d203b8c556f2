//! A node's view of the cluster: the types behind `GET /v1/cluster`, `GET /v1/shards` and the
//! status messages between nodes.

use phalanx_base::settings::values::roles::Role;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::NodeId;

/// `GET /v1/shards`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ShardList {
    /// Every shard of the cluster.
    pub shards: Vec<ShardView>,
}

/// One shard as a node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ShardView {
    /// The shard.
    pub shard: u32,
    /// The voters; during joint consensus, both old and new.
    pub voters: Vec<NodeId>,
    /// Non-voting replicas, which are being built or removed.
    #[serde(default)]
    pub learners: Vec<NodeId>,
    /// The new voters, during joint consensus.
    #[serde(default)]
    pub becoming: Vec<NodeId>,
    /// Whether a change of the voters is under way.
    #[serde(default)]
    pub changing: bool,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The newest known term.
    pub term: u64,
    /// The last local log index; null for an empty log or without a local replica.
    pub last_log_index: Option<u64>,
    /// The index of the last log entry that the local replica has applied.
    pub applied_index: Option<u64>,
    /// The other replicas' progress, as the leader sees it; empty if unknown.
    pub followers: Vec<FollowerView>,
    /// Whether this node leads the shard and reaches a majority.
    pub serving: bool,
    /// Why this node refuses to serve, if it does.
    pub refusal: Option<String>,
}

/// A replica as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct FollowerView {
    /// The replica's node.
    pub node: NodeId,
    /// The index of the last log entry that the replica is known to have on disk.
    pub matched_index: Option<u64>,
    /// The number of log entries that the replica lacks.
    pub lag: u64,
}

/// A node's self-reported status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeView {
    /// The node.
    pub node: NodeId,
    /// The random id of its data directory.
    pub incarnation: String,
    /// Whether the node is giving up its leaderships and accepts no new ones.
    pub draining: bool,
    /// Every shard of the cluster.
    pub shards: Vec<ShardView>,
    /// Whether the node's disk is too full to store commands.
    pub full: bool,
    /// The nodes that the reporting node can call, including itself.
    /// Reachability can be one-way, because each node opens its own connections.
    pub reached: Option<Vec<NodeId>>,
}

/// The term and last index of a leader's log. A greater value means a more recent log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    /// The leader's term.
    pub term: u64,
    /// The index of the leader's last log entry.
    pub index: u64,
}

impl ShardView {
    /// The end of the reporting node's log, as its newest known term and its last log index.
    #[must_use]
    pub fn log_end(&self) -> LogEnd {
        LogEnd {
            term: self.term,
            index: self.last_log_index.unwrap_or(0),
        }
    }
}

impl NodeView {
    /// Whether the reporting node can call `node`. Assumes that it can if it did not report its reachable
    /// peers.
    #[must_use]
    pub fn reaches(&self, node: NodeId) -> bool {
        self.reached.as_ref().is_none_or(|all| all.contains(&node))
    }

    /// Why the node should not become a leader now, if anything prevents it.
    #[must_use]
    pub fn declines(&self) -> Option<&'static str> {
        match (self.draining, self.full) {
            (true, _) => Some("is draining"),
            (false, true) => Some("has too little disk space to store commands"),
            (false, false) => None,
        }
    }
}

/// `GET /v1/cluster`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Cluster")]
pub struct ClusterView {
    /// The cluster's name.
    pub name: String,
    /// The reporting node.
    pub node: NodeId,
    /// The number of shards.
    pub shards: u32,
    /// Replicas that are still to be moved, as far as this node can see.
    #[serde(default)]
    pub pending_moves: u32,
    /// Every member, by id.
    pub members: Vec<MemberView>,
}

/// A member as a node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct MemberView {
    /// The member.
    #[schemars(range(min = 1))]
    pub id: NodeId,
    /// The address at which other members reach this member.
    pub address: String,
    /// The random id of the member's data directory. It is unknown until the member has connected.
    pub incarnation: Option<String>,
    /// The state of the connection between the member and the reporting node.
    pub state: MemberState,
    /// Why the member is not connected, or why it cannot leave the cluster yet.
    pub reason: Option<String>,
    /// What the member is doing, such as serving, joining or leaving.
    pub role: MemberRole,
    /// The member's `node.roles`, as far as they are known.
    #[serde(default)]
    pub roles: Vec<Role>,
    /// The number of shards that the member leads.
    pub leads: u32,
    /// The number of shards in which the member is a voter but not the leader.
    pub follows: u32,
    /// Whether the member's free disk space is below `journal.reserve_free_bytes`, so that it stores no commands.
    #[serde(default)]
    pub disk_full: bool,
    /// The member's `node.zone`, or null until the member has announced it.
    pub zone: Option<String>,
}

/// How a member is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum MemberState {
    /// The reporting node itself.
    This,
    /// Connected.
    Connected,
    /// The member and the reporting node refuse to connect.
    Refused,
    /// No connection.
    Unreachable,
}

/// What a member is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum MemberRole {
    /// The member leads shards, or is available to lead them.
    Serving,
    /// The member has been added and is receiving its replicas.
    Joining,
    /// The member will leave the cluster once its replicas have been rebuilt on other members.
    Leaving,
    /// The member hands over the shards that it leads, until the drain is cancelled or the member restarts.
    Draining,
    /// The member is not reachable.
    Unknown,
}

/// The result of a leader transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Moved {
    /// The shard.
    pub shard: u32,
    /// The previous leader.
    pub from: NodeId,
    /// The new leader.
    pub to: NodeId,
    /// The new leader's term.
    pub term: u64,
}

/// The result of a drain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Drained {
    /// The node.
    pub node: NodeId,
    /// Whether the node avoids leading shards. This lasts until the drain is cancelled or the node restarts.
    pub draining: bool,
    /// The shards whose leadership the node handed over.
    pub moved: Vec<Moved>,
    /// The shards that the node still leads, each with the reason.
    pub kept: Vec<UndrainedShard>,
}

/// The result of cancelling a drain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Undrained {
    /// The node.
    pub node: NodeId,
    /// Always false, because the node may now lead shards again.
    #[schemars(extend("const" = false))]
    pub draining: bool,
    /// Whether the node was draining before this request.
    pub was_draining: bool,
}

/// Why a drain cannot be cancelled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum StaysDrained {
    /// The node is leaving the cluster.
    #[error("node {node} is leaving the cluster, which cannot be undone")]
    Leaving {
        /// The node.
        node: NodeId,
    },
    /// The node is shutting down.
    #[error("node {node} is shutting down; it can lead again after it restarts")]
    Stopping {
        /// The node.
        node: NodeId,
    },
}

/// A shard that could not be handed over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct UndrainedShard {
    /// The shard.
    pub shard: u32,
    /// Why.
    pub reason: String,
}

/// How a step of changing a shard's voters ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipChangeOutcome {
    /// The shard has the requested voters, and no learners remain.
    Done,
    /// The change is unfinished; the next call resumes it.
    Unfinished {
        /// What the change is waiting for.
        reason: String,
    },
    /// The leader is being removed, and must transfer leadership first.
    HandOver {
        /// The eligible successors.
        to: Vec<NodeId>,
    },
}

/// A member whose addition or removal was requested.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberChange {
    /// The member.
    pub id: NodeId,
    /// The address at which other members reach this member. It is unknown once the member has been removed.
    pub address: Option<String>,
    /// How far the member is in joining or leaving the cluster.
    pub standing: MembershipStatus,
}

/// Why a leadership transfer failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MoveError {
    /// There is no such shard.
    #[error("there is no shard {shard}; the cluster has {shards}")]
    NoShard {
        /// The shard.
        shard: u32,
        /// The number of shards in the cluster.
        shards: u32,
    },
    /// There is no such member.
    #[error("there is no member {node}; GET /v1/cluster lists them")]
    NoMember {
        /// The node.
        node: NodeId,
    },
    /// The shard has no known leader.
    #[error("no leader of shard {shard} is known")]
    NoLeader {
        /// The shard.
        shard: u32,
    },
    /// The node that must handle the request is unreachable.
    #[error(
        "node {node} is unreachable: {reason}{}",
        if *.unasked { "; nothing was done" } else { "" }
    )]
    Unreachable {
        /// The node.
        node: NodeId,
        /// Why.
        reason: String,
        /// Whether the request was certainly not sent, so nothing was applied. Known only on the calling node.
        #[serde(skip)]
        unasked: bool,
    },
    /// The transfer is invalid, or currently impossible.
    #[error("leadership of shard {shard} stays with node {leader}: {reason}")]
    Refused {
        /// The shard.
        shard: u32,
        /// The current leader.
        leader: NodeId,
        /// Why.
        reason: String,
    },
    /// A different node was elected.
    #[error("node {leader} was elected to lead shard {shard}, not node {to}")]
    Elsewhere {
        /// The shard.
        shard: u32,
        /// The intended leader.
        to: NodeId,
        /// The elected leader.
        leader: NodeId,
    },
    /// No new leader was elected in time.
    #[error("node {to} did not take over shard {shard} in time")]
    TooSlow {
        /// The shard.
        shard: u32,
        /// The intended leader.
        to: NodeId,
    },
}

/// A member's stage of joining or leaving.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[serde(rename = "Standing")]
#[schemars(inline)]
pub enum MembershipStatus {
    /// The member is receiving its replicas.
    #[default]
    Joining,
    /// The member has finished joining and has received its replicas.
    Member,
    /// The member's replicas are being rebuilt on other members.
    Leaving,
    /// The member has left the cluster. This value appears only in responses.
    Removed,
}

/// The maximum lag, in entries, of a replica that is asked to take over as leader.
pub const MAX_LAG: u64 = 256;
