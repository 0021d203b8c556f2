//! Pre-vote rules, leader leases and election timers.

pub(super) mod lease;
pub(super) mod runtime;
pub(super) mod tie_break;
pub(super) mod vote_guard;
