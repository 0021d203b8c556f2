//! Shares folded states between the views, watches and publications of a node, so that each event is folded once.
//!
//! Invariant: a reader gets only a state that it would have folded itself. So a state has a *lineage*, which says where
//! its fold began. A view goes on from the state that it has stored, which earlier code may have computed; all other
//! readers take `VERIFIED` states alone. Checks, such as the refresh of snapshots, fold for themselves.

use std::cmp::Reverse;
use std::hash::{BuildHasher as _, RandomState};
use std::ops::Deref;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use hashlink::LinkedHashMap;
use metrics::Gauge;
use parking_lot::Mutex;

use super::fold::{self, Bound, CHUNK, LoadError, Replayed};
use super::ports::{self, Journal};
use super::rules::{CodeId, Rules};
use super::snapshots;
use crate::api::names::{ShardId, StreamName};
use crate::format::record::Record;

crate::declare_metrics! {
    /// Size of the states that views, watches and publications share.
    fn cache_bytes() -> Gauge = "phalanx_fold_cache_bytes";
}

/// The lineage of the states that one version of the code has folded from the first event on.
pub(crate) const VERIFIED: u64 = 0;

/// Readers are at different sequence numbers, so a stream keeps several states.
const MAX_STATES_PER_STREAM: usize = 16;
/// The states of one stream may take the cache's size divided by this.
const MAX_STREAM_SHARE: usize = 4;
/// Per-state overhead: the entry, its share of the table, and the allocator's rounding.
const ENTRY_OVERHEAD_BYTES: usize = 320;
/// How long a reader waits for another one's fold, which may give the state that it needs.
const MAX_FOLD_WAIT: Duration = Duration::from_millis(10);
/// The limit on [`SharedState::stored_as`].
pub(crate) const MAX_STORED_AS_BYTES: usize = 8 << 10;

/// A committed state, which never changes.
#[derive(Debug)]
pub struct SharedState {
    folded: Replayed,
    code: CodeId,
    pub(crate) lineage: u64,
    /// The text as which views store a small state.
    pub(crate) stored_as: OnceLock<Arc<str>>,
    /// Held while events are folded onto a copy of this state.
    folding: Mutex<()>,
    bytes: usize,
}

impl Deref for SharedState {
    type Target = Replayed;

    fn deref(&self) -> &Replayed {
        &self.folded
    }
}

/// A node's cache of folded states. When it is full, the streams that were folded longest ago are evicted.
#[derive(Debug)]
pub struct FoldCache {
    max_bytes: usize,
    streams: Mutex<Streams>,
    salts: RandomState,
    gauge: Gauge,
}

#[derive(Debug, Default)]
struct Streams {
    /// The streams, and the states of each, oldest first.
    states: LinkedHashMap<StreamName, Vec<Arc<SharedState>>, RandomState>,
    bytes: usize,
}

fn bytes_of(states: &[Arc<SharedState>]) -> usize {
    states.iter().map(|it| it.bytes).sum()
}

impl FoldCache {
    /// An empty cache of this size.
    #[must_use]
    pub fn new(max_bytes: usize) -> Self {
        Self {
            max_bytes,
            streams: Mutex::default(),
            salts: RandomState::new(),
            gauge: cache_bytes(),
        }
    }

