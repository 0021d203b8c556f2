//! A transfer between two accounts of one partition, as a transaction. Across partitions, use the saga
//! [`Transfer`](super::Transfer).
//!
//! Invariant: the amount is in exactly one of the accounts, and never changes currency.

use phalanx_actors::transaction::{Abort, Participants, Transaction, Tx};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Account, AccountCommand};

/// Moves money between two accounts of one partition, all or nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct MoveMoney {
    /// The id of the account that pays.
    pub from: String,
    /// The id of the account that receives.
    pub to: String,
    /// The amount in cents, above 0.
    pub amount_cents: i64,
}

impl MoveMoney {
    /// A transfer between the accounts with these ids.
    #[must_use]
    pub fn new(from: &str, to: &str, amount_cents: i64) -> Self {
        Self {
            from: from.to_owned(),
            to: to.to_owned(),
            amount_cents,
        }
    }
}

/// Why money is not moved although both accounts would accept it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum MoveRejection {
    /// The accounts have different currencies.
    #[error("the accounts have different currencies")]
    CurrencyMismatch,
}

impl Transaction for MoveMoney {
    const NAME: &'static str = "MoveMoney";

    type Rejection = MoveRejection;

    fn participants(&self, all: &mut Participants) {
        all.add::<Account>(&self.from).add::<Account>(&self.to);
    }

    fn decide(self, tx: &mut Tx<'_>) -> Result<(), Abort<MoveRejection>> {
        let amount_cents = self.amount_cents;
        let deposit = AccountCommand::Deposit {
            amount_cents,
            reference: None,
        };
        tx.send::<Account>(&self.from, AccountCommand::Withdraw { amount_cents })?;
        tx.send::<Account>(&self.to, deposit)?;
        // Check the currencies last, so that a missing account is rejected with `account-not-open`.
        if tx.state::<Account>(&self.from)?.currency != tx.state::<Account>(&self.to)?.currency {
            return Err(MoveRejection::CurrencyMismatch.into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
