//! The names, labels and handles of the routing and leadership metrics.

use metrics::{Counter, Histogram, Unit, counter, histogram};
use metrics::{describe_counter, describe_gauge, describe_histogram, gauge};

use phalanx_actors::format::record::Record;

use super::NodeId;

/// Forwarded requests: `answered`, `not_sent`, `unknown` or `refused`. `not_here` counts the answered ones
/// whose receiver did not lead. Labels: `outcome`.
pub const FORWARDS: &str = "phalanx_forwards_total";
/// Time of a forwarded request.
pub const FORWARD_DURATION: &str = "phalanx_forward_duration_seconds";
/// Leader changes that this node heard of.
pub const LEADER_CHANGES: &str = "phalanx_leader_changes_total";
/// Times that this node began to serve a shard as its leader.
pub const ELECTIONS_WON: &str = "phalanx_elections_won_total";
/// Shards that this node leads with a quorum.
pub const SHARDS_LED: &str = "phalanx_shards_led";
/// Shards of the cluster.
const SHARDS: &str = "phalanx_shards";
/// 1 while free space is below `journal.reserve_free_bytes`.
const DISK_FULL: &str = "phalanx_disk_full";
/// Log entries that the peer's slowest replica lacks, among shards led here. Counts the whole log if the
/// peer has not answered since the election. Labels: `peer`.
pub const REPLICATION_LAG: &str = "phalanx_replication_lag_entries";

/// Damaged replicas of this node that were rebuilt.
pub const REPLICA_REPAIRS: &str = "phalanx_replica_repairs_total";

/// Events fetched from other members for views and streams.
pub const FEED_EVENTS: &str = "phalanx_feed_remote_events_total";
/// Changes of the member that supplies a shard's events.
pub const FEED_SWITCHES: &str = "phalanx_feed_switches_total";
/// Long polls of other members' replicas. The label `duty` is `source` for the member that supplies the events, and
/// `standby` for the others.
const FEED_POLLS: &str = "phalanx_feed_polls_total";
/// Shards whose events are fetched from the peer because this node has no up-to-date replica. It is 0 if no view or
/// other reader needs the events. Labels: `peer`.
const FEED_FOLLOWED: &str = "phalanx_feed_followed_shards";

/// Expiry of this node's certificate, in Unix time; only with TLS.
pub const CERTIFICATE_EXPIRY: &str = "phalanx_tls_certificate_expiry_timestamp_seconds";
/// Changed certificate files: `loaded` or `refused`. Labels: `outcome`.
pub const CERTIFICATE_LOADS: &str = "phalanx_tls_certificate_loads_total";

/// The router's forwarding metrics.
#[derive(Debug)]
pub struct ForwardMetrics {
    pub answered: Counter,
    pub not_here: Counter,
    pub not_sent: Counter,
    pub unknown: Counter,
    pub refused: Counter,
    pub seconds: Histogram,
}

impl Default for ForwardMetrics {
    fn default() -> Self {
        describe_counter!(FORWARDS, "Requests forwarded to another node");
        describe_histogram!(
            FORWARD_DURATION,
            Unit::Seconds,
            "Seconds from forwarding a request to its response"
        );
        let of = |outcome: &'static str| counter!(FORWARDS, "outcome" => outcome);
        Self {
            answered: of("answered"),
            not_here: of("not_here"),
            not_sent: of("not_sent"),
            unknown: of("unknown"),
            refused: of("refused"),
            seconds: histogram!(FORWARD_DURATION),
        }
    }
}

/// See [`LEADER_CHANGES`].
pub(crate) fn leader_changes() -> Counter {
    describe_counter!(LEADER_CHANGES, "Leader changes that this node has observed");
    counter!(LEADER_CHANGES)
}

/// See [`ELECTIONS_WON`].
pub fn elections_won() -> Counter {
    describe_counter!(
        ELECTIONS_WON,
        "Times that this node became a shard's leader"
    );
    counter!(ELECTIONS_WON)
}

/// Sets [`SHARDS_LED`].
pub fn set_shards_led(count: usize) {
    describe_gauge!(SHARDS_LED, "Shards that this node leads");
    gauge!(SHARDS_LED).set(count as f64);
}

/// Sets [`SHARDS`].
pub fn set_shards(count: usize) {
    describe_gauge!(SHARDS, "Shards of the cluster");
    gauge!(SHARDS).set(count as f64);
}

/// Sets [`DISK_FULL`].
pub fn set_disk_full(is_full: bool) {
    describe_gauge!(DISK_FULL, "Whether free disk space is below the reserve");
    gauge!(DISK_FULL).set(u8::from(is_full));
}

/// Sets [`REPLICATION_LAG`] of one peer.
pub fn set_lag(peer: NodeId, entries: u64) {
    describe_gauge!(
        REPLICATION_LAG,
        "How many log entries the peer's slowest replica is behind"
    );
    gauge!(REPLICATION_LAG, "peer" => peer.to_string()).set(entries as f64);
}

/// Exports [`REPLICA_REPAIRS`] before the first repair.
pub fn describe_replica_repairs() {
    describe_counter!(REPLICA_REPAIRS, "Damaged replicas that were rebuilt");
    counter!(REPLICA_REPAIRS).increment(0);
}

/// Increments [`REPLICA_REPAIRS`].
pub fn replica_repaired() {
    counter!(REPLICA_REPAIRS).increment(1);
}

/// Sets [`CERTIFICATE_EXPIRY`].
pub(crate) fn set_certificate_expiry(not_after: u64) {
    describe_gauge!(
        CERTIFICATE_EXPIRY,
        Unit::Seconds,
        "When this node's certificate expires, in Unix time"
    );
    gauge!(CERTIFICATE_EXPIRY).set(not_after as f64);
}

/// See [`CERTIFICATE_LOADS`].
pub(crate) fn certificate_loads(outcome: &'static str) -> Counter {
    describe_counter!(
        CERTIFICATE_LOADS,
        "Reloads of changed certificate files, by outcome"
    );
    counter!(CERTIFICATE_LOADS, "outcome" => outcome)
}

/// See [`FEED_FOLLOWED`].
pub fn set_followed_shards(peer: NodeId, shards: usize) {
    describe_gauge!(
        FEED_FOLLOWED,
        "Shards whose events are fetched from another node"
    );
    gauge!(FEED_FOLLOWED, "peer" => peer.to_string()).set(shards as f64);
}

/// The remote feed's metrics.
#[derive(Debug)]
pub struct FeedMetrics {
    events: Counter,
    switches: Counter,
    pub source_polls: Counter,
    pub standby_polls: Counter,
}

impl Default for FeedMetrics {
    fn default() -> Self {
        describe_counter!(FEED_EVENTS, "Events fetched from replicas on other nodes");
        describe_counter!(
            FEED_SWITCHES,
            "Times that this node switched to another member to fetch a shard's events"
        );
        describe_counter!(
            FEED_POLLS,
            "Requests that ask other nodes how far their replicas have committed"
        );
        Self {
            events: counter!(FEED_EVENTS),
            switches: counter!(FEED_SWITCHES),
            source_polls: counter!(FEED_POLLS, "duty" => "source"),
            standby_polls: counter!(FEED_POLLS, "duty" => "standby"),
        }
    }
}

impl FeedMetrics {
    /// Counts fetched events.
    pub fn fetched(&self, records: &[Record]) {
        let events = records.iter().map(|r| u64::from(r.event_count)).sum();
        self.events.increment(events);
    }

    /// Counts a switch to another member for fetching a shard's events.
    pub fn switched(&self) {
        self.switches.increment(1);
    }
}
