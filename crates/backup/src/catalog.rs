//! Selects the timeline to restore, and lists its named restore points.
//!
//! Invariant: if several timelines match, the operator must choose. The backup does not show which of them is a test
//! restore and which replaced the original cluster.

use futures_util::{StreamExt as _, stream};
use jiff::Timestamp;
use phalanx_actors::layout::Layout;
pub use phalanx_base::settings::values::backup_url::is_point_name;

use super::error::BackupError;
use super::manifest::Manifest;
use super::objects::{self, Point, ShardFolder, TIMELINE_PREFIX};
use super::store::Store;

/// How many restore points, or how many shards' newest segments, are fetched at once.
const CONCURRENT_READS: usize = 16;

/// The state to restore.
#[derive(Debug, Clone)]
pub enum Target {
    Newest,
    Time(Timestamp),
    Point(String),
}

/// A timeline found in the backup store.
#[derive(Debug)]
pub(super) struct Listed {
    pub(super) timeline: u64,
    /// An error if the manifest is missing, damaged or from a newer release.
    pub(super) manifest: Result<Manifest, BackupError>,
}

impl Listed {
    /// Returns the manifest. If it is lost, builds a substitute from `layout`, provided that the timeline's shard
    /// folders match that layout's shard count.
    pub(super) async fn manifest_or_assumed(
        self,
        store: &Store,
        layout: &Layout,
    ) -> Result<Manifest, BackupError> {
        let (timeline, shards) = (self.timeline, layout.shards());
        let has_folder = async |shard| {
            let folder = ShardFolder {
                store: store.clone(),
                timeline,
                shard,
            };
            let has_head = store.exists(&folder.head_name()).await?;
            Ok::<_, BackupError>(has_head || !folder.list(0).await?.objects.is_empty())
        };
        let is_lost = matches!(self.manifest, Err(BackupError::Unrestorable { .. }));
        if !is_lost || !has_folder(shards.saturating_sub(1)).await? || has_folder(shards).await? {
            return self.manifest;
        }
        Ok(Manifest::new("", layout, timeline))
    }
}

#[derive(Debug, Default)]
pub(super) struct Points {
    /// Oldest first.
    pub(super) intact: Vec<Point>,
    pub(super) damaged: Vec<BackupError>,
}

/// Lists all timelines, oldest first, or only the `wanted` one. Fails rather than return an empty list.
pub(super) async fn timelines(
    store: &Store,
    wanted: Option<u64>,
) -> Result<Vec<Listed>, BackupError> {
    let mut all = Vec::new();
    for timeline in Manifest::list(store).await? {
        let manifest = match Manifest::read(store, timeline).await {
            Err(BackupError::Missing { .. }) if size(store, timeline).await? == 0 => continue,
            Err(error) if error.is_damage() => Err(error.with_remedy(
                "replace the manifest with an intact copy, or use `restore --allow-loss` with cluster.shards set to \
                 the backup's shard count; a running cluster recreates a missing manifest"
                    .to_owned(),
            )),
            Err(error @ BackupError::Newer { .. }) => Err(error),
            read => Ok(read?),
        };
        all.push(Listed { timeline, manifest });
    }
    if all.is_empty() {
        let url = store.url().to_owned();
        return Err(BackupError::Empty { url });
    }
    if let Some(timeline) = wanted {
        let known = all.iter().map(|it| it.timeline.to_string()).collect();
        all.retain(|listed| listed.timeline == timeline);
        if all.is_empty() {
            return Err(BackupError::UnknownTimeline { timeline, known });
        }
    }
    all.sort_by_key(|listed| {
        let manifest = listed.manifest.as_ref().ok()?;
        manifest.started.or(manifest.imported)
    });
    Ok(all)
}

/// Picks the timeline that has the target point, or had started by the target time. Fails if several do.
pub(super) async fn choose(
    store: &Store,
    target: &Target,
    wanted: Option<u64>,
) -> Result<Listed, BackupError> {
    let mut fitting = timelines(store, wanted).await?;
    match target {
        Target::Newest => {}
        Target::Point(name) => fitting = with_point(store, fitting, name).await?,
        Target::Time(time) => {
            let is_later = |manifest: &Manifest| manifest.started > Some(*time);
            fitting.retain(|listed| !listed.manifest.as_ref().is_ok_and(is_later));
            if fitting.is_empty() {
                return Err(BackupError::TooEarly { time: *time });
            }
        }
    }
    match <[Listed; 1]>::try_from(fitting) {
        Ok([only]) => Ok(only),
        Err(several) => {
            let mut timelines = Vec::new();
            for listed in &several {
                timelines.push(describe(store, listed).await?);
            }
            Err(BackupError::Ambiguous { timelines })
        }
    }
}

