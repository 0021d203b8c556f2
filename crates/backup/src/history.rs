//! Checks whether a backup holds data from a cluster that has been used, and finds each shard's last backed-up
//! position.
//!
//! Invariant: this module deletes objects only after verifying that they hold nothing but the records that a cluster
//! writes at bootstrap, such as its membership.

use jiff::Timestamp;
use phalanx_actors::format::record::Record;
use phalanx_actors::hidden::Begins;
use phalanx_base::settings::Settings;
use phalanx_base::timeline;
use phalanx_journal::Journal;

use super::error::BackupError;
use super::manifest::Manifest;
use super::new_directory::{DirectoryError, NewDirectory};
use super::objects::{Point, ShardFolder, TIMELINE_PREFIX};
use super::standbys::SourceFolder;
use super::store::url_mark::{USED, UrlMark};
use super::store::{START_TIMEOUT, Store};

/// The highest position that a shard of an unused cluster can reach. A longer backup counts as used, and its records
/// are not read.
const MAX_UNUSED_POSITION: u64 = 1000;

/// What a new cluster finds at its `backup.url`.
#[derive(Debug)]
pub enum Survey {
    History,
    Unused(Leftovers),
}

/// The backup objects left by a cluster that was never used. Their names would collide with those that a new cluster
/// writes.
#[derive(Debug, Default)]
pub struct Leftovers(Vec<String>);

impl Leftovers {
    /// Deletes the objects in reverse order. Each step leaves a valid, shorter backup, so other bootstrapping nodes can
    /// safely inspect or delete it at the same time.
    pub async fn delete(self, store: &Store) -> Result<(), BackupError> {
        for name in self.0.iter().rev() {
            if !store.delete(name).await? {
                break;
            }
        }
        Ok(())
    }
}

/// Checks whether the store holds the backup of a cluster that has been used. If this fails, the caller must assume
/// that the store may hold one.
pub async fn survey(store: &Store) -> Result<Survey, BackupError> {
    let timelines = Manifest::list(store).await?;
    for timeline in timelines.iter().filter(|timeline| **timeline > 0) {
        if has_objects(store, *timeline).await? {
            return Ok(Survey::History);
        }
    }
    if !timelines.contains(&0) || !has_objects(store, 0).await? {
        return Ok(Survey::Unused(Leftovers::default()));
    }
    let shards = Manifest::read(store, 0).await?.shards;
    let source = SourceFolder::new(store, 0);
    if Box::pin(is_followed(&source)).await? {
        return Ok(Survey::History);
    }
    let (mut names, mut heads) = (vec![Manifest::name(0)], Vec::new());
    names.extend(source.shipped_names().await?);
    for folder in folders(store, 0, shards) {
        let head = folder.head().await?;
        let known = head.map_or(0, |head| head.position.max(head.first_copy_end));
        if known > MAX_UNUSED_POSITION {
            return Ok(Survey::History);
        }
        // The end of the contiguous segments, and the highest known position.
        let (mut position, mut known) = (0, known);
        for object in folder.list(0).await?.objects {
            // This object is a pack of merged segments. An unused cluster never writes enough to produce one.
            if object.last.is_some() {
                return Ok(Survey::History);
            }
            let segment = folder.read(object).await?;
            if !segment.records.iter().all(is_bootstrap_record) {
                return Ok(Survey::History);
            }
            let last = segment.records.last().map_or(0, Record::last_position);
            if object.first == position + 1 {
                position = last;
            }
            known = known.max(last);
            names.push(segment.name);
        }
        if position < known {
            let object = store.locate(&folder.segment_name(position + 1));
            return Err(BackupError::Missing { object });
        }
        heads.extend(head.map(|_| folder.head_name()));
    }
    names.extend(heads);
    let points = Point::list(store, 0).await?;
    names.extend(points.iter().map(|point| Point::name(0, point)));
    Ok(Survey::Unused(Leftovers(names)))
}

/// Whether a standby follows this backup or has taken over from its cluster. A new cluster must not reuse such a
/// backup. The standby would follow the wrong cluster, and a recorded takeover would make the new cluster stop
/// serving.
async fn is_followed(source: &SourceFolder) -> Result<bool, BackupError> {
    Ok(!source.standbys().await?.is_empty() || source.current_seal().await?.successor.is_some())
}

