//! A timeline is a branch of a cluster's history, created by a restore, a recovery or an import.
//!
//! A timeline is named by its *start*, the position from which every shard numbers its new events.
//! The start lies billions of positions beyond the end of the old log, and hidden *gap* records
//! occupy the positions between. So if a restore loses an event, its position falls into a gap and is
//! never reused for another event. A cluster that began empty is on timeline 0 and has no gaps.
//!
//! Invariant: every record below a timeline's start was written before any node ran on that timeline.

mod role;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fmt, io};

use jiff::Timestamp;
use parking_lot::Mutex;
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::record::{Draft, FLAG_GENERATED_KEY, Record, RecordHead};
use phalanx_actors::hidden::GAP_TYPE;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Feed, FeedCursor, JournalError};

use self::role::SharedRole;
#[doc(hidden)]
pub use self::role::{ClusterRole, Mode, STANDBY_GAP};
use crate::cluster_facts::KnownFacts;
use crate::util::files::{open_and_restore, replace_with_backup};

/// Gap records fill log positions that hold no events. Their stream id starts with this prefix if they replace records
/// that a restore omitted.
const LEFT_OUT_PREFIX: &str = "left-out-";
const FILE: &str = "timeline";
/// The stream id of a gap record starts with this prefix if the gap follows imported events.
const IMPORT_PREFIX: &str = "import-";
/// The stream id of a gap record starts with this prefix if a restore has brought erased aggregates back. The prefix is
/// followed by the time of the newest erasure that was undone.
const UNDO_PREFIX: &str = "undo-";
/// Appended to the name of a timeline from `restore --drill`. A binary without drill support cannot parse the
/// suffix, so it can neither run nor join a cluster that was restored as a drill.
const DRILL_SUFFIX: &str = "-drill";
/// The least distance from the old logs' highest known position to a new timeline's start. A shard of the
/// abandoned timeline is assumed to have advanced by less than this beyond its last known position.
const MIN_GAP: u64 = 1 << 31;
/// The gap before a timeline's start is at least this long, so probing at multiples of this value finds every
/// such gap.
const PROBE_STEP: u64 = 1 << 30;

/// A timeline's name, as stored on disk and sent in the handshake.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct TimelineName {
    pub start: u64,
    /// Set by `restore --drill`; the cluster writes no backup.
    pub is_drill: bool,
}

impl TimelineName {
    fn parse(text: &str) -> Option<Self> {
        let of_drill = text.strip_suffix(DRILL_SUFFIX);
        Some(Self {
            start: of_drill.unwrap_or(text).parse().ok()?,
            is_drill: of_drill.is_some(),
        })
    }
}

impl From<u64> for TimelineName {
    fn from(start: u64) -> Self {
        let is_drill = false;
        Self { start, is_drill }
    }
}

impl fmt::Display for TimelineName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.is_drill { DRILL_SUFFIX } else { "" };
        write!(f, "{}{suffix}", self.start)
    }
}

/// The timeline that a node is on. Clones share their state. `Timeline::default()` always stays on timeline 0.
#[derive(Debug, Clone, Default)]
pub struct Timeline(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    start: AtomicU64,
    is_drill: AtomicBool,
    may_be_standby: Arc<AtomicBool>,
    undecided: Mutex<Option<Undecided>>,
    role: SharedRole,
    facts: KnownFacts,
}

/// A data directory that has no stored timeline yet. It can adopt any timeline for as long as `is_blank` returns true.
struct Undecided {
    data_dir: PathBuf,
    is_blank: Box<dyn Fn() -> bool + Send>,
}

impl fmt::Debug for Undecided {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.data_dir.fmt(f)
    }
}

impl Timeline {
    /// Reads the timeline of a data directory. If none is stored, the node can adopt one for as long as
    /// `is_blank` returns true.
    ///
    /// # Errors
    /// When the `timeline` file and its `.spare` copy are both damaged.
    pub fn open(data_dir: &Path, is_blank: impl Fn() -> bool + Send + 'static) -> io::Result<Self> {
        let stored = open_and_restore(&data_dir.join(FILE), decode)?;
        let undecided = stored.is_none().then(|| Undecided {
            data_dir: data_dir.to_owned(),
            is_blank: Box::new(is_blank),
        });
        let name = stored.unwrap_or_default();
        Ok(Self(Arc::new(Inner {
            start: AtomicU64::new(name.start),
            is_drill: AtomicBool::new(name.is_drill),
            may_be_standby: Arc::new(AtomicBool::new(name.start >= STANDBY_GAP)),
            undecided: Mutex::new(undecided),
            role: SharedRole::default(),
            facts: KnownFacts::default(),
        })))
    }

