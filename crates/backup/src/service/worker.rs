//! A shard leader's backup work: shipping new records while checking, compacting and purging stored ones.
//!
//! Shipping continues while checks fail, so the backup is complete once the fault is repaired.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use phalanx_actors::format::erasure::original_checksum;
use phalanx_actors::names::ShardId;
use phalanx_base::timeline::{self, Timeline};
use phalanx_base::util::Backoff;
use phalanx_base::util::log_throttle::LogThrottle;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::gauges::errors;
use super::leaders::Leaders;
use super::purging;
use super::sharing::Sharing;
use super::slot::Slot;
use crate::error::BackupError;
use crate::manifest::{Manifest, update_facts};
use crate::objects::{ShardFolder, TIMELINE_PREFIX};
use crate::shipper::Shipper;
use crate::standbys::{Shipped, SourceFolder};
use crate::store::Store;
use crate::store::url_mark::UrlMark;
use crate::upkeep::Upkeep;

const MIN_RETRY_PAUSE: Duration = Duration::from_millis(200);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(5);
/// A shipping step counts as stalled after two backup intervals, clamped between this and `MAX_STALL_TIME`.
const MIN_STALL_TIME: Duration = Duration::from_secs(5);
const MAX_STALL_TIME: Duration = Duration::from_secs(30);
/// The backup is checked once in this many backup intervals.
const CHECK_INTERVALS: u32 = 6;
const MAX_CHECK_PAUSE: Duration = Duration::from_secs(600);
/// Maximum pause after a failed check.
const MAX_RECHECK_PAUSE: Duration = Duration::from_secs(10);
/// The object in the timeline's folder that lets a vanished backup begin again.
const BEGUN: &str = ".begun";
const BEGUN_TEXT: &str =
    "`phalanx backup begin` has started this backup. This object holds no data.\n";

/// Backup state shared by a node's shards.
#[derive(Debug)]
pub(super) struct Worker {
    pub(super) store: Store,
    /// Whether the cluster has begun a backup in `store`.
    pub(super) used: UrlMark,
    /// Whether a standby is registered there.
    pub(super) followed: UrlMark,
    pub(super) interval: Duration,
    pub(super) cluster: String,
    pub(super) timeline: Timeline,
    pub(super) leaders: Leaders,
    pub(super) purge_bytes_per_second: u64,
    /// Lets only one shard be purged at a time, so that `purge_bytes_per_second` limits the whole node.
    pub(super) purge_lock: Mutex<()>,
    pub(super) log_throttle: LogThrottle,
    pub(super) sharing: Sharing,
    /// When this cluster was promoted; 0 if it has never been a standby.
    pub(super) promoted_us: AtomicI64,
    pub(super) has_standbys: AtomicBool,
}

impl Worker {
    pub(super) fn folder(&self, shard: ShardId) -> ShardFolder {
        ShardFolder {
            store: self.store.clone(),
            timeline: self.timeline.start(),
            shard,
        }
    }

    pub(super) fn source_folder(&self) -> SourceFolder {
        SourceFolder::new(&self.store, self.timeline.start())
    }

    /// Runs for one term, until cancelled.
    pub(super) async fn run(&self, slot: &Slot) {
        let _term = slot.begin_term();
        let must_resume = AtomicBool::new(false);
        // This lock keeps merging and purging apart. A merge that had read its segments before a purge would write the
        // erased data back.
        let merging = Mutex::new(());
        tokio::join!(
            Box::pin(self.keep_shipping(slot, &must_resume)),
            Box::pin(self.keep_checking(slot, &must_resume, &merging)),
            Box::pin(purging::run(self, slot, &merging))
        );
    }

