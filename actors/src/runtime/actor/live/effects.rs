//! Checks the effects that a decision has declared, before they are stored.

use crate::api::effects::EffectError;
use crate::api::names::StreamName;
use crate::api::request::{Failure, FailureKind};
use crate::format::calls;
use crate::format::effects::{Action, Delivery, StoredEffect, cron, rejections};
use crate::format::variant::brief;
use crate::hidden::SCHEDULE_TYPE;
use crate::modules::contracts::Contracts;
use crate::modules::{Code, check_targets};
use crate::runtime::shard_term::ShardTerm;
use crate::runtime::types::decider::{Decider, Declared};

/// Validates the effects that the aggregate's code has declared, and returns them ready to be stored.
/// `known_valid` is the decision's `checked_effects`.
pub(super) fn checked_effects(
    rules: &dyn Decider,
    term: &ShardTerm,
    source: &StreamName,
    effects: Declared,
    known_valid: &[usize],
    limit: usize,
) -> Result<Vec<StoredEffect>, Failure> {
    let types = rules.is_module().then(|| term.services().types()).flatten();
    let effects = match effects {
        effects if let Some(types) = &types => {
            // If the module failed while declaring its effects, that is already logged. Log only the failures of
            // the checks below.
            let has_returned = effects.is_ok();
            let maker = rules.module_code().map(|code| (code, &**types.contracts()));
            let list = effects.and_then(|list| deliverable(term, maker, list, limit));
            // A deployment may have replaced the target's code since the decision.
            let checked = check_targets(types, rules.module_code(), source, list, |index, kind| {
                known_valid.contains(&index)
                    && (types.dyn_type(kind))
                        .is_some_and(|it| it.rules.revision() == rules.revision())
            });
            if has_returned && let Err(failure) = &checked {
                rules.log_refusal(failure);
            }
            Ok(checked?)
        }
        // Skip `deliverable` for scheduled commands: the node that accepted the schedule knew the target's
        // type, but this node may not know it yet.
        Ok(list) if source.aggregate_type() != SCHEDULE_TYPE => {
            deliverable(term, None, list, limit)
        }
        effects => effects,
    };
    let mut effects = effects.map_err(|(index, error)| {
        let detail = format!("nothing was stored: an effect is invalid: {error}");
        Failure::new(FailureKind::Internal, detail).at(format!("/events/{index}"))
    })?;
    if !effects.is_empty() {
        let layout = term.services().layout();
        if layout.has_boundaries() {
            calls::place(&mut effects, source, layout);
        }
        cron::mark_continuing(&mut effects);
        if term.services().journal.accepted_format() < rejections::FORMAT {
            rejections::unmark(&mut effects);
        }
    }
    Ok(effects)
}

/// Checks that there are at most `limit` effects and that their target types and calls are registered, and
/// picks the target of each effect that runs a transaction. An error has the index of the effect's event.
/// `maker` is the module that has declared them, with the exports that it can import.
fn deliverable(
    term: &ShardTerm,
    maker: Option<(&Code, &Contracts)>,
    mut effects: Vec<StoredEffect>,
    limit: usize,
) -> Result<Vec<StoredEffect>, (u32, EffectError)> {
    let services = term.services();
    let count = effects.len();
    if let Some(first_beyond) = effects.get(limit) {
        return Err((first_beyond.event, EffectError::TooMany { count, limit }));
    }
    for StoredEffect { event, action } in &mut effects {
        let Action::Deliver(delivery) = action else {
            continue;
        };
        if let Some((code, contracts)) = maker {
            let (kind, command) = (delivery.target.aggregate_type(), &delivery.command);
            let checked = code.check_sent(contracts, kind, command);
            checked.map_err(|error| (*event, EffectError::Module(error.to_string())))?;
            if code.sends_by_contract(contracts, kind, command) {
                // If the owner is absent or refuses the body, the sender stays the home, and the delivery fails.
                if let Err(error @ EffectError::Unavailable(_)) = choose_home(term, delivery) {
                    return Err((*event, error));
                }
                continue;
            }
        }
        choose_home(term, delivery).map_err(|error| (*event, error))?;
        if let Some(name) = delivery.call_name()
            && services.types().is_some_and(|t| t.call(name).is_none())
        {
            return Err((*event, EffectError::UnknownCall(name.to_owned())));
        }
        let kind = delivery.target.aggregate_type();
        if services.types().is_some_and(|t| t.dyn_type(kind).is_none()) {
            return Err((*event, EffectError::UnknownTarget(kind.to_owned())));
        }
    }
    Ok(effects)
}

/// If the effect runs a transaction, changes its target from the sending aggregate to the aggregate that will
/// store the transaction's idempotency key. A timer keeps the sender as its target, so that the sender's actor
/// handles both the firing and any cancellation, in order.
fn choose_home(term: &ShardTerm, delivery: &mut Delivery) -> Result<(), EffectError> {
    if let Some(name) = delivery.command.transaction()
        && let Some(types) = term.services().types()
    {
        let owner = delivery.timer.is_some().then_some(&delivery.target);
        let home = types.transaction_home(
            name,
            &delivery.command.body,
            owner,
            term.services().layout(),
        );
        let home = home.map_err(|invalid| explain(name, invalid.into_failure()))?;
        delivery.target = home;
    }
    Ok(())
}

fn explain(transaction: &str, failure: Failure) -> EffectError {
    let place = match (failure.kind, failure.pointer.as_deref()) {
        (FailureKind::Overloaded | FailureKind::NotReady, _) => {
            return EffectError::Unavailable(failure.detail);
        }
        (FailureKind::MalformedBody, Some(pointer)) if !pointer.is_empty() => {
            format!("at {pointer}: ")
        }
        _ => String::new(),
    };
    EffectError::Transaction {
        name: brief(transaction.to_owned()),
        reason: format!("{place}{}", failure.detail),
    }
}
