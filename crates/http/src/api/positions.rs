//! Checks that a position sent by a client belongs to this cluster's log.
//!
//! The log must have reached the position. An SSE event id also carries a checksum of the record at that
//! position. Two logs that hold the same record are identical up to it. The checksum therefore detects an id
//! from another cluster, from before a data directory was wiped, or from history that a restore discarded.
//! Every replica computes the same checksum, and nothing extra is stored.
//!
//! A plain position has no checksum. But a restore covers the positions that it lost with gap records
//! (`phalanx_base::timeline`), so those positions are recognised too.
//!
//! Invariant: `position-unknown` is based on the answer of the shard's leader or on a committed record. It is
//! never returned because this node lags.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::format::erasure;
use phalanx_actors::format::modules::revision_of;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{Position, ShardId};
use phalanx_actors::replay::ports::{Feed, FeedCursor};
use phalanx_actors::request::StateView;
use phalanx_base::timeline;
use tokio::time::{Instant, timeout_at};
use xxhash_rust::xxh3::xxh3_64;

use super::app::App;
use super::timeline::undecided;
use crate::response::code::Code;
use crate::response::problem::Problem;

/// How long to wait for a record to reach this node before sending its SSE id without a checksum.
pub(crate) const CHECKSUM_TIMEOUT: Duration = Duration::from_secs(1);
/// How many bytes of stored records a checksum lookup reads at a time.
const READ_BYTES: usize = 16 << 10;
/// The most events that a lookup scans to reach a position; beyond that it seeks.
const MAX_SCAN_EVENTS: u64 = 256;

/// Six digits that identify a log's contents up to some position. Clients store them in SSE event ids, so the
/// algorithm must never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Checksum(u64);

impl Checksum {
    const MIN: u64 = 100_000;
    const COUNT: u64 = 900_000;
    /// Stands for a record that may have lost its key to a purge, and matches every checksum.
    const PURGED: Self = Self(Self::MIN);

    /// The checksum that identifies the log up to and including this record.
    pub(crate) fn of(record: &Record) -> Self {
        match erasure::is_shortened(record) {
            true => Self::PURGED,
            false => Self::of_fields(record.time_us, record.key_hash),
        }
    }

    /// Whether both can identify the same log.
    pub(crate) fn matches(self, other: Self) -> bool {
        self == other || [self, other].contains(&Self::PURGED)
    }

    fn of_fields(time_us: i64, key_hash: u128) -> Self {
        let fields = [i128::from(time_us).to_le_bytes(), key_hash.to_le_bytes()];
        Self::of_bytes(fields.as_flattened())
    }

    /// Combines the checksums of several shards.
    pub(crate) fn combine(checksums: &[Self]) -> Self {
        if checksums.contains(&Self::PURGED) {
            return Self::PURGED;
        }
        let bytes: Vec<u8> = checksums.iter().flat_map(|c| c.0.to_le_bytes()).collect();
        Self::of_bytes(&bytes)
    }

    fn of_bytes(bytes: &[u8]) -> Self {
        Self(Self::MIN + xxh3_64(bytes) % Self::COUNT)
    }

