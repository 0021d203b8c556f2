//! Caches the encoded states of passivated aggregates, so that their actors can restart without reading the disk. When
//! the node's cache exceeds its size limit, the states that were passivated longest ago are evicted.
//!
//! Invariants: each `ShardTerm` has its own [`Partition`], which ends with it. A partition holds a
//! state only if it is committed and no actor has been started for its stream since it was passivated.
//! Only that stream's actor changes an aggregate within a term, so an entry is never stale.

use std::collections::HashMap;
use std::fmt;
use std::hash::RandomState;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hashlink::LinkedHashMap;
use parking_lot::{Mutex, RwLock};

use super::admission::Occupancy;
use super::metrics::MemoryMetrics;
use crate::api::names::StreamName;

/// Per-entry overhead: list node, table slot and allocator rounding.
const ENTRY_OVERHEAD_BYTES: usize = 144;
/// An entry may take at most the cache size divided by this.
const MAX_ENTRY_SHARE: usize = 4;
/// Above this many entries, a partition is dropped on a blocking thread.
const MAX_INLINE_FREES: usize = 10_000;

/// What a new actor needs to resume a passivated aggregate.
pub(crate) struct CachedState {
    /// The state, encoded as a snapshot.
    pub(crate) snapshot: Box<[u8]>,
    /// Sequence number of the newest snapshot in the journal.
    pub(crate) saved_sequence: u64,
    /// The position that the journal must have indexed before the aggregate's idempotency keys and timers can be
    /// looked up there.
    pub(crate) needs_indexed: u64,
}

fn weight(stream: &StreamName, state: &CachedState) -> usize {
    ENTRY_OVERHEAD_BYTES + stream.as_str().len() + state.snapshot.len()
}

/// A node's cache of passivated states. The shards each have a partition of it, and share one memory budget.
#[derive(Debug, Default)]
pub(crate) struct StateCache {
    pub(crate) max_bytes: usize,
    bytes: AtomicUsize,
    partitions: RwLock<Vec<Arc<Partition>>>,
    pub(crate) metrics: MemoryMetrics,
}

/// The entries of one shard and term.
#[derive(Default)]
pub(crate) struct Partition {
    entries: Mutex<Entries>,
    bytes: AtomicUsize,
}

#[derive(Default)]
struct Entries {
    /// Oldest first.
    states: LinkedHashMap<StreamName, CachedState, RandomState>,
    /// Passivating actors that may still cache their state, identified by their `Occupancy`.
    reserved: HashMap<StreamName, Arc<Occupancy>>,
}

impl fmt::Debug for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Partition")
            .field("bytes", &self.bytes)
            .finish_non_exhaustive()
    }
}

impl StateCache {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether a state of about this encoded size may be cached.
    pub(crate) fn admits(&self, bytes: usize) -> bool {
        bytes < self.max_bytes / MAX_ENTRY_SHARE
    }

    pub(crate) fn open(&self) -> Arc<Partition> {
        let partition = Arc::<Partition>::default();
        self.partitions.write().push(Arc::clone(&partition));
        partition
    }

    /// Drops a partition's states and reservations.
    pub(crate) fn close(&self, partition: &Arc<Partition>) {
        let is_other = |open: &Arc<Partition>| !Arc::ptr_eq(open, partition);
        self.partitions.write().retain(is_other);
        let mut entries = partition.entries.lock();
        let dropped = std::mem::take(&mut *entries);
        let count = dropped.states.len();
        self.removed(partition, count, partition.bytes.load(Ordering::Relaxed));
        drop(entries);
        if count > MAX_INLINE_FREES {
            tokio::task::spawn_blocking(move || drop(dropped));
        }
    }

    /// Reserves the stream's cache entry for this actor, which may then [fill](Self::fill) it. Call this with the
    /// stream's entry in `ShardTerm::registry` locked.
    pub(crate) fn reserve(partition: &Partition, stream: &StreamName, actor: &Arc<Occupancy>) {
        let mut entries = partition.entries.lock();
        entries.reserved.insert(stream.clone(), Arc::clone(actor));
    }

