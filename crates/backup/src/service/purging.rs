//! Purges a shard's backup while this node leads the shard, and reports progress.
//!
//! A failed purge does not mark the backup as `failing`, because restores and new restore points still work.

use std::time::Duration;

use phalanx_actors::format::erasure;
use phalanx_base::util::Backoff;
use phalanx_net::NodeId;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::slot::Slot;
use super::worker::{Worker, count_error};
use crate::erasure::{Marker, Purger};
use crate::error::BackupError;
use crate::history;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));
/// Minimum time between store polls, however often the status is requested.
const MIN_PAUSE: Duration = Duration::from_millis(200);
/// How often a shard with a purge record polls for expired object versions or a deleted `Marker`.
const MAX_PAUSE: Duration = Duration::from_secs(600);

/// A shard's backup purge progress.
#[derive(Debug)]
pub struct Purged {
    /// The position of the last purge record applied to this timeline's backup. `u64::MAX` if there is no backup.
    pub through: u64,
    /// Other timelines that have data in the backup store, including old versions of deleted objects. This cluster
    /// never purges them.
    pub other_timelines: Vec<u64>,
    /// The timelines of the standbys that have not confirmed the purge.
    pub standbys: Vec<u64>,
}

/// Purges the shard's backup until cancelled at the end of this leader's term. Holds `merging` during scans, so that
/// no segments are merged into packs meanwhile.
pub(super) async fn run(worker: &Worker, slot: &Slot, merging: &Mutex<()>) {
    slot.wait_for(|progress| progress.stored.is_some()).await;
    let (mut backoff, mut is_stale) = (BACKOFF, false);
    loop {
        let losses = slot.progress().losses;
        let work = async {
            if is_stale {
                // Reset the stored purge progress. The shipper did so when it noticed the lost objects, but the
                // scan may have saved its progress again before it was cancelled.
                Marker::reset_beyond(&worker.folder(slot.shard), 0).await?;
                is_stale = false;
            }
            purge(worker, slot, merging).await
        };
        let purged = tokio::select! {
            biased;
            () = slot.wait_for(|progress| progress.losses != losses) => None,
            purged = Box::pin(work) => Some(purged),
        };
        match purged {
            // The store lost objects, which are being shipped again, so the scan must start over.
            None => is_stale = true,
            Some(Ok(has_purge_record)) => {
                backoff.reset();
                tokio::time::sleep(MIN_PAUSE).await;
                tokio::select! {
                    () = slot.purge.notified() => {}
                    () = tokio::time::sleep(MAX_PAUSE), if has_purge_record => {}
                }
            }
            Some(Err(error)) => {
                // Stay quiet if shipping is failing too, because the shipper already reports store outages.
                if slot.progress().error.is_none() {
                    phalanx_base::warn!(shard = slot.shard, %error, "failed to purge the backup; retrying");
                    count_error();
                }
                tokio::time::sleep(backoff.next_jittered()).await;
            }
        }
    }
}

/// Applies all outstanding purges to the shard's backup. Returns whether the backup has any purge record.
async fn purge(worker: &Worker, slot: &Slot, merging: &Mutex<()>) -> Result<bool, BackupError> {
    let (folder, rate) = (worker.folder(slot.shard), worker.purge_bytes_per_second);
    let stored = slot.progress().stored.unwrap_or(0);
    let Some(mut purger) = Purger::open(folder, stored, rate).await? else {
        return Ok(false);
    };
    purger.confirm().await?;
    // A member of the last release could not continue a backup with shortened records.
    let router = &worker.leaders.router;
    while purger.needs_scan() && router.require_format(erasure::FORMAT, "a purge").is_ok() {
        let _turn = worker.purge_lock.lock().await;
        let _merging = merging.lock().await;
        Box::pin(purger.scan()).await?;
        purger.confirm().await?;
    }
    Ok(true)
}

/// Reads purge progress from the store. Wakes the purge if it has not reached position `needed`.
pub(super) async fn report(
    worker: &Worker,
    slot: &Slot,
    needed: u64,
) -> Result<Purged, BackupError> {
    let folder = worker.folder(slot.shard);
    let through = Marker::read(&folder).await?.through;
    if through < needed {
        if slot.progress().stored.is_some_and(|stored| stored < needed) {
            slot.ship.notify_one();
        }
        slot.purge.notify_one();
    }
    let other_timelines = history::other_timelines(&folder).await;
    if let Err(error) = &other_timelines
        && worker.log_throttle.should_log("other timelines")
    {
        phalanx_base::warn!(%error, "failed to check the backup store for other timelines; the purge stays pending");
    }
    // List the standbys after reading the purge marker. Any standby that registers later will find only purged objects.
    let mut standbys = Box::pin(worker.source_folder().standbys()).await?;
    standbys.retain(|it| it.purged(slot.shard) < needed);
    Ok(Purged {
        standbys: standbys.iter().map(|it| it.registration.timeline).collect(),
        // If the members do not share one store, report no progress: a former leader's store may still hold the data.
        through: if slot.progress().is_unshared {
            0
        } else {
            through
        },
        other_timelines: other_timelines?,
    })
}

/// See [`super::Backup::is_shared`].
pub(super) async fn is_shared(
    worker: &Worker,
    slot: &Slot,
    position: u64,
    members: &[NodeId],
) -> bool {
    if slot.progress().shared_through >= position {
        return true;
    }
    let (router, folder) = (&worker.leaders.router, worker.folder(slot.shard));
    let Ok(mut agreeing) = worker.sharing.check(router, &folder, Instant::now()).await else {
        // Trigger a backup check, which reports the cause.
        slot.check.notify_one();
        return false;
    };
    agreeing.push(router.node_id());
    if let Some(&node) = members.iter().find(|it| !agreeing.contains(it)) {
        if worker.log_throttle.should_log("unanswered probe") {
            phalanx_base::warn!(
                node,
                "a member did not confirm in time that it shares the backup store; the purge stays pending"
            );
        }
        return false;
    }
    slot.update(|progress| progress.shared_through = progress.shared_through.max(position));
    true
}
