//! The probes, the members' activity, and the requests that change a cluster.
//!
//! The views of members and shards are in `crates/net/src/status.rs`, because they are the members' own status messages.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct TransferBody {
    /// The id of a member.
    pub to: u64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct NodeBody {
    /// The new node's `node.id`, never used before.
    #[schemars(range(min = 1))]
    pub id: u64,
    /// The `host:port` where the node listens for members.
    pub address: String,
}

/// The activity of a cluster's members.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterActivity {
    pub nodes: Vec<NodeActivity>,
    /// Members that did not answer within a second.
    pub missing: Vec<u64>,
}

/// One member's counters since its start.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeActivity {
    pub node: u64,
    /// Commands decided by the member.
    pub commands: u64,
    /// Commands rejected by the member.
    pub rejections: u64,
    /// HTTP command requests answered by the member.
    pub requests: u64,
    /// A cumulative histogram of command request durations.
    pub latency: Vec<LatencyBucket>,
    /// The lag of the member's slowest view; 0 without views.
    pub view_lag_seconds: f64,
}

/// The number of requests that took at most `seconds`.
#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LatencyBucket {
    pub seconds: f64,
    pub requests: u64,
}

/// A probe that has passed.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Probe {
    /// Only with `verbose`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checks: Option<Vec<ProbeCheck>>,
    pub status: ProbeStatus,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum ProbeStatus {
    Live,
    Ready,
    Started,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ProbeCheck {
    pub check: String,
    pub ok: bool,
    /// Why the check fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}
