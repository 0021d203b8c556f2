//! The batches that pull consumers hold. Leases exist only in the leader's memory, so a failover or
//! a seek makes every token stale.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use super::policy::Counts;
use crate::message::Run;

/// How many acknowledgements are remembered, to recognize retried calls.
const REMEMBERED_ACKS: usize = 256;

#[derive(Debug)]
pub(super) struct Lease {
    pub(super) runs: Vec<Run>,
    /// The subscription's success and failure counts when the lease was granted.
    pub(super) counts: Counts,
    pub(super) duration: Duration,
    until: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Leases {
    held: HashMap<u64, Lease>,
    recent_acks: VecDeque<u64>,
}

impl Leases {
    /// Returns the lease's random id.
    pub(super) fn grant(&mut self, runs: Vec<Run>, counts: Counts, duration: Duration) -> u64 {
        let id = rand::random();
        let lease = Lease {
            runs,
            counts,
            duration,
            until: Instant::now() + duration,
        };
        self.held.insert(id, lease);
        id
    }

    /// Renews a lease and returns its duration, or `None` if the lease is no longer held.
    pub(super) fn extend(&mut self, lease: u64) -> Option<Duration> {
        let lease = self.held.get_mut(&lease)?;
        lease.until = Instant::now() + lease.duration;
        Some(lease.duration)
    }

    /// Ends a lease that no consumer received, and returns its messages.
    pub(super) fn release(&mut self, lease: u64) -> Vec<Run> {
        let lease = self.held.remove(&lease);
        lease.map(|lease| lease.runs).unwrap_or_default()
    }

    /// Whether the lease is held and any of `ids` is not in it.
    pub(super) fn lacks_any(&self, lease: u64, ids: &[String]) -> bool {
        self.held.get(&lease).is_some_and(|Lease { runs, .. }| {
            let has = |id: &String| runs.iter().flatten().any(|message| message.id == *id);
            !ids.iter().all(has)
        })
    }

    /// Ends a lease and returns its messages, or `None` if the lease is stale. A repeated request succeeds, but returns
    /// no messages.
    pub(super) fn acknowledge(
        &mut self,
        lease: u64,
        request_id: u64,
    ) -> Option<(Vec<Run>, Counts)> {
        let Some(lease) = self.held.remove(&lease) else {
            return self
                .recent_acks
                .contains(&request_id)
                .then(Default::default);
        };
        self.recent_acks.push_front(request_id);
        self.recent_acks.truncate(REMEMBERED_ACKS);
        Some((lease.runs, lease.counts))
    }

    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.held.values().map(|lease| lease.until).min()
    }

    /// Removes and returns expired leases.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<Lease> {
        let expired = self.held.extract_if(|_, lease| lease.until <= now);
        expired.map(|(_, lease)| lease).collect()
    }
}
