//! Section `[actors]`: limits on aggregates in memory and on admitted work.
//!
//! Invariant after validation: admission limits nest (aggregate within shard within node), so each
//! has an effect.

use serde::{Deserialize, Serialize};

/// Aggregates in memory and the admission of commands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ActorSettings {
    /// Aggregates that have an actor, at about 8 KB each plus the state; beyond it the least recently
    /// used idle one is passivated.
    ///
    /// Default 50000, range 1 to 100000000. Larger saves activations; smaller saves memory.
    pub max_resident: usize,
    /// Encoded bytes of the resident states of 4 KiB or more; beyond it the least recently used idle
    /// ones are passivated. A state in memory may take several times its encoding.
    ///
    /// Default 268435456 (256 MiB), range 4096 to 1099511627776. Larger saves activations of large
    /// aggregates; smaller saves memory.
    pub max_resident_bytes: usize,
    /// Bytes of the cache of passivated aggregates' states, from which they start without the disk.
    ///
    /// Default 268435456 (256 MiB), range 0 (no cache) to 1099511627776. A small aggregate takes about
    /// 250 bytes.
    pub state_cache_bytes: usize,
    /// Time without a message after which an aggregate is passivated, in seconds; at most an
    /// eighth of it later.
    ///
    /// Default 120, range 1 to 86400. Larger saves activations; smaller frees memory sooner.
    pub idle_timeout_s: u64,
    /// Events between two snapshots of an aggregate.
    ///
    /// Default 256, range 1 to 1000000. Larger writes less; smaller makes activation replay fewer
    /// events.
    pub snapshot_every_events: u64,
    /// Events since the last snapshot from which an aggregate that is passivated writes another.
    ///
    /// Default 16, range 1 to 1000000. Larger writes less; smaller makes the next activation replay
    /// fewer events. Below some ten events a replay is as quick as a snapshot.
    pub snapshot_on_passivation_events: u64,
    /// Aggregates that may be loaded from disk at the same time.
    ///
    /// Default 64, range 1 to 65536, at most `max_resident`. Larger fills the memory faster after a
    /// start; smaller leaves the disk to commands.
    pub max_concurrent_activations: usize,
    /// Commands and reads that the node has admitted and not yet answered; further ones get 503.
    ///
    /// Default 8192, range 1 to 10000000. Larger absorbs higher peaks; smaller keeps the waiting
    /// time short.
    pub max_in_flight: usize,
    /// Bytes of the bodies of admitted requests, and as many again of large states on their way to
    /// readers; further ones get 503.
    ///
    /// Default 134217728 (128 MiB), range 1024 to 1099511627776, at least `http.max_body_bytes`.
    /// Larger absorbs higher peaks; smaller bounds the memory of a crowd.
    pub max_in_flight_bytes: usize,
    /// The same as `max_in_flight`, for one shard.
    ///
    /// Default 4096, range 1 to 10000000, at most `max_in_flight`. Larger lets one busy shard use
    /// more of the node; smaller protects the other shards from it.
    pub max_in_flight_per_shard: usize,
    /// The same as `max_in_flight`, for one aggregate.
    ///
    /// Default 1024, range 1 to 10000000, at most `max_in_flight_per_shard`. Larger lets one hot
    /// aggregate use more of its shard; smaller protects its neighbours.
    pub max_in_flight_per_aggregate: usize,
}

impl Default for ActorSettings {
    fn default() -> Self {
        Self {
            max_resident: 50_000,
            max_resident_bytes: 256 * 1024 * 1024,
            state_cache_bytes: 256 * 1024 * 1024,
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
