//! A stateless long poll for a view's changes. The caller passes the `Mark` that its previous poll returned.
//!
//! Invariant: the returned `ViewUpdate` covers every change after the caller's `Mark`, up to the offsets in the new
//! `Mark`.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::select_all;
use phalanx_actors::replay::ports::FeedCursor;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{LiveCursor, Offsets, Term};
use crate::query::views::{Views, view_table};
use crate::state::coverage::Coverage;
use crate::state::error::ViewError;

/// The maximum number of log bytes scanned per shard to find an on-demand view's changes. If a shard has more new data
/// than this, all aggregates count as changed.
const MAX_SCAN_BYTES: usize = 1 << 20;

/// How far a caller has followed a view's changes. The caller passes it to the next poll.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// Changes whenever every result for the view may have become invalid: after a rebuild, a change to the dead
    /// letters or to a linked view's rows, or when a different node answers the poll.
    epoch: Vec<u64>,
    /// The number of the next entry to read from the view's buffer of recent changes.
    next: u64,
    /// The lowest offsets among the view and its linked views.
    pub offsets: Offsets,
}

/// The combined lag and state of a view and its linked views.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Health {
    pub lag_events: u64,
    pub lag_seconds: f64,
    pub dead_letters: u64,
    pub is_paused: bool,
    pub is_stale: bool,
    /// Whether the rows are outdated.
    pub is_outdated: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ViewUpdate {
    pub mark: Mark,
    /// `None` if any row may have changed.
    pub changed: Option<BTreeSet<Term>>,
    pub health: Health,
}

impl Views {
    /// Waits up to `wait` for a change since the mark `since`, and reports what changed. `views` holds the queried
    /// view, followed by its linked views.
    #[doc(hidden)]
    pub async fn poll_live(
        &self,
        views: &[String],
        since: Option<&Mark>,
        wait: Duration,
    ) -> Result<ViewUpdate, ViewError> {
        let view = views.first().ok_or(ViewError::Unknown)?;
        if self.0.on_demand.get(view).is_some() {
            return self.poll_log(since, wait).await;
        }
        self.0.reader_activity.poll();
        let mut news = Vec::new();
        for view in views {
            self.await_coverage(view, tokio::time::Instant::now() + wait)
                .await;
            let build = self.entry(view)?.live();
            news.push(build.changes.news());
            news.extend(build.shards.iter().map(|progress| progress.subscribe()));
        }
        let update = self.update(views, since)?;
        if since != Some(&update.mark) {
            return Ok(update);
        }
        drop(
            timeout(
                wait,
                select_all(news.iter_mut().map(|it| it.changed().boxed())),
            )
            .await,
        );
        self.update(views, since)
    }

    fn update(&self, views: &[String], since: Option<&Mark>) -> Result<ViewUpdate, ViewError> {
        let (mut epoch, mut offsets, mut health) = (Vec::new(), Vec::new(), Health::default());
        let mut own = None;
        for view in views {
            let entry = self.entry(view)?;
            // Read the offsets before the changes. A change is recorded before its offset is published, so this order
            // misses no change up to those offsets.
            let (build, reached) = self.shown(&entry)?;
            let from = since.filter(|_| own.is_none()).map(|mark| mark.next);
            let recent = build.changes.since(from);
            let lag = self.lag(&build, &reached);
            let is_stale = entry.coverage() == Coverage::Stale;
            health.lag_events = lag.events.max(health.lag_events);
            health.lag_seconds = lag.seconds.max(health.lag_seconds);
            let letters = build.letters.load(Ordering::Relaxed);
            health.dead_letters += letters;
            health.is_paused |= entry.is_paused();
            health.is_stale |= is_stale;
            health.is_outdated |= build.needs_rebuild();
            offsets.push(Offsets(reached.into_offsets()));
            epoch.extend([
                recent.epoch,
                u64::from(is_stale),
                u64::from(health.is_outdated),
                letters,
                build.letters_sum.load(Ordering::Relaxed),
            ]);
            match own {
                Some(_) => epoch.push(recent.next),
                None => own = Some((build, recent)),
            }
        }
        self.require_writer()?;
        let (build, recent) = own.ok_or(ViewError::Unknown)?;
        let (table, tracked) = (view_table(&build)?, build.changes.tracked());
        let rows = recent
            .rows
            .filter(|_| since.is_some_and(|mark| mark.epoch == epoch));
        Ok(ViewUpdate {
            changed: rows.and_then(|rows| self.changed_terms(table, &rows, &tracked)),
            mark: Mark {
                epoch,
                next: recent.next,
                offsets: LiveCursor::spanning(offsets).lower,
            },
            health,
        })
    }

    /// Polls an on-demand view, whose rows change with new events or new code.
    async fn poll_log(
        &self,
        since: Option<&Mark>,
        wait: Duration,
    ) -> Result<ViewUpdate, ViewError> {
        if let Some(mark) = since {
            let shards = (0..).zip(&mark.offsets.0);
            let news =
                select_all(shards.map(|(shard, seen)| self.0.feed.wait_committed(shard, *seen)));
            drop(timeout(wait, news).await);
        }
        if let shards @ 1.. = self.0.missing.load(Ordering::Relaxed) {
            return Err(ViewError::Incomplete { shards });
        }
        let mark = Mark {
            epoch: vec![self.0.on_demand.epoch()],
            next: 0,
            offsets: self.committed(),
        };
        let changed = match since.filter(|it| it.epoch == mark.epoch) {
            Some(since) => self.written(&since.offsets, &mark.offsets).await,
            None => None,
        };
        let health = Health {
            lag_seconds: self.lag_of_log().seconds,
            ..Health::default()
        };
        Ok(ViewUpdate {
            mark,
            changed,
            health,
        })
    }

    /// Returns the aggregates that have events between these offsets, or `None` if finding them would take more than
    /// one read per shard.
    async fn written(&self, from: &Offsets, to: &Offsets) -> Option<BTreeSet<Term>> {
        let mut terms = BTreeSet::new();
        for (shard, (from, to)) in (0..).zip(from.0.iter().zip(&to.0)) {
            if from >= to {
                continue;
            }
            let mut cursor = FeedCursor::after(shard, *from);
            let records = self
                .0
                .feed
                .fetch_committed(&mut cursor, MAX_SCAN_BYTES)
                .await;
            let records = records.ok().filter(|_| cursor.position() >= *to)?;
            terms.insert(Term::ANY);
            terms.extend(records.iter().map(|it| Term::of_aggregate(it.stream.id())));
        }
        Some(terms)
    }
}
