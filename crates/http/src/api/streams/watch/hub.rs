//! Tracks the watchers of each aggregate and wakes them when it has new events.
//!
//! For each shard with watchers, one task follows the committed events and records the latest
//! sequence number of each watched aggregate; the events themselves are not kept. A watcher sleeps
//! until its own aggregate's number grows, so it costs nothing while others are busy. Invariant: a
//! recorded number always belongs to a committed event.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use parking_lot::Mutex;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::{Feed, FeedCursor};
use phalanx_actors::runtime::tasks::Tasks;
use tokio::sync::watch;

/// Stored bytes to scan before yielding.
const READ_BYTES: usize = 128 << 10;

/// The registry of watched aggregates. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Hub(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    feed: Arc<dyn Feed>,
    /// By shard, the watched aggregates, each with a channel that holds its latest sequence number. A shard has an
    /// entry while a task follows its events.
    shards: Mutex<HashMap<ShardId, HashMap<StreamName, watch::Sender<u64>>>>,
    stop_signal: watch::Receiver<bool>,
    tasks: Tasks,
}

/// A watcher's subscription to one aggregate.
#[derive(Debug)]
pub(crate) struct Subscription {
    hub: Hub,
    shard: ShardId,
    stream: StreamName,
    newest: watch::Receiver<u64>,
}

impl Hub {
    /// The hub's tasks start on demand and end on `stop_signal`.
    pub(crate) fn new(feed: Arc<dyn Feed>, stop_signal: watch::Receiver<bool>) -> Self {
        Self(Arc::new(Inner {
            feed,
            shards: Mutex::default(),
            stop_signal,
            tasks: Tasks::current(),
        }))
    }

    /// Subscribes to the aggregate's events that reach this node from now on.
    pub(crate) fn subscribe(&self, shard: ShardId, stream: &StreamName) -> Subscription {
        let mut shards = self.0.shards.lock();
        let streams = match shards.entry(shard) {
            Entry::Occupied(followed) => followed.into_mut(),
            Entry::Vacant(vacant) => {
                let cursor = FeedCursor::after(shard, self.0.feed.committed_position(shard));
                self.0
                    .tasks
                    .spawn("watch", Arc::clone(&self.0).follow(cursor));
                vacant.insert(HashMap::new())
            }
        };
        let sender = streams.entry(stream.clone()).or_default();
        Subscription {
            hub: self.clone(),
            shard,
            stream: stream.clone(),
            newest: sender.subscribe(),
        }
    }

    /// How many aggregates are watched.
    #[cfg(test)]
    fn watched(&self) -> usize {
        let shards = self.0.shards.lock();
        shards.values().map(HashMap::len).sum()
    }
}

