//! The queue from callers to the writer: one FIFO list of work that needs an fsync, and one of work
//! that can be deferred.
//!
//! Waking the writer costs a system call and a context switch, and every index write must also store each shard's last
//! applied entry. So index work is batched until there is enough of it, it is old, or a reader needs it.

use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use phalanx_actors::names::{ShardId, StreamName};

use super::shard::LogEnd;
use crate::format::disk::Batch;
use crate::format::entries::PositionedEntry;
use crate::format::types::{Applied, AppliedRecord, Done, RetainedState};

/// How long index work may wait to be batched.
const INDEX_DELAY: Duration = Duration::from_millis(40);
/// This many queued records are indexed immediately.
const INDEX_RECORDS: usize = 512;

/// A write that needs an fsync.
pub(crate) struct LogWork {
    pub(crate) shard: ShardId,
    /// The log's truncation count when this work was queued.
    pub(crate) truncations: u64,
    pub(crate) kind: LogWorkKind,
    pub(crate) done: Done,
}

#[derive(Debug)]
pub(crate) enum LogWorkKind {
    /// Appends one or more entries.
    Append(Vec<PositionedEntry>),
    /// Saves a vote. The number counts the votes saved so far, including this one.
    Vote(u64, Bytes),
    /// Stores the log id that Raft considers purged. No entries are actually deleted.
    Purged(Bytes),
    /// Removes the entries with an index in `from..until`. `kept` is the log's new end, or `None` if it becomes empty.
    Truncate {
        from: u64,
        until: u64,
        kept: Option<LogEnd>,
    },
    /// Deletes a damaged shard's rows, and stores the Raft state that must survive, such as the vote.
    Discard(RetainedState),
    /// Writes the rows that a purge has redacted, together with the purge's progress. Fails if the replica is
    /// no longer in service.
    Overwrite(ReplicaEpoch, Batch),
}

/// The generation of a shard's local replica, which increases each time the replica is discarded. Queued work carries
/// it, so that work for a discarded replica is not applied to the new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplicaEpoch {
    pub(crate) shard: ShardId,
    /// How many times the shard has been discarded since the journal was opened.
    pub(crate) number: u64,
}

/// A write that needs no fsync.
#[derive(Debug)]
pub(crate) enum IndexWork {
    /// Committed records to index, and the log entry to record as the last one applied.
    Apply(ReplicaEpoch, Vec<AppliedRecord>, Applied),
    Snapshot(ReplicaEpoch, StreamName, Vec<u8>),
    /// A past snapshot at a sequence number; `None` removes it.
    PastSnapshot(ReplicaEpoch, StreamName, u64, Option<Vec<u8>>),
}

impl IndexWork {
    pub(crate) fn epoch(&self) -> ReplicaEpoch {
        match self {
            Self::Apply(epoch, ..) | Self::Snapshot(epoch, ..) | Self::PastSnapshot(epoch, ..) => {
                *epoch
            }
        }
    }

    fn records(&self) -> usize {
        match self {
            Self::Apply(_, records, _) => records.len(),
            Self::Snapshot(..) | Self::PastSnapshot(..) => 1,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum WriterStatus {
    /// The writer is working, and will check the queue before it waits again.
    #[default]
    Busy,
    /// The writer is sleeping briefly, and will check for index work without being woken.
    Polling,
    /// The writer expects no index work, and must be woken for any new work.
    Sleeping,
}

#[derive(Default)]
struct State {
    log: Vec<LogWork>,
    index: Vec<IndexWork>,
    /// Records in `index`.
    index_records: usize,
    /// When the oldest item in `index` was queued.
    index_since: Option<Instant>,
    writer: WriterStatus,
    /// The number of readers waiting for the index.
    waiting: usize,
    /// When a reader last began waiting.
    last_waiter_at: Option<Instant>,
    closed: bool,
    /// Whether a caller is already draining the queue inline. Prevents reentry, for example from a `Done` callback.
    draining: bool,
}

impl State {
    fn is_index_due(&self) -> bool {
        let old = |since: Instant| since.elapsed() >= INDEX_DELAY;
        !self.index.is_empty()
            && (self.waiting > 0
                || self.closed
                || self.index_records >= INDEX_RECORDS
                || self.index_since.is_some_and(old))
    }

    fn take_index(&mut self, taken: &mut Taken) {
        std::mem::swap(&mut self.index, &mut taken.index);
        self.index_records = 0;
        self.index_since = None;
    }
}

/// Holds pending writes and decides when to wake the writer.
#[derive(Default)]
pub(crate) struct Queue {
    state: Mutex<State>,
    wake: Condvar,
}

/// Work dequeued by the writer.
#[derive(Default)]
pub(crate) struct Taken {
    pub(crate) log: Vec<LogWork>,
    pub(crate) index: Vec<IndexWork>,
}

impl Taken {
    pub(crate) fn is_empty(&self) -> bool {
        self.log.is_empty() && self.index.is_empty()
    }
}

/// How long the writer waits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WaitPolicy {
    /// Whether index work is expected soon. If so, the writer polls for it, which saves callers from waking it.
    pub(crate) expects_index_work: bool,
    /// The timeout if no work arrives.
    pub(crate) at_most: Option<Duration>,
}

impl Queue {
    /// Queues log work. If the queue is closed, returns the work as the error.
    pub(crate) fn push_log(&self, work: LogWork) -> Result<(), LogWork> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(work);
        }
        state.log.push(work);
        let waiting = std::mem::take(&mut state.writer) != WriterStatus::Busy;
        drop(state);
        if waiting {
            self.wake.notify_one();
        }
        Ok(())
    }

