//! The bounded set of messages that were read and are not acknowledged yet, in one queue (*lane*)
//! per aggregate.
//!
//! Invariant: a lane is in exactly one state: ready, delayed, defective, or taken. So only the front
//! of a lane is ever on its way, and an aggregate's messages leave in order.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap, VecDeque};
use std::sync::Arc;

use phalanx_actors::names::StreamName;
use tokio::time::Instant;

use super::breaker::Health;
use crate::outbox::message::{Message, Run};

const MAX_MESSAGES: usize = 2048;
const MAX_BYTES: usize = 4 << 20;
/// A batch ends before it exceeds this, unless it is one message. Kafka takes 1 MiB by default.
const MAX_BATCH_BYTES: usize = 512 << 10;

/// The failures of the message at the front of a lane.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Attempts {
    pub(super) count: u32,
    /// Failures that count toward parking it.
    pub(super) strikes: u32,
    /// The sink's health when it was first sent.
    pub(super) health_before: Health,
}

#[derive(Debug, Default)]
struct Lane {
    queue: VecDeque<Arc<Message>>,
    /// How many messages at the front come from the retry of a dead letter.
    replayed: usize,
    attempts: Attempts,
}

#[derive(Debug, Default)]
pub(super) struct Window {
    lanes: HashMap<StreamName, Lane>,
    ready: VecDeque<StreamName>,
    delayed: BinaryHeap<Reverse<(Instant, StreamName)>>,
    defective: Vec<Arc<Message>>,
    /// The time of each message by position and part. Replayed ones are not here: their dead letter
    /// covers them, so they do not hold the checkpoint back.
    unacknowledged: BTreeMap<(u64, usize), i64>,
    messages: usize,
    bytes: usize,
}

impl Window {
    pub(super) fn has_room(&self) -> bool {
        self.messages < MAX_MESSAGES && self.bytes < MAX_BYTES
    }

    pub(super) fn messages(&self) -> usize {
        self.messages
    }

    /// The position and time of the first message that holds the checkpoint back.
    pub(super) fn oldest(&self) -> Option<(u64, i64)> {
        let ((position, _), time_us) = self.unacknowledged.first_key_value()?;
        Some((*position, *time_us))
    }

    /// The time of the message that would be taken next.
    pub(super) fn next_ready(&self) -> Option<i64> {
        let lane = self.lanes.get(self.ready.front()?)?;
        lane.queue.front().map(|message| message.time_us)
    }

    pub(super) fn is_replaying(&self, stream: &StreamName) -> bool {
        self.lanes.get(stream).is_some_and(|lane| lane.replayed > 0)
    }

    /// Replayed messages must come before all others of their aggregate.
    pub(super) fn push(&mut self, message: Message, is_replayed: bool) {
        self.messages += 1;
        self.bytes += message.body.len();
        if !is_replayed {
            let key = (message.position, message.place.1);
            self.unacknowledged.insert(key, message.time_us);
        }
        let stream = message.stream.clone();
        let lane = self.lanes.entry(stream.clone()).or_default();
        lane.replayed += usize::from(is_replayed);
        lane.queue.push_back(Arc::new(message));
        if lane.queue.len() == 1 {
            self.release(stream);
        }
    }

    /// Takes the fronts of ready lanes. Each must be given back by [`Self::release`],
    /// [`Self::delay`] or [`Self::discard`].
    pub(super) fn take(&mut self, max_messages: usize) -> Vec<Run> {
        let (mut runs, mut messages, mut bytes) = (Vec::new(), 0, 0);
        while let Some(lane) = self.ready.front().and_then(|name| self.lanes.get(name)) {
            let mut run = Run::new();
            for message in &lane.queue {
                let fits = messages < max_messages && bytes + message.body.len() <= MAX_BATCH_BYTES;
                if message.defect.is_some() || (!fits && messages > 0) {
                    break;
                }
                messages += 1;
                bytes += message.body.len();
                run.push(Arc::clone(message));
            }
            if run.is_empty() {
                break;
            }
            self.ready.pop_front();
            runs.push(run);
        }
        runs
    }

    /// Takes a lane whose front cannot be sent.
    pub(super) fn take_defective(&mut self) -> Option<Arc<Message>> {
        self.defective.pop()
    }

    /// Removes the first messages of a taken lane. Returns whether they had failed before.
    pub(super) fn acknowledge(&mut self, stream: &StreamName, count: usize) -> bool {
        let Some(lane) = self.lanes.get_mut(stream) else {
            return false;
        };
        let count = count.min(lane.queue.len());
        for message in lane.queue.drain(..count) {
            self.messages -= 1;
            self.bytes -= message.body.len();
            let key = (message.position, message.place.1);
            self.unacknowledged.remove(&key);
        }
        lane.replayed = lane.replayed.saturating_sub(count);
        std::mem::take(&mut lane.attempts).count > 0
    }

    pub(super) fn attempts(&mut self, stream: &StreamName) -> Option<&mut Attempts> {
        self.lanes.get_mut(stream).map(|lane| &mut lane.attempts)
    }

    /// Gives a taken lane back.
    pub(super) fn release(&mut self, stream: StreamName) {
        match self.lanes.get(&stream).and_then(|lane| lane.queue.front()) {
            Some(front) if front.defect.is_some() => self.defective.push(Arc::clone(front)),
            Some(_) => self.ready.push_back(stream),
            None => drop(self.lanes.remove(&stream)),
        }
    }

    /// Gives a taken lane back, to be ready at a later time.
    pub(super) fn delay(&mut self, stream: StreamName, until: Instant) {
        self.delayed.push(Reverse((until, stream)));
    }

    /// Drops a taken lane, whose aggregate is parked.
    pub(super) fn discard(&mut self, stream: &StreamName) {
        self.acknowledge(stream, usize::MAX);
        self.lanes.remove(stream);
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
