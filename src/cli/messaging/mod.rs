//! The commands for messages that leave a cluster through subscriptions, or enter it from sources.

pub(super) mod sources;
pub(super) mod subscriptions;