    /// Queues index work; drops it when the queue is closed.
    pub(crate) fn push_index(&self, work: IndexWork) {
        let mut state = self.state.lock();
        if state.closed {
            return;
        }
        state.index_records += work.records();
        state.index.push(work);
        state.index_since.get_or_insert_with(Instant::now);
        let wake = match state.writer {
            WriterStatus::Busy => false,
            WriterStatus::Polling => state.waiting > 0 || state.index_records >= INDEX_RECORDS,
            WriterStatus::Sleeping => true,
        };
        if wake {
            state.writer = WriterStatus::Busy;
        }
        drop(state);
        if wake {
            self.wake.notify_one();
        }
    }

    /// Makes the writer process index work at once, without waiting to batch it, while the returned guard lives.
    pub(crate) fn expedite_index(&self) -> IndexWaiter<'_> {
        let mut state = self.state.lock();
        state.waiting += 1;
        state.last_waiter_at = Some(Instant::now());
        let idle = std::mem::take(&mut state.writer) != WriterStatus::Busy;
        drop(state);
        if idle {
            self.wake.notify_one();
        }
        IndexWaiter { queue: self }
    }

    /// Whether a reader began waiting for the index less than `within` ago.
    pub(crate) fn had_index_waiter(&self, within: Duration) -> bool {
        let last_waiter_at = self.state.lock().last_waiter_at;
        last_waiter_at.is_some_and(|at| at.elapsed() < within)
    }

    /// Rejects new work; queued work still runs.
    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.wake.notify_one();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    /// Waits for due work and dequeues it. Returns whether the queue is closed.
    pub(crate) fn take(&self, taken: &mut Taken, wait_policy: WaitPolicy) -> bool {
        let mut state = self.state.lock();
        let mut expects_index_work = wait_policy.expects_index_work;
        let mut deadline_passed = false;
        loop {
            let due = state.is_index_due();
            if !state.log.is_empty() || due || state.closed || deadline_passed {
                std::mem::swap(&mut state.log, &mut taken.log);
                if due {
                    state.take_index(taken);
                }
                return state.closed;
            }
            expects_index_work |= !state.index.is_empty();
            state.writer = if expects_index_work {
                WriterStatus::Polling
            } else {
                WriterStatus::Sleeping
            };
            let wait = if expects_index_work {
                let age = state.index_since.map_or(Duration::ZERO, |i| i.elapsed());
                Some(INDEX_DELAY.saturating_sub(age))
            } else {
                wait_policy.at_most
            };
            let timed_out = match wait {
                Some(wait) => self.wake.wait_for(&mut state, wait).timed_out(),
                None => {
                    self.wake.wait(&mut state);
                    false
                }
            };
            state.writer = WriterStatus::Busy;
            if timed_out {
                deadline_passed = !expects_index_work;
                expects_index_work = false;
            }
        }
    }

    /// Moves all queued work into `taken`, for a caller that writes on its own thread. Returns `false` and takes
    /// nothing if the queue is empty or is already being drained.
    pub(crate) fn take_inline(&self, taken: &mut Taken) -> bool {
        let mut state = self.state.lock();
        if state.draining || (state.log.is_empty() && state.index.is_empty()) {
            return false;
        }
        state.draining = true;
        std::mem::swap(&mut state.log, &mut taken.log);
        state.take_index(taken);
        true
    }

    /// Allows the next [`Queue::take_inline`].
    pub(crate) fn drained_inline(&self) {
        self.state.lock().draining = false;
    }
}

/// See [`Queue::expedite_index`].
pub(crate) struct IndexWaiter<'a> {
    queue: &'a Queue,
}

impl Drop for IndexWaiter<'_> {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        state.waiting = state.waiting.saturating_sub(1);
    }
}
