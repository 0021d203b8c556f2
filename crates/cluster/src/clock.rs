//! The cluster's time, which events, timers, retention and purges use.
//!
//! It advances with the monotonic clock, so a jump (step) of the wall clock has no effect by itself. Each wall
//! clock, local or remote, is represented by its *origin*: its reading minus this node's monotonic clock.
//!
//! Invariant: a member adjusts its time only as far as a majority of the wall clocks that it observes have moved,
//! never because one clock has. A node without peers follows a large step only after [`STEP_HOLD_US`].

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use phalanx_actors::replay::ports::{BoxFuture, Clock};
use phalanx_base::util::aligned_interval::{AlignedInterval, GRANULARITY};
use phalanx_net::NodeId;
use phalanx_net::rpc::peers::Peers;
use tokio::sync::{Notify, watch};

phalanx_actors::declare_metrics! {
    /// How far this node's wall clock is ahead of the cluster's time; negative if it is behind.
    fn skew_seconds() -> Gauge = "phalanx_clock_skew_seconds";
}

/// The log and `phalanx doctor` report skew above this.
pub const MAX_SKEW: SignedDuration = SignedDuration::from_secs(5);

const SECOND_US: i64 = 1_000_000;
/// Two clocks count as equal if they differ by at most this much. A wall clock this close to the cluster's time is
/// used without correction.
const TOLERANCE_US: i64 = SECOND_US;
/// A sample of a peer's clock is dropped at this age, because that clock may have been corrected since.
const READING_LIFETIME_US: i64 = 10 * SECOND_US;
/// The largest wall-clock jump that a node without peers follows at once.
const MAX_STEP_US: i64 = 3600 * SECOND_US;
const STEP_HOLD_US: i64 = 3600 * SECOND_US;

/// One node's estimate of the cluster's time.
#[derive(Debug)]
pub struct ClusterClock {
    local: Arc<dyn Clock>,
    /// Whether every step of the wall clock is followed at once.
    trusts_wall_clock: bool,
    /// The cluster's time minus this node's monotonic clock. Written only while `state` is locked.
    origin_us: AtomicI64,
    state: Mutex<State>,
    /// False from startup until a peer has confirmed or corrected the wall clock, or `accept_estimate` is called.
    is_synchronized: watch::Sender<bool>,
    /// Notified when a leader waits for synchronization.
    pub(crate) is_needed: Notify,
}

#[derive(Debug, Default)]
struct State {
    peers: BTreeMap<NodeId, Reading>,
    step: Option<Step>,
    /// The smallest `origin_us` that keeps time from going backwards across a restart.
    earliest_us: Option<i64>,
}

impl State {
    /// Chooses between two clocks when neither has a majority. Prefers the earlier clock, which cannot fire timers too
    /// soon. Uses the later clock when that is needed to keep time from going backwards across a restart.
    fn break_tie(&self, one_us: i64, other_us: i64) -> i64 {
        let (early_us, late_us) = (one_us.min(other_us), one_us.max(other_us));
        match self.earliest_us {
            Some(earliest_us) if (early_us..late_us).contains(&earliest_us) => late_us,
            _ => early_us,
        }
    }
}

/// One sample of a wall clock. It stores a lower and an upper bound on the clock's origin, which is the wall time
/// at which this node's monotonic clock was zero. The bounds differ by the time that the sample took.
#[derive(Debug, Clone, Copy)]
struct Reading {
    min_us: i64,
    max_us: i64,
    taken_us: i64,
}

impl Reading {
    fn new(time: Timestamp, between_us: RangeInclusive<i64>) -> Self {
        Self {
            min_us: time.as_microsecond() - between_us.end(),
            max_us: time.as_microsecond() - between_us.start(),
            taken_us: *between_us.end(),
        }
    }
}

/// A large jump of the wall clock on a node without peers. `to_us` is the clock's new origin.
#[derive(Debug, Clone, Copy)]
struct Step {
    to_us: i64,
    since_us: i64,
}

impl ClusterClock {
    pub fn new(local: Arc<dyn Clock>) -> Arc<Self> {
        Self::create(local, false)
    }

    /// A clock for `phalanx dev`, whose node has no peers. It follows every step at once, because in a virtual
    /// machine or on macOS the monotonic clock can miss the time for which a laptop slept.
    pub fn trusting_wall_clock(local: Arc<dyn Clock>) -> Arc<Self> {
        Self::create(local, true)
    }

    fn create(local: Arc<dyn Clock>, trusts_wall_clock: bool) -> Arc<Self> {
        let clock = Self {
            local,
            trusts_wall_clock,
            origin_us: AtomicI64::new(0),
            state: Mutex::default(),
            is_synchronized: watch::Sender::new(false),
            is_needed: Notify::new(),
        };
        clock.set_origin(clock.own_reading().min_us);
        Arc::new(clock)
    }

    /// Restores the cluster time and skew that were saved before this node restarted, so that a restart does not make
    /// it accept a wrong wall clock.
    pub fn resume(&self, time: Timestamp, skew: SignedDuration) {
        let mut state = self.state.lock();
        state.earliest_us = Some(time.as_microsecond() - self.monotonic_us() - TOLERANCE_US);
        let skew_us = skew.as_secs().saturating_mul(SECOND_US);
        if skew_us.saturating_abs() > MAX_STEP_US {
            let own_us = self.origin_us();
            self.set_origin(state.break_tie(own_us, own_us.saturating_sub(skew_us)));
        }
    }

    /// How far the wall clock is ahead of the cluster's time.
    pub fn skew(&self) -> SignedDuration {
        let (own, origin_us) = (self.own_reading(), self.origin_us());
        SignedDuration::from_micros(origin_us.clamp(own.min_us, own.max_us) - origin_us)
    }

