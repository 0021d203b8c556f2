//! The stored forms of records, events and states, and the checks of their serialization.

pub mod calls;
pub mod catalog;
pub mod codec;
pub mod effects;
pub mod erasure;
#[doc(hidden)]
pub mod finite;
pub mod group;
#[doc(hidden)]
pub mod idempotency;
pub mod json_patch;
pub mod lasting;
pub mod modules;
pub mod payload;
#[doc(hidden)]
pub mod phase;
pub mod record;
#[doc(hidden)]
pub mod retries;
pub mod schedule_id;
pub mod shape;
pub mod state_hash;
#[doc(hidden)]
pub mod unique;
pub mod variant;
pub mod version;
