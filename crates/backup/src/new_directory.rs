//! Builds a single-node cluster's data directory from records.
//!
//! The data directory may be a mount point, so files are staged in a subfolder and moved up at the end. Invariant: the
//! format file moves last, and a node refuses a non-empty directory without it, so no node starts on a partial
//! directory. A transaction is never split across log entries.

mod unfounded;

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::group;
use phalanx_actors::format::record::Record;
use phalanx_actors::layout::Layout;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Journal as _, JournalError, SystemClock};
use phalanx_base::cluster_facts::ClusterFacts;
use phalanx_base::settings::Settings;
use phalanx_base::timeline::{self, TimelineName};
use phalanx_base::util::files::is_ignored_entry;
use phalanx_base::util::mounts;
use phalanx_base::util::ownership::Owner;
use phalanx_base::util::privacy;
use phalanx_cluster::membership::cache::MembershipCache;
use phalanx_journal::{
    Done, FatalHook, Identity, Journal, JournalOptions, OpenError, Storage, StorageFailure,
};
use phalanx_replication::storage::seed::LogSeed;
use rustix::fs::FlockOperation;
use tokio::sync::{oneshot, watch};

const STAGING: &str = "unfinished";
const LOCK: &str = "lock";
const FORMAT: &str = "format";
/// The size limit for the records in one log entry. A single record or transaction may exceed it.
const ENTRY_BYTES: usize = 128 << 10;
/// The maximum number of log entries that may be waiting to be written or indexed.
const MAX_PENDING_ENTRIES: usize = 32;

/// Why creating a data directory failed.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error("{} is not empty: it holds `{found}`; set node.data_dir to an empty directory", path.display())]
    NotEmpty { path: PathBuf, found: String },
    #[error("{} is in use by another process", path.display())]
    InUse { path: PathBuf },
    #[error(
        "the new node starts as a cluster of one, so its settings need cluster.bootstrap = true; other \
         nodes join it afterwards"
    )]
    NotFounder,
    #[error(
        "{} is not mounted, but /etc/fstab lists it, and mounting it later would hide node.data_dir; mount it, or \
         remove it from /etc/fstab",
        point.display()
    )]
    Unmounted { point: PathBuf },
    #[error("failed to write to {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Storage(#[from] StorageFailure),
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    Codec(#[from] CodecError),
}

/// A data directory under construction. Dropping it removes what was written.
#[derive(Debug)]
pub struct NewDirectory {
    // Fields drop in this order: the journal closes before its files are removed.
    shards: Vec<ShardBuffer>,
    journal: Journal,
    staging: Staging,
    node: u64,
    pending: VecDeque<Pending>,
    failure: watch::Receiver<Option<StorageFailure>>,
}

#[derive(Debug)]
struct ShardBuffer {
    log: LogSeed,
    records: Vec<Record>,
    bytes: usize,
    last_position: u64,
}

/// An in-flight log write.
#[derive(Debug)]
struct Pending {
    shard: ShardId,
    last_position: u64,
    written: oneshot::Receiver<Result<(), StorageFailure>>,
}

impl Pending {
    fn new(shard: ShardId, last_position: u64) -> (Self, Done) {
        let (sender, written) = oneshot::channel();
        let pending = Self {
            shard,
            last_position,
            written,
        };
        (pending, Box::new(move |result| drop(sender.send(result))))
    }
}

