//! The per-shard FIFO that orders records and holds back replies until the records they depend on
//! are committed.
//!
//! A reply that depends on an aggregate's state can be sent only with `Reply::release`. That needs a
//! [`Committed`] proof, which only this file can create.
//!
//! Records get tickets 1, 2, 3 ... as they are appended; commits arrive in the same order. A reply
//! carries the ticket of the last record that it depends on, and is queued until that record is
//! committed. Replies derived from state (reads, rejections, commands without events) then wait at
//! the *read gate* until leadership is confirmed, so that a deposed leader cannot reply from stale
//! state. Stored replies depend only on their record and bypass the gate.
//!
//! One failed proposal closes the sequencer permanently, because actors may have built later states on
//! the failed records. The shard's next `ShardTerm` starts from the log.
//!
//! A record can also end the term cleanly, as a phase change does. Everything before it commits and
//! is answered, everything after it is refused, and its commit closes the sequencer.

mod reply;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

pub use self::reply::Reply;
pub(crate) use self::reply::closed;
use self::reply::unknown;
use super::metrics::SequencerMetrics;
use crate::api::names::{ShardId, StreamName};
use crate::api::request::{Accepted, Answer};
use crate::format::group::Tracker;
use crate::format::record::{Draft, Record};
use crate::replay::ports::{Batch, Journal, Proposed, Replicator};

/// Proof that an answer's records are durable on a quorum.
#[derive(Debug)]
pub struct Committed(());

/// Bounds on what is proposed at once.
#[derive(Debug, Clone, Copy)]
pub struct SequencerLimits {
    /// The maximum number of commands in one log entry.
    pub batch_commands: usize,
    /// The maximum number of bytes in one log entry.
    pub batch_bytes: usize,
    /// The maximum number of uncommitted proposals.
    pub proposals_in_flight: usize,
}

/// An empty range of tickets.
#[expect(clippy::reversed_empty_ranges, reason = "empty on purpose")]
const NO_TICKETS: std::ops::RangeInclusive<u64> = 1..=0;

/// A reply or snapshot that is waiting for a record to commit.
enum Held {
    /// A command's reply, sent once the command's record is committed.
    Command(Reply, Answer),
    /// A stored reply for a retry.
    Replay(Reply, Answer),
    /// An answer derived from the state. After the commit, it must also wait for leadership to be confirmed.
    Derived(Reply, Answer),
    /// A snapshot, saved once its state is committed.
    Snapshot(StreamName, Vec<u8>),
}

#[derive(Default)]
struct Inner {
    next_position: u64,
    issued: u64,
    proposed: u64,
    committed: u64,
    in_flight: usize,
    queue: VecDeque<Record>,
    held: VecDeque<(u64, Held)>,
    closed: bool,
    /// Whether a record that ends the term has been appended.
    has_last_record: bool,
}

impl Inner {
    /// Whether new records are refused. Answers and snapshots are then refused too, because an actor's state may
    /// include a refused record.
    fn refuses(&self) -> bool {
        self.closed || self.has_last_record
    }
}

/// Orders a shard's records during one leadership term, and holds replies until their records commit.
pub struct Sequencer {
    shard: ShardId,
    term: u64,
    limits: SequencerLimits,
    replicator: Arc<dyn Replicator>,
    journal: Arc<dyn Journal>,
    metrics: Arc<SequencerMetrics>,
    inner: Mutex<Inner>,
    wake: Notify,
    gate: Mutex<Vec<(Reply, Answer)>>,
    gate_wake: Notify,
    closed_wake: Notify,
    released_position: AtomicU64,
}

impl std::fmt::Debug for Sequencer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sequencer")
            .field("shard", &self.shard)
            .field("term", &self.term)
            .finish_non_exhaustive()
    }
}

/// A record that has no position yet.
#[derive(Debug)]
pub struct NewRecord {
    /// The encoded events.
    pub draft: Draft,
    /// The events' stream.
    pub stream: StreamName,
    /// Sequence number of the first event.
    pub first_sequence: u64,
    /// When the command was decided, in microseconds since the Unix epoch.
    pub time_us: i64,
    /// Hash of the idempotency key.
    pub key_hash: u128,
    /// `FLAG_*` bits.
    pub flags: u8,
}

/// A record's place in the FIFO.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    /// The record's number in append order. Replies that depend on the record wait until this number is committed.
    pub number: u64,
    /// Position number of the record's last event.
    pub last_position: u64,
}

