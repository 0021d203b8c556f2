//! Finds the timeline of a backup that a restore means.
//!
//! Invariant: it never guesses between clusters that ran side by side, as the original and a drill do.

use jiff::Timestamp;

use super::error::BackupError;
use super::objects::{Manifest, Point, ShardFolder};
use super::store::Store;

/// The state to restore.
#[derive(Debug, Clone)]
pub(crate) enum Target {
    Newest,
    Time(Timestamp),
    Point(String),
}

/// Whether a name is 1 to 100 of `A-Z a-z 0-9 . _ : -`, with a letter or digit first.
pub(crate) fn is_point_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._:-".contains(c);
    name.len() <= 100
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(is_allowed)
}

/// The manifests of all timelines, or of the `wanted` one, oldest first; never none.
pub(super) async fn timelines(
    store: &Store,
    wanted: Option<u64>,
) -> Result<Vec<Manifest>, BackupError> {
    let all = Manifest::list(store).await?;
    if all.is_empty() {
        let url = store.url().to_owned();
        return Err(BackupError::Empty { url });
    }
    let chosen = match wanted {
        Some(timeline) if all.contains(&timeline) => vec![timeline],
        Some(timeline) => {
            let known = all.iter().map(u64::to_string).collect();
            return Err(BackupError::UnknownTimeline { timeline, known });
        }
        None => all,
    };
    let mut manifests = Vec::new();
    for timeline in chosen {
        manifests.push(Manifest::read(store, timeline).await?);
    }
    manifests.sort_by_key(|manifest| manifest.started);
    Ok(manifests)
}

/// The timeline that has the point, or else the newest one that had started by the target.
pub(super) async fn choose(
    store: &Store,
    target: &Target,
    wanted: Option<u64>,
) -> Result<Manifest, BackupError> {
    let mut candidates = timelines(store, wanted).await?;
    let time = match target {
        Target::Point(name) => return with_point(store, candidates, name).await,
        Target::Time(time) => *time,
        Target::Newest => Timestamp::MAX,
    };
    candidates.retain(|manifest| manifest.started <= Some(time));
    let newest = candidates.pop().ok_or(BackupError::TooEarly { time })?;
    let mut rivals = Vec::new();
    for older in candidates {
        if last_write(store, &older).await? > newest.started {
            rivals.push(older);
        }
    }
    if rivals.is_empty() {
        return Ok(newest);
    }
    rivals.push(newest);
    Err(ambiguous(&rivals))
}

async fn with_point(
    store: &Store,
    candidates: Vec<Manifest>,
    name: &str,
) -> Result<Manifest, BackupError> {
    let (mut found, mut known) = (Vec::new(), Vec::new());
    for manifest in candidates {
        let names = Point::list(store, manifest.timeline).await?;
        if names.iter().any(|other| other == name) {
            found.push(manifest);
        }
        known.extend(names);
    }
    if found.len() > 1 {
        return Err(ambiguous(&found));
    }
    let name = name.to_owned();
    found.pop().ok_or(BackupError::UnknownPoint { name, known })
}

/// The time of the newest record at the heads of a timeline.
async fn last_write(store: &Store, manifest: &Manifest) -> Result<Option<Timestamp>, BackupError> {
    let mut newest = None;
    for shard in 0..manifest.shards {
        let folder = ShardFolder {
            store: store.clone(),
            timeline: manifest.timeline,
            shard,
        };
        if let Some(head) = folder.head().await?.filter(|head| head.segment > 0) {
            let records = folder.segment(head.segment).await?.records;
            newest = newest.max(records.iter().map(|record| record.time_us).max());
        }
    }
    Ok(newest.and_then(|time_us| Timestamp::from_microsecond(time_us).ok()))
}

fn ambiguous(manifests: &[Manifest]) -> BackupError {
    let describe = |manifest: &Manifest| match manifest.started {
        Some(time) => format!("{} (restored at {time:.0})", manifest.timeline),
        None => format!("{} (the original)", manifest.timeline),
    };
    let timelines = manifests.iter().map(describe).collect();
    BackupError::Ambiguous { timelines }
}
