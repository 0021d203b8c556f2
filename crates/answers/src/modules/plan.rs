//! A report of what a deployment changes, summed over all shard leaders.
//!
//! Leaders send each other these types, and a finished background check stores its `StateChanges`.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum number of field changes reported per aggregate type. Over the limit, added fields are omitted first.
const MAX_FIELDS: usize = 64;

/// What a deployment changes.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct DeploymentPlan {
    /// The types whose sampled states change.
    pub states: Vec<StateChanges>,
    /// The views that are built again. The background check may add others.
    pub views: Vec<PlannedRebuild>,
    /// Other modules that this deployment affects, or that it cannot be checked against.
    pub modules: Vec<AffectedModule>,
    /// The pending timers, schedules and effects that are affected by a changed command or call schema.
    pub pending: Vec<PendingCommands>,
}

/// How the states of one aggregate type differ when the active and the new code replay the same events.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct StateChanges {
    pub aggregate_type: String,
    /// Aggregates that were replayed.
    pub compared: u64,
    /// Aggregates whose state differs, now or after an earlier event.
    pub changed: u64,
    pub fields: Vec<StateFieldChange>,
}

/// One way in which a field of a state changes.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StateFieldChange {
    /// A JSON pointer, with `*` for any index of an array or key of a map.
    pub path: String,
    pub change: StateChangeKind,
    /// The number of aggregates whose state shows this change.
    pub aggregates: u64,
    /// An example of the change. It is included only in the response to a deployment request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub example: Option<StateChangeExample>,
}

/// How a field of a state changes. A field counts as `added` only if no former state is known to have it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum StateChangeKind {
    Removed,
    Retyped,
    Changed,
    Added,
}

/// A field of one aggregate under the active and the new code.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct StateChangeExample {
    pub aggregate_id: String,
    /// The event after which the states were compared.
    pub sequence_number: u64,
    /// The field's value under the active code, as JSON text that is shortened if it is long. Null if the field is
    /// absent.
    pub before: Option<String>,
    /// The field's value under the new code, in the same form as `before`.
    pub after: Option<String>,
}

/// A view that is built again.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PlannedRebuild {
    pub name: String,
    pub module: String,
    /// The number of stored events of the aggregate types that the view reads.
    pub events: u64,
    /// Whether `events` is an estimate.
    pub estimated: bool,
    /// The events that the former code cannot read, as `type/Event`. Once one is stored, the old rows stop updating
    /// until the rebuild ends.
    pub stops_at: Vec<String>,
}

/// A module that is not being deployed, but may be affected by the deployment.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AffectedModule {
    pub name: String,
    /// How it is affected.
    pub detail: String,
}

/// Counts the pending deliveries of one command or call.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PendingCommands {
    /// The aggregate type that receives the command. Null for a call or a transaction.
    pub aggregate_type: Option<String>,
    pub name: String,
    pub count: u64,
    /// The number of these pending commands or calls that have a field which the new schema lacks.
    pub losing: u64,
}

impl StateChanges {
    /// Adds these counts to the entry in `all` for the same aggregate type, creating the entry if needed.
    pub fn add_to(self, all: &mut Vec<Self>) {
        let known = all
            .iter()
            .position(|it| it.aggregate_type == self.aggregate_type);
        let at = known.unwrap_or_else(|| {
            all.push(Self {
                aggregate_type: self.aggregate_type.clone(),
                ..Self::default()
            });
            all.len() - 1
        });
        let sum = &mut all[at];
        sum.compared += self.compared;
        sum.changed += self.changed;
        sum.fields.extend(self.fields);
        sum.merge_fields();
    }

    /// Reclassifies an added field as changed if it is in `former`, the field paths that the old code is known to
    /// produce in some state.
    pub fn reclassify(&mut self, former: &BTreeSet<String>) {
        for field in &mut self.fields {
            if field.change == StateChangeKind::Added && former.contains(&field.path) {
                field.change = StateChangeKind::Changed;
            }
        }
        self.merge_fields();
    }

    pub fn only_adds(&self) -> bool {
        self.fields
            .iter()
            .all(|it| it.change == StateChangeKind::Added)
    }

    fn merge_fields(&mut self) {
        let changed = self.changed;
        self.fields
            .sort_by(|a, b| (a.change, &a.path).cmp(&(b.change, &b.path)));
        self.fields.dedup_by(|next, kept| {
            let is_same = next.change == kept.change && next.path == kept.path;
            if is_same {
                kept.aggregates = changed.min(kept.aggregates + next.aggregates);
            }
            is_same
        });
        self.fields.truncate(MAX_FIELDS);
    }
}

impl PendingCommands {
    /// Adds these counts to the entry in `all` for the same command, creating the entry if needed.
    pub fn add_to(self, all: &mut Vec<Self>) {
        let known = all
            .iter_mut()
            .find(|it| it.aggregate_type == self.aggregate_type && it.name == self.name);
        match known {
            Some(sum) => {
                sum.count += self.count;
                sum.losing += self.losing;
            }
            None => all.push(self),
        }
    }
}
