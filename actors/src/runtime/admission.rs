//! Admission control: a request takes permits before it enters a mailbox.
//!
//! Mailboxes are unbounded, so memory is bounded here: per node (count and bytes), per shard and
//! per aggregate. Nothing waits; without a free permit the request fails immediately.
//!
//! Invariant: each limit applies separately to each kind of [`Access`], so reads never take a command's permit.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::api::names::StreamName;
use crate::api::request::Reservation;
use crate::api::request::StateView;
use crate::replay::rules::DynState;

/// Reads and state replies up to this size do not count against the memory budget, because the limit on requests in
/// flight already bounds their memory.
const SMALL_STATE_BYTES: usize = 16 * 1024;

/// The number of extra requests that a node and a shard admit beyond their limits, for enforcing unique values.
const RESERVE_REQUESTS: usize = 1024;
const RESERVE_BYTES: usize = 4 * 1024 * 1024;

/// The limits on requests in flight.
#[derive(Debug, Clone, Copy)]
pub struct AdmissionLimits {
    /// Requests on this node.
    pub node_requests: usize,
    /// Bytes on this node: of request bodies, and for reads also of state replies.
    pub node_bytes: usize,
    /// Requests per shard.
    pub shard_requests: usize,
    /// Requests per aggregate.
    pub aggregate_requests: usize,
}

/// What a request asks of an aggregate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// A command or a transaction, also as a dry run or a retry.
    Write,
    /// A read for a client.
    Read,
    /// A read by the node or the application. A command may depend on it.
    Lookup,
}

impl Access {
    /// The access of a read from the journal. Clients cannot name the streams of hidden types.
    #[must_use]
    pub fn to_past_of(stream: &StreamName) -> Self {
        match stream.is_hidden() {
            true => Self::Lookup,
            false => Self::Read,
        }
    }

    /// The access of a history page. One without events is the check for an erasure that a scheduled command needs.
    #[must_use]
    pub fn to_history(stream: &StreamName, limit: usize) -> Self {
        match limit {
            0 => Self::Lookup,
            _ => Self::to_past_of(stream),
        }
    }
}

/// A counter with a ceiling for each kind of [`Access`].
#[derive(Debug, Default)]
pub struct Gauge([AtomicUsize; 3]);

impl Gauge {
    fn of(&self, access: Access) -> &AtomicUsize {
        &self.0[access as usize]
    }

    fn try_add(&self, access: Access, amount: usize, limit: usize) -> bool {
        if self.of(access).fetch_add(amount, Ordering::AcqRel) + amount <= limit {
            return true;
        }
        self.sub(access, amount);
        false
    }

    fn sub(&self, access: Access, amount: usize) {
        self.of(access).fetch_sub(amount, Ordering::AcqRel);
    }

    /// The current total.
    pub fn get(&self) -> usize {
        self.0.iter().map(|it| it.load(Ordering::Acquire)).sum()
    }
}

/// Counts the requests and bytes in flight on this node, and grants permits while they are within the limits.
#[derive(Debug)]
pub struct Admission {
    /// The limits that the counters may not exceed.
    pub limits: AdmissionLimits,
    requests: Gauge,
    bytes: Gauge,
    /// Requests in flight per aggregate, for shards that this node does not lead. See [`Permit::enter_elsewhere`].
    elsewhere: Mutex<BTreeMap<(StreamName, Access), usize>>,
}

impl Admission {
    /// Counters at zero.
    #[must_use]
    pub fn new(limits: AdmissionLimits) -> Self {
        Self {
            limits,
            requests: Gauge::default(),
            bytes: Gauge::default(),
            elsewhere: Mutex::default(),
        }
    }

    /// Requests in flight on this node.
    pub fn in_flight(&self) -> usize {
        self.requests.get()
    }

    /// Admits a write with a body of `bytes`, and counts it against the limits of the node and of `shard`. A
    /// body larger than the node's byte limit is admitted only when no other bytes are in flight.
    ///
    /// # Errors
    /// The limit that the request would exceed.
    pub fn admit(self: &Arc<Self>, shard: &Arc<Gauge>, bytes: usize) -> Result<Permit, Exhausted> {
        self.admit_with(shard, Access::Write, bytes, false)
    }