impl Sequencer {
    /// A sequencer for a leader of `term` whose log ends at `last_position`.
    #[must_use]
    pub fn new(
        shard: ShardId,
        term: u64,
        last_position: u64,
        limits: SequencerLimits,
        replicator: Arc<dyn Replicator>,
        journal: Arc<dyn Journal>,
        metrics: Arc<SequencerMetrics>,
    ) -> Arc<Self> {
        Arc::new(Self {
            shard,
            term,
            limits,
            replicator,
            journal,
            metrics,
            inner: Mutex::new(Inner {
                next_position: last_position + 1,
                ..Inner::default()
            }),
            wake: Notify::new(),
            gate: Mutex::default(),
            gate_wake: Notify::new(),
            closed_wake: Notify::new(),
            released_position: AtomicU64::new(last_position),
        })
    }

    /// The leader's term that this sequencer belongs to.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Position number of the last event that may have been acknowledged.
    pub fn released_position(&self) -> u64 {
        self.released_position.load(Ordering::Acquire)
    }

    /// Whether every appended record is committed, and every reply has been sent.
    pub fn is_quiet(&self) -> bool {
        let inner = self.inner.lock();
        inner.held.is_empty() && inner.issued == inner.committed && self.gate.lock().is_empty()
    }

    /// Whether everything up to `ticket` is committed.
    #[must_use]
    pub fn has_committed(&self, ticket: u64) -> bool {
        ticket <= self.inner.lock().committed
    }

    /// Appends a record, and holds its reply until the record is committed. Returns the record's ticket, and
    /// `accepted` with the record's position filled in. If the sequencer is closed, fails the reply and returns
    /// `None`.
    pub fn append(
        &self,
        record: NewRecord,
        accepted: Accepted,
        reply: Reply,
    ) -> Option<(Ticket, Accepted)> {
        self.append_group([record], accepted, reply)
    }

    /// Like [`Self::append`], for a [transaction's contiguous records](crate::format::group). Returns the last record's
    /// ticket and position.
    pub(crate) fn append_group(
        &self,
        records: impl IntoIterator<Item = NewRecord>,
        accepted: Accepted,
        reply: Reply,
    ) -> Option<(Ticket, Accepted)> {
        self.append_records(records, accepted, reply, false)
    }

    /// Appends `records`, which must not be empty, with no other record between them. With `ends_term`, all later
    /// records are refused, and the term ends once these are committed.
    pub(crate) fn append_records(
        &self,
        records: impl IntoIterator<Item = NewRecord>,
        mut accepted: Accepted,
        reply: Reply,
        ends_term: bool,
    ) -> Option<(Ticket, Accepted)> {
        let mut inner = self.inner.lock();
        if inner.refuses() {
            drop(inner);
            reply.fail(closed());
            return None;
        }
        inner.has_last_record = ends_term;
        for record in records {
            let first_position = inner.next_position;
            let event_count = record.draft.event_count;
            inner.next_position += u64::from(event_count);
            inner.issued += 1;
            inner.queue.push_back(Record {
                stream: record.stream,
                first_sequence: record.first_sequence,
                event_count,
                first_position,
                time_us: record.time_us,
                key_hash: record.key_hash,
                flags: record.flags,
                bytes: record.draft.finish(first_position),
            });
        }
        let ticket = Ticket {
            number: inner.issued,
            last_position: inner.next_position - 1,
        };
        accepted.position.number = ticket.last_position;
        let answer = Answer::Accepted(accepted.clone());
        inner
            .held
            .push_back((ticket.number, Held::Command(reply, answer)));
        let wake = self.may_propose(&inner);
        drop(inner);
        if wake {
            self.wake.notify_one();
        }
        Some((ticket, accepted))
    }

    /// Sends `answer` once everything up to `ticket` is committed. A stored reply to a retry is sent at that
    /// point. Any other answer also waits for leadership to be confirmed.
    pub fn answer_after(&self, ticket: u64, answer: Answer, reply: Reply) {
        if matches!(&answer, Answer::Accepted(accepted) if accepted.replayed) {
            if let Some((reply, answer)) = self.hold(ticket, reply, answer, Held::Replay) {
                reply.release(answer, &Committed(()));
            }
        } else {
            self.read_after(ticket, answer, reply);
        }
    }

    /// Sends an answer that was derived from an aggregate's state. First waits until everything up to `ticket` is
    /// committed, and then until this node's leadership is confirmed.
    pub fn read_after(&self, ticket: u64, answer: Answer, reply: Reply) {
        if let Some((reply, answer)) = self.hold(ticket, reply, answer, Held::Derived) {
            self.pass_gate(vec![(reply, answer)]);
        }
    }

    /// A read barrier: answers `NotFound` once all records appended before this call are committed, and leadership
    /// is confirmed after that.
    pub fn answer_after_all(&self, reply: Reply) {
        let ticket = self.inner.lock().issued;
        self.read_after(ticket, Answer::NotFound, reply);
    }

