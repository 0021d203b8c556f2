//! The read path: logs, streams and the feed of committed events.

pub(super) mod damage;
mod effects;
pub(super) mod erasures;
mod feed;
mod key_hashes;
pub(super) mod listing;
pub(super) mod log;
pub(super) mod pool;
mod port;
mod requests;
pub(super) mod scrub;
mod selection;
mod snapshots;
mod sparse;
pub(super) mod stream;
