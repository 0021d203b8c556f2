//! How a state view stores an aggregate's state in its private table.
//!
//! A small state is a snapshot in the row `ID`. A large one is stored only now and then, so that a command's bytes do
//! not grow with it:
//!
//! | key | column `state` |
//! |---|---|
//! | `ID` | null |
//! | `ID/head` | a [`Head`] |
//! | `ID/snapshot` | an earlier state |
//! | `ID/tail/N` | a page of the records since, numbered from 0 |
//!
//! Invariant: a snapshot in `ID` overrides the other rows. Release 0.6.0 knows only that one. Where it is null, that
//! release misses the first event and parks the aggregate, and its retry stores a snapshot there.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{STATE_TABLE, catch_panic};
use crate::api::projection::row::{Row, Value};
use crate::api::projection::rows::Rows;
use crate::api::projection::{Handled, HandlerError, Stop};
use crate::format::codec::CodecError;
use crate::format::record::Record;
use crate::replay::cache::{MAX_STORED_AS_BYTES, SharedState, VERIFIED};
use crate::replay::fold::Replayed;
use crate::replay::rules::Rules;

const HEAD: &str = "head";
const SNAPSHOT: &str = "snapshot";
const TAIL: &str = "tail/";

/// A tail may grow to the size of its snapshot divided by this.
const TAIL_SHARE: usize = 4;
/// An event counts as at least this many bytes of a tail, which bounds the time that loading it takes.
const MIN_EVENT_BYTES: usize = 256;
/// After a longer tail has been loaded, a snapshot replaces it. So a cache that is too small costs no long replays.
const MAX_RELOADED_EVENTS: u64 = 16;

/// Where a large state stands.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) sequence: u64,
    /// The state's lineage in the cache, masked with the cache's salt.
    pub(super) lineage: u64,
    pages: u32,
    /// How much the tail may still grow.
    room_bytes: usize,
}

/// What is written to store a newer state.
pub(super) enum Update {
    Inline(Arc<str>),
    Snapshot(Arc<str>, Head),
    Page(Arc<str>, Head),
}

/// An aggregate's row in the state table, and its head if the state is large.
pub(super) struct StoredState<'a> {
    id: &'a str,
    row: Row,
    pub(super) head: Option<Head>,
}

impl<'a> StoredState<'a> {
    pub(super) fn read(rows: &mut Rows<'_>, id: &'a str) -> Result<Self, HandlerError> {
        let row = rows.get_at(rows.any_table(STATE_TABLE)?, id.into())?;
        let head = match &row {
            Some(row) if text_of(row, "state").is_none() => read_part(rows, id, HEAD)?,
            _ => None,
        };
        let head = head.map(|it| serde_json::from_str(&it)).transpose();
        let row = row.unwrap_or_else(|| Row::default().with("state", Value::Null));
        Ok(Self {
            id,
            row: row.with("id", id),
            head: head.map_err(unreadable)?,
        })
    }

    /// The snapshot of a small state.
    pub(super) fn inline(&self) -> Option<&Arc<str>> {
        text_of(&self.row, "state")
    }

    /// Why the aggregate is parked.
    pub(super) fn failure(&self) -> Option<&Arc<str>> {
        text_of(&self.row, "failure")
    }

