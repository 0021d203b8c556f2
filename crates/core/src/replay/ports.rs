//! The traits through which the aggregate runtime reaches storage, consensus and time: a journal to read streams
//! from, a feed of committed events, a replicator that commits batches and confirms leadership, and a clock.
//!
//! The runtime does not depend on their implementations.

use std::fmt::Debug;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use super::builds::Builds;
use super::cache::FoldCache;
use crate::api::names::{ShardId, StreamName};
use crate::format::record::Record;
use crate::format::version;

/// A boxed future, for ports that are used behind `dyn`.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The sequence number of a past snapshot, and its bytes.
pub type PastSnapshot = (u64, Vec<u8>);

/// Why a journal read failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum JournalError {
    /// Stored bytes are corrupt. The replica usually leaves service, unless it is the shard's only one.
    #[error("shard {shard}: {what} is damaged: {reason}")]
    Corrupt {
        /// The shard.
        shard: ShardId,
        /// The damaged row or file.
        what: String,
        /// A description of the damage.
        reason: String,
    },
    /// An I/O error.
    #[error("failed to read the journal: {0}")]
    Io(#[source] Arc<dyn std::error::Error + Send + Sync>),
}

/// [`Journal::read_stream`] may stop before its limit once it has this many bytes.
pub const STREAM_READ_BYTES: usize = 1 << 20;

/// Whether `records`, read by [`Journal::read_stream`] with `limit`, are known to reach the end of the stream.
#[must_use]
pub fn reached_end(records: &[Record], limit: usize) -> bool {
    let bytes: usize = records.iter().map(|record| record.bytes.len()).sum();
    records.len() < limit && bytes < STREAM_READ_BYTES
}

/// The space on the disk of a journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// The free space.
    pub free_bytes: u64,
    /// The space that commands must leave free.
    pub reserve_bytes: u64,
}

