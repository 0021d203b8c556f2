//! The *window*: a bounded in-memory list of the keys and positions of a view's recently changed rows.
//!
//! The writer appends what it has committed, and subscribers read from their own cursors. Old entries are evicted even
//! if a subscriber has not read them, and such a subscriber is told to reread the rows. Invariant: the window has
//! every change after the positions in `floor`.
//!
//! A `ChangeCursor` holds a log position for each shard. So it stays valid across restarts, and on any node that fills
//! the same build from the same events. Retrying a dead letter, however, changes rows without advancing a position. To
//! detect this, a cursor also holds an *era*, which combines the stored count of such retries with the number of window
//! resets in this process. A cursor from another era is refused.
//!
//! For live queries and row filters, the window also holds each row's old and new value in the columns that they
//! filter by. A column is *tracked* only once a subscriber filters by it, so other views have no overhead.

use std::collections::VecDeque;
use std::fmt::Write as _;
use std::sync::Arc;

use parking_lot::Mutex;
use phalanx_actors::names::{Position, ShardId};
use phalanx_actors::projection::{Key, Value};
use phalanx_actors::views::{Change, Stored};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::build::BuildId;
use super::stored::OffsetMove;

const MAX_ROWS: usize = 8192;
/// The limit on text bytes in the window's keys and tracked values.
const MAX_KEY_BYTES: usize = 1 << 20;

/// The amount added to `era` per dead-letter retry. Any other reset of the window adds only 1, so `era / ERAS` is the
/// retry count. Only that count is persisted. The other resets are caused by unexpected offset changes, and after a
/// restart a cursor from before such a change is refused anyway, because its positions are too old.
const ERAS: u64 = 1 << 20;

/// The last change of a row in a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Noted {
    position: Position,
    #[serde(with = "StoredValue")]
    pub(crate) key: Key,
    pub(crate) removed: bool,
    /// One per tracked column. Empty if the old row was not read.
    transitions: Box<[Transition]>,
}

/// A column's value before and after a transaction. The value is `Null` if the row did not exist at that point.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Transition {
    column: usize,
    #[serde(with = "StoredValue")]
    pub(crate) before: Value,
    #[serde(with = "StoredValue")]
    pub(crate) after: Value,
}

/// The serialized form of a `Value`, used when changes are stored in a `loan::Report` for the writing node.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Value")]
enum StoredValue {
    Null,
    Text(Arc<str>),
    Integer(i64),
    Boolean(bool),
    Time(jiff::Timestamp),
}

/// How a row change appears to one subscriber.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Visibility {
    Changed,
    /// The row is gone, or has left the subscriber's filter.
    Removed,
    /// The row was outside the filter, and still is.
    Hidden,
    /// The change was recorded without the values of the filter's columns.
    Unknown,
}

impl Noted {
    fn new(change: &Change<'_>, tracked: &[usize]) -> Self {
        let transitions = |before: Option<&[Value]>| -> Box<[Transition]> {
            let transition = |column: &usize| Transition {
                column: *column,
                before: value_at(before, *column),
                after: value_at(change.values, *column),
            };
            tracked.iter().map(transition).collect()
        };
        Self {
            position: change.position,
            key: change.key.clone(),
            removed: change.values.is_none(),
            transitions: match change.stored {
                Stored::Row(values) => transitions(Some(values)),
                Stored::Absent => transitions(None),
                Stored::Unknown => Box::default(),
            },
        }
    }

    pub(crate) fn transition(&self, column: usize) -> Option<&Transition> {
        self.transitions.iter().find(|it| it.column == column)
    }

    /// The text bytes of the key and the tracked values.
    fn bytes(&self) -> usize {
        let transitions = self.transitions.iter();
        let values = transitions.map(|it| text_bytes(&it.before) + text_bytes(&it.after));
        text_bytes(&self.key) + values.sum::<usize>()
    }
}

/// The rows that one event changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowChanges {
    /// The event's position. Pass it as `after` to query the changed rows.
    pub position: Position,
    /// Each changed row's key, and whether the row was deleted.
    pub rows: Vec<(Key, bool)>,
}

