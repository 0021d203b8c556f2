//! The sample aggregates of the stock node, and their views: account, order, prescription and workshop day,
//! and three with effects (transfer, standing order, customer). [`MoveMoney`] is a transaction.
//!
//! This module holds only business rules. It does no I/O, reads the time only from
//! [`phalanx_actors::Context`], and does not depend on storage or HTTP. The names of commands, fields,
//! statuses and rejections are part of the HTTP contract and never change; `tests/library/golden_events.rs`
//! pins the stored bytes of the events.

use phalanx_actors::Justification;

pub mod account;
pub mod customer;
pub mod inboxes;
pub mod move_money;
pub mod order;
pub mod prescription;
pub mod publications;
pub mod standing_order;
pub mod transfer;
pub mod views;
pub mod workshop_day;

#[cfg(test)]
mod random_commands;

pub use account::{Account, AccountCommand, AccountEvent, AccountRejection, AccountState};
pub use customer::{Customer, CustomerCommand, CustomerEvent, CustomerRejection, CustomerState};
pub use move_money::{MoveMoney, MoveRejection};
pub use order::{Order, OrderCommand, OrderEvent, OrderRejection, OrderState};
pub use prescription::{
    Prescription, PrescriptionCommand, PrescriptionEvent, PrescriptionRejection, PrescriptionState,
};
pub use standing_order::{
    StandingOrder, StandingOrderCommand, StandingOrderEvent, StandingOrderRejection,
    StandingOrderState,
};
pub use transfer::{Transfer, TransferCommand, TransferEvent, TransferRejection, TransferState};
pub use workshop_day::{
    WorkshopDay, WorkshopDayCommand, WorkshopDayEvent, WorkshopDayRejection, WorkshopDayState,
};

/// Declared by every sample. Its rate limit far exceeds a node's capacity, so it never throttles benchmarks
/// or incident response.
const OPERATOR: Justification = Justification {
    name: "operator",
    description: "An operator inspects one aggregate, or benchmarks the node.",
    rate_limit_per_second: 1_000_000,
};
