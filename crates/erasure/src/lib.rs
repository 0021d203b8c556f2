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
use serde::{Deserialize, Serialize};

pub use self::claims::{ClaimCursor, ReleaseBatch, release_claims};
pub use self::client::{is_purged, progress, purge_now, status};
pub use self::leftovers::{LeftoverSearch, Leftovers};
pub use self::metrics::NodeGauges;
pub use self::rebuilds::views_to_rebuild;
pub use self::request::PurgeRequest;
pub use self::service::{ErasureDeps, PurgeMemory, start};
use phalanx_net::NodeId;

/// The stores that hold a node's views, including stores that the node no longer uses.
pub trait ViewStores: fmt::Debug + Send + Sync {
    /// Whether all stores have carried out the shard's purge records up to `position`. As a side effect,
    /// deletes the files of read models that this node no longer uses.
    fn are_purged(&self, shard: ShardId, position: u64) -> BoxFuture<'_, io::Result<bool>>;

    /// The views that this node must still rebuild for a purge.
    fn awaiting_rebuild(&self) -> BoxFuture<'_, Vec<String>>;
}

/// The purge status of one erased aggregate.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// What the aggregate's purge still waits for, sorted. Empty once the aggregate is purged.
    pub waiting_for: Vec<Obstacle>,
}

/// What a purge waits for.
// `Obstacle` is sent between nodes in bincode: never reorder its variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Obstacle {
    /// No purge record lists the aggregate yet.
    Purge,
    /// An effect of the aggregate is pending or parked.
    Effects,
    /// This member may still hold data in its log or its views, or does not answer.
    Node(NodeId),
    /// The backup may still hold data, or cannot be reached.
    Backup,
    /// The backup still holds this timeline besides the current one. Only an operator can delete it.
    Timeline(u64),
    /// The standby with this timeline has not confirmed the purge.
    Standby(u64),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Purge => f.write_str("purge"),
            Self::Effects => f.write_str("effects"),
            Self::Node(node) => write!(f, "node-{node}"),
            Self::Backup => f.write_str("backup"),
            Self::Timeline(timeline) => write!(f, "timeline-{timeline}"),
            Self::Standby(timeline) => write!(f, "standby-{timeline}"),
        }
    }
}

/// The purge progress of the whole cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    /// Erased aggregates that wait for the next purge.
    pub erased: u64,
    /// Erased aggregates that the running purge has yet to list in a purge record in the log.
    pub due: u64,
    /// Aggregates that belong to the running purge, but still have unfinished effects. Not counted in `due`.
    pub blocked: u64,
    pub shards: u32,
    /// Shards in which no purge is running.
    pub shards_purged: u32,
    /// What the started purges still wait for, sorted. Empty once all of them are complete.
    pub waiting_for: Vec<Obstacle>,
}