    /// The records after `sequence`, where the stored state is. A retry delivers earlier ones again.
    pub(super) fn unfolded<'r>(
        &self,
        sequence: u64,
        records: &'r [Record],
    ) -> Result<&'r [Record], HandlerError> {
        let records = after(sequence, records);
        let mut next = sequence + 1;
        for record in records {
            if record.first_sequence != next {
                let gap = format!("event {next} has not been applied to the view's stored state");
                return Err(Stop::Refused(self.failure().map_or(gap, ToString::to_string)).into());
            }
            next = record.last_sequence() + 1;
        }
        Ok(records)
    }

    /// Returns the snapshot's state and lineage, and the tail.
    pub(super) fn load(
        &mut self,
        rules: &dyn Rules,
        rows: &mut Rows<'_>,
    ) -> Result<(Replayed, u64, Vec<Record>), HandlerError> {
        let (mut snapshot, mut tail) = (self.inline().cloned(), Vec::new());
        if let Some(head) = self.head {
            // Ask for every row before stopping at a miss, so that they are loaded together.
            let pages = (0..head.pages).map(|it| read_part(rows, self.id, &page_name(it)));
            let pages = Vec::from_iter(pages);
            let lost = || unreadable("a part of it is missing");
            snapshot = Some(read_part(rows, self.id, SNAPSHOT)?.ok_or_else(lost)?);
            for page in pages {
                read_page(&page?.ok_or_else(lost)?, &mut tail)?;
            }
        }
        let Some(snapshot) = snapshot else {
            return Ok((Replayed::new(rules.initial()), VERIFIED, tail));
        };
        let folded = read_snapshot(rules, &snapshot)?;
        if let Some(head) = &mut self.head
            && head.sequence > folded.sequence + MAX_RELOADED_EVENTS
        {
            head.room_bytes = 0;
        }
        let lineage = xxh3_64(snapshot.as_bytes()).max(VERIFIED + 1);
        Ok((folded, lineage, tail))
    }

    /// How to store `state`, which is the result of `records`. Without `salt`, a large state is stored like a small one.
    pub(super) fn update(
        &self,
        rules: &dyn Rules,
        state: &SharedState,
        records: &[Record],
        salt: Option<u64>,
    ) -> Result<Update, HandlerError> {
        let unstorable =
            |error| HandlerError::refused(format!("the state cannot be stored: {error}"));
        let head_with = |pages, room_bytes| {
            salt.map(|salt| Head {
                sequence: state.sequence,
                lineage: state.lineage ^ salt,
                pages,
                room_bytes,
            })
        };
        if let Some(head) = self.head {
            let page = write_page(after(head.sequence, records)).map_err(unstorable)?;
            let events = (state.sequence - head.sequence).max(1) as usize;
            let room = (head.room_bytes).checked_sub(page.len().max(events * MIN_EVENT_BYTES));
            if let Some(head) = room.and_then(|room| head_with(head.pages + 1, room)) {
                return Ok(Update::Page(page.into(), head));
            }
        }
        if let Some(snapshot) = state.stored_as.get() {
            return Ok(Update::Inline(Arc::clone(snapshot)));
        }
        // An engine that is unavailable must not look like a state that cannot be stored.
        rules.fetch_state(&state.state)?;
        let mut bytes = Vec::new();
        (rules.append_snapshot(&mut bytes, state)).map_err(unstorable)?;
        let snapshot: Arc<str> = BASE64.encode(bytes).into();
        if snapshot.len() <= MAX_STORED_AS_BYTES {
            return Ok(Update::Inline(Arc::clone(
                state.stored_as.get_or_init(|| snapshot),
            )));
        }
        Ok(match head_with(0, snapshot.len() / TAIL_SHARE) {
            Some(head) => Update::Snapshot(snapshot, head),
            None => Update::Inline(snapshot),
        })
    }

    /// Stores the newer state, if there is one, and why the aggregate is parked.
    pub(super) fn write(
        self,
        rows: &mut Rows<'_>,
        update: Option<Update>,
        failure: Option<&String>,
    ) -> Handled {
        let (id, mut row) = (self.id, self.row.with("failure", failure));
        if let Some(head) = self.head
            && let Some(Update::Inline(_) | Update::Snapshot(..)) = update
        {
            let pages = (0..head.pages).map(page_name);
            for part in pages.chain([HEAD, SNAPSHOT].map(String::from)) {
                rows.delete_at(rows.any_table(STATE_TABLE)?, format!("{id}/{part}").into())?;
            }
        }
        let mut write_large = |part: &str, text, head: Head| {
            write_part(rows, id, part, text)?;
            let head = serde_json::to_string(&head).map_err(unreadable)?;
            write_part(rows, id, HEAD, head.into()).map(|()| Value::Null)
        };
        let state = match update {
            None => None,
            Some(Update::Inline(snapshot)) => Some(Value::Text(snapshot)),
            Some(Update::Snapshot(text, head)) => Some(write_large(SNAPSHOT, text, head)?),
            Some(Update::Page(text, head)) => {
                Some(write_large(&page_name(head.pages - 1), text, head)?)
            }
        };
        if let Some(state) = state {
            row.set("state", state);
        }
        rows.put_at(rows.any_table(STATE_TABLE)?, row)
    }
}

