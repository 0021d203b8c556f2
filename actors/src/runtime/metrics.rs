//! The names of the core's metrics, and handles that are looked up once.

use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};
use metrics::{describe_counter, describe_gauge, describe_histogram};

/// Commands: `accepted`, `rejected` or `replayed`. Labels: `aggregate_type`, `outcome`.
pub const COMMANDS_TOTAL: &str = "phalanx_commands_total";
/// Aggregates that have an actor.
pub const AGGREGATES_RESIDENT: &str = "phalanx_actors_resident";
/// Aggregates loaded from the journal.
pub const ACTIVATIONS_TOTAL: &str = "phalanx_activations_total";
/// Aggregates being loaded.
pub const ACTIVATIONS_LOADING: &str = "phalanx_activations_loading";
/// The most aggregates that were being loaded at once since the start.
pub const ACTIVATIONS_LOADING_MOST: &str = "phalanx_activations_loading_most";
/// Time to load an aggregate, queueing included.
pub const ACTIVATION_SECONDS: &str = "phalanx_activation_duration_seconds";
/// Aggregates dropped from memory.
pub const PASSIVATIONS_TOTAL: &str = "phalanx_passivations_total";
/// Aggregates that panicked or cannot be folded.
pub const QUARANTINES_TOTAL: &str = "phalanx_quarantines_total";
/// Requests refused for lack of a permit or of memory.
pub const OVERLOADED_TOTAL: &str = "phalanx_overloaded_total";
/// Commands per log entry.
pub const BATCH_COMMANDS: &str = "phalanx_batch_commands";
/// Time from proposal to commit, mostly the fsync.
pub const COMMIT_SECONDS: &str = "phalanx_commit_duration_seconds";
/// Replies that waited for the same leadership check.
pub const GATE_ANSWERS: &str = "phalanx_read_gate_answers";
/// Time of one leadership check.
pub const GATE_SECONDS: &str = "phalanx_read_gate_duration_seconds";
/// Replies not sent because this node lost shard leadership before confirming them.
pub const GATE_REFUSED_TOTAL: &str = "phalanx_read_gate_refused_total";
/// Requests admitted and not answered, sampled five times a second.
pub const IN_FLIGHT: &str = "phalanx_requests_in_flight";

/// Size of the cache of passivated states.
const CACHE_BYTES: &str = "phalanx_state_cache_bytes";
/// Passivated aggregates whose state is cached.
const CACHE_ENTRIES: &str = "phalanx_state_cache_entries";
/// Aggregates started from the cache.
const CACHE_HITS_TOTAL: &str = "phalanx_state_cache_hits_total";
/// States evicted because the cache is full.
const CACHE_EVICTIONS_TOTAL: &str = "phalanx_state_cache_evictions_total";
/// Encoded size of the resident states, counting those of 4 KiB or more, plus the filters of idempotency keys.
const RESIDENT_BYTES: &str = "phalanx_actors_resident_bytes";
/// Idempotency keys that were looked up in the index.
const KEY_LOOKUPS_TOTAL: &str = "phalanx_key_lookups_total";
/// Idempotency key lookups that were skipped because an in-memory filter showed that the key was new.
const KEY_LOOKUPS_SAVED_TOTAL: &str = "phalanx_key_lookups_saved_total";
/// Transactions: `accepted`, `rejected` or `replayed`. The commands of an accepted one, and a command that
/// rejects one, also count in `phalanx_commands_total`. Labels: `outcome`.
const TRANSACTIONS_TOTAL: &str = "phalanx_transactions_total";

/// Counters of transactions answered as leader.
#[derive(Debug)]
pub(crate) struct TransactionMetrics {
    pub(crate) accepted: Counter,
    pub(crate) rejected: Counter,
    pub(crate) replayed: Counter,
}

