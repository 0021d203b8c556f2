//! Reads all shards of a backup up to a consistent cut.
//!
//! Shards are copied at different moments and their clocks differ, so their prefixes at some time may
//! hold a deposit without its withdrawal. Here a shard advances only while everything that its next
//! record depends on has been read. Dependencies follow causality and have no cycles, so when no shard
//! can advance, the result is the longest consistent cut within the target, found in one pass.
//!
//! Of the shards that can advance, the one with the oldest record does. Views in time order trust the order
//! within a log, so a restore that puts several shards into one must write them merged.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use phalanx_actors::format::effects;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{Position, ShardId, StreamName};

use super::catalog::{self, Target};
use super::error::BackupError;
use super::objects::{self, Manifest, Point, ShardFolder};
use super::reader::ShardReader;
use super::store::Store;
use crate::timeline::GAP_TYPE;

/// Segments that are fetched ahead, in all shards together; at least one in each.
const READ_AHEAD_SEGMENTS: u32 = 16;
/// Records between two reports of progress.
const PROGRESS_RECORDS: u64 = 4096;

/// How far a long read is.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    pub(crate) percent: usize,
    pub(crate) events: u64,
}

impl Progress {
    pub(super) fn new(segments: usize, segments_left: usize, events: u64) -> Self {
        let percent = 100 * (segments - segments_left) / segments.max(1);
        Self { percent, events }
    }
}

/// The records within a cut: each shard's in order, each after those that it depends on, and otherwise by time.
#[derive(Debug)]
pub(crate) struct Cut {
    pub(super) manifest: Manifest,
    readers: Vec<ShardReader>,
    /// The last position of each shard, if the target is given as positions.
    ends: Option<Vec<u64>>,
    until_us: i64,
    /// The shards whose next record is within the target, by its time.
    heads: BinaryHeap<Reverse<(i64, usize)>>,
    /// The shards whose next record has yet to be looked at.
    unseen: Vec<usize>,
    segments: usize,
    records: u64,
    events: u64,
}

impl Cut {
    /// Finds the target in the `wanted` timeline, or in the only one that fits.
    pub(crate) async fn open(
        store: &Store,
        target: &Target,
        wanted: Option<u64>,
    ) -> Result<Self, BackupError> {
        let manifest = catalog::choose(store, target, wanted).await?;
        let (ends, until_us) = match target {
            Target::Newest => (None, i64::MAX),
            Target::Time(time) => (None, time.as_microsecond()),
            Target::Point(name) => {
                let name = Point::name(manifest.timeline, name);
                let object = store.locate(&name);
                let point: Option<Point> = objects::read(store, &name).await?;
                let point = point.ok_or(BackupError::Missing { object })?;
                (Some(point.positions), i64::MAX)
            }
        };
        let read_ahead = (READ_AHEAD_SEGMENTS / manifest.shards.max(1)).max(1);
        let mut readers = Vec::new();
        for shard in 0..manifest.shards {
            let folder = ShardFolder {
                store: store.clone(),
                timeline: manifest.timeline,
                shard,
            };
            readers.push(ShardReader::open(folder, read_ahead as usize).await?);
        }
        Ok(Self {
            segments: readers.iter().map(ShardReader::segments_left).sum(),
            unseen: (0..readers.len()).collect(),
            manifest,
            readers,
            ends,
            until_us,
            heads: BinaryHeap::new(),
            records: 0,
            events: 0,
        })
    }

