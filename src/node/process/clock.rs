//! The machine's wall clock and monotonic clock. The monotonic clock keeps counting while the machine is suspended, so
//! that waking a laptop does not look like a jump of the wall clock.

use std::time::Duration;

use jiff::Timestamp;
use phalanx_actors::replay::ports::Clock;
use rustix::time::{ClockId, clock_gettime};

#[cfg(target_os = "linux")]
const SINCE_BOOT: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const SINCE_BOOT: ClockId = ClockId::Monotonic;

#[derive(Debug)]
pub(crate) struct MachineClock {
    started: Duration,
}

impl MachineClock {
    pub(crate) fn new() -> Self {
        Self { started: uptime() }
    }
}

fn uptime() -> Duration {
    Duration::try_from(clock_gettime(SINCE_BOOT)).unwrap_or_default()
}

impl Clock for MachineClock {
    fn now(&self) -> Timestamp {
        Timestamp::now()
    }

    fn monotonic_ns(&self) -> u64 {
        let elapsed = uptime().saturating_sub(self.started);
        u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX)
    }
}
