//! The path from rows to clients: queries and change subscriptions.

pub(super) mod claims;
mod coverage;
pub(super) mod handle;
mod held_back;
mod json;
pub(super) mod links;
pub(super) mod live;
pub(super) mod lookup_batcher;
pub(super) mod on_demand;
pub(super) mod page;
pub(super) mod report;
pub(super) mod row_filter;
pub(super) mod selection;
mod set_aside;
mod snapshot;
pub(super) mod sql;
pub(super) mod subscription;
pub(super) mod views;