/// Reads a shard's committed streams from memory or local disk; callers keep each read small. Async code calls the
/// `fetch_*` methods. By default these run the synchronous methods in place, so an implementation whose reads
/// block must override them.
pub trait Journal: Debug + Send + Sync + 'static {
    /// The newest snapshot of a stream as it was saved; `None` when there is none.
    ///
    /// # Errors
    /// See [`JournalError`].
    fn read_snapshot(
        &self,
        shard: ShardId,
        stream: &StreamName,
    ) -> Result<Option<Vec<u8>>, JournalError>;

    /// Up to `limit` records of a stream, in order, starting with the one that covers `from_sequence`. Returns at
    /// least one if any exists, and stops soon after [`STREAM_READ_BYTES`]: see [`reached_end`]. Of a
    /// [claim](crate::format::erasure::claims), it may return only the newest record.
    ///
    /// # Errors
    /// See [`JournalError`].
    fn read_stream(
        &self,
        shard: ShardId,
        stream: &StreamName,
        from_sequence: u64,
        limit: usize,
    ) -> Result<Vec<Record>, JournalError>;

    /// The record stored under an unexpired idempotency key of this stream.
    ///
    /// # Errors
    /// See [`JournalError`].
    fn find_key(
        &self,
        shard: ShardId,
        stream: &StreamName,
        key_hash: u128,
        now: Timestamp,
    ) -> Result<Option<Record>, JournalError>;

    /// Finds the stream's pending timer with this name. Returns the sequence number and effect number that identify it.
    ///
    /// # Errors
    /// See [`JournalError`].
    fn current_timer(
        &self,
        _shard: ShardId,
        _stream: &StreamName,
        _name: &str,
    ) -> Result<Option<(u64, u32)>, JournalError> {
        Ok(None)
    }

    /// [`Journal::read_snapshot`] without blocking the thread.
    fn fetch_snapshot<'a>(
        &'a self,
        shard: ShardId,
        stream: &'a StreamName,
    ) -> BoxFuture<'a, Result<Option<Vec<u8>>, JournalError>> {
        Box::pin(async move { self.read_snapshot(shard, stream) })
    }

    /// [`Journal::read_stream`] without blocking the thread.
    fn fetch_stream<'a>(
        &'a self,
        shard: ShardId,
        stream: &'a StreamName,
        from_sequence: u64,
        limit: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, JournalError>> {
        Box::pin(async move { self.read_stream(shard, stream, from_sequence, limit) })
    }

    /// [`Journal::find_key`] without blocking the thread.
    fn fetch_key<'a>(
        &'a self,
        shard: ShardId,
        stream: &'a StreamName,
        key_hash: u128,
        now: Timestamp,
    ) -> BoxFuture<'a, Result<Option<Record>, JournalError>> {
        Box::pin(async move { self.find_key(shard, stream, key_hash, now) })
    }

    /// Lists up to `limit` hashes of the stream's stored idempotency keys, in ascending order from `least`. Expired
    /// keys are included, because the clock can go back. Returns `None` if the journal cannot list them; the caller
    /// must then look up each key with [`Journal::find_key`].
    #[doc(hidden)]
    fn fetch_key_hashes<'a>(
        &'a self,
        _shard: ShardId,
        _stream: &'a StreamName,
        _least: u128,
        _limit: usize,
    ) -> BoxFuture<'a, Option<Vec<u128>>> {
        Box::pin(async { None })
    }

    /// [`Journal::current_timer`] without blocking the thread.
    fn fetch_timer<'a>(
        &'a self,
        shard: ShardId,
        stream: &'a StreamName,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Option<(u64, u32)>, JournalError>> {
        Box::pin(async move { self.current_timer(shard, stream, name) })
    }

    /// Whether the index has a scheduled command for the stream, or an outcome stored under a non-expiring idempotency
    /// key. Outcomes of erasures do not count. Even a stream without events can have such a command or outcome.
    #[doc(hidden)]
    fn has_stored_requests<'a>(
        &'a self,
        _shard: ShardId,
        _stream: &'a StreamName,
    ) -> BoxFuture<'a, Result<bool, JournalError>> {
        Box::pin(async { Ok(false) })
    }

    /// The newest applied record that [changes the shard's phase](crate::format::phase::is_change), even if it is not
    /// indexed yet. This is called at the start of every leadership term, so it must not read from disk.
    #[doc(hidden)]
    fn last_phase_change(&self, _shard: ShardId) -> Option<Record> {
        None
    }

    /// Whether a purge record lists the stream, whose tombstone is at this position. Reads only memory.
    #[doc(hidden)]
    fn is_listed_for_purge(&self, _shard: ShardId, _stream: &StreamName, _tombstone: u64) -> bool {
        false
    }

    /// A number above the sequence number of every record that a purge has taken out of the shard's claims, or 0.
    #[doc(hidden)]
    fn claim_floor(&self, _shard: ShardId) -> u64 {
        0
    }

    /// The newest data format that every member is known to read; see [`version`].
    fn accepted_format(&self) -> u32 {
        version::NEWEST
    }

    /// The binaries that have run on this journal. They determine which snapshots can be trusted.
    fn builds(&self) -> &Builds {
        static ONE: Builds = Builds::ONE;
        &ONE
    }

    /// The states that the readers of this journal's history share.
    #[doc(hidden)]
    fn folds(&self) -> &Arc<FoldCache> {
        FoldCache::none()
    }

    /// Saves a snapshot asynchronously. It is a cache: losing it costs a replay.
    fn save_snapshot(&self, shard: ShardId, stream: &StreamName, snapshot: Vec<u8>);

    /// The newest historical snapshot at or before sequence number `until`, with its sequence number. If that snapshot
    /// is damaged, its bytes are returned empty. A journal need not keep historical snapshots at all.
    ///
    /// # Errors
    /// See [`JournalError`].
    fn read_past_snapshot(
        &self,
        _shard: ShardId,
        _stream: &StreamName,
        _until: u64,
    ) -> Result<Option<PastSnapshot>, JournalError> {
        Ok(None)
    }

    /// [`Journal::read_past_snapshot`] without blocking the thread.
    fn fetch_past_snapshot<'a>(
        &'a self,
        shard: ShardId,
        stream: &'a StreamName,
        until: u64,
    ) -> BoxFuture<'a, Result<Option<PastSnapshot>, JournalError>> {
        Box::pin(async move { self.read_past_snapshot(shard, stream, until) })
    }

    /// Asynchronously saves a historical snapshot. It is kept when newer snapshots of the stream are saved.
    fn save_past_snapshot(
        &self,
        _shard: ShardId,
        _stream: &StreamName,
        _sequence: u64,
        _snapshot: Vec<u8>,
    ) {
    }

    /// Asynchronously removes a past snapshot, in order with the saves.
    fn remove_past_snapshot(&self, _shard: ShardId, _stream: &StreamName, _sequence: u64) {}

    /// [`Journal::read_stream`] for background work: damage is an error, but leaves the shard in service.
    ///
    /// # Errors
    /// See [`JournalError`].
    fn peek_stream(
        &self,
        shard: ShardId,
        stream: &StreamName,
        from_sequence: u64,
        limit: usize,
    ) -> Result<Vec<Record>, JournalError> {
        self.read_stream(shard, stream, from_sequence, limit)
    }

    /// The position number up to which the shard's records are indexed. The journal's stream, key and timer lookups
    /// see at least these records.
    fn indexed_position(&self, shard: ShardId) -> u64;

    /// Whether the disk's free space is below the reserve. Nothing more may be stored then.
    fn is_full(&self) -> bool;

    /// The current disk space; `None` if unlimited or unknown.
    fn disk_space(&self) -> Option<DiskSpace> {
        None
    }

    /// Whether too many of the shard's writes are waiting in memory to accept more. This backlog can grow because other
    /// replicas keep committing while the local disk stalls.
    fn is_behind(&self, _shard: ShardId) -> bool {
        false
    }

    /// Whether a majority of the shard's voters are low on disk space. Further commits would fill their disks and
    /// stop them.
    fn is_short(&self, _shard: ShardId) -> bool {
        false
    }

    /// Waits until [`Journal::indexed_position`] reaches `position`.
    ///
    /// # Errors
    /// When the shard's storage has failed or was discarded, so its index cannot advance.
    fn wait_indexed(
        &self,
        shard: ShardId,
        position: u64,
    ) -> BoxFuture<'_, Result<(), JournalError>>;
}

