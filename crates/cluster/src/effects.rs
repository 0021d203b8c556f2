//! Delivers the effects that aggregates store with their events: commands, timers, claims and calls.
//!
//! The leader of each shard runs a dispatcher over that shard's pending effects. Every command has an
//! idempotency key that never expires, so a repeated delivery, by this leader or a deposed one, gets the
//! stored outcome of the first. An effect's *source* is the aggregate whose event set it off.
//!
//! ```text
//! record with effects --index--> dispatcher --> target --> reply to the source --> settlement record
//! ```
//!
//! Invariants: an effect leaves the journal's index of pending effects only after its outcome and its reply
//! are stored, or an operator has discarded it. Effects from one source to one target are delivered one
//! after the other, and so are the scheduled commands of one target.

mod activity;
mod backlog;
pub mod calls;
pub mod client;
mod delivery;
mod dispatcher;
mod guard;
mod loops;
pub(crate) mod metrics;
pub mod outcome;
mod parked;
pub mod rejected;
mod resume;
pub mod schedule;
mod service;
pub mod steps;
mod undeliverable;

pub use self::service::{CallBreakers, EffectsDeps, start};
pub use self::undeliverable::shown_reason;
