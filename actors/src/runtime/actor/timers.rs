//! Tells whether a timer that is about to fire is early, and whether a record changes timers.
//!
//! Only the journal's index knows an aggregate's current timers, so a timer's command waits until the index is
//! up to date.

use super::message::Key;
use crate::format::effects::{Action, StoredEffect};
use crate::runtime::shard_term::ShardTerm;

pub(super) fn changes_timers(effects: &[StoredEffect]) -> bool {
    effects.iter().any(|effect| match &effect.action {
        Action::Cancel(_) => true,
        Action::Deliver(delivery) => delivery.timer.is_some(),
    })
}

/// Whether the command comes from a timer that is not yet due.
pub(super) fn is_early(term: &ShardTerm, key: &Key) -> bool {
    let cause = key.lasting.as_ref().and_then(|key| key.cause.as_ref());
    let due_us = cause.and_then(|cause| cause.timer_due_us);
    due_us.is_some_and(|due_us| term.services().clock.now().as_microsecond() < due_us)
}
