//! Reads a whole backup and checks it as a restore would.

use jiff::Timestamp;
use serde::Serialize;

use super::catalog;
use super::cut::{Progress, visible_events};
use super::error::BackupError;
use super::objects::{self, Manifest, Point, ShardFolder};
use super::reader::ShardReader;
use super::store::Store;

const READ_AHEAD_SEGMENTS: usize = 8;
/// Records between two reports of progress.
const PROGRESS_RECORDS: u64 = 4096;

/// What one timeline holds.
#[derive(Debug, Serialize)]
pub(crate) struct Verified {
    pub(crate) timeline: u64,
    pub(crate) cluster: String,
    pub(crate) shards: u32,
    pub(crate) segments: usize,
    pub(crate) events: u64,
    /// The time of the newest event.
    pub(crate) newest: Option<Timestamp>,
    pub(crate) points: Vec<Point>,
    /// Damaged points, and the first problem of each shard.
    pub(crate) problems: Vec<String>,
}

/// Checks every timeline, or the `wanted` one.
pub(crate) async fn verify(
    store: &Store,
    wanted: Option<u64>,
    progress: &mut dyn FnMut(Progress),
) -> Result<Vec<Verified>, BackupError> {
    let mut all = Vec::new();
    for manifest in catalog::timelines(store, wanted).await? {
        all.push(verify_timeline(store, manifest, progress).await?);
    }
    Ok(all)
}

async fn verify_timeline(
    store: &Store,
    manifest: Manifest,
    progress: &mut dyn FnMut(Progress),
) -> Result<Verified, BackupError> {
    let timeline = manifest.timeline;
    let mut found = Verified {
        timeline,
        cluster: manifest.cluster,
        shards: manifest.shards,
        segments: 0,
        events: 0,
        newest: None,
        points: Vec::new(),
        problems: Vec::new(),
    };
    for name in Point::list(store, timeline).await? {
        match objects::read::<Point>(store, &Point::name(timeline, &name)).await {
            Ok(point) => found.points.extend(point),
            Err(error) => found.problems.push(error.to_string()),
        }
    }
    found.points.sort_by_key(|point| point.time);
    let mut readers = Vec::new();
    for shard in 0..manifest.shards {
        let folder = ShardFolder {
            store: store.clone(),
            timeline,
            shard,
        };
        match ShardReader::open(folder, READ_AHEAD_SEGMENTS).await {
            Ok(reader) => readers.push((shard as usize, reader)),
            Err(error) => found.problems.push(error.to_string()),
        }
    }
    found.segments = readers.iter().map(|(_, r)| r.segments_left()).sum();
    let mut left = found.segments;
    for (shard, reader) in readers {
        left -= reader.segments_left();
        if let Err(error) = found.read(shard, reader, left, progress).await {
            found.problems.push(error.to_string());
        }
    }
    Ok(found)
}

impl Verified {
    /// Reads one shard, which must reach every point. `later` segments of other shards follow.
    async fn read(
        &mut self,
        shard: usize,
        mut reader: ShardReader,
        later: usize,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(), BackupError> {
        let ends = self.points.iter().filter_map(|p| p.positions.get(shard));
        let required = ends.max().copied().unwrap_or(0);
        let mut records = 0_u64;
        while let Some(record) = reader.peek(required).await? {
            let events = visible_events(record);
            if events > 0 {
                self.events += events;
                let time = Timestamp::from_microsecond(record.time_us).ok();
                self.newest = self.newest.max(time);
            }
            reader.take();
            records += 1;
            if records.is_multiple_of(PROGRESS_RECORDS) {
                let left = later + reader.segments_left();
                progress(Progress::new(self.segments, left, self.events));
            }
        }
        Ok(())
    }
}
