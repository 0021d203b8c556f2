//! Renders what a deployment changes as lines of text.

use phalanx_actors::format::effects::transactions;
use phalanx_answers::modules::plan::{DeploymentPlan, StateChangeKind, StateChanges};

use crate::cli::output::printable;

pub(super) fn lines(plan: &DeploymentPlan) -> Vec<String> {
    let mut lines = Vec::from_iter(plan.states.iter().flat_map(state_lines));
    for view in &plan.views {
        let about = if view.estimated { "about " } else { "" };
        let plural = if view.events == 1 { "" } else { "s" };
        lines.push(format!(
            "view {}: rebuilt over {about}{} event{plural}",
            view.name, view.events
        ));
        if !view.stops_at.is_empty() {
            lines.push(format!(
                "  during the rebuild, the view stops updating as soon as an event of type {} is stored",
                view.stops_at.join(" or ")
            ));
        }
    }
    lines.extend(
        plan.modules
            .iter()
            .map(|it| format!("module {}: {}", it.name, it.detail)),
    );
    for pending in &plan.pending {
        let subject = match &pending.aggregate_type {
            Some(kind) => format!("command {kind}/{}", pending.name),
            None => match transactions::name_in(&pending.name) {
                Some(name) => format!("transaction {name}"),
                None => format!("call {}", pending.name),
            },
        };
        lines.push(format!(
            "{subject}: {} pending, of which {} would lose a field under the new schema",
            pending.count, pending.losing
        ));
    }
    lines.iter().map(|it| printable(it)).collect()
}

/// Describes the state changes. The caller must escape control characters.
pub(super) fn state_lines(states: &StateChanges) -> Vec<String> {
    let kind = &states.aggregate_type;
    let mut lines = vec![format!(
        "states of {kind}: {} of {} differ",
        states.changed, states.compared
    )];
    for field in &states.fields {
        let change = match field.change {
            StateChangeKind::Removed => "is removed",
            StateChangeKind::Retyped => "changes its type",
            StateChangeKind::Added => "is added",
            StateChangeKind::Changed => "changes",
        };
        let example = field.example.as_ref().map(|it| {
            let [before, after] =
                [&it.before, &it.after].map(|value| value.as_deref().unwrap_or("absent"));
            format!(
                ", such as {kind}/{} after event {}: {before} -> {after}",
                it.aggregate_id, it.sequence_number
            )
        });
        let path = if field.path.is_empty() {
            "the whole state"
        } else {
            field.path.as_str()
        };
        lines.push(format!(
            "  {path} {change} in {}{}",
            field.aggregates,
            example.unwrap_or_default()
        ));
    }
    lines
}