impl Default for TransactionMetrics {
    fn default() -> Self {
        describe_counter!(TRANSACTIONS_TOTAL, "Transactions by outcome");
        let outcome = |outcome: &'static str| counter!(TRANSACTIONS_TOTAL, "outcome" => outcome);
        Self {
            accepted: outcome("accepted"),
            rejected: outcome("rejected"),
            replayed: outcome("replayed"),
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
        describe_gauge!(CACHE_BYTES, "Bytes of the state cache");
        describe_gauge!(CACHE_ENTRIES, "Passivated aggregates in the state cache");
        describe_counter!(CACHE_HITS_TOTAL, "Aggregates started from the state cache");
        describe_counter!(CACHE_EVICTIONS_TOTAL, "States evicted from the full cache");
        describe_gauge!(
            RESIDENT_BYTES,
            "Bytes of large aggregate states and idempotency key filters in memory"
        );
        describe_counter!(KEY_LOOKUPS_TOTAL, "Idempotency keys looked up in the index");
        describe_counter!(
            KEY_LOOKUPS_SAVED_TOTAL,
            "Idempotency key lookups skipped because a Bloom filter showed that the key was new"
        );
        Self {
            cache_bytes: gauge!(CACHE_BYTES),
            cache_entries: gauge!(CACHE_ENTRIES),
            cache_hits: counter!(CACHE_HITS_TOTAL),
            cache_evictions: counter!(CACHE_EVICTIONS_TOTAL),
            resident_bytes: gauge!(RESIDENT_BYTES),
            key_lookups: counter!(KEY_LOOKUPS_TOTAL),
            key_lookups_saved: counter!(KEY_LOOKUPS_SAVED_TOTAL),
        }
    }
}

/// One node's sequencer metrics.
#[derive(Debug)]
pub struct SequencerMetrics {
    /// See [`BATCH_COMMANDS`].
    pub batch_commands: Histogram,
    /// See [`COMMIT_SECONDS`].
    pub commit_seconds: Histogram,
    /// See [`GATE_ANSWERS`].
    pub gate_answers: Histogram,
    /// See [`GATE_SECONDS`].
    pub gate_seconds: Histogram,
    /// See [`GATE_REFUSED_TOTAL`].
    pub gate_refused: Counter,
}

impl Default for SequencerMetrics {
    fn default() -> Self {
        describe_histogram!(BATCH_COMMANDS, "Commands per log entry");
        describe_histogram!(COMMIT_SECONDS, "Seconds from proposal to commit");
        describe_histogram!(
            GATE_ANSWERS,
            "Replies that waited for the same leadership check"
        );
        describe_histogram!(GATE_SECONDS, "Seconds per leadership check");
        describe_counter!(
            GATE_REFUSED_TOTAL,
            "Replies not sent because this node lost shard leadership before confirming them"
        );
        Self {
            batch_commands: histogram!(BATCH_COMMANDS),
            commit_seconds: histogram!(COMMIT_SECONDS),
            gate_answers: histogram!(GATE_ANSWERS),
            gate_seconds: histogram!(GATE_SECONDS),
            gate_refused: counter!(GATE_REFUSED_TOTAL),
        }
    }
}

/// One node's metrics of aggregates in memory.
#[derive(Debug)]
pub struct ResidencyMetrics {
    /// See [`AGGREGATES_RESIDENT`].
    pub resident: Gauge,
    /// See [`PASSIVATIONS_TOTAL`].
    pub passivations: Counter,
    /// See [`QUARANTINES_TOTAL`].
    pub quarantines: Counter,
    /// See [`OVERLOADED_TOTAL`].
    pub overloaded: Counter,
    /// See [`IN_FLIGHT`].
    pub in_flight: Gauge,
}

impl Default for ResidencyMetrics {
    fn default() -> Self {
        describe_gauge!(AGGREGATES_RESIDENT, "Aggregates in memory");
        describe_counter!(PASSIVATIONS_TOTAL, "Aggregates dropped from memory");
        describe_counter!(
            QUARANTINES_TOTAL,
            "Aggregates quarantined because their code failed or their events could not be replayed"
        );
        describe_counter!(
            OVERLOADED_TOTAL,
            "Requests refused because the node reached an in-flight or memory limit"
        );
        describe_gauge!(IN_FLIGHT, "Requests that are admitted and not yet answered");
        Self {
            resident: gauge!(AGGREGATES_RESIDENT),
            passivations: counter!(PASSIVATIONS_TOTAL),
            quarantines: counter!(QUARANTINES_TOTAL),
            overloaded: counter!(OVERLOADED_TOTAL),
            in_flight: gauge!(IN_FLIGHT),
        }
    }
}

/// Metrics of aggregate loading.
#[derive(Debug)]
pub struct ActivationMetrics {
    /// See [`ACTIVATIONS_TOTAL`].
    pub total: Counter,
    /// See [`ACTIVATIONS_LOADING`].
    pub loading: Gauge,
    /// See [`ACTIVATIONS_LOADING_MOST`].
    pub most: Gauge,
    /// See [`ACTIVATION_SECONDS`].
    pub seconds: Histogram,
}

impl Default for ActivationMetrics {
    fn default() -> Self {
        describe_counter!(ACTIVATIONS_TOTAL, "Aggregates loaded from the journal");
        describe_gauge!(ACTIVATIONS_LOADING, "Aggregates that are being loaded");
        describe_gauge!(
            ACTIVATIONS_LOADING_MOST,
            "Peak number of aggregates loading at once since the start"
        );
        describe_histogram!(
            ACTIVATION_SECONDS,
            "Seconds from the first request for an aggregate until it is in memory"
        );
        Self {
            total: counter!(ACTIVATIONS_TOTAL),
            loading: gauge!(ACTIVATIONS_LOADING),
            most: gauge!(ACTIVATIONS_LOADING_MOST),
            seconds: histogram!(ACTIVATION_SECONDS),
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
        describe_counter!(COMMANDS_TOTAL, "Commands by aggregate type and outcome");
        let outcome = |outcome: &'static str| counter!(COMMANDS_TOTAL, "aggregate_type" => aggregate_type, "outcome" => outcome);
        Self {
            accepted: outcome("accepted"),
            rejected: outcome("rejected"),
            replayed: outcome("replayed"),
        }
    }
}
