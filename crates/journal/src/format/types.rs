//! The journal's input and output types: options, log entries and the two error types of the write
//! side.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;

use super::disk::DiskError;

/// The owner of a data directory, fixed when it is formatted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// `cluster.name`.
    pub cluster_name: String,
    /// `node.id`.
    pub node_id: u64,
    /// `cluster.shards`: number of shards, at least 1.
    pub shards: u32,
}

/// The state that survives a replica's discard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetainedState {
    /// The Raft vote.
    pub vote: Bytes,
    /// Opaque here: where the leader's log ended when the replica was removed. The next replica of the shard on
    /// this node denies its vote to a candidate whose log ends earlier.
    pub note: Bytes,
}

/// How a journal is opened.
#[derive(Debug, Clone)]
pub struct JournalOptions {
    /// Created if missing. Must be on a local file system.
    pub data_dir: PathBuf,
    /// The directory's expected owner.
    pub identity: Identity,
    /// Free bytes below which [`is_full`](crate::Journal::is_full) turns true; 0 turns the
    /// check off. At least three write buffers are sensible.
    pub reserve_free_bytes: u64,
    /// Bytes of log that are held in memory before they are flushed to a table file. A larger buffer gives fewer,
    /// larger files. A smaller one gives a faster start after a crash.
    pub write_buffer_bytes: usize,
    /// The write buffer for index rows. Larger: less compaction. Smaller: less reindexing after a crash.
    pub index_write_buffer_bytes: usize,
    /// The cache size for blocks, filters and indexes.
    pub block_cache_bytes: usize,
    /// Bytes of the newest log entries that are cached per shard. Entries that are not yet written or not yet
    /// applied stay in memory even above this limit.
    pub log_cache_bytes_per_shard: usize,
    /// The size of the cache of states that the readers of this journal share.
    pub fold_cache_bytes: usize,
    /// How long an idempotency key is remembered, from the time of its command.
    pub idempotency_retention: Duration,
    /// Whether no idempotency key expires until [`Journal::set_clock_lead`](crate::Journal::set_clock_lead)
    /// reports that the members' clocks are known.
    pub waits_for_clocks: bool,
    /// How many table files RocksDB may keep open. Raised to at least 64; negative means no limit.
    pub max_open_files: i32,
    /// Whether peers can rebuild every local replica. If so, a database that is damaged as a whole is moved to
    /// the quarantine directory, and the journal still opens, with every shard reported as damaged.
    pub is_replicated: bool,
    /// Called when a write, an fsync or a raft group's read of its log failed.
    pub fatal: FatalHook,
}

impl JournalOptions {
    /// Default options for this directory and identity.
    #[must_use]
    pub fn new(data_dir: PathBuf, identity: Identity) -> Self {
        Self {
            data_dir,
            identity,
            reserve_free_bytes: 512 << 20,
            write_buffer_bytes: 64 << 20,
            index_write_buffer_bytes: 16 << 20,
            block_cache_bytes: 128 << 20,
            log_cache_bytes_per_shard: 1 << 20,
            fold_cache_bytes: 64 << 20,
            idempotency_retention: Duration::from_secs(24 * 3600),
            waits_for_clocks: false,
            max_open_files: 512,
            is_replicated: false,
            fatal: FatalHook::default(),
        }
    }
}

/// Handles a failed write, or a failed read of a Raft log. The default logs the error and exits with code 70:
/// after a failed write the disk's state is unknown, and after a failed read the Raft group has stopped. If the
/// hook returns after a failed write, the journal rejects further writes.
#[derive(Clone)]
pub struct FatalHook(Arc<dyn Fn(&StorageFailure) + Send + Sync>);

impl FatalHook {
    /// Wraps `hook`. Of a journal's failed writes, only the first is reported to it.
    pub fn new(hook: impl Fn(&StorageFailure) + Send + Sync + 'static) -> Self {
        Self(Arc::new(hook))
    }

    pub fn call(&self, failure: &StorageFailure) {
        (self.0)(failure);
    }
}

/// The exit code of a process whose disk failed: `EX_SOFTWARE` of sysexits.
pub const EXIT_STORAGE_FAILED: i32 = 70;

impl Default for FatalHook {
    fn default() -> Self {
        Self::new(|failure| {
            if matches!(failure, StorageFailure::Unreadable { .. }) {
                phalanx_base::error!(error = %failure, "the journal cannot be read; the node stops");
            } else {
                phalanx_base::error!(error = %failure, "the journal cannot be written; the node stops");
            }
            std::process::exit(EXIT_STORAGE_FAILED);
        })
    }
}

impl fmt::Debug for FatalHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FatalHook")
    }
}

/// One raft log entry as the journal stores it. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// The Raft log index.
    pub index: u64,
    /// The Raft log id, encoded by the caller and opaque here.
    pub meta: Bytes,
    /// The entry's content.
    pub payload: LogPayload,
}

/// What a log entry carries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogPayload {
    /// Commands' records in the order of their positions; not empty.
    Records(Arc<[Record]>),
    /// Anything else, opaque here.
    Other(Bytes),
}

