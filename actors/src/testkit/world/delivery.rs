//! Queues the effects and timers of a [`World`], and delivers them.

use jiff::Timestamp;

use super::instances::Delivered;
use super::{Pending, RejectedEffect, World, not_added};
use crate::api::effects::calls::Returned;
use crate::api::effects::guard::{Guard, States, Stop, applies_to};
use crate::api::names::StreamName;
use crate::format::effects::{Action, JsonCommand, starts_chain};
use crate::format::erasure::{ERASE_COMMAND, ERASED_CODE};

/// The default of `effects.max_depth`.
const MAX_DEPTH: u32 = 100;
/// Limits the queued effects, because a loop that fans out would exhaust memory long before reaching `MAX_DEPTH`.
const MAX_QUEUED: usize = 100_000;
/// Attempts after which a call counts as permanently failing.
const MAX_ATTEMPTS: u32 = 100;

impl World {
    #[track_caller]
    pub(super) fn run_until(&mut self, end: Timestamp) {
        loop {
            while let Some(pending) = self.queue.pop_front() {
                self.deliver(&pending);
            }
            let next = self.timers.first_entry();
            let Some(next) = next.filter(|next| next.key().0 <= end.as_microsecond()) else {
                break;
            };
            let ((due_us, _), timer) = next.remove_entry();
            self.now = (self.now).max(Timestamp::from_microsecond(due_us).unwrap_or(end));
            self.repeat(&timer);
            self.queue.push_back(timer);
        }
        self.now = end;
    }

    /// Sets a cron timer again before it fires, so that its own command can cancel or replace it.
    fn repeat(&mut self, fired: &Pending) {
        let mut next = Box::new(fired.delivery.clone());
        if let Some(due_us) = next.next_due_us(self.now.as_microsecond())
            && let Some(timer) = &mut next.timer
        {
            timer.due_us = due_us;
            self.schedule(&fired.source, vec![Action::Deliver(next)], Some(fired));
        }
    }

    /// Delivers an effect to its target, and then sends the reply command, if any, to the aggregate that produced it.
    #[track_caller]
    fn deliver(&mut self, pending: &Pending) {
        let (source, delivery) = (&pending.source, &pending.delivery);
        let (command, target) = (&delivery.command.name, &delivery.target);
        assert!(
            pending.depth <= MAX_DEPTH && self.queue.len() <= MAX_QUEUED,
            "the effects keep triggering each other, which looks like a loop: `{command}` from {source} to {target} is \
             effect {} in a row, and {} more are waiting",
            pending.depth,
            self.queue.len()
        );
        let reply = if delivery.call_name().is_some() {
            self.answer_call(pending)
        } else {
            let rejection = self.guard(pending);
            match rejection.or_else(|| self.command(target, &delivery.command, pending)) {
                None => delivery.reply(true).map(|reply| reply.filled("")),
                Some(code) => self.reject(pending, code),
            }
        };
        if let Some(reply) = reply {
            self.command(source, &reply, pending);
        }
    }

    /// Returns the reply to a rejection. If there is none, lists the effect as a node does.
    fn reject(&mut self, pending: &Pending, code: String) -> Option<JsonCommand> {
        let delivery = &pending.delivery;
        let reply = delivery.reply(false).map(|reply| reply.filled(&code));
        if delivery.lists_rejection(&code, self.erased.contains(&pending.source)) {
            self.rejected.push(RejectedEffect {
                source: pending.source.to_string(),
                command: delivery.command.name.clone(),
                rejection: code,
            });
        }
        reply
    }

    /// Runs a call's handler. Returns the command, if any, that reports the outcome to the calling aggregate.
    #[track_caller]
    fn answer_call(&mut self, pending: &Pending) -> Option<JsonCommand> {
        let delivery = &pending.delivery;
        let JsonCommand { name, body } = &delivery.command;
        let Some(handler) = self.calls.get_mut(name.as_str()) else {
            panic!("the world has no handler for the call `{name}`: add one with `.call(..)`")
        };
        let mut last_error = String::new();
        for _ in 0..MAX_ATTEMPTS {
            match handler(body.as_str()) {
                Returned::Done(output) => {
                    return Some(delivery.done.as_ref()?.filled_with(&output));
                }
                Returned::Rejected(code) => return self.reject(pending, code),
                Returned::Failed(error) | Returned::Deferred(error, _) => last_error = error,
                Returned::Unstorable(reason) => panic!("the call `{name}` is parked: {reason}"),
            }
        }
        panic!("the call `{name}` has failed {MAX_ATTEMPTS} times: {last_error}")
    }

