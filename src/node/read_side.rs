//! Builds a node's read side, if it has one.

mod catch_up;
pub(super) mod recorder;
pub(super) mod runner;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use phalanx_actors::projection::ProjectionRegistry;
use phalanx_actors::replay::ports::{Feed, Streams};
use phalanx_base::settings::Settings;
use phalanx_base::settings::values::roles::Role;
use phalanx_erasure::UnusedViews;
use phalanx_journal::Journal;
use phalanx_projection::{
    NodeOptions, ProjectionDeps, ProjectionOptions, Projections, StartError, StoreAddress,
    discard_if_ahead,
};

use super::NodeError;
use super::core::Core;
use super::shapes::Held;

/// The file with the read models, in the data directory.
const FILE: &str = "views.sqlite";

/// How often is looked which shards have a copy here.
const REPLICA_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Deletes the read models of a data directory that no node is serving from.
pub(super) fn remove_files(data_dir: &std::path::Path) -> std::io::Result<()> {
    for suffix in ["-wal", "-shm", ""] {
        phalanx_base::util::files::remove_if_present(&data_dir.join(format!("{FILE}{suffix}")))?;
    }
    Ok(())
}

/// The files that a purge must delete, unless the views keep their rows there.
pub(super) fn unused_files(settings: &Settings) -> UnusedViews {
    UnusedViews {
        data_dir: settings.node.data_dir.clone(),
        remove: remove_files,
    }
}

/// The committed events of all shards: of the journal alone where there are no other members.
pub(crate) fn feed(core: &Core, journal: &Journal) -> Arc<dyn Feed> {
    let feed: Arc<dyn Feed> = if core.router.has_peers() {
        Arc::new(core.feed.clone())
    } else {
        Arc::new(journal.clone())
    };
    Held::new(&core.model, feed)
}

/// The records of any aggregate.
pub(crate) fn streams(core: &Core) -> Arc<dyn Streams> {
    let streams: Arc<dyn Streams> = Arc::new(core.streams.clone());
    Held::new(&core.model, streams)
}

/// Counts the shards whose events can be had from nowhere, until it is dropped: members come and go.
async fn watch_copies(feed: Arc<dyn Feed>, missing_shards: Arc<AtomicUsize>) {
    let mut rounds = tokio::time::interval(REPLICA_POLL_INTERVAL);
    let mut told = 0;
    loop {
        rounds.tick().await;
        let missing = feed.unreadable_shards().len();
        missing_shards.store(missing, Ordering::Relaxed);
        if missing != std::mem::replace(&mut told, missing) && missing > 0 {
            tracing::info!(
                missing,
                "some shards have no reachable replica: views are unavailable"
            );
        }
    }
}

/// Whether this node answers queries of read models, by itself or by asking a member that has them.
pub(crate) fn describes_views(settings: &Settings) -> bool {
    settings.projections.enabled || !settings.node.has(Role::Query)
}

/// Discards read models that are newer than the copied directory in which they lie. Call it before any shard runs.
pub(crate) async fn check_copy(settings: &Settings, journal: &Journal) -> Result<(), NodeError> {
    if !journal.is_copy() {
        return Ok(());
    }
    let log_end = |shard| {
        let has_replica = matches!(journal.log_bounds(shard), Ok(Some(_)));
        has_replica.then(|| journal.logged_position(shard))
    };
    let path = settings.node.data_dir.join(FILE);
    Ok(discard_if_ahead(&path, log_end).await?)
}

/// Starts to fill what is registered; `None` when there is nothing or it is turned off.
async fn start(
    settings: &Settings,
    registry: &ProjectionRegistry,
    journal: &Journal,
    node: NodeOptions,
    missing_shards: Arc<AtomicUsize>,
    deps: ProjectionDeps,
) -> Result<Option<Projections>, StartError> {
    let wanted = settings.projections.enabled && settings.node.has(Role::Query);
    if registry.is_empty() || !wanted {
        return Ok(None);
    }
    let address = StoreAddress::parse(&settings.projections.store.0);
    for warning in StoreAddress::warnings(&settings.projections.store.0) {
        tracing::warn!("projections.store: {warning}");
    }
    let options = ProjectionOptions {
        // Loaded settings have passed this; a program that built its own hears of it here.
        address: address.map_err(|reason| StartError::Address { reason })?,
        cluster: settings.cluster.name.clone(),
        node: settings.node.id.to_string(),
        follow_interval: Duration::from_millis(settings.projections.follow_interval_ms),
        path: settings.node.data_dir.join(FILE),
        journal: journal.incarnation().to_string(),
        shards: settings.cluster.shards,
        missing_shards,
        batch_bytes: settings.projections.batch_bytes,
        commit_interval: Duration::from_millis(settings.projections.commit_interval_ms),
        unread_interval: Duration::from_millis(settings.projections.unread_interval_ms),
        cache_rows: settings.projections.cache_rows,
        read_connections: settings.projections.read_connections,
        check_at_start: settings.projections.check_at_start,
        check_interval: Duration::from_secs(settings.projections.check_interval_s),
    };
    Ok(Some(
        Projections::start_on(node, registry, options, deps).await?,
    ))
}
