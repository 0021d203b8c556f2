//! Chooses which of a shard's due effects is delivered next, so that none holds up unrelated ones.
//!
//! The backlog keeps a small entry for each effect, and does no I/O. An effect passes through three queues:
//!
//! 1. Its *lane*: effects with the same source and target are delivered one at a time, in order. All scheduled commands
//!    for one target share a lane.
//! 2. Its *target*: concurrent deliveries to one aggregate are limited, so that a slow one cannot block the others.
//! 3. Its *destination*: effects for the same shard and aggregate type share a queue, because they tend to fail
//!    together. Correlation ids take turns in it.
//!
//! Each destination is guaranteed a minimum number of entries. If it has no room for an effect, it remembers the
//! first key that it skipped in the journal's index of pending effects, and later rereads the index from there.
//!
//! Each destination is also guaranteed a minimum number of concurrent deliveries. A [long-running](Backlog::age)
//! delivery stops counting against that minimum, because it may be waiting for something other than its destination.
//!
//! External calls with the same name form one destination, with its own concurrency limit. They do not count against
//! the shared limits, because they wait for as long as their provider is down.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque, hash_map};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};

use phalanx_actors::format::effects::{EffectId, PendingEffect};
use phalanx_actors::format::schedule_id;
use phalanx_actors::layout::Layout;
use phalanx_actors::names::ShardId;
use phalanx_journal::queue_key;

/// Once the backlog has this many entries, each destination is limited to `RESERVED_ENTRIES`.
const CAPACITY: usize = 50_000;
const RESERVED_ENTRIES: usize = 64;
const RESERVED_DELIVERIES: usize = 4;
/// Above this many command bytes in flight, each destination is limited to `RESERVED_DELIVERIES`.
const IN_FLIGHT_BYTES: usize = 8 << 20;
/// One target may use at most `max_in_flight / TARGET_SHARE` delivery slots, rounded up.
const TARGET_SHARE: usize = 8;
/// Once all `max_in_flight` shared slots are taken, a destination may still start `RESERVED_DELIVERIES` on top of its
/// long-running ones, but only while it has fewer than `max_in_flight / RESERVE_SHARE` deliveries in flight in total.
const RESERVE_SHARE: usize = 4;

/// An effect's target shard, and the hash of its target's aggregate type.
type Destination = (ShardId, u64);
/// Calls have no target shard, so their `Destination` is this placeholder and the hash of the call's name.
const CALLS_SHARD: ShardId = ShardId::MAX;

/// Hashes a name. A collision is harmless: it only makes unrelated effects wait for each other.
pub(super) fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

/// An effect in the backlog. It stays there until the result of its delivery is indexed.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) id: EffectId,
    pub(super) is_timer: bool,
    /// The hash of the correlation id, target type and command name.
    pub(super) kind: u64,
    pub(super) depth: u32,
    destination: Destination,
    slot_request: SlotRequest,
    /// When the timer is due; 0 for other effects.
    due_us: i64,
    bytes: usize,
    /// `Backlog::period` when the delivery started.
    period: u64,
}

/// A request for a delivery slot, on behalf of one lane (a sequence of effects that are delivered in order).
#[derive(Debug, Clone, Copy)]
struct SlotRequest {
    lane: u64,
    target: u64,
    cause: u64,
}

impl Entry {
    pub(super) fn of(effect: &PendingEffect, layout: &Layout) -> Self {
        let (source, delivery) = (&effect.id.source, &effect.delivery);
        let sender = schedule_id::group(source).unwrap_or(source.as_str());
        let timer = delivery.timer.as_ref();
        let target = timer.map_or(delivery.target.as_str(), |_| sender);
        let target_type = delivery.target.aggregate_type();
        Self {
            id: effect.id.clone(),
            is_timer: timer.is_some(),
            kind: hash((&effect.correlation_id, target_type, &delivery.command.name)),
            depth: effect.depth,
            destination: match delivery.call_name() {
                Some(name) => (CALLS_SHARD, hash(name)),
                None => (delivery.target.shard_in(layout), hash(target_type)),
            },
            slot_request: SlotRequest {
                lane: hash((sender, target)),
                target: hash(target),
                cause: hash(&effect.correlation_id),
            },
            due_us: timer.map_or(0, |timer| timer.due_us),
            bytes: delivery.command.body.len(),
            period: 0,
        }
    }
}

