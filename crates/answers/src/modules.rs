//! The answers and requests of `/v1/modules`.

pub mod check;
pub mod logs;
pub mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::check::CheckStatus;
use self::plan::DeploymentPlan;

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ModuleList {
    pub modules: Vec<ActiveModule>,
}

/// A module, as of its active version.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ActiveModule {
    pub name: String,
    pub version: u64,
    /// The source's hash.
    pub sha256: String,
    pub description: String,
    /// When this version was first deployed.
    pub deployed_at: Timestamp,
    /// Null without `[auth]`.
    pub deployed_by: Option<String>,
    pub aggregates: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub transactions: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inboxes: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<String>,
    pub views: Vec<String>,
    pub publications: Vec<String>,
    /// What other modules may import, as paths in its contract.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exports: Vec<String>,
    /// What it imports, as paths in the owners' contracts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub imports: Vec<String>,
    /// Whether a release up to 0.6.0 has stored this version. It then reaches everything, and exports all that it has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unbounded: bool,
    /// All stored versions.
    pub versions: Vec<u64>,
    /// When each version became active, oldest first. It stayed so until the next. Omitted when listing modules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub activations: Vec<ModuleActivation>,
    /// Omitted when listing modules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<CheckStatus>,
    /// One entry per type with unique values. Omitted when listing modules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unique: Vec<UniqueStatus>,
    /// Why `unique` could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unique_error: Option<String>,
}

/// A deployment or a rollback.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ModuleActivation {
    pub version: u64,
    /// Null if release 0.6.0 or an earlier one activated the version.
    pub time: Option<Timestamp>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct Sources {
    /// The source of each module, by its name.
    pub modules: BTreeMap<String, String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct Activate {
    pub version: u64,
}

/// Modules that have passed their checks together.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct AllDeployed {
    pub modules: Vec<Deployed>,
}

/// A version that has passed its checks.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Deployed {
    pub name: String,
    /// The module's version number. On a dry run, this is the number that would be assigned.
    pub version: u64,
    /// The source's hash.
    pub sha256: String,
    /// The CPU time to load the module, per engine.
    pub load_ms: u64,
    /// The module's memory use once loaded.
    pub heap_bytes: u64,
    /// Aggregates that the check has replayed.
    pub sampled: u64,
    /// The views that are built again. The background check may add others.
    #[serde(default)]
    pub rebuilds: Vec<String>,
    pub warnings: Vec<String>,
    /// What the deployment changes. Absent if the version was already active. Modules that are deployed together share
    /// one plan.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<Box<DeploymentPlan>>,
    /// Whether this request stored the version.
    #[serde(skip)]
    pub is_new: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReasonCode {
    NameTaken,
    EventUnreadable,
    SchemaChanged,
    ReplayDiverged,
    PendingCommand,
    InUse,
    ProtectionRemoved,
    Superseded,
}

/// One reason why a module version cannot be deployed to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reason {
    pub code: ReasonCode,
    pub detail: String,
}

impl ReasonCode {
    pub fn because(self, detail: String) -> Reason {
        Reason { code: self, detail }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

/// The unique values of one aggregate type.
// Members send it to each other.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct UniqueStatus {
    /// The type.
    pub aggregate_type: String,
    /// Whether commands may introduce new unique values. While this is false, such commands get a 503 response.
    pub takes_values: bool,
    /// The shards that have not finished indexing the unique values of their existing aggregates.
    pub unfinished_shards: Vec<u32>,
    /// The number of existing aggregates whose unique values have been checked so far.
    pub checked: u64,
    /// The aggregates that share a value.
    pub duplicates: BTreeSet<Duplicate>,
    /// The ids of aggregates that are quarantined, or whose unique values cannot be computed.
    pub unreadable: BTreeSet<String>,
    /// Whether `duplicates` and `unreadable` are incomplete. More entries appear as the listed ones are fixed.
    pub has_more: bool,
}

/// Two aggregates with the same value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Duplicate {
    /// The name of the function that computes the unique value.
    pub unique: String,
    /// The ids of the two aggregates.
    pub ids: [String; 2],
}
