//! Tests of the HTTP contract that need a custom aggregate or custom limits.
//!
//! The tests share one node in this process (`probe`), and write their requests byte by byte (`raw`).

mod commands;
mod description;
mod framing;
mod history;
mod http2;
mod probe;
mod raw;
mod reads;
mod slow;
