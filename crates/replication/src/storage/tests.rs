//! openraft's own storage suite, on RocksDB and on the simulated disk.
//!
//! The suite asks for everything that openraft relies on: order, visibility, votes, truncation,
//! purging, the applied state, snapshots.

use std::path::Path;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use metrics_exporter_prometheus::PrometheusBuilder;
use openraft::entry::RaftEntry as _;
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _, RaftLogStorageExt as _};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::{EntryOf, LogIdOf};
use openraft::{EntryPayload, StorageError};
use phalanx_actors::replay::ports::SystemClock;
use phalanx_journal::{Identity, Journal, JournalOptions, MemoryDisk, Storage};
use tempfile::TempDir;

use super::log_store::ShardLog;
use super::state_machine::ShardIndex;
use super::types::TypeConfig;

/// The storage backend under test.
#[derive(Clone, Copy)]
enum Backend {
    RocksDb,
    Memory,
}

fn open(directory: &Path, storage: Storage) -> Journal {
    let identity = Identity {
        cluster_name: "suite".to_owned(),
        node_id: 1,
        shards: 2,
    };
    let options = JournalOptions {
        reserve_free_bytes: 0,
        ..JournalOptions::new(directory.to_owned(), identity)
    };
    Journal::open(&options, storage, Arc::new(SystemClock::default())).unwrap()
}

impl StoreBuilder<TypeConfig, ShardLog, ShardIndex, TempDir> for Backend {
    async fn build(&self) -> Result<(TempDir, ShardLog, ShardIndex), StorageError<TypeConfig>> {
        let directory = tempfile::tempdir().unwrap();
        let storage = match self {
            Self::RocksDb => Storage::RocksDb,
            Self::Memory => Storage::Memory(MemoryDisk::inline()),
        };
        let journal = open(directory.path(), storage);
        let index = ShardIndex::open(journal.clone(), 1).unwrap();
        Ok((directory, ShardLog::new(journal, 1), index))
    }
}

fn run(on: Backend) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(Suite::test_all(on)).unwrap();
}

#[test]
fn the_journal_on_rocksdb_passes_the_storage_suite() {
    run(Backend::RocksDb);
}

#[test]
fn the_journal_on_the_simulated_disk_passes_the_storage_suite() {
    run(Backend::Memory);
}

#[test]
fn a_log_that_is_only_on_disk_is_not_read_on_a_runtime_worker() {
    const ENTRIES: u64 = 5_000;
    let id = |index| LogIdOf::<TypeConfig>::new_term_index(1, index);
    let blank = move |index| EntryOf::<TypeConfig>::new(id(index), EntryPayload::Blank);
    let recorder = PrometheusBuilder::new().build_recorder();
    let _on_this_thread = metrics::set_default_local_recorder(&recorder);
    let has_worker_reads = || {
        let metrics = recorder.handle().render();
        !metrics.contains("\nphalanx_journal_worker_reads_total 0\n")
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let directory = tempfile::tempdir().unwrap();
    let mut log = ShardLog::new(open(directory.path(), Storage::RocksDb), 1);
    let entries: Vec<_> = (0..ENTRIES).map(blank).collect();
    runtime
        .block_on(log.blocking_append(entries.clone()))
        .unwrap();
    drop(log);

    let journal = open(directory.path(), Storage::RocksDb);
    let mut log = ShardLog::new(journal.clone(), 1);
    let reads = runtime.spawn(async move {
        let for_follower = log.limited_get_log_entries(0, 300).await.unwrap();
        assert_eq!(for_follower, entries[..300]);
        let at_start = log.try_get_log_entries(1_000..1_010).await.unwrap();
        assert_eq!(at_start, entries[1_000..1_010]);
        let to_apply = log.entries_stream(2_000..ENTRIES).await;
        let to_apply: Vec<_> = to_apply.try_collect().await.unwrap();
        assert_eq!(to_apply, entries[2_000..]);
        log.truncate_after(Some(id(1_500))).await.unwrap();
        let state = log.get_log_state().await.unwrap();
        assert_eq!(state.last_log_id, Some(id(1_500)));
    });
    runtime.block_on(reads).unwrap();
    assert!(!has_worker_reads());

    let direct = runtime.spawn(async move { journal.read_log(1, 0..1, 1).unwrap() });
    runtime.block_on(direct).unwrap();
    assert!(has_worker_reads(), "such a read would have been counted");
}
