//! Opens a node's journal as its settings say.

use std::sync::Arc;

use phalanx_actors::replay::ports::Clock;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_base::settings::Settings;
use phalanx_journal::{Identity, Journal, JournalOptions, OpenError, Storage};

use crate::node::care::{ballast, restart};
use crate::node::members::other_clusters;
use crate::node::{NodeError, members, read_side};

pub(crate) fn journal_options(settings: &Settings) -> JournalOptions {
    let identity = Identity {
        cluster_name: settings.cluster.name.clone(),
        node_id: settings.node.id,
        shards: settings.cluster.shards,
    };
    let journal = &settings.journal;
    JournalOptions {
        reserve_free_bytes: journal.reserve_free_bytes,
        write_buffer_bytes: journal.write_buffer_bytes,
        index_write_buffer_bytes: journal.index_write_buffer_bytes,
        block_cache_bytes: journal.block_cache_bytes,
        log_cache_bytes_per_shard: journal.log_cache_bytes_per_shard,
        fold_cache_bytes: settings.actors.fold_cache_bytes,
        idempotency_retention: journal.key_lifetime(),
        waits_for_clocks: true,
        max_open_files: journal.max_open_files,
        is_replicated: members::is_replicated(settings),
        fatal: restart::fatal_hook(settings.node.data_dir.clone()),
        ..JournalOptions::new(settings.node.data_dir.clone(), identity)
    }
}

pub(super) async fn open_journal(
    settings: &Settings,
    clock: Arc<dyn Clock>,
) -> Result<Journal, NodeError> {
    ballast::release_if_needed(&settings.node.data_dir);
    let options = journal_options(settings);
    let boundaries = settings.cluster.boundaries.clone();
    let settings = settings.clone();
    let open = move || {
        let journal = Journal::open_with(
            &options,
            Some(&boundaries),
            Storage::RocksDb,
            Arc::clone(&clock),
        )?;
        if !other_clusters::may_start_over(&settings, &journal) {
            return Ok(journal);
        }
        tracing::info!(
            "discarding this node's empty single-node cluster and starting over with the configured peers"
        );
        // Delete the views too. The log that is being discarded may hold a record of event shapes, and the
        // views' offsets may already be past it. The new cluster begins its own backup.
        let removed = read_side::remove_files(&options.data_dir)
            .and_then(|()| phalanx_backup::forget_backup(&options.data_dir));
        removed.map_err(|source| OpenError::Io {
            path: options.data_dir.clone(),
            source: Arc::new(source),
        })?;
        journal.start_over(&options)?;
        Journal::open(&options, Storage::RocksDb, clock)
    };
    let tasks = Tasks::current();
    let open = move || tasks.run("journal-open", || Journal::on_blocking_thread(open));
    let opened = tokio::task::spawn_blocking(open).await;
    match opened {
        Ok(result) => Ok(result?),
        Err(error) => Err(NodeError::Runtime(std::io::Error::other(error))),
    }
}