    /// The first position of this timeline's own events, which is also its name.
    pub fn start(&self) -> u64 {
        self.0.start.load(Ordering::Acquire)
    }

    /// The facts of the cluster that runs on this timeline.
    #[doc(hidden)]
    pub fn facts(&self) -> &KnownFacts {
        &self.0.facts
    }

    /// Whether this timeline comes from `restore --drill` or `standby promote --drill`.
    pub fn is_drill(&self) -> bool {
        self.0.is_drill.load(Ordering::Acquire) || self.is_standby_drill()
    }

    /// Returns a shared flag that says whether the timeline's first position is at least `STANDBY_GAP`. If the flag is
    /// set and the logs are empty, the cluster is a standby.
    #[doc(hidden)]
    pub fn may_be_standby(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.0.may_be_standby)
    }

    /// If this node has no data yet, moves it to `name`, the timeline of the cluster that it joins. Returns whether
    /// the node is now on that timeline. `leave` runs just before the move, to discard state of the old timeline.
    ///
    /// # Errors
    /// When `leave` fails, or the `timeline` file cannot be written.
    pub fn adopt(
        &self,
        name: TimelineName,
        leave: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<bool> {
        let TimelineName { start, is_drill } = name;
        let mut undecided = self.0.undecided.lock();
        if let Some(blank) = undecided.as_ref().filter(|u| start > 0 && (u.is_blank)()) {
            leave()?;
            store(&blank.data_dir, name)?;
            self.0.is_drill.store(is_drill, Ordering::Release);
            (self.0.may_be_standby).store(start >= STANDBY_GAP, Ordering::Release);
            self.0.start.store(start, Ordering::Release);
            *undecided = None;
            crate::info!(timeline = start, "joining a restored cluster");
        }
        Ok(self.start() == start)
    }

    /// The cluster's name as other nodes and shared databases know it: `name@start` after a restore.
    pub fn qualify(&self, cluster: &str) -> String {
        match (self.start(), self.0.is_drill.load(Ordering::Acquire)) {
            (0, _) => cluster.to_owned(),
            (start, is_drill) => format!("{cluster}@{}", TimelineName { start, is_drill }),
        }
    }
}

/// The inverse of [`Timeline::qualify`].
pub fn split_name(qualified: &str) -> (&str, TimelineName) {
    let parts = qualified.rsplit_once('@');
    let parts = parts.and_then(|(cluster, name)| Some((cluster, TimelineName::parse(name)?)));
    parts.unwrap_or((qualified, TimelineName::default()))
}

/// Sets the timeline of an offline data directory.
pub fn store(data_dir: &Path, name: TimelineName) -> io::Result<()> {
    replace_with_backup(&data_dir.join(FILE), encode(name).as_bytes())
}

fn encode(name: TimelineName) -> String {
    format!("{name} {:08x}\n", crc32c::crc32c(&name.start.to_le_bytes()))
}

fn decode(bytes: &[u8]) -> Result<TimelineName, &'static str> {
    let text = String::from_utf8_lossy(bytes);
    let name = text.split(' ').next().and_then(TimelineName::parse);
    let name = name.filter(|name| encode(*name) == text);
    name.ok_or("checksum mismatch")
}

/// Chooses the start of a new timeline, given the `highest` position in the old logs. The start is
/// randomized, so that two restores of the same backup do not share positions.
pub fn choose_start(highest: u64) -> u64 {
    highest + MIN_GAP + rand::random_range(1..PROBE_STEP)
}

/// Gap records for the positions between `last_position` and `start`, which must come from [`choose_start`].
pub fn gap_records(
    last_position: u64,
    start: u64,
    now: Timestamp,
) -> Result<Vec<Record>, CodecError> {
    gaps("", last_position, start, now)
}

