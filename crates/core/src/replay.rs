//! Folding stored streams into states, and the ports through which streams are read and written.

pub mod builds;
#[doc(hidden)]
pub mod cache;
pub mod compare;
pub mod determinism;
pub mod erasure;
pub mod fold;
pub mod history;
pub mod import;
pub mod metrics;
pub mod ports;
pub mod refresh;
pub mod rules;
pub mod snapshots;
pub mod states;
#[doc(hidden)]
pub mod unverified;
pub mod verify;
