//! The bounded set of messages that have been read but not yet acknowledged, in one queue per stream.
//!
//! Once the window is half full, long or failing queues stop growing. Their later events stay in the journal as a
//! *backlog*, which is read when the queue is empty.
//!
//! Invariant: a stream is in exactly one state: ready, delayed, defective, empty with a backlog, or in flight. So only
//! the front of its queue is ever in flight, and an aggregate's messages are sent in order.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap, VecDeque};
use std::sync::Arc;

use jiff::Timestamp;
use phalanx_actors::names::StreamName;
use tokio::time::Instant;

use super::policy::Attempts;
use crate::message::{Message, Run};
use crate::model::Place;

/// Once the window reaches this size, no new events are read from the log.
const FULL: Size = Size::new(2048, 4 << 20);
/// Below this window size, any aggregate's queue may grow.
const HALF: Size = Size::new(1024, 2 << 20);
/// Reads of backlogs and dead letters may fill the window up to this size. It exceeds `FULL`, so that new events cannot
/// take all the room.
const RESERVE: Size = Size::new(3072, 6 << 20);
/// Once the window reaches `HALF`, the queue of an aggregate without failures may only grow to this size.
const STREAM_SHARE: Size = Size::new(64, 128 << 10);
/// The size limit of a batch. A larger message is sent alone. Kafka accepts 1 MiB by default.
const MAX_BATCH_BYTES: usize = 512 << 10;

#[derive(Debug, Clone, Copy, Default)]
struct Size {
    messages: usize,
    bytes: usize,
}

impl Size {
    const fn new(messages: usize, bytes: usize) -> Self {
        Self { messages, bytes }
    }

    fn is_below(self, limit: Self) -> bool {
        self.messages < limit.messages && self.bytes < limit.bytes
    }

    fn add(&mut self, message: &Message) {
        self.messages += 1;
        self.bytes += message.body.len();
    }

    fn remove(&mut self, message: &Message) {
        self.messages -= 1;
        self.bytes -= message.body.len();
    }
}

/// An aggregate's events that were not queued, and must be reread from the journal.
#[derive(Debug, Clone, Copy)]
pub(super) struct Backlog {
    pub(super) from: Place,
    /// Lower bounds for the position and time of the backlog's first event. They come from that event, or from an
    /// earlier one of the same aggregate.
    pub(super) position: u64,
    pub(super) time_us: i64,
    pub(super) last_sequence: u64,
    pub(super) last_position: u64,
}

impl Backlog {
    pub(super) fn events(&self) -> u64 {
        (self.last_sequence + 1).saturating_sub(self.from.0)
    }

    /// This backlog's key in [`Window::unacknowledged`]. Using `usize::MAX` keeps it distinct from every message's
    /// key.
    fn key(&self) -> (u64, usize) {
        (self.position, usize::MAX)
    }
}

#[derive(Debug, Default)]
struct StreamQueue {
    messages: VecDeque<Arc<Message>>,
    size: Size,
    /// How many leading messages come from a dead letter's retry.
    replayed: usize,
    /// How many leading messages must be sent individually.
    alone: usize,
    /// How many leading messages were erased while this stream was in flight.
    erased: usize,
    /// The front message's attempts.
    attempts: Attempts,
    backlog: Option<Backlog>,
}

/// Streams that are ready to send wait in one of two queues, so that no batch mixes first attempts with retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Queue {
    First,
    Retries,
}

#[derive(Debug)]
struct Ready {
    stream: StreamName,
    /// Arrival order across both ready queues.
    ticket: u64,
    since_us: i64,
}

