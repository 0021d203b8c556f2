//! What a shard's leader reports after testing new module code before its deployment.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_answers::modules::plan::{PendingCommands, StateChanges};
use phalanx_answers::modules::{Reason, ReasonCode};
use serde::{Deserialize, Serialize};

use super::presentation::Exposures;
use super::unique::{SampledValues, VanishedValues};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Findings {
    pub(crate) sampled: u64,
    pub(crate) reasons: Vec<Reason>,
    pub(crate) warnings: Vec<String>,
    /// The views for which the new code produces different rows than the active code.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) views: BTreeSet<String>,
    /// Release 0.6.0 omits this if it has not tried the code.
    #[serde(default)]
    pub(crate) survey: Box<Survey>,
}

/// One shard's detailed findings. The deploying node merges the findings of all shards, and then decides whether to
/// accept the deployment.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Survey {
    pub(crate) states: Vec<StateChanges>,
    /// The field paths found in each type's states under the active version.
    pub(crate) former: BTreeMap<String, BTreeSet<String>>,
    /// The types whose states change even though the deployment does not declare a change.
    pub(crate) undeclared: BTreeSet<String>,
    /// The number of stored events of each aggregate type.
    pub(crate) events: BTreeMap<String, EventCount>,
    pub(crate) pending: Vec<PendingCommands>,
    pub(crate) unique: SampledValues,
    pub(crate) vanished: VanishedValues,
    /// The fields that readers newly see, and that the active version's states lack.
    pub(crate) exposures: Exposures,
    /// The fields that readers newly see, and that the active version hides.
    #[serde(skip_serializing_if = "Exposures::is_empty")]
    pub(crate) revealed: Exposures,
    /// Reasons to refuse the deployment, keyed by what they are about, so that each is reported once.
    pub(crate) refusals: BTreeMap<String, Reason>,
    /// Like `refusals`, but `--accept-loss` makes them warnings.
    pub(crate) losses: BTreeMap<String, Reason>,
    /// Warnings, keyed by what they are about, so that each is reported once.
    pub(crate) warnings: BTreeMap<String, String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct EventCount {
    pub(crate) events: u64,
    pub(crate) is_estimate: bool,
}

impl Survey {
    pub(crate) fn add(&mut self, other: Self) {
        for states in other.states {
            states.add_to(&mut self.states);
        }
        for (kind, paths) in other.former {
            self.former.entry(kind).or_default().extend(paths);
        }
        for (kind, count) in other.events {
            let sum = self.events.entry(kind).or_default();
            sum.events += count.events;
            sum.is_estimate |= count.is_estimate;
        }
        for pending in other.pending {
            pending.add_to(&mut self.pending);
        }
        self.unique.add(other.unique);
        self.vanished.add(other.vanished);
        self.exposures.add(other.exposures);
        self.revealed.add(other.revealed);
        self.undeclared.extend(other.undeclared);
        self.refusals.extend(other.refusals);
        self.losses.extend(other.losses);
        self.warnings.extend(other.warnings);
    }

    pub(super) fn record_loss(&mut self, subject: String, loss: Reason) {
        self.losses.entry(subject).or_insert(loss);
    }
}

/// Builds the reason for refusing a deployment that changes aggregate states without declaring the change. The text
/// names one affected aggregate. The old and new field values appear only in the deployment plan.
pub(crate) fn undeclared_change(states: &StateChanges) -> Reason {
    let kind = &states.aggregate_type;
    let example = states.fields.first().and_then(|field| {
        let id = &field.example.as_ref()?.aggregate_id;
        Some(match field.path.as_str() {
            "" => format!(", as for {kind}/{id}"),
            path => format!(", as in `{path}` of {kind}/{id}"),
        })
    });
    ReasonCode::ReplayDiverged.because(format!(
        "stored events replay to different states{}; if that is intended, repeat this with `--refold` (`?refold=true`), or \
         raise `stateVersion`",
        example.unwrap_or_default()
    ))
}
