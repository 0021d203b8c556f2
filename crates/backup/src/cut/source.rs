//! Reads one shard of a backup up to its end or its first damaged object, and collects evidence of lost records.
//!
//! Invariant: a transaction is never split. If the backup ends inside one, a restore stops before that transaction, and
//! a standby waits for the rest of it.

use std::collections::VecDeque;

use phalanx_actors::format::group::Tracker;
use phalanx_actors::format::record::Record;
use phalanx_actors::hidden::Copying;
use phalanx_actors::names::ShardId;
use phalanx_base::timeline;

use super::left_out::LeftOut;
use super::{Bounds, visible_events};
use crate::error::BackupError;
use crate::objects::{Point, ShardFolder};
use crate::reader::{ReadAhead, ShardReader};

/// How many records on each side of a missing or damaged object are used to estimate when it was written.
const TIME_SAMPLE_RECORDS: usize = 1024;

#[derive(Debug)]
pub(super) struct Source {
    shard: ShardId,
    bounds: Bounds,
    /// `None` if the shard cannot be opened.
    reader: Option<ShardReader>,
    /// The last position to restore, if the target is a named restore point.
    end: Option<u64>,
    /// The position at which the backup is assumed to end. Records after `limit` count as lost, whereas records after
    /// `end` are just outside the target.
    limit: Option<u64>,
    /// The time of each named restore point, and the position that this shard had reached at that point.
    points: Vec<(i64, u64)>,
    /// The next record, or all records of the next transaction, read ahead but not yet consumed.
    next: Vec<Record>,
    /// The first records of a partly shipped transaction.
    partial: Vec<Record>,
    /// The last position consumed.
    position: u64,
    /// The highest position of this shard that a restore point or another record refers to.
    expected: u64,
    is_finished: bool,
    damage: Option<BackupError>,
    /// Timestamps of recently consumed records.
    recent_us: VecDeque<i64>,
    /// The earliest timestamp seen on a record after `position`, initially the current time. No record read so far
    /// can really have been written later than this.
    later_us: i64,
    merged_us: i64,
    /// The count and time range of consumed client-visible events.
    pub(super) events: u64,
    pub(super) oldest_us: Option<i64>,
    pub(super) newest_us: Option<i64>,
}

impl Source {
    pub(super) async fn open(
        folder: ShardFolder,
        shards: u32,
        bounds: Bounds,
        end: Option<u64>,
        points: &[Point],
    ) -> Result<Self, BackupError> {
        let shard = folder.shard;
        let opened = ShardReader::open(folder, ReadAhead::shared_by(shards)).await;
        Self::new(shard, opened, bounds, end, points)
    }

    /// Opens a shard for reading after `position`.
    pub(super) async fn resume(
        folder: ShardFolder,
        shards: u32,
        bounds: Bounds,
        position: u64,
        limit: Option<u64>,
    ) -> Result<Self, BackupError> {
        let (shard, read_ahead) = (folder.shard, ReadAhead::shared_by(shards));
        let opened = Box::pin(ShardReader::resume(folder, read_ahead, position)).await;
        Ok(Self {
            position,
            limit,
            ..Self::new(shard, opened, bounds, None, &[])?
        })
    }

    fn new(
        shard: ShardId,
        opened: Result<ShardReader, BackupError>,
        bounds: Bounds,
        end: Option<u64>,
        points: &[Point],
    ) -> Result<Self, BackupError> {
        let (reader, damage) = match opened {
            Ok(reader) => (Some(reader), None),
            Err(error) if error.is_damage() && !bounds.is_following => (None, Some(error)),
            Err(error) => return Err(error),
        };
        let own = |point: &Point| {
            let position = point.positions.get(shard as usize)?;
            Some((point.time.as_microsecond(), *position))
        };
        let points: Vec<(i64, u64)> = points.iter().filter_map(own).collect();
        Ok(Self {
            shard,
            bounds,
            is_finished: reader.is_none(),
            reader,
            end,
            limit: None,
            expected: points.iter().map(|point| point.1).max().unwrap_or(0),
            points,
            next: Vec::new(),
            partial: Vec::new(),
            position: 0,
            damage,
            recent_us: VecDeque::new(),
            later_us: bounds.now_us,
            merged_us: i64::MIN,
            events: 0,
            oldest_us: None,
            newest_us: None,
        })
    }

    pub(super) fn position(&self) -> u64 {
        self.position
    }