#[derive(Debug, Default)]
pub(super) struct Window {
    stream_queues: HashMap<StreamName, StreamQueue>,
    /// Indexed by [`Queue`].
    ready: [VecDeque<Ready>; 2],
    /// For each ready queue, whether the last circuit-breaker probe chose the newest stream.
    has_probed_newest: [bool; 2],
    tickets: u64,
    delayed: BinaryHeap<Reverse<(Instant, StreamName)>>,
    defective: Vec<Arc<Message>>,
    /// The streams that have a backlog but no queued messages.
    starved: VecDeque<StreamName>,
    /// The timestamp of each unacknowledged message and backlog, keyed by position and part. Messages replayed for a
    /// dead letter are excluded: the dead letter already tracks them, so they need not hold the checkpoint back.
    unacknowledged: BTreeMap<(u64, usize), i64>,
    size: Size,
    backlog_events: u64,
    /// How many messages of erased aggregates were dropped since the last `take_erased`.
    erased: u64,
    /// Messages that an earlier module revision has mapped go back to their backlog before they are sent.
    revision: u64,
}

impl Window {
    /// Has the messages of earlier revisions mapped again. Those in flight follow if their attempt fails.
    pub(super) fn require_revision(&mut self, revision: u64) {
        if std::mem::replace(&mut self.revision, revision) == revision {
            return;
        }
        let ready = self.ready.iter_mut().flat_map(|it| it.drain(..));
        let defective = self
            .defective
            .drain(..)
            .map(|it| (it.stream.clone(), it.time_us));
        let waiting = Vec::from_iter(ready.map(|it| (it.stream, it.since_us)).chain(defective));
        for (stream, since_us) in waiting {
            self.enqueue(stream, since_us);
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.size.is_below(FULL)
    }

    pub(super) fn has_reserve(&self) -> bool {
        self.size.is_below(RESERVE)
    }

    /// Counts queued messages and backlog events.
    pub(super) fn pending(&self) -> u64 {
        self.size.messages as u64 + self.backlog_events
    }

    /// The position and time of the oldest unacknowledged event, which the checkpoint must not pass.
    /// Ignores messages replayed for a dead letter.
    pub(super) fn oldest(&self) -> Option<(u64, i64)> {
        let ((position, _), time_us) = self.unacknowledged.first_key_value()?;
        Some((*position, *time_us))
    }

    /// The non-empty queues, longest-waiting first.
    pub(super) fn ready_queues(&self) -> impl Iterator<Item = Queue> + use<> {
        let ticket = |queue: Queue| Some((self.ready[queue as usize].front()?.ticket, queue));
        let mut fronts = [ticket(Queue::First), ticket(Queue::Retries)];
        fronts.sort_by_key(|front| front.map(|(ticket, _)| ticket));
        fronts.into_iter().flatten().map(|(_, queue)| queue)
    }

    /// When the stream that is next in line became ready to send.
    pub(super) fn ready_since_us(&self) -> Option<i64> {
        let queue = self.ready_queues().next()?;
        self.ready[queue as usize].front().map(|it| it.since_us)
    }

    pub(super) fn is_replaying(&self, stream: &StreamName) -> bool {
        self.stream_queues
            .get(stream)
            .is_some_and(|stream_queue| stream_queue.replayed > 0)
    }

    /// Whether the stream's next message is from a dead letter's retry, and an earlier revision has mapped it.
    pub(super) fn replays_outdated(&self, stream: &StreamName) -> bool {
        let stream_queue = self.stream_queues.get(stream).filter(|it| it.replayed > 0);
        let next = stream_queue.and_then(|it| it.messages.front());
        next.is_some_and(|it| it.revision < self.revision)
    }

    /// Whether an aggregate's next record can be queued in memory. If not, it belongs in the aggregate's backlog.
    pub(super) fn accepts(&self, stream: &StreamName) -> bool {
        self.stream_queues.get(stream).is_none_or(|stream_queue| {
            let has_share =
                stream_queue.attempts.count == 0 && stream_queue.size.is_below(STREAM_SHARE);
            stream_queue.backlog.is_none()
                && (self.size.is_below(HALF) || has_share && self.has_reserve())
        })
    }

    /// Roughly how many messages a stream with an empty queue could accept.
    pub(super) fn stream_capacity(&self) -> usize {
        let free = HALF.messages.saturating_sub(self.size.messages);
        let reserve = RESERVE.messages.saturating_sub(self.size.messages);
        free.max(STREAM_SHARE.messages).min(reserve).max(1)
    }

    /// Appends a message to its aggregate's queue. `is_replayed` marks a dead letter's retry, whose messages
    /// must be pushed before any others of that aggregate.
    pub(super) fn push(&mut self, message: Message, is_replayed: bool) {
        self.size.add(&message);
        if !is_replayed {
            let key = (message.position, message.place.1);
            self.unacknowledged.insert(key, message.time_us);
        }
        let (stream, time_us) = (message.stream.clone(), message.time_us);
        let stream_queue = self.stream_queues.entry(stream.clone()).or_default();
        stream_queue.replayed += usize::from(is_replayed);
        stream_queue.size.add(&message);
        stream_queue.messages.push_back(Arc::new(message));
        if stream_queue.messages.len() == 1 {
            self.enqueue(stream, time_us);
        }
    }

    /// Creates the stream's queue for the retry of a dead letter. The caller must then push messages.
    pub(super) fn open_stream(&mut self, stream: &StreamName, attempts: Attempts) {
        let stream_queue = self.stream_queues.entry(stream.clone()).or_default();
        stream_queue.alone = usize::from(attempts.count > 0);
        stream_queue.attempts = attempts;
    }

    /// Adds events to the end of an aggregate's backlog.
    pub(super) fn push_backlog(&mut self, stream: &StreamName, mut events: Backlog) {
        if let Some(earlier) = self.remove_backlog(stream) {
            (events.from, events.position) = (earlier.from, earlier.position);
            events.time_us = earlier.time_us;
        } else if !self.stream_queues.contains_key(stream) {
            self.starved.push_back(stream.clone());
        }
        self.backlog_events += events.events();
        self.unacknowledged.insert(events.key(), events.time_us);
        self.stream_queues
            .entry(stream.clone())
            .or_default()
            .backlog = Some(events);
    }

    fn remove_backlog(&mut self, stream: &StreamName) -> Option<Backlog> {
        let backlog = self.stream_queues.get_mut(stream)?.backlog.take()?;
        self.backlog_events -= backlog.events();
        self.unacknowledged.remove(&backlog.key());
        Some(backlog)
    }

    pub(super) fn has_starved(&self) -> bool {
        !self.starved.is_empty()
    }

    /// Removes a stream that has no queued messages, and returns its backlog. Before the next checkpoint, the caller
    /// must either push the backlog's messages or put the backlog back.
    pub(super) fn take_starved(&mut self) -> Option<(StreamName, Backlog)> {
        let stream = self.starved.pop_front()?;
        let backlog = self.remove_backlog(&stream)?;
        self.stream_queues.remove(&stream);
        Some((stream, backlog))
    }

    /// Puts the stream for the next circuit-breaker probe at the front of `queue`. Probes alternate between
    /// two choices: the newest of the streams with the fewest attempts, which is least likely to be at fault
    /// itself; and the oldest stream, so that none starves.
    pub(super) fn choose_probe(&mut self, queue: Queue) {
        let is_newest = &mut self.has_probed_newest[queue as usize];
        *is_newest = !*is_newest;
        let ready = &mut self.ready[queue as usize];
        let attempts = |at: &usize| {
            self.stream_queues
                .get(&ready[*at].stream)
                .map(|it| it.attempts.count)
        };
        if *is_newest
            && let Some(newest) = (0..ready.len()).rev().min_by_key(attempts)
            && let Some(entry) = ready.remove(newest)
        {
            ready.push_front(entry);
        }
    }

    /// Takes a batch from the streams that are ready. Each of them stays in flight until [`Self::release`],
    /// [`Self::delay`] or [`Self::discard`].
    pub(super) fn take(&mut self, queue: Queue, mut max_messages: usize) -> Vec<Run> {
        let ready = &mut self.ready[queue as usize];
        let (mut runs, mut taken) = (Vec::new(), Size::default());
        while let Some(stream_queue) = ready
            .front()
            .and_then(|it| self.stream_queues.get(&it.stream))
        {
            if stream_queue.alone > 0 {
                max_messages = 1;
            }
            let mut run = Run::new();
            for message in &stream_queue.messages {
                let fits = taken.messages < max_messages
                    && taken.bytes + message.body.len() <= MAX_BATCH_BYTES;
                if message.defect.is_some() || (!fits && taken.messages > 0) {
                    break;
                }
                taken.add(message);
                run.push(Arc::clone(message));
            }
            if run.is_empty() {
                break;
            }
            ready.pop_front();
            runs.push(run);
        }
        runs
    }

    /// Takes a message that is first in its stream, but cannot be sent because it is unmappable or too large.
    /// The stream then counts as in flight.
    pub(super) fn take_defective(&mut self) -> Option<Arc<Message>> {
        self.defective.pop()
    }

    /// Removes the first `count` messages of an in-flight stream. Returns the `Attempts` of the first message.
    pub(super) fn acknowledge(&mut self, stream: &StreamName, count: usize) -> Attempts {
        let Some(stream_queue) = self.stream_queues.get_mut(stream) else {
            return Attempts::default();
        };
        let count = count.min(stream_queue.messages.len());
        for message in stream_queue.messages.drain(..count) {
            self.size.remove(&message);
            stream_queue.size.remove(&message);
            let key = (message.position, message.place.1);
            self.unacknowledged.remove(&key);
        }
        stream_queue.replayed = stream_queue.replayed.saturating_sub(count);
        stream_queue.alone = stream_queue.alone.saturating_sub(count);
        stream_queue.erased = stream_queue.erased.saturating_sub(count);
        let attempts = std::mem::take(&mut stream_queue.attempts);
        if stream_queue.alone > 0 {
            stream_queue.attempts = attempts.inherited();
        }
        attempts
    }

    pub(super) fn attempts(&mut self, stream: &StreamName) -> Option<&mut Attempts> {
        self.stream_queues
            .get_mut(stream)
            .map(|stream_queue| &mut stream_queue.attempts)
    }

    /// Makes an in-flight stream send its first `count` messages individually.
    pub(super) fn isolate(&mut self, stream: &StreamName, count: usize) {
        if let Some(stream_queue) = self.stream_queues.get_mut(stream) {
            stream_queue.alone = stream_queue.alone.max(count);
        }
    }

    /// Puts an in-flight stream at the back of the ready queue, regardless of how old its events are.
    pub(super) fn release(&mut self, stream: StreamName) {
        self.enqueue(stream, Timestamp::now().as_microsecond());
    }

    fn enqueue(&mut self, stream: StreamName, since_us: i64) {
        let Some(stream_queue) = self.stream_queues.get(&stream) else {
            return;
        };
        let replayed = stream_queue.replayed;
        let is_outdated =
            (stream_queue.messages.get(replayed)).is_some_and(|it| it.revision < self.revision);
        match stream_queue.messages.front() {
            Some(_) if stream_queue.erased > 0 => {
                let count = stream_queue.erased;
                self.acknowledge(&stream, count);
                self.erased += count as u64;
                self.enqueue(stream, since_us);
            }
            Some(_) if is_outdated => {
                self.trim(&stream, replayed);
                self.enqueue(stream, since_us);
            }
            Some(front) if front.defect.is_some() => self.defective.push(Arc::clone(front)),
            Some(_) => {
                let queue = match stream_queue.attempts.count {
                    0 => Queue::First,
                    _ => Queue::Retries,
                };
                self.tickets += 1;
                self.ready[queue as usize].push_back(Ready {
                    stream,
                    ticket: self.tickets,
                    since_us,
                });
            }
            None if stream_queue.backlog.is_some() => self.starved.push_back(stream),
            None => drop(self.stream_queues.remove(&stream)),
        }
    }

    /// Delays an in-flight stream's next attempt until `until`. If the window is half full, trims the stream's queue to
    /// make room for others.
    pub(super) fn delay(&mut self, stream: StreamName, until: Instant) {
        if !self.size.is_below(HALF)
            && let Some(queue) = self.stream_queues.get(&stream)
        {
            self.trim(&stream, queue.replayed.max(queue.alone).max(1));
        }
        self.delayed.push(Reverse((until, stream)));
    }

    /// Moves an in-flight stream's messages to its backlog, but for the first `kept`.
    fn trim(&mut self, stream: &StreamName, kept: usize) {
        let Some(stream_queue) = self.stream_queues.get_mut(stream) else {
            return;
        };
        let kept = kept.min(stream_queue.messages.len());
        let tail = stream_queue.messages.split_off(kept);
        let (Some(first), Some(last)) = (tail.front(), tail.back()) else {
            return;
        };
        for message in &tail {
            self.size.remove(message);
            stream_queue.size.remove(message);
            let key = (message.position, message.place.1);
            self.unacknowledged.remove(&key);
        }
        let later = self.remove_backlog(stream);
        let trimmed = Backlog {
            from: first.place,
            position: first.position,
            time_us: first.time_us,
            last_sequence: later.map_or(last.place.0, |it| it.last_sequence),
            last_position: later.map_or(last.position, |it| it.last_position),
        };
        self.push_backlog(stream, trimmed);
    }

    /// Drops the messages and backlog of an in-flight stream whose aggregate is parked.
    pub(super) fn discard(&mut self, stream: &StreamName) {
        self.acknowledge(stream, usize::MAX);
        self.remove_backlog(stream);
        self.stream_queues.remove(stream);
    }

    /// Drops the messages and backlog of a waiting stream. Returns `false` if the stream is in flight.
    pub(super) fn withdraw(&mut self, stream: &StreamName) -> bool {
        let has_waited = self.take_waiting(stream);
        if has_waited {
            self.discard(stream);
        }
        has_waited
    }

    /// Removes a stream from the ready, delayed and defective lists. Returns `false` if it was in none of them.
    fn take_waiting(&mut self, stream: &StreamName) -> bool {
        let waiting = |it: &Self| {
            it.delayed.len() + it.defective.len() + it.ready[0].len() + it.ready[1].len()
        };
        let before = waiting(self);
        self.defective.retain(|it| it.stream != *stream);
        self.delayed.retain(|Reverse((_, it))| it != stream);
        for ready in &mut self.ready {
            ready.retain(|it| it.stream != *stream);
        }
        waiting(self) < before
    }

    pub(super) fn streams(&self) -> impl Iterator<Item = &StreamName> {
        self.stream_queues.keys()
    }

    /// Drops an erased aggregate's messages before `position`. Messages in flight are dropped only after their
    /// delivery attempt ends, so that the erasure notice cannot overtake them. The backlog can stay, because the
    /// journal no longer returns the data of erased events.
    pub(super) fn erase(&mut self, stream: &StreamName, position: u64) {
        let Some(stream_queue) = self.stream_queues.get_mut(stream) else {
            return;
        };
        stream_queue.erased = stream_queue
            .messages
            .partition_point(|it| it.position < position);
        if stream_queue.erased > 0 && self.take_waiting(stream) {
            self.release(stream.clone());
        }
    }

    /// Releases an in-flight stream if its first message is erased. That message is neither retried nor parked.
    pub(super) fn release_if_erased(&mut self, stream: &StreamName) -> bool {
        let is_erased = self
            .stream_queues
            .get(stream)
            .is_some_and(|stream_queue| stream_queue.erased > 0);
        if is_erased {
            self.release(stream.clone());
        }
        is_erased
    }

    /// Messages of erased aggregates dropped since the last call.
    pub(super) fn take_erased(&mut self) -> u64 {
        std::mem::take(&mut self.erased)
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.delayed.peek().map(|Reverse((until, _))| *until)
    }

    pub(super) fn release_due(&mut self, now: Instant) {
        while self.next_due().is_some_and(|due| due <= now) {
            if let Some(Reverse((_, stream))) = self.delayed.pop() {
                self.release(stream);
            }
        }
    }
}
