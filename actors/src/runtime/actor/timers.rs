//! Tells whether a timer that is about to fire has been replaced or cancelled, or is early.
//!
//! The journal knows each aggregate's current timers. This holds the changes that it has not indexed yet.

use std::collections::VecDeque;

use super::message::Key;
use crate::format::effects::{Action, EffectId, StoredEffect};
use crate::runtime::shard_term::ShardTerm;

/// One aggregate's newest timer changes, oldest first.
#[derive(Default)]
pub(super) struct RecentTimers(VecDeque<TimerChange>);

struct TimerChange {
    /// The position number of its record's last event.
    position: u64,
    name: String,
    /// The sequence number and effect number of the new timer; `None` if it was cancelled.
    current: Option<(u64, u32)>,
}

impl RecentTimers {
    /// Notes the effects of a record that was appended.
    pub(super) fn note(
        &mut self,
        term: &ShardTerm,
        effects: Vec<StoredEffect>,
        first_sequence: u64,
        position: u64,
    ) {
        if !self.0.is_empty() {
            let indexed = term.services().journal.indexed_position(term.shard());
            self.0.retain(|change| change.position > indexed);
        }
        for (number, StoredEffect { event, action }) in (0..).zip(effects) {
            let (name, current) = match action {
                Action::Cancel(name) => (name, None),
                Action::Deliver(delivery) => match delivery.timer {
                    Some(timer) => (
                        timer.name,
                        Some((first_sequence + u64::from(event), number)),
                    ),
                    None => continue,
                },
            };
            self.0.push_back(TimerChange {
                position,
                name,
                current,
            });
        }
    }

    /// The position of the newest change that the journal may not have indexed yet; 0 if there is none.
    pub(super) fn newest_position(&self) -> u64 {
        self.0.back().map_or(0, |change| change.position)
    }

    /// Whether the effect `id` is the aggregate's timer of this name, given the one in the index.
    pub(super) fn is_current(
        &self,
        (name, id): &(String, EffectId),
        indexed: Option<(u64, u32)>,
    ) -> bool {
        let current = match self.0.iter().rfind(|change| change.name == *name) {
            Some(change) => change.current,
            None => indexed,
        };
        current == Some((id.sequence, id.number))
    }
}

/// Whether the timer that sent a command under this key is due later than now.
pub(super) fn is_early(term: &ShardTerm, key: &Key) -> bool {
    let cause = key.lasting.as_ref().and_then(|key| key.cause.as_ref());
    let due_us = cause.and_then(|cause| cause.timer_due_us);
    due_us.is_some_and(|due_us| term.services().clock.now().as_microsecond() < due_us)
}