    async fn keep_shipping(&self, slot: &Slot, must_resume: &AtomicBool) {
        let shard = slot.shard;
        let mut backoff = Backoff::new(MIN_RETRY_PAUSE, MAX_RETRY_PAUSE.min(self.interval));
        let mut shipper = None;
        loop {
            let next_round = Instant::now() + self.interval;
            let time_us = self.leaders.router.now().as_microsecond();
            if must_resume.swap(false, Ordering::Relaxed) {
                shipper = None;
            }
            let mut round = Box::pin(self.round(slot, shipper.take())).await;
            // The former leader was still shipping, and created the segment first. That is not an error, so retry.
            if matches!(round, Err(BackupError::Conflict { .. })) {
                round = Box::pin(self.round(slot, None)).await;
            }
            let has_diverged = matches!(round, Err(BackupError::Foreign { .. }));
            if has_diverged || round.is_ok() {
                slot.update(|progress| progress.has_diverged = Some(has_diverged));
            }
            match round {
                Ok(resumed) => {
                    if backoff.failures() > 0 {
                        phalanx_base::info!(shard, "the backup is working again");
                    }
                    backoff.reset();
                    let position = resumed.position();
                    shipper = Some(resumed);
                    loop {
                        Box::pin(self.note_shipped(slot, position, time_us)).await;
                        tokio::select! {
                            () = tokio::time::sleep_until(next_round) => break,
                            () = slot.ship.notified() => break,
                            () = slot.heartbeat.notified() => {}
                        }
                    }
                }
                Err(error) => {
                    let error = self.explain(shard, &error);
                    if backoff.failures().is_multiple_of(60) {
                        phalanx_base::warn!(shard, %error, "the backup is failing; retrying");
                    }
                    count_error();
                    slot.update(|progress| progress.error = Some(error));
                    tokio::time::sleep(backoff.next_jittered()).await;
                }
            }
        }
    }

    /// Records shipping progress, so standbys can tell an idle shard from a stalled one.
    async fn note_shipped(&self, slot: &Slot, position: u64, time_us: i64) {
        if !self.has_standbys.load(Ordering::Relaxed) {
            return;
        }
        let shipped = Shipped { position, time_us };
        let folder = self.source_folder();
        let noted = self.watch_for_stall(slot, folder.note_shipped(slot.shard, shipped));
        if let Err(error) = noted.await
            && self.log_throttle.should_log("shipped")
        {
            phalanx_base::warn!(%error, "failed to record the backup's progress; standbys will show a growing lag");
        }
    }

    /// Uploads the records that are committed now. If `shipper` is `None`, first reads the store to find where the
    /// backup ends.
    pub(super) async fn round(
        &self,
        slot: &Slot,
        shipper: Option<Shipper>,
    ) -> Result<Shipper, BackupError> {
        let prepared = Box::pin(self.prepare(slot, shipper));
        let mut shipper = self.watch_for_stall(slot, prepared).await?;
        let goal = slot.feed.committed_position(slot.shard);
        if shipper.position() == 0 && goal > 0 {
            self.watch_for_stall(slot, self.check_other_shards(slot))
                .await?;
        }
        while shipper.position() < goal {
            let has_erasures = self.watch_for_stall(slot, shipper.ship(goal)).await?;
            slot.update(|progress| {
                progress.stored = Some(shipper.position());
                progress.error = None;
            });
            if has_erasures {
                slot.purge.notify_one();
            }
        }
        slot.update(|progress| progress.error = None);
        Ok(shipper)
    }

    async fn prepare(&self, slot: &Slot, shipper: Option<Shipper>) -> Result<Shipper, BackupError> {
        if let Some(shipper) = shipper
            && shipper.is_intact().await?
        {
            return Ok(shipper);
        }
        if !(self.store.exists(&Manifest::name(self.timeline.start()))).await? {
            Box::pin(self.allow_manifest(slot)).await?;
        }
        let (folder, feed) = (self.folder(slot.shard), Arc::clone(&slot.feed));
        let layout = self.leaders.router.layout();
        let promoted_us = self.promoted_us.load(Ordering::Relaxed);
        let facts = self.timeline.facts().get();
        let resumed = Shipper::resume(folder, feed, &self.cluster, layout, promoted_us, facts);
        let shipper = Box::pin(resumed).await?;
        Box::pin(update_facts(&self.store, self.timeline.start(), facts)).await?;
        self.mark_used().await;
        let position = shipper.position();
        let before = slot.last_progress().stored;
        let is_lost = before > Some(position);
        if is_lost {
            count_error();
            phalanx_base::warn!(
                shard = slot.shard,
                "the backup store has lost the records from position {} on; uploading them again",
                position + 1
            );
        }
        slot.update(|progress| {
            progress.stored = Some(position);
            progress.losses += u64::from(is_lost);
        });
        if before.is_some_and(|before| before < position) {
            // Another node has shipped segments meanwhile. They may contain a purge record, so wake the purge task.
            slot.purge.notify_one();
        }
        Ok(shipper)
    }

