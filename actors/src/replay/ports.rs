//! The traits that the core depends on: a journal to read streams from, a replicator that commits
//! batches, a read gate and a clock.
//!
//! The core is independent of their implementations.

use std::fmt::Debug;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use super::builds::Builds;
use crate::api::names::{ShardId, StreamName};
use crate::format::record::Record;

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
/// `fetch_*` methods, which blocking implementations must override.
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
    /// least one if any exists, and stops soon after [`STREAM_READ_BYTES`]: see [`reached_end`].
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

    /// The sequence number and effect number of a stream's pending timer of this name.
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

    /// Lists up to `limit` of the stream's idempotency key hashes for [`Journal::find_key`], ascending from `least`.
    /// Includes expired keys, because clocks can go back. `None` if they cannot be listed: each key is then looked up.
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
    /// key. Outcomes of erasures do not count. Even a stream without events can have either.
    #[doc(hidden)]
    fn has_stored_requests<'a>(
        &'a self,
        _shard: ShardId,
        _stream: &'a StreamName,
    ) -> BoxFuture<'a, Result<bool, JournalError>> {
        Box::pin(async { Ok(false) })
    }

    /// The newest applied record that [changes the shard's phase](crate::format::phase::is_change), indexed or not.
    /// Every term starts with this call, so it must answer from memory.
    #[doc(hidden)]
    fn last_phase_change(&self, _shard: ShardId) -> Option<Record> {
        None
    }

    /// Whether every member can read format 2: effects, non-expiring idempotency keys and the hidden types that came
    /// with them.
    fn accepts_format_2(&self) -> bool {
        true
    }

    /// Whether every member can read format 3; see [`crate::format::version`].
    fn accepts_format_3(&self) -> bool {
        true
    }

    /// Whether every member can read format 4.
    fn accepts_format_4(&self) -> bool {
        true
    }

    /// Whether every member can read format 5.
    #[doc(hidden)]
    fn accepts_format_5(&self) -> bool {
        true
    }

    /// Whether the journal is already at format 3, so using its optional features does not further restrict downgrades.
    fn is_at_format_3(&self) -> bool {
        false
    }

    /// The binaries that have run on this journal, which determine the usable snapshots.
    fn builds(&self) -> &Builds {
        static ONE: Builds = Builds::ONE;
        &ONE
    }

    /// Saves a snapshot asynchronously. It is a cache: losing it costs a replay.
    fn save_snapshot(&self, shard: ShardId, stream: &StreamName, snapshot: Vec<u8>);

    /// The newest historical snapshot at or before sequence number `until`, with its sequence number. A damaged
    /// snapshot is returned empty. A journal need not keep any.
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

    /// Asynchronously saves a snapshot that later ones do not replace.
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

    /// The position number up to which index rows are visible to the methods above.
    fn indexed_position(&self, shard: ShardId) -> u64;

    /// Whether free space is under the reserve, so that nothing more must be stored.
    fn is_full(&self) -> bool;

    /// The current disk space; `None` if unlimited or unknown.
    fn disk_space(&self) -> Option<DiskSpace> {
        None
    }

    /// Whether the shard's write backlog in memory is too large to accept more. Other replicas can keep committing
    /// while the local disk stalls.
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

/// One aggregate's committed records, wherever they are kept.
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

    /// Where the feed resumes; `None` if it must seek the position first. Only the feed that set it can interpret
    /// it.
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
    /// Position number of the shard's last event known here to be committed, or 0. A remote feed may need a moment
    /// to serve those events. It may also follow a shard only on demand: the position is then stale while
    /// [`Feed::unreadable_shards`] lists the shard.
    fn committed_position(&self, shard: ShardId) -> u64;

    /// [`Feed::committed_position`], or the end of this node's log if that is further. Events in between may be
    /// committed and not applied yet, as after a crash, or may never be committed.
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

    /// Like [`Feed::fetch_committed`], but may skip records of other aggregate types, except purge records. It
    /// returns transactions whole, and never skips the last record before the new cursor position. Use each cursor
    /// with one list of types.
    fn fetch_types<'a>(
        &'a self,
        cursor: &'a mut FeedCursor,
        _types: &'a [&'static str],
        max_bytes: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, JournalError>> {
        self.fetch_committed(cursor, max_bytes)
    }

    /// Waits until records after position `beyond` are readable. Waiting costs nothing.
    fn wait_committed(&self, shard: ShardId, beyond: u64) -> BoxFuture<'_, ()>;

    /// Whether future reads hide every aggregate erased up to `position`. A replica hides only erasures that it has
    /// applied. A remote feed stops using replicas that lag behind `position`.
    fn hides_through(&self, shard: ShardId, position: u64) -> bool {
        self.committed_position(shard) >= position
    }

    /// Polls any peers, so that [`Feed::committed_position`] covers what they have acknowledged so far. Slow peers
    /// are skipped.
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
    /// Returns once the batch is in the leader's log, or `done` has reported that it never will be. Awaiting this
    /// before the next call prevents gaps between batches.
    fn propose(&self, term: u64, batch: Batch, done: ProposedCallback) -> BoxFuture<'_, ()>;

    /// Whether this node may answer reads in `term` now: one check serves every read that was
    /// waiting when it began.
    fn confirm_leadership(&self, term: u64) -> BoxFuture<'_, bool>;

    /// Whether a lease proves, without waiting, that this node may answer reads in `term` now.
    /// `false` proves nothing; [`Replicator::confirm_leadership`] decides then.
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
