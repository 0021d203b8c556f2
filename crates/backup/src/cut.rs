//! Reads all shards of a backup, and yields a *cut*: a causally consistent subset of their records.
//!
//! Shards are shipped at different moments and their clocks differ, so a backup may hold a transfer's deposit
//! without its withdrawal. A record is left out if it is after the restore target, or if a dependency is left out or
//! missing: its cause, an earlier record of its aggregate, or its module's code. The rest of its shard is still read.
//! A transaction's records (a group) are kept or left out together.
//!
//! A shard is ready to advance once each cause of its next record has been kept or left out. Causes are acyclic, so
//! one pass suffices. Among ready shards, the oldest record goes first: time-ordered views rely on log order, so a
//! restore that combines shards must merge them by time.
//!
//! A *following* cut reads a backup that is still growing. It leaves nothing out: a shard waits for a missing
//! dependency.

mod left_out;
mod source;
#[cfg(test)]
mod tests;
mod undo;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashSet};
use std::fmt::Write as _;

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use phalanx_actors::format::record::Record;
use phalanx_actors::format::{effects, erasure, modules};
use phalanx_actors::names::{Position, ShardId, StreamName};

pub use self::left_out::LeftOut;
pub(super) use self::left_out::Reason;
use phalanx_base::timeline;

use self::left_out::{Omissions, RootCause};
use self::source::Source;
use self::undo::Undo;
use super::catalog::{self, Points, Target};
use super::erasure::{Erasures, Remains};
use super::error::BackupError;
use super::manifest::Manifest;
use super::objects::{Point, ShardFolder};
use super::reader::{ReadAhead, ShardReader};
use super::store::Store;

const CONCURRENT_LISTINGS: usize = 16;
/// Progress is reported after this many transactions or single records.
const PROGRESS_RECORDS: u64 = 4096;

/// Progress of reading a backup.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    pub percent: usize,
    pub events: u64,
}

/// Yields a causally consistent subset of a backup's records. Each shard's records come in log order. Across shards,
/// dependencies come first, and the remaining order is by time.
#[derive(Debug)]
pub struct Cut {
    pub(super) manifest: Manifest,
    pub(super) points: Points,
    /// The number of backup objects that hold records (segments and packs), across all shards.
    pub(super) segments: usize,
    sources: Vec<Source>,
    omissions: Omissions,
    allows_loss: bool,
    is_following: bool,
    undo: Undo,
    /// Shards with a next record, oldest record first.
    heads: BinaryHeap<Reverse<(i64, ShardId)>>,
    /// Shards whose next record is not yet in `heads`.
    unqueued: Vec<ShardId>,
    /// The newest module revision whose code is included in the output.
    revision: u64,
    /// The position of the first omitted record that holds module code.
    first_omitted_code: Option<Position>,
    records: u64,
    events: u64,
}

/// The time and position limits that apply to all shards being read.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    /// The target time; `i64::MAX` for other kinds of target.
    until_us: i64,
    /// The time at which reading began. A record dated later than this was written with a wrong clock.
    now_us: i64,
    /// The position at which this timeline begins. Earlier records were restored or imported.
    start: u64,
    is_restored: bool,
    is_following: bool,
}

