//! Finds the time up to which a standby has all of its source's commits.
//!
//! Invariant: only a copied record, or a heartbeat whose position is copied, moves that time. Silence never does, and
//! neither does a time that was in the future when this node first saw it.

use std::time::Duration;

use futures_util::future::join;
use jiff::Timestamp;
use phalanx_actors::format::phase::Origin;
use tokio::time::Instant;

use super::calls::for_shards;
use super::context::Context;
use crate::error::BackupError;
use crate::follower::Copied;
use crate::standbys::{Pulse, Shipped};

/// What a source has last written for its standbys. It writes nothing until it has seen a registration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Heartbeats {
    pub(super) shards: Vec<Option<Shipped>>,
    pub(super) pulse: Option<Pulse>,
}

impl Heartbeats {
    pub(super) async fn read(context: &Context, origin: Origin) -> Result<Self, BackupError> {
        let folder = context.folder(origin);
        let shards = for_shards(0..origin.source_shards, |shard| folder.shipped(shard));
        let (shards, pulse) = join(shards, Box::pin(folder.pulse())).await;
        Ok(Self {
            shards: shards.into_iter().collect::<Result<_, _>>()?,
            pulse: pulse?,
        })
    }

    /// The time of the latest heartbeat that `before` lacks.
    pub(super) fn new_since(&self, before: &Self) -> Option<i64> {
        let shards = self.shards.iter().enumerate();
        let shards = shards.filter(|(shard, it)| before.shards.get(*shard) != Some(it));
        let pulse = self.pulse.filter(|_| self.pulse != before.pulse);
        let times_us = shards.filter_map(|(_, it)| it.map(|it| it.time_us));
        times_us.chain(pulse.map(|it| it.time_us)).max()
    }
}

/// What the times of one shard's records, or of its heartbeats, prove.
#[derive(Debug, Clone, Copy, Default)]
struct Proof {
    /// The last time, by the source's clock.
    stated_us: i64,
    /// When this node first saw it.
    seen_us: i64,
    /// The last time that was not in the future, less the source's lead; or 0.
    proven_us: i64,
}