/// A subscriber's cursor: how far it has seen each shard of a build.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChangeCursor {
    era: u64,
    seen: Vec<u64>,
    /// The change number of the next entry to read. A window numbers its entries consecutively.
    next: u64,
}

/// The newest changes in a window.
#[derive(Debug)]
pub(crate) struct Recent {
    /// Identifies this window and its current `era`, uniquely across nodes. Two change numbers can be compared only if
    /// their epochs are equal.
    pub(crate) epoch: u64,
    /// The number that the window will give to its next change.
    pub(crate) next: u64,
    /// The changes from the requested number on; `None` if the window does not go back that far.
    pub(crate) rows: Option<Vec<Noted>>,
}

/// The window of a build's recent row changes.
#[derive(Debug)]
pub(crate) struct Changes {
    id: u64,
    window: Mutex<Window>,
    /// The columns whose old and new values are recorded.
    tracked: Mutex<Vec<usize>>,
    news: watch::Sender<u64>,
}

#[derive(Debug)]
struct Window {
    rows: VecDeque<Noted>,
    /// The change number of `rows[0]`.
    first: u64,
    key_bytes: usize,
    /// For each shard, the position after which the window has every change.
    floor: Vec<u64>,
    /// The build's offsets, by shard.
    reached: Vec<u64>,
    /// Grows when rows have changed in a way that the window does not record.
    era: u64,
}

impl Changes {
    /// An empty window at these offsets. `attempts` counts the dead-letter retries that changed rows.
    pub(crate) fn new(offsets: Vec<u64>, attempts: u64) -> Self {
        Self {
            id: rand::random(),
            window: Mutex::new(Window {
                rows: VecDeque::new(),
                first: 0,
                key_bytes: 0,
                floor: offsets.clone(),
                reached: offsets,
                era: attempts.saturating_mul(ERAS),
            }),
            tracked: Mutex::default(),
            news: watch::Sender::new(0),
        }
    }

    /// Records the values of these columns with every change from now on.
    pub(crate) fn track(&self, columns: &[usize]) {
        let mut tracked = self.tracked.lock();
        for column in columns {
            if !tracked.contains(column) {
                tracked.push(*column);
            }
        }
    }

    pub(crate) fn tracked(&self) -> Vec<usize> {
        self.tracked.lock().clone()
    }

    /// Whether any column is tracked. If so, the writer must supply each changed row's old values.
    pub(crate) fn is_tracking(&self) -> bool {
        !self.tracked.lock().is_empty()
    }

