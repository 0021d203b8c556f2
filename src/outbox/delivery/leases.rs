//! The batches that pull consumers hold. Leases exist only in the leader's memory, so a failover or
//! a seek makes every token stale.

use std::collections::{HashMap, VecDeque};

use tokio::time::Instant;

use crate::outbox::message::Run;

/// Acknowledgements that are remembered, because a call between nodes may be repeated.
const REMEMBERED_ACKS: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Leases {
    held: HashMap<u64, (Instant, Vec<Run>)>,
    recent_acks: VecDeque<u64>,
}

impl Leases {
    /// Returns the lease's random id.
    pub(super) fn grant(&mut self, runs: Vec<Run>, until: Instant) -> u64 {
        let id = rand::random();
        self.held.insert(id, (until, runs));
        id
    }

    /// Whether the lease is held and lacks a message with one of these ids.
    pub(super) fn lacks_any(&self, lease: u64, ids: &[String]) -> bool {
        self.held.get(&lease).is_some_and(|(_, runs)| {
            let has = |id: &String| runs.iter().flatten().any(|message| message.id == *id);
            !ids.iter().all(has)
        })
    }

    /// Ends a lease. `None` when it is stale; no runs when this request has ended it before.
    pub(super) fn acknowledge(&mut self, lease: u64, request_id: u64) -> Option<Vec<Run>> {
        let Some((_, runs)) = self.held.remove(&lease) else {
            return self.recent_acks.contains(&request_id).then(Vec::new);
        };
        self.recent_acks.push_front(request_id);
        self.recent_acks.truncate(REMEMBERED_ACKS);
        Some(runs)
    }

    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.held.values().map(|(until, _)| *until).min()
    }

    /// Ends the leases whose time is up, and returns their runs.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<Run> {
        let expired = self.held.extract_if(|_, (until, _)| *until <= now);
        expired.flat_map(|(_, (_, runs))| runs).collect()
    }
}