/// [`gap_records`] for the end of an import.
pub fn import_gap_records(
    last_position: u64,
    start: u64,
    now: Timestamp,
) -> Result<Vec<Record>, CodecError> {
    gaps(IMPORT_PREFIX, last_position, start, now)
}

/// Like [`gap_records`], for a restore that undoes erasures. The records also store `until_us`, the time of the
/// newest erasure that was undone, which [`undone_until_us`] reads back.
pub fn undo_gap_records(
    last_position: u64,
    start: u64,
    now: Timestamp,
    until_us: i64,
) -> Result<Vec<Record>, CodecError> {
    gaps(
        &format!("{UNDO_PREFIX}{until_us}."),
        last_position,
        start,
        now,
    )
}

/// If `record` is from [`undo_gap_records`], returns the time of the newest erasure that the restore undid.
///
/// A restore normally also applies erasures made on other timelines. A later restore of the record's timeline
/// skips those made up to the returned time, so that they stay undone.
pub fn undone_until_us(record: &Record) -> Option<i64> {
    let id = is_gap(record).then(|| record.stream.id())?;
    let (time_us, _) = id.strip_prefix(UNDO_PREFIX)?.split_once('.')?;
    time_us.parse().ok()
}

fn gaps(
    prefix: &str,
    last_position: u64,
    start: u64,
    now: Timestamp,
) -> Result<Vec<Record>, CodecError> {
    fill(
        last_position,
        start,
        &format!("{prefix}{start}"),
        now.as_microsecond(),
    )
}

/// Gap records for the positions that a restore left out between `last_position` and `kept`.
pub fn left_out_records(last_position: u64, kept: &Record) -> Result<Vec<Record>, CodecError> {
    let name = format!("{LEFT_OUT_PREFIX}{}", kept.first_position);
    fill(last_position, kept.first_position, &name, kept.time_us)
}

fn fill(
    last_position: u64,
    start: u64,
    name: &str,
    time_us: i64,
) -> Result<Vec<Record>, CodecError> {
    let mut next = last_position + 1;
    let pieces = start.saturating_sub(next).div_ceil(u64::from(u32::MAX));
    let mut records = Vec::new();
    for left in (1..=pieces).rev() {
        let length = (start - next) / left;
        let id = format!("{name}-{next}");
        let head = RecordHead {
            stream: &format!("{GAP_TYPE}\0{id}"),
            first_sequence: 1,
            event_count: u32::try_from(length).unwrap_or(u32::MAX),
            time_us,
            command: "StartTimeline",
            key: &id,
            fingerprint: [0; 16],
            flags: FLAG_GENERATED_KEY,
            traceparent: "",
        };
        let bytes = Draft::new::<()>(&head, 1, &[])?.finish(next);
        records.push(Record::from_stored(bytes)?);
        next += length;
    }
    Ok(records)
}

pub fn is_gap(record: &Record) -> bool {
    record.stream.aggregate_type() == GAP_TYPE
}

/// Whether a record is one of [`import_gap_records`].
pub fn ends_import(record: &Record) -> bool {
    is_gap(record) && record.stream.id().starts_with(IMPORT_PREFIX)
}

/// Whether a record is one of [`left_out_records`]. Unlike the gap before a timeline's start, such a gap ends
/// at a position that once held an event.
pub fn is_left_out(record: &Record) -> bool {
    is_gap(record) && record.stream.id().starts_with(LEFT_OUT_PREFIX)
}

/// The committed record at a non-zero position, if the feed has it.
pub async fn record_at(
    feed: &dyn Feed,
    shard: ShardId,
    position: u64,
) -> Result<Option<Record>, JournalError> {
    let mut cursor = FeedCursor::after(shard, position.saturating_sub(1));
    Ok(feed
        .fetch_committed(&mut cursor, 1)
        .await?
        .into_iter()
        .next())
}

/// The last position of the gap that `record` is part of. A gap can span many records (hundreds on a standby),
/// so the end is parsed from the record's stream id, which includes the first position after the gap.
fn end_of_gap(record: &Record) -> u64 {
    let own_suffix = format!("-{}", record.first_position);
    let name = record.stream.id().strip_suffix(&own_suffix);
    let next = name.and_then(|it| it.rsplit(['-', '.']).next()?.parse::<u64>().ok());
    record
        .last_position()
        .max(next.unwrap_or(0).saturating_sub(1))
}

