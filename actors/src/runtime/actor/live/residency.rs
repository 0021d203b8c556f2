//! How an aggregate enters and leaves memory: the state cache, the journal and snapshots.

use std::sync::Arc;

use super::Live;
use crate::api::names::StreamName;
use crate::api::request::Failure;
use crate::format::erasure::claims::is_claim;
use crate::format::modules::is_text;
use crate::format::state_hash::{Hasher, StateHash};
use crate::replay::builds::SnapshotOrigin;
use crate::replay::fold::{self, Bound, LoadError, Replayed};
use crate::runtime::actor::keys::Keys;
use crate::runtime::actor::size::StateSize;
use crate::runtime::shard_term::ShardTerm;
use crate::runtime::state_cache::CachedState;
use crate::runtime::types::decider::Decider;

impl Live {
    /// Builds the live aggregate from `cached`, or else from the newest snapshot and the events after it.
    pub(crate) async fn activate(
        rules: Arc<dyn Decider>,
        stream: &StreamName,
        term: &ShardTerm,
        cached: Option<CachedState>,
    ) -> Result<Self, Failure> {
        let decoded = cached
            .and_then(|it| Some((Replayed::from_snapshot(&*rules, &it.snapshot)?, it)))
            .filter(|(folded, _)| rules.maker_of(&folded.state) == SnapshotOrigin::Running);
        let Some((folded, cached)) = decoded else {
            return Box::pin(Self::load(rules, stream, term)).await;
        };
        let services = term.services();
        // The cache holds no idempotency keys or timers, so wait until the journal has indexed the keys and
        // timers that the aggregate's previous actor wrote. Usually there is no wait.
        let indexed = (services.journal).wait_indexed(term.shard(), cached.needs_indexed);
        let indexed = indexed.await;
        indexed.map_err(|error| LoadError::from(error).into_failure(stream))?;
        services.cache.metrics.cache_hits.increment(1);
        let size = StateSize::new(cached.snapshot.len());
        Ok(Self::new(rules, folded, cached.saved_sequence, size))
    }

    async fn load(
        rules: Arc<dyn Decider>,
        stream: &StreamName,
        term: &ShardTerm,
    ) -> Result<Self, Failure> {
        let services = term.services();
        let started_ns = services.clock.monotonic_ns();
        // Wait until the stream's acknowledged records are indexed. The stream gets no new records until the aggregate
        // is loaded, so the index is still complete after the wait for an activation slot.
        services
            .journal
            .wait_indexed(term.shard(), term.sequencer().released_position())
            .await
            .map_err(|error| LoadError::from(error).into_failure(stream))?;
        let _slot = services.activations.slot().await;
        let (mut folded, mut snapshot_sequence) = fold::replay(
            &*rules,
            &*services.journal,
            term.shard(),
            stream,
            Bound::NEWEST,
        )
        .await
        .map_err(|error| error.into_failure(stream))?;
        if is_claim(stream) {
            // A purge may have removed the claim's newest records. Their sequence numbers must not recur, or a
            // compare-and-set would miss a change, and a replica that has yet to purge would mix up the records.
            let floor = services.journal.claim_floor(term.shard());
            folded.sequence = folded.sequence.max(floor);
            snapshot_sequence = folded.sequence;
        }
        let waited_ns = services.clock.monotonic_ns().saturating_sub(started_ns);
        services.activations.loaded(waited_ns as f64 / 1e9);
        if folded.is_unverified {
            services.unverified.add(stream, folded.sequence);
        }
        let size = StateSize::of(&*rules, &folded.state);
        let mut live = Self::new(rules, folded, snapshot_sequence, size);
        // A new leader may lack a snapshot; save one to avoid another full replay.
        live.snapshot_if_due(stream, term);
        Ok(live)
    }

    fn new(
        rules: Arc<dyn Decider>,
        folded: Replayed,
        snapshot_sequence: u64,
        size: StateSize,
    ) -> Self {
        Self {
            keys: Keys::default(),
            folded,
            rules,
            hasher: Hasher::default(),
            size,
            ticket: 0,
            snapshot_sequence,
            timers_position: 0,
            is_stale: false,
            unique_change: None,
            held: None,
        }
    }

