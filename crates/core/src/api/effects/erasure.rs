//! Effects that erase an aggregate, and effects that an erasure triggers.

use jiff::Timestamp;

use super::{EffectError, Effects, Replies, due_us, target};
use crate::api::aggregate::{Aggregate, Context};
use crate::format::effects::{Action, Delivery, JsonCommand, StoredEffect, Timer};
use crate::format::erasure::{ERASE_COMMAND, ERASE_TIMER};

impl<'a, A: Aggregate> Effects<'a, A> {
    /// Erases the aggregate of type `T` with this id, if its [`erase`](Aggregate::erase) allows that.
    ///
    /// The effect succeeds if the aggregate is erased, even by an earlier request. Otherwise it is rejected as
    /// `erasure-refused` or `aggregate-not-found`, and not retried.
    pub fn erase<T: Aggregate>(&mut self, id: &str) -> Replies<'_, 'a, A> {
        self.deliver(erasure(T::TYPE, id))
    }

    /// Schedules this aggregate's erasure for `at`, replacing any erasure that was scheduled before.
    ///
    /// If [`erase`](Aggregate::erase) refuses at that time, the aggregate stays. The node logs a warning, and
    /// counts the refusal in `phalanx_erasures_refused_total`.
    pub fn erase_at(&mut self, at: Timestamp) {
        let timer = Some(Timer {
            name: ERASE_TIMER.to_owned(),
            due_us: due_us(at),
        });
        let delivery = erasure(A::TYPE, self.aggregate_id);
        self.deliver(delivery.map(|delivery| Delivery { timer, ..delivery }));
    }

    /// Cancels an [`erase_at`](Self::erase_at), if one is pending.
    pub fn cancel_erasure(&mut self) {
        self.push(Ok(Action::Cancel(ERASE_TIMER.to_owned())));
    }

    /// Runs [`Aggregate::erase`]; `Err` is its refusal.
    #[doc(hidden)]
    pub fn of_erasure(state: &A::State, context: &Context<'a>) -> Result<Self, &'static str> {
        let mut effects = Self::new(context);
        A::erase(state, &mut effects)?;
        if effects.list.iter().any(is_timer) {
            effects.fail(EffectError::TimerAfterErasure);
        }
        Ok(effects)
    }
}

fn erasure(target_type: &'static str, id: &str) -> Result<Delivery, EffectError> {
    let command = JsonCommand {
        name: ERASE_COMMAND.to_owned(),
        body: "{}".to_owned(),
    };
    Ok(Delivery::new(target(target_type, id)?, command))
}

fn is_timer(effect: &StoredEffect) -> bool {
    matches!(&effect.action, Action::Deliver(delivery) if delivery.timer.is_some())
}
