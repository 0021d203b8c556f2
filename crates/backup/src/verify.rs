//! Verifies a backup by reading it with the same code as a restore, so that both find the same problems.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use phalanx_actors::format::erasure;
use phalanx_actors::names::StreamName;
use serde::Serialize;
use tokio::time::Instant;

use super::catalog::{self, Listed, Target};
use super::cut::{Cut, LeftOut, Progress, Reason};
use super::erasure::{TombstoneIndex, find_unpurged};
use super::error::BackupError;
use super::manifest::Manifest;
use super::objects::{Point, ShardFolder};
use super::store::Store;

/// Caps `backup.interval_s` when waiting for a shard's next segment.
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// Time allowed for writing a segment.
const WRITE_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// One timeline's verification result.
#[derive(Debug, Default, Serialize)]
pub struct Verified {
    pub timeline: u64,
    /// Empty if the manifest cannot be read.
    pub cluster: String,
    pub shards: u32,
    pub segments: usize,
    pub events: u64,
    /// Events that a restore of the newest state keeps.
    pub restorable_events: u64,
    /// The time of the newest event.
    pub newest: Option<Timestamp>,
    pub points: Vec<Point>,
    /// Damage that fails a restore or would resurrect erased data. Only each shard's first damaged object is listed.
    pub problems: Vec<String>,
    /// What to do about a shard's damage.
    pub way_out: Option<String>,
    /// The events that a restore of the newest state would leave out.
    pub left_out: Vec<LeftOut>,
}

/// Checks every timeline, or the `wanted` one. `interval` is the cluster's `backup.interval_s`.
pub async fn verify(
    store: &Store,
    wanted: Option<u64>,
    interval: Duration,
    progress: &mut dyn FnMut(Progress),
) -> Result<Vec<Verified>, BackupError> {
    let mut all = Vec::new();
    for Listed { timeline, manifest } in catalog::timelines(store, wanted).await? {
        let mut found = match manifest {
            Ok(manifest) => verify_timeline(store, manifest, progress).await?,
            Err(error) => Verified {
                timeline,
                problems: vec![error.to_string()],
                ..Verified::default()
            },
        };
        let lacks_only_ends = found.problems.is_empty() && !found.left_out.is_empty();
        if lacks_only_ends && catches_up(store, &found, interval).await? {
            found.left_out.clear();
            found.restorable_events = found.events;
        }
        all.push(found);
    }
    Ok(all)
}

async fn verify_timeline(
    store: &Store,
    manifest: Manifest,
    progress: &mut dyn FnMut(Progress),
) -> Result<Verified, BackupError> {
    let mut cut = Cut::of_timeline(store, manifest, &Target::Newest).await?;
    cut.allow_loss();
    let mut erased = BTreeSet::new();
    while let Some((_, records)) = cut.next(progress).await? {
        let tombstones = records.into_iter().filter(erasure::is_tombstone);
        erased.extend(tombstones.map(|tombstone| tombstone.stream));
    }
    let mut problems: Vec<String> = cut.damage().map(ToString::to_string).collect();
    let way_out = (!problems.is_empty()).then(|| cut.remedy());
    if problems.is_empty() {
        let lost = cut.points.intact.iter().filter(|it| !cut.reaches(it));
        problems.extend(lost.map(|point| {
            format!(
                "a shard's newest segment is missing, and the restore point {} needs it",
                point.name
            )
        }));
    }
    let damaged = cut.points.damaged.iter();
    problems.extend(damaged.map(|it| {
        format!(
            "{it}; this object only names a restore point and holds no events, so you can delete it"
        )
    }));
    problems.extend(Box::pin(check_erasures(store, &cut.manifest, erased)).await?);
    let (events, newest) = cut.events_read();
    Ok(Verified {
        timeline: cut.manifest.timeline,
        shards: cut.manifest.shards,
        segments: cut.segments,
        events,
        restorable_events: cut.events(),
        newest,
        problems,
        way_out,
        left_out: cut.left_out(),
        cluster: cut.manifest.cluster,
        points: cut.points.intact,
    })
}

/// Checks that every tombstone is in the backup's tombstone index, and that no purged data remains. Returns the
/// problems found. The caller passes every stream that has a tombstone as `unindexed`; this function removes the
/// indexed ones.
async fn check_erasures(
    store: &Store,
    manifest: &Manifest,
    mut unindexed: BTreeSet<StreamName>,
) -> Result<Vec<String>, BackupError> {
    let folder = |shard| ShardFolder {
        store: store.clone(),
        timeline: manifest.timeline,
        shard,
    };
    let notes = TombstoneIndex::read(store, manifest.timeline).await?;
    let damaged = notes.damaged.iter();
    let mut problems: Vec<String> = damaged
        .map(|damage| format!("{damage}; replace that object with an intact copy, or delete it"))
        .collect();
    for stream in notes.streams() {
        unindexed.remove(stream);
    }
    if let Some(stream) = unindexed.first() {
        let shard = store.locate(&folder(stream.shard_in(&manifest.layout())).name());
        problems.push(format!(
            "the backup's folder `erased` lacks {} tombstones, so restoring to an earlier point would bring those \
             erased aggregates back. To repair this for {stream}, move {shard} out of the backup while the cluster \
             is running. The shard's leader then uploads the shard again",
            unindexed.len()
        ));
    }
    for shard in 0..manifest.shards {
        problems.extend(find_unpurged(&folder(shard)).await?);
    }
    Ok(problems)
}

/// Whether the missing records arrive in the backup within one backup interval. A running cluster ships its shards
/// independently, so an event may be stored up to that long after an event that it caused in another shard.
async fn catches_up(
    store: &Store,
    found: &Verified,
    interval: Duration,
) -> Result<bool, BackupError> {
    let age = found.newest.map(|it| Timestamp::now().duration_since(it));
    let age = age.and_then(|age| Duration::try_from(age).ok());
    let wait = (interval.min(MAX_INTERVAL) + WRITE_TIME).saturating_sub(age.unwrap_or_default());
    let deadline = Instant::now() + wait;
    let mut has_arrived = false;
    for left_out in &found.left_out {
        let (shard, last) = match left_out.reason {
            Reason::NotInBackup { shard, last, .. } => (shard, last),
            Reason::EndUnknown { .. } => return Ok(false),
            _ => continue,
        };
        let folder = ShardFolder {
            store: store.clone(),
            timeline: found.timeline,
            shard,
        };
        loop {
            match folder.required_head().await {
                Ok(head) if head.position >= last => break,
                Err(error) if !error.is_damage() => return Err(error),
                _ => {}
            }
            if Instant::now() >= deadline {
                return Ok(false);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        has_arrived = true;
    }
    Ok(has_arrived)
}