    /// Whether the state came from older code's snapshot, and its background replay has finished.
    pub(crate) fn has_been_replayed(&self, stream: &StreamName, term: &ShardTerm) -> bool {
        self.folded.is_unverified && !term.services().unverified.contains(stream)
    }

    /// The bytes that this state counts against the node's memory limit for large states; 0 for a small state.
    pub(crate) fn large_bytes(&self) -> usize {
        self.size.large_bytes()
    }

    /// Returns the state hash to store in the record that ends at `sequence`, or `None` if no hash is due. One is
    /// always due for a record at which this node or a follower takes a snapshot, because later binaries check
    /// the snapshot against that hash.
    pub(super) fn state_hash(&mut self, term: &ShardTerm, sequence: u64) -> Option<StateHash> {
        let every = term.services().limits.snapshot_every_events;
        let passes_multiple = sequence.checked_div(every) > self.folded.sequence.checked_div(every);
        if passes_multiple || self.is_snapshot_due(term, sequence) {
            self.hasher.make_due();
        }
        self.hasher.next(&*self.rules, &self.folded.state)
    }

    fn is_snapshot_due(&self, term: &ShardTerm, sequence: u64) -> bool {
        let every = term.services().limits.snapshot_every_events;
        sequence - self.snapshot_sequence >= every && !self.folded.is_unverified
    }

    pub(super) fn snapshot_if_due(&mut self, stream: &StreamName, term: &ShardTerm) {
        if self.is_snapshot_due(term, self.folded.sequence) {
            self.snapshot(stream, term, self.encode());
        }
    }

    /// Encodes the state as a snapshot. Fails if the result cannot be decoded again.
    fn encode(&self) -> Result<Vec<u8>, String> {
        fold::guarded(|| {
            self.folded
                .to_snapshot(&*self.rules)
                .map_err(|e| e.to_string())
        })
    }

    /// Saves `bytes` as a snapshot once the state is committed. If encoding failed, only logs a warning, and the
    /// next load replays the events instead.
    fn snapshot(&mut self, stream: &StreamName, term: &ShardTerm, bytes: Result<Vec<u8>, String>) {
        self.snapshot_sequence = self.folded.sequence;
        match bytes {
            Ok(bytes) => {
                let bytes = term.services().journal.builds().sign(bytes);
                (term.sequencer()).snapshot_after(self.ticket, stream.clone(), bytes);
            }
            Err(error) => {
                tracing::warn!(%stream, error = %self.rules.loggable(&error), "failed to write a snapshot")
            }
        }
    }

    /// Saves a snapshot, unless the events since the last one are few enough to replay cheaply. Returns the state to
    /// cache, if any.
    pub(crate) fn passivate(
        mut self,
        stream: &StreamName,
        term: &ShardTerm,
    ) -> Option<CachedState> {
        // Do not save a state that may be wrong. Also skip aggregates that have no events or that hold a module's
        // source text, because they would evict more useful states from the cache.
        if self.is_stale
            || self.folded.is_unverified
            || self.folded.position == 0
            || is_text(stream)
        {
            return None;
        }
        let services = term.services();
        let tail = self.folded.sequence - self.snapshot_sequence;
        let saves = tail >= services.limits.snapshot_on_passivation_events;
        let caches =
            services.cache.admits(self.size.bytes()) && term.sequencer().has_committed(self.ticket);
        if !saves && !caches {
            return None;
        }
        let encoded = self.encode();
        let cached = encoded.as_deref().ok().filter(|_| caches);
        let snapshot: Option<Box<[u8]>> = cached.map(Box::from);
        if saves {
            self.snapshot(stream, term, encoded);
        }
        Some(CachedState {
            snapshot: snapshot?,
            saved_sequence: self.snapshot_sequence,
            // Take the later of the two positions. A transaction stores its idempotency key at only one
            // participant, so this aggregate's last timer change may be newer than its newest key.
            needs_indexed: (self.keys.newest_position()).max(self.timers_position),
        })
    }
}