/// The number of events in `after + 1..=until`, excluding gaps. The feed is searched for gaps only if the
/// range spans a billion positions or more. A gap that cannot be read is counted as events.
pub fn events_between(feed: &dyn Feed, shard: ShardId, after: u64, until: u64) -> u64 {
    let mut events = until.saturating_sub(after);
    if events < PROBE_STEP {
        return events;
    }
    let mut probe = (after + 1).next_multiple_of(PROBE_STEP);
    while probe <= until {
        let records = feed.read_committed(&mut FeedCursor::after(shard, probe - 1), 1);
        let record = records.ok().and_then(|records| records.into_iter().next());
        if let Some(gap) = record.filter(is_gap) {
            probe = end_of_gap(&gap);
            events -= probe.min(until) - after.max(gap.first_position - 1);
        }
        probe = (probe + 1).next_multiple_of(PROBE_STEP);
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_cover_every_position_before_the_start() {
        for (last, highest) in [(0, 0), (17, 40), (5, 20_000_000_000)] {
            let start = choose_start(highest);
            let mut next = last + 1;
            for gap in gap_records(last, start, Timestamp::UNIX_EPOCH).unwrap() {
                assert!(is_gap(&gap) && u64::from(gap.event_count) >= PROBE_STEP);
                assert_eq!(gap.first_position, next);
                next = gap.last_position() + 1;
            }
            assert_eq!(next, start);
        }
    }

    #[test]
    fn each_record_of_a_gap_knows_its_end() {
        let (start, now) = (choose_start(STANDBY_GAP), Timestamp::UNIX_EPOCH);
        for records in [
            gap_records(0, start, now),
            import_gap_records(17, start, now),
            undo_gap_records(17, start, now, 5),
        ] {
            let records = records.unwrap();
            assert!(records.len() > 256);
            assert!(records.iter().all(|it| end_of_gap(it) == start - 1));
        }
    }

    #[test]
    fn only_a_blank_directory_adopts_a_timeline_and_only_once() {
        let directory = tempfile::tempdir().unwrap();
        let open = |is_blank| Timeline::open(directory.path(), move || is_blank).unwrap();
        assert!(!open(false).adopt(7.into(), || Ok(())).unwrap());
        let joiner = open(true);
        assert!(joiner.adopt(7.into(), || Ok(())).unwrap());
        assert!(
            !joiner.adopt(8.into(), || Ok(())).unwrap()
                && !joiner.adopt(0.into(), || Ok(())).unwrap()
        );
        assert!(!open(true).adopt(8.into(), || Ok(())).unwrap());
        assert_eq!(split_name(&open(false).qualify("bank")), ("bank", 7.into()));
        assert_eq!(Timeline::default().qualify("bank"), "bank");
    }

    #[test]
    fn a_directory_that_got_a_history_after_the_start_adopts_none() {
        let directory = tempfile::tempdir().unwrap();
        let entries = Arc::new(AtomicU64::new(0));
        let seen = Arc::clone(&entries);
        let is_blank = move || seen.load(Ordering::Relaxed) == 0;
        let founder = Timeline::open(directory.path(), is_blank).unwrap();
        entries.store(1, Ordering::Relaxed);
        assert!(!founder.adopt(7.into(), || Ok(())).unwrap());
        assert_eq!(founder.start(), 0);
    }

    #[test]
    fn a_joiner_learns_from_the_timeline_that_it_may_be_a_standby() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Timeline::open(directory.path(), || true).unwrap();
        let joiner = open();
        let flag = joiner.may_be_standby();
        assert!(!flag.load(Ordering::Acquire));
        joiner.adopt(STANDBY_GAP.into(), || Ok(())).unwrap();
        assert!(flag.load(Ordering::Acquire));
        assert!(open().may_be_standby().load(Ordering::Acquire));
    }

    #[test]
    fn a_changed_digit_is_damage() {
        assert_eq!(decode(encode(31.into()).as_bytes()), Ok(31.into()));
        assert!(decode(encode(31.into()).replacen("31", "33", 1).as_bytes()).is_err());
    }
}