    /// Like [`Self::admit`], for any access. `may_use_reserve` raises the limits for claims of unique values. A
    /// command keeps its permit while it waits for its claims, so without a reserve, waiting commands could
    /// hold all the permits that their claims need.
    pub(crate) fn admit_with(
        self: &Arc<Self>,
        shard: &Arc<Gauge>,
        access: Access,
        bytes: usize,
        may_use_reserve: bool,
    ) -> Result<Permit, Exhausted> {
        let mut limits = self.limits;
        let bytes = match access {
            Access::Read if bytes <= SMALL_STATE_BYTES => 0,
            _ => bytes.min(limits.node_bytes),
        };
        if may_use_reserve {
            limits.node_requests = limits.node_requests.saturating_add(RESERVE_REQUESTS);
            limits.shard_requests = limits.shard_requests.saturating_add(RESERVE_REQUESTS);
            limits.node_bytes = limits.node_bytes.saturating_add(RESERVE_BYTES);
        }
        if !self.requests.try_add(access, 1, limits.node_requests) {
            return Err(Exhausted::NodeRequests);
        }
        if !self.bytes.try_add(access, bytes, limits.node_bytes) {
            self.requests.sub(access, 1);
            return Err(Exhausted::NodeBytes);
        }
        if !shard.try_add(access, 1, limits.shard_requests) {
            self.requests.sub(access, 1);
            self.bytes.sub(access, bytes);
            return Err(Exhausted::Shard);
        }
        Ok(Permit {
            node: Arc::clone(self),
            shard: Arc::clone(shard),
            aggregate: None,
            participants: Vec::new(),
            elsewhere: None,
            access,
            bytes,
        })
    }

    /// Charges a state reply against the memory budget. A reply that exceeds the whole budget is admitted only when
    /// nothing else is charged.
    ///
    /// # Errors
    /// When too many state bytes are in flight.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> Result<Option<Reservation>, Exhausted> {
        if bytes <= SMALL_STATE_BYTES {
            return Ok(None);
        }
        let bytes = bytes.min(self.limits.node_bytes);
        if !self
            .bytes
            .try_add(Access::Read, bytes, self.limits.node_bytes)
        {
            return Err(Exhausted::StateBytes);
        }
        let node = Arc::clone(self);
        Ok(Some(Arc::new(Charge { node, bytes })))
    }
}

/// A reservation of node memory for a large state reply, released on drop. Unlike a [`Permit`], it is still held while
/// the reply is queued on a connection.
#[derive(Debug)]
struct Charge {
    node: Arc<Admission>,
    bytes: usize,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.node.bytes.sub(Access::Read, self.bytes);
    }
}

/// The admission limit that a request would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Exhausted {
    /// Too many requests on the node.
    #[error("too many requests in flight on this node")]
    NodeRequests,
    /// Too many bytes on the node.
    #[error("too many request bytes in flight on this node")]
    NodeBytes,
    /// The replies to state reads have used up their memory budget.
    #[error("this node has reached its memory limit for replies to state reads")]
    StateBytes,
    /// Too many requests on the shard.
    #[error("too many requests in flight for this shard")]
    Shard,
    /// Too many requests on the aggregate.
    #[error("too many requests in flight for this aggregate")]
    Aggregate,
}

/// Admits one in-flight request. Released on drop, when the reply is sent.
#[derive(Debug)]
pub struct Permit {
    node: Arc<Admission>,
    shard: Arc<Gauge>,
    aggregate: Option<Arc<Occupancy>>,
    /// For a transaction, the participants other than `aggregate`.
    participants: Vec<Arc<Occupancy>>,
    elsewhere: Option<StreamName>,
    access: Access,
    bytes: usize,
}

impl Permit {
    /// Counts the request against the aggregate's limit. Call this with the aggregate's entry in the actor registry
    /// locked, so that passivation sees the request. A transaction calls it for each participant.
    ///
    /// # Errors
    /// When the aggregate has too much in flight already.
    pub fn enter(&mut self, aggregate: &Arc<Occupancy>) -> Result<(), Exhausted> {
        let limit = self.node.limits.aggregate_requests;
        if !aggregate.in_flight.try_add(self.access, 1, limit) {
            return Err(Exhausted::Aggregate);
        }
        let earlier = self.aggregate.replace(Arc::clone(aggregate));
        if let Some(earlier) = earlier {
            self.participants.push(earlier);
        }
        Ok(())
    }

    /// Applies the per-aggregate limit when the shard is led by another node or has no leader. Otherwise, one busy
    /// aggregate could take all of the shard's permits during a failover.
    ///
    /// Counting starts only once the whole shard has more requests in flight than the per-aggregate limit. The
    /// earlier requests stay uncounted, so an aggregate can have up to twice that limit in flight.
    ///
    /// # Errors
    /// When the aggregate has too much in flight already.
    pub fn enter_elsewhere(&mut self, stream: &StreamName) -> Result<(), Exhausted> {
        let limit = self.node.limits.aggregate_requests;
        if self.shard.of(self.access).load(Ordering::Acquire) <= limit {
            return Ok(());
        }
        let mut all = self.node.elsewhere.lock();
        let count = all.entry((stream.clone(), self.access)).or_default();
        if *count >= limit {
            return Err(Exhausted::Aggregate);
        }
        *count += 1;
        self.elsewhere = Some(stream.clone());
        Ok(())
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let access = self.access;
        for aggregate in self.aggregate.iter().chain(&self.participants) {
            aggregate.in_flight.sub(access, 1);
        }
        if let Some(stream) = self.elsewhere.take()
            && let Entry::Occupied(mut count) = self.node.elsewhere.lock().entry((stream, access))
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        self.shard.sub(access, 1);
        self.node.bytes.sub(access, self.bytes);
        self.node.requests.sub(access, 1);
    }
}

