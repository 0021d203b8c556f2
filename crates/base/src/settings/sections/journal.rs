//! Section `[journal]`: the journal's disk and memory use.
//!
//! No setting weakens durability: a reply always follows the sync of its events.

use std::time::Duration;

use crate::settings::declaration::section;

section! {
    /// The journal's disk and memory use.
    #[non_exhaustive]
    pub struct JournalSettings {
        /// Free disk space below which commands get 507, in bytes; 0 allows a full disk. Compaction sizes its files to
        /// fit into this reserve. Larger gives fewer files; smaller uses more of the disk.
        #[key(range = 0..=1_099_511_627_776)]
        pub reserve_free_bytes: u64 = 256 << 20,
        /// Write buffer for log entries before they are flushed to a table file, in bytes. Larger gives fewer and
        /// larger files; smaller recovers faster after a crash.
        #[key(range = 1_048_576..=4_294_967_296)]
        pub write_buffer_bytes: usize = 64 << 20,
        /// Write buffer for the stream index, the replies kept for retries and other small records, in bytes. Larger
        /// compacts less often; smaller saves memory.
        #[key(range = 1_048_576..=4_294_967_296)]
        pub index_write_buffer_bytes: usize = 16 << 20,
        /// Cache for blocks read from table files, in bytes. Larger saves disk reads for activations and histories;
        /// smaller leaves more memory for aggregates.
        #[key(range = 1_048_576..=1_099_511_627_776)]
        pub block_cache_bytes: usize = 256 << 20,
        /// Cache for each shard's newest log entries, in bytes. Larger lets a follower lag further before its leader
        /// must read from disk; smaller saves memory for every shard.
        #[key(range = 65_536..=1_073_741_824)]
        pub log_cache_bytes_per_shard: usize = 4 << 20,
        /// How long a reply is kept for retries with the same idempotency key, in seconds; 0 means for ever. With a
        /// limit, a sweep removes expired keys where they make up about a tenth of an index file. It runs twice per
        /// retention period, or less often to stay within 1 % of a core. A limit saves disk space, but a later retry
        /// then runs its command again.
        #[key(range = 0..=2_592_000)]
        pub idempotency_retention_s: u64 = 0,
        /// Maximum number of open table files; -1 keeps all open, 0 to 15 are refused, and other values below 64 count
        /// as 64. Larger reopens files less often; smaller saves file descriptors.
        #[key(range = -1..=1_000_000)]
        pub max_open_files: i32 = 512,
        /// Read rate of the background scrub, which checks the journal for corruption; 0 turns it off. Larger finds
        /// corruption sooner; smaller leaves more disk bandwidth for commands.
        #[key(range = 0..=10_737_418_240)]
        pub scrub_bytes_per_second: u64 = 8 << 20,
        /// Pause between scrub passes, in seconds; a pass also begins after each start. Larger reads less; smaller
        /// finds corruption sooner.
        #[key(range = 1..=31_536_000)]
        pub scrub_interval_s: u64 = 86_400,
        /// How long a replica's data is kept after it has moved to another node, in seconds. Larger lets a replica that
        /// moves back reuse it; smaller frees disk space sooner.
        #[key(range = 0..=31_536_000)]
        pub keep_moved_replicas_s: u64 = 300,
    }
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
