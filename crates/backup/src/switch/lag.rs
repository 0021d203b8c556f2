//! Finds the time up to which a standby has all of its source's commits.
//!
//! Invariant: only a copied record, or a heartbeat whose position is copied, moves that time. Silence never does.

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

#[derive(Debug, Default)]
pub(super) struct Lag {
    /// Empty until the store has been read.
    pub(super) heartbeats: Heartbeats,
    /// When `heartbeats` was first read as it is.
    heard: Option<Instant>,
    /// By how much the source's clock is at least ahead of this node's.
    pub(super) ahead_us: i64,
    /// For each source shard, the time of the last heartbeat that the copy has reached, or 0.
    reached_us: Vec<i64>,
}

impl Lag {
    pub(super) fn hear(&mut self, heartbeats: Heartbeats, now_us: i64) {
        if let Some(time_us) = heartbeats.new_since(&self.heartbeats) {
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

    /// Call this after a successful step of the copy, with heartbeats that were read before it. The step has then shown
    /// that they belong to the copied history.
    pub(super) fn advance(&mut self, heartbeats: &Heartbeats, copied: &Copied) {
        self.reached_us.resize(copied.positions.len(), 0);
        let shards = self.reached_us.iter_mut().zip(&copied.positions);
        for ((reached_us, position), heartbeat) in shards.zip(&heartbeats.shards) {
            // Do not take the maximum with the old value: one timestamp in the future would then hide all lag.
            if let Some(heartbeat) = heartbeat.filter(|it| it.position <= *position) {
                *reached_us = heartbeat.time_us;
            }
        }
    }

    /// By whichever of the two clocks is earlier. `None` while nothing is known of some shard.
    pub(super) fn complete_until_us(&self, copied: &Copied) -> Option<i64> {
        let of_shard = |(shard, record_us): (usize, &i64)| {
            let reached_us = self.reached_us.get(shard).copied().unwrap_or(0);
            let heartbeat = self.heartbeats.shards.get(shard).copied().flatten();
            // A heartbeat after the last record overrules that record's time, which a wrong clock may have given.
            match heartbeat.map(|it| (it.position, it.time_us)) {
                Some(last) if last == (copied.positions[shard], reached_us) => reached_us,
                _ => reached_us.max(*record_us),
            }
        };
        let times_us = copied.times_us.iter().enumerate().map(of_shard);
        (times_us.min().filter(|it| *it > 0)).map(|it| it - self.ahead_us)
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
            lag.advance(&heartbeats, &copied);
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
}
