//! Tracks the long streams whose state comes from a snapshot written by older code, until the current code has replayed
//! them in the background.
//!
//! An actor adds its stream when it loads such a snapshot, and reloads once the stream is removed.

use std::collections::BTreeMap;

use metrics::Gauge;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::api::names::StreamName;

crate::declare_metrics! {
    /// Aggregates that were loaded from a snapshot written by older code, and are waiting to be replayed.
    fn unverified_aggregates() -> Gauge = "phalanx_unverified_aggregates";
}

/// One node's unverified streams.
#[derive(Debug)]
pub struct Unverified {
    /// Maps each stream to its sequence number when it was last added.
    streams: Mutex<BTreeMap<StreamName, u64>>,
    added: Notify,
    gauge: Gauge,
}

impl Default for Unverified {
    fn default() -> Self {
        Self {
            streams: Mutex::default(),
            added: Notify::new(),
            gauge: unverified_aggregates(),
        }
    }
}

impl Unverified {
    /// Queues a stream for replay.
    pub fn add(&self, stream: &StreamName, sequence: u64) {
        if self
            .streams
            .lock()
            .insert(stream.clone(), sequence)
            .is_none()
        {
            self.gauge.increment(1);
            self.added.notify_one();
        }
    }

    /// Marks a stream's replay as finished.
    pub fn remove(&self, stream: &StreamName) {
        if self.streams.lock().remove(stream).is_some() {
            self.gauge.decrement(1);
        }
    }

    pub fn contains(&self, stream: &StreamName) -> bool {
        self.streams.lock().contains_key(stream)
    }

    /// Whether no stream awaits replay.
    pub fn is_empty(&self) -> bool {
        self.streams.lock().is_empty()
    }

    /// The streams with their sequence numbers, shortest first.
    pub fn list(&self) -> Vec<(StreamName, u64)> {
        let mut streams = Vec::from_iter(self.streams.lock().clone());
        streams.sort_by_key(|(_, sequence)| *sequence);
        streams
    }

    /// Waits until a stream was added since the last call.
    pub async fn added(&self) {
        self.added.notified().await;
    }
}
