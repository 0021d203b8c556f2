//! A transfer between two accounts: a saga that withdraws, deposits, and refunds if the deposit is rejected.
//!
//! ```text
//! started --> debited --> completed
//!    |           '--> refunding --> refunded
//!    '--> failed          '--> escalated
//! ```
//!
//! Invariants: the amount is in one of the accounts, or the transfer is `debited`, `refunding` or `escalated`.
//! It is never paid into an account of another currency.

use phalanx_actors::effects::{Effects, Guard, GuardError};
use phalanx_actors::names::is_valid_id;
use phalanx_actors::{Aggregate, Context, Justification};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::account::AccountStatus;
use super::{Account, AccountCommand};

#[cfg(test)]
mod tests;

/// A transfer between two accounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transfer;

/// The state of a transfer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TransferState {
    /// The paying account.
    pub from: String,
    /// The receiving account.
    pub to: String,
    /// The amount in cents.
    pub amount_cents: i64,
    /// The transfer's status.
    pub status: TransferStatus,
    /// The code of the last rejection by an account, or `currency-mismatch`, if there was one.
    pub reason: Option<String>,
}

/// The status of a transfer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TransferStatus {
    /// The withdrawal is pending.
    #[default]
    Started,
    /// The money is withdrawn, and the deposit is pending.
    Debited,
    /// The money was deposited.
    Completed,
    /// The withdrawal was rejected; no money has moved.
    Failed,
    /// The deposit was rejected, and the refund is pending.
    Refunding,
    /// The money was refunded.
    Refunded,
    /// The refund was rejected too; an operator must resolve it.
    Escalated,
}

/// The commands of a transfer. Those without a schema are sent only by its own effects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub enum TransferCommand {
    /// Moves money from one account to another.
    StartTransfer {
        /// The id of the paying account.
        from: String,
        /// The id of the receiving account.
        to: String,
        /// The amount in cents, above 0.
        amount_cents: i64,
    },
    /// An account has accepted the current step.
    #[schemars(skip)]
    ConfirmStep {},
    /// An account has rejected the current step.
    #[schemars(skip)]
    FailStep {
        /// The rejection's code.
        reason: String,
    },
}

/// What happened to a transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub enum TransferEvent {
    /// The transfer was requested.
    TransferStarted {
        /// The paying account.
        from: String,
        /// The receiving account.
        to: String,
        /// The amount in cents.
        amount_cents: i64,
    },
    /// The money was withdrawn.
    TransferDebited {},
    /// The money was deposited.
    TransferCompleted {},
    /// The withdrawal was rejected.
    TransferFailed {
        /// The rejection's code.
        reason: String,
    },
    /// The deposit was rejected.
    RefundStarted {
        /// The rejection's code.
        reason: String,
    },
    /// The money was refunded.
    TransferRefunded {},
    /// The refund was rejected.
    TransferEscalated {
        /// The rejection's code.
        reason: String,
    },
}

/// Why a transfer rejects a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum TransferRejection {
    /// A transfer with this id was already started.
    #[error("the transfer has been started before")]
    TransferAlreadyStarted,
    /// The amount is zero or negative.
    #[error("the amount must be above zero")]
    AmountNotPositive,
    /// `from` or `to` cannot be the id of an account.
    #[error(
        "`from` and `to` must be ids: 1 to 200 characters out of A-Z a-z 0-9 . _ ~ : @ + | = -"
    )]
    InvalidAccountId,
}

impl Aggregate for Transfer {
    const TYPE: &'static str = "transfer";
    const DESCRIPTION: &'static str = "A transfer between two accounts: it withdraws, deposits, and refunds if the deposit fails.";

    type State = TransferState;
    type Command = TransferCommand;
    type Event = TransferEvent;
    type Rejection = TransferRejection;

