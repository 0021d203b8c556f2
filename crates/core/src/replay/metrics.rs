//! The counters of folded events.

crate::declare_metrics! {
    /// Events folded to load an aggregate or a past state.
    pub(super) fn replayed_events() -> Counter = "phalanx_replayed_events_total";
    /// Events folded in the background to refresh snapshots.
    pub(super) fn refreshed_events() -> Counter = "phalanx_snapshot_refresh_events_total";
    /// Aggregates that new code fails to replay, or replays to a different state although the state version is
    /// unchanged. See `docs/runbook.md`.
    pub(super) fn state_differences() -> Counter = "phalanx_state_differences_total";
}

/// Initializes the counters to 0.
pub fn register() {
    state_differences().increment(0);
    replayed_events().increment(0);
    refreshed_events().increment(0);
}
