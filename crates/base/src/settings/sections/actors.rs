//! Section `[actors]`: limits on aggregates in memory and on admitted work.
//!
//! Invariant after validation: the in-flight limit per aggregate is at most the limit per shard, which is at most the
//! limit per node. Otherwise the narrower limit could never be reached.

use crate::settings::declaration::section;

section! {
    /// Aggregates in memory and the admission of commands.
    #[non_exhaustive]
    pub struct ActorSettings {
        /// Maximum number of aggregates with an actor, at about 8 KB each plus the state. Beyond it, the least recently
        /// used idle one is passivated; a request waits a second for room. Larger saves activations; smaller saves
        /// memory.
        #[key(range = 1..=100_000_000)]
        pub max_resident: usize = 50_000,
        /// Maximum total encoded size of the resident states of 4 KiB or more, in bytes. Beyond it, the least recently
        /// used idle ones are passivated, except the newest. A state in memory may take several times its encoded size.
        /// Idempotency key filters, which avoid lookups of new keys, count too: 2 to 5 bytes per key, and at least 512
        /// per aggregate. No filter is created once half of this limit is in use. Larger saves activations of large
        /// aggregates; smaller saves memory.
        #[key(range = 4096..=1_099_511_627_776)]
        pub max_resident_bytes: usize = 256 << 20,
        /// Cache for the states of passivated aggregates, in bytes; 0 turns it off. A cached aggregate activates
        /// without a disk read, and a small one takes about 250 bytes. One state may take a quarter of the cache.
        #[key(range = 0..=1_099_511_627_776)]
        pub state_cache_bytes: usize = 256 << 20,
        /// Cache for the states that views, watches and publications fold, in bytes; 0 turns it off. They share it, so
        /// each event is folded once. One aggregate may take a quarter of the cache.
        #[key(range = 0..=1_099_511_627_776)]
        pub fold_cache_bytes: usize = 64 << 20,
        /// Idle time after which an aggregate is passivated, in seconds. Passivation may happen up to 12.5% later.
        /// Larger saves activations; smaller frees memory sooner.
        #[key(range = 1..=86_400)]
        pub idle_timeout_s: u64 = 120,
        /// Number of events between snapshots of an aggregate, on every replica. About every fourth snapshot is kept
        /// for reads of past states. Larger writes less; smaller replays fewer events on activation.
        #[key(range = 1..=1_000_000)]
        pub snapshot_every_events: u64 = 256,
        /// Minimum number of events since the last snapshot for passivation to write a new one. Below about ten events,
        /// a replay is as fast as a snapshot. Larger writes less; smaller replays fewer events on the next activation.
        #[key(range = 1..=1_000_000)]
        pub snapshot_on_passivation_events: u64 = 16,
        /// Maximum number of aggregates loaded from disk at once; at most `max_resident`. Larger warms up faster after
        /// a start; smaller leaves more disk bandwidth for commands.
        #[key(range = 1..=65_536)]
        pub max_concurrent_activations: usize = 64,
        /// Maximum number of commands in flight on the node, and separately of reads; further ones get 503. Larger
        /// absorbs higher peaks; smaller keeps queueing delay short.
        #[key(range = 1..=10_000_000)]
        pub max_in_flight: usize = 8192,
        /// Maximum total size of the request bodies in flight, and separately of reads and their large states, in
        /// bytes; further requests get 503. It must be at least `http.max_body_bytes`. Larger absorbs higher peaks;
        /// smaller limits memory use under load.
        #[key(range = 1024..=1_099_511_627_776)]
        pub max_in_flight_bytes: usize = 128 << 20,
        /// Maximum number of commands in flight per shard, and separately of reads; at most `max_in_flight`. Larger
        /// lets one busy shard use more of the node; smaller protects the other shards.
        #[key(range = 1..=10_000_000)]
        pub max_in_flight_per_shard: usize = 4096,
        /// Maximum number of commands in flight per aggregate, and separately of reads; at most
        /// `max_in_flight_per_shard`. Larger lets one hot aggregate use more of its shard; smaller protects the other
        /// aggregates.
        #[key(range = 1..=10_000_000)]
        pub max_in_flight_per_aggregate: usize = 1024,
    }
}
