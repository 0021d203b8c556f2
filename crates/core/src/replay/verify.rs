//! Checks that this binary replays a stored stream to the same states as the binary that wrote it.
//!
//! Folds one stream from its first event and compares the results with the state hashes in its
//! records and with its snapshot. It runs and counts every upcaster that the stream needs, and
//! writes nothing. A state of another schema version counts as not compared. Where the hashes do not confirm a Rust
//! type's states, it folds the stream several times and compares the results with each other.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

use super::builds::SnapshotOrigin;
use super::determinism;
use super::fold::{LoadError, Replayed, guarded};
use super::ports::{self, Journal, JournalError};
use super::rules::{DynState, Rules};
use crate::api::evolution::Upcast;
use crate::api::names::{ShardId, StreamName};
use crate::format::record::{Record, RecordView};
use crate::format::state_hash::StateHash;

/// Records per read.
const CHUNK: usize = 256;
/// The maximum number of differing fields in a report.
const MAX_FIELDS: usize = 50;

/// Upcast counts for one event type and version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct EventCount {
    /// The number of stored events.
    pub events: u64,
    /// The number of events that an upcaster split.
    pub split: u64,
    /// The number of events that an upcaster dropped.
    pub dropped: u64,
    /// Why events were dropped, if any were.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<&'static str>,
}

impl EventCount {
    /// Adds another count.
    pub fn add(&mut self, other: &Self) {
        self.events += other.events;
        self.split += other.split;
        self.dropped += other.dropped;
        self.reason = self.reason.or(other.reason);
    }
}

/// A field that differs between two states.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct FieldDifference {
    /// The JSON pointer to the field.
    pub path: String,
    /// The recorded value; `None` if the field is absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recorded: Option<Value>,
    /// The replayed value; `None` if the field is absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replayed: Option<Value>,
}

/// Where this binary diverges from the recorded states.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Divergence {
    /// The sequence number of the first event after which the replayed state differs from the recorded one.
    pub sequence_number: u64,
    /// The last earlier event at which the states agree, or 0.
    pub agrees_up_to: u64,
    /// The current names of the events from `agrees_up_to + 1` through `sequence_number`.
    pub event_types: Vec<String>,
    /// The fields of the events in `event_types`, after upcasting.
    pub events: Vec<Value>,
    /// The replayed state at `agrees_up_to`.
    pub state_before: Value,
    /// The replayed state at `sequence_number`.
    pub state_after: Value,
    /// The sequence number of the snapshot from which `difference` was computed. `None` if there is no usable
    /// snapshot at or after `sequence_number`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compared_at: Option<u64>,
    /// The fields in which the snapshot at `compared_at` differs from the replayed state.
    pub difference: Vec<FieldDifference>,
}

/// What a stream's check found.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct StreamCheck {
    /// Stored events.
    pub events: u64,
    /// Recorded states that were compared.
    pub compared: u64,
    /// Recorded states skipped for a different schema version.
    pub not_comparable: u64,
    /// Recorded states skipped because equal states have different hashes, as with a `HashMap`.
    pub unordered: u64,
    /// The first event after which several folds of the stream gave different states.
    pub nondeterministic_at: Option<u64>,
    /// Event counts, by event type and stored version.
    #[serde(skip)]
    pub types: BTreeMap<(String, u16), EventCount>,
    /// The first divergence.
    pub divergence: Option<Divergence>,
    /// Why the stream cannot be folded.
    pub failure: Option<String>,
}

/// Checks one stream. Fold failures are reported in the result, and an erased stream is reported as empty.
/// After each record, `should_stop` gets the number of records checked, and can end the check early.
///
/// # Errors
/// When the journal cannot be read.
pub fn check(
    rules: &dyn Rules,
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    should_stop: &dyn Fn(u64) -> bool,
) -> Result<StreamCheck, JournalError> {
    let mut found = compare_with_records(rules, journal, shard, stream, should_stop)?;
    let is_unconfirmed = found.unordered > 0 || found.divergence.is_some();
    if is_unconfirmed && found.failure.is_none() && rules.revision().is_none() {
        match determinism::first_difference(rules, journal, shard, stream, found.events) {
            Ok(sequence) => found.nondeterministic_at = sequence,
            Err(LoadError::Journal(error)) => return Err(error),
            Err(error) => found.failure = (!error.is_erased()).then(|| error.to_string()),
        }
    }
    Ok(found)
}