    /// Fails unless a missing manifest may be written: for the first backup at this URL, for a backup that has lost
    /// only its manifest, or on an operator's word. Any other place may be the disk under a share that has gone away.
    async fn allow_manifest(&self, slot: &Slot) -> Result<(), BackupError> {
        // A sealed cluster begins no backup. So an unseal can take the manifest as proof that this is the store in which
        // a successor would be named.
        if slot.is_sealed.load(Ordering::Relaxed) {
            let url = self.store.url().to_owned();
            return Err(BackupError::Sealed { url });
        }
        if !self.used.is_set() {
            return Ok(());
        }
        // Any later object may be a stray, which was in flight when the share went away.
        let (first, mut is_allowed) = (format!("{:020}", 1), false);
        let visit = |name: &str| is_allowed |= name == BEGUN || name.starts_with(&first);
        self.store
            .list(&self.timeline_folder(), None, visit)
            .await?;
        match is_allowed {
            true => Ok(()),
            false => Err(self.store.vanished()),
        }
    }

    /// Records in the store that the leaders may begin a backup there.
    pub(super) async fn begin(&self) -> Result<(), BackupError> {
        self.store.create_folder(self.timeline_folder()).await?;
        let name = format!("{}/{BEGUN}", self.timeline_folder());
        self.store.replace(&name, BEGUN_TEXT.into()).await
    }

    fn timeline_folder(&self) -> String {
        format!("{TIMELINE_PREFIX}{}", self.timeline.start())
    }

    /// Remembers that the cluster has a backup at this URL.
    pub(super) async fn mark_used(&self) {
        self.store.require_directory();
        self.used.set(true).await;
    }

    /// Awaits `step`, and reports it if it stalls. The step is not cancelled, because a slow upload could then never
    /// finish, and file system calls cannot be cancelled anyway.
    async fn watch_for_stall<T>(&self, slot: &Slot, step: impl Future<Output = T>) -> T {
        let limit = (self.interval * 2).clamp(MIN_STALL_TIME, MAX_STALL_TIME);
        let mut step = pin!(step);
        if let Ok(result) = tokio::time::timeout(limit, &mut step).await {
            return result;
        }
        let error = format!(
            "{} has not answered for more than {} s; check the store and the connection to it",
            self.store.url(),
            limit.as_secs()
        );
        phalanx_base::warn!(shard = slot.shard, %error, "the backup is stalled");
        count_error();
        slot.update(|progress| progress.error = Some(error));
        step.await
    }

    /// Checks that the backup belongs to this cluster, and not to an earlier one with the same name. This shard's
    /// folder is empty, so the check uses another shard: its first record must be the same in the backup and the log.
    pub(super) async fn check_other_shards(&self, slot: &Slot) -> Result<(), BackupError> {
        for shard in 0..self.leaders.router.shards() {
            let oldest = match self.folder(shard).oldest().await {
                Ok(None) | Err(BackupError::Missing { .. } | BackupError::Damaged { .. }) => {
                    continue;
                }
                Ok(Some(oldest)) => oldest,
                Err(error) => return Err(error),
            };
            // Try the local replica before asking the leader: a local read works even after the other members have
            // stopped.
            let own = timeline::record_at(&*slot.feed, shard, 1).await;
            let checksum = oldest.records.first().map(original_checksum);
            let own = match own {
                Ok(Some(first)) => Ok(Some(original_checksum(&first))),
                _ => self.leaders.first_checksum(shard).await,
            };
            let own = own.map_err(|failure| BackupError::Leader {
                shard,
                reason: failure.detail,
            })?;
            // A purge has dropped the checksum, so another shard must tell.
            if own.is_some() && [own, checksum].contains(&Some(0)) {
                continue;
            }
            if own != checksum {
                let object = self.store.locate(&oldest.name);
                return Err(BackupError::Foreign { object });
            }
            break;
        }
        Ok(())
    }

