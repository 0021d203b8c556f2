//! The path from committed events to rows.

mod merge;
mod merger;
mod parked;
pub(super) mod plan;
pub(super) mod projector;
mod reader;
pub(super) mod retry;
pub(super) mod supervisor;
pub(super) mod work;
mod working_set;
pub(super) mod writer;
