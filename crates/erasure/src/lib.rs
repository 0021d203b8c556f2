//! Starts the purge of erased aggregates, and reports its progress.
//!
//! A shard's leader decides which aggregates to purge, and lists them in *purge records* in the shard's log. Replicas,
//! views and the backup each read those records from the log, and remove their own copies of the data.
//!
//! ```text
//! tombstone --interval, or purge_now--> request --schedules, effects, claims done---> purge record
//!                                       status: asks every member, and the backup <--------'
//! ```
//!
//! Invariant: purge status is always queried, never stored, and a missing reply counts as not purged.

#![allow(
    missing_docs,
    missing_debug_implementations,
    rustdoc::private_intra_doc_links,
    reason = "items are public only for use by other Phalanx crates"
)]

mod awaiting;
mod claims;
mod client;
mod completion;
mod forgetting;
mod leftovers;
mod listing;
mod memory;
mod metrics;
pub mod protocol;
mod purger;
mod rebuilds;
mod request;
mod schedules;
mod service;

use std::{fmt, io};

use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::BoxFuture;

pub use self::claims::{ClaimCursor, release_claims};
pub use self::client::{is_purged, progress, purge_now, status};
pub use self::leftovers::{LeftoverSearch, Leftovers};
pub use self::metrics::NodeGauges;
pub use self::rebuilds::views_to_rebuild;
pub use self::request::PurgeRequest;
pub use self::service::{ErasureDeps, PurgeMemory, start};

/// The stores that hold a node's views, including stores that the node no longer uses.
pub trait ViewStores: fmt::Debug + Send + Sync {
    /// Whether all stores have carried out the shard's purge records up to `position`. As a side effect,
    /// deletes the files of read models that this node no longer uses.
    fn are_purged(&self, shard: ShardId, position: u64) -> BoxFuture<'_, io::Result<bool>>;

    /// The views that this node must still rebuild for a purge.
    fn awaiting_rebuild(&self) -> BoxFuture<'_, Vec<String>>;
}
