//! The doctor's report. Members also send each other their findings, as JSON.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What keeps a cluster from being fit for production.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(extend("required" = ["findings", "searching"]))]
pub struct DoctorReport {
    /// Sorted by code. Empty only if every check has run, and found nothing.
    pub findings: Vec<Finding>,
    /// Whether the check of erasures is unfinished. Ask the same node again within a minute to resume it.
    pub searching: bool,
    /// The cluster's health, the same with `health_only`.
    pub verdict: Verdict,
    /// What the verdict rests on, the worst first. It includes what passes by itself, which is never a finding.
    pub reasons: Vec<Reason>,
}

/// One fault, or one check that could not run.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Finding {
    /// A stable identifier, such as `no-backup`.
    pub code: String,
    pub detail: String,
    pub remedy: String,
    /// The affected members; empty for the whole cluster.
    pub nodes: Vec<u64>,
    /// The affected view, subscription or source, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub name: Option<String>,
}

impl Finding {
    /// Adds an affected member.
    pub fn at(mut self, node: u64) -> Self {
        self.nodes.push(node);
        self
    }

    /// Names the affected view, subscription or source, also in the commands of the remedy.
    pub fn about(mut self, name: &str) -> Self {
        self.remedy = self.remedy.replace("NAME", name);
        self.name = Some(name.to_owned());
        self
    }
}

/// A cluster's health. Of several that apply, the last one counts.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
pub enum Verdict {
    Healthy,
    Standby,
    Degraded,
    Unavailable,
    Sealed,
}

impl Verdict {
    /// The verdict as the API spells it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Standby => "standby",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
            Self::Sealed => "sealed",
        }
    }
}

/// One reason for the verdict.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Reason {
    #[serde(flatten)]
    pub found: Finding,
    /// The verdict that this reason alone would give: `healthy` for a change in progress that is no fault.
    pub verdict: Verdict,
}
