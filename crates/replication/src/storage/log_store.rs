//! Adapts one shard's log and vote in the journal to openraft's log storage.
//!
//! The journal handles encoding, ordering and fsync. Only its writer reports a flush, after the
//! fsync. Entries that are not in memory are read on the journal's pool, never on a runtime worker.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, TryStreamExt as _, stream};
use openraft::entry::RaftEntry as _;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend};
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::JournalError;
use phalanx_journal::{Done, Journal, LogEntry, LogPayload, StorageFailure};
use tokio::sync::oneshot;

use super::types::{self, CommandBatch, RaftEntry, RaftLogId, RaftVote, TypeConfig};
use crate::election::vote_guard::VoteGuard;

/// The byte limit of one read for replication or applying. The last entry read may exceed the limit, so an append
/// holds at most this many bytes plus `raft.max_batch_bytes`.
const READ_BYTES: usize = 1 << 20;
/// How long replication to a follower pauses when it needs an entry that is damaged here.
const DAMAGE_BACKOFF: Duration = Duration::from_millis(200);
/// How many times replication to a follower may pause at a damaged entry before the group stops. This leaves about
/// five seconds to transfer leadership.
const MAX_DAMAGE_BACKOFFS: u32 = 24;

/// One shard's Raft log and vote. Cheap to clone; clones read the same log.
#[derive(Debug, Clone)]
pub(crate) struct ShardLog {
    pub(crate) journal: Journal,
    shard: ShardId,
    /// The log index at which the last read for a follower ended. Each follower has its own clone of this `ShardLog`.
    read_to: u64,
    /// How many times this reader has paused at a damaged entry.
    damage_backoffs: u32,
    pub(crate) vote_guard: Arc<VoteGuard>,
}

impl ShardLog {
    /// The log of one shard.
    #[must_use]
    pub(crate) fn new(journal: Journal, shard: ShardId) -> Self {
        Self {
            journal,
            shard,
            read_to: 0,
            damage_backoffs: 0,
            vote_guard: Arc::default(),
        }
    }

    async fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<RaftEntry>> {
        let start = match self.purged()? {
            Some(purged) => start.max(purged.index() + 1),
            None => start,
        };
        if start >= end {
            return Ok(Vec::new());
        }
        self.read_stored(start, end, max_bytes)
            .await
            .map_err(|error| {
                // Report the failure to the journal, because openraft stops the group permanently without reporting
                // it.
                self.journal.group_failed(self.shard, &error);
                journal_error(error)
            })?
            .into_iter()
            .map(from_stored)
            .collect()
    }

    /// Reads the entry at `index` for a follower. If the entry is committed but damaged, pauses and returns no entries.
    /// An error would stop this node's Raft instance, whose vote may still be needed. The follower gets the entry from
    /// the next leader instead.
    ///
    /// But the damage may keep every follower from catching up, which blocks a leadership transfer. So after
    /// `MAX_DAMAGE_BACKOFFS` pauses the read fails, which stops the group here, and the other voters elect a leader.
    async fn read_around_damage(&mut self, index: u64) -> io::Result<Vec<RaftEntry>> {
        let applied = self.journal.applied(self.shard).map_err(journal_error)?;
        let read = self.read(index, index + 1, READ_BYTES).await;
        if read.is_ok() || applied.is_none_or(|applied| applied.index < index) {
            return read;
        }
        self.damage_backoffs += 1;
        if self.damage_backoffs > MAX_DAMAGE_BACKOFFS {
            return read;
        }
        tokio::time::sleep(DAMAGE_BACKOFF).await;
        Ok(Vec::new())
    }

    async fn read_stored(
        &self,
        start: u64,
        end: u64,
        max_bytes: usize,
    ) -> Result<Vec<LogEntry>, JournalError> {
        phalanx_base::util::failpoints::fail_point!("replication::read_log", |_| Err(
            JournalError::Io(Arc::new(io::Error::other("a failpoint")))
        ));
        self.journal
            .fetch_log(self.shard, start..end, max_bytes)
            .await
    }

    fn purged(&self) -> io::Result<Option<RaftLogId>> {
        let stored = self
            .journal
            .read_purged(self.shard)
            .map_err(journal_error)?;
        stored
            .map(|bytes| types::log_id_from_bytes(&bytes))
            .transpose()
            .map_err(codec_error)
    }

    /// Queues a write and waits until it is on disk.
    async fn written(&self, write: impl FnOnce(&Journal, Done)) -> io::Result<()> {
        let (done, written) = completion();
        write(&self.journal, done);
        written.await
    }
}

/// A callback for a write, and a future that ends when the write is on disk.
fn completion() -> (Done, impl Future<Output = io::Result<()>>) {
    let (sender, receiver) = oneshot::channel();
    let done: Done = Box::new(move |result| {
        // openraft may be shutting down and no longer listening.
        let _gone = sender.send(result);
    });
    let written = async {
        match receiver.await {
            Ok(result) => result.map_err(storage_error),
            Err(_) => Err(io::Error::other("the journal stopped")),
        }
    };
    (done, written)
}