    /// Records a committed transaction's row changes and offset moves.
    pub(crate) fn note<'a>(
        &self,
        build: BuildId,
        changes: impl Iterator<Item = Change<'a>>,
        moves: &[OffsetMove],
    ) {
        self.append(build, self.describe(changes), moves);
    }

    /// Converts row changes into the entries that `append` takes.
    pub(crate) fn describe<'a>(&self, changes: impl Iterator<Item = Change<'a>>) -> Vec<Noted> {
        let tracked = self.tracked();
        changes
            .map(|change| Noted::new(&change, &tracked))
            .collect()
    }

    /// Like [`Self::note`], but takes the output of `describe`, which may have run on another node.
    pub(crate) fn append(&self, build: BuildId, mut noted: Vec<Noted>, moves: &[OffsetMove]) {
        noted.sort_by_key(|noted| (noted.position.shard, noted.position.number));
        let mut window = self.window.lock();
        for moved in moves.iter().filter(|moved| moved.build == build) {
            window.advance(moved.shard, moved.from, moved.to);
        }
        window.push(noted);
        drop(window);
        self.news.send_modify(|news| *news += 1);
    }

    /// Empties the window and advances its offsets. Only for builds without subscribers.
    pub(crate) fn skip(&self, moves: &[OffsetMove]) {
        let mut window = self.window.lock();
        let era = window.era;
        for moved in moves {
            window.advance(moved.shard, moved.from, moved.to);
        }
        window.start_over();
        // Undo the increments of `era` by `advance` and `start_over`. They are not persisted, so a restart would
        // invalidate any cursor that carried them.
        window.era = era;
    }

    /// The number of dead-letter retries that changed rows.
    pub(crate) fn attempts(&self) -> u64 {
        self.window.lock().era / ERAS
    }

    /// Records that a dead-letter retry has changed rows out of log order. Subscribers must then reread the rows.
    pub(crate) fn attempted(&self) {
        let mut window = self.window.lock();
        let attempts = window.era / ERAS + 1;
        window.start_over();
        window.era = attempts.saturating_mul(ERAS);
        drop(window);
        self.news.send_modify(|news| *news += 1);
    }

    /// A receiver that wakes on each change.
    pub(crate) fn news(&self) -> watch::Receiver<u64> {
        self.news.subscribe()
    }

    /// The changes from change number `number` on. With `None`, returns only the epoch and the next number.
    pub(crate) fn since(&self, number: Option<u64>) -> Recent {
        let window = self.window.lock();
        let skipped = number.and_then(|it| usize::try_from(it.checked_sub(window.first)?).ok());
        Recent {
            epoch: self.id.wrapping_add(window.era),
            next: window.end(),
            rows: skipped.map(|count| window.rows.iter().skip(count).cloned().collect()),
        }
    }

    /// A cursor at the end of the window.
    pub(crate) fn now(&self) -> ChangeCursor {
        self.window.lock().now()
    }

    /// A cursor that resumes after the positions `seen`; `None` if the era has changed or the window does not reach
    /// back that far.
    pub(crate) fn resume(&self, era: u64, seen: Vec<u64>) -> Option<ChangeCursor> {
        let window = self.window.lock();
        let missed = |(seen, floor): (&u64, &u64)| seen < floor;
        if era != window.era
            || seen.len() != window.floor.len()
            || seen.iter().zip(&window.floor).any(missed)
        {
            return None;
        }
        Some(ChangeCursor {
            era,
            seen,
            next: window.first,
        })
    }

    /// Reads about `limit` changed rows after `cursor`, and advances the cursor. Returns `None` if the window no
    /// longer has all changes after the cursor.
    pub(crate) fn read(&self, cursor: &mut ChangeCursor, limit: usize) -> Option<Vec<RowChanges>> {
        self.read_as(cursor, limit, |row| {
            if row.removed {
                Visibility::Removed
            } else {
                Visibility::Changed
            }
        })
    }

    /// Like [`Self::read`], for a subscriber who sees only some rows. If all of an event's rows are hidden, the event
    /// is listed with no rows. Also returns `None` if a change's visibility is [unknown](Visibility::Unknown).
    pub(crate) fn read_as(
        &self,
        cursor: &mut ChangeCursor,
        limit: usize,
        visibility: impl Fn(&Noted) -> Visibility,
    ) -> Option<Vec<RowChanges>> {
        self.window.lock().read(cursor, limit, visibility)
    }
}

impl Window {
    fn now(&self) -> ChangeCursor {
        ChangeCursor {
            era: self.era,
            seen: self.reached.clone(),
            next: self.end(),
        }
    }

    fn end(&self) -> u64 {
        self.first + self.rows.len() as u64
    }

    fn advance(&mut self, shard: ShardId, from: u64, to: u64) {
        let slot = usize::try_from(shard).ok();
        let Some(reached) = slot.and_then(|slot| self.reached.get_mut(slot)) else {
            return;
        };
        // If the move does not start at the known offset, the window has missed changes: another writer moved the
        // offset, or a commit that seemed to fail succeeded.
        let unseen = *reached != from;
        *reached = to;
        if unseen {
            self.start_over();
        }
    }

    fn start_over(&mut self) {
        self.first = self.end();
        self.rows.clear();
        self.key_bytes = 0;
        self.floor.clone_from(&self.reached);
        self.era += 1;
    }

    fn push(&mut self, noted: Vec<Noted>) {
        for row in noted {
            self.key_bytes += row.bytes();
            self.rows.push_back(row);
            while self.rows.len() > MAX_ROWS || self.key_bytes > MAX_KEY_BYTES {
                let Some(oldest) = self.rows.pop_front() else {
                    break;
                };
                self.first += 1;
                self.key_bytes -= oldest.bytes();
                let slot = usize::try_from(oldest.position.shard).ok();
                if let Some(floor) = slot.and_then(|slot| self.floor.get_mut(slot)) {
                    *floor = oldest.position.number.max(*floor);
                }
            }
        }
    }

