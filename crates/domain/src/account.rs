//! A savings account with deposits, withdrawals and interest. Its balance is never negative.
//!
//! Invariant: the balance is the sum of the recorded amounts, at least 0, and fits into 64 bits. A command
//! that would break this is rejected. Transfers between accounts are a separate aggregate.
//!
//! Design choices:
//! - A closed account cannot be reopened, so an id always names the same account. It can be erased.
//! - Interest that rounds to 0 cents is still recorded, because a what-if history with an earlier payment
//!   derives a different amount from the same rate.
//! - Owner and currency are not validated.
//! - A correction refers to a recorded event, and may raise or lower the balance. It is a new event; the
//!   original stays unchanged.
//! - In a what-if history the balance may be negative, which shows what would be owed. Interest on it uses
//!   the same formula.

use phalanx_actors::effects::Effects;
use phalanx_actors::evolution::{Upcasters, first};
use phalanx_actors::{Aggregate, Context, Justification};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[cfg(test)]
mod properties;
mod rate;
#[cfg(test)]
mod tests;

pub use rate::{MAX_DIGITS, RateError, RatePercent};

/// A savings account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Account;

/// The state of an account.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AccountState {
    /// The account's owner.
    pub owner: String,
    /// The currency of all amounts, such as `EUR`.
    pub currency: String,
    /// The balance in cents, never negative.
    pub balance_cents: i64,
    /// Whether the account is open.
    pub status: AccountStatus,
}

/// Whether an account is open.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AccountStatus {
    /// Accepts transactions.
    Open,
    /// Accepts no transactions; also the status before the account is opened.
    #[default]
    Closed,
}

/// The commands of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub enum AccountCommand {
    /// Opens the account with a balance of 0.
    OpenAccount {
        /// The account's owner.
        owner: String,
        /// The currency of all amounts, such as `EUR`.
        currency: String,
    },
    /// Deposits money.
    Deposit {
        /// The amount in cents, above 0.
        amount_cents: i64,
        /// The payer's reference text.
        #[serde(default)]
        reference: Option<String>,
    },
    /// Withdraws money, up to the balance.
    Withdraw {
        /// The amount in cents, above 0.
        amount_cents: i64,
    },
    /// Receives a savings premium from a third party.
    ReceivePremium {
        /// The amount in cents, above 0.
        amount_cents: i64,
    },
    /// Credits interest on the current balance, rounded half-up to the cent.
    CreditInterest {
        /// The rate in percent of the balance, above 0.
        rate_percent: RatePercent,
    },
    /// Closes the account permanently; its balance must be 0.
    CloseAccount {},
    /// Corrects an earlier mistake; the balance must not become negative.
    Correct {
        /// Amount to add to the balance, in cents; negative to subtract, and never 0.
        amount_cents: i64,
        /// The reason for the correction.
        reason: String,
        /// Sequence number of the wrong event, or of the event after which one is missing.
        refers_to: u64,
    },
}

/// What happened to an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AccountEvent {
    /// The account was opened.
    AccountOpened {
        /// The account's owner.
        owner: String,
        /// The currency of all amounts.
        currency: String,
    },
    /// Money was deposited.
    MoneyDeposited {
        /// The amount in cents.
        amount_cents: i64,
        /// The payer's reference text.
        reference: Option<String>,
    },
    /// Money was withdrawn.
    MoneyWithdrawn {
        /// The amount in cents.
        amount_cents: i64,
    },
    /// A savings premium was received.
    PremiumReceived {
        /// The amount in cents.
        amount_cents: i64,
    },
    /// Interest was credited on the balance at that time.
    InterestCredited {
        /// The rate in percent.
        rate_percent: RatePercent,
        /// The interest in cents, which may round to 0.
        amount_cents: i64,
    },
    /// The account was closed.
    AccountClosed {},
    /// An earlier mistake was corrected.
    BalanceCorrected {
        /// Amount added to the balance, in cents; negative if subtracted.
        amount_cents: i64,
        /// The reason for the correction.
        reason: String,
        /// Sequence number of the event that this refers to.
        refers_to: u64,
    },
}

