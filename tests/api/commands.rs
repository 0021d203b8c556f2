//! Commands: replies, ids, idempotency keys, preconditions and rejections.

mod basics;
mod idempotency;
mod ids;
mod input;
mod origin;
mod preconditions;
mod rejections;
mod with_state;
