//! The built-in account, transfer and order workloads: request bodies, amounts and command mix.
//!
//! Accounts are the introductory workload; their events hold one number and take three bytes.
//! Orders measure events of a given size, reached by padding a line's product name.
//!
//! Invariant: every measured order event is stored in exactly the requested number of bytes,
//! excluding metadata, and no order grows beyond one line.

use phalanx_actors::format::codec;
use phalanx_domain::order::OrderEvent;

use super::choice::Pairs;
use super::plan::WeightedCommand;
use super::run::BenchError;
use super::template::{Shape, Template};

/// The default stored size of an order event.
pub(crate) const EVENT_BYTES: usize = 100;
/// The largest `--event-bytes`. It is far below a node's size limit for one command.
const MAX_EVENT_BYTES: usize = 60_000;
/// Every quantity in this range has three digits in a request, and the same encoded size in a stored
/// event.
const QUANTITIES: (u64, u64) = (200, 999);
/// The price is fixed, so that repeated additions merge into one order line.
const UNIT_PRICE_CENTS: i64 = 100;
/// An account's starting balance. It covers a billion transfers, so that none is rejected.
const TRANSFER_FUNDS_CENTS: u64 = 1_000_000_000_000;

/// A built-in workload.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Builtin {
    /// Deposits and withdrawals.
    Account {
        /// The share of withdrawals.
        withdrawals: f64,
    },
    /// Transactions that move money between accounts.
    Transfers(Pairs),
    /// Adds the same product to an order repeatedly.
    Order {
        /// The product name's length.
        product_bytes: usize,
    },
}

impl Builtin {
    /// The commands to measure.
    pub(super) fn commands(self, shape: Shape<'_>) -> Vec<WeightedCommand> {
        match self {
            Self::Account { withdrawals } => {
                let body = r#"{"amount_cents":{amount}}"#;
                // Deposits are larger than withdrawals, so that balances grow and a refusal is rare.
                vec![
                    WeightedCommand {
                        template: Template::command(shape, "Withdraw", body),
                        share: withdrawals,
                        amounts: (100, 199),
                    },
                    WeightedCommand {
                        template: Template::command(shape, "Deposit", body),
                        share: 1.0 - withdrawals,
                        amounts: (200, 999),
                    },
                ]
            }
            Self::Transfers(_) => vec![WeightedCommand {
                template: Template::transfer(shape),
                share: 1.0,
                amounts: (100, 999),
            }],
            Self::Order { product_bytes } => vec![WeightedCommand {
                template: add_item(shape, product_bytes),
                share: 1.0,
                amounts: QUANTITIES,
            }],
        }
    }

    /// The setup commands for each aggregate.
    pub(super) fn setup(self, shape: Shape<'_>) -> Vec<Template> {
        match self {
            Self::Account { .. } => open_account(shape, 1000),
            Self::Transfers(_) => open_account(shape, TRANSFER_FUNDS_CENTS),
            Self::Order { product_bytes } => vec![
                Template::command(shape, "CreateOrder", r#"{"customer":"{pad}"}"#),
                add_item(shape, product_bytes),
            ],
        }
    }
}

fn open_account(shape: Shape<'_>, funds_cents: u64) -> Vec<Template> {
    let open = r#"{"owner":"{pad}","currency":"EUR"}"#;
    let deposit = format!(r#"{{"amount_cents":{funds_cents}}}"#);
    vec![
        Template::command(shape, "OpenAccount", open),
        Template::command(shape, "Deposit", &deposit),
    ]
}

fn add_item(shape: Shape<'_>, product_bytes: usize) -> Template {
    let shape = Shape {
        payload_bytes: product_bytes,
        ..shape
    };
    let body = format!(
        r#"{{"product":"{{pad}}","quantity":{{amount}},"unit_price_cents":{UNIT_PRICE_CENTS}}}"#
    );
    Template::command(shape, "AddItem", &body)
}

/// The product name length that makes a stored event `event_bytes` long.
///
/// Found by encoding such events with the node's own codec, so that it cannot drift from what the
/// node stores.
pub(crate) fn product_bytes(event_bytes: usize) -> Result<usize, BenchError> {
    let refused = |why: String| Err(BenchError::Arguments(why));
    let shortest = stored_bytes(1)?;
    if !(shortest..=MAX_EVENT_BYTES).contains(&event_bytes) {
        return refused(format!(
            "--event-bytes must be from {shortest} to {MAX_EVENT_BYTES}"
        ));
    }
    // Try several lengths for the product name, because its length prefix takes one to three bytes.
    for around in event_bytes.saturating_sub(shortest + 8)..=event_bytes {
        if around > 0 && stored_bytes(around)? == event_bytes {
            return Ok(around);
        }
    }
    refused(format!(
        "cannot generate an event whose stored size is exactly {event_bytes} bytes; try a slightly different \
         --event-bytes"
    ))
}

/// The stored size of an event with a product name of `product_bytes`.
fn stored_bytes(product_bytes: usize) -> Result<usize, BenchError> {
    let event = OrderEvent::ItemAdded {
        product: "x".repeat(product_bytes),
        quantity: i64::try_from(QUANTITIES.0).unwrap_or(i64::MAX),
        unit_price_cents: UNIT_PRICE_CENTS,
    };
    let bytes = codec::to_bytes(&event);
    bytes
        .map(|bytes| bytes.len())
        .map_err(|error| BenchError::Arguments(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(product_bytes: usize, quantity: u64) -> usize {
        let event = OrderEvent::ItemAdded {
            product: "x".repeat(product_bytes),
            quantity: quantity.try_into().unwrap(),
            unit_price_cents: UNIT_PRICE_CENTS,
        };
        codec::to_bytes(&event).unwrap().len()
    }

    #[test]
    fn events_of_every_quantity_have_the_length_that_was_asked_for() {
        for wanted in [7, 50, 100, 256, 259, 1_000, 60_000] {
            let product_bytes = product_bytes(wanted).unwrap();
            for quantity in QUANTITIES.0..=QUANTITIES.1 {
                assert_eq!(encoded(product_bytes, quantity), wanted, "{quantity}");
            }
        }
    }

    #[test]
    fn lengths_that_no_event_has_are_refused() {
        for wanted in [0, 6, 257, 258, 60_001] {
            let refused = product_bytes(wanted);
            assert!(matches!(refused, Err(BenchError::Arguments(_))), "{wanted}");
        }
    }
}
