//! A standing order: a timer that starts a transfer at a fixed interval.
//!
//! Payment n is the transfer `<id>.<n>`, due n intervals after the start. Payments delayed by an outage are all made,
//! in order. A payment whose transfer id is taken is recorded as failed, and the next one is made as usual. A started
//! transfer records its own outcome.

use jiff::{SignedDuration, Timestamp};
use phalanx_actors::effects::Effects;
use phalanx_actors::names::is_valid_id;
use phalanx_actors::{Aggregate, Context, Justification};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Transfer, TransferCommand};

#[cfg(test)]
mod tests;

/// The longest interval between payments: ten years.
const MAX_EVERY_S: i64 = 315_360_000;
/// Leaves room in an id for a dot and the payment's number.
const MAX_ID_BYTES: usize = 180;
const TIMER: &str = "payment";

/// A standing order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StandingOrder;

/// The state of a standing order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct StandingOrderState {
    /// The paying account.
    pub from: String,
    /// The receiving account.
    pub to: String,
    /// The amount of each payment in cents.
    pub amount_cents: i64,
    /// Seconds between two payments.
    pub every_s: i64,
    /// Number of payments started.
    pub payments: i64,
    /// Whether the standing order is active.
    pub status: StandingOrderStatus,
    /// Number of payments whose transfer could not be started. They are not among `payments`.
    #[serde(default)]
    pub failed_payments: i64,
    /// The rejection code of the last payment whose transfer could not be started.
    pub last_failure: Option<String>,
}

/// Whether a standing order is active.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StandingOrderStatus {
    /// Makes payments.
    Active,
    /// Makes no payments; also the status before the standing order is started.
    #[default]
    Stopped,
}

/// The commands of a standing order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub enum StandingOrderCommand {
    /// Pays an amount at a fixed interval, the first time one interval from now.
    StartStandingOrder {
        /// The id of the paying account.
        from: String,
        /// The id of the receiving account.
        to: String,
        /// The amount of each payment in cents, above 0.
        amount_cents: i64,
        /// Seconds between two payments, from 1 to ten years.
        every_s: i64,
    },
    /// Stops further payments.
    StopStandingOrder {},
    /// Sent by the timer when a payment is due.
    #[schemars(skip)]
    Pay {
        /// When this payment was due.
        due: Timestamp,
    },
    /// Reply: the transfer of a payment was not started.
    #[schemars(skip)]
    FailPayment {
        /// The payment's number.
        number: i64,
        /// The rejection's code.
        reason: String,
    },
}

/// What happened to a standing order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub enum StandingOrderEvent {
    /// The standing order was set up.
    StandingOrderStarted {
        /// The paying account.
        from: String,
        /// The receiving account.
        to: String,
        /// The amount of each payment in cents.
        amount_cents: i64,
        /// Seconds between two payments.
        every_s: i64,
    },
    /// A payment became due, and its transfer was requested.
    PaymentStarted {
        /// The payment's number, from 1.
        number: i64,
        /// The payment's due time.
        due: Timestamp,
    },
    /// The standing order was stopped.
    StandingOrderStopped {},
    /// The transfer of a payment could not be started, so no money has moved.
    PaymentFailed {
        /// The payment's number.
        number: i64,
        /// The rejection's code.
        reason: String,
    },
}

/// Why a standing order rejects a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum StandingOrderRejection {
    /// A standing order with this id was already started.
    #[error("the standing order has been started before")]
    StandingOrderAlreadyStarted,
    /// The standing order was never started, or is stopped.
    #[error("the standing order is not active")]
    StandingOrderNotActive,
    /// The amount is zero or negative.
    #[error("the amount must be above zero")]
    AmountNotPositive,
    /// The interval is under a second or over ten years.
    #[error("every_s must be 1 to {MAX_EVERY_S}")]
    IntervalOutOfRange,
    /// `from` or `to` cannot be the id of an account.
    #[error(
        "`from` and `to` must be ids: 1 to 200 characters out of A-Z a-z 0-9 . _ ~ : @ + | = -"
    )]
    InvalidAccountId,
    /// The ids of its transfers would be too long.
    #[error("the id of a standing order has at most {MAX_ID_BYTES} characters")]
    IdTooLong,
}

