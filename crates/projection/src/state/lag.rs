//! How far a view is behind.

use std::ops::Add;
use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_actors::names::{Position, ShardId};
use phalanx_actors::replay::ports::{Clock, Feed, FeedCursor};
use phalanx_answers::projections::Lag;
use phalanx_base::timeline::events_between;
use serde::{Deserialize, Serialize};

use super::build::{Build, Progress};
use super::error::ViewError;

/// The lag of rows that also lack the events `held`.
impl Add<HeldBack> for Lag {
    type Output = Self;

    fn add(self, held: HeldBack) -> Self {
        Self {
            events: self.events + held.events,
            seconds: self.seconds.max(held.seconds),
        }
    }
}

/// What parked events keep out of an answer, although its view's offsets have passed them.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct HeldBack {
    /// The aggregates with a parked event that the query does not rule out.
    pub aggregates: u64,
    /// The age of the oldest of those events.
    pub seconds: f64,
    /// The events from the first parked one of each shard up to the offsets. Here an aggregate counts even if its rows
    /// are hidden from the reader, because a held-back event may show them.
    pub events: u64,
    /// Whether the answer would mislead, and so is only for a reader who accepts `seconds`.
    pub is_misleading: bool,
}

impl HeldBack {
    /// What is held back from two views.
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            aggregates: self.aggregates + other.aggregates,
            seconds: self.seconds.max(other.seconds),
            events: self.events.max(other.events),
            is_misleading: self.is_misleading || other.is_misleading,
        }
    }

    /// Marks the answer as misleading if it `needs_all` events and lacks some.
    pub(crate) fn misleads_if(self, needs_all: bool) -> Self {
        Self {
            is_misleading: needs_all && self.aggregates > 0,
            ..self
        }
    }

    /// Fails if the answer would mislead. `lag` includes these events.
    pub fn refuse_misleading(self, lag: Lag) -> Result<(), ViewError> {
        if self.is_misleading {
            let dead_letters = self.aggregates;
            return Err(ViewError::Parked { lag, dead_letters });
        }
        Ok(())
    }
}

/// How long ago `time_us` was. A time in the future comes from a clock that was wrong by at least that distance, so its
/// age is unknown. The distance then stands for the age, lest an old event pass for a new one.
pub(crate) fn age(time_us: i64, clock: &dyn Clock) -> Duration {
    let since_us = clock.now().as_microsecond().saturating_sub(time_us);
    Duration::from_micros(since_us.unsigned_abs())
}

/// A snapshot of a build's offsets.
#[derive(Debug, Clone)]
pub(crate) struct Reached {
    offsets: Vec<u64>,
    /// Whether the build had dead letters then.
    pub(crate) has_letters: bool,
}

impl Reached {
    pub(crate) fn now(build: &Build) -> Self {
        // Read the offsets first, because a dead letter is published before the offset that passes it.
        let offsets = build.shards.iter().map(Progress::reached).collect();
        Self::at(offsets, build.letters.load(Ordering::Relaxed) > 0)
    }

    /// Stored offsets, by shard.
    pub(crate) fn at(offsets: Vec<u64>, has_letters: bool) -> Self {
        Self {
            offsets,
            has_letters,
        }
    }

    pub(crate) fn into_offsets(self) -> Vec<u64> {
        self.offsets
    }

    pub(crate) fn offset(&self, shard: ShardId) -> u64 {
        self.offsets.get(shard as usize).copied().unwrap_or(0)
    }

    pub(crate) fn has(&self, position: Position) -> bool {
        let offset = self.offsets.get(position.shard as usize);
        offset.is_some_and(|offset| *offset >= position.number)
    }

    /// Whether these offsets are at least those of `other` in every shard.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        let mut pairs = self.offsets.iter().zip(&other.offsets);
        self.offsets.len() == other.offsets.len() && pairs.all(|(own, at)| own >= at)
    }

    /// An upper bound on the lag of rows that were read after these offsets were taken. Every committed event beyond
    /// the offsets counts as missing, even if the rows include it.
    pub(crate) fn lag(&self, build: &Build, feed: &dyn Feed, clock: &dyn Clock) -> Lag {
        let mut events = 0;
        let mut waiting = Duration::ZERO;
        for ((shard, progress), reached) in build.by_shard().zip(&self.offsets) {
            let behind = events_between(feed, shard, *reached, feed.committed_position(shard));
            if behind == 0 {
                continue;
            }
            events += behind;
            let decided_us = progress.oldest_us().or_else(|| {
                // The projector has recorded no pending event (it is paused, or not woken yet), so read the
                // next event's time from the log.
                progress.time_after(*reached, || {
                    let mut cursor = FeedCursor::after(shard, *reached);
                    let next = feed.read_committed(&mut cursor, 1).ok()?;
                    next.first().map(|record| record.time_us)
                })
            });
            waiting = waiting.max(decided_us.map_or(Duration::ZERO, |it| age(it, clock)));
        }
        Lag {
            events,
            seconds: waiting.max(feed.isolated_for()).as_secs_f64(),
        }
    }
}