    /// Removes a stream's cached state for its new actor, and cancels any reservation by the previous actor. Call
    /// this with the stream's entry in `ShardTerm::registry` locked.
    pub(crate) fn take(&self, partition: &Partition, stream: &StreamName) -> Option<CachedState> {
        let mut entries = partition.entries.lock();
        entries.reserved.remove(stream);
        let state = entries.states.remove(stream)?;
        self.removed(partition, 1, weight(stream, &state));
        Some(state)
    }

    /// Caches the state of a passivated actor, provided that the entry is still reserved for it. Starting a newer actor
    /// for the stream cancels that reservation.
    pub(crate) fn fill(
        &self,
        partition: &Partition,
        stream: &StreamName,
        actor: &Arc<Occupancy>,
        state: Option<CachedState>,
    ) {
        let mut entries = partition.entries.lock();
        let holder = entries.reserved.get(stream);
        if !holder.is_some_and(|holder| Arc::ptr_eq(holder, actor)) {
            return;
        }
        entries.reserved.remove(stream);
        let Some(state) = state.filter(|state| self.admits(weight(stream, state))) else {
            return;
        };
        let bytes = weight(stream, &state);
        entries.states.insert(stream.clone(), state);
        partition.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.metrics.cache_entries.increment(1);
        self.metrics.cache_bytes.increment(bytes as f64);
        drop(entries);
        while self.bytes() > self.max_bytes && self.evict() {}
    }

    /// Evicts the oldest state of the shard that uses the most cache space. Choosing that shard lets a newly led
    /// shard, whose partition starts empty, get its share of the cache.
    fn evict(&self) -> bool {
        let partitions = self.partitions.read();
        let size = |partition: &&Arc<Partition>| partition.bytes.load(Ordering::Relaxed);
        let Some(largest) = partitions.iter().max_by_key(size) else {
            return false;
        };
        let mut entries = largest.entries.lock();
        let Some((stream, state)) = entries.states.pop_front() else {
            return false;
        };
        self.removed(largest, 1, weight(&stream, &state));
        self.metrics.cache_evictions.increment(1);
        true
    }

    /// Updates the byte counts and metrics after `count` entries were removed. Call with the partition locked.
    fn removed(&self, partition: &Partition, count: usize, bytes: usize) {
        partition.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.metrics.cache_entries.decrement(count as f64);
        self.metrics.cache_bytes.decrement(bytes as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache(max_bytes: usize) -> StateCache {
        StateCache {
            max_bytes,
            ..StateCache::default()
        }
    }

    fn stream(id: usize) -> StreamName {
        StreamName::new("t", &format!("{id:03}")).unwrap()
    }

    fn state(saved_sequence: u64) -> Option<CachedState> {
        Some(CachedState {
            snapshot: Box::new([0; 51]),
            saved_sequence,
            needs_indexed: 0,
        })
    }

    #[test]
    fn an_actor_that_was_succeeded_leaves_no_state() {
        let cache = cache(10_000);
        let (partition, stream) = (cache.open(), stream(1));
        let (first, second) = (Arc::default(), Arc::default());
        StateCache::reserve(&partition, &stream, &first);
        assert!(cache.take(&partition, &stream).is_none());
        cache.fill(&partition, &stream, &first, state(1));
        assert_eq!(cache.bytes(), 0);
        StateCache::reserve(&partition, &stream, &second);
        cache.fill(&partition, &stream, &first, state(1));
        cache.fill(&partition, &stream, &second, state(2));
        assert_eq!(cache.take(&partition, &stream).unwrap().saved_sequence, 2);
        assert_eq!(cache.bytes(), 0);
    }

    #[test]
    fn a_new_partition_gets_its_share_of_a_full_cache() {
        let cache = cache(2_000);
        let partitions = [cache.open(), cache.open()];
        for partition in &partitions {
            for stream in (0..30).map(stream) {
                let actor = Arc::default();
                StateCache::reserve(partition, &stream, &actor);
                cache.fill(partition, &stream, &actor, state(1));
                assert!(cache.bytes() <= 2_000);
            }
        }
        for partition in &partitions {
            assert_eq!(partition.bytes.load(Ordering::Relaxed), 1_000);
            assert!(cache.take(partition, &stream(24)).is_none());
            assert!(cache.take(partition, &stream(25)).is_some());
        }
        partitions.iter().for_each(|open| cache.close(open));
        assert_eq!(cache.bytes(), 0);
    }
}
