//! `customers`: every customer with their address.

use phalanx_actors::projection::{EventMeta, Handled, Projection, Row, Rows, Subscriptions, Table};

use super::{own_row, sequence};
use crate::{Customer, CustomerEvent};

/// Every customer.
#[derive(Debug)]
pub struct Customers;

const TABLE: &str = "customers";

impl Projection for Customers {
    const NAME: &'static str = TABLE;
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Every customer: name, e-mail address and status.";

    fn tables() -> Vec<Table> {
        vec![
            Table::new(TABLE, "id")
                .text("id")
                .text("name")
                .text("email")
                .text("status")
                .integer("sequence_number")
                .index(["status"]),
        ]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default()
            .per_aggregate()
            .on::<Customer>(handle)
    }
}

fn handle(event: &CustomerEvent, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
    let mut row = match event {
        CustomerEvent::RegistrationRequested { name, email } => Row::default()
            .with("id", meta.aggregate_id)
            .with("name", name)
            .with("email", email)
            .with("status", "pending"),
        _ => own_row(rows, TABLE, meta)?,
    };
    match event {
        CustomerEvent::CustomerRegistered {} => row.set("status", "registered"),
        CustomerEvent::RegistrationRejected {} => row.set("status", "rejected"),
        CustomerEvent::EmailChanged { email, .. } => row.set("email", email),
        _ => {}
    }
    row.set("sequence_number", sequence(meta));
    rows.put(TABLE, row)
}