    /// Saves a snapshot as soon as everything up to `ticket` is committed.
    pub fn snapshot_after(&self, ticket: u64, stream: StreamName, snapshot: Vec<u8>) {
        let mut inner = self.inner.lock();
        if inner.refuses() {
            return;
        }
        if ticket > inner.committed {
            let held = Held::Snapshot(stream, snapshot);
            inner.held.push_back((ticket, held));
            return;
        }
        drop(inner);
        self.journal.save_snapshot(self.shard, &stream, snapshot);
    }

    /// Queues an answer, or returns it if `ticket` is already committed.
    fn hold(
        &self,
        ticket: u64,
        reply: Reply,
        answer: Answer,
        held: fn(Reply, Answer) -> Held,
    ) -> Option<(Reply, Answer)> {
        let mut inner = self.inner.lock();
        if inner.refuses() {
            drop(inner);
            reply.fail(closed());
            return None;
        }
        if ticket <= inner.committed {
            return Some((reply, answer));
        }
        inner.held.push_back((ticket, held(reply, answer)));
        None
    }

    /// Proposes queued records until the sequencer is closed. One task per `ShardTerm` runs this.
    pub async fn run_proposals(self: Arc<Self>) {
        loop {
            let idle = {
                let inner = self.inner.lock();
                !inner.closed && !self.may_propose(&inner)
            };
            if idle {
                self.wake.notified().await;
            }
            // Yield so that actors that are ready to run can append first. This enlarges the batch without a timer.
            tokio::task::yield_now().await;
            let batch = {
                let mut inner = self.inner.lock();
                if inner.closed {
                    return;
                }
                self.take_batch(&mut inner)
            };
            let Some((batch, tickets)) = batch else {
                continue;
            };
            self.metrics
                .batch_commands
                .record(batch.records.len() as f64);
            let this = Arc::clone(&self);
            let proposed_at = std::time::Instant::now();
            let done = Box::new(move |outcome| {
                this.metrics.commit_seconds.record(proposed_at.elapsed());
                this.settle(tickets, outcome);
            });
            self.replicator.propose(self.term, batch, done).await;
        }
    }

    /// Whether to propose a batch now. The queue must hold at least as many records as are already proposed but
    /// uncommitted. That avoids small batches, each of which costs every replica as much as a full one.
    fn may_propose(&self, inner: &Inner) -> bool {
        let uncommitted = inner.proposed - inner.committed;
        !inner.queue.is_empty()
            && inner.in_flight < self.limits.proposals_in_flight
            && inner.queue.len() as u64 >= uncommitted
    }

    /// Takes the next batch from the queue, with its records' tickets. A batch never ends inside a transaction.
    fn take_batch(&self, inner: &mut Inner) -> Option<(Batch, std::ops::RangeInclusive<u64>)> {
        if !self.may_propose(inner) {
            return None;
        }
        let mut bytes = 0;
        let mut count = 0;
        let mut group = Tracker::default();
        for (before, record) in inner.queue.iter().enumerate() {
            bytes += record.bytes.len();
            let is_over = before >= self.limits.batch_commands || bytes > self.limits.batch_bytes;
            // A single record or transaction may exceed the bounds; it gets its own batch.
            if count > 0 && is_over {
                break;
            }
            group.push(record);
            if !group.is_open() {
                count = before + 1;
            }
        }
        let records: Arc<[Record]> = inner.queue.drain(..count).collect();
        let count = records.len() as u64;
        inner.in_flight += 1;
        let first = inner.proposed + 1;
        inner.proposed += count;
        Some((Batch { records }, first..=inner.proposed))
    }

    /// Called by the replicator, in proposal order, with the outcome of the batch that holds `tickets`.
    fn settle(&self, tickets: std::ops::RangeInclusive<u64>, outcome: Proposed) {
        match outcome {
            Proposed::Committed => {}
            Proposed::NotProposed => return self.close_refusing(tickets),
            Proposed::Unknown => return self.close_refusing(NO_TICKETS),
        }
        let last_ticket = *tickets.end();
        let mut reads = Vec::new();
        let mut released = VecDeque::new();
        let (more, has_ended) = {
            let mut inner = self.inner.lock();
            if inner.closed {
                return;
            }
            if *tickets.start() != inner.committed + 1 {
                // Sending this batch's replies could acknowledge earlier records that are not committed.
                tracing::error!(shard = self.shard, ?tickets, "batch committed out of order");
                drop(inner);
                return self.close();
            }
            inner.in_flight -= 1;
            inner.committed = last_ticket;
            let ready = inner
                .held
                .iter()
                .take_while(|(t, _)| *t <= last_ticket)
                .count();
            released.extend(inner.held.drain(..ready));
            // Advance `released_position` while holding the lock. Another task may reply as soon as it sees the
            // commit, and a read that follows that reply must wait for the new position.
            self.note_released(&released);
            let has_ended = inner.has_last_record && last_ticket == inner.issued;
            (!inner.queue.is_empty(), has_ended)
        };
        if more {
            self.wake.notify_one();
        }
        let receipt = Committed(());
        for (_, held) in released {
            match held {
                Held::Command(reply, answer) | Held::Replay(reply, answer) => {
                    reply.release(answer, &receipt);
                }
                Held::Derived(reply, answer) => reads.push((reply, answer)),
                Held::Snapshot(stream, snapshot) => {
                    self.journal.save_snapshot(self.shard, &stream, snapshot);
                }
            }
        }
        if !reads.is_empty() {
            self.pass_gate(reads);
        }
        if has_ended {
            self.close();
        }
    }