    /// Reports skew, and follows the wall clock while there are no peers, until the future is dropped.
    pub async fn run(self: Arc<Self>, peers: Arc<dyn Peers>) {
        let (gauge, mut was_skewed) = (skew_seconds(), false);
        let mut rounds = AlignedInterval::every(GRANULARITY);
        loop {
            rounds.next().await;
            let is_alone = peers.peers().is_empty();
            if is_alone {
                self.follow_own();
            }
            let skew = self.skew();
            gauge.set(skew.as_secs_f64());
            let (skew_s, is_skewed) = (skew.as_secs(), skew.abs() > MAX_SKEW);
            match (was_skewed, is_skewed) {
                (false, true) if is_alone => phalanx_base::warn!(
                    skew_s,
                    "the system clock has jumped; event timestamps, timers and purges will ignore the jump for \
                     an hour. If the new time is wrong, correct it within that hour"
                ),
                (false, true) => phalanx_base::warn!(
                    skew_s,
                    "this node's clock differs from the cluster's time, and is not used; check NTP"
                ),
                (true, false) => phalanx_base::info!("this node's clock is back in sync"),
                _ => {}
            }
            was_skewed = is_skewed;
        }
    }

    /// This node's uncorrected wall time, which it reports to peers. It must not report its corrected time: that may
    /// come from another node's clock, which would then count more than once towards the majority.
    pub(crate) fn wall_time(&self) -> Timestamp {
        self.local.now()
    }

    pub(crate) fn monotonic_us(&self) -> i64 {
        (self.local.monotonic_ns() / 1000).cast_signed()
    }

    /// Records a peer's reply to a ping sent at the monotonic time `sent_us`.
    pub(crate) fn observe(&self, peer: NodeId, time: Timestamp, sent_us: i64) {
        let mut state = self.state.lock();
        let own = self.own_reading();
        let peers = &mut state.peers;
        peers.retain(|_, it| own.taken_us - it.taken_us < READING_LIFETIME_US);
        peers.insert(peer, Reading::new(time, sent_us..=own.taken_us));
        let (min_us, max_us) = median_bounds(peers.values().chain([&own]));
        if self.is_synchronized() {
            self.set_origin(self.origin_us().clamp(min_us, max_us));
            return;
        }
        if max_us - min_us > TOLERANCE_US {
            self.set_origin(state.break_tie(min_us, max_us));
            return;
        }
        // Use the local clock if it is within the bounds, and the lower bound otherwise. The upper bound includes a
        // ping's latency, so it would fire timers early.
        let is_right = (min_us..=max_us).contains(&own.min_us);
        self.set_origin(if is_right { own.min_us } else { min_us });
        self.accept_estimate();
    }

    pub fn is_synchronized(&self) -> bool {
        *self.is_synchronized.borrow()
    }

    pub(crate) fn has_heard_a_peer(&self) -> bool {
        !self.state.lock().peers.is_empty()
    }

    /// Marks the clock as synchronized, which unblocks the leaders that wait in `Clock::synchronized`.
    pub(crate) fn accept_estimate(&self) {
        self.is_synchronized.send_replace(true);
    }

    fn follow_own(&self) {
        let mut state = self.state.lock();
        let own = self.own_reading();
        let is_near = |origin_us: i64| (own.min_us - origin_us).abs() <= MAX_STEP_US;
        let from_us = self.origin_us();
        state.step = match state.step {
            _ if self.trusts_wall_clock || is_near(from_us) => None,
            Some(step) if is_near(step.to_us) => {
                (own.taken_us - step.since_us < STEP_HOLD_US).then_some(step)
            }
            _ => Some(Step {
                to_us: own.min_us,
                since_us: own.taken_us,
            }),
        };
        if state.step.is_none() {
            self.set_origin(from_us.clamp(own.min_us, own.max_us));
        }
        self.accept_estimate();
    }

    fn own_reading(&self) -> Reading {
        let before_us = self.monotonic_us();
        let time = self.local.now();
        Reading::new(time, before_us..=self.monotonic_us())
    }

    fn origin_us(&self) -> i64 {
        self.origin_us.load(Ordering::Relaxed)
    }

    fn set_origin(&self, origin_us: i64) {
        self.origin_us.store(origin_us, Ordering::Relaxed);
    }
}

/// Lower and upper bounds on the median clock origin. Each bound holds for a majority of the samples, and
/// majorities overlap, so the bounds never cross.
fn median_bounds<'a>(readings: impl Iterator<Item = &'a Reading>) -> (i64, i64) {
    let (mut mins, mut maxes): (Vec<i64>, Vec<i64>) =
        readings.map(|it| (it.min_us, it.max_us)).unzip();
    mins.sort_unstable();
    maxes.sort_unstable();
    (mins[(mins.len() - 1) / 2], maxes[maxes.len() / 2])
}

impl Clock for ClusterClock {
    fn now(&self) -> Timestamp {
        let wall = self.local.now();
        let cluster_us = self.origin_us() + self.monotonic_us();
        if self.trusts_wall_clock || (wall.as_microsecond() - cluster_us).abs() <= TOLERANCE_US {
            return wall;
        }
        Timestamp::from_microsecond(cluster_us).unwrap_or(wall)
    }

    fn monotonic_ns(&self) -> u64 {
        self.local.monotonic_ns()
    }

    fn synchronized(&self) -> BoxFuture<'_, ()> {
        self.is_needed.notify_one();
        let mut changes = self.is_synchronized.subscribe();
        // `wait_for` fails only if the sender is dropped, and `self` holds it.
        Box::pin(async move { drop(changes.wait_for(|it| *it).await) })
    }
}

#[cfg(test)]
mod tests;
