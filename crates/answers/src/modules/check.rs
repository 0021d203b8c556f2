//! The background check that follows a deployment.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::plan::StateChanges;

const MAX_FINDINGS: usize = 20;

/// The comparison of all aggregates and views under a module's former and active code.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct CheckStatus {
    pub state: CheckState,
    /// An estimate of how much of the check is done, in percent.
    pub percent: u64,
    #[serde(flatten)]
    pub report: Report,
}

impl CheckStatus {
    pub fn new(state: CheckState, percent: u64, report: Report) -> Self {
        Self {
            state,
            percent,
            report,
        }
    }
}

/// The state of the background check. It is `unknown` while the leader that coordinates the check is unreachable.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CheckState {
    Running,
    Done,
    Unknown,
}

// The findings of a background check. They are stored, and erasure never purges them, so they must not quote events.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct Report {
    /// Aggregates replayed so far.
    pub aggregates: u64,
    /// Aggregates that no longer replay, or whose state differs.
    pub differing: u64,
    /// Examples of differences that the deployment did not declare.
    pub findings: Vec<String>,
    /// The changes by type and field, without examples.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub states: Vec<StateChanges>,
    /// The views that differ or could not be compared. They are rebuilt, unless the deployment keeps their rows.
    pub views: BTreeSet<String>,
}

impl Report {
    pub fn add(&mut self, other: &Self) {
        self.aggregates += other.aggregates;
        self.differing += other.differing;
        self.findings.extend_from_slice(&other.findings);
        self.findings.truncate(MAX_FINDINGS);
        for states in &other.states {
            states.clone().add_to(&mut self.states);
        }
    }

    /// Merges in a report that compared the same aggregates with a different earlier revision. Takes the larger of each
    /// count, so that no aggregate is counted twice.
    pub fn overlay(&mut self, other: &Self) {
        self.aggregates = self.aggregates.max(other.aggregates);
        if other.differing >= self.differing {
            (self.differing, self.states) = (other.differing, other.states.clone());
        }
        if other.findings.len() > self.findings.len() {
            self.findings.clone_from(&other.findings);
        }
    }
}