impl Proof {
    fn observe(&mut self, stated_us: i64, ahead_us: i64, now_us: i64) {
        if stated_us != self.stated_us {
            (self.stated_us, self.seen_us) = (stated_us, now_us);
        }
        let time_us = stated_us.saturating_sub(ahead_us);
        if time_us <= self.seen_us {
            self.proven_us = time_us;
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Lag {
    /// Empty until the store has been read.
    pub(super) heartbeats: Heartbeats,
    /// When `heartbeats` was first read as it is.
    heard: Option<Instant>,
    /// By how much the source's clock is at least ahead of this node's.
    pub(super) ahead_us: i64,
    /// For each source shard, the last heartbeat that the copy has reached.
    reached: Vec<Proof>,
    /// For each source shard, the last record that is copied.
    records: Vec<Proof>,
}

impl Lag {
    pub(super) fn hear(&mut self, heartbeats: Heartbeats, now_us: i64) {
        // The heartbeats of the first read may have any age, so they say nothing of the source's clock.
        if self.heard.is_some()
            && let Some(time_us) = heartbeats.new_since(&self.heartbeats)
        {
            self.ahead_us = time_us.saturating_sub(now_us).max(0);
        }
        if heartbeats != self.heartbeats {
            (self.heartbeats, self.heard) = (heartbeats, Some(Instant::now()));
        }
    }

    /// For how long these are known to have been the newest heartbeats.
    pub(super) fn silence(&self, newest: &Heartbeats) -> Duration {
        let heard = self.heard.filter(|_| *newest == self.heartbeats);
        heard.map_or(Duration::ZERO, |it| it.elapsed())
    }

    pub(super) fn observe_records(&mut self, copied: &Copied, now_us: i64) {
        self.records.resize(copied.times_us.len(), Proof::default());
        for (record, time_us) in self.records.iter_mut().zip(&copied.times_us) {
            record.observe(*time_us, self.ahead_us, now_us);
        }
    }

    /// Call this after a successful step of the copy, with heartbeats that were read before it. The step has then shown
    /// that they belong to the copied history.
    pub(super) fn advance(&mut self, heartbeats: &Heartbeats, copied: &Copied, now_us: i64) {
        self.observe_records(copied, now_us);
        self.reached
            .resize(copied.positions.len(), Proof::default());
        let shards = self.reached.iter_mut().zip(&copied.positions);
        for ((reached, position), heartbeat) in shards.zip(&heartbeats.shards) {
            if let Some(heartbeat) = heartbeat.filter(|it| it.position <= *position) {
                reached.observe(heartbeat.time_us, self.ahead_us, now_us);
            }
        }
    }

    /// By whichever of the two clocks is earlier. `None` while nothing is known of some shard.
    pub(super) fn complete_until_us(&self, copied: &Copied) -> Option<i64> {
        let of_shard = |(shard, position): (usize, &u64)| {
            let [reached, record] =
                [&self.reached, &self.records].map(|it| it.get(shard).copied().unwrap_or_default());
            let heartbeat = self.heartbeats.shards.get(shard).copied().flatten();
            // A heartbeat after the last record overrules that record's time, which a wrong clock may have given.
            match heartbeat.map(|it| (it.position, it.time_us)) {
                Some(last) if last == (*position, reached.stated_us) => reached.proven_us,
                _ => reached.proven_us.max(record.proven_us),
            }
        };
        let times_us = copied.positions.iter().enumerate().map(of_shard);
        times_us.min().filter(|it| *it > 0)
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
    fn only_a_record_or_a_reached_heartbeat_shortens_the_lag() {
        let mut copied = Copied {
            positions: vec![5],
            times_us: vec![10],
            ..Copied::default()
        };
        let mut lag = Lag::default();
        let mut after = |heartbeat: Option<(u64, i64)>| {
            let heartbeats = Heartbeats {
                shards: vec![heartbeat.map(|(position, time_us)| Shipped { position, time_us })],
                pulse: None,
            };
            lag.hear(heartbeats.clone(), 100);
            lag.advance(&heartbeats, &copied, 100);
            lag.complete_until_us(&copied)
        };
        assert_eq!(after(None), Some(10));
        assert_eq!(after(Some((5, 30))), Some(30), "an idle source");
        assert_eq!(after(Some((6, 60))), Some(30), "not applied yet");
        assert_eq!(after(Some((5, 9000))), Some(100), "a clock that is ahead");
        assert_eq!(after(Some((5, 8))), Some(8), "a corrected clock");
        assert_eq!(after(Some((5, 85))), Some(85));
        assert_eq!(after(None), Some(85));

        copied.positions.push(0);
        copied.times_us.push(0);
        assert_eq!(lag.complete_until_us(&copied), None, "an unknown shard");
    }

    #[test]
    fn a_time_in_the_future_proves_nothing_even_after_it_has_passed() {
        let copied = |time_us: i64| Copied {
            positions: vec![5],
            times_us: vec![time_us],
            ..Copied::default()
        };
        let mut lag = Lag::default();
        for (record_us, now_us) in [(10, 100), (9000, 100), (9000, 9001)] {
            lag.advance(&Heartbeats::default(), &copied(record_us), now_us);
            assert_eq!(lag.complete_until_us(&copied(record_us)), Some(10));
        }

        // The last heartbeat of a source that was lost while its clock was ahead.
        let (mut lag, position, time_us) = (Lag::default(), 5, 9000);
        let heartbeats = Heartbeats {
            shards: vec![Some(Shipped { position, time_us })],
            pulse: None,
        };
        lag.hear(heartbeats.clone(), 100);
        lag.advance(&heartbeats, &copied(time_us), 100);
        assert_eq!(lag.complete_until_us(&copied(time_us)), None);
    }
}
