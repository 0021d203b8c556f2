//! One node as its users see it: the HTTP contract over real sockets, and the command line.
//!
//! Most tests start their own node process (see `cases`). Tests of the Rust API are in `tests/library`.
//! Table-driven tests report every failed case, not only the first.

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