    /// Runs the sending aggregate's guard. Returns the rejection code, if any.
    #[track_caller]
    fn guard(&self, pending: &Pending) -> Option<String> {
        let (source, delivery) = (&pending.source, &pending.delivery);
        let sender = self.types.get(source.aggregate_type());
        let sender = sender.filter(|_| applies_to(delivery))?;
        let mut states = States::new();
        loop {
            let guard = Guard {
                source,
                delivery,
                states: &states,
            };
            match sender.guard(&guard).err()?.0 {
                Stop::Read(stream) => {
                    let Some(instances) = self.types.get(stream.aggregate_type()) else {
                        not_added(stream.aggregate_type())
                    };
                    let state = instances.state_json(stream.id());
                    states.insert(stream, state);
                }
                Stop::Rejected(code) => return Some(code),
                Stop::Failed(reason) => panic!("the guard of {source} failed: {reason}"),
            }
        }
    }

    /// Executes a command, transaction or erasure that `cause` sends. Returns the rejection's code, if it is rejected.
    #[track_caller]
    fn command(
        &mut self,
        to: &StreamName,
        command: &JsonCommand,
        cause: &Pending,
    ) -> Option<String> {
        if let Some(name) = command.transaction() {
            return self.deliver_transaction(name, cause);
        }
        if command.name == ERASE_COMMAND {
            return self.deliver_erasure(to, cause);
        }
        if self.erased.contains(to) {
            return Some(ERASED_CODE.to_owned());
        }
        let Some(instances) = self.types.get_mut(to.aggregate_type()) else {
            not_added(to.aggregate_type())
        };
        match instances.deliver(
            to.id(),
            command,
            self.now,
            cause.occurred_at(),
            cause.metadata.clone(),
        ) {
            Delivered::Accepted(actions) => {
                self.schedule(to, actions, Some(cause));
                None
            }
            Delivered::Rejected { code } => Some(code),
        }
    }

    pub(super) fn schedule(
        &mut self,
        source: &StreamName,
        actions: Vec<Action>,
        cause: Option<&Pending>,
    ) {
        let fired_due_us = cause.and_then(|cause| Some(cause.delivery.timer.as_ref()?.due_us));
        for action in actions {
            let delivery = match action {
                Action::Deliver(delivery) => *delivery,
                Action::Cancel(name) => {
                    self.cancel(&(source.clone(), name));
                    continue;
                }
            };
            let mut pending = Pending {
                source: source.clone(),
                delivery,
                depth: cause.map_or(0, |cause| cause.depth) + 1,
                metadata: self.metadata_of(cause),
            };
            let Some(timer) = &pending.delivery.timer else {
                self.queue.push_back(pending);
                continue;
            };
            let name = (source.clone(), timer.name.clone());
            let current = self
                .timer_slots
                .get(&name)
                .and_then(|slot| self.timers.get_mut(slot));
            if let Some(current) = current
                && pending.delivery.cron().is_some()
                && pending.delivery.cron() == current.delivery.cron()
            {
                current.delivery.command = pending.delivery.command;
                current.metadata = pending.metadata;
                continue;
            }
            let slot = (timer.due_us, self.timers_set);
            if starts_chain(timer.due_us, self.now.as_microsecond(), fired_due_us) {
                pending.depth = 1;
            }
            self.cancel(&name);
            self.timers_set += 1;
            self.timer_slots.insert(name, slot);
            self.timers.insert(slot, pending);
        }
    }

    fn cancel(&mut self, name: &(StreamName, String)) {
        if let Some(slot) = self.timer_slots.remove(name) {
            self.timers.remove(&slot);
        }
    }
}