    /// Advances `released_position` to the newest event that these replies acknowledge. Must be called before any of
    /// them is sent.
    fn note_released(&self, released: &VecDeque<(u64, Held)>) {
        let newest = released.iter().rev().find_map(|(_, held)| match held {
            Held::Command(_, Answer::Accepted(accepted)) => Some(accepted.position.number),
            _ => None,
        });
        if let Some(position) = newest {
            self.released_position.fetch_max(position, Ordering::AcqRel);
        }
    }

    /// Whether the leader lease allows answering from committed state immediately.
    pub(crate) fn passes_gate_now(&self) -> bool {
        let passes = self.replicator.holds_lease(self.term) && !self.inner.lock().refuses();
        if passes {
            self.metrics.gate_answers.record(1.0);
        }
        passes
    }

    fn pass_gate(&self, reads: Vec<(Reply, Answer)>) {
        let mut gate = self.gate.lock();
        let wake = gate.is_empty();
        gate.extend(reads);
        drop(gate);
        if self.is_closed() {
            // `run_gate` may have exited already, so fail the queued replies here.
            for (reply, _) in std::mem::take(&mut *self.gate.lock()) {
                reply.fail(closed());
            }
        } else if wake {
            self.gate_wake.notify_one();
        }
    }

    /// Runs the read gate: one leadership check releases all waiting answers. One task per `ShardTerm` runs this.
    pub async fn run_gate(self: Arc<Self>) {
        loop {
            tokio::task::yield_now().await;
            // Read `closed` before draining the gate. If this is the last drain, any read queued after it then
            // finds the sequencer closed, and `pass_gate` fails it.
            let closing = self.is_closed();
            let reads = std::mem::take(&mut *self.gate.lock());
            if reads.is_empty() {
                if closing {
                    return;
                }
                self.gate_wake.notified().await;
                continue;
            }
            let started_at = std::time::Instant::now();
            let leads = self.replicator.confirm_leadership(self.term).await;
            self.metrics.gate_seconds.record(started_at.elapsed());
            if leads {
                self.metrics.gate_answers.record(reads.len() as f64);
                let receipt = Committed(());
                for (reply, answer) in reads {
                    reply.release(answer, &receipt);
                }
            } else {
                self.metrics.gate_refused.increment(reads.len() as u64);
                for (reply, _) in reads {
                    reply.fail(closed());
                }
            }
        }
    }

    /// Whether a record that ends the term has been appended.
    pub(crate) fn has_last_record(&self) -> bool {
        self.inner.lock().has_last_record
    }

    /// Whether the sequencer is closed.
    pub fn is_closed(&self) -> bool {
        self.inner.lock().closed
    }

    /// Waits until [`Sequencer::close`] was called or a proposal failed.
    pub async fn closed(&self) {
        loop {
            let notified = self.closed_wake.notified();
            if self.is_closed() {
                return;
            }
            notified.await;
        }
    }

    /// Closes the sequencer, and fails all waiting replies. Commands that were already proposed fail with an
    /// unknown outcome. All others are reported as not stored.
    pub fn close(&self) {
        self.close_refusing(NO_TICKETS);
    }

    /// Closes the sequencer. `refused` holds the tickets of records that are known never to have entered the log.
    fn close_refusing(&self, refused: std::ops::RangeInclusive<u64>) {
        let (held, proposed) = {
            let mut inner = self.inner.lock();
            inner.closed = true;
            inner.queue.clear();
            (std::mem::take(&mut inner.held), inner.proposed)
        };
        for (ticket, held) in held {
            let uncertain = ticket <= proposed && !refused.contains(&ticket);
            match held {
                Held::Command(reply, _) if uncertain => reply.fail(unknown()),
                // This retry was waiting for the original command to commit, so its outcome is unknown too.
                Held::Replay(reply, _) if uncertain => reply.fail(unknown()),
                Held::Command(reply, _) | Held::Replay(reply, _) | Held::Derived(reply, _) => {
                    reply.fail(closed());
                }
                Held::Snapshot(..) => {}
            }
        }
        self.wake.notify_one();
        self.gate_wake.notify_one();
        self.closed_wake.notify_waiters();
    }
}
