//! How far a view is behind.

use std::time::Duration;

use phalanx_actors::names::Position;
use phalanx_actors::replay::ports::{Clock, Feed, FeedCursor};
use phalanx_base::timeline::events_between;
use serde::Serialize;

use super::build::Build;

/// How far a view is behind what is committed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Lag {
    /// Committed events that are not in the rows yet, as far as this node has heard of them.
    pub events: u64,
    /// The age of the oldest unapplied event. If this node is cut off from the cluster, it is at least the duration of
    /// that outage. In a standby cluster's responses, it is at least the standby's lag behind its source.
    pub seconds: f64,
}

impl Lag {
    /// The `lag` object of a response.
    #[doc(hidden)]
    #[must_use]
    pub fn to_json(self, dead_letters: u64, is_outdated: bool) -> serde_json::Value {
        serde_json::json!({"events": self.events, "seconds": self.seconds, "dead_letters": dead_letters, "outdated": is_outdated})
    }
}

/// A snapshot of a build's offsets.
#[derive(Debug, Clone)]
pub(crate) struct Reached(Vec<u64>);

impl Reached {
    pub(crate) fn now(build: &Build) -> Self {
        Self(
            build
                .shards
                .iter()
                .map(super::build::Progress::reached)
                .collect(),
        )
    }

    /// Stored offsets, by shard.
    pub(crate) fn at(offsets: Vec<u64>) -> Self {
        Self(offsets)
    }

    pub(crate) fn into_offsets(self) -> Vec<u64> {
        self.0
    }

    pub(crate) fn has(&self, position: Position) -> bool {
        let offset = self.0.get(position.shard as usize);
        offset.is_some_and(|offset| *offset >= position.number)
    }

    /// Whether these offsets are at least those of `other` in every shard.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.0.len() == other.0.len() && self.0.iter().zip(&other.0).all(|(own, at)| own >= at)
    }

    /// An upper bound on the lag of rows that were read after these offsets were taken. Every committed event beyond
    /// the offsets counts as missing, even if the rows include it.
    pub(crate) fn lag(&self, build: &Build, feed: &dyn Feed, clock: &dyn Clock) -> Lag {
        let mut events = 0;
        let mut oldest_us: Option<i64> = None;
        for ((shard, progress), reached) in build.by_shard().zip(&self.0) {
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
            oldest_us = oldest_us.into_iter().chain(decided_us).min();
        }
        let now_us = clock.now().as_microsecond();
        let since_us = oldest_us.map_or(0, |oldest_us| now_us.saturating_sub(oldest_us).max(0));
        let waiting = Duration::from_micros(since_us.unsigned_abs());
        Lag {
            events,
            seconds: waiting.max(feed.isolated_for()).as_secs_f64(),
        }
    }
}
