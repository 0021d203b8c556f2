//! Parsing and checking of requests.

mod browsers;
pub(super) mod buffers;
pub(super) mod caller;
pub(super) mod callers;
pub(super) mod conditions;
pub(super) mod connection_state;
pub(super) mod framing;
pub(super) mod h2_streams;
pub(super) mod headers;
pub(super) mod justifications;
pub(super) mod limits;
pub(super) mod metadata;
pub(super) mod query;
pub(super) mod timer;
pub(super) mod trace;
