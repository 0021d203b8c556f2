//! Finds the time up to which a standby has all of its source's commits.

use std::time::Duration;

use jiff::Timestamp;

use crate::follower::Copied;
use crate::standbys::Shipped;

#[derive(Debug, Default)]
pub(super) struct Lag {
    /// The shipping progress that each source shard has reported. Empty until the store has been read.
    pub(super) shipped: Vec<Option<Shipped>>,
    /// The start time of the last poll of the source's backup that found no new records.
    pub(super) empty_step_us: i64,
    /// For each source shard, the time up to which the standby has all of its commits, or 0 if unknown.
    current_us: Vec<i64>,
}

impl Lag {
    pub(super) fn advance(&mut self, copied: &Copied) {
        self.current_us.resize(self.shipped.len(), 0);
        let shards = self.current_us.iter_mut().zip(&self.shipped);
        let applied = copied.positions.iter().zip(&copied.times_us);
        for ((current_us, shipped), (position, record_us)) in shards.zip(applied) {
            *current_us = match shipped {
                // Do not take the maximum with the old value: one timestamp in the future would then hide all lag.
                Some(shipped) if shipped.position == *position => shipped.time_us,
                Some(shipped) if shipped.position < *position => shipped.time_us.max(*record_us),
                // The source reports no progress: it runs an older release, or has not seen this standby's registration
                // yet.
                None if copied.has_caught_up => self.empty_step_us.max(*record_us),
                _ => (*current_us).max(*record_us),
            };
        }
    }

    /// The time up to which the standby is known to have all of the source's commits. Unlike
    /// [`Self::current_as_of_us`], this does not assume that a source which reports no progress is idle.
    pub(super) fn complete_until(&self, copied: &Copied) -> Option<Timestamp> {
        let applied = copied.positions.iter().zip(&copied.times_us).enumerate();
        let times_us =
            applied.map(
                |(shard, (position, record_us))| match self.shipped.get(shard) {
                    Some(Some(shipped)) if shipped.position <= *position => shipped.time_us,
                    _ => *record_us,
                },
            );
        Timestamp::from_microsecond(times_us.min().filter(|it| *it > 0)?).ok()
    }

    pub(super) fn current_as_of_us(&self) -> Option<i64> {
        self.current_us.iter().copied().filter(|it| *it > 0).min()
    }
}

pub(super) fn seconds_since(time_us: i64, now: Timestamp) -> f64 {
    let age_us = now.as_microsecond().saturating_sub(time_us);
    Duration::from_micros(age_us.max(0).unsigned_abs()).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_source_causes_no_lag_and_a_dead_one_does() {
        let copied = Copied {
            positions: vec![5],
            times_us: vec![10],
            has_caught_up: true,
            ..Copied::default()
        };
        let mut lag = Lag::default();
        let mut after = |shipped: Option<(u64, i64)>, empty_step_us| {
            lag.shipped = vec![shipped.map(|(position, time_us)| Shipped { position, time_us })];
            lag.empty_step_us = empty_step_us;
            lag.advance(&copied);
            lag.current_as_of_us()
        };
        assert_eq!(after(None, 20), Some(20));
        assert_eq!(after(Some((5, 30)), 40), Some(30));
        assert_eq!(after(Some((5, 30)), 50), Some(30), "a dead source");
        assert_eq!(after(Some((6, 60)), 70), Some(30), "not applied yet");
        assert_eq!(after(Some((5, 9000)), 80), Some(9000));
        assert_eq!(after(Some((5, 85)), 90), Some(85), "a corrected clock");
        assert_eq!(after(None, 95), Some(95));
        assert_eq!(lag.complete_until(&copied).unwrap().as_microsecond(), 10);
    }
}
