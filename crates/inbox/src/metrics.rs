//! The metrics of inboxes.

phalanx_actors::declare_metrics! {
    /// Events that were answered with 200: `handled`, or `ignored` for their type.
    pub(crate) fn inbox_events(inbox, outcome) -> Counter = "phalanx_inbox_events_total";
    /// Commands: `accepted`, `rejected`, `retryable`, `repeated`, or `conflict` for a reused id or signed body. See
    /// `docs/inbox.md`.
    pub(crate) fn inbox_commands(inbox, outcome) -> Counter = "phalanx_inbox_commands_total";
}

/// Starts the counters of an inbox at 0.
pub(crate) fn register_inbox(inbox: &'static str) {
    for outcome in ["handled", "ignored"] {
        inbox_events(inbox, outcome).increment(0);
    }
    for outcome in ["accepted", "rejected", "repeated", "conflict", "retryable"] {
        inbox_commands(inbox, outcome).increment(0);
    }
}