    /// A cache that keeps nothing.
    pub fn none() -> &'static Arc<Self> {
        static NONE: LazyLock<Arc<FoldCache>> = LazyLock::new(|| Arc::new(FoldCache::new(0)));
        &NONE
    }

    /// A number that only this cache and this code have. A lineage that is stored is masked with it, because it means
    /// nothing to another process or to other code.
    pub(crate) fn salt(&self, rules: &dyn Rules) -> u64 {
        self.salts.hash_one(rules.code())
    }

    /// The newest state that `fits`. Readers of equal states converge on the lowest lineage.
    pub(crate) fn find(
        &self,
        rules: &dyn Rules,
        stream: &StreamName,
        fits: impl Fn(&SharedState) -> bool,
    ) -> Option<Arc<SharedState>> {
        let (code, streams) = (rules.code(), self.streams.lock());
        let states = streams.states.get(stream)?.iter();
        let fitting = states.filter(|it| it.code == code && fits(it));
        (fitting.max_by_key(|it| (it.sequence, Reverse(it.lineage)))).cloned()
    }

    /// The newest verified state up to sequence number `until`.
    pub(crate) fn get(
        &self,
        rules: &dyn Rules,
        stream: &StreamName,
        until: u64,
    ) -> Option<Arc<SharedState>> {
        self.find(rules, stream, |it| {
            it.lineage == VERIFIED && it.sequence <= until
        })
    }

    /// The newest state that is at `sequence`, or at the end of one of the `records` after it. Also returns the records
    /// that remain. Without `lineage`, it may have any.
    pub(crate) fn nearest<'r>(
        &self,
        rules: &dyn Rules,
        stream: &StreamName,
        lineage: Option<u64>,
        sequence: u64,
        records: &'r [Record],
    ) -> Option<(Arc<SharedState>, &'r [Record])> {
        let place = |it: &SharedState| match it.sequence == sequence {
            true => Some(0),
            false => {
                Some(1 + (records.binary_search_by_key(&it.sequence, Record::last_sequence)).ok()?)
            }
        };
        let state = self.find(rules, stream, |it| {
            lineage.is_none_or(|lineage| it.lineage == lineage) && place(it).is_some()
        })?;
        let rest = &records[place(&state)?..];
        Some((state, rest))
    }

    /// The state after `records`, which follow `from`.
    pub(crate) fn advance(
        &self,
        rules: &dyn Rules,
        stream: &StreamName,
        from: &Arc<SharedState>,
        records: &[Record],
    ) -> Result<Arc<SharedState>, LoadError> {
        let _folding = from.folding.try_lock_for(MAX_FOLD_WAIT);
        let nearest = self.nearest(rules, stream, Some(from.lineage), from.sequence, records);
        let (from, records) = nearest.unwrap_or_else(|| (Arc::clone(from), records));
        if records.is_empty() {
            return Ok(from);
        }
        let mut folded = from.folded.clone();
        for chunk in records.chunks(CHUNK) {
            folded.fold_with(chunk, u64::MAX, |state| rules.fold_shared(state, chunk))?;
        }
        Ok(self.keep(rules, stream, folded, from.lineage))
    }

    /// Caches a state that comes from the journal, unless it is unverified.
    pub fn insert(
        &self,
        rules: &dyn Rules,
        stream: &StreamName,
        folded: Replayed,
    ) -> Arc<SharedState> {
        self.keep(rules, stream, folded, VERIFIED)
    }

    /// Caches a state of any lineage, if it fits.
    pub(crate) fn keep(
        &self,
        rules: &dyn Rules,
        stream: &StreamName,
        folded: Replayed,
        lineage: u64,
    ) -> Arc<SharedState> {
        let max_stream_bytes = self.max_bytes / MAX_STREAM_SHARE;
        let is_kept = max_stream_bytes > 0 && !folded.is_unverified && folded.sequence > 0;
        let weight = is_kept.then(|| rules.state_weight(&folded.state));
        let bytes = weight.map(|it| ENTRY_OVERHEAD_BYTES + it + it.min(MAX_STORED_AS_BYTES));
        let state = Arc::new(SharedState {
            folded,
            code: rules.code(),
            lineage,
            stored_as: OnceLock::new(),
            folding: Mutex::new(()),
            bytes: bytes.unwrap_or(usize::MAX),
        });
        if state.bytes > max_stream_bytes {
            return state;
        }
        // Declared before the lock, so that large states are freed after it.
        let mut evicted = Vec::new();
        let mut streams = self.streams.lock();
        let mut states = streams.states.remove(stream).unwrap_or_default();
        let key = |it: &SharedState| (it.code, it.lineage, it.sequence);
        // Two readers may have folded the same events at once.
        evicted.extend(states.extract_if(.., |it| key(it) == key(&state)));
        states.push(Arc::clone(&state));
        while states.len() > MAX_STATES_PER_STREAM || bytes_of(&states) > max_stream_bytes {
            evicted.push(states.remove(0));
        }
        streams.states.insert(stream.clone(), states);
        streams.bytes = streams.bytes + state.bytes - bytes_of(&evicted);
        while streams.bytes > self.max_bytes
            && let Some((_, states)) = streams.states.pop_front()
        {
            streams.bytes -= bytes_of(&states);
            evicted.extend(states);
        }
        self.gauge.set(streams.bytes as f64);
        state
    }

    /// Forgets the states of an erased stream.
    pub fn evict(&self, stream: &StreamName) {
        let mut streams = self.streams.lock();
        if let Some(states) = streams.states.remove(stream) {
            streams.bytes -= bytes_of(&states);
            self.gauge.set(streams.bytes as f64);
        }
    }
}

/// Like [`fold::replay`] up to `sequence`, but goes on from a cached state if one is near.
pub async fn state_at(
    rules: &dyn Rules,
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    sequence: u64,
) -> Result<Arc<SharedState>, LoadError> {
    let cache = journal.folds();
    if let Some(from) = cache.get(rules, stream, sequence) {
        let limit = 1 + (sequence - from.sequence).min(CHUNK as u64) as usize;
        let records = (journal.fetch_stream(shard, stream, from.sequence, limit)).await?;
        records.iter().try_for_each(fold::check_not_erased)?;
        let within = &records[..records.partition_point(|it| it.first_sequence <= sequence)];
        let end = within.last().map_or(0, Record::last_sequence);
        if let [covering, later @ ..] = within
            && snapshots::ends_in(&from.folded, covering)
            && (end == sequence || (end < sequence && ports::reached_end(&records, limit)))
        {
            return cache.advance(rules, stream, &from, later);
        }
    }
    let bound = Bound {
        sequence,
        ..Bound::NEWEST
    };
    let (folded, _) = fold::replay(rules, journal, shard, stream, bound).await?;
    Ok(cache.insert(rules, stream, folded))
}