    fn decide(
        state: &TransferState,
        command: TransferCommand,
        context: &Context<'_>,
    ) -> Result<Vec<TransferEvent>, TransferRejection> {
        use TransferCommand::{ConfirmStep, FailStep, StartTransfer};
        use TransferStatus::{Debited, Refunding, Started};
        Ok(vec![match (command, state.status) {
            (StartTransfer { .. }, _) if context.sequence_number > 0 => {
                return Err(TransferRejection::TransferAlreadyStarted);
            }
            (StartTransfer { amount_cents, .. }, _) if amount_cents <= 0 => {
                return Err(TransferRejection::AmountNotPositive);
            }
            (StartTransfer { from, to, .. }, _) if !is_valid_id(&from) || !is_valid_id(&to) => {
                return Err(TransferRejection::InvalidAccountId);
            }
            (
                StartTransfer {
                    from,
                    to,
                    amount_cents,
                },
                _,
            ) => TransferEvent::TransferStarted {
                from,
                to,
                amount_cents,
            },
            (ConfirmStep {}, Started) => TransferEvent::TransferDebited {},
            (ConfirmStep {}, Debited) => TransferEvent::TransferCompleted {},
            (ConfirmStep {}, Refunding) => TransferEvent::TransferRefunded {},
            (FailStep { reason }, Started) => TransferEvent::TransferFailed { reason },
            (FailStep { reason }, Debited) => TransferEvent::RefundStarted { reason },
            (FailStep { reason }, Refunding) => TransferEvent::TransferEscalated { reason },
            (ConfirmStep {} | FailStep { .. }, _) => return Ok(Vec::new()),
        }])
    }

    fn evolve(state: &mut TransferState, event: &TransferEvent) {
        if let TransferEvent::TransferStarted {
            from,
            to,
            amount_cents,
        } = event
        {
            state.from.clone_from(from);
            state.to.clone_from(to);
            state.amount_cents = *amount_cents;
        }
        state.status = event.status();
        if let Some(reason) = event.reason() {
            state.reason = Some(reason.to_owned());
        }
    }

    fn effects(state: &TransferState, event: &TransferEvent, effects: &mut Effects<'_, Self>) {
        let amount_cents = state.amount_cents;
        let deposit = |purpose: &str| AccountCommand::Deposit {
            amount_cents,
            reference: Some(format!("{purpose} {}", effects.aggregate_id())),
        };
        let (account, command) = match event {
            TransferEvent::TransferStarted { .. } => {
                (&state.from, AccountCommand::Withdraw { amount_cents })
            }
            TransferEvent::TransferDebited {} => (&state.to, deposit("transfer")),
            TransferEvent::RefundStarted { .. } => (&state.from, deposit("refund of transfer")),
            _ => return,
        };
        let reason = String::new();
        effects
            .send::<Account>(account, command)
            .done(TransferCommand::ConfirmStep {})
            .rejected_with(TransferCommand::FailStep { reason }, "reason");
    }

    /// Compares the accounts' currencies, because a deposit carries none. An account's currency never changes, so it is
    /// safe to check before delivery.
    fn guard(guard: &Guard<'_>) -> Result<(), GuardError> {
        let Some(AccountCommand::Deposit { .. }) = guard.command::<Account>() else {
            return Ok(());
        };
        let transfer = guard.state::<Self>(guard.source_id())?;
        let payer = guard.state::<Account>(&transfer.from)?;
        let payee = guard.state::<Account>(guard.target_id())?;
        if payee.status == AccountStatus::Open && payee.currency != payer.currency {
            return Err(GuardError::rejected("currency-mismatch"));
        }
        Ok(())
    }

    fn justifications() -> Vec<Justification> {
        vec![super::OPERATOR]
    }

    fn views() -> Vec<&'static str> {
        vec!["transfers"]
    }
}

impl TransferEvent {
    /// The status after this event.
    pub(super) fn status(&self) -> TransferStatus {
        match self {
            Self::TransferStarted { .. } => TransferStatus::Started,
            Self::TransferDebited {} => TransferStatus::Debited,
            Self::TransferCompleted {} => TransferStatus::Completed,
            Self::TransferFailed { .. } => TransferStatus::Failed,
            Self::RefundStarted { .. } => TransferStatus::Refunding,
            Self::TransferRefunded {} => TransferStatus::Refunded,
            Self::TransferEscalated { .. } => TransferStatus::Escalated,
        }
    }

    pub(super) fn reason(&self) -> Option<&str> {
        match self {
            Self::TransferFailed { reason }
            | Self::RefundStarted { reason }
            | Self::TransferEscalated { reason } => Some(reason),
            _ => None,
        }
    }
}

impl TransferStatus {
    /// The status's JSON name.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Debited => "debited",
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Refunding => "refunding",
            Self::Refunded => "refunded",
            Self::Escalated => "escalated",
        }
    }
}
