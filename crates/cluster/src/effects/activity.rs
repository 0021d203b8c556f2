//! Describes the outcomes of effects for `phalanx dev`.

use phalanx_actors::format::effects::PendingEffect;
use phalanx_actors::format::lasting::Outcome;
use phalanx_actors::names::StreamName;
use phalanx_base::telemetry::activity::{self, Activity};

use super::undeliverable::Undeliverable;

/// Reports an effect's outcome. A rejection is a failure unless the source has asked to be told of it.
pub(super) fn delivered(effect: &PendingEffect, outcome: &Outcome, is_repeated: bool) {
    // Such as the timer of a scheduled command, which only sets off the command's effect.
    let is_internal = effect.id.source.is_hidden() && effect.delivery.target.is_hidden();
    if is_internal && outcome.refusal.is_none() {
        return;
    }
    activity::report(|| {
        let mut text = match outcome.refusal {
            None if effect.delivery.call_name().is_some() => "done".to_owned(),
            None if effect.delivery.command.transaction().is_some() => "done".to_owned(),
            _ => decision(outcome),
        };
        if is_repeated {
            text += " (repeated)";
        }
        let is_failure = outcome.refusal.is_some() && effect.delivery.rejected.is_none();
        describe(effect, text, is_failure)
    });
}

/// Reports what an effect's source has made of the reply.
pub(super) fn replied(source: &StreamName, command: &str, outcome: &Outcome) {
    if !source.is_hidden() {
        activity::report(|| Activity {
            kind: "reply",
            subject: source.to_string(),
            action: command.to_owned(),
            outcome: decision(outcome),
            is_failure: outcome.refusal.is_some(),
        });
    }
}

pub(super) fn parked(effect: &PendingEffect, failure: &Undeliverable) {
    match failure {
        Undeliverable::UnderRevision(_, inner) | Undeliverable::Withheld(inner) => {
            parked(effect, inner);
        }
        _ => activity::report(|| describe(effect, format!("parked: {failure}"), true)),
    }
}

fn decision(outcome: &Outcome) -> String {
    match &outcome.refusal {
        Some(refusal) => format!("rejected: {}", refusal.code()),
        None => activity::events(&outcome.events),
    }
}

fn describe(effect: &PendingEffect, outcome: String, is_failure: bool) -> Activity {
    let (source, delivery) = (&effect.id.source, &effect.delivery);
    let subject = match delivery.target.is_hidden() {
        true => source,
        false => &delivery.target,
    };
    Activity {
        kind: match (&delivery.timer, delivery.call_name()) {
            (Some(_), _) => "timer",
            (None, Some(_)) => "call",
            (None, None) => "effect",
        },
        subject: subject.to_string(),
        action: delivery.command.name.clone(),
        outcome: match subject == source || source.is_hidden() {
            true => outcome,
            false => format!("{outcome} (from {source})"),
        },
        is_failure,
    }
}