pub(super) async fn point(store: &Store, timeline: u64, name: &str) -> Result<Point, BackupError> {
    let name = Point::name(timeline, name);
    let object = store.locate(&name);
    let point = objects::read(store, &name).await?;
    point.ok_or(BackupError::Missing { object })
}

pub(super) async fn points(store: &Store, timeline: u64) -> Result<Points, BackupError> {
    let names = Point::list(store, timeline).await?;
    let reads = stream::iter(&names).map(|name| point(store, timeline, name));
    let mut reads = reads.buffered(CONCURRENT_READS);
    let mut points = Points::default();
    while let Some(read) = reads.next().await {
        match read {
            Ok(point) => points.intact.push(point),
            // The named point was deleted after it was listed.
            Err(BackupError::Missing { .. }) => {}
            Err(error) if error.is_damage() => points.damaged.push(error),
            Err(error) => return Err(error),
        }
    }
    points.intact.sort_by_key(|point| point.time);
    Ok(points)
}

async fn with_point(
    store: &Store,
    candidates: Vec<Listed>,
    name: &str,
) -> Result<Vec<Listed>, BackupError> {
    let (mut found, mut known) = (Vec::new(), Vec::new());
    for listed in candidates {
        let names = Point::list(store, listed.timeline).await?;
        if names.iter().any(|other| other == name) {
            found.push(listed);
        }
        known.extend(names);
    }
    if found.is_empty() {
        let name = name.to_owned();
        return Err(BackupError::UnknownPoint { name, known });
    }
    Ok(found)
}

/// Describes a timeline, to help an operator choose.
async fn describe(store: &Store, listed: &Listed) -> Result<String, BackupError> {
    let (timeline, bytes) = (listed.timeline, size(store, listed.timeline).await?);
    let manifest = match &listed.manifest {
        Ok(manifest) => manifest,
        Err(error) => return Ok(format!("--timeline {timeline}: {bytes} bytes, but {error}")),
    };
    let written = match last_write(store, manifest).await? {
        Some(time) => format!("last written at {time:.0}"),
        None => "no readable records".to_owned(),
    };
    let origin = manifest.origin();
    Ok(format!(
        "--timeline {timeline}: {origin}, {written}, {bytes} bytes"
    ))
}

/// The total size of a timeline's segments, packs and `head` objects. Unrelated files in the folder are not counted.
async fn size(store: &Store, timeline: u64) -> Result<u64, BackupError> {
    let mut total = 0;
    let visit = |name: &str, bytes: u64| {
        if name == "head" || name.starts_with(|c: char| c.is_ascii_digit()) {
            total += bytes;
        }
    };
    let folder = format!("{TIMELINE_PREFIX}{timeline}");
    store.list_sized(&folder, None, visit).await?;
    Ok(total)
}

/// The latest record time in the shards' newest objects, skipping damaged ones.
async fn last_write(store: &Store, manifest: &Manifest) -> Result<Option<Timestamp>, BackupError> {
    let ends = stream::iter(0..manifest.shards).map(|shard| async move {
        let folder = ShardFolder {
            store: store.clone(),
            timeline: manifest.timeline,
            shard,
        };
        let hint = folder.head().await?.map_or(0, |head| head.segment);
        let records = folder.newest(hint).await?.map(|newest| newest.records);
        Ok::<_, BackupError>(records.iter().flatten().map(|it| it.time_us).max())
    });
    let mut ends = ends.buffer_unordered(CONCURRENT_READS);
    let mut newest = None;
    while let Some(end) = ends.next().await {
        match end {
            Err(error) if error.is_damage() => {}
            end => newest = newest.max(end?),
        }
    }
    Ok(newest.and_then(|time_us| Timestamp::from_microsecond(time_us).ok()))
}
