//! Section `[raft]`: election timing, and batch sizes for the disk and for replication.
//!
//! Invariant after validation: two heartbeats fit into the minimum election timeout, so one lost
//! message does not start an election.

use serde::{Deserialize, Serialize};

/// Election timing and batching.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct RaftSettings {
    /// Interval between a leader's heartbeats, in milliseconds.
    ///
    /// Default 200, range 5 to 10000. Larger saves messages, which are most of an idle node's work; smaller
    /// lets a lease survive longer pauses.
    pub heartbeat_interval_ms: u64,
    /// Minimum election delay, in milliseconds. After its leader has been silent for `election_timeout_max_ms`, a
    /// follower waits a further random time, of at least this length, before it starts an election. It must be at least
    /// two heartbeat intervals. With the defaults, a silent leader is replaced after 1.0 to 1.2 s. A follower whose
    /// connection to the leader is closed, as when the leader's process crashes, skips the random wait.
    ///
    /// Default 400, range 20 to 60000. Larger tolerates pauses and slow networks; smaller replaces a silent
    /// leader sooner.
    pub election_timeout_min_ms: u64,
    /// Maximum of the random wait before an election, in milliseconds; it must exceed `election_timeout_min_ms`. It
    /// is also the leader's lease: for so long after hearing from it, its followers elect no other.
    /// Use the same value on every member. After the value is lowered, the node's next start is delayed by the
    /// difference, so that earlier, longer leases can expire.
    ///
    /// Default 600, range 20 to 120000. A wider gap to the minimum makes split votes rarer; a narrower one
    /// limits the time without a leader.
    pub election_timeout_max_ms: u64,
    /// Maximum number of commands in one log entry.
    ///
    /// Default 1024, range 1 to 65536. Larger shares one disk write among more commands; smaller limits how
    /// long the first command waits for the last.
    pub max_batch_commands: usize,
    /// Size at which a log entry is closed, in bytes; a larger command gets an entry of its own.
    ///
    /// Default 1048576 (1 MiB), range 4096 to 67108864. Larger shares one disk write among more commands;
    /// smaller keeps messages and memory use small.
    pub max_batch_bytes: usize,
    /// Maximum number of log entries in flight per shard.
    ///
    /// Default 2, range 1 to 64. Larger hides disk and network latency; smaller gives fuller batches and
    /// fewer writes.
    pub proposals_in_flight: usize,
    /// How long the leader holds back and batches entries for a follower that is not needed for the quorum, in
    /// milliseconds; 0 sends to all followers immediately. A reply always waits for a quorum to sync.
    ///
    /// Default 20, range 0 to 25. Larger saves messages and syncs; smaller delays commands less when a follower that
    /// the quorum does need stalls.
    pub follower_rest_ms: u64,
}

impl Default for RaftSettings {
    fn default() -> Self {
        Self {
            heartbeat_interval_ms: 200,
            election_timeout_min_ms: 400,
            election_timeout_max_ms: 600,
            max_batch_commands: 1024,
            max_batch_bytes: 1024 * 1024,
            proposals_in_flight: 2,
            follower_rest_ms: 20,
        }
    }
}
