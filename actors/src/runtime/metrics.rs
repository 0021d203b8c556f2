//! The metrics of commands and aggregates, and handles that are looked up once.

use metrics::{Counter, Gauge, Histogram};

crate::declare_metrics! {
    /// Commands: `accepted`, `rejected` or `replayed`.
    fn commands(aggregate_type, outcome) -> Counter = "phalanx_commands_total";
    /// Aggregates that have an actor.
    fn aggregates_resident() -> Gauge = "phalanx_actors_resident";
    /// Aggregates loaded from the journal.
    fn activations() -> Counter = "phalanx_activations_total";
    /// Aggregates being loaded.
    fn activations_loading() -> Gauge = "phalanx_activations_loading";
    /// The most aggregates that were being loaded at once since the start.
    fn activations_loading_most() -> Gauge = "phalanx_activations_loading_most";
    /// Time to load an aggregate, queueing included.
    fn activation_seconds() -> Histogram = "phalanx_activation_duration_seconds";
    /// Aggregates dropped from memory.
    fn passivations() -> Counter = "phalanx_passivations_total";
    /// Aggregates that panicked or cannot be folded.
    fn quarantines() -> Counter = "phalanx_quarantines_total";
    /// Requests refused for lack of a permit or of memory.
    fn overloaded() -> Counter = "phalanx_overloaded_total";
    /// Commands per log entry.
    fn batch_commands() -> Histogram = "phalanx_batch_commands";
    /// Time from proposal to commit, mostly the fsync.
    fn commit_seconds() -> Histogram = "phalanx_commit_duration_seconds";
    /// Replies that waited for the same leadership check.
    fn gate_answers() -> Histogram = "phalanx_read_gate_answers";
    /// Time of one leadership check.
    fn gate_seconds() -> Histogram = "phalanx_read_gate_duration_seconds";
    /// Replies not sent because this node lost shard leadership before confirming them.
    fn gate_refused() -> Counter = "phalanx_read_gate_refused_total";
    /// Requests admitted and not answered, sampled five times a second.
    fn in_flight() -> Gauge = "phalanx_requests_in_flight";
    /// Size of the cache of passivated states.
    fn cache_bytes() -> Gauge = "phalanx_state_cache_bytes";
    /// Passivated aggregates whose state is cached.
    fn cache_entries() -> Gauge = "phalanx_state_cache_entries";
    /// Aggregates started from the cache.
    fn cache_hits() -> Counter = "phalanx_state_cache_hits_total";
    /// States evicted because the cache is full.
    fn cache_evictions() -> Counter = "phalanx_state_cache_evictions_total";
    /// Encoded size of the resident states, counting those of 4 KiB or more, plus the filters of idempotency keys.
    fn resident_bytes() -> Gauge = "phalanx_actors_resident_bytes";
    /// Idempotency keys that were looked up in the index.
    fn key_lookups() -> Counter = "phalanx_key_lookups_total";
    /// Idempotency key lookups that were skipped because an in-memory filter showed that the key was new.
    fn key_lookups_saved() -> Counter = "phalanx_key_lookups_saved_total";
    /// Transactions: `accepted`, `rejected` or `replayed`. The commands of an accepted one, and a command that rejects
    /// one, also count in `phalanx_commands_total`.
    fn transactions(outcome) -> Counter = "phalanx_transactions_total";
}

/// Counters of transactions answered as leader.
#[derive(Debug)]
pub(crate) struct TransactionMetrics {
    pub(crate) accepted: Counter,
    pub(crate) rejected: Counter,
    pub(crate) replayed: Counter,
}

impl Default for TransactionMetrics {
    fn default() -> Self {
        Self {
            accepted: transactions("accepted"),
            rejected: transactions("rejected"),
            replayed: transactions("replayed"),
        }
    }
}

/// Metrics of the state cache, idempotency key filters and resident state sizes.
#[derive(Debug)]
pub(crate) struct MemoryMetrics {
    pub(crate) cache_bytes: Gauge,
    pub(crate) cache_entries: Gauge,
    pub(crate) cache_hits: Counter,
    pub(crate) cache_evictions: Counter,
    pub(crate) resident_bytes: Gauge,
    pub(crate) key_lookups: Counter,
    pub(crate) key_lookups_saved: Counter,
}

impl Default for MemoryMetrics {
    fn default() -> Self {
        Self {
            cache_bytes: cache_bytes(),
            cache_entries: cache_entries(),
            cache_hits: cache_hits(),
            cache_evictions: cache_evictions(),
            resident_bytes: resident_bytes(),
            key_lookups: key_lookups(),
            key_lookups_saved: key_lookups_saved(),
        }
    }
}

/// One node's sequencer metrics.
#[derive(Debug)]
pub struct SequencerMetrics {
    pub(crate) batch_commands: Histogram,
    pub(crate) commit_seconds: Histogram,
    pub(crate) gate_answers: Histogram,
    pub(crate) gate_seconds: Histogram,
    pub(crate) gate_refused: Counter,
}

impl Default for SequencerMetrics {
    fn default() -> Self {
        Self {
            batch_commands: batch_commands(),
            commit_seconds: commit_seconds(),
            gate_answers: gate_answers(),
            gate_seconds: gate_seconds(),
            gate_refused: gate_refused(),
        }
    }
}

/// One node's metrics of aggregates in memory.
#[derive(Debug)]
pub struct ResidencyMetrics {
    pub(crate) resident: Gauge,
    pub(crate) passivations: Counter,
    pub(crate) quarantines: Counter,
    pub(crate) overloaded: Counter,
    /// Sampled by the node, so that no request pays for it.
    pub in_flight: Gauge,
}

impl Default for ResidencyMetrics {
    fn default() -> Self {
        Self {
            resident: aggregates_resident(),
            passivations: passivations(),
            quarantines: quarantines(),
            overloaded: overloaded(),
            in_flight: in_flight(),
        }
    }
}

/// Metrics of aggregate loading.
#[derive(Debug)]
pub struct ActivationMetrics {
    pub(crate) total: Counter,
    pub(crate) loading: Gauge,
    pub(crate) most: Gauge,
    pub(crate) seconds: Histogram,
}

impl Default for ActivationMetrics {
    fn default() -> Self {
        Self {
            total: activations(),
            loading: activations_loading(),
            most: activations_loading_most(),
            seconds: activation_seconds(),
        }
    }
}

/// One aggregate type's command counters.
#[derive(Debug)]
pub struct CommandMetrics {
    /// Commands that stored events or needed none.
    pub accepted: Counter,
    /// Commands that the domain refused.
    pub rejected: Counter,
    /// Retries that got the stored reply.
    pub replayed: Counter,
}

impl CommandMetrics {
    /// Creates counters labelled with the type.
    #[must_use]
    pub fn new(aggregate_type: &'static str) -> Self {
        let outcome = |outcome| commands(aggregate_type, outcome);
        Self {
            accepted: outcome("accepted"),
            rejected: outcome("rejected"),
            replayed: outcome("replayed"),
        }
    }
}
