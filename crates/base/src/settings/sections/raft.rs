//! Section `[raft]`: election timing, and batch sizes for the disk and for replication.
//!
//! Invariant after validation: two heartbeats fit into the minimum election timeout, so one lost
//! message does not start an election.

use crate::settings::declaration::section;

section! {
    /// Election timing and batching.
    #[non_exhaustive]
    pub struct RaftSettings {
        /// Interval between a leader's heartbeats, in milliseconds. Larger saves messages, which are most of an idle
        /// node's work; smaller lets a lease survive longer pauses.
        #[key(range = 5..=10_000)]
        pub heartbeat_interval_ms: u64 = 200,
        /// Minimum extra wait before a follower starts an election, after its leader has been silent for
        /// `election_timeout_max_ms`, in milliseconds. It must be at least two heartbeat intervals. With the defaults,
        /// a silent leader is replaced after 1.0 to 1.2 s. A follower whose connection to the leader is closed, as
        /// after a crash of its process, skips this wait. Larger tolerates pauses and slow networks; smaller replaces a
        /// silent leader sooner.
        #[key(range = 20..=60_000)]
        pub election_timeout_min_ms: u64 = 400,
        /// Maximum of that extra wait, in milliseconds; it must exceed `election_timeout_min_ms`. It is also the
        /// leader's lease: for so long after hearing from it, its followers elect no other. Use the same value on every
        /// member. The first start after lowering it waits for the difference, so that longer leases can expire. A
        /// wider gap to the minimum makes split votes rarer; a narrower one limits the time without a leader.
        #[key(range = 20..=120_000)]
        pub election_timeout_max_ms: u64 = 600,
        /// Maximum number of commands in one log entry. Larger shares one disk write among more commands; smaller
        /// limits how long the first command waits for the last.
        #[key(range = 1..=65_536)]
        pub max_batch_commands: usize = 1024,
        /// Size at which a log entry is closed, in bytes; a larger command gets an entry of its own. Larger shares one
        /// disk write among more commands; smaller keeps messages and memory use small. `transport.max_message_bytes`
        /// must be at least twice this plus 2 MiB.
        #[key(range = 4096..=67_108_864)]
        pub max_batch_bytes: usize = 1 << 20,
        /// Maximum number of log entries in flight per shard. Larger hides disk and network latency; smaller gives
        /// fuller batches and fewer writes.
        #[key(range = 1..=64)]
        pub proposals_in_flight: usize = 2,
        /// How long entries are batched for a follower that the quorum does not need, in milliseconds; 0 sends to all
        /// followers at once. A reply always waits for a quorum to sync. Larger saves messages and syncs; smaller
        /// delays commands less when the faster follower stalls.
        #[key(range = 0..=25)]
        pub follower_rest_ms: u64 = 20,
    }
}
