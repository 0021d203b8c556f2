//! Sockets, protocol guards and the dispatch of requests to handlers.

pub(super) mod accept;
mod chunks;
mod connection;
pub(super) mod frames;
pub(super) mod guard;
mod layer;
pub(super) mod local;
pub(super) mod mounts;
mod pieces;
pub(super) mod query_handler;
mod router;
mod screening;
pub(super) mod service;
mod spans;
mod tls;