fn compare_with_records(
    rules: &dyn Rules,
    journal: &dyn Journal,
    shard: ShardId,
    stream: &StreamName,
    should_stop: &dyn Fn(u64) -> bool,
) -> Result<StreamCheck, JournalError> {
    let snapshot = journal.read_snapshot(shard, stream)?;
    let snapshot =
        snapshot.filter(|bytes| journal.builds().maker_of(bytes) != SnapshotOrigin::RolledBack);
    let mut checker = Checker::new(rules, snapshot.as_deref());
    let mut checked = 0;
    loop {
        let records = journal.peek_stream(shard, stream, checker.folded.sequence + 1, CHUNK)?;
        for record in &records {
            match checker.take(record) {
                Ok(()) => {}
                Err(error) if error.is_erased() => return Ok(StreamCheck::default()),
                Err(LoadError::Journal(error)) => return Err(error),
                Err(error @ LoadError::Fold { .. }) => {
                    checker.found.failure = Some(error.to_string());
                    return Ok(checker.found);
                }
            }
            checked += 1;
            if should_stop(checked) {
                return Ok(checker.found);
            }
        }
        if ports::reached_end(&records, CHUNK) {
            return Ok(checker.found);
        }
    }
}

struct Checker<'a> {
    rules: &'a dyn Rules,
    folded: Replayed,
    snapshot: Option<Replayed>,
    found: StreamCheck,
    /// The last sequence number at which a recorded state agreed, and the state there.
    agreed: (u64, DynState),
    /// Records since `agreed`, for the report.
    since: Vec<Record>,
}

impl<'a> Checker<'a> {
    fn new(rules: &'a dyn Rules, snapshot: Option<&[u8]>) -> Self {
        let mut found = StreamCheck::default();
        let readable = (snapshot.and_then(|bytes| Replayed::from_snapshot(rules, bytes)))
            .filter(|it| rules.maker_of(&it.state) != SnapshotOrigin::RolledBack);
        if snapshot.is_some() && readable.is_none() {
            found.not_comparable += 1;
        }
        Self {
            rules,
            folded: Replayed::new(rules.initial()),
            snapshot: readable,
            found,
            agreed: (0, rules.initial()),
            since: Vec::new(),
        }
    }

    fn take(&mut self, record: &Record) -> Result<(), LoadError> {
        self.count(record);
        self.folded
            .fold(self.rules, std::slice::from_ref(record), u64::MAX)?;
        self.found.events += u64::from(record.event_count);
        if self.found.divergence.is_some() {
            self.describe_at_snapshot();
            return Ok(());
        }
        self.since.push(record.clone());
        let mut same = true;
        let mut compared = 0;
        if let Some(recorded) = self.rules.recorded_hash(record) {
            match has_hash(self.rules, &self.folded, recorded) {
                Some(agrees) => {
                    compared += 1;
                    same &= agrees;
                }
                None if recorded.state_version == self.rules.state_version() => {
                    self.found.unordered += 1;
                }
                None => self.found.not_comparable += 1,
            }
        }
        if let Some(snapshot) = self.snapshot_here() {
            compared += 1;
            same &= is_same(self.rules, &snapshot.state, &self.folded);
        }
        self.found.compared += compared;
        if !same {
            self.diverge();
        } else if compared > 0 {
            self.agreed = (self.folded.sequence, self.folded.state.clone());
            self.since.clear();
        }
        Ok(())
    }

    /// The stored snapshot, if it was taken at the event that the replay has just reached.
    fn snapshot_here(&self) -> Option<&Replayed> {
        let (sequence, position) = (self.folded.sequence, self.folded.position);
        let snapshot = self.snapshot.as_ref();
        snapshot.filter(|s| s.sequence == sequence && s.position == position)
    }

    fn count(&mut self, record: &Record) {
        let rules = self.rules;
        let Ok(view) = RecordView::open(&record.bytes) else {
            // Ignore the error here, because it is reported when the record is folded.
            return;
        };
        let upcasts = guarded(|| rules.decode_all(&view).map_err(|error| error.to_string()));
        let mut upcasts = upcasts.into_iter().flatten();
        for stored in view.events().flatten() {
            let known = rules.identify(&stored);
            let (name, version) = known.unwrap_or(("unknown", stored.version));
            let key = (name.to_owned(), version);
            let count = self.found.types.entry(key).or_default();
            count.events += 1;
            match upcasts.next() {
                Some(Upcast::Parts(_)) => count.split += 1,
                Some(Upcast::Dropped(reason)) => {
                    count.dropped += 1;
                    count.reason = Some(reason);
                }
                Some(Upcast::One(_)) | None => {}
            }
        }
    }

