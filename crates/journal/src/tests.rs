//! Tests of the journal. What must hold on every disk is in `conformance`; what only files can do
//! wrong is in `damage` and `directory`.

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
mod purge;
mod quarantine;
mod snapshots;
mod space;
mod tables;