/// Reads an aggregate's committed records, whether they are stored on this node or on another.
pub trait Streams: Debug + Send + Sync + 'static {
    /// A bounded batch of consecutive records, starting with the one that covers `from_sequence`. It is non-empty
    /// if such a record starts at or before position `until`.
    ///
    /// # Errors
    /// Why the stream cannot be read. Records are never silently omitted.
    fn read(
        &self,
        shard: ShardId,
        stream: &StreamName,
        from_sequence: u64,
        until: u64,
    ) -> BoxFuture<'_, Result<Vec<Record>, String>>;
}

/// A reader's position in one shard's committed events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedCursor {
    shard: ShardId,
    position: u64,
    next_index: Option<u64>,
    selection: Option<Arc<Selection>>,
}

/// The log entries that [`Feed::fetch_types`] has selected for reading.
#[derive(Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Selection {
    /// The last position that the selection covers.
    pub through: u64,
    /// The log index of the first bit in `bitmap`.
    pub first_index: u64,
    /// One bit per entry; `None` selects all.
    pub bitmap: Option<Vec<u64>>,
}

impl FeedCursor {
    /// A cursor after the event at `position`; 0 is before the first event.
    #[must_use]
    pub fn after(shard: ShardId, position: u64) -> Self {
        Self {
            shard,
            position,
            next_index: None,
            selection: None,
        }
    }

    /// The shard.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Position number of the last event that was read.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.position
    }

    /// The log index at which the feed resumes reading; `None` if it must look up the cursor's position first.
    /// The index is meaningful only to the feed that set it.
    #[must_use]
    pub fn next_index(&self) -> Option<u64> {
        self.next_index
    }

    /// The log entries that the feed has selected for reading, unless the cursor has already passed their range.
    #[doc(hidden)]
    #[must_use]
    pub fn selection(&self) -> Option<Arc<Selection>> {
        self.selection
            .clone()
            .filter(|it| it.through > self.position)
    }

    /// Remembers which log entries the feed has selected, so that the next reads can reuse the result.
    #[doc(hidden)]
    pub fn select(&mut self, selection: Selection) {
        self.selection = Some(Arc::new(selection));
    }

    /// Moves the cursor. Called by feeds.
    pub fn advance(&mut self, position: u64, next_index: u64) {
        self.position = position;
        self.next_index = Some(next_index);
        self.selection.take_if(|it| it.through <= position);
    }
}