/// `MoneyDeposited` as it was first released.
#[derive(Serialize, Deserialize)]
struct MoneyDepositedV1 {
    amount_cents: i64,
}

/// Why an account rejects a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum AccountRejection {
    /// The account was never opened, or is closed.
    #[error("the account is not open")]
    AccountNotOpen,
    /// The account was opened before; a closed account cannot be reopened.
    #[error("the account has been opened before")]
    AccountAlreadyOpen,
    /// An amount or a rate is zero or negative, or a correction is zero.
    #[error("an amount or a rate must be above zero, and a correction must not be zero")]
    AmountNotPositive,
    /// The balance would not fit into 64 bits.
    #[error("the amount is too large: the balance would exceed {} cents", i64::MAX)]
    AmountTooLarge,
    /// The amount exceeds the balance.
    #[error("the balance of {balance_cents} cents does not cover the amount")]
    InsufficientFunds {
        /// The current balance, in cents.
        balance_cents: i64,
    },
    /// The balance is not zero.
    #[error("the balance must be zero before the account is closed")]
    BalanceNotZero,
    /// A correction refers to an event that does not exist.
    #[error("there is no event {refers_to} of this account")]
    EventNotFound {
        /// The requested sequence number.
        refers_to: u64,
    },
}

impl Aggregate for Account {
    const TYPE: &'static str = "account";
    const DESCRIPTION: &'static str =
        "A savings account: deposits, withdrawals, premiums and interest, never below zero.";

    type State = AccountState;
    type Command = AccountCommand;
    type Event = AccountEvent;
    type Rejection = AccountRejection;

    fn decide(
        state: &AccountState,
        command: AccountCommand,
        context: &Context<'_>,
    ) -> Result<Vec<AccountEvent>, AccountRejection> {
        if let AccountCommand::OpenAccount { owner, currency } = command {
            return if context.sequence_number == 0 {
                Ok(vec![AccountEvent::AccountOpened { owner, currency }])
            } else {
                Err(AccountRejection::AccountAlreadyOpen)
            };
        }
        if state.status != AccountStatus::Open {
            return Err(AccountRejection::AccountNotOpen);
        }
        if let AccountCommand::Correct { refers_to, .. } = command
            && !(1..=context.sequence_number).contains(&refers_to)
        {
            return Err(AccountRejection::EventNotFound { refers_to });
        }
        decide_open(state.balance_cents, command).map(|event| vec![event])
    }

    fn evolve(state: &mut AccountState, event: &AccountEvent) {
        match event {
            AccountEvent::AccountOpened { owner, currency } => {
                owner.clone_into(&mut state.owner);
                currency.clone_into(&mut state.currency);
                state.status = AccountStatus::Open;
            }
            // `decide` rejects amounts that would overflow, but a what-if history may contain them.
            AccountEvent::MoneyDeposited { amount_cents, .. }
            | AccountEvent::PremiumReceived { amount_cents }
            | AccountEvent::InterestCredited { amount_cents, .. }
            | AccountEvent::BalanceCorrected { amount_cents, .. } => {
                state.balance_cents = state.balance_cents.saturating_add(*amount_cents);
            }
            AccountEvent::MoneyWithdrawn { amount_cents } => {
                state.balance_cents = state.balance_cents.saturating_sub(*amount_cents);
            }
            AccountEvent::AccountClosed {} => state.status = AccountStatus::Closed,
        }
    }

    fn upcasters() -> Upcasters<AccountEvent> {
        Upcasters::default().event(
            "MoneyDeposited",
            first::<MoneyDepositedV1>().now(|old| AccountEvent::MoneyDeposited {
                amount_cents: old.amount_cents,
                reference: None,
            }),
        )
    }

    fn reconsider(state: &AccountState, event: &AccountEvent) -> AccountEvent {
        match event {
            // Keep the rate, and recompute the interest from the balance. On overflow, keep the recorded amount.
            AccountEvent::InterestCredited {
                rate_percent,
                amount_cents,
            } => AccountEvent::InterestCredited {
                rate_percent: *rate_percent,
                amount_cents: rate_percent
                    .interest_cents(state.balance_cents)
                    .unwrap_or(*amount_cents),
            },
            other => other.clone(),
        }
    }