    /// `None` unless the text is six digits, the first of which is not 0.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let number = text.parse().ok().filter(|_| text.len() == 6)?;
        (number >= Self::MIN).then_some(Self(number))
    }

    pub(crate) fn number(self) -> u64 {
        self.0
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Checks that the shard has reached `position`, and that no restore has lost it. Asks the shard's leader only
/// if this node has not reached the position.
///
/// # Errors
/// 409 `position-unknown`; 503 when the leader is unreachable.
pub(crate) async fn require_reached(
    app: &App,
    position: Position,
    deadline: Instant,
) -> Result<(), Problem> {
    require_within_log(app, position, deadline).await?;
    require_not_lost(app, position, deadline).await
}

/// Like [`require_reached`], but also accepts the last position of a range that a restore omitted. A reader that has
/// skipped the range resumes from there.
///
/// # Errors
/// 409 `position-unknown`; 503 when the leader is unreachable.
pub(crate) async fn require_resumable(
    app: &App,
    position: Position,
    deadline: Instant,
) -> Result<(), Problem> {
    require_within_log(app, position, deadline).await?;
    refuse_gap(app, position, true, deadline).await
}

/// Refuses a position that a restore lost. Reads the log only if the position predates this timeline.
///
/// # Errors
/// 409 `position-unknown`; 503 when the record cannot be read here.
pub(crate) async fn require_not_lost(
    app: &App,
    position: Position,
    deadline: Instant,
) -> Result<(), Problem> {
    refuse_gap(app, position, false, deadline).await
}

async fn refuse_gap(
    app: &App,
    position: Position,
    is_of_reader: bool,
    deadline: Instant,
) -> Result<(), Problem> {
    let is_older = (1..app.timeline.start()).contains(&position.number);
    if !is_older || position.shard >= app.router.shards() {
        return Ok(());
    }
    let found = Box::pin(Checksums::new(app).find(position, deadline)).await?;
    // Accept the last position of a gap, because a reader that has skipped the gap resumes from there. But a
    // left-out gap ends at a position that once held an event, so accept that one only from a resuming reader.
    let is_passed = position.number == *found.positions.end();
    if !found.is_gap || (is_passed && (is_of_reader || !found.is_left_out)) {
        return Ok(());
    }
    let detail = format!(
        "position {position} is no longer valid: the cluster was restored, recovered or promoted, and the \
         event at that position was lost or has moved"
    );
    Err(unknown(app, position, detail))
}

/// Returns 409 `position-unknown`, or 503 if the position cannot be judged during a switch to a standby.
fn unknown(app: &App, position: Position, detail: String) -> Problem {
    undecided(&app.timeline.role(), app.timeline.start()).unwrap_or_else(|| {
        Problem::new(Code::PositionUnknown, detail).with("position", position.to_string())
    })
}

async fn require_within_log(
    app: &App,
    position: Position,
    deadline: Instant,
) -> Result<(), Problem> {
    let Position { shard, number } = position;
    let committed = app.feed.as_ref().map_or(0, |f| f.committed_position(shard));
    if number <= committed.max(app.router.released_position(shard)) {
        return Ok(());
    }
    let within = deadline.saturating_duration_since(Instant::now());
    let head = timeout_at(deadline, Box::pin(app.router.head(shard, within))).await;
    let head = head.map_err(|_| {
        let detail = format!("the leader of shard {shard} did not confirm {position} in time");
        Problem::new(Code::NoLeader, detail)
    })??;
    if number <= head {
        return Ok(());
    }
    let detail = format!(
        "position {position} is ahead of the log, which ends at {shard}:{head}: either the position comes from \
         another cluster, or this cluster was restored to an earlier state"
    );
    Err(unknown(app, position, detail))
}

/// Whether the aggregate's code may have been redeployed since the state's last event. If so, a client may hold a
/// different state for the same sequence number.
pub(crate) async fn may_be_refolded(app: &App, view: &StateView) -> bool {
    let kind = view.stream.aggregate_type();
    let Some(active) = app.router.current_types().activated_by(kind) else {
        return false;
    };
    let deadline = Instant::now() + CHECKSUM_TIMEOUT;
    let found = Box::pin(Checksums::new(app).find(view.position, deadline)).await;
    !found.is_ok_and(|it| it.revision >= Some(active))
}

/// The 409 for an SSE id whose checksum does not match the record at its position.
pub(crate) fn other_history(position: Position) -> Problem {
    let detail = format!(
        "the event id does not match the event at position {position}: either the id comes \
         from another cluster, or this cluster was restored to an earlier state"
    );
    Problem::new(Code::PositionUnknown, detail).with("position", position.to_string())
}

/// Looks up checksums in the feed. Ascending positions of a shard are read sequentially.
#[derive(Debug)]
pub(crate) struct Checksums {
    feed: Option<Arc<dyn Feed>>,
    shards: BTreeMap<ShardId, ReadAhead>,
}

/// Prefetched records of one shard.
#[derive(Debug)]
struct ReadAhead {
    cursor: FeedCursor,
    records: VecDeque<Found>,
}

/// A record's metadata.
#[derive(Debug, Clone)]
struct Found {
    positions: RangeInclusive<u64>,
    checksum: Checksum,
    is_gap: bool,
    is_left_out: bool,
    /// The module revision that wrote the record.
    revision: Option<u64>,
}

impl Checksums {
    pub(crate) fn new(app: &App) -> Self {
        Self {
            feed: app.feed.clone(),
            shards: BTreeMap::new(),
        }
    }

    /// The checksum of the record that contains `position`, which must be committed and above 0.
    ///
    /// # Errors
    /// 503 `not-ready` when the record cannot be read here by the deadline.
    pub(crate) async fn at(
        &mut self,
        position: Position,
        deadline: Instant,
    ) -> Result<Checksum, Problem> {
        Ok(self.find(position, deadline).await?.checksum)
    }

    async fn find(&mut self, position: Position, deadline: Instant) -> Result<Found, Problem> {
        let unavailable = |reason: &dyn fmt::Display| {
            let detail = format!("the event at position {position} cannot be read here: {reason}");
            Problem::new(Code::NotReady, detail)
        };
        let Some(feed) = self.feed.as_deref() else {
            return Err(unavailable(&"this node serves no events"));
        };
        let Position { shard, number } = position;
        let before = || ReadAhead {
            cursor: FeedCursor::after(shard, number.saturating_sub(1)),
            records: VecDeque::new(),
        };
        let ahead = self.shards.entry(shard).or_insert_with(before);
        loop {
            if let Some(found) = ahead.skip_to(number) {
                return Ok(found);
            }
            let distance = number.saturating_sub(ahead.cursor.position());
            if !(1..=MAX_SCAN_EVENTS).contains(&distance) {
                *ahead = before();
            }
            let records = feed.fetch_committed(&mut ahead.cursor, READ_BYTES).await;
            let records = records.map_err(|error| unavailable(&error))?;
            let entry = |record: &Record| Found {
                positions: record.first_position..=record.last_position(),
                checksum: Checksum::of(record),
                is_gap: timeline::is_gap(record),
                is_left_out: timeline::is_left_out(record),
                revision: revision_of(record),
            };
            ahead.records.extend(records.iter().map(entry));
            if records.is_empty() {
                let arrival = feed.wait_committed(shard, ahead.cursor.position());
                if timeout_at(deadline, arrival).await.is_err() || Instant::now() > deadline {
                    return Err(unavailable(&"it has not been replicated to this node yet"));
                }
            }
        }
    }
}

impl ReadAhead {
    /// Drops the records that end before position `number`. Returns the record that contains that position, if it
    /// has been prefetched.
    fn skip_to(&mut self, number: u64) -> Option<Found> {
        let passed = (self.records).partition_point(|found| *found.positions.end() < number);
        self.records.drain(..passed);
        let found = self.records.front()?;
        found.positions.contains(&number).then(|| found.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ids that clients have stored would be refused if these changed.
    #[test]
    fn checksums_are_stable() {
        let one = Checksum::of_fields(1_795_249_800_500_000, 7);
        assert_eq!(one, Checksum(148_212));
        assert_eq!(
            Checksum::combine(&[one, Checksum(100_001)]),
            Checksum(322_779)
        );
        assert!(Checksum::combine(&[one, Checksum::PURGED]).matches(Checksum(322_779)));
        assert!(!one.matches(Checksum(322_779)));
    }

    #[test]
    fn a_checksum_has_exactly_six_digits() {
        assert_eq!(Checksum::parse("100000"), Some(Checksum(100_000)));
        for bad in ["", "99999", "099999", "+99999", "1000000", "12345x"] {
            assert_eq!(Checksum::parse(bad), None, "{bad}");
        }
    }
}
