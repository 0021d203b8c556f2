//! Process-level concerns of [`super::NodeBuilder::run`]: waiting for mounts and addresses, notifying
//! systemd, and handling signals.

pub(super) mod clock;
pub(super) mod notify;
pub(super) mod prerequisites;
pub(super) mod reload;
pub(super) mod signals;
