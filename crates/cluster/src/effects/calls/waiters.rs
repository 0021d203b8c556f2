//! Tracks the attempts that are waiting for a slot, so that one can skip the queue to probe an open breaker.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// An attempt's number within its call, and its order of arrival, reversed. So the lowest rank belongs to the
/// newest of the waiters with the fewest attempts.
type Rank = (u32, Reverse<u64>);

#[derive(Debug)]
pub(super) struct Waiters<T> {
    arrivals: AtomicU64,
    senders: Mutex<BTreeMap<Rank, oneshot::Sender<T>>>,
}

impl<T> Default for Waiters<T> {
    fn default() -> Self {
        Self {
            arrivals: AtomicU64::new(0),
            senders: Mutex::default(),
        }
    }
}

impl<T> Waiters<T> {
    /// Waits for a value from [`Self::give_to_newest`]. Safe to cancel.
    pub(super) async fn wait(&self, number: u32) -> Option<T> {
        let arrival = self.arrivals.fetch_add(1, Ordering::Relaxed);
        let entry = Entry(self, (number, Reverse(arrival)));
        let (sender, receiver) = oneshot::channel();
        self.senders.lock().insert(entry.1, sender);
        receiver.await.ok()
    }

    /// Sends `value` to the newest of the waiters with the fewest attempts. Returns `Err(value)` if nobody receives it.
    pub(super) fn give_to_newest(&self, value: T) -> Result<(), T> {
        let newest = self.senders.lock().pop_first();
        match newest {
            Some((_, sender)) => sender.send(value),
            None => Err(value),
        }
    }
}

struct Entry<'a, T>(&'a Waiters<T>, Rank);

impl<T> Drop for Entry<'_, T> {
    fn drop(&mut self) {
        self.0.senders.lock().remove(&self.1);
    }
}
