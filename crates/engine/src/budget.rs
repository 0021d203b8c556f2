//! The CPU time of an instance's running call.

use std::cell::Cell;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use crate::protocol::Limits;

/// A call that runs a batch of view events starts no new event after this time, to avoid delaying commands.
const BATCH_TIME: Duration = Duration::from_millis(10);

pub(crate) fn cpu_time(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

/// The CPU time of the running call, as the interrupt handler sees it.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    limit: Cell<Duration>,
    /// The thread's CPU time at which the call is interrupted. It is set at the first interrupt check,
    /// which comes after a few thousand instructions, so that most calls never read the CPU clock.
    deadline: Cell<Option<Duration>>,
    is_exceeded: Cell<bool>,
    /// The CPU limit per event, after input parsing.
    event_limit: Cell<Duration>,
    /// The time after which the call starts no new event.
    slice: Cell<Duration>,
    /// When the call's first event began.
    began: Cell<Option<Instant>>,
    /// How many events the call has had time for.
    events: Cell<usize>,
    /// If set, a call has time for this many events, however long they take.
    fixed_events: Cell<Option<usize>>,
}

impl Budget {
    pub(crate) fn begin(&self, limit: Duration) {
        self.limit.set(limit);
        self.deadline.set(None);
        self.is_exceeded.set(false);
    }

    /// Starts the CPU budget of a call. Parsing the input always gets the higher CPU limit of a long call,
    /// even if `is_long` is false, because the input may hold a state that grew large while it was cached.
    pub(crate) fn begin_call(&self, limits: Limits, is_long: bool) {
        self.begin(limits.cpu_of(true));
        self.event_limit.set(limits.cpu_of(is_long));
        // A call can overrun `slice` by one event. Even then it ends well before the watchdog's limit and the socket
        // timeout.
        self.slice
            .set(if is_long { limits.cpu } else { BATCH_TIME });
        self.began.set(None);
        self.events.set(0);
    }

    /// How many events the last call has had time for.
    pub(crate) fn events(&self) -> usize {
        self.events.get()
    }

    /// Makes later calls stop after `events`, so that they stop where the call that they repeat did.
    pub(crate) fn fix_events(&self, events: usize) {
        self.fixed_events.set(Some(events));
    }

    /// The limit, if the call has exceeded it.
    pub(crate) fn exceeded(&self) -> Option<Duration> {
        self.is_exceeded.get().then(|| self.limit.get())
    }

    /// Restarts the CPU limit for the next event or command. Returns whether the call has time left.
    pub(crate) fn next_event(&self) -> bool {
        self.deadline.set(None);
        self.limit.set(self.event_limit.get());
        let now = Instant::now();
        let began = self.began.get().unwrap_or(now);
        self.began.set(Some(began));
        let has_time = match self.fixed_events.get() {
            Some(events) => self.events.get() < events,
            None => now - began < self.slice.get(),
        };
        self.events.update(|it| it + usize::from(has_time));
        has_time
    }

    pub(crate) fn check(&self) -> bool {
        let now = cpu_time(ClockId::ThreadCPUTime);
        let deadline = self.deadline.get().unwrap_or(now + self.limit.get());
        self.deadline.set(Some(deadline));
        self.is_exceeded.set(now > deadline);
        now > deadline
    }
}
