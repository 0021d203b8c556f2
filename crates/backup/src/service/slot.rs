//! This node's progress and status for one shard's backup.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Feed, JournalError};
use phalanx_answers::backup::{Lag, ShardStatus};
use phalanx_base::timeline;
use phalanx_cluster::routing::Router;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// How long a status request waits for a check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Backup progress in the current or last term.
#[derive(Debug, Clone, Default)]
pub(super) struct Progress {
    pub(super) is_leading: bool,
    /// The committed position when the term began; `None` if this process has not led the shard.
    pub(super) inherited: Option<u64>,
    /// The shard's last log position that is in the backup store. `None` until the upload task has looked it up.
    pub(super) stored: Option<u64>,
    /// The number of times that the shipper found the backup's newest objects, or all of them, missing from the store.
    pub(super) losses: u64,
    /// Why shipping is failing.
    pub(super) error: Option<String>,
    /// Whether the store has other records than the log. `None` until the two have been compared.
    pub(super) has_diverged: Option<bool>,
    /// Why the last check failed.
    pub(super) check_error: Option<String>,
    /// Whether the last check failed because a member has a different store under the same URL.
    pub(super) is_unshared: bool,
    /// The last purge position for which all members confirmed that they share the store.
    pub(super) shared_through: u64,
    /// When the last finished check began.
    pub(super) checked: Option<Instant>,
}

impl Progress {
    /// The position from which lag is measured. Until a new leader has read the store, it assumes that the backup ends
    /// just before the last event of the previous term. This avoids reporting either no lag or the whole log as lag.
    fn lag_from(&self, committed: u64) -> u64 {
        let inherited = self.inherited.unwrap_or(committed);
        self.stored.unwrap_or(inherited.saturating_sub(1))
    }
}

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) shard: ShardId,
    /// A feed of the local journal that does not hide erased aggregates.
    pub(super) feed: Arc<dyn Feed>,
    /// Whether the shard is sealed in the current or last term.
    pub(super) is_sealed: AtomicBool,
    router: Router,
    progress: watch::Sender<Progress>,
    /// Wakes the upload task before its next scheduled upload.
    pub(super) ship: Notify,
    /// Makes the upload task write a heartbeat without uploading.
    pub(super) heartbeat: Notify,
    /// Triggers the periodic backup check early.
    pub(super) check: Notify,
    /// Wakes the purge task.
    pub(super) purge: Notify,
}

/// Clears `is_leading` on drop.
pub(super) struct Term<'a>(&'a Slot);

impl Drop for Term<'_> {
    fn drop(&mut self) {
        self.0.update(|progress| progress.is_leading = false);
    }
}

impl Slot {
    pub(super) fn new(shard: ShardId, router: Router, feed: Arc<dyn Feed>) -> Self {
        Self {
            shard,
            feed,
            is_sealed: AtomicBool::new(false),
            router,
            progress: watch::Sender::new(Progress::default()),
            ship: Notify::new(),
            heartbeat: Notify::new(),
            check: Notify::new(),
            purge: Notify::new(),
        }
    }

    pub(super) fn begin_term(&self) -> Term<'_> {
        self.progress.send_replace(Progress {
            is_leading: true,
            inherited: Some(self.feed.committed_position(self.shard)),
            ..Progress::default()
        });
        Term(self)
    }

    /// The current term's progress, or `Progress::default()` while this node does not lead the shard.
    pub(super) fn progress(&self) -> Progress {
        let last = Some(self.last_progress());
        last.filter(|it| it.is_leading).unwrap_or_default()
    }

    /// The current or most recent term's progress.
    pub(super) fn last_progress(&self) -> Progress {
        self.progress.borrow().clone()
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Progress)) {
        self.progress.send_modify(change);
    }

    pub(super) async fn wait_for(&self, is_wanted: impl FnMut(&Progress) -> bool) {
        // The sender lives as long as `self`: waiting cannot fail.
        drop(self.progress.subscribe().wait_for(is_wanted).await);
    }

    /// Triggers a check of the shard's backup, and waits for it. Returns whether the check finished within
    /// `CHECK_TIMEOUT`, whether or not it found a problem.
    pub(super) async fn checked(&self) -> bool {
        let requested_at = Some(Instant::now());
        self.check.notify_one();
        let checked = self.wait_for(|progress| progress.checked >= requested_at);
        tokio::time::timeout(CHECK_TIMEOUT, checked).await.is_ok()
    }

    /// The shard's last committed position. The feed's position is not enough, because a client can get its reply
    /// before the feed shows its events.
    pub(super) fn committed(&self) -> u64 {
        let released = self.router.released_position(self.shard);
        self.feed.committed_position(self.shard).max(released)
    }

    /// The shard's first record, if the local replica has one.
    pub(super) async fn first_record(&self) -> Result<Option<Record>, JournalError> {
        timeline::record_at(&*self.feed, self.shard, 1).await
    }

    /// The status of this node's own backup of the shard.
    pub(super) async fn status(&self) -> ShardStatus {
        let (progress, committed) = (self.progress(), self.committed());
        ShardStatus {
            shard: self.shard,
            leader: self.router.node_id(),
            committed,
            stored: progress.stored,
            lag: self.lag(progress.lag_from(committed), committed).await,
            error: progress.error.or(progress.check_error),
        }
    }

    /// The shard's status relative to another member's backup store. `stored` is the shard's last position in that
    /// store, if known.
    pub(super) async fn status_at(&self, stored: Option<u64>) -> ShardStatus {
        let committed = self.committed();
        ShardStatus {
            shard: self.shard,
            leader: self.router.node_id(),
            committed,
            stored,
            lag: self.lag(stored.unwrap_or(0), committed).await,
            error: None,
        }
    }

    async fn lag(&self, after: u64, committed: u64) -> Lag {
        let events = timeline::events_between(&*self.feed, self.shard, after, committed);
        let oldest = match events {
            0 => None,
            _ => timeline::record_at(&*self.feed, self.shard, after + 1)
                .await
                .unwrap_or_default(),
        };
        let age_us = oldest.map_or(0, |record| {
            self.router.now().as_microsecond() - record.time_us
        });
        let seconds = Duration::from_micros(age_us.max(0).unsigned_abs()).as_secs_f64();
        Lag { events, seconds }
    }
}
