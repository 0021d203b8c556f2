//! Phalanx as a library: stored formats, schemas, the programs of the guides, and nodes in this process.
//!
//! No test here may start a process. Between fork and exec a child holds its parent's `flock` on a data
//! directory, so a node that is restarted in this process at that moment would find its directory locked.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod client;
mod coherence;
mod example;
mod golden_events;
mod layers;
mod members;
mod openraft_storage;
mod own_aggregate;
mod public_paths;
mod releases;
mod routes;
mod schemas;
mod tutorial;
mod validation;
mod view_links;
mod view_order;
