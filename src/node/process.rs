//! What a node does when it owns its process, as under [`super::NodeBuilder::run`]: it waits for the machine,
//! reports to systemd, and follows signals.

pub(super) mod clock;
pub(super) mod notify;
pub(super) mod prerequisites;
pub(super) mod reload;
pub(super) mod signals;
