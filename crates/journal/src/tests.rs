//! Tests of the journal. `conformance` runs on every disk; `damage` and `directory` cover file-level failures.

mod claims;
mod conformance;
mod cost;
mod damage;
mod directory;
mod discard;
mod effects;
mod erasure;
mod failure;
mod feed;
mod golden;
mod key_rows;
pub(crate) mod kit;
mod phase;
mod purge;
mod quarantine;
mod snapshots;
mod space;
mod tables;