/// Each shard's committed events in position order. Neither leaders nor followers expose uncommitted events, so
/// nothing is ever retracted.
pub trait Feed: Debug + Send + Sync + 'static {
    /// Position number of the shard's last event that this node knows to be committed, or 0.
    ///
    /// A feed that reads from other nodes may need a moment before it can return those events. Such a feed may also
    /// follow a shard only on demand. The position is then stale while [`Feed::unreadable_shards`] lists the shard.
    fn committed_position(&self, shard: ShardId) -> u64;

    /// The later of [`Feed::committed_position`] and the end of this node's log. Events between the two may be
    /// committed but not yet applied, as after a crash, or may never be committed.
    fn logged_position(&self, shard: ShardId) -> u64 {
        self.committed_position(shard)
    }

    /// Reads about `max_bytes` of records after the cursor, in order, and advances it. Returns at least one if any
    /// is available locally. If the cursor is in the middle of a record, that whole record is returned first. Use
    /// [`Feed::wait_committed`] to wait for records in transit from another node.
    ///
    /// # Errors
    /// See [`JournalError`].
    fn read_committed(
        &self,
        cursor: &mut FeedCursor,
        max_bytes: usize,
    ) -> Result<Vec<Record>, JournalError>;

    /// [`Feed::read_committed`] without blocking the thread. If it is cancelled, the cursor has not moved.
    fn fetch_committed<'a>(
        &'a self,
        cursor: &'a mut FeedCursor,
        max_bytes: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, JournalError>> {
        Box::pin(async move { self.read_committed(cursor, max_bytes) })
    }

    /// Like [`Feed::fetch_committed`], but may skip records whose aggregate type is not in the given list. Purge
    /// records are never skipped, nor is the last record before the new cursor position, and a transaction's records
    /// are returned together. A cursor must always be used with the same list of types.
    fn fetch_types<'a>(
        &'a self,
        cursor: &'a mut FeedCursor,
        _types: &'a [&'static str],
        max_bytes: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, JournalError>> {
        self.fetch_committed(cursor, max_bytes)
    }

    /// Waits, without polling, until records after position `beyond` are readable.
    fn wait_committed(&self, shard: ShardId, beyond: u64) -> BoxFuture<'_, ()>;

    /// Whether reads from now on will redact every aggregate that was erased at or before `position`. A replica can
    /// redact only once it has applied the erasure. So this call also makes a feed that reads from other nodes stop
    /// using replicas that have not reached `position`.
    fn hides_through(&self, shard: ShardId, position: u64) -> bool {
        self.committed_position(shard) >= position
    }

    /// Asks the other nodes, if any, for their commit positions, so that [`Feed::committed_position`] covers every
    /// write that they have acknowledged so far. Slow nodes are skipped.
    fn look_around(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// [`Feed::look_around`] for these shards only, without waiting for other shards' nodes.
    fn look_around_at<'a>(&'a self, _shards: &'a [ShardId]) -> BoxFuture<'a, ()> {
        self.look_around()
    }

    /// Whether the feed reads a shard from this node's own disk.
    #[doc(hidden)]
    fn has_replica(&self, _shard: ShardId) -> bool {
        true
    }

    /// How long this node has been unable to learn of new commits; zero while connected.
    fn isolated_for(&self) -> Duration {
        Duration::ZERO
    }

    /// The shards whose newest events are currently unavailable.
    fn unreadable_shards(&self) -> Vec<ShardId> {
        Vec::new()
    }
}

/// The commands of one log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The records, in position order and without gaps. Never empty.
    pub records: Arc<[Record]>,
}

/// How a proposal ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proposed {
    /// Durable on a quorum.
    Committed,
    /// Refused before entering the log, so it never commits.
    NotProposed,
    /// Outcome unknown: it may still commit.
    Unknown,
}

/// Called once with a proposal's outcome. [`Proposed::Committed`] outcomes are reported in proposal order.
pub type ProposedCallback = Box<dyn FnOnce(Proposed) + Send>;

/// Commits batches of one shard in the leader's own term.
pub trait Replicator: Debug + Send + Sync + 'static {
    /// Proposes a batch if this node still leads in `term`. Batches commit in the order of calls.
    ///
    /// Returns once the batch is in the leader's log, or once `done` has been told that it never will be. Awaiting this
    /// before the next call prevents gaps between batches.
    fn propose(&self, term: u64, batch: Batch, done: ProposedCallback) -> BoxFuture<'_, ()>;

    /// Confirms that this node still leads in `term`, and so may answer reads. One check is enough for all reads that
    /// were already waiting when the check began.
    fn confirm_leadership(&self, term: u64) -> BoxFuture<'_, bool>;

    /// Whether a lease proves, without waiting, that this node may answer reads in `term` now. `false` does not mean
    /// that leadership is lost; the caller must then use [`Replicator::confirm_leadership`].
    fn holds_lease(&self, _term: u64) -> bool {
        false
    }
}

/// A time source that simulations can replace.
pub trait Clock: Debug + Send + Sync + 'static {
    /// Wall-clock time.
    fn now(&self) -> Timestamp;

    /// Nanoseconds since some fixed moment; never runs backwards.
    fn monotonic_ns(&self) -> u64;

    /// Waits until [`Clock::now`] is reliable enough to timestamp events.
    #[doc(hidden)]
    fn synchronized(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// The machine's clock.
#[derive(Debug)]
pub struct SystemClock {
    started: std::time::Instant,
}

impl Default for SystemClock {
    fn default() -> Self {
        Self {
            started: std::time::Instant::now(),
        }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Timestamp {
        Timestamp::now()
    }

    fn monotonic_ns(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}