impl NewDirectory {
    /// Starts building a data directory in `node.data_dir`, which must be empty or absent, and locks it.
    pub fn create(settings: &Settings, layout: &Layout) -> Result<Self, DirectoryError> {
        if !settings.cluster.bootstrap {
            return Err(DirectoryError::NotFounder);
        }
        if let Some(point) = mounts::unmounted_above(&settings.node.data_dir) {
            return Err(DirectoryError::Unmounted { point });
        }
        unfounded::clear(&settings.node.data_dir)?;
        let staging = Staging::create(&settings.node.data_dir)?;
        let (node, shards) = (settings.node.id, layout.shards());
        let identity = Identity {
            cluster_name: settings.cluster.name.clone(),
            node_id: node,
            shards,
        };
        let (failed, failure) = watch::channel(None);
        let options = JournalOptions {
            reserve_free_bytes: 0,
            write_buffer_bytes: settings.journal.write_buffer_bytes,
            index_write_buffer_bytes: settings.journal.index_write_buffer_bytes,
            block_cache_bytes: 8 << 20,
            log_cache_bytes_per_shard: 0,
            idempotency_retention: settings.journal.key_lifetime(),
            max_open_files: settings.journal.max_open_files,
            // Report a fatal error through `failure`. The default hook would exit the process, and leave the
            // staged files behind.
            fatal: FatalHook::new(move |error| drop(failed.send_replace(Some(error.clone())))),
            ..JournalOptions::new(staging.path(), identity)
        };
        let journal = Journal::open_with(
            &options,
            Some(layout.boundaries()),
            Storage::RocksDb,
            Arc::new(SystemClock::default()),
        )?;
        let mut directory = Self {
            shards: Vec::new(),
            journal,
            staging,
            node,
            pending: VecDeque::new(),
            failure,
        };
        for shard in 0..shards {
            let (pending, done) = Pending::new(shard, 0);
            directory.pending.push_back(pending);
            directory.shards.push(ShardBuffer {
                log: LogSeed::begin(directory.journal.clone(), shard, node, done)?,
                records: Vec::new(),
                bytes: 0,
                last_position: 0,
            });
        }
        Ok(directory)
    }

    /// Gives the new cluster the facts of the one that it copies.
    pub(super) fn inherit(&self, facts: ClusterFacts) -> Result<(), DirectoryError> {
        let path = self.staging.path();
        facts.store(&path).map_err(io_error(&path))
    }

    /// The last position pushed to a shard.
    pub(super) fn last_position(&self, shard: ShardId) -> u64 {
        let buffer = self.shards.get(shard as usize);
        buffer.map_or(0, |buffer| buffer.last_position)
    }

    /// Appends a record, which must continue the shard's positions.
    pub async fn push(&mut self, shard: ShardId, record: Record) -> Result<(), DirectoryError> {
        let is_full = |buffer: &ShardBuffer| buffer.bytes + record.bytes.len() > ENTRY_BYTES;
        if self.shards.get(shard as usize).is_some_and(is_full) {
            self.write_entry(shard)?;
            self.settle(MAX_PENDING_ENTRIES).await?;
        }
        let Some(buffer) = self.shards.get_mut(shard as usize) else {
            let reason = "there is no such shard".to_owned();
            return Err(StorageFailure::Refused { shard, reason }.into());
        };
        buffer.bytes += record.bytes.len();
        buffer.last_position = record.last_position();
        buffer.records.push(record);
        Ok(())
    }

    /// Writes the remaining records, stores `timeline` as the new cluster's timeline, and moves the staged files
    /// into place, so that a node can start on the directory.
    pub async fn finish(mut self, timeline: TimelineName) -> Result<(), DirectoryError> {
        for shard in (0..).take(self.shards.len()) {
            self.write_entry(shard)?;
            let buffer = self.shards.get(shard as usize);
            if buffer.is_some_and(|buffer| !buffer.records.is_empty()) {
                let reason = "the shard's log ends in the middle of a transaction".to_owned();
                return Err(StorageFailure::Refused { shard, reason }.into());
            }
        }
        self.settle(0).await?;
        self.journal.shutdown();
        if let Some(failure) = self.failure.borrow().clone() {
            return Err(failure.into());
        }
        let Self {
            shards,
            journal,
            staging,
            node,
            ..
        } = self;
        drop((shards, journal));
        let path = staging.path();
        // This node is the only founder; any configured peers must join.
        let founders = BTreeMap::from([(node, String::new())]);
        MembershipCache::open(&path, node, founders, true, true).map_err(io_error(&path))?;
        if timeline.start > 0 {
            timeline::store(&path, timeline).map_err(io_error(&path))?;
        }
        staging.commit().map_err(io_error(&path))
    }

