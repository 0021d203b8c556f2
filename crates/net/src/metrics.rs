//! The routing and leadership metrics.

use metrics::{Counter, Histogram};

use phalanx_actors::format::record::Record;

phalanx_actors::declare_metrics! {
    /// Forwarded requests: `answered`, `not_sent`, `unknown` or `refused`. `not_here` counts the answered ones whose
    /// receiver did not lead.
    fn forwards(outcome) -> Counter = "phalanx_forwards_total";
    /// Time of a forwarded request.
    fn forward_duration() -> Histogram = "phalanx_forward_duration_seconds";
    /// Leader changes that this node heard of.
    pub(crate) fn leader_changes() -> Counter = "phalanx_leader_changes_total";
    /// Times that this node began to serve a shard as its leader.
    pub fn elections_won() -> Counter = "phalanx_elections_won_total";
    /// Shards that this node leads with a quorum.
    pub fn shards_led() -> Gauge = "phalanx_shards_led";
    /// Shards of the cluster.
    pub fn shards() -> Gauge = "phalanx_shards";
    /// 1 while free space is below `journal.reserve_free_bytes`.
    pub fn disk_full() -> Gauge = "phalanx_disk_full";
    /// Log entries that the peer's slowest replica lacks, among shards led here. Counts the whole log if the peer has
    /// not answered since the election.
    pub fn replication_lag(peer) -> Gauge = "phalanx_replication_lag_entries";
    /// Damaged replicas of this node that were rebuilt.
    pub fn replica_repairs() -> Counter = "phalanx_replica_repairs_total";
    /// Events fetched from other members for views and streams.
    fn feed_events() -> Counter = "phalanx_feed_remote_events_total";
    /// Changes of the member that supplies a shard's events.
    fn feed_switches() -> Counter = "phalanx_feed_switches_total";
    /// Long polls of other members' replicas. The label `duty` is `source` for the member that supplies the events, and
    /// `standby` for the others.
    fn feed_polls(duty) -> Counter = "phalanx_feed_polls_total";
    /// Shards whose events are fetched from the peer because this node has no up-to-date replica. It is 0 if no view or
    /// other reader needs the events.
    pub fn followed_shards(peer) -> Gauge = "phalanx_feed_followed_shards";
    /// Expiry of this node's certificate, in Unix time; only with TLS.
    pub(crate) fn certificate_expiry() -> Gauge = "phalanx_tls_certificate_expiry_timestamp_seconds";
    /// Changed certificate files: `loaded` or `refused`.
    pub(crate) fn certificate_loads(outcome) -> Counter = "phalanx_tls_certificate_loads_total";
}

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
        Self {
            answered: forwards("answered"),
            not_here: forwards("not_here"),
            not_sent: forwards("not_sent"),
            unknown: forwards("unknown"),
            refused: forwards("refused"),
            seconds: forward_duration(),
        }
    }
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
        Self {
            events: feed_events(),
            switches: feed_switches(),
            source_polls: feed_polls("source"),
            standby_polls: feed_polls("standby"),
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
