//! The clock by which idempotency keys expire.
//!
//! A wall clock set a day ahead by mistake would expire all keys at once, and retried commands would execute
//! again. So a forward jump is accepted only after it has lasted for a key's lifetime; until then
//! time advances with the monotonic clock. Any member of a cluster may have timestamped a key, so
//! this clock follows the slowest member's wall clock.
//!
//! Invariant: this clock is never ahead of that wall clock, so keys may expire late but never early.

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use phalanx_actors::replay::ports::Clock;

/// The wall clock may gain this much on the monotonic clock between samples without counting as a jump.
const MAX_DRIFT: SignedDuration = SignedDuration::from_secs(1);

/// A wall clock that delays forward jumps, so that idempotency keys do not expire early.
#[derive(Debug)]
pub(crate) struct ExpiryClock {
    clock: Arc<dyn Clock>,
    lifetime: SignedDuration,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The wall-clock time at which the monotonic clock read zero, not counting `pending_jump`.
    origin: Timestamp,
    /// A forward jump of the wall clock that has not been accepted yet. Holds the value that `origin` would take, and
    /// the monotonic time of the jump.
    pending_jump: Option<(Timestamp, SignedDuration)>,
    /// See [`ExpiryClock::set_lead`].
    lead: Duration,
    awaits: bool,
}

impl ExpiryClock {
    /// `lifetime` is the retention of idempotency keys. With [`Duration::MAX`], none expires.
    pub(crate) fn new(clock: Arc<dyn Clock>, lifetime: Duration) -> Self {
        let state = State {
            origin: read_clocks(&*clock).0,
            pending_jump: None,
            lead: Duration::ZERO,
            awaits: false,
        };
        Self {
            clock,
            lifetime: lifetime.try_into().unwrap_or(SignedDuration::MAX),
            state: Mutex::new(state),
        }
    }

    /// The time of the underlying wall clock. Unlike `now`, it follows forward jumps at once and ignores `lead`.
    pub(crate) fn time_of_day(&self) -> Timestamp {
        self.clock.now()
    }

    /// Sets how far the local clock is ahead of the slowest known member's clock. Set `awaits` to suspend key
    /// expiry while some member's time is unknown. Clock jumps are still tracked meanwhile.
    pub(crate) fn set_lead(&self, lead: Duration, awaits: bool) {
        let mut state = self.state.lock();
        (state.lead, state.awaits) = (lead, awaits);
        drop(state);
        // Call `now` so that it records the new lead. Otherwise, if a member's slow clock were corrected before the
        // next key lookup, the correction would not be noticed as a forward jump.
        self.now();
    }
}

/// Returns the wall-clock time at which the monotonic clock read zero, and the current monotonic time.
fn read_clocks(clock: &dyn Clock) -> (Timestamp, SignedDuration) {
    let now = clock.now();
    let run = SignedDuration::from_nanos(clock.monotonic_ns().cast_signed());
    (now.checked_sub(run).unwrap_or(now), run)
}

impl Clock for ExpiryClock {
    fn now(&self) -> Timestamp {
        // This also keeps the keys that were stored under a limited lifetime.
        if self.lifetime == SignedDuration::MAX {
            return Timestamp::MIN;
        }
        let mut state = self.state.lock();
        let (origin, run) = read_clocks(&*self.clock);
        let Ok(origin) = origin.checked_sub(state.lead) else {
            return Timestamp::MIN;
        };
        let has_jumped_from = |before: Timestamp| origin.duration_since(before) > MAX_DRIFT;
        // If the clock jumps again while a jump is pending, the wait of one `lifetime` starts over.
        let since = match state.pending_jump {
            Some((before, since)) if !has_jumped_from(before) => since,
            Some(_) | None => run,
        };
        if has_jumped_from(state.origin) && run - since < self.lifetime {
            state.pending_jump = Some((origin, since));
        } else {
            (state.origin, state.pending_jump) = (origin, None);
        }
        if state.awaits {
            return Timestamp::MIN;
        }
        state.origin.checked_add(run).unwrap_or(state.origin)
    }

    fn monotonic_ns(&self) -> u64 {
        self.clock.monotonic_ns()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3600;

    /// Wall time and monotonic time, in seconds.
    #[derive(Debug, Default)]
    struct ManualClock(Mutex<(i64, i64)>);

    impl Clock for ManualClock {
        fn now(&self) -> Timestamp {
            Timestamp::from_second(self.0.lock().0).unwrap()
        }

        fn monotonic_ns(&self) -> u64 {
            self.0.lock().1.cast_unsigned() * 1_000_000_000
        }
    }

    /// Each step is (wall, monotonic, expected) time in hours; keys live for 24.
    fn check(steps: &[(i64, i64, i64)]) {
        let manual = Arc::<ManualClock>::default();
        let steady = ExpiryClock::new(manual.clone(), Duration::from_hours(24));
        for (wall, run, expected) in steps {
            *manual.0.lock() = (wall * HOUR, run * HOUR);
            assert_eq!(steady.now().as_second(), expected * HOUR, "after {run}");
        }
    }

    #[test]
    fn keys_from_a_member_that_was_behind_have_their_lifetime() {
        let manual = Arc::<ManualClock>::default();
        let steady = ExpiryClock::new(manual.clone(), Duration::from_hours(24));
        // The slow clock is corrected while another member is still awaited.
        for lead in [Duration::from_hours(48), Duration::ZERO] {
            *manual.0.lock() = (2 * HOUR, 2 * HOUR);
            steady.set_lead(lead, true);
            assert_eq!(steady.now(), Timestamp::MIN);
        }
        for (run, expected) in [(2, -46), (25, -23), (26, 26)] {
            *manual.0.lock() = (run * HOUR, run * HOUR);
            steady.set_lead(Duration::ZERO, false);
            assert_eq!(steady.now().as_second(), expected * HOUR, "after {run}");
        }
    }

    #[test]
    fn a_jump_ahead_counts_when_it_has_lasted_for_a_lifetime() {
        check(&[(30, 30, 30), (131, 31, 31), (154, 54, 54), (155, 55, 155)]);
    }

    #[test]
    fn a_jump_that_was_taken_back_does_not_count_for_the_next() {
        check(&[(101, 1, 1), (2, 2, 2), (130, 30, 30), (154, 54, 154)]);
    }

    #[test]
    fn a_second_jump_does_not_count_by_the_time_of_the_first() {
        check(&[(2, 1, 1), (124, 24, 24), (126, 26, 26), (148, 48, 148)]);
    }

    #[test]
    fn keys_from_a_time_that_was_behind_have_their_lifetime() {
        check(&[(-47, 1, -47), (2, 2, -46), (25, 25, -23), (26, 26, 26)]);
    }
}
