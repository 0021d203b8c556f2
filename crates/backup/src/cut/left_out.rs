//! Tracks the records that a restore leaves out, so that their dependents are omitted too, and all are reported.

use std::collections::{BTreeMap, HashMap};
use std::fmt::{self, Write as _};
use std::ops::RangeInclusive;

use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::effects;
use phalanx_actors::format::group;
use phalanx_actors::format::record::Record;
use phalanx_actors::hidden::BOOKKEEPING_TYPE;
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_base::timeline;
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_128;

use super::{Bounds, visible_events};
use crate::error::BackupError;

/// How far out of order a log's timestamps can be even with correct clocks, because records are timestamped
/// before they are queued for the log.
const MAX_TIMESTAMP_SKEW_US: i64 = 5_000_000;
/// The most aggregates that the report names as examples for each `Reason`.
const MAX_EXAMPLES: usize = 5;

/// Why events within the restore target are left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(tag = "reason", rename_all = "kebab-case")]
pub(crate) enum Reason {
    /// The backup lacks the shard's positions `first` to `last`, although the shard's log reached `last`.
    NotInBackup {
        shard: ShardId,
        first: u64,
        last: u64,
    },
    /// The shard's `head` object is unreadable, so records after `last` may be lost.
    EndUnknown { shard: ShardId, last: u64 },
    /// The events depend on a record beyond the end of this shard's backup.
    CauseNotInBackup { shard: ShardId },
    /// The events were logged before the target time, but a clock that ran ahead gave them later timestamps.
    DatedAhead,
    /// The events depend on a record dated after the target.
    CauseAfterTarget,
    /// The events belong to the cascade of an undone erasure.
    CauseUndone,
}

/// Events left out of a restore for one reason.
#[derive(Debug, Serialize)]
pub struct LeftOut {
    #[serde(flatten)]
    pub(crate) reason: Reason,
    /// The number of events left out, or `None` if they cannot be counted.
    events: Option<u64>,
    /// The first few affected aggregates.
    aggregates: Vec<String>,
    detail: String,
}

impl LeftOut {
    /// Reports that the records at `positions`, at the end of a shard's log, cannot be read from the backup.
    pub(super) fn lost(
        shard: ShardId,
        positions: RangeInclusive<u64>,
        is_countable: bool,
        damage: Option<&BackupError>,
    ) -> Self {
        let (first, last) = positions.into_inner();
        let events = is_countable.then_some(last - first + 1);
        let mut detail = format!("shard {shard} from position {first} on");
        if let Some(events) = events {
            write!(
                detail,
                ", at least up to position {last} ({})",
                count(events)
            )
            .ok();
        }
        match damage {
            Some(damage) => write!(detail, ": {damage}"),
            None => write!(
                detail,
                ": these positions are missing from the end of the shard's backup, although a named restore point or \
                 another record refers to them"
            ),
        }
        .ok();
        Self {
            reason: Reason::NotInBackup { shard, first, last },
            events,
            aggregates: Vec::new(),
            detail,
        }
    }

    /// Reports that records may be lost after a shard's last object.
    pub(super) fn end_unknown(shard: ShardId, last: u64, damage: &BackupError) -> Self {
        Self {
            reason: Reason::EndUnknown { shard, last },
            events: None,
            aggregates: Vec::new(),
            detail: format!(
                "the newest events of shard {shard} may be missing: its backup is intact up to position {last}, but \
                 {damage}. Without the shard's `head` object, there is no way to tell whether later segments were \
                 lost"
            ),
        }
    }
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)?;
        if self.aggregates.is_empty() {
            return Ok(());
        }
        write!(
            f,
            "; affected aggregates include {}",
            self.aggregates.join(", ")
        )
    }
}

fn count(events: u64) -> String {
    match events {
        1 => "1 event".to_owned(),
        _ => format!("{events} events"),
    }
}

