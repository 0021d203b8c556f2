//! Commands: replies, ids, idempotency keys, preconditions and rejections.

mod basics;
mod idempotency;
mod ids;
mod input;
mod origin;
mod preconditions;
mod rejections;
mod with_state;

use harness::client;
use harness::http::Request;

/// Opens an account, without an idempotency key. The id goes into the URL as it is.
fn open(id: &str) -> Request {
    client::open_for(id, "ada").without("Idempotency-Key")
}
