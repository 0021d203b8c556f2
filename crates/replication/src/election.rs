//! Pre-vote rules, leader leases and openraft's runtime.

pub(super) mod lease;
pub(super) mod runtime;
pub(super) mod vote_guard;