/// Puts a state together from the rows that one aggregate has in the state table, in any order.
#[derive(Debug, Clone, Default)]
pub(crate) struct StateParts {
    inline: Option<Arc<str>>,
    snapshot: Option<Arc<str>>,
    pages: Vec<Arc<str>>,
}

impl StateParts {
    pub(crate) fn add(&mut self, row: &[Value]) {
        let [Value::Text(key), Value::Text(text), _] = row else {
            return;
        };
        match key.split_once('/') {
            None => self.inline = Some(Arc::clone(text)),
            Some((_, SNAPSHOT)) => self.snapshot = Some(Arc::clone(text)),
            Some((_, part)) if part.starts_with(TAIL) => self.pages.push(Arc::clone(text)),
            Some(_) => {}
        }
    }

    /// The encoded state, without the snapshot's metadata.
    pub(crate) fn state_bytes(&self, rules: &dyn Rules) -> Option<Vec<u8>> {
        let (snapshot, mut tail) = (self.inline.as_ref().or(self.snapshot.as_ref())?, Vec::new());
        let mut folded = catch_panic(|| read_snapshot(rules, snapshot)).ok()?;
        for page in &self.pages {
            read_page(page, &mut tail).ok()?;
        }
        tail.sort_by_key(|it| it.first_sequence);
        (folded.fold(rules, after(folded.sequence, &tail), u64::MAX)).ok()?;
        catch_panic(|| Ok(rules.state_bytes(&folded.state, 0).ok())).ok()?
    }
}

fn after(sequence: u64, records: &[Record]) -> &[Record] {
    &records[records.partition_point(|it| it.last_sequence() <= sequence)..]
}

fn page_name(page: u32) -> String {
    format!("{TAIL}{page}")
}

fn text_of<'r>(row: &'r Row, column: &str) -> Option<&'r Arc<str>> {
    match row.get(column) {
        Some(Value::Text(text)) => Some(text),
        _ => None,
    }
}

fn read_part(rows: &mut Rows<'_>, id: &str, part: &str) -> Result<Option<Arc<str>>, HandlerError> {
    let row = rows.get_at(rows.any_table(STATE_TABLE)?, format!("{id}/{part}").into())?;
    Ok(row.and_then(|row| text_of(&row, "state").cloned()))
}

fn write_part(rows: &mut Rows<'_>, id: &str, part: &str, text: Arc<str>) -> Handled {
    let row = Row::default().with("id", format!("{id}/{part}"));
    let row = (row.with("state", Value::Text(text))).with("failure", Value::Null);
    rows.put_at(rows.any_table(STATE_TABLE)?, row)
}

fn read_snapshot(rules: &dyn Rules, text: &str) -> Result<Replayed, HandlerError> {
    let bytes = BASE64.decode(text).map_err(unreadable)?;
    rules.read_snapshot(&bytes).map_err(unreadable)
}

/// A page is its records in base64, separated by spaces.
fn write_page(records: &[Record]) -> Result<String, CodecError> {
    let texts = records
        .iter()
        .map(|it| Ok(BASE64.encode(it.only_events()?)));
    Ok(texts.collect::<Result<Vec<_>, CodecError>>()?.join(" "))
}

fn read_page(page: &str, records: &mut Vec<Record>) -> Handled {
    for text in page.split_ascii_whitespace() {
        let bytes = BASE64.decode(text).map_err(unreadable)?;
        records.push(Record::from_stored(bytes.into()).map_err(unreadable)?);
    }
    Ok(())
}

fn unreadable(error: impl ToString) -> HandlerError {
    let error = error.to_string();
    HandlerError::refused(format!(
        "the stored state cannot be read, so rebuild the view: {error}"
    ))
}
