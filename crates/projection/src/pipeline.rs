//! The path from committed events to rows.

mod batch_size;
mod copy_rounds;
mod inputs;
mod merge;
mod pacing;
pub(super) mod plan;
pub(super) mod projector;
mod reader;
pub(super) mod retry;
pub(super) mod shared_pass;
pub(super) mod supervisor;
pub(super) mod work;
pub(super) mod workers;
mod working_set;
pub(super) mod writer;