/// The effects of one destination.
#[derive(Debug, Default)]
struct Queue {
    entries: usize,
    in_flight: usize,
    /// The size of the commands in flight.
    bytes: usize,
    /// In-flight deliveries started since the last `Backlog::age`.
    recent: usize,
    /// The index key of the first skipped effect.
    skipped_from: Option<Vec<u8>>,
    /// The effects that have not started, grouped by lane (a sequence of effects that are delivered in order). A
    /// lane stays in the map while one of its effects is waiting or being delivered.
    lanes: HashMap<u64, VecDeque<Entry>>,
    /// For each target aggregate: how many of its slot requests are within the per-target limit, and the further
    /// requests that wait because of that limit.
    targets: HashMap<u64, (usize, VecDeque<SlotRequest>)>,
    /// The requests for a delivery slot that are within their target's limit, grouped by the hash of their correlation
    /// id.
    causes: HashMap<u64, VecDeque<SlotRequest>>,
    /// The correlation id hashes in `causes`, in the order in which they take turns to start a delivery.
    rotation: VecDeque<u64>,
}

impl Queue {
    fn wait_for_target(&mut self, slot_request: SlotRequest, per_target: usize) {
        let (given, waiting) = self.targets.entry(slot_request.target).or_default();
        if *given >= per_target {
            return waiting.push_back(slot_request);
        }
        *given += 1;
        self.wait_for_cause(slot_request);
    }

    fn wait_for_cause(&mut self, slot_request: SlotRequest) {
        let waiting = self.causes.entry(slot_request.cause).or_default();
        if waiting.is_empty() {
            self.rotation.push_back(slot_request.cause);
        }
        waiting.push_back(slot_request);
    }

    fn pop(&mut self) -> Option<Entry> {
        let cause = self.rotation.pop_front()?;
        let waiting = self.causes.get_mut(&cause)?;
        let slot_request = waiting.pop_front()?;
        if waiting.is_empty() {
            self.causes.remove(&cause);
        } else {
            self.rotation.push_back(cause);
        }
        self.lanes.get_mut(&slot_request.lane)?.pop_front()
    }

    fn leave_target(&mut self, target: u64) {
        let Some((given, waiting)) = self.targets.get_mut(&target) else {
            return;
        };
        match waiting.pop_front() {
            Some(next) => self.wait_for_cause(next),
            None if *given > 1 => *given -= 1,
            None => drop(self.targets.remove(&target)),
        }
    }

    /// Returns the index key of the first skipped effect, if there is now enough room to make rereading worthwhile.
    fn skipped_with_room(&self, free: usize) -> Option<&[u8]> {
        let has_room = self.entries <= RESERVED_ENTRIES / 2 || free >= RESERVED_ENTRIES;
        self.skipped_from.as_deref().filter(|_| has_room)
    }

    fn is_empty(&self) -> bool {
        self.entries == 0 && self.skipped_from.is_none()
    }
}

/// The due effects of one shard. A shard has one backlog for its commands and another for its timers.
#[derive(Debug)]
pub(super) struct Backlog {
    shard: ShardId,
    layout: Layout,
    max_in_flight: usize,
    capacity: usize,
    known: HashSet<EffectId>,
    queues: BTreeMap<Destination, Queue>,
    last_served: Destination,
    in_flight: usize,
    in_flight_bytes: usize,
    period: u64,
}

