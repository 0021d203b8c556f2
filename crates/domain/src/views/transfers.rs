//! `transfers`: every transfer with its status.

use phalanx_actors::projection::{EventMeta, Handled, Projection, Row, Rows, Subscriptions, Table};

use super::{own_row, sequence};
use crate::{Transfer, TransferEvent};

/// Every transfer.
#[derive(Debug)]
pub struct Transfers;

const TABLE: &str = "transfers";

impl Projection for Transfers {
    const NAME: &'static str = TABLE;
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Every transfer: its accounts, its amount and its status.";

    fn tables() -> Vec<Table> {
        vec![
            Table::new(TABLE, "id")
                .text("id")
                .text("from")
                .text("to")
                .integer("amount_cents")
                .text("status")
                .text("reason")
                .nullable()
                .integer("sequence_number")
                .index(["status"]),
        ]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default()
            .per_aggregate()
            .on::<Transfer>(handle)
    }
}

fn handle(event: &TransferEvent, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
    let mut row = match event {
        TransferEvent::TransferStarted {
            from,
            to,
            amount_cents,
        } => Row::default()
            .with("id", meta.aggregate_id)
            .with("from", from)
            .with("to", to)
            .with("amount_cents", *amount_cents)
            .with("reason", None::<String>),
        _ => own_row(rows, TABLE, meta)?,
    };
    row.set("status", event.status().name());
    if let Some(reason) = event.reason() {
        row.set("reason", reason);
    }
    row.set("sequence_number", sequence(meta));
    rows.put(TABLE, row)
}
