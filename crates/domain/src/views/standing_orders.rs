//! `standing_orders`: every standing order with its number of payments.

use phalanx_actors::projection::{
    EventMeta, Handled, HandlerError, Projection, Row, Rows, Subscriptions, Table,
};

use super::{own_row, sequence};
use crate::{StandingOrder, StandingOrderEvent};

/// Every standing order.
#[derive(Debug)]
pub struct StandingOrders;

const TABLE: &str = "standing_orders";

impl Projection for StandingOrders {
    const NAME: &'static str = TABLE;
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str =
        "Every standing order: its amount and its number of payments.";

    fn tables() -> Vec<Table> {
        vec![
            Table::new(TABLE, "id")
                .text("id")
                .text("from")
                .text("to")
                .integer("amount_cents")
                .integer("every_s")
                .integer("payments")
                .text("status")
                .integer("sequence_number")
                .index(["from"]),
        ]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default()
            .per_aggregate()
            .on::<StandingOrder>(handle)
    }
}

fn handle(event: &StandingOrderEvent, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
    let row = match event {
        StandingOrderEvent::StandingOrderStarted {
            from,
            to,
            amount_cents,
            every_s,
        } => Row::default()
            .with("id", meta.aggregate_id)
            .with("from", from)
            .with("to", to)
            .with("amount_cents", *amount_cents)
            .with("every_s", *every_s)
            .with("payments", 0_i64)
            .with("status", "active"),
        StandingOrderEvent::PaymentStarted { .. } => count(own_row(rows, TABLE, meta)?, 1)?,
        StandingOrderEvent::PaymentFailed { .. } => count(own_row(rows, TABLE, meta)?, -1)?,
        StandingOrderEvent::StandingOrderStopped {} => {
            own_row(rows, TABLE, meta)?.with("status", "stopped")
        }
    };
    rows.put(TABLE, row.with("sequence_number", sequence(meta)))
}

fn count(row: Row, payments: i64) -> Result<Row, HandlerError> {
    let payments = row.integer("payments")? + payments;
    Ok(row.with("payments", payments))
}
