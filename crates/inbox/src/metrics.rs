//! The metrics of inboxes.

use metrics::{Counter, counter, describe_counter};

/// Events that were answered with 200: `handled`, or `ignored` for their type. Labels: `inbox`, `outcome`.
const INBOX_EVENTS: &str = "phalanx_inbox_events_total";
/// Commands: `accepted`, `rejected`, `retryable`, `repeated`, or `conflict` for a reused id or signed body. See
/// `docs/inbox.md`. Labels: `inbox`, `outcome`.
const INBOX_COMMANDS: &str = "phalanx_inbox_commands_total";

pub(crate) fn describe_inbox(inbox: &'static str) {
    describe_counter!(INBOX_EVENTS, "Events that an inbox has acknowledged");
    describe_counter!(INBOX_COMMANDS, "Commands of an inbox, by their outcome");
    for outcome in ["handled", "ignored"] {
        inbox_events(inbox, outcome).increment(0);
    }
    for outcome in ["accepted", "rejected", "repeated", "conflict", "retryable"] {
        inbox_commands(inbox, outcome).increment(0);
    }
}

pub(crate) fn inbox_events(inbox: &'static str, outcome: &'static str) -> Counter {
    counter!(INBOX_EVENTS, "inbox" => inbox, "outcome" => outcome)
}

pub(crate) fn inbox_commands(inbox: &'static str, outcome: &'static str) -> Counter {
    counter!(INBOX_COMMANDS, "inbox" => inbox, "outcome" => outcome)
}
