//! The stored form of a cron timer.
//!
//! One pending effect covers all occurrences. The stored form of an effect has no fields for a schedule, so
//! existing ones are reused. The schedule is stored in the `done` reply, which timers do not need. The
//! next due time is set by an `Update::Park` with a reserved reason. That time is stored rather than computed, so
//! replicas agree even if their time zone databases differ.
//!
//! Since data format 5, the `done` reply can also hold a marker. A marked timer inherits the due time of a pending
//! timer with the same name and schedule. An unmarked timer resets the due time, as in earlier releases.

use crate::format::effects::{
    self, Action, Delivery, EffectId, Fill, JsonCommand, PendingEffect, Reply, StoredEffect, Update,
};

/// Prefixes the next due time in an `Update::Park` reason. Stored: never change it.
const REPEATS_AT: &str = "\0repeats at ";

/// When a timer repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cron<'a> {
    /// Such as `0 3 * * *`.
    pub expression: &'a str,
    /// An IANA name.
    pub zone: &'a str,
}

impl Cron<'_> {
    pub(crate) fn stored(self) -> Reply {
        let command = JsonCommand {
            name: self.zone.to_owned(),
            body: self.expression.to_owned(),
        };
        Reply {
            command,
            fill: Fill::Nothing,
        }
    }
}

impl Delivery {
    /// Its schedule, if it is a cron timer.
    #[doc(hidden)]
    #[must_use]
    pub fn cron(&self) -> Option<Cron<'_>> {
        let stored = &self.timer.as_ref().and(self.done.as_ref())?.command;
        Some(Cron {
            expression: &stored.body,
            zone: &stored.name,
        })
    }

    /// Whether this cron timer keeps the due time of `pending`, the timer of the same name.
    #[doc(hidden)]
    #[must_use]
    pub fn continues(&self, pending: &Self) -> bool {
        self.is_continuing() && self.cron() == pending.cron()
    }

    fn is_continuing(&self) -> bool {
        self.timer.is_some()
            && self
                .done
                .as_ref()
                .is_some_and(|it| it.fill != Fill::Nothing)
    }

    /// The command's `occurred_at` (its real-world time). For a cron timer, that is the current occurrence's due time.
    #[doc(hidden)]
    #[must_use]
    pub fn business_time_us(&self) -> Option<i64> {
        let timer = self.cron().and(self.timer.as_ref());
        timer.map(|it| it.due_us).or(self.occurred_at_us)
    }

    /// The replies that the sender declared.
    #[doc(hidden)]
    pub fn replies(&self) -> impl Iterator<Item = &Reply> {
        self.reply(true).into_iter().chain(self.reply(false))
    }

    /// The reply to the sender for an accepted or a rejected command, depending on `is_accepted`. Timers have no replies.
    #[doc(hidden)]
    #[must_use]
    pub fn reply(&self, is_accepted: bool) -> Option<&Reply> {
        let reply = if is_accepted {
            &self.done
        } else {
            &self.rejected
        };
        (reply.as_ref()).filter(|it| self.timer.is_none() && !it.is_none())
    }
}

impl PendingEffect {
    /// The effect's [`delivery_key`](effects::delivery_key). Each occurrence of a cron timer has a different key, and
    /// therefore a different [`StepId`](effects::StepId). So has each resend.
    #[doc(hidden)]
    #[must_use]
    pub fn key(&self) -> String {
        let key = effects::delivery_key(&self.id, self.time_us);
        match self.delivery.cron().and(self.delivery.timer.as_ref()) {
            Some(timer) => format!("{key} {}", timer.due_us),
            None if self.resend > 0 => format!("{key} resend {}", self.resend),
            None => key,
        }
    }
}

/// The update that moves a cron timer on to a later occurrence, and unparks it.
#[must_use]
pub fn repeat(id: EffectId, due_us: i64) -> Update {
    Update::Park(id, format!("{REPEATS_AT}{due_us}"))
}

/// Extracts the due time that [`repeat`] encoded in the reason of an [`Update::Park`].
#[must_use]
pub fn repeats_at(reason: &str) -> Option<i64> {
    reason.strip_prefix(REPEATS_AT)?.parse().ok()
}

/// Marks the cron timers among these effects, so that each [keeps the due time](Delivery::continues) of a pending timer
/// with the same name and schedule.
pub fn mark_continuing(effects: &mut [StoredEffect]) {
    for effect in effects {
        if let Action::Deliver(delivery) = &mut effect.action
            && delivery.timer.is_some()
            && let Some(schedule) = &mut delivery.done
        {
            schedule.fill = Fill::Code(String::new());
        }
    }
}
