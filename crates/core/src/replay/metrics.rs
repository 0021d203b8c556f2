//! The counters of folded events.

use metrics::{counter, describe_counter};

/// Events folded to load an aggregate or a past state.
pub(super) const REPLAYED_EVENTS_TOTAL: &str = "phalanx_replayed_events_total";
/// Events folded in the background to refresh snapshots.
pub(super) const REFRESHED_EVENTS_TOTAL: &str = "phalanx_snapshot_refresh_events_total";

/// Aggregates that new code fails to replay, or replays to a different state although the state version is unchanged.
/// See `docs/runbook.md`.
pub(super) const STATE_DIFFERENCES_TOTAL: &str = "phalanx_state_differences_total";

/// Describes the counters, and initializes them to 0.
pub fn register() {
    describe_counter!(
        REPLAYED_EVENTS_TOTAL,
        "Events folded to load an aggregate or a past state"
    );
    describe_counter!(
        REFRESHED_EVENTS_TOTAL,
        "Events folded in the background to refresh snapshots"
    );
    describe_counter!(
        STATE_DIFFERENCES_TOTAL,
        "Aggregates whose replayed state changed with new code, although the state version is the same"
    );
    counter!(STATE_DIFFERENCES_TOTAL).increment(0);
    counter!(REPLAYED_EVENTS_TOTAL).increment(0);
    counter!(REFRESHED_EVENTS_TOTAL).increment(0);
}
