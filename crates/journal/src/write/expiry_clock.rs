//! The clock by which idempotency keys expire.
//!
//! A wall clock set a day ahead by mistake would expire all keys at once, and retries would execute
//! again. So a forward jump is accepted only after it has lasted for a key's lifetime; until then
//! time advances with the monotonic clock. Any member of a cluster may have timestamped a key, so
//! the reference is the slowest member's wall clock.
//!
//! Invariant: this clock is never ahead of the reference, so keys may expire late but never early.

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use phalanx_actors::replay::ports::Clock;

/// What the two clocks may drift apart between two looks without a jump.
const MAX_DRIFT: SignedDuration = SignedDuration::from_secs(1);

/// A wall clock that delays forward jumps, so that idempotency keys do not expire early.
#[derive(Debug)]
pub(crate) struct ExpiryClock {
    clock: Arc<dyn Clock>,
    lifetime: SignedDuration,
    belief: Mutex<Belief>,
}

#[derive(Debug)]
struct Belief {
    /// The time of day at which the monotonic clock began.
    origin: Timestamp,
    /// The later one that the wall clock says, and since when by the monotonic clock.
    doubted: Option<(Timestamp, SignedDuration)>,
    /// See [`ExpiryClock::set_lead`].
    lead: Duration,
    awaits: bool,
}

impl ExpiryClock {
    /// For keys that live so long.
    pub(crate) fn new(clock: Arc<dyn Clock>, lifetime: Duration) -> Self {
        let belief = Belief {
            origin: look(&*clock).0,
            doubted: None,
            lead: Duration::ZERO,
            awaits: false,
        };
        Self {
            clock,
            lifetime: lifetime.try_into().unwrap_or(SignedDuration::MAX),
            belief: Mutex::new(belief),
        }
    }

    /// The time of the underlying clock, without any delay.
    pub(crate) fn time_of_day(&self) -> Timestamp {
        self.clock.now()
    }

    /// Notes how far the wall clock here is ahead of the slowest one that is known. While it `awaits` another one,
    /// no time has passed, and what the known ones do is kept in mind all the same.
    pub(crate) fn set_lead(&self, lead: Duration, awaits: bool) {
        let mut belief = self.belief.lock();
        (belief.lead, belief.awaits) = (lead, awaits);
        drop(belief);
        // Otherwise a clock that is put right before anybody looks at a key would never have been behind.
        self.now();
    }
}

/// When the monotonic clock began, as the wall clock has it now, and how long it has run.
fn look(clock: &dyn Clock) -> (Timestamp, SignedDuration) {
    let now = clock.now();
    let run = SignedDuration::from_nanos(clock.monotonic_ns().cast_signed());
    (now.checked_sub(run).unwrap_or(now), run)
}

impl Clock for ExpiryClock {
    fn now(&self) -> Timestamp {
        let mut belief = self.belief.lock();
        let (origin, run) = look(&*self.clock);
        let Ok(origin) = origin.checked_sub(belief.lead) else {
            return Timestamp::MIN;
        };
        let has_jumped_from = |before: Timestamp| origin.duration_since(before) > MAX_DRIFT;
        // Each jump has to last by itself.
        let since = match belief.doubted {
            Some((before, since)) if !has_jumped_from(before) => since,
            Some(_) | None => run,
        };
        if has_jumped_from(belief.origin) && run - since < self.lifetime {
            belief.doubted = Some((origin, since));
        } else {
            (belief.origin, belief.doubted) = (origin, None);
        }
        if belief.awaits {
            return Timestamp::MIN;
        }
        belief.origin.checked_add(run).unwrap_or(belief.origin)
    }

    fn monotonic_ns(&self) -> u64 {
        self.clock.monotonic_ns()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3600;

    /// The time of day and the monotonic one, in seconds.
    #[derive(Debug, Default)]
    struct Hands(Mutex<(i64, i64)>);

    impl Clock for Hands {
        fn now(&self) -> Timestamp {
            Timestamp::from_second(self.0.lock().0).unwrap()
        }

        fn monotonic_ns(&self) -> u64 {
            self.0.lock().1.cast_unsigned() * 1_000_000_000
        }
    }

    /// Each step is what the two clocks say and what is made of it, in hours; keys live for 24.
    fn check(steps: &[(i64, i64, i64)]) {
        let hands = Arc::<Hands>::default();
        let steady = ExpiryClock::new(hands.clone(), Duration::from_hours(24));
        for (wall, run, expected) in steps {
            *hands.0.lock() = (wall * HOUR, run * HOUR);
            assert_eq!(steady.now().as_second(), expected * HOUR, "after {run}");
        }
    }

    #[test]
    fn keys_from_a_member_that_was_behind_have_their_lifetime() {
        let hands = Arc::<Hands>::default();
        let steady = ExpiryClock::new(hands.clone(), Duration::from_hours(24));
        // It is put right while yet another member is awaited.
        for lead in [Duration::from_hours(48), Duration::ZERO] {
            *hands.0.lock() = (2 * HOUR, 2 * HOUR);
            steady.set_lead(lead, true);
            assert_eq!(steady.now(), Timestamp::MIN);
        }
        for (run, expected) in [(2, -46), (25, -23), (26, 26)] {
            *hands.0.lock() = (run * HOUR, run * HOUR);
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