    async fn keep_checking(&self, slot: &Slot, must_resume: &AtomicBool, merging: &Mutex<()>) {
        slot.wait_for(|progress| progress.stored.is_some()).await;
        let mut upkeep = Upkeep::new(self.folder(slot.shard));
        let mut due = Instant::now();
        // Each check needs a probe, which tests that all members share the store. A periodic check may reuse
        // another shard's probe if it is at most this old.
        let mut probe_age = Duration::ZERO;
        loop {
            let began = Instant::now();
            let since = began.checked_sub(std::mem::take(&mut probe_age));
            let checked = self.check(slot, &mut upkeep, since.unwrap_or(began)).await;
            let is_whole = checked.is_ok();
            if is_loss(&checked) {
                // Restart the upload from what the store holds. That rewrites the manifest, the `head` object or the
                // newest segments if they are missing.
                must_resume.store(true, Ordering::Relaxed);
                slot.ship.notify_one();
            }
            self.record_check(slot, checked, began);
            let mut next = Instant::now() + self.interval.min(MAX_RECHECK_PAUSE);
            if is_whole {
                if began >= due {
                    if self.maintain(slot, &mut upkeep, merging).await {
                        continue;
                    }
                    let pause = (self.interval * CHECK_INTERVALS).min(MAX_CHECK_PAUSE);
                    due = Instant::now() + pause;
                }
                next = due;
            }
            tokio::select! {
                () = tokio::time::sleep_until(next) => probe_age = self.interval.min(MAX_RECHECK_PAUSE),
                () = slot.check.notified() => {}
            }
        }
    }

    /// Checks, by listing and rereading objects, that any member could restore the whole shard.
    async fn check(
        &self,
        slot: &Slot,
        upkeep: &mut Upkeep,
        since: Instant,
    ) -> Result<(), BackupError> {
        let (folder, stored) = (self.folder(slot.shard), slot.progress().stored);
        // The manifest may have been put back from an old copy, with a format that is too low for its objects.
        Box::pin(folder.raise_format(crate::objects::COMPRESSED_FORMAT)).await?;
        let noted = folder.required_head().await?.position;
        let end = noted.max(stored.unwrap_or(0));
        upkeep.check(end).await?;
        let shared = self.sharing.check(&self.leaders.router, &folder, since);
        shared.await.map(drop)
    }

    fn record_check(&self, slot: &Slot, checked: Result<(), BackupError>, began: Instant) {
        let shard = slot.shard;
        let is_unshared = matches!(checked, Err(BackupError::Unshared { .. }));
        let check_error = checked.err().map(|error| self.explain(shard, &error));
        match (&check_error, slot.progress().check_error) {
            (Some(error), None) => {
                phalanx_base::error!(shard, %error, "the backup failed its integrity check")
            }
            (None, Some(_)) => {
                phalanx_base::info!(shard, "the backup passes its integrity check again")
            }
            _ => {}
        }
        if check_error.is_some() {
            count_error();
        }
        slot.update(|progress| {
            progress.check_error = check_error;
            progress.is_unshared = is_unshared;
            progress.checked = Some(began);
        });
    }

    /// Compacts the backup, and verifies one old object. Returns whether the backup should be checked at once, because
    /// a restore point is waiting for a check or damage was found.
    async fn maintain(&self, slot: &Slot, upkeep: &mut Upkeep, merging: &Mutex<()>) -> bool {
        let work = async {
            while let Ok(_merging) = merging.try_lock()
                && upkeep.compact().await?
            {
                if slot.check.notified().now_or_never().is_some() {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        let compacted: Result<bool, BackupError> = work.await;
        if matches!(compacted, Ok(true)) {
            return true;
        }
        for result in [compacted.map(drop), upkeep.scrub().await] {
            if let Err(error) = &result {
                phalanx_base::warn!(shard = slot.shard, %error, "failed to compact or scrub the backup");
            }
            if is_loss(&result) {
                // Avoids a busy loop if the check does not confirm the damage.
                tokio::time::sleep(MIN_RETRY_PAUSE).await;
                return true;
            }
        }
        false
    }

    /// The error message, with a remedy for a lost object.
    fn explain(&self, shard: ShardId, error: &BackupError) -> String {
        let (BackupError::Missing { object } | BackupError::Damaged { object, .. }) = error else {
            return error.to_string();
        };
        let folder = self.folder(shard);
        let remedy = if *object == self.store.locate(&Manifest::name(folder.timeline)) {
            "put the manifest back, or delete it so that a leader writes it again".to_owned()
        } else {
            let folder = self.store.locate(&folder.name());
            format!(
                "if you have an intact copy of the object, put it back; otherwise move {folder} away so that the \
                 leader backs up the whole shard again"
            )
        };
        format!("{error}. The backup cannot be restored: {remedy}")
    }
}

fn is_loss(result: &Result<(), BackupError>) -> bool {
    matches!(
        result,
        Err(BackupError::Missing { .. } | BackupError::Damaged { .. })
    )
}

pub(super) fn count_error() {
    errors().increment(1);
}
