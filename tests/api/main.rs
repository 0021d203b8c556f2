//! One node as its users see it: the HTTP contract over real sockets, and the command line.
//!
//! Most tests start a node process of their own (`cases`). Those that need the crate are in `tests/library`.
//! A table of cases runs to its end and reports every case that failed, not only the first.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod auth;
mod backup;
mod cli;
mod commands;
mod deploy;
mod description;
mod docs;
mod effects;
mod erasure;
mod inbox;
mod modules;
mod outbox;
mod protocol;
mod reads;
mod released;
mod service;
mod standby;
mod streams;
mod supervision;
mod third_party;
mod tooling;
mod traces;
mod transactions;
mod unique;
mod views;

use harness::cases;
