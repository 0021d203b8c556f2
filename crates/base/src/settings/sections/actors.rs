//! Section `[actors]`: limits on aggregates in memory and on admitted work.
//!
//! Invariant after validation: the in-flight limit per aggregate is at most the limit per shard, which is at most the
//! limit per node. Otherwise the narrower limit could never be reached.

use serde::{Deserialize, Serialize};

/// Aggregates in memory and the admission of commands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ActorSettings {
    /// Maximum number of aggregates with an actor, at about 8 KB each plus the state. Beyond it, the least
    /// recently used idle one is passivated.
    ///
    /// Default 50000, range 1 to 100000000. Larger saves activations; smaller saves memory.
    pub max_resident: usize,
    /// Maximum total encoded size of the states in memory, in bytes. Only states of 4 KiB or more count. Beyond the
    /// limit, the least recently used idle aggregates are passivated. A state in memory may take several times its
    /// encoded size.
    ///
    /// Default 268435456 (256 MiB), range 4096 to 1099511627776. Larger saves activations of large
    /// aggregates; smaller saves memory.
    pub max_resident_bytes: usize,
    /// Cache for the states of passivated aggregates, in bytes; 0 turns it off. A cached aggregate activates
    /// without a disk read, and a small one takes about 250 bytes.
    ///
    /// Default 268435456 (256 MiB), range 0 to 1099511627776.
    pub state_cache_bytes: usize,
    /// Cache for the states that views, watches and publications fold, in bytes; 0 turns it off. They share it, so
    /// each event is folded once. One aggregate may take a quarter of the cache.
    ///
    /// Default 67108864 (64 MiB), range 0 to 1099511627776.
    pub fold_cache_bytes: usize,
    /// Idle time after which an aggregate is passivated, in seconds. Passivation may happen up to 12.5%
    /// later.
    ///
    /// Default 120, range 1 to 86400. Larger saves activations; smaller frees memory sooner.
    pub idle_timeout_s: u64,
    /// Number of events between snapshots of an aggregate, on every replica. About every fourth snapshot is
    /// kept for reads of past states.
    ///
    /// Default 256, range 1 to 1000000. Larger writes less; smaller replays fewer events on activation.
    pub snapshot_every_events: u64,
    /// Minimum number of events since the last snapshot for passivation to write a new one. Below about ten
    /// events, a replay is as fast as a snapshot.
    ///
    /// Default 16, range 1 to 1000000. Larger writes less; smaller replays fewer events on the next
    /// activation.
    pub snapshot_on_passivation_events: u64,
    /// Maximum number of aggregates loaded from disk at once; at most `max_resident`.
    ///
    /// Default 64, range 1 to 65536. Larger warms up faster after a start; smaller leaves more disk bandwidth
    /// for commands.
    pub max_concurrent_activations: usize,
    /// Maximum number of commands in flight on the node, and separately of reads; further ones get 503.
    ///
    /// Default 8192, range 1 to 10000000. Larger absorbs higher peaks; smaller keeps queueing delay short.
    pub max_in_flight: usize,
    /// Maximum total size of the request bodies in flight, in bytes; further requests get 503. The same limit applies
    /// separately to reads and their large states. It must be at least `http.max_body_bytes`.
    ///
    /// Default 134217728 (128 MiB), range 1024 to 1099511627776. Larger absorbs higher peaks; smaller limits
    /// memory use under load.
    pub max_in_flight_bytes: usize,
    /// Maximum number of commands in flight per shard, and separately of reads; at most `max_in_flight`.
    ///
    /// Default 4096, range 1 to 10000000. Larger lets one busy shard use more of the node; smaller protects
    /// the other shards.
    pub max_in_flight_per_shard: usize,
    /// Maximum number of commands in flight per aggregate, and separately of reads; at most `max_in_flight_per_shard`.
    ///
    /// Default 1024, range 1 to 10000000. Larger lets one hot aggregate use more of its shard; smaller
    /// protects the other aggregates.
    pub max_in_flight_per_aggregate: usize,
}

impl Default for ActorSettings {
    fn default() -> Self {
        Self {
            max_resident: 50_000,
            max_resident_bytes: 256 * 1024 * 1024,
            state_cache_bytes: 256 * 1024 * 1024,
            fold_cache_bytes: 64 * 1024 * 1024,
            idle_timeout_s: 120,
            snapshot_every_events: 256,
            snapshot_on_passivation_events: 16,
            max_concurrent_activations: 64,
            max_in_flight: 8192,
            max_in_flight_bytes: 128 * 1024 * 1024,
            max_in_flight_per_shard: 4096,
            max_in_flight_per_aggregate: 1024,
        }
    }
}