impl LogEntry {
    /// Bytes of memory that the entry keeps alive, roughly.
    #[must_use]
    pub fn weight(&self) -> usize {
        /// The size of the `Record` struct and its stream name.
        const RECORD_OVERHEAD: usize = 160;
        let payload = match &self.payload {
            LogPayload::Records(records) => {
                let bytes = |record: &Record| record.bytes.len() + RECORD_OVERHEAD;
                records.iter().map(bytes).sum()
            }
            LogPayload::Other(bytes) => bytes.len(),
        };
        payload + self.meta.len() + size_of::<Self>()
    }
}

/// A record that is committed, with its place in the log.
#[derive(Debug, Clone)]
pub struct AppliedRecord {
    /// Index of its log entry.
    pub index: u64,
    /// The record's index within that entry.
    pub slot: u32,
    /// The record.
    pub record: Record,
}

/// How far a shard's log is applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// Index of the last applied entry.
    pub index: u64,
    /// Opaque: raft's last applied log id and membership.
    pub state: Bytes,
}

/// The bounds of a shard's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogBounds {
    /// Index of the first entry.
    pub first_index: u64,
    /// Index of the last entry.
    pub last_index: u64,
    /// The last entry's `meta`.
    pub last_meta: Bytes,
}

/// A write's completion callback. Runs on the writer's thread and must not block.
pub type Done = Box<dyn FnOnce(Result<(), StorageFailure>) + Send>;

/// Why a write failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StorageFailure {
    /// The disk failed. Nothing is known about what it holds, so the process must end.
    #[error("failed to write to {what}: {source}")]
    Disk {
        /// The file or table.
        what: String,
        /// The underlying error.
        #[source]
        source: Arc<dyn std::error::Error + Send + Sync>,
    },
    /// A Raft group could not read its log and has stopped participating, so the process must exit.
    #[error("failed to read {what}: {source}")]
    Unreadable {
        /// Which log.
        what: String,
        /// The underlying error.
        #[source]
        source: Arc<dyn std::error::Error + Send + Sync>,
    },
    /// The journal takes no more writes: it was shut down, or it failed before.
    #[error("the journal is closed")]
    Closed,
    /// The shard's stored bytes are damaged.
    #[error("shard {shard} is refused: {reason}")]
    Refused {
        /// The shard.
        shard: ShardId,
        /// A description of the damage.
        reason: String,
    },
    /// The write was out of log order. Nothing was written.
    #[error("shard {shard}: {what}: expected {expected}, got {got}")]
    OutOfOrder {
        /// The shard.
        shard: ShardId,
        /// Which number was unexpected, as named in the error message.
        what: &'static str,
        /// The expected value.
        expected: u64,
        /// The actual value.
        got: u64,
    },
}

impl StorageFailure {
    /// Whether the disk refused a write because a stored checksum is wrong, and not because I/O failed.
    pub fn is_corruption(&self) -> bool {
        let Self::Disk { source, .. } = self else {
            return false;
        };
        matches!(source.downcast_ref(), Some(DiskError::Corrupt(_)))
    }
}

/// Why a journal did not open.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process, or another journal in this process, holds the lock.
    #[error("the data directory {} is in use by another process (lock file {}{holder})",
        data_dir.display(), lock.display())]
    Locked {
        /// The directory.
        data_dir: PathBuf,
        /// The lock file.
        lock: PathBuf,
        /// The text `, process N`, or empty if the lock holder is unknown.
        holder: String,
    },
    /// The directory was formatted with a different [`Identity`].
    #[error("`{key}` is {configured}, but {} was formatted with {stored}; change it back, or set \
             `node.data_dir` to an empty directory", data_dir.display())]
    Mismatch {
        /// The setting's name.
        key: &'static str,
        /// The stored value.
        stored: String,
        /// The configured value.
        configured: String,
        /// The directory.
        data_dir: PathBuf,
    },
    /// The path is not a data directory.
    #[error("{} is not a node's data directory: it has no file `{file}`", data_dir.display())]
    Missing {
        /// The directory.
        data_dir: PathBuf,
        /// The missing file.
        file: &'static str,
    },
    /// The directory is not empty, but holds no journal.
    #[error("{} holds {found} but no format file; refusing to format it", data_dir.display())]
    Foreign {
        /// The directory.
        data_dir: PathBuf,
        /// One of the unexpected entries.
        found: String,
    },
    /// A newer release wrote the directory.
    #[error("{} has format version {found}; this release reads up to {supported}", file.display())]
    Newer {
        /// The format file.
        file: PathBuf,
        /// The stored version.
        found: u32,
        /// The newest supported version.
        supported: u32,
    },
    /// A file that every shard needs is damaged: no shard can be served.
    #[error("{} is damaged, which affects shards {shards}: {reason}", file.display())]
    Damaged {
        /// The file.
        file: PathBuf,
        /// The affected shards.
        shards: String,
        /// A description of the damage.
        reason: String,
    },
    /// A read failed during a shard's startup check. The failure may be transient, so it is not treated as damage.
    #[error("failed to read the end of shard {shard}: {source}")]
    Unreadable {
        /// The shard.
        shard: ShardId,
        /// The underlying error.
        #[source]
        source: Arc<dyn std::error::Error + Send + Sync>,
    },
    /// An I/O operation failed.
    #[error("failed to open {}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: Arc<dyn std::error::Error + Send + Sync>,
    },
}
