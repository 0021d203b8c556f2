//! The answers and requests of `/v1/standby`, and of the switch to a standby.
//!
//! Members send each other `PromoteRequest`, `StandbyState` and `SwitchFinding`, and a standby stores the last two in
//! its reports.

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Asks a source to stop serving, so that a standby can take over.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct SealRequest {
    /// The standby's timeline.
    pub standby: u64,
    /// Only check that the cluster can be sealed, and bring its backup up to date.
    #[serde(default)]
    pub dry_run: bool,
}

/// The result of sealing a cluster, which stops it from serving so that a standby can take over. A dry run returns the
/// expected result.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Seal {
    /// The source's timeline.
    pub timeline: u64,
    /// An id assigned when the source cluster was sealed (closed to writes). Pass it as `seal` when promoting the
    /// standby.
    pub seal: u64,
    /// The last position of each shard.
    pub positions: Vec<u64>,
}

/// Asks a standby to take over. Set exactly one of `seal`, `source_lost`, `drill` and `dry_run`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(inline)]
pub struct PromoteRequest {
    /// The `seal` number that the source cluster returned when it was sealed.
    pub seal: Option<u64>,
    /// Take over without sealing the source cluster. Events that have not reached its backup are lost.
    pub source_lost: bool,
    /// Practise a takeover, and leave the source alone. The cluster can never take over afterwards.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drill: bool,
    /// With `source_lost`: the codes of the objections to waive.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ignore: Vec<String>,
    /// Do not promote. Only wait until the standby has applied the source's logs up to `positions`, and check that it
    /// is ready. If `positions` is given, success pauses the standby's reads for ten seconds, or until promotion.
    pub dry_run: bool,
    /// The log positions that a dry run waits for, one for each shard of the source cluster.
    pub positions: Vec<u64>,
}

/// A cluster's own progress as a standby, and the status of the standbys that copy from it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SwitchStatus {
    pub state: StandbyState,
    /// Why the standby is failing.
    pub cause: Option<String>,
    pub timeline: u64,
    pub source_timeline: Option<u64>,
    /// How far the standby's data is behind its source.
    pub lag_seconds: Option<f64>,
    /// The standby has its source's data at least up to this time, by the source's clock. Null once it is promoted.
    pub complete_until: Option<Timestamp>,
    /// For each shard of the source cluster, the log position up to which the standby has applied it.
    pub positions: Vec<u64>,
    /// Why a planned switch would be refused.
    pub blockers: Vec<String>,
    /// What speaks against promoting this standby.
    #[serde(default)]
    pub findings: Vec<SwitchFinding>,
    /// Whether the standby was promoted without its source being sealed.
    pub source_lost: bool,
    /// Whether the standby was promoted only for practice.
    #[serde(default)]
    pub drill: bool,
    /// Describes the source's data that is or may be missing from this cluster after its promotion.
    pub left_out: Vec<String>,
    /// The seal's number, if any shard of this cluster is sealed.
    pub seal: Option<u64>,
    /// Whether every shard has recorded that a standby has taken over. Nothing unseals such a cluster.
    #[serde(default)]
    pub retired: bool,
    /// The timeline of the standby that has taken over from this cluster, as last read from the backup.
    pub successor: Option<u64>,
    /// The standbys of this cluster, as last read from the backup.
    pub standbys: Vec<Registered>,
    pub node: NodeFacts,
}

/// The clock and settings of the answering node. `phalanx standby promote` compares them between the source and the
/// standby.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct NodeFacts {
    pub time: Timestamp,
    /// Whether requests need a token.
    pub auth: bool,
    pub sinks: Vec<String>,
    pub endpoints: Vec<String>,
    #[serde(default)]
    pub sources: Vec<String>,
}

/// A standby, according to its last report.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Registered {
    pub name: String,
    pub timeline: u64,
    pub state: StandbyState,
    pub cause: Option<String>,
    pub lag_seconds: Option<f64>,
    #[serde(default)]
    pub findings: Vec<SwitchFinding>,
    /// The age of the standby's last report; 0 once it is promoted.
    pub silent_seconds: f64,
}

/// What a standby is doing; `off` for a cluster that has never been one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
pub enum StandbyState {
    Off,
    Copying,
    Following,
    Failing,
    Promoted,
}

/// Something that an operator should know before a standby is promoted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SwitchFinding {
    pub kind: FindingKind,
    /// A stable identifier, such as `diverged`.
    pub code: String,
    pub detail: String,
}

/// An `objection` means that the result of a promotion would be wrong, so it is refused. A `difference` between the two
/// clusters may be deliberate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
pub enum FindingKind {
    Objection,
    Difference,
}