    /// Looks for new objects once all listed ones are read.
    pub(super) async fn refresh(&mut self) -> Result<(), BackupError> {
        match &mut self.reader {
            Some(reader) => Box::pin(reader.refresh()).await,
            None => Ok(()),
        }
    }

    /// Whether all records that the shard's log held when the backup began have been consumed.
    pub(super) fn has_first_copy(&self) -> bool {
        let reader = self.reader.as_ref();
        reader.is_some_and(|it| it.head_damage().is_none() && it.first_copy_end() <= self.position)
    }

    pub(super) fn is_finished(&self) -> bool {
        self.is_finished
    }

    pub(super) fn segments_left(&self) -> usize {
        self.reader.as_ref().map_or(0, ShardReader::segments_left)
    }

    /// Records evidence that the shard reached `position`.
    pub(super) fn expect(&mut self, position: u64) {
        self.expected = self.expected.max(position);
    }

    /// The shard's highest known position.
    pub(super) fn highest(&self) -> u64 {
        let listed = self.reader.as_ref().map_or(0, ShardReader::highest);
        listed.max(self.expected)
    }

    pub(super) fn is_after_point(&self, position: u64) -> bool {
        self.end.is_some_and(|end| position > end)
    }

    pub(super) fn is_after_target(&self, record: &Record) -> bool {
        if record.time_us <= self.bounds.until_us || timeline::is_gap(record) {
            return false;
        }
        // Records inherited from an earlier restore are always included, whatever their timestamps.
        let start = self.bounds.start;
        let first_copy_end = self.reader.as_ref().map_or(0, ShardReader::first_copy_end);
        !(self.bounds.is_restored && record.first_position < start && first_copy_end + 1 >= start)
    }

    /// Reads ahead to the next record or transaction, and returns the time by which it is ordered against other
    /// shards. Returns `None` at the end of the shard.
    pub(super) async fn next_time_us(&mut self) -> Result<Option<i64>, BackupError> {
        self.is_finished |= self.is_after_point(self.position + 1);
        self.is_finished |= self.limit.is_some_and(|limit| self.position >= limit);
        if !self.is_finished && self.next.is_empty() {
            self.read_next().await?;
        }
        let Some(record) = self.next.first() else {
            return Ok(None);
        };
        self.merged_us = if timeline::is_gap(record) {
            // Sort gap records first. They carry the time of the restore that wrote them, but older records may follow.
            i64::MIN
        } else if self.is_after_target(record) {
            // Shards are merged in time order. Ignore this record's timestamp, which would delay the records after it.
            // Add 1, so that the merge alternates between the shards that are past the restore target.
            self.merged_us.saturating_add(1)
        } else if let Some(kind) = record.stream.hidden_type()
            && kind.copying == Copying::Own
        {
            // A standby writes its own phase and membership records among the older records that it copies.
            // Ignore their timestamps, which would delay the copied records.
            self.merged_us
        } else {
            record.time_us
        };
        Ok(Some(self.merged_us))
    }

    /// Reads the next record or transaction into `next`, or marks the shard as finished. When following a growing
    /// backup, the shard never finishes, and damage is returned as an error.
    async fn read_next(&mut self) -> Result<(), BackupError> {
        let (mut records, mut tracker) = (Vec::with_capacity(1), Tracker::default());
        for record in std::mem::take(&mut self.partial) {
            tracker.push(&record);
            records.push(record);
        }
        let is_following = self.bounds.is_following;
        while let Some(reader) = self.reader.as_mut() {
            match reader.peek(self.end.unwrap_or(0)).await {
                Ok(Some(record)) => tracker.push(record),
                Ok(None) => break,
                Err(BackupError::Incomplete { .. }) if is_following => break,
                Err(error) if error.is_damage() && !is_following => {
                    self.damage = Some(error);
                    break;
                }
                Err(error) => return Err(error),
            }
            records.extend(reader.take());
            if !tracker.is_open() {
                self.next = records;
                return Ok(());
            }
        }
        if is_following {
            self.partial = records;
            return Ok(());
        }
        self.is_finished = true;
        if let Some(last) = records.last() {
            // The records end inside a transaction, so the shard's log had at least one more position.
            self.expect(last.last_position() + 1);
            self.later_us = self.later_us.min(last.time_us);
        }
        if self.damage.is_some() {
            Box::pin(self.read_after_damage()).await?;
        }
        Ok(())
    }

    /// The records that [`Self::next_time_us`] has read.
    pub(super) fn peeked(&self) -> &[Record] {
        &self.next
    }