impl Aggregate for StandingOrder {
    const TYPE: &'static str = "standing_order";
    const DESCRIPTION: &'static str = "A standing order: the same transfer at a fixed interval.";
    const STATE_SCHEMA_VERSION: u16 = 2;

    type State = StandingOrderState;
    type Command = StandingOrderCommand;
    type Event = StandingOrderEvent;
    type Rejection = StandingOrderRejection;

    fn decide(
        state: &StandingOrderState,
        command: StandingOrderCommand,
        context: &Context<'_>,
    ) -> Result<Vec<StandingOrderEvent>, StandingOrderRejection> {
        Ok(vec![match command {
            StandingOrderCommand::StartStandingOrder {
                from,
                to,
                amount_cents,
                every_s,
            } => {
                if context.sequence_number > 0 {
                    return Err(StandingOrderRejection::StandingOrderAlreadyStarted);
                } else if amount_cents <= 0 {
                    return Err(StandingOrderRejection::AmountNotPositive);
                } else if !(1..=MAX_EVERY_S).contains(&every_s) {
                    return Err(StandingOrderRejection::IntervalOutOfRange);
                } else if !is_valid_id(&from) || !is_valid_id(&to) {
                    return Err(StandingOrderRejection::InvalidAccountId);
                } else if context.aggregate_id.len() > MAX_ID_BYTES {
                    return Err(StandingOrderRejection::IdTooLong);
                }
                StandingOrderEvent::StandingOrderStarted {
                    from,
                    to,
                    amount_cents,
                    every_s,
                }
            }
            // The reply may come after the order was stopped.
            StandingOrderCommand::FailPayment { number, reason } => {
                StandingOrderEvent::PaymentFailed { number, reason }
            }
            _ if state.status != StandingOrderStatus::Active => {
                return Err(StandingOrderRejection::StandingOrderNotActive);
            }
            StandingOrderCommand::StopStandingOrder {} => {
                StandingOrderEvent::StandingOrderStopped {}
            }
            StandingOrderCommand::Pay { due } => StandingOrderEvent::PaymentStarted {
                number: state.payments + state.failed_payments + 1,
                due,
            },
        }])
    }

    fn evolve(state: &mut StandingOrderState, event: &StandingOrderEvent) {
        match event {
            StandingOrderEvent::StandingOrderStarted {
                from,
                to,
                amount_cents,
                every_s,
            } => {
                state.from.clone_from(from);
                state.to.clone_from(to);
                (state.amount_cents, state.every_s) = (*amount_cents, *every_s);
                state.status = StandingOrderStatus::Active;
            }
            StandingOrderEvent::PaymentStarted { number, .. } => {
                state.payments = number.saturating_sub(state.failed_payments);
            }
            StandingOrderEvent::PaymentFailed { reason, .. } => {
                state.payments = state.payments.saturating_sub(1);
                state.failed_payments += 1;
                state.last_failure = Some(reason.clone());
            }
            StandingOrderEvent::StandingOrderStopped {} => {
                state.status = StandingOrderStatus::Stopped
            }
        }
    }

    fn effects(
        state: &StandingOrderState,
        event: &StandingOrderEvent,
        effects: &mut Effects<'_, Self>,
    ) {
        let since = match event {
            StandingOrderEvent::StandingOrderStarted { .. } => effects.now(),
            StandingOrderEvent::PaymentStarted { number, due } => {
                let transfer = TransferCommand::StartTransfer {
                    from: state.from.clone(),
                    to: state.to.clone(),
                    amount_cents: state.amount_cents,
                };
                let id = format!("{}.{number}", effects.aggregate_id());
                let failed = StandingOrderCommand::FailPayment {
                    number: *number,
                    reason: String::new(),
                };
                effects
                    .send::<Transfer>(&id, transfer)
                    .rejected_with(failed, "reason");
                // Count from the due time, so that delays do not accumulate.
                *due
            }
            StandingOrderEvent::StandingOrderStopped {} => return effects.cancel(TIMER),
            StandingOrderEvent::PaymentFailed { .. } => return,
        };
        if let Ok(due) = since.checked_add(SignedDuration::from_secs(state.every_s)) {
            effects.timer(TIMER, due, StandingOrderCommand::Pay { due });
        }
    }

    fn justifications() -> Vec<Justification> {
        vec![super::OPERATOR]
    }

    fn views() -> Vec<&'static str> {
        vec!["standing_orders"]
    }
}
