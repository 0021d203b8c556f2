//! Section `[journal]`: the journal's disk and memory use.
//!
//! No setting weakens durability: a reply always follows the sync of its events.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The journal's disk and memory use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct JournalSettings {
    /// Free disk space below which commands get 507, in bytes; 0 allows a full disk. Compaction sizes its
    /// files to fit into this reserve.
    ///
    /// Default 268435456 (256 MiB), range 0 to 1099511627776. Larger gives fewer files; smaller lets the journal fill
    /// more of the disk.
    pub reserve_free_bytes: u64,
    /// Write buffer for log entries before they are flushed to a table file, in bytes.
    ///
    /// Default 67108864 (64 MiB), range 1048576 to 4294967296. Larger gives fewer and larger files; smaller
    /// recovers faster after a crash.
    pub write_buffer_bytes: usize,
    /// Write buffer for the stream index, the replies kept for retries and other small records, in bytes.
    ///
    /// Default 16777216 (16 MiB), range 1048576 to 4294967296. Larger compacts less often; smaller saves
    /// memory.
    pub index_write_buffer_bytes: usize,
    /// Cache for blocks read from table files, in bytes.
    ///
    /// Default 268435456 (256 MiB), range 1048576 to 1099511627776. Larger saves disk reads for activations
    /// and histories; smaller leaves more memory for aggregates.
    pub block_cache_bytes: usize,
    /// Cache for each shard's newest log entries, in bytes.
    ///
    /// Default 4194304 (4 MiB), range 65536 to 1073741824. Larger lets a follower lag further before its
    /// leader must read from disk; smaller saves memory for every shard.
    pub log_cache_bytes_per_shard: usize,
    /// How long a reply is kept for retries with the same idempotency key, in seconds; 0 means for ever.
    ///
    /// Default 0, range 0 to 2592000. A limit saves disk space, but a later retry then runs its command again.
    pub idempotency_retention_s: u64,
    /// Maximum number of open table files; -1 keeps all open, and other values below 64 count as 64.
    ///
    /// Default 512; either -1, or 16 to 1000000. Larger reopens files less often; smaller saves file descriptors.
    pub max_open_files: i32,
    /// Read rate of the background scrub, which checks the journal for corruption; 0 turns it off.
    ///
    /// Default 8388608 (8 MiB), range 0 to 10737418240. Larger finds corruption sooner; smaller leaves more
    /// disk bandwidth for commands.
    pub scrub_bytes_per_second: u64,
    /// Pause between scrub passes, in seconds; a pass also begins after each start.
    ///
    /// Default 86400 (24 hours), range 1 to 31536000. Larger reads less; smaller finds corruption sooner.
    pub scrub_interval_s: u64,
    /// How long a replica's data is kept after it has moved to another node, in seconds.
    ///
    /// Default 300, range 0 to 31536000. Larger lets a replica that moves back reuse it; smaller frees disk
    /// space sooner.
    pub keep_moved_replicas_s: u64,
}

impl JournalSettings {
    /// How long idempotency keys last; [`Duration::MAX`] for ever.
    #[must_use]
    pub const fn key_lifetime(&self) -> Duration {
        match self.idempotency_retention_s {
            0 => Duration::MAX,
            seconds => Duration::from_secs(seconds),
        }
    }
}

impl Default for JournalSettings {
    fn default() -> Self {
        Self {
            reserve_free_bytes: 256 * 1024 * 1024,
            write_buffer_bytes: 64 * 1024 * 1024,
            index_write_buffer_bytes: 16 * 1024 * 1024,
            block_cache_bytes: 256 * 1024 * 1024,
            log_cache_bytes_per_shard: 4 * 1024 * 1024,
            idempotency_retention_s: 0,
            max_open_files: 512,
            scrub_bytes_per_second: 8 * 1024 * 1024,
            scrub_interval_s: 86_400,
            keep_moved_replicas_s: 300,
        }
    }
}