    /// Writes a shard's buffered records as one log entry. An incomplete transaction at the end stays in the buffer.
    fn write_entry(&mut self, shard: ShardId) -> Result<(), CodecError> {
        let Some(buffer) = self.shards.get_mut(shard as usize) else {
            return Ok(());
        };
        let whole = group::whole(&buffer.records);
        let records: Vec<Record> = buffer.records.drain(..whole).collect();
        let Some(last) = records.last() else {
            return Ok(());
        };
        let (pending, done) = Pending::new(shard, last.last_position());
        self.pending.push_back(pending);
        buffer.bytes = buffer.records.iter().map(|it| it.bytes.len()).sum();
        buffer.log.append(records, done)
    }

    /// Waits until no more than `allowed` entries are unwritten or unindexed.
    async fn settle(&mut self, allowed: usize) -> Result<(), DirectoryError> {
        while self.pending.len() > allowed
            && let Some(pending) = self.pending.pop_front()
        {
            let written = pending.written.await;
            written.unwrap_or(Err(StorageFailure::Closed))?;
            tokio::select! {
                indexed = self.journal.wait_indexed(pending.shard, pending.last_position) => indexed?,
                failure = self.failure.wait_for(Option::is_some) => {
                    let failure = failure.ok().and_then(|failure| failure.clone());
                    return Err(failure.unwrap_or(StorageFailure::Closed).into());
                }
            }
        }
        Ok(())
    }
}

/// The locked data directory and its staging folder.
#[derive(Debug)]
struct Staging {
    data_dir: PathBuf,
    existed: bool,
    owner: Option<Owner>,
    is_committed: bool,
    lock: File,
}

impl Staging {
    fn create(data_dir: &Path) -> Result<Self, DirectoryError> {
        let (existed, owner) = (data_dir.exists(), Owner::of(data_dir));
        fs::create_dir_all(data_dir).map_err(io_error(data_dir))?;
        let path = data_dir.to_owned();
        for entry in fs::read_dir(data_dir).map_err(io_error(data_dir))? {
            let name = entry.map_err(io_error(data_dir))?.file_name();
            if !is_ignored_entry(&name) && name != LOCK && name != STAGING {
                let found = name.to_string_lossy().into_owned();
                return Err(DirectoryError::NotEmpty { path, found });
            }
        }
        let lock = File::options()
            .create(true)
            .append(true)
            .open(path.join(LOCK));
        let lock = lock.map_err(io_error(data_dir))?;
        if rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Err(DirectoryError::InUse { path });
        }
        privacy::close_data_dir(data_dir);
        let staging = Self {
            data_dir: path,
            existed,
            owner,
            is_committed: false,
            lock,
        };
        // Remove the staging folder of an earlier attempt that was killed.
        if staging.path().exists() {
            fs::remove_dir_all(staging.path()).map_err(io_error(data_dir))?;
        }
        Ok(staging)
    }

    fn path(&self) -> PathBuf {
        self.data_dir.join(STAGING)
    }

    fn commit(mut self) -> io::Result<()> {
        let (from, to) = (self.path(), &self.data_dir);
        fs::remove_file(from.join(LOCK))?;
        if let Some(owner) = &self.owner {
            owner.hand_over()?;
        }
        for entry in fs::read_dir(&from)?.collect::<io::Result<Vec<_>>>()? {
            if entry.file_name() != FORMAT {
                fs::rename(entry.path(), to.join(entry.file_name()))?;
            }
        }
        File::open(to)?.sync_all()?;
        fs::rename(from.join(FORMAT), to.join(FORMAT))?;
        self.is_committed = true;
        fs::remove_dir(from)?;
        File::open(to)?.sync_all()?;
        File::open(to.join(".."))?.sync_all()
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if self.is_committed {
            // Unlock explicitly: a concurrently forked child would keep the lock after the file closes.
            self.lock.unlock().ok();
            return;
        }
        // Errors can be ignored. A node refuses to start on leftover files, and the next attempt removes them.
        fs::remove_dir_all(self.path()).ok();
        fs::remove_file(self.data_dir.join(LOCK)).ok();
        if !self.existed {
            fs::remove_dir(&self.data_dir).ok();
        }
    }
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> DirectoryError {
    let path = path.to_owned();
    move |source| DirectoryError::Io { path, source }
}