    /// The next record with its shard; `None` when the cut is complete.
    pub(crate) async fn next(
        &mut self,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Option<(ShardId, Record)>, BackupError> {
        while let Some(shard) = self.unseen.pop() {
            let time_us = self.next_time_us(shard).await?;
            (self.heads).extend(time_us.map(|time_us| Reverse((time_us, shard))));
        }
        let mut waiting = Vec::new();
        while let Some(head @ Reverse((_, shard))) = self.heads.pop() {
            let Some(record) = self.take(shard)? else {
                waiting.push(head);
                continue;
            };
            self.heads.extend(waiting);
            self.unseen.push(shard);
            self.records += 1;
            self.events += visible_events(&record);
            if self.records.is_multiple_of(PROGRESS_RECORDS) {
                let left = self.readers.iter().map(ShardReader::segments_left).sum();
                progress(Progress::new(self.segments, left, self.events));
            }
            let shard = ShardId::try_from(shard).unwrap_or(ShardId::MAX);
            return Ok(Some((shard, record)));
        }
        Ok(None)
    }

    /// The newest record of a stream in the whole timeline, also behind the cut. It reads the stream's shard
    /// once more, up to the first damage, which the cut reports if it gets there.
    pub(crate) async fn newest_record(
        &self,
        store: &Store,
        stream: &StreamName,
    ) -> Result<Option<Record>, BackupError> {
        let folder = ShardFolder {
            store: store.clone(),
            timeline: self.manifest.timeline,
            shard: stream.shard(self.manifest.shards),
        };
        let mut reader = ShardReader::open(folder, READ_AHEAD_SEGMENTS as usize).await?;
        let mut newest = None;
        while let Ok(Some(_)) = reader.peek(0).await {
            newest = reader.take().filter(|it| it.stream == *stream).or(newest);
        }
        Ok(newest)
    }

    /// The last position that was read of each shard.
    pub(super) fn positions(&self) -> Vec<u64> {
        self.readers.iter().map(ShardReader::position).collect()
    }

    /// The highest position that any shard is known to have had, within the cut or beyond.
    pub(super) fn highest(&self) -> u64 {
        self.readers
            .iter()
            .map(ShardReader::highest)
            .max()
            .unwrap_or(0)
    }

    /// The events that were read, without the node's own bookkeeping.
    pub(super) fn events(&self) -> u64 {
        self.events
    }

    /// The time by which a shard's next record is merged; `None` if there is none within the target.
    async fn next_time_us(&mut self, shard: usize) -> Result<Option<i64>, BackupError> {
        let end = self.ends.as_ref().and_then(|ends| ends.get(shard));
        let end = end.copied();
        let Some(reader) = self.readers.get_mut(shard) else {
            return Ok(None);
        };
        if end.is_some_and(|end| reader.position() >= end) {
            return Ok(None);
        }
        // What a timeline has inherited is never cut, whatever its times say.
        let start = self.manifest.timeline;
        let is_inherited = reader.position() + 1 < start && reader.first_copy_end() + 1 >= start;
        let Some(record) = reader.peek(end.unwrap_or(0)).await? else {
            return Ok(None);
        };
        if record.time_us > self.until_us && !is_inherited {
            return Ok(None);
        }
        // A gap has the time of its restore, and may stand before older records.
        let is_gap = record.stream.aggregate_type() == GAP_TYPE;
        Ok(Some(if is_gap { i64::MIN } else { record.time_us }))
    }

    /// Takes a shard's next record, if all that it depends on has been read.
    fn take(&mut self, shard: usize) -> Result<Option<Record>, BackupError> {
        let Some(record) = self.readers.get(shard).and_then(ShardReader::peeked) else {
            return Ok(None);
        };
        let dependencies = effects::dependencies(record)?;
        if !dependencies.iter().all(|position| self.has_read(*position)) {
            return Ok(None);
        }
        Ok(self.readers.get_mut(shard).and_then(ShardReader::take))
    }

    /// Positions from before a change of the shard count lie in a leading gap, or in no shard at all.
    fn has_read(&self, position: Position) -> bool {
        let reader = self.readers.get(position.shard as usize);
        reader.is_none_or(|reader| reader.position() >= position.number)
    }
}

/// The events of a record that clients can see.
pub(super) fn visible_events(record: &Record) -> u64 {
    if record.stream.as_str().starts_with('_') {
        return 0;
    }
    u64::from(record.event_count)
}