    fn erase(state: &AccountState, _: &mut Effects<'_, Self>) -> Result<(), &'static str> {
        match state.status {
            AccountStatus::Open => Err("the account is open"),
            AccountStatus::Closed => Ok(()),
        }
    }

    fn justifications() -> Vec<Justification> {
        vec![
            Justification {
                name: "fraud-check",
                description: "An automatic check that must see the balance before it lets a \
                              payment pass.",
                rate_limit_per_second: 1_000,
            },
            Justification {
                name: "teller-screen",
                description: "A teller looks at the account while the customer stands at the \
                              counter.",
                rate_limit_per_second: 100,
            },
            super::OPERATOR,
        ]
    }

    fn views() -> Vec<&'static str> {
        vec!["accounts", "account_totals"]
    }
}

/// Decides for an open account.
fn decide_open(
    balance_cents: i64,
    command: AccountCommand,
) -> Result<AccountEvent, AccountRejection> {
    match command {
        AccountCommand::OpenAccount { .. } => Err(AccountRejection::AccountAlreadyOpen),
        AccountCommand::Deposit {
            amount_cents,
            reference,
        } => {
            check_credit(balance_cents, amount_cents)?;
            Ok(AccountEvent::MoneyDeposited {
                amount_cents,
                reference,
            })
        }
        AccountCommand::ReceivePremium { amount_cents } => {
            check_credit(balance_cents, amount_cents)?;
            Ok(AccountEvent::PremiumReceived { amount_cents })
        }
        AccountCommand::Withdraw { amount_cents } => {
            if amount_cents <= 0 {
                return Err(AccountRejection::AmountNotPositive);
            }
            if amount_cents > balance_cents {
                return Err(AccountRejection::InsufficientFunds { balance_cents });
            }
            Ok(AccountEvent::MoneyWithdrawn { amount_cents })
        }
        AccountCommand::CreditInterest { rate_percent } => interest(balance_cents, rate_percent),
        AccountCommand::CloseAccount {} if balance_cents != 0 => {
            Err(AccountRejection::BalanceNotZero)
        }
        AccountCommand::CloseAccount {} => Ok(AccountEvent::AccountClosed {}),
        AccountCommand::Correct {
            amount_cents,
            reason,
            refers_to,
        } => {
            check_correction(balance_cents, amount_cents)?;
            Ok(AccountEvent::BalanceCorrected {
                amount_cents,
                reason,
                refers_to,
            })
        }
    }
}

/// The corrected balance must be non-negative and fit into 64 bits.
fn check_correction(balance_cents: i64, amount_cents: i64) -> Result<(), AccountRejection> {
    if amount_cents >= 0 {
        return check_credit(balance_cents, amount_cents);
    }
    match balance_cents.checked_add(amount_cents) {
        Some(0..) => Ok(()),
        Some(_) | None => Err(AccountRejection::InsufficientFunds { balance_cents }),
    }
}

/// An amount may be added when it is positive and the new balance fits into 64 bits.
fn check_credit(balance_cents: i64, amount_cents: i64) -> Result<(), AccountRejection> {
    if amount_cents <= 0 {
        return Err(AccountRejection::AmountNotPositive);
    }
    match balance_cents.checked_add(amount_cents) {
        Some(_) => Ok(()),
        None => Err(AccountRejection::AmountTooLarge),
    }
}

/// Computes the interest, which may round to 0.
fn interest(
    balance_cents: i64,
    rate_percent: RatePercent,
) -> Result<AccountEvent, AccountRejection> {
    if !rate_percent.is_positive() {
        return Err(AccountRejection::AmountNotPositive);
    }
    let amount_cents = rate_percent
        .interest_cents(balance_cents)
        .filter(|amount_cents| balance_cents.checked_add(*amount_cents).is_some())
        .ok_or(AccountRejection::AmountTooLarge)?;
    Ok(AccountEvent::InterestCredited {
        rate_percent,
        amount_cents,
    })
}