/// The inclusive start and exclusive end.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for ShardLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftEntry>, io::Error> {
        let (start, end) = bounds(&range);
        self.read(start, end, usize::MAX).await
    }

    /// Streams the entries to apply, reading them in chunks because there may be many after a crash.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<RaftEntry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        let pieces = stream::try_unfold((self.clone(), start), move |(log, start)| async move {
            if start >= end {
                return Ok(None);
            }
            let entries = log.read(start, end, READ_BYTES).await?;
            let next = entries.last().map(|last| last.index() + 1);
            let piece = stream::iter(entries.into_iter().map(io::Result::Ok));
            io::Result::Ok(next.map(|next| (piece, (log, next))))
        });
        pieces.try_flatten()
    }

    /// Reads entries for a follower. A read that does not continue the previous one is for a probe, or for a retry to
    /// an unreachable follower. The result of such a read is usually thrown away, so it is limited to one entry.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<RaftEntry>, io::Error> {
        let end = if start == self.read_to {
            end
        } else {
            end.min(start + 1)
        };
        let entries = match self.read(start, end, READ_BYTES).await {
            Err(_) if self.journal.only_votes(self.shard) => self.read_around_damage(start).await?,
            read => read?,
        };
        self.read_to = entries.last().map_or(start, |last| last.index() + 1);
        Ok(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<RaftVote>, io::Error> {
        let stored = self.journal.read_vote(self.shard).map_err(journal_error)?;
        stored
            .map(|bytes| types::vote_from_bytes(&bytes))
            .transpose()
            .map_err(codec_error)
    }
}

impl RaftLogStorage<TypeConfig> for ShardLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let last_purged_log_id = self.purged()?;
        let bounds = self.journal.log_bounds(self.shard).map_err(journal_error)?;
        let last = bounds
            .map(|bounds| types::log_id_from_bytes(&bounds.last_meta))
            .transpose()
            .map_err(codec_error)?;
        Ok(LogState {
            last_log_id: last.max(last_purged_log_id),
            last_purged_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> Result<(), io::Error> {
        let bytes = types::vote_to_bytes(vote).map_err(codec_error)?;
        let stored = self.written(|journal, done| journal.save_vote(self.shard, bytes, done));
        self.vote_guard.store(stored).await
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut proposers = Vec::new();
        let entries: Vec<LogEntry> = entries
            .into_iter()
            .map(|mut entry| {
                if let EntryPayload::Normal(batch) = &mut entry.payload {
                    proposers.extend(batch.append_signal.take());
                }
                to_stored(entry)
            })
            .collect::<Result<_, _>>()
            .map_err(codec_error)?;
        let done: Done =
            Box::new(move |result| callback.io_completed(result.map_err(storage_error)));
        self.journal.append(self.shard, entries, done);
        for proposer in proposers {
            proposer.signal();
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<RaftLogId>) -> Result<(), io::Error> {
        let last_kept = last_log_id.map(|log_id| log_id.index());
        let (done, written) = completion();
        self.journal.truncate_log(self.shard, last_kept, done).await;
        written.await
    }

    /// Hides the entries up to `log_id` from openraft, but deletes nothing, because the Raft log is the event log.
    /// openraft is configured never to call this.
    async fn purge(&mut self, log_id: RaftLogId) -> Result<(), io::Error> {
        let bytes = types::log_id_to_bytes(log_id).map_err(codec_error)?;
        self.written(|journal, done| journal.save_purged(self.shard, bytes, done))
            .await
    }
}

fn to_stored(entry: RaftEntry) -> Result<LogEntry, CodecError> {
    let log_id = entry.log_id();
    let payload = match entry.payload {
        EntryPayload::Normal(batch) => LogPayload::Records(batch.records),
        other => LogPayload::Other(types::payload_to_bytes(&other)?.unwrap_or_default()),
    };
    Ok(LogEntry {
        index: log_id.index(),
        meta: types::log_id_to_bytes(log_id)?,
        payload,
    })
}

fn from_stored(entry: LogEntry) -> io::Result<RaftEntry> {
    let log_id = types::log_id_from_bytes(&entry.meta).map_err(codec_error)?;
    let payload = match entry.payload {
        LogPayload::Records(records) => EntryPayload::Normal(CommandBatch::received(records)),
        LogPayload::Other(bytes) => types::payload_from_bytes(&bytes).map_err(codec_error)?,
    };
    Ok(RaftEntry::new(log_id, payload))
}

pub(crate) fn journal_error(error: JournalError) -> io::Error {
    io::Error::other(error)
}

pub(crate) fn codec_error(error: CodecError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

fn storage_error(error: StorageFailure) -> io::Error {
    io::Error::other(error)
}