/// The status of one aggregate in memory, shared between its actor and the rest of the runtime.
#[derive(Debug, Default)]
pub struct Occupancy {
    in_flight: Gauge,
    last_used_ns: AtomicU64,
    /// Freezes `last_used_ns`, so the aggregate is passivated despite traffic.
    ignores_uses: AtomicBool,
    /// Incremented at the start and end of each decision: odd while deciding.
    decisions: AtomicU64,
    /// The size of the encoded state (if large) plus the idempotency key filter. Only the actor writes this.
    pub(crate) large_bytes: AtomicUsize,
    /// Whether `large_bytes` includes the aggregate's state as well as its idempotency key filter.
    pub(crate) has_large_state: AtomicBool,
    /// The module revision of the actor's code; 0 for Rust types.
    pub(crate) revision: AtomicU64,
    /// The answer to the last read, if that state is committed and no command has come since.
    rendered: Mutex<Option<Box<Rendered>>>,
}

/// A committed state cached for reads, before `present` is applied.
#[derive(Debug, Clone)]
pub(crate) struct Rendered {
    pub(crate) view: StateView,
    /// The decoded state to pass to `present`. `None` if the aggregate type has no `present` function.
    pub(crate) state: Option<Arc<DynState>>,
}

/// A guard that marks the aggregate as deciding a command.
#[derive(Debug)]
pub(crate) struct Deciding<'a>(&'a Occupancy);

impl Drop for Deciding<'_> {
    fn drop(&mut self) {
        self.0.decisions.fetch_add(1, Ordering::SeqCst);
    }
}

impl Occupancy {
    /// Whether nothing is in flight.
    pub fn is_idle(&self) -> bool {
        self.in_flight.get() == 0
    }

    /// Whether so many requests are in flight that they queue in the aggregate's mailbox.
    pub(crate) fn is_hot(&self) -> bool {
        const HOT_REQUESTS: usize = 8;
        self.in_flight.get() >= HOT_REQUESTS
    }

    /// Records a use at a monotonic time.
    pub fn touch(&self, now_ns: u64) {
        if !self.ignores_uses.load(Ordering::Relaxed) {
            self.last_used_ns.store(now_ns, Ordering::Relaxed);
        }
    }

    /// Stops updating the time of last use, so that the aggregate appears idle.
    pub(crate) fn ignore_uses(&self) {
        self.ignores_uses.store(true, Ordering::Relaxed);
    }

    /// Resumes updating the time of last use, and sets it to `now_ns`.
    pub(crate) fn count_uses(&self, now_ns: u64) {
        self.ignores_uses.store(false, Ordering::Relaxed);
        self.touch(now_ns);
    }