impl Backlog {
    pub(super) fn new(shard: ShardId, layout: Layout, max_in_flight: usize) -> Self {
        Self {
            shard,
            layout,
            max_in_flight,
            capacity: CAPACITY.max(max_in_flight),
            known: HashSet::new(),
            queues: BTreeMap::new(),
            last_served: (0, 0),
            in_flight: 0,
            in_flight_bytes: 0,
            period: 0,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.free() == 0
    }

    /// Adds effects, given in index order. Calls `seen` with each new entry and whether it was admitted.
    pub(super) fn offer(&mut self, effects: &[PendingEffect], mut seen: impl FnMut(&Entry, bool)) {
        let per_target = self.per_target();
        for effect in effects {
            if self.known.contains(&effect.id) {
                continue;
            }
            let (entry, is_full) = (Entry::of(effect, &self.layout), self.is_full());
            let queue = self.queues.entry(entry.destination).or_default();
            let has_room = !is_full || queue.entries < RESERVED_ENTRIES;
            let is_taken = has_room && queue.skipped_from.is_none();
            seen(&entry, is_taken);
            if !is_taken {
                let key = queue_key(self.shard, effect);
                if queue.skipped_from.as_ref().is_none_or(|from| key < *from) {
                    queue.skipped_from = Some(key);
                }
                continue;
            }
            self.known.insert(effect.id.clone());
            queue.entries += 1;
            let slot_request = entry.slot_request;
            match queue.lanes.entry(slot_request.lane) {
                // Insert by due time rather than in index order. The two can differ, because a timer set for a past
                // time is indexed by when it was set.
                hash_map::Entry::Occupied(mut lane) => {
                    let place = (lane.get()).partition_point(|other| other.due_us <= entry.due_us);
                    lane.get_mut().insert(place, entry);
                }
                hash_map::Entry::Vacant(lane) => {
                    lane.insert(VecDeque::from([entry]));
                    queue.wait_for_target(slot_request, per_target);
                }
            }
        }
    }

    /// The index key from which to reread effects that were skipped for lack of room, if there is room for them now.
    pub(super) fn skipped_from(&self) -> Option<&[u8]> {
        let queues = self.queues.values();
        (queues.filter_map(|queue| queue.skipped_with_room(self.free()))).min()
    }

    /// Like [`Self::offer`], for a page of skipped effects that were reread starting at [`Self::skipped_from`].
    /// `next` is the start of the following page, or `None` on the last page.
    pub(super) fn offer_again(
        &mut self,
        effects: &[PendingEffect],
        next: Option<&[u8]>,
        seen: impl FnMut(&Entry, bool),
    ) {
        let (free, mut reached) = (self.free(), Vec::new());
        for (destination, queue) in &mut self.queues {
            let from = queue.skipped_with_room(free);
            if from.is_some_and(|from| next.is_none_or(|next| from < next)) {
                queue.skipped_from = None;
                reached.push(*destination);
            }
        }
        self.offer(effects, seen);
        self.queues.retain(|destination, queue| {
            if queue.skipped_from.is_none() && reached.contains(destination) {
                queue.skipped_from = next.map(<[u8]>::to_vec);
            }
            !queue.is_empty()
        });
    }

    /// The next effect to deliver, if one may start. The caller must later pass the entry to [`Self::finish`],
    /// [`Self::advance`] and [`Self::release`], in this order.
    pub(super) fn start(&mut self) -> Option<Entry> {
        let reserve = RESERVED_DELIVERIES.min(self.max_in_flight);
        let has_room = |queue: &Queue| {
            self.in_flight < self.max_in_flight
                || (queue.recent < reserve && queue.in_flight < self.max_in_flight / RESERVE_SHARE)
        };
        let may_start = |shard: ShardId, queue: &Queue| {
            let has_window = match shard {
                CALLS_SHARD => {
                    queue.in_flight < self.max_in_flight && queue.bytes < IN_FLIGHT_BYTES
                }
                _ => self.in_flight_bytes < IN_FLIGHT_BYTES && has_room(queue),
            };
            !queue.rotation.is_empty() && (queue.in_flight < reserve || has_window)
        };
        let ready = (self.queues.iter()).filter(|(at, queue)| may_start(at.0, queue));
        let ready = ready.map(|(destination, _)| *destination);
        self.last_served = ready.min_by_key(|it| (*it <= self.last_served, *it))?;
        let queue = self.queues.get_mut(&self.last_served)?;
        let mut entry = queue.pop()?;
        entry.period = self.period;
        queue.in_flight += 1;
        queue.recent += 1;
        queue.bytes += entry.bytes;
        if entry.destination.0 != CALLS_SHARD {
            self.in_flight += 1;
            self.in_flight_bytes += entry.bytes;
        }
        Some(entry)
    }

    /// Begins a new period: deliveries now in flight count as long-running.
    pub(super) fn age(&mut self) {
        self.period += 1;
        self.queues.values_mut().for_each(|queue| queue.recent = 0);
    }

    /// Frees the entry's delivery slot.
    pub(super) fn finish(&mut self, entry: &Entry) {
        if entry.destination.0 != CALLS_SHARD {
            self.in_flight -= 1;
            self.in_flight_bytes -= entry.bytes;
        }
        if let Some(queue) = self.queues.get_mut(&entry.destination) {
            queue.in_flight -= 1;
            queue.bytes -= entry.bytes;
            queue.recent -= usize::from(entry.period == self.period);
            queue.leave_target(entry.slot_request.target);
        }
    }

    /// Unblocks the next effect that is ordered after `entry`.
    pub(super) fn advance(&mut self, entry: &Entry) {
        let per_target = self.per_target();
        let Some(queue) = self.queues.get_mut(&entry.destination) else {
            return;
        };
        let next = queue
            .lanes
            .get(&entry.slot_request.lane)
            .and_then(VecDeque::front);
        match next.map(|next| next.slot_request) {
            Some(slot_request) => queue.wait_for_target(slot_request, per_target),
            None => drop(queue.lanes.remove(&entry.slot_request.lane)),
        }
    }

    /// Forgets an effect once the journal's index no longer lists it as queued.
    pub(super) fn release(&mut self, entry: &Entry) {
        self.known.remove(&entry.id);
        if let Some(queue) = self.queues.get_mut(&entry.destination) {
            queue.entries -= 1;
            if queue.is_empty() {
                self.queues.remove(&entry.destination);
            }
        }
    }

    fn free(&self) -> usize {
        self.capacity.saturating_sub(self.known.len())
    }

    fn per_target(&self) -> usize {
        self.max_in_flight.div_ceil(TARGET_SHARE)
    }
}
