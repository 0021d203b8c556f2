//! Builds a node's read side, if it has one.

mod catch_up;
pub(super) mod config;
mod files;
mod placement;
pub(super) mod recorder;
pub(super) mod runner;
mod store;
mod stores;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use phalanx_actors::replay::ports::{Feed, Streams};
use phalanx_base::settings::Settings;
use phalanx_base::settings::values::roles::Role;
use phalanx_cluster::membership::cache::MembershipCache;
use phalanx_cluster::remote::feed::ClusterFeed;
use phalanx_cluster::remote::queries::Queries;
use phalanx_cluster::routing::Router;
use phalanx_journal::{Journal, OpenError};
use phalanx_net::rpc::peers::Peers;
use phalanx_projection::{Membership, NodeOptions, ProjectionDeps, discard_if_ahead};

use self::config::StoreConfig;
use super::NodeError;
use super::core::Core;
use super::shapes::Held;

const REPLICA_POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct ReadSideDeps {
    pub(crate) config: StoreConfig,
    pub(crate) journal: Journal,
    /// Options shared by all view stores.
    pub(crate) node: NodeOptions,
    pub(crate) router: Router,
    pub(crate) cluster_feed: ClusterFeed,
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) queries: Queries,
    pub(crate) missing_shards: Arc<AtomicUsize>,
    pub(crate) projections: ProjectionDeps,
}

/// A node belongs to a cluster once it has a log or, if it keeps no replica, once it has learnt the membership.
#[derive(Debug)]
pub(super) struct NodeMembership {
    pub(super) journal: Journal,
    pub(super) shards: u32,
    pub(super) members: Arc<MembershipCache>,
}

impl Membership for NodeMembership {
    fn has_cluster(&self) -> bool {
        let is_blank = self.journal.blank_check(self.shards);
        self.members.heard().is_some() || !is_blank()
    }
}

/// Deletes the SQLite files of all view stores. No node may be running on the data directory.
pub(super) fn remove_files(data_dir: &std::path::Path) -> std::io::Result<()> {
    files::remove_sqlite(data_dir, &BTreeSet::new())
}

/// The committed events of all shards. A node without peers reads its journal directly.
pub(crate) fn feed(core: &Core, journal: &Journal) -> Arc<dyn Feed> {
    let feed: Arc<dyn Feed> = if core.router.has_peers() {
        Arc::new(core.feed.clone())
    } else {
        Arc::new(journal.clone())
    };
    Held::new(&core.model, feed)
}

/// Returns a reader for the records of any aggregate in the cluster.
pub(crate) fn streams(core: &Core) -> Arc<dyn Streams> {
    let streams: Arc<dyn Streams> = Arc::new(core.streams.clone());
    Held::new(&core.model, streams)
}

/// Keeps counting the shards without a reachable replica, until cancelled.
async fn count_missing_shards(feed: Arc<dyn Feed>, missing_shards: Arc<AtomicUsize>) {
    let mut rounds = tokio::time::interval(REPLICA_POLL_INTERVAL);
    let mut reported = 0;
    loop {
        rounds.tick().await;
        let missing = feed.unreadable_shards().len();
        missing_shards.store(missing, Ordering::Relaxed);
        if missing != std::mem::replace(&mut reported, missing) && missing > 0 {
            tracing::info!(
                missing,
                "some shards have no reachable replica: views are unavailable"
            );
        }
    }
}

/// Whether this node answers view queries, locally or by forwarding.
pub(crate) fn describes_views(settings: &Settings) -> bool {
    settings.projections.enabled || !settings.node.has(Role::Query)
}

/// If the data directory is a copy, discards the read models that are ahead of the journal. Call this before any
/// shard starts.
pub(crate) async fn check_copy(settings: &Settings, journal: &Journal) -> Result<(), NodeError> {
    if !journal.is_copy() {
        return Ok(());
    }
    let log_end = |shard| {
        let has_replica = matches!(journal.log_bounds(shard), Ok(Some(_)));
        has_replica.then(|| journal.logged_position(shard))
    };
    let data_dir = &settings.node.data_dir;
    let stores = files::sqlite_stores(data_dir).map_err(|source| OpenError::Io {
        path: data_dir.clone(),
        source: Arc::new(source),
    })?;
    for store in stores {
        discard_if_ahead(&files::sqlite_path(data_dir, &store), log_end).await?;
    }
    Ok(())
}
