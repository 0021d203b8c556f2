//! Orders the requests for a stream that cannot be activated yet because memory is full.
//!
//! Invariant: permits are granted in request order, and [`ActivationQueue::is_taken`] is true while
//! any request holds or awaits a stream's permit.
//!
//! Order matters because two requests may be attempts at the same command. If the later one were
//! decided first and rejected, the client would not expect the earlier one to take effect
//! afterwards.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::{Mutex as Queue, OwnedMutexGuard};

use crate::api::names::StreamName;

/// A FIFO queue per stream of the requests that wait for its activation.
#[derive(Debug, Default)]
pub(crate) struct ActivationQueue {
    queues: Mutex<HashMap<StreamName, StreamQueue>>,
    /// The number of queues, to skip the lock when there are none.
    count: AtomicUsize,
}

#[derive(Debug, Default)]
struct StreamQueue {
    queue: Arc<Queue<()>>,
    waiters: usize,
}

/// A registration in a stream's queue, removed on drop.
#[derive(Debug)]
struct Waiter {
    owner: Arc<ActivationQueue>,
    stream: StreamName,
}

/// Blocks other requests for the stream until dropped.
#[derive(Debug)]
pub(crate) struct ActivationPermit {
    // Field order matters: the lock must be released before the waiter is removed.
    _guard: OwnedMutexGuard<()>,
    _waiter: Waiter,
}

impl ActivationQueue {
    /// Whether requests for this stream have to queue.
    pub(crate) fn is_taken(&self, stream: &StreamName) -> bool {
        self.count.load(Ordering::Acquire) > 0 && self.queues.lock().contains_key(stream)
    }

    /// Waits for the stream's permit. Dropping the future leaves the queue.
    pub(crate) async fn take(self: &Arc<Self>, stream: &StreamName) -> ActivationPermit {
        let queue = {
            let mut queues = self.queues.lock();
            let entry = queues.entry(stream.clone()).or_default();
            entry.waiters += 1;
            let queue = Arc::clone(&entry.queue);
            self.count.store(queues.len(), Ordering::Release);
            queue
        };
        let waiter = Waiter {
            owner: Arc::clone(self),
            stream: stream.clone(),
        };
        ActivationPermit {
            _guard: queue.lock_owned().await,
            _waiter: waiter,
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut queues = self.owner.queues.lock();
        if let Entry::Occupied(mut entry) = queues.entry(self.stream.clone()) {
            entry.get_mut().waiters -= 1;
            if entry.get().waiters == 0 {
                entry.remove();
            }
        }
        self.owner.count.store(queues.len(), Ordering::Release);
    }
}