impl Inner {
    /// Follows a shard until it has no watchers or cannot be read.
    async fn follow(self: Arc<Self>, mut cursor: FeedCursor) {
        let shard = cursor.shard();
        let mut stop_signal = self.stop_signal.clone();
        loop {
            tokio::select! {
                () = self.feed.wait_committed(shard, cursor.position()) => {}
                // A dropped sender also means that the node has stopped.
                _ = stop_signal.wait_for(|over| *over) => {
                    self.shards.lock().remove(&shard);
                    return;
                }
            }
            if !self.notify_watchers(&mut cursor).await {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Reads the next records and notifies their watchers; `false` if there are no watchers or the read fails.
    async fn notify_watchers(&self, cursor: &mut FeedCursor) -> bool {
        let shard = cursor.shard();
        let records = self.feed.fetch_committed(cursor, READ_BYTES).await;
        let mut shards = self.shards.lock();
        let streams = shards.get(&shard).filter(|streams| !streams.is_empty());
        let (Some(streams), Ok(records)) = (streams, &records) else {
            if let Err(error) = records {
                phalanx_base::error!(shard, %error, "stopped watching a shard");
            }
            // Dropping the senders ends the remaining watches.
            shards.remove(&shard);
            return false;
        };
        for record in records {
            if let Some(newest) = streams.get(&record.stream) {
                let end = record.first_sequence + u64::from(record.event_count);
                let last = end.saturating_sub(1);
                newest.send_if_modified(|newest| {
                    let grows = last > *newest;
                    *newest = last.max(*newest);
                    grows
                });
            }
        }
        true
    }
}

impl Subscription {
    /// The aggregate's latest sequence number that the hub has reported; 0 before the first report.
    pub(crate) fn newest(&self) -> u64 {
        *self.newest.borrow()
    }

    /// Waits for an event after `seen`; `false` if the hub has stopped following the shard.
    pub(crate) async fn wait_for_event_after(&mut self, seen: u64) -> bool {
        let heard = self.newest.wait_for(|newest| *newest > seen).await;
        heard.is_ok()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut shards = self.hub.0.shards.lock();
        if let Some(streams) = shards.get_mut(&self.shard)
            && let Entry::Occupied(sender) = streams.entry(self.stream.clone())
            // This is the last subscription.
            && sender.get().receiver_count() <= 1
        {
            sender.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use phalanx_actors::format::record::{Draft, Record, RecordHead};
    use phalanx_actors::replay::ports::{BoxFuture, JournalError};

    use super::*;

    /// An in-memory shard.
    #[derive(Debug)]
    struct Shard {
        records: Mutex<Vec<Record>>,
        end: watch::Sender<u64>,
        reads: std::sync::atomic::AtomicUsize,
    }

    impl Shard {
        fn commit(&self, id: &str, sequence: u64) {
            let mut records = self.records.lock();
            let position = records.len() as u64 + 1;
            let stream = name(id);
            let head = RecordHead {
                stream: stream.as_str(),
                first_sequence: sequence,
                event_count: 1,
                time_us: 0,
                command: "Test",
                key: "",
                fingerprint: [0; 16],
                flags: 0,
                traceparent: "",
            };
            let draft = Draft::new(&head, 1, &[0_u8]).unwrap();
            records.push(Record::from_stored(draft.finish(position)).unwrap());
            drop(records);
            self.end.send_replace(position);
        }
    }

    impl Feed for Shard {
        fn committed_position(&self, _: ShardId) -> u64 {
            *self.end.borrow()
        }

        fn read_committed(
            &self,
            cursor: &mut FeedCursor,
            _: usize,
        ) -> Result<Vec<Record>, JournalError> {
            self.reads
                .fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            let records = self.records.lock();
            let from = usize::try_from(cursor.position()).unwrap();
            let read = records[from..].to_vec();
            cursor.advance(records.len() as u64, 0);
            Ok(read)
        }

        fn wait_committed(&self, _: ShardId, beyond: u64) -> BoxFuture<'_, ()> {
            let mut end = self.end.subscribe();
            Box::pin(async move {
                end.wait_for(|end| *end > beyond).await.unwrap();
            })
        }
    }

    fn name(id: &str) -> StreamName {
        StreamName::new("account", id).unwrap()
    }

    #[tokio::test]
    async fn a_watcher_hears_of_its_own_aggregate_and_is_forgotten_when_it_leaves() {
        let shard = Arc::new(Shard {
            records: Mutex::default(),
            end: watch::Sender::new(0),
            reads: Default::default(),
        });
        let stop_signal = watch::Sender::new(false);
        let hub = Hub::new(shard.clone(), stop_signal.subscribe());
        shard.commit("a", 1);
        let mut one = hub.subscribe(0, &name("a"));
        let two = hub.subscribe(0, &name("a"));
        let mut other = hub.subscribe(0, &name("b"));
        assert_eq!((one.newest(), hub.watched()), (0, 2));
        shard.commit("a", 2);
        assert!(one.wait_for_event_after(1).await);
        assert_eq!((one.newest(), two.newest(), other.newest()), (2, 2, 0));
        drop(one);
        assert_eq!(hub.watched(), 2, "somebody else watches it");
        drop(two);
        assert_eq!(hub.watched(), 1);
        // Shutdown ends the shard's task and wakes its watchers.
        stop_signal.send_replace(true);
        let heard =
            tokio::time::timeout(Duration::from_secs(5), other.wait_for_event_after(0)).await;
        assert_eq!(heard, Ok(false));
    }

    #[tokio::test]
    async fn a_shard_that_nobody_watches_is_not_read() {
        let shard = Arc::new(Shard {
            records: Mutex::default(),
            end: watch::Sender::new(0),
            reads: Default::default(),
        });
        let stop_signal = watch::Sender::new(false);
        let hub = Hub::new(shard.clone(), stop_signal.subscribe());
        drop(hub.subscribe(0, &name("a")));
        for sequence in 1..=50 {
            shard.commit("a", sequence);
            tokio::task::yield_now().await;
        }
        let reads = shard.reads.load(std::sync::atomic::Ordering::Relaxed);
        assert!(reads <= 1, "{reads}");
        // A later subscription restarts the task.
        let mut late = hub.subscribe(0, &name("a"));
        shard.commit("a", 51);
        assert!(late.wait_for_event_after(50).await);
    }
}