    /// Marks the start of a decision.
    pub(crate) fn decide(&self) -> Deciding<'_> {
        self.decisions.fetch_add(1, Ordering::SeqCst);
        *self.rendered.lock() = None;
        Deciding(self)
    }

    /// Caches a committed state for later reads, until the next command is decided.
    pub(crate) fn keep_rendered(&self, view: &StateView, state: Option<Arc<DynState>>) {
        let view = view.clone();
        *self.rendered.lock() = Some(Box::new(Rendered { view, state }));
    }

    /// Returns the cached state. Returns `None` while a request is in flight, because a read must not overtake it.
    pub(crate) fn rendered(&self) -> Option<Rendered> {
        let rendered = self.is_idle().then(|| self.rendered.lock())?;
        rendered.as_deref().cloned()
    }

    /// Waits until any command being decided has appended its events.
    pub(crate) async fn decided(&self) {
        let now = self.decisions.load(Ordering::SeqCst);
        let is_deciding = || now % 2 == 1 && self.decisions.load(Ordering::SeqCst) == now;
        if is_deciding() {
            tokio::task::yield_now().await;
        }
        // This can take a while if the command is waiting for a free JavaScript engine.
        while is_deciding() {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    }

    /// The monotonic time of the last use.
    pub fn last_used_ns(&self) -> u64 {
        self.last_used_ns.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admission(limits: AdmissionLimits) -> (Arc<Admission>, Arc<Gauge>) {
        (Arc::new(Admission::new(limits)), Arc::default())
    }

    const WIDE: AdmissionLimits = AdmissionLimits {
        node_requests: 10,
        node_bytes: 100,
        shard_requests: 10,
        aggregate_requests: 10,
    };

    #[test]
    fn each_bound_refuses_and_gives_back() {
        for (limits, expected) in [
            (
                AdmissionLimits {
                    node_requests: 1,
                    ..WIDE
                },
                Exhausted::NodeRequests,
            ),
            (
                AdmissionLimits {
                    node_bytes: 70,
                    ..WIDE
                },
                Exhausted::NodeBytes,
            ),
            (
                AdmissionLimits {
                    shard_requests: 1,
                    ..WIDE
                },
                Exhausted::Shard,
            ),
        ] {
            let (node, shard) = admission(limits);
            let first = node.admit(&shard, 40).unwrap();
            assert_eq!(node.admit(&shard, 40).unwrap_err(), expected);
            drop(first);
            assert_eq!((node.in_flight(), shard.get(), node.bytes.get()), (0, 0, 0));
            assert!(node.admit(&shard, 40).is_ok());
        }
    }

    #[test]
    fn each_access_has_the_whole_of_every_limit() {
        let (node, shard) = admission(AdmissionLimits {
            node_bytes: 1 << 20,
            ..WIDE
        });
        let (aggregate, stream) = (Arc::default(), StreamName::new("tally", "a").unwrap());
        let admit = |access| {
            let mut permit = node.admit_with(&shard, access, 100_000, false)?;
            permit.enter(&aggregate)?;
            permit.enter_elsewhere(&stream)?;
            Ok::<_, Exhausted>(permit)
        };
        let held = [Access::Read, Access::Lookup, Access::Write]
            .map(|access| Vec::from_iter((0..20).flat_map(|_| admit(access))));
        assert_eq!(held.each_ref().map(Vec::len), [10; 3]);
        drop(held);
        assert_eq!((node.in_flight(), shard.get(), node.bytes.get()), (0, 0, 0));
        assert!(aggregate.is_idle());
    }

    #[test]
    fn what_is_heavier_than_the_bound_is_admitted_alone() {
        let (node, shard) = admission(WIDE);
        let heavy = node.admit(&shard, 101).unwrap();
        assert_eq!(node.admit(&shard, 1).unwrap_err(), Exhausted::NodeBytes);
        drop(heavy);
        let light = node.admit(&shard, 1).unwrap();
        assert_eq!(node.admit(&shard, 101).unwrap_err(), Exhausted::NodeBytes);
        drop(light);
        assert_eq!(node.bytes.get(), 0);
    }

    #[test]
    fn the_reserve_extends_the_node_and_shard_limits_and_is_bounded() {
        let (node, shard) = admission(WIDE);
        let mut permits: Vec<Permit> = (0..20).flat_map(|_| node.admit(&shard, 10)).collect();
        assert_eq!(permits.len(), 10);
        permits.extend(
            (0..2 * RESERVE_REQUESTS)
                .flat_map(|_| node.admit_with(&shard, Access::Write, 10, true)),
        );
        assert_eq!(permits.len(), 10 + RESERVE_REQUESTS);
        drop(permits);
        assert_eq!((node.in_flight(), shard.get(), node.bytes.get()), (0, 0, 0));
    }

    #[test]
    fn a_hot_aggregate_elsewhere_leaves_room_for_the_others() {
        let (node, shard) = admission(AdmissionLimits {
            aggregate_requests: 2,
            ..WIDE
        });
        let admit = |id| {
            let mut permit = node.admit(&shard, 1)?;
            permit.enter_elsewhere(&StreamName::new("tally", id).unwrap())?;
            Ok::<_, Exhausted>(permit)
        };
        let hot: Vec<Permit> = (0..10).flat_map(|_| admit("hot")).collect();
        assert_eq!(hot.len(), 4);
        assert!(admit("cold").is_ok());
        drop(hot);
        assert!(node.elsewhere.lock().is_empty());
    }

    #[test]
    fn an_aggregate_is_idle_only_without_permits() {
        let (node, shard) = admission(AdmissionLimits {
            aggregate_requests: 1,
            ..WIDE
        });
        let aggregate = Arc::new(Occupancy::default());
        let mut permit = node.admit(&shard, 1).unwrap();
        permit.enter(&aggregate).unwrap();
        assert!(!aggregate.is_idle());
        let mut second = node.admit(&shard, 1).unwrap();
        assert_eq!(second.enter(&aggregate), Err(Exhausted::Aggregate));
        drop((permit, second));
        assert!(aggregate.is_idle());
        assert_eq!(node.in_flight(), 0);
    }
}
