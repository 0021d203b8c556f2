//! Effects and timers that send a named transaction.

use jiff::Timestamp;
use serde::Serialize;

use super::{EffectError, Effects, Replies, due_us, target};
use crate::api::aggregate::Aggregate;
use crate::api::constraints::Constraints;
use crate::api::transaction::Transaction;
use crate::format::effects::cron::Cron;
use crate::format::effects::transactions::command_name;
use crate::format::effects::{Delivery, JsonCommand, Timer};
use crate::format::finite;
use crate::format::variant::{self, skipped};

impl<'a, A: Aggregate> Effects<'a, A> {
    /// Sends a transaction, which must be registered on the node. It has exactly one outcome. A rejection's code comes
    /// from the transaction or from one of its commands.
    ///
    /// It keeps its order relative to the commands that this aggregate sends to the transaction's first participant.
    /// No [guard](Aggregate::guard) checks it.
    pub fn transact<T: Transaction + Serialize>(&mut self, transaction: T) -> Replies<'_, 'a, A> {
        let delivery = self.transaction_delivery(&transaction);
        self.deliver(delivery)
    }

    /// Like [`timer`](Self::timer), but sends a transaction. If the cluster has several shards, the transaction's
    /// participants must be in this aggregate's partition.
    pub fn timer_transaction<T: Transaction + Serialize>(
        &mut self,
        name: &str,
        at: Timestamp,
        transaction: T,
    ) {
        let timer = self.timer_name(name).and_then(|name| {
            let due_us = due_us(at);
            Ok(Delivery {
                timer: Some(Timer { name, due_us }),
                ..self.transaction_delivery(&transaction)?
            })
        });
        self.deliver(timer);
    }

    /// Like [`cron`](Self::cron), but sends a transaction. Its participants are restricted as in
    /// [`timer_transaction`](Self::timer_transaction).
    pub fn cron_transaction<T: Transaction + Serialize>(
        &mut self,
        name: &str,
        expression: &str,
        zone: &str,
        transaction: T,
    ) {
        let timer = self.timer_name(name).and_then(|name| {
            let delivery = self.transaction_delivery(&transaction)?;
            Cron { expression, zone }.timer(name, self.now, delivery)
        });
        self.deliver(timer);
    }

    /// Builds the delivery of a transaction. Its target is a placeholder, which the actor later replaces with the
    /// aggregate that stores the idempotency key.
    fn transaction_delivery<T: Transaction + Serialize>(
        &self,
        transaction: &T,
    ) -> Result<Delivery, EffectError> {
        let checked = Constraints::of::<T>().check(transaction);
        checked.map_err(|violation| EffectError::Transaction {
            name: T::NAME.to_owned(),
            reason: format!("the body {violation}"),
        })?;
        let source = target(A::TYPE, self.aggregate_id)?;
        Ok(Delivery::new(source, json_transaction(transaction)?))
    }
}

/// Serializes a transaction for storage, and checks that it reads back whole.
pub(crate) fn json_transaction<T: Transaction + Serialize>(
    transaction: &T,
) -> Result<JsonCommand, EffectError> {
    let unreadable = |reason: String| EffectError::Transaction {
        name: T::NAME.to_owned(),
        reason: format!("the body cannot be written as JSON and read back: {reason}"),
    };
    finite::check(transaction).map_err(|it| unreadable(it.to_string()))?;
    let body = serde_json::to_string(transaction).map_err(|it| unreadable(it.to_string()))?;
    let copy = variant::exact::parse_object(body.as_bytes()).map_err(|it| unreadable(it.detail))?;
    skipped::check_copy(transaction, &copy).map_err(|it| unreadable(it.to_string()))?;
    Ok(JsonCommand {
        name: command_name(T::NAME),
        body,
    })
}