/// The root cause of leaving a record out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RootCause {
    AfterTime,
    AfterPoint,
    /// A dependency lies beyond the end of this shard's backup.
    Lost(ShardId),
}

/// The records left out so far.
#[derive(Debug)]
pub(super) struct Omissions {
    bounds: Bounds,
    /// Aggregates with an omitted record, by name hash.
    streams: HashMap<[u8; 16], RootCause>,
    shards: Vec<ShardOmissions>,
    tallies: BTreeMap<Reason, Tally>,
}

#[derive(Debug, Default)]
struct ShardOmissions {
    /// The ranges of positions that were left out, in ascending order, each with its root cause.
    positions: Vec<(RangeInclusive<u64>, RootCause)>,
    /// The events dated more than `MAX_TIMESTAMP_SKEW_US` after the target time. If a record dated at or before
    /// the target follows them in the log, their timestamps were wrong, and they are reported as `DatedAhead`.
    later: Tally,
    /// Whether the log has passed the target time. It is set by a record dated after the target, unless that date is
    /// in the future. A record dated at or before the target clears it.
    is_past_target: bool,
}

#[derive(Debug, Default)]
struct Tally {
    events: u64,
    aggregates: Vec<StreamName>,
}

impl Tally {
    fn add(&mut self, record: &Record) {
        let events = visible_events(record);
        if events > 0 {
            self.events += events;
            self.name(&record.stream);
        }
    }

    fn name(&mut self, stream: &StreamName) {
        if self.aggregates.len() < MAX_EXAMPLES && !self.aggregates.contains(stream) {
            self.aggregates.push(stream.clone());
        }
    }
}

impl Omissions {
    pub(super) fn new(shards: u32, bounds: Bounds) -> Self {
        Self {
            bounds,
            streams: HashMap::new(),
            shards: (0..shards).map(|_| ShardOmissions::default()).collect(),
            tallies: BTreeMap::new(),
        }
    }

    /// Why the record at a position was left out, if it was.
    pub(super) fn root_at(&self, position: Position) -> Option<RootCause> {
        let ranges = &self.shards.get(position.shard as usize)?.positions;
        let index = ranges.partition_point(|(range, _)| *range.end() < position.number);
        let (range, root) = ranges.get(index)?;
        range.contains(&position.number).then_some(*root)
    }

    /// If an aggregate that `records` depend on had an earlier record left out, returns why it was left out.
    pub(super) fn root_of_streams(
        &self,
        records: &[Record],
    ) -> Result<Option<RootCause>, CodecError> {
        if self.streams.is_empty() {
            return Ok(None);
        }
        let root_of = |stream: &StreamName| self.streams.get(&key(stream)).copied();
        for record in records {
            if let Some(root) = concerned_streams(record)?.iter().find_map(root_of) {
                return Ok(Some(root));
            }
        }
        Ok(None)
    }

    pub(super) fn keep(&mut self, shard: ShardId, record: &Record) {
        self.note_within_target(shard, record);
    }

    /// Tracks a record left out because of a dependency.
    pub(super) fn leave_out(&mut self, shard: ShardId, record: &Record, root: RootCause) {
        self.note_within_target(shard, record);
        self.mark(shard, record, root);
        let reason = match root {
            RootCause::AfterTime => Reason::CauseAfterTarget,
            RootCause::Lost(shard) => Reason::CauseNotInBackup { shard },
            // Not reported as a loss: a record that depends on one after the named restore point is itself
            // after that point.
            RootCause::AfterPoint => return,
        };
        self.tallies.entry(reason).or_default().add(record);
    }

    /// Counts a record that is dropped to undo an erasure. No other record is left out because of it.
    pub(super) fn undo(&mut self, shard: ShardId, record: &Record) {
        self.note_within_target(shard, record);
        let tally = self.tallies.entry(Reason::CauseUndone).or_default();
        tally.add(record);
    }

