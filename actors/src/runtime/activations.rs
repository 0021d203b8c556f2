//! Limits and measures concurrent loads of aggregates from the journal. Aggregates are loaded only
//! on demand.
//!
//! Invariant: a [`Slot`] is held only while reading and folding, never while waiting for anything
//! else, so a shard with a lagging index does not block loads on other shards.

pub(super) mod queue;

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Semaphore, SemaphorePermit};

use super::metrics::ActivationMetrics;

/// The slots that limit how many aggregates load at once.
#[derive(Debug)]
pub struct Activations {
    slots: Semaphore,
    loading: AtomicUsize,
    /// The peak number of concurrent loads.
    most: AtomicUsize,
    metrics: ActivationMetrics,
}

/// The right to load one aggregate.
#[derive(Debug)]
pub struct Slot<'a> {
    of: &'a Activations,
    _permit: Option<SemaphorePermit<'a>>,
}

impl Activations {
    /// Allows `limit` concurrent loads.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self {
            slots: Semaphore::new(limit),
            loading: AtomicUsize::new(0),
            most: AtomicUsize::new(0),
            metrics: ActivationMetrics::default(),
        }
    }

    /// Waits for a slot in FIFO order. Dropping the future leaves the queue.
    pub async fn slot(&self) -> Slot<'_> {
        // The semaphore is never closed.
        let permit = self.slots.acquire().await.ok();
        let loading = self.loading.fetch_add(1, Ordering::AcqRel) + 1;
        self.metrics.loading.increment(1);
        if self.most.fetch_max(loading, Ordering::AcqRel) < loading {
            self.metrics.most.set(loading as f64);
        }
        Slot {
            of: self,
            _permit: permit,
        }
    }

    /// Records a finished load in the metrics. `seconds` includes the time spent waiting for a slot.
    pub(crate) fn loaded(&self, seconds: f64) {
        self.metrics.total.increment(1);
        self.metrics.seconds.record(seconds);
    }

    /// The number of free slots.
    pub fn free(&self) -> usize {
        self.slots.available_permits()
    }

    /// The peak number of slots held.
    pub fn most(&self) -> usize {
        self.most.load(Ordering::Acquire)
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.of.loading.fetch_sub(1, Ordering::AcqRel);
        self.of.metrics.loading.decrement(1);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn never_more_load_at_once_than_there_are_slots() {
        let activations = Arc::new(Activations::new(3));
        let tasks: Vec<_> = (0..20)
            .map(|_| {
                let activations = Arc::clone(&activations);
                tokio::spawn(async move {
                    let _slot = activations.slot().await;
                    for _ in 0..5 {
                        assert!(activations.loading.load(Ordering::Acquire) <= 3);
                        tokio::task::yield_now().await;
                    }
                })
            })
            .collect();
        for task in tasks {
            task.await.unwrap();
        }
        assert_eq!((activations.most(), activations.free()), (3, 3));
        assert_eq!(activations.loading.load(Ordering::Acquire), 0);
    }

    #[tokio::test]
    async fn a_cancelled_waiter_takes_no_slot() {
        let activations = Activations::new(1);
        let held = activations.slot().await;
        let waiting = tokio::time::timeout(std::time::Duration::ZERO, activations.slot());
        assert!(waiting.await.is_err());
        drop(held);
        assert_eq!(activations.free(), 1);
        let _slot = activations.slot().await;
        assert_eq!(activations.most(), 1);
    }
}
