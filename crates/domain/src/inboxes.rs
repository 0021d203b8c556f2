//! The sample inbox `payments`. It takes the events of the sample publication of that name, so one stock node can
//! subscribe to another.

use phalanx_actors::inbox::{Attributes, Commands, Inbox};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{Account, AccountCommand, AccountRejection};

/// Payments that another system has received.
#[derive(Debug)]
#[non_exhaustive]
pub struct PaymentInbox;

/// The events that [`PaymentInbox`] takes.
#[derive(Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[non_exhaustive]
pub enum IncomingPayment {
    /// Money has arrived for an account.
    #[serde(rename = "payment.received")]
    Received {
        /// The account's id.
        account: String,
        /// The amount in cents.
        amount_cents: i64,
    },
}

impl Inbox for PaymentInbox {
    const NAME: &'static str = "payments";
    const DESCRIPTION: &'static str = "Deposits each payment into its account.";

    type Event = IncomingPayment;

    fn map(event: IncomingPayment, _: &Attributes, commands: &mut Commands) {
        let IncomingPayment::Received {
            account,
            amount_cents,
        } = event;
        let deposit = AccountCommand::Deposit {
            amount_cents,
            reference: None,
        };
        // A payment may arrive before its account is opened.
        commands.send_retryable::<Account>(&account, deposit, &[AccountRejection::AccountNotOpen]);
    }
}