    fn diverge(&mut self) {
        let events = self
            .since
            .iter()
            .flat_map(|record| shown_events(self.rules, record));
        let (event_types, events) = events.unzip();
        self.found.divergence = Some(Divergence {
            sequence_number: self.folded.sequence,
            agrees_up_to: self.agreed.0,
            event_types,
            events,
            state_before: as_json(self.rules, &self.agreed.1),
            state_after: as_json(self.rules, &self.folded.state),
            compared_at: None,
            difference: Vec::new(),
        });
        self.since.clear();
        self.describe_at_snapshot();
    }

    /// If the replay has just reached the snapshot, adds the differing fields to the divergence report. A hash
    /// only shows that two states differ, whereas a snapshot shows in which fields.
    fn describe_at_snapshot(&mut self) {
        let Some(snapshot) = self.snapshot_here() else {
            return;
        };
        let (recorded, replayed) = (
            as_json(self.rules, &snapshot.state),
            as_json(self.rules, &self.folded.state),
        );
        let mut difference = Vec::new();
        compare(
            String::new(),
            Some(&recorded),
            Some(&replayed),
            &mut difference,
        );
        if let Some(divergence) = &mut self.found.divergence {
            divergence.compared_at = Some(self.folded.sequence);
            divergence.difference = difference;
        }
    }
}

/// Whether a state has the recorded hash; `None` if the schema version differs or the state's hash is unstable, as with
/// a `HashMap`.
pub(super) fn has_hash(rules: &dyn Rules, folded: &Replayed, recorded: StateHash) -> Option<bool> {
    if recorded.state_version != rules.state_version() {
        return None;
    }
    let agrees = StateHash::by(rules, &folded.state).ok() == Some(recorded);
    (agrees || has_stable_order(rules, folded)).then_some(agrees)
}

fn has_stable_order(rules: &dyn Rules, folded: &Replayed) -> bool {
    guarded(|| Ok(rules.has_stable_order(&folded.state))).unwrap_or(true)
}

/// Whether two states are equal. If their encodings differ, compares their contents, because hash maps and
/// sets are encoded in arbitrary order.
fn is_same(rules: &dyn Rules, recorded: &DynState, replayed: &Replayed) -> bool {
    let same_bytes = match (
        rules.state_bytes(recorded, 0),
        rules.state_bytes(&replayed.state, 0),
    ) {
        (Ok(recorded), Ok(replayed)) => recorded == replayed,
        _ => false,
    };
    same_bytes
        || as_json(rules, recorded) == as_json(rules, &replayed.state)
        || (rules.has_same_entries(recorded, &replayed.state) && !has_stable_order(rules, replayed))
}

fn as_json(rules: &dyn Rules, state: &DynState) -> Value {
    let json = guarded(|| Ok(rules.state_value(state)?));
    json.unwrap_or_else(|reason| Value::String(format!("not representable: {reason}")))
}

/// The names and fields of a record's upcast events.
fn shown_events(rules: &dyn Rules, record: &Record) -> Vec<(String, Value)> {
    let view = RecordView::open(&record.bytes).ok();
    let upcasts = view.and_then(|view| rules.decode_all(&view).ok());
    let events = upcasts.into_iter().flatten().flat_map(Upcast::into_events);
    let shown = events.map(|event| {
        let name = rules.event_name(&event).unwrap_or_default();
        let fields = rules.event_data(&event, name);
        let fields = fields.ok().and_then(|f| serde_json::from_str(f.get()).ok());
        (name.to_owned(), fields.unwrap_or_default())
    });
    shown.collect()
}

/// Collects the fields in which two values differ.
fn compare(
    path: String,
    recorded: Option<&Value>,
    replayed: Option<&Value>,
    out: &mut Vec<FieldDifference>,
) {
    if recorded == replayed || out.len() >= MAX_FIELDS {
        return;
    }
    let below = |name: &str| format!("{path}/{}", name.replace('~', "~0").replace('/', "~1"));
    match (recorded, replayed) {
        (Some(Value::Object(a)), Some(Value::Object(b))) => {
            for name in a
                .keys()
                .chain(b.keys().filter(|name| !a.contains_key(*name)))
            {
                compare(below(name), a.get(name), b.get(name), out);
            }
        }
        (Some(Value::Array(a)), Some(Value::Array(b))) => {
            for at in 0..a.len().max(b.len()) {
                compare(below(&at.to_string()), a.get(at), b.get(at), out);
            }
        }
        _ => out.push(FieldDifference {
            path,
            recorded: recorded.cloned(),
            replayed: replayed.cloned(),
        }),
    }
}