    /// Tracks a record dated after the target.
    pub(super) fn skip_after_target(&mut self, shard: ShardId, record: &Record) {
        self.mark(shard, record, RootCause::AfterTime);
        let Some(omissions) = self.shards.get_mut(shard as usize) else {
            return;
        };
        let is_well_after =
            |time_us: i64| record.time_us > time_us.saturating_add(MAX_TIMESTAMP_SKEW_US);
        omissions.is_past_target |= !is_well_after(self.bounds.now_us);
        if !omissions.is_past_target {
            self.tallies
                .entry(Reason::DatedAhead)
                .or_default()
                .add(record);
        } else if is_well_after(self.bounds.until_us) {
            omissions.later.add(record);
        }
    }

    pub(super) fn report(&self) -> impl Iterator<Item = LeftOut> {
        let tallies = self.tallies.iter().filter(|(_, tally)| tally.events > 0);
        tallies.map(|(reason, tally)| {
            let why = match reason {
                Reason::NotInBackup { shard, .. }
                | Reason::EndUnknown { shard, .. }
                | Reason::CauseNotInBackup { shard } => {
                    format!("with a dependency on records missing from the backup of shard {shard}")
                }
                Reason::DatedAhead => {
                    "written before the target time, but dated after it by a clock that was ahead"
                        .to_owned()
                }
                Reason::CauseAfterTarget => {
                    "with a dependency on an event that is dated after the target time".to_owned()
                }
                Reason::CauseUndone => "that the undone erasures had caused".to_owned(),
            };
            LeftOut {
                reason: *reason,
                events: Some(tally.events),
                aggregates: tally.aggregates.iter().map(ToString::to_string).collect(),
                detail: format!("{} {why}", count(tally.events)),
            }
        })
    }

    fn note_within_target(&mut self, shard: ShardId, record: &Record) {
        // Imported records are in the order of the import file, so their timestamps do not show whether the
        // log has passed the target.
        if record.first_position < self.bounds.start || timeline::is_gap(record) {
            return;
        }
        let Some(omissions) = self.shards.get_mut(shard as usize) else {
            return;
        };
        omissions.is_past_target = false;
        if omissions.later.events > 0 {
            let later = std::mem::take(&mut omissions.later);
            let tally = self.tallies.entry(Reason::DatedAhead).or_default();
            tally.events += later.events;
            later
                .aggregates
                .iter()
                .for_each(|stream| tally.name(stream));
        }
    }

    fn mark(&mut self, shard: ShardId, record: &Record, root: RootCause) {
        // A bookkeeping record changes no aggregate, so later bookkeeping records do not depend on it.
        if record.stream.aggregate_type() != BOOKKEEPING_TYPE {
            self.streams.entry(key(&record.stream)).or_insert(root);
        }
        let Some(omissions) = self.shards.get_mut(shard as usize) else {
            return;
        };
        let (first, last) = (record.first_position, record.last_position());
        match omissions.positions.last_mut() {
            Some((range, same)) if *same == root && *range.end() + 1 == first => {
                *range = *range.start()..=last;
            }
            _ => omissions.positions.push((first..=last, root)),
        }
    }
}

/// The aggregates whose earlier records `record` depends on. An ordinary record depends on its own aggregate. A
/// bookkeeping record depends on all participants of its transaction (including read-only ones), or else on its
/// receipt's target and on the sources of the effects that it updates.
fn concerned_streams(record: &Record) -> Result<Vec<StreamName>, CodecError> {
    if record.stream.aggregate_type() != BOOKKEEPING_TYPE {
        return Ok(vec![record.stream.clone()]);
    }
    if group::members(record) > 0 {
        return group::participants(record);
    }
    let section = effects::section(record)?;
    let effects = section.updates.iter().filter_map(effects::Update::effect);
    let sources = effects.map(|id| id.source.clone());
    let target = section.receipt.map(|receipt| receipt.target);
    Ok(sources.chain(target).collect())
}

fn key(stream: &StreamName) -> [u8; 16] {
    xxh3_128(stream.as_str().as_bytes()).to_le_bytes()
}
