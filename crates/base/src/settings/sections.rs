//! One type per section of the configuration file, with its defaults.

pub(super) mod actors;
pub(super) mod auth;
pub(super) mod backup;
pub(super) mod calls;
pub(super) mod cluster;
pub(super) mod effects;
pub(super) mod erasure;
pub(super) mod http;
pub(super) mod inboxes;
pub(super) mod journal;
pub(super) mod log;
pub(super) mod modules;
pub(super) mod node;
pub(super) mod projections;
pub(super) mod raft;
pub(super) mod sinks;
pub(super) mod standby;
pub(super) mod stores;
pub(super) mod tracing;
pub(super) mod transport;
