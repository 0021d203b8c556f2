//! The load generator behind `phalanx bench URL`.
//!
//! It uses as little CPU as possible, because it usually shares cores with the server. Its HTTP
//! client is minimal: HTTP/1.1 keep-alive, with or without TLS, responses with a length. It talks to
//! the server only over HTTP, so any server with the same command URLs can be measured for
//! comparison.
//!
//! Invariant: every request started in the measured window is reported exactly once, as a success,
//! a refusal or a connection error. Slow requests are never dropped. The servers have seen exactly
//! the requests reported as sent, except those being written when their connection broke.

#![allow(
    missing_docs,
    missing_debug_implementations,
    rustdoc::private_intra_doc_links,
    reason = "items are public only for use by other Phalanx crates"
)]

mod args;
mod builtin;
mod choice;
mod client;
mod connection;
pub mod effects;
mod pacer;
mod plan;
mod progress;
mod report;
mod response;
mod route;
mod run;
mod setup;
mod stats;
mod target;
mod template;
mod workload;

#[cfg(test)]
mod tests;

pub use self::args::Args;
pub use self::choice::Pairs;
pub use self::plan::Plan;
pub use self::report::Report;
pub use self::run::{BenchError, measure};
pub use self::target::ConnectOptions;
