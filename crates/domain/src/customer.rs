//! A customer whose e-mail address no other customer has, whatever its letter case.
//!
//! An address is valid only once its claim succeeds. A change claims the new address before it releases the
//! old one, and only one claim is pending at a time. Erasing a customer frees the address.

use phalanx_actors::effects::Effects;
use phalanx_actors::{Aggregate, Context, Justification};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[cfg(test)]
mod tests;

const NAMESPACE: &str = "customer-email";

/// A customer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Customer;

/// The state of a customer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct CustomerState {
    /// The customer's name.
    pub name: String,
    /// The e-mail address, as it was written.
    pub email: String,
    /// The status of the registration.
    pub status: CustomerStatus,
    /// The new address, while a change is pending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_email: Option<String>,
}

/// The status of a customer's registration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CustomerStatus {
    /// The address is being claimed.
    #[default]
    Pending,
    /// The customer holds the address.
    Registered,
    /// Another customer has the address. The customer may register again with another one.
    Rejected,
}

/// The commands of a customer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub enum CustomerCommand {
    /// Registers the customer, if nobody else has the address.
    RegisterCustomer {
        /// The customer's name.
        name: String,
        /// An e-mail address.
        email: String,
    },
    /// Changes the address, if nobody else has the new one.
    ChangeEmail {
        /// The new e-mail address.
        email: String,
    },
    /// Sent as a reply when the address was claimed successfully.
    #[schemars(skip)]
    ConfirmEmail {},
    /// Sent as a reply when the claim for the address was rejected.
    #[schemars(skip)]
    RejectEmail {},
}

/// What happened to a customer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub enum CustomerEvent {
    /// The customer asked to be registered.
    RegistrationRequested {
        /// The customer's name.
        name: String,
        /// The address.
        email: String,
    },
    /// The address was free, and the customer is registered.
    CustomerRegistered {},
    /// The registration failed because the address is taken.
    RegistrationRejected {},
    /// The customer asked for another address.
    EmailChangeRequested {
        /// The new address.
        email: String,
    },
    /// The address was changed.
    EmailChanged {
        /// The new address.
        email: String,
        /// The previous address.
        previous: String,
    },
    /// The new address was taken; the old one stays.
    EmailChangeRejected {},
}

/// Why a customer rejects a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum CustomerRejection {
    /// The customer is registered, or the registration is pending.
    #[error("the customer is registered already, or about to be")]
    CustomerAlreadyRegistered,
    /// Only a registered customer has an address to change.
    #[error("the customer is not registered")]
    CustomerNotRegistered,
    /// The previous change is still pending.
    #[error("another change of the address is under way")]
    EmailChangePending,
    /// The address is empty.
    #[error("the e-mail address is empty")]
    EmailEmpty,
}

impl Aggregate for Customer {
    const TYPE: &'static str = "customer";
    const DESCRIPTION: &'static str = "A customer with an e-mail address that nobody else has.";

    type State = CustomerState;
    type Command = CustomerCommand;
    type Event = CustomerEvent;
    type Rejection = CustomerRejection;

    fn decide(
        state: &CustomerState,
        command: CustomerCommand,
        context: &Context<'_>,
    ) -> Result<Vec<CustomerEvent>, CustomerRejection> {
        Ok(vec![match (command, &state.requested_email) {
            (CustomerCommand::RegisterCustomer { name, email }, _) => {
                if context.sequence_number > 0 && state.status != CustomerStatus::Rejected {
                    return Err(CustomerRejection::CustomerAlreadyRegistered);
                }
                let email = trimmed(&email)?;
                CustomerEvent::RegistrationRequested { name, email }
            }
            (CustomerCommand::ChangeEmail { .. }, _)
                if state.status != CustomerStatus::Registered =>
            {
                return Err(CustomerRejection::CustomerNotRegistered);
            }
            (CustomerCommand::ChangeEmail { .. }, Some(_)) => {
                return Err(CustomerRejection::EmailChangePending);
            }
            (CustomerCommand::ChangeEmail { email }, None) => {
                let email = trimmed(&email)?;
                if email == state.email {
                    return Ok(Vec::new());
                }
                CustomerEvent::EmailChangeRequested { email }
            }
            (CustomerCommand::ConfirmEmail {}, Some(email)) => CustomerEvent::EmailChanged {
                email: email.clone(),
                previous: state.email.clone(),
            },
            (CustomerCommand::ConfirmEmail {}, None) => CustomerEvent::CustomerRegistered {},
            (CustomerCommand::RejectEmail {}, Some(_)) => CustomerEvent::EmailChangeRejected {},
            (CustomerCommand::RejectEmail {}, None) => CustomerEvent::RegistrationRejected {},
        }])
    }

    fn evolve(state: &mut CustomerState, event: &CustomerEvent) {
        state.requested_email = None;
        match event {
            CustomerEvent::RegistrationRequested { name, email } => {
                state.name.clone_from(name);
                state.email.clone_from(email);
                state.status = CustomerStatus::Pending;
            }
            CustomerEvent::CustomerRegistered {} => state.status = CustomerStatus::Registered,
            CustomerEvent::RegistrationRejected {} => state.status = CustomerStatus::Rejected,
            CustomerEvent::EmailChangeRequested { email } => {
                state.requested_email = Some(email.clone())
            }
            CustomerEvent::EmailChanged { email, .. } => state.email.clone_from(email),
            CustomerEvent::EmailChangeRejected {} => {}
        }
    }

    fn effects(_: &CustomerState, event: &CustomerEvent, effects: &mut Effects<'_, Self>) {
        match event {
            CustomerEvent::RegistrationRequested { email, .. }
            | CustomerEvent::EmailChangeRequested { email } => {
                effects
                    .claim(NAMESPACE, &folded(email))
                    .done(CustomerCommand::ConfirmEmail {})
                    .rejected(CustomerCommand::RejectEmail {});
            }
            CustomerEvent::EmailChanged { email, previous }
                if folded(email) != folded(previous) =>
            {
                effects.release(NAMESPACE, &folded(previous));
            }
            _ => {}
        }
    }

    fn erase(state: &CustomerState, effects: &mut Effects<'_, Self>) -> Result<(), &'static str> {
        // Refuse the erasure while a claim is pending. Its reply would find no customer, and the address would never
        // be released.
        if state.status == CustomerStatus::Pending || state.requested_email.is_some() {
            return Err("an e-mail address is being claimed");
        }
        if state.status == CustomerStatus::Registered {
            effects.release(NAMESPACE, &folded(&state.email));
        }
        Ok(())
    }

    fn justifications() -> Vec<Justification> {
        vec![super::OPERATOR]
    }

    fn views() -> Vec<&'static str> {
        vec!["customers"]
    }
}

fn trimmed(email: &str) -> Result<String, CustomerRejection> {
    match email.trim() {
        "" => Err(CustomerRejection::EmailEmpty),
        email => Ok(email.to_owned()),
    }
}

/// The form in which addresses are compared. Upper case first, so that `ß` and `SS` are the same.
fn folded(email: &str) -> String {
    email.to_uppercase().to_lowercase()
}