    fn read(
        &self,
        cursor: &mut ChangeCursor,
        limit: usize,
        visibility: impl Fn(&Noted) -> Visibility,
    ) -> Option<Vec<RowChanges>> {
        if cursor.era != self.era || cursor.next < self.first {
            return None;
        }
        let mut told: Vec<RowChanges> = Vec::new();
        let mut count = 0;
        let skipped = usize::try_from(cursor.next - self.first).unwrap_or(usize::MAX);
        for row in self.rows.range(skipped.min(self.rows.len())..) {
            let same = told
                .last()
                .is_some_and(|last| last.position == row.position);
            // One event's rows are delivered together, so that no cursor falls between them.
            if count >= limit && !same {
                return Some(told);
            }
            cursor.next += 1;
            let slot = usize::try_from(row.position.shard).ok();
            let Some(seen) = slot.and_then(|slot| cursor.seen.get_mut(slot)) else {
                continue;
            };
            if !same {
                if row.position.number <= *seen {
                    continue;
                }
                *seen = row.position.number;
                let (position, rows) = (row.position, Vec::new());
                told.push(RowChanges { position, rows });
            }
            let rows = &mut told.last_mut()?.rows;
            match visibility(row) {
                Visibility::Changed => rows.push((row.key.clone(), false)),
                Visibility::Removed => rows.push((row.key.clone(), true)),
                Visibility::Hidden => {}
                Visibility::Unknown => return None,
            }
            count += 1;
        }
        for (seen, reached) in cursor.seen.iter_mut().zip(&self.reached) {
            *seen = (*reached).max(*seen);
        }
        Some(told)
    }
}

fn value_at(row: Option<&[Value]>, column: usize) -> Value {
    let value = row.and_then(|row| row.get(column));
    value.cloned().unwrap_or(Value::Null)
}

fn text_bytes(value: &Value) -> usize {
    match value {
        Value::Text(text) => text.len(),
        Value::Null | Value::Integer(_) | Value::Boolean(_) | Value::Time(_) => 0,
    }
}

impl ChangeCursor {
    /// Advances the cursor's entry for `position.shard` to `position`.
    pub(crate) fn see(&mut self, position: Position) {
        let slot = usize::try_from(position.shard).ok();
        if let Some(seen) = slot.and_then(|slot| self.seen.get_mut(slot)) {
            *seen = position.number.max(*seen);
        }
    }

    /// Formats the era and each nonzero shard position: `0/0:17,3:204`.
    pub(crate) fn render(&self) -> String {
        let mut text = format!("{}/", self.era);
        let mut comma = "";
        for (shard, number) in (0_u32..).zip(&self.seen).filter(|(_, number)| **number > 0) {
            // Writing to a string cannot fail.
            let _written = write!(text, "{comma}{shard}:{number}");
            comma = ",";
        }
        text
    }

    /// Parses the output of `render`.
    pub(crate) fn parse(text: &str, shards: u32) -> Option<(u64, Vec<u64>)> {
        let (era, list) = text.split_once('/')?;
        let mut seen: Vec<u64> = (0..shards).map(|_| 0).collect();
        for position in list.split(',').filter(|position| !position.is_empty()) {
            let position: Position = position.parse().ok()?;
            *seen.get_mut(usize::try_from(position.shard).ok()?)? = position.number;
        }
        Some((era.parse().ok()?, seen))
    }

    /// Formats the cursor as a value for the `after` parameter. Lists at least two positions where possible, because a
    /// query treats a single position as the client's own write, and fails if that event is a dead letter.
    pub(crate) fn positions(&self) -> String {
        let text = self.render();
        let list = text.split_once('/').map_or("", |(_, list)| list);
        match list {
            "" => "0:0".to_owned(),
            // Turn a single position into a list by adding position 0 of another shard.
            one if !one.contains(',') && self.seen.len() > 1 => {
                format!("{one},{}:0", u32::from(one.starts_with("0:")))
            }
            several => several.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests;
