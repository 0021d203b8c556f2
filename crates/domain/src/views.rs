//! The read models of the sample aggregates. All but `account_totals` have per-aggregate rows, so purges need
//! not rebuild them.
//!
//! The names of views and columns are part of the HTTP contract. Invariant: a row agrees with the fold of its
//! aggregate's events.

mod account_totals;
mod accounts;
mod customers;
mod maintenance_jobs;
mod orders;
mod prescriptions;
mod standing_orders;
#[cfg(test)]
mod tests;
mod transfers;

pub use account_totals::AccountTotals;
pub use accounts::Accounts;
pub use customers::Customers;
pub use maintenance_jobs::MaintenanceJobs;
pub use orders::Orders;
pub use prescriptions::Prescriptions;
pub use standing_orders::StandingOrders;
pub use transfers::Transfers;

use phalanx_actors::projection::{EventMeta, HandlerError, Row, Rows};

/// The row of the event's aggregate, which an earlier event must have created.
fn own_row(
    rows: &mut Rows<'_>,
    table: &'static str,
    meta: &EventMeta<'_>,
) -> Result<Row, HandlerError> {
    let row = rows.get(table, meta.aggregate_id)?;
    row.ok_or_else(|| {
        HandlerError::refused("the aggregate has no row, because its first event is missing")
    })
}

/// The event's sequence number as a column value.
fn sequence(meta: &EventMeta<'_>) -> i64 {
    i64::try_from(meta.sequence_number).unwrap_or(i64::MAX)
}