    /// Takes the records that [`Self::next_time_us`] has read.
    pub(super) fn take(&mut self) -> Vec<Record> {
        let records = std::mem::take(&mut self.next);
        for record in &records {
            self.pass(record);
        }
        records
    }

    fn pass(&mut self, record: &Record) {
        self.position = record.last_position();
        if self.recent_us.len() == TIME_SAMPLE_RECORDS {
            self.recent_us.pop_front();
        }
        self.recent_us.push_back(record.time_us);
        let events = visible_events(record);
        if events > 0 {
            self.events += events;
            self.oldest_us = Some(self.oldest_us.unwrap_or(i64::MAX).min(record.time_us));
            self.newest_us = self.newest_us.max(Some(record.time_us));
        }
    }

    /// Consumes records until the shard has reached `position` and its next record is dated after `time_us` (but
    /// not in the future), or until the shard ends.
    pub(super) async fn read_past(
        &mut self,
        position: u64,
        time_us: i64,
    ) -> Result<(), BackupError> {
        while self.next_time_us().await?.is_some() {
            let is_later = |it: &Record| (time_us..=self.bounds.now_us).contains(&it.time_us);
            let is_past = |it: &Record| it.time_us != time_us && is_later(it);
            if self.position >= position && self.next.first().is_some_and(is_past) {
                break;
            }
            self.take();
        }
        Ok(())
    }

    pub(super) fn damage(&self) -> Option<&BackupError> {
        self.damage.as_ref()
    }

    pub(super) fn take_damage(&mut self) -> Option<BackupError> {
        self.damage.take()
    }

    pub(super) fn is_damaged_within_target(&self) -> bool {
        self.damage.is_some() && !self.covers_target()
    }

    /// The latest time up to which the records read so far are known to be complete. Ignores implausible timestamps:
    /// those in the future, and those later than a record that follows `position`.
    pub(super) fn complete_until_us(&self) -> Option<i64> {
        if self.position + 1 < self.bounds.start {
            return None;
        }
        let by_record = self
            .recent_us
            .iter()
            .rfind(|time_us| **time_us <= self.later_us);
        let points = self.points.iter();
        let points =
            points.filter(|(time_us, end)| *end <= self.position && *time_us <= self.later_us);
        points.map(|point| point.0).chain(by_record.copied()).max()
    }

    /// The positions up to the restore target that are missing from the backup. Call this after reading the whole
    /// shard.
    pub(super) fn lost(&self) -> Option<LeftOut> {
        let last = self.end.unwrap_or_else(|| self.highest());
        if self.covers_target() {
            return None;
        }
        if last <= self.position && self.damage.is_none() {
            // A named restore point defines the shard's end, so in that case a damaged `head` object is harmless.
            let reader = self.reader.as_ref().filter(|_| self.end.is_none())?;
            let damage = reader.head_damage()?;
            return Some(LeftOut::end_unknown(self.shard, self.position, damage));
        }
        let positions = self.position + 1..=last.max(self.position + 1);
        // The lost events can be counted only if the range has a known end and contains no timeline gap.
        let is_countable = *positions.start() >= self.bounds.start && last > self.position;
        Some(LeftOut::lost(
            self.shard,
            positions,
            is_countable,
            self.damage(),
        ))
    }

    fn covers_target(&self) -> bool {
        self.complete_until_us() >= Some(self.bounds.until_us)
    }

    /// Reads past the damaged object, and lowers `later_us` if it finds earlier timestamps there. Keeps reading for as
    /// long as the damage appears to lie after the target.
    async fn read_after_damage(&mut self) -> Result<(), BackupError> {
        let mut covers_target = self.covers_target();
        let (mut count, mut is_at_hole) = (0, true);
        while (covers_target || count < TIME_SAMPLE_RECORDS)
            && let Some(reader) = self.reader.as_mut()
            && (!is_at_hole || reader.skip_hole())
        {
            let time_us = match reader.peek(0).await {
                Ok(Some(record)) => Some(record.time_us),
                Ok(None) => break,
                Err(error) if error.is_damage() => None,
                Err(error) => return Err(error),
            };
            (count, is_at_hole) = (count + 1, time_us.is_none());
            reader.take();
            if let Some(time_us) = time_us.filter(|time_us| *time_us < self.later_us) {
                self.later_us = time_us;
                covers_target = self.covers_target();
            }
        }
        Ok(())
    }
}