fn is_bootstrap_record(record: &Record) -> bool {
    let kind = record.stream.hidden_type();
    kind.is_some_and(|it| it.begins == Begins::AtBootstrap)
}

/// The store's other timelines that still have objects or old object versions.
pub(super) async fn other_timelines(folder: &ShardFolder) -> Result<Vec<u64>, BackupError> {
    let (store, own) = (&folder.store, folder.timeline);
    let mut others = Vec::new();
    for timeline in Manifest::list(store).await? {
        if timeline != own && has_objects(store, timeline).await? {
            others.push(timeline);
        }
    }
    let unseen =
        |name: &str| Manifest::number(name).is_some_and(|it| it != own && !others.contains(&it));
    let deleted = Box::pin(store.folders_with_versions(&folder.head_name(), unseen)).await?;
    others.extend(deleted.iter().filter_map(|name| Manifest::number(name)));
    Ok(others)
}

async fn has_objects(store: &Store, timeline: u64) -> Result<bool, BackupError> {
    let mut found = store.exists(&Manifest::name(timeline)).await?;
    if !found {
        let folder = format!("{TIMELINE_PREFIX}{timeline}");
        // Ignore hidden files, which file managers may leave in an otherwise empty folder.
        let visit = |name: &str| found |= !name.starts_with('.');
        store.list(&folder, None, visit).await?;
    }
    Ok(found)
}

fn folders(store: &Store, timeline: u64, shards: u32) -> impl Iterator<Item = ShardFolder> {
    (0..shards).map(move |shard| ShardFolder {
        store: store.clone(),
        timeline,
        shard,
    })
}

/// Returns each shard's last backed-up position, from its newest segment or its `head` object, whichever is higher.
pub async fn stored_positions(
    store: &Store,
    cluster: &str,
    shards: u32,
    timeline: u64,
) -> Result<Vec<u64>, BackupError> {
    let manifest = Manifest::read(store, timeline).await?;
    if (manifest.cluster.as_str(), manifest.shards) != (cluster, shards) {
        let object = store.locate(&Manifest::name(timeline));
        return Err(BackupError::Foreign { object });
    }
    let mut positions = Vec::new();
    for folder in folders(store, timeline, shards) {
        let head = folder.head().await?;
        let newest = folder.newest(head.map_or(0, |head| head.segment)).await?;
        let last = newest.and_then(|segment| segment.records.last().map(Record::last_position));
        positions.push(last.max(head.map(|head| head.position)).unwrap_or(0));
    }
    Ok(positions)
}

/// Refuses the directory of a node without peers if its own backup has more. The node would otherwise give the positions
/// and ETags of those events to new ones. A store that does not answer stops nothing.
pub async fn refuse_older_directory(
    store: &Store,
    settings: &Settings,
    journal: &Journal,
    timeline: u64,
) -> Result<(), BackupError> {
    if !UrlMark::open(&settings.node.data_dir, USED, store).is_set() {
        return Ok(());
    }
    let cluster = &settings.cluster;
    let stored = stored_positions(store, &cluster.name, cluster.shards, timeline);
    let Ok(Ok(stored)) = tokio::time::timeout(START_TIMEOUT, Box::pin(stored)).await else {
        return Ok(());
    };
    let is_ahead = |(shard, stored)| journal.last_position(shard).is_ok_and(|own| own < stored);
    match (0..).zip(stored).any(is_ahead) {
        true => Err(BackupError::Ahead {
            url: store.url().to_owned(),
        }),
        false => Ok(()),
    }
}

/// Finishes the data directory that an import has written, and returns its new timeline. Each import needs its own
/// timeline: two imports may share any number of identical records, so their records cannot tell them apart.
pub(super) async fn finish_import(
    mut directory: NewDirectory,
    shards: u32,
) -> Result<u64, DirectoryError> {
    let ends = (0..shards).map(|shard| directory.last_position(shard));
    let start = timeline::choose_start(ends.max().unwrap_or(0));
    let now = Timestamp::now();
    for shard in 0..shards {
        for gap in timeline::import_gap_records(directory.last_position(shard), start, now)? {
            directory.push(shard, gap).await?;
        }
    }
    directory.finish(start.into()).await?;
    Ok(start)
}