impl Bounds {
    fn new(manifest: &Manifest, until_us: i64) -> Self {
        Self {
            until_us,
            now_us: Timestamp::now().as_microsecond(),
            start: manifest.timeline,
            is_restored: manifest.started.is_some(),
            is_following: false,
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Decision {
    Keep,
    /// The record is dated after the target.
    AfterTarget,
    /// The record depends on another record that was left out.
    DependsOnOmitted(RootCause),
    /// The record is a tombstone or part of its cascade, and is dropped to undo the erasure.
    Undo,
    /// The record depends on a record in the given shard that has not been processed yet.
    Wait(ShardId),
}

impl Cut {
    /// Opens the backup for reading up to `target`. Uses the timeline `wanted`, or else the only timeline that matches
    /// the target.
    pub async fn open(
        store: &Store,
        target: &Target,
        wanted: Option<u64>,
    ) -> Result<Self, BackupError> {
        let manifest = catalog::choose(store, target, wanted).await?.manifest?;
        Self::of_timeline(store, manifest, target).await
    }

    pub(super) async fn of_timeline(
        store: &Store,
        manifest: Manifest,
        target: &Target,
    ) -> Result<Self, BackupError> {
        // Load the restore points before listing the shards' objects. The listings then include everything that those
        // points need, even if a cluster is still writing the backup.
        let points = catalog::points(store, manifest.timeline).await?;
        let (ends, until_us) = match target {
            Target::Newest => (Vec::new(), i64::MAX),
            Target::Time(time) => (Vec::new(), time.as_microsecond()),
            Target::Point(name) => {
                let point = catalog::point(store, manifest.timeline, name).await?;
                (point.positions, i64::MAX)
            }
        };
        let bounds = Bounds::new(&manifest, until_us);
        let sources = stream::iter(0..manifest.shards).map(|shard| {
            let folder = ShardFolder {
                store: store.clone(),
                timeline: manifest.timeline,
                shard,
            };
            let end = ends.get(shard as usize).copied();
            Source::open(folder, manifest.shards, bounds, end, &points.intact)
        });
        let sources: Vec<Source> = sources.buffered(CONCURRENT_LISTINGS).try_collect().await?;
        Ok(Self::new(manifest, points, sources, bounds))
    }

    /// Opens the backup to continue after `from`, which holds one position per shard. The caller already has the
    /// module code up to `revision`.
    ///
    /// If `until` is set, each shard ends at its position in `until` or at its first damaged object, and records
    /// with missing dependencies are left out. Otherwise, shards wait for the backup to grow.
    pub(super) async fn resume(
        store: &Store,
        manifest: Manifest,
        from: &[u64],
        revision: u64,
        until: Option<&[u64]>,
    ) -> Result<Self, BackupError> {
        let bounds = Bounds {
            is_following: until.is_none(),
            ..Bounds::new(&manifest, i64::MAX)
        };
        let mut opening = Vec::new();
        for shard in 0..manifest.shards {
            let folder = ShardFolder {
                store: store.clone(),
                timeline: manifest.timeline,
                shard,
            };
            let position = from.get(shard as usize).copied().unwrap_or(0);
            let limit = until.and_then(|ends| ends.get(shard as usize).copied());
            opening.push(Source::resume(
                folder,
                manifest.shards,
                bounds,
                position,
                limit,
            ));
        }
        let sources = stream::iter(opening).buffered(CONCURRENT_LISTINGS);
        let sources: Vec<Source> = sources.try_collect().await?;
        Ok(Self {
            revision,
            allows_loss: until.is_some(),
            ..Self::new(manifest, Points::default(), sources, bounds)
        })
    }

    fn new(manifest: Manifest, points: Points, sources: Vec<Source>, bounds: Bounds) -> Self {
        Self {
            segments: sources.iter().map(Source::segments_left).sum(),
            unqueued: (0..manifest.shards).collect(),
            omissions: Omissions::new(manifest.shards, bounds),
            manifest,
            points,
            sources,
            allows_loss: false,
            is_following: bounds.is_following,
            undo: Undo::default(),
            heads: BinaryHeap::new(),
            revision: 0,
            first_omitted_code: None,
            records: 0,
            events: 0,
        }
    }

    /// Looks for new objects in fully read shards, when following a growing backup.
    pub(super) async fn refresh(&mut self) -> Result<(), BackupError> {
        self.unqueued.clear();
        let mut listings = Vec::new();
        for (shard, source) in (0..).zip(&mut self.sources) {
            if source.peeked().is_empty() {
                self.unqueued.push(shard);
                listings.push(source.refresh());
            }
        }
        try_join_all(listings).await.map(drop)
    }

    pub(super) fn has_first_copy(&self) -> bool {
        self.sources.iter().all(Source::has_first_copy)
    }

    /// Tolerates loss: if an object that the restore target needs is missing or damaged, its shard ends there
    /// instead of failing the read.
    pub(super) fn allow_loss(&mut self) {
        self.allows_loss = true;
    }

    /// Undoes the erasure of these streams. A stream with a purged record stays erased. `first_pass` is another cut
    /// of the same target, which is read to its end to find the parts of their cascades that must stay.
    pub(super) async fn undo_erasures(
        &mut self,
        streams: HashSet<StreamName>,
        mut first_pass: Self,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(), BackupError> {
        first_pass.allows_loss = self.allows_loss;
        first_pass.undo = Undo::first_pass(streams);
        while first_pass.next(progress).await?.is_some() {}
        self.undo = first_pass.undo.second_pass();
        Ok(())
    }

    /// What stays of the undone erasures. Call this after reading all records. `None` if the cut is unusable, because
    /// a record that the first pass did not see depends on a dropped one.
    pub(super) fn remains(&self) -> Option<Remains> {
        self.undo.is_consistent().then(|| self.undo.remains())
    }

    /// Returns all erased aggregates, including those erased after the target or in another timeline. `next` does not
    /// filter out their records.
    pub async fn erasures(&self, store: &Store) -> Result<Erasures, BackupError> {
        let mut erasures = Erasures::read(store, self.manifest.timeline).await?;
        if !self.allows_loss {
            erasures.require_intact()?;
        }
        Ok(erasures)
    }

    /// The next transaction or single record to restore, with its shard. `None` at the end, or while waiting for the
    /// backup to grow.
    pub async fn next<P: FnMut(Progress) + ?Sized>(
        &mut self,
        progress: &mut P,
    ) -> Result<Option<(ShardId, Vec<Record>)>, BackupError> {
        loop {
            while let Some(shard) = self.unqueued.pop() {
                self.queue_next(shard).await?;
            }
            let Some((shard, mut decision)) = self.decide_oldest()? else {
                return Ok(None);
            };
            self.unqueued.push(shard);
            let Some(records) = self.sources.get_mut(shard as usize).map(Source::take) else {
                continue;
            };
            self.records += 1;
            if self.records.is_multiple_of(PROGRESS_RECORDS) {
                let left: usize = self.sources.iter().map(Source::segments_left).sum();
                let percent = 100 * self.segments.saturating_sub(left) / self.segments.max(1);
                let events = self.events;
                progress(Progress { percent, events });
            }
            if matches!(decision, Decision::Keep) && self.undo.drops(shard, &records)? {
                decision = Decision::Undo;
            }
            for record in &records {
                self.track_revision(shard, record, decision);
                match decision {
                    Decision::Keep => {
                        self.omissions.keep(shard, record);
                        self.events += visible_events(record);
                    }
                    Decision::Undo => self.omissions.undo(shard, record),
                    Decision::AfterTarget => self.omissions.skip_after_target(shard, record),
                    Decision::DependsOnOmitted(root) => {
                        self.omissions.leave_out(shard, record, root)
                    }
                    Decision::Wait(other) => {
                        self.omissions
                            .leave_out(shard, record, RootCause::Lost(other))
                    }
                }
            }
            if matches!(decision, Decision::Keep) {
                return Ok(Some((shard, records)));
            }
        }
    }

    /// Reports the events that were left out although they are, or may be, within the restore target. Call this
    /// after reading all records.
    pub fn left_out(&self) -> Vec<LeftOut> {
        let lost = self.sources.iter().filter_map(Source::lost);
        lost.chain(self.omissions.report()).collect()
    }

    /// Rereads the shard that holds `stream`, and returns the matching records, including those after the target. Stops
    /// silently at a damaged object, since `next` reports it.
    pub async fn records_in_shard_of(
        &self,
        store: &Store,
        stream: &StreamName,
        is_wanted: impl Fn(&Record) -> bool,
    ) -> Result<Vec<Record>, BackupError> {
        let folder = ShardFolder {
            store: store.clone(),
            timeline: self.manifest.timeline,
            shard: stream.shard_in(&self.manifest.layout()),
        };
        let mut reader = ShardReader::open(folder, ReadAhead::shared_by(1)).await?;
        let mut records = Vec::new();
        while let Ok(Some(_)) = reader.peek(0).await {
            records.extend(reader.take().filter(&is_wanted));
        }
        Ok(records)
    }

    /// The records of module code up to the target. The newest revision among them was active there, and reads every
    /// record that `next` yields.
    pub async fn code(&self, store: &Store) -> Result<Vec<Record>, BackupError> {
        let head = modules::head_stream();
        let records = self.records_in_shard_of(store, &head, modules::is_code);
        let home = head.shard_in(&self.manifest.layout());
        let home = self.sources.get(home as usize);
        let is_within = |record: &Record| {
            home.is_some_and(|it| {
                !it.is_after_point(record.first_position) && !it.is_after_target(record)
            })
        };
        Ok(records.await?.into_iter().take_while(is_within).collect())
    }

    /// The highest known position of any shard, including records that are not restored.
    pub(super) fn highest(&self) -> u64 {
        self.sources.iter().map(Source::highest).max().unwrap_or(0)
    }

    /// The number of client-visible events returned so far.
    pub(super) fn events(&self) -> u64 {
        self.events
    }

    /// Returns the number of events read, including omitted ones, and the time of the newest.
    pub(super) fn events_read(&self) -> (u64, Option<Timestamp>) {
        let newest_us = self.sources.iter().filter_map(|it| it.newest_us).max();
        let newest = newest_us.and_then(|time_us| Timestamp::from_microsecond(time_us).ok());
        (self.sources.iter().map(|it| it.events).sum(), newest)
    }

    /// The first missing or damaged object of each shard.
    pub(super) fn damage(&self) -> impl Iterator<Item = &BackupError> {
        self.sources.iter().filter_map(Source::damage)
    }

    /// Whether the backup may reach the restore point. `false` only if some shard is known to end before it.
    pub(super) fn reaches(&self, point: &Point) -> bool {
        let mut ends = self.sources.iter().zip(&point.positions);
        ends.all(|(source, end)| !source.is_finished() || source.position() >= *end)
    }

    /// Tells the operator how to recover from the damage that was found.
    pub(super) fn remedy(&self) -> String {
        let mut targets = Vec::new();
        let time = self.latest_time_us().map(Timestamp::from_microsecond);
        targets.extend(time.and_then(Result::ok).map(|time| format!("--to {time}")));
        targets.extend(self.latest_point().map(|it| format!("--point {}", it.name)));
        let mut text = "put an intact copy of the object back in the backup. Or, if the cluster is still running, \
                        move the shard's folder away so that the leader backs up the shard again. "
            .to_owned();
        if targets.is_empty() {
            text += "No earlier state of this timeline can be fully restored";
        } else {
            let (targets, timeline) = (targets.join(" or "), self.manifest.timeline);
            write!(
                text,
                "The latest complete state of timeline {timeline} is {targets}"
            )
            .ok();
        }
        text + "; `restore --allow-loss` restores everything that does not depend on the damaged data"
    }

    fn latest_point(&self) -> Option<&Point> {
        self.points.intact.iter().rfind(|point| self.reaches(point))
    }

    /// The latest target time that precedes all damage and restores at least one event.
    fn latest_time_us(&self) -> Option<i64> {
        let damaged = self.sources.iter().filter(|it| it.damage().is_some());
        let until_us = damaged.map(Source::complete_until_us).min()??;
        let oldest_us = self.sources.iter().filter_map(|it| it.oldest_us).min()?;
        let started_us = self.manifest.started.map(|time| time.as_microsecond());
        (oldest_us <= until_us && started_us <= Some(until_us)).then_some(until_us)
    }

    async fn queue_next(&mut self, shard: ShardId) -> Result<(), BackupError> {
        let Some(source) = self.sources.get_mut(shard as usize) else {
            return Ok(());
        };
        if let Some(time_us) = source.next_time_us().await? {
            self.heads.push(Reverse((time_us, shard)));
        } else if !self.allows_loss && source.is_damaged_within_target() {
            return Box::pin(self.fail_with_damage(shard)).await;
        }
        Ok(())
    }

    /// Returns the shard's damage as an error that suggests an earlier restore target. First reads the other shards far
    /// enough to confirm that this target is restorable.
    async fn fail_with_damage(&mut self, damaged: ShardId) -> Result<(), BackupError> {
        for shard in 0..self.sources.len() {
            let source = self.sources.iter().filter(|it| it.damage().is_some());
            let time_us = source.map(Source::complete_until_us).min().flatten();
            let end = self.latest_point().and_then(|it| it.positions.get(shard));
            let end = end.copied().unwrap_or(0);
            if let Some(source) = self.sources.get_mut(shard) {
                source.read_past(end, time_us.unwrap_or(i64::MIN)).await?;
            }
        }
        let remedy = self.remedy();
        let source = self.sources.get_mut(damaged as usize);
        match source.and_then(Source::take_damage) {
            Some(error @ BackupError::Incomplete { .. }) => Err(error),
            Some(error) => Err(error.with_remedy(remedy)),
            None => Ok(()),
        }
    }

    /// Finds the oldest record that is not waiting for its cause, and decides whether to keep it. Returns `Wait`
    /// only on a dependency cycle, which no real log contains.
    fn decide_oldest(&mut self) -> Result<Option<(ShardId, Decision)>, BackupError> {
        let mut waiting = Vec::new();
        let mut decided = None;
        while let Some(head @ Reverse((_, shard))) = self.heads.pop() {
            let decision = self.decide(shard)?;
            let is_cycle = self.heads.is_empty() && !self.is_following;
            if !matches!(decision, Decision::Wait(_)) || is_cycle {
                decided = Some((shard, decision));
                break;
            }
            waiting.push(head);
        }
        self.heads.extend(waiting);
        Ok(decided)
    }

    fn decide(&mut self, shard: ShardId) -> Result<Decision, BackupError> {
        let Some(source) = self.sources.get(shard as usize) else {
            return Ok(Decision::Keep);
        };
        let records = source.peeked();
        if records.iter().any(timeline::is_gap) {
            return Ok(Decision::Keep);
        }
        let mut causes = Vec::new();
        for record in records {
            causes.extend(effects::dependencies(record)?);
        }
        let mut decision = if records.iter().any(|it| source.is_after_target(it)) {
            Decision::AfterTarget
        } else {
            let root = self.omissions.root_of_streams(records)?;
            root.map_or(Decision::Keep, Decision::DependsOnOmitted)
        };
        let code = records
            .iter()
            .find_map(|record| self.missing_code(shard, record));
        if let (Decision::Keep, Some(code)) = (decision, code) {
            decision = self.decide_by_cause(code);
        }
        for cause in causes {
            if let Some(source) = self.sources.get_mut(cause.shard as usize) {
                source.expect(cause.number);
            }
            if matches!(decision, Decision::Keep) {
                decision = self.decide_by_cause(cause);
            }
        }
        Ok(decision)
    }

    fn track_revision(&mut self, shard: ShardId, record: &Record, decision: Decision) {
        if !modules::is_code(record) {
            return;
        }
        if matches!(decision, Decision::Keep) {
            let stored = modules::content_of(record).map_or(0, |it| it.revision);
            self.revision = self.revision.max(stored);
        } else {
            let number = record.first_position;
            self.first_omitted_code
                .get_or_insert(Position { shard, number });
        }
    }

    /// Checks whether the record needs module code that is not in the output yet. If so, returns a position that the
    /// record depends on: the first omitted code record, or else the next record of the shard that stores module code.
    fn missing_code(&self, shard: ShardId, record: &Record) -> Option<Position> {
        let needed =
            modules::revision_of(record).or_else(|| Some(modules::content_of(record)?.revision));
        needed.filter(|needed| *needed > self.revision)?;
        let home = modules::head_stream().shard(self.manifest.shards);
        let number = self.sources.get(home as usize)?.position() + 1;
        // Records in the `home` shard never wait. The module code is in the same log, ahead of every record that needs
        // it.
        (self.first_omitted_code).or((shard != home).then_some(Position {
            shard: home,
            number,
        }))
    }

    /// Decides whether to keep a record, based on whether the record at `cause`, on which it depends, was kept. A
    /// position from before a resharding counts as kept: it lies before the shard's first record, or in a shard that
    /// no longer exists.
    fn decide_by_cause(&self, cause: Position) -> Decision {
        let Some(source) = self.sources.get(cause.shard as usize) else {
            return Decision::Keep;
        };
        if cause.number <= source.position() {
            (self.omissions.root_at(cause)).map_or(Decision::Keep, Decision::DependsOnOmitted)
        } else if source.is_after_point(cause.number) {
            Decision::DependsOnOmitted(RootCause::AfterPoint)
        } else if source.is_finished() {
            Decision::DependsOnOmitted(RootCause::Lost(cause.shard))
        } else {
            Decision::Wait(cause.shard)
        }
    }
}

/// Counts a record's client-visible events, including erased ones.
pub(super) fn visible_events(record: &Record) -> u64 {
    if record.stream.is_hidden() || erasure::is_tombstone(record) {
        return 0;
    }
    u64::from(record.event_count)
}
