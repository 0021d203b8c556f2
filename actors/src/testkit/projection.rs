//! Given/when/then tests for projections: given past events, when an event arrives, then expect
//! these rows.
//!
//! Besides the test's own assertion, each check rebuilds the rows one event at a time, as a read
//! model is rebuilt, and must get the same result.

mod interleavings;

use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;

use jiff::Timestamp;

use super::publication::or_panic;
use crate::api::aggregate::Aggregate;
use crate::api::evolution::schema_of;
use crate::api::metadata::MetadataBuf;
use crate::api::names::StreamName;
use crate::api::projection::{Key, Projection, Row, Value};
use crate::format::codec::CodecError;
use crate::format::erasure;
use crate::format::record::{
    CommandMetadata, Draft, FLAG_METADATA, Record, RecordHead, RecordTrailer,
};
use crate::views::{DecodedEvent, Halt, Loaded, ProjectionDefinition, Scan, Slice, Workspace};

/// Starts a test of a projection without any events.
///
/// # Panics
/// When the projection's definition is invalid.
#[must_use]
#[expect(clippy::panic, reason = "a test kit reports by panicking")]
pub fn projecting<P: Projection>() -> Projecting<P> {
    let definition = ProjectionDefinition::of::<P>();
    Projecting {
        definition: definition.unwrap_or_else(|error| panic!("{error}")),
        records: Vec::new(),
        refused: None,
        principal: None,
        occurred_at: None,
        metadata: MetadataBuf::default(),
        _projection: PhantomData,
    }
}

/// A projection under test, with the events so far.
#[derive(Debug)]
pub struct Projecting<P> {
    definition: ProjectionDefinition,
    records: Vec<Record>,
    refused: Option<String>,
    principal: Option<String>,
    occurred_at: Option<Timestamp>,
    metadata: MetadataBuf,
    _projection: PhantomData<P>,
}

/// Rows by table and key.
type Rows = BTreeMap<(usize, Key), Vec<Value>>;

impl<P: Projection> Projecting<P> {
    /// Sets the principal that handlers see for the next events.
    #[must_use]
    pub fn by(mut self, principal: &str) -> Self {
        self.principal = Some(principal.to_owned());
        self
    }

    /// Sets the `occurred_at` that handlers see for the next events.
    #[must_use]
    pub fn occurred_at(mut self, time: Timestamp) -> Self {
        self.occurred_at = Some(time);
        self
    }

    /// Sets the metadata that handlers see for the next events.
    ///
    /// # Panics
    /// When a node would refuse it.
    #[must_use]
    #[track_caller]
    pub fn metadata(
        mut self,
        pairs: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    ) -> Self {
        self.metadata = or_panic(MetadataBuf::new(pairs));
        self
    }

    /// Applies past events of an aggregate, each as if from its own command.
    ///
    /// # Panics
    /// When an event is refused.
    #[must_use]
    #[track_caller]
    pub fn given<A: Aggregate>(
        mut self,
        id: &str,
        events: impl IntoIterator<Item = A::Event>,
    ) -> Self {
        for event in events {
            self = self.when::<A>(id, event);
            assert_eq!(self.refused, None, "the given events must not be refused");
        }
        self
    }

    /// Applies the event under test.
    ///
    /// # Panics
    /// When the event cannot be stored.
    #[must_use]
    pub fn when<A: Aggregate>(mut self, id: &str, event: A::Event) -> Self {
        super::registered::<A>();
        let (stream, sequence) = self.next_of(A::TYPE, id);
        let circumstances = CommandMetadata {
            principal: self.principal.as_deref().unwrap_or_default(),
            occurred_at_us: self.occurred_at.map(Timestamp::as_microsecond),
            pairs: self.metadata.borrowed(),
        };
        let head = RecordHead {
            stream: stream.as_str(),
            first_sequence: sequence,
            event_count: 1,
            time_us: 0,
            command: "Test",
            key: "test",
            fingerprint: [0; 16],
            flags: match circumstances.is_empty() {
                true => 0,
                false => FLAG_METADATA,
            },
            traceparent: "",
        };
        let trailer = RecordTrailer {
            circumstances,
            ..RecordTrailer::default()
        };
        let draft = Draft::of::<A>(&head, schema_of::<A>(), &[event], trailer);
        self.append(draft);
        self
    }

    /// Erases an aggregate, which calls the projection's `on_erased`. Also rebuilds the rows without the aggregate's
    /// events, as a purge does. If that rebuild refuses an event, for example because a handler expects a row of the
    /// erased aggregate, the erasure counts as refused.
    ///
    /// # Panics
    /// When the id is invalid.
    #[must_use]
    pub fn when_erased<A: Aggregate>(mut self, id: &str) -> Self {
        let (stream, sequence) = self.next_of(A::TYPE, id);
        self.append(erasure::tombstone(&stream, sequence, 0, Vec::new()));
        let (records, refused) = (self.records.clone(), self.refused.take());
        let purged = self.purged();
        Self {
            records,
            refused: refused.or(purged.refused),
            ..purged
        }
    }

    /// Rebuilds the rows without the events of the erased aggregates, as a purge does.
    ///
    /// # Panics
    /// When a record cannot be redacted.
    #[must_use]
    #[expect(clippy::panic, reason = "a test kit reports by panicking")]
    pub fn purged(mut self) -> Self {
        let (_, before) = self.build(&self.as_given(), usize::MAX);
        let tombstones = self.records.iter().filter(|it| erasure::is_tombstone(it));
        let erased: BTreeSet<StreamName> = tombstones.map(|it| it.stream.clone()).collect();
        for record in &mut self.records {
            if erased.contains(&record.stream) {
                *record = erasure::stub(record).unwrap_or_else(|error| panic!("{error}"));
            }
        }
        let (_, after) = self.build(&self.as_given(), usize::MAX);
        let new = after.into_iter().find(|(at, _)| !before.contains_key(at));
        self.refused =
            new.map(|(_, reason)| format!("while rebuilding the view after a purge: {reason}"));
        self
    }

    #[expect(clippy::panic, reason = "a test kit reports by panicking")]
    fn next_of(&self, aggregate_type: &str, id: &str) -> (StreamName, u64) {
        let stream = StreamName::new(aggregate_type, id).unwrap_or_else(|error| panic!("{error}"));
        let before = self.records.iter().filter(|r| r.stream == stream).count();
        (stream, before as u64 + 1)
    }

    /// Appends a record, and remembers whether the projection refuses it.
    #[expect(clippy::panic, reason = "a test kit reports by panicking")]
    fn append(&mut self, draft: Result<Draft, CodecError>) {
        let position = self.records.len() as u64 + 1;
        let record = draft.and_then(|draft| Record::from_stored(draft.finish(position)));
        self.records
            .push(record.unwrap_or_else(|error| panic!("{error}")));
        let (_, mut refusals) = self.build(&self.as_given(), usize::MAX);
        self.refused = refusals.remove(&position);
    }

    /// Asserts that a table holds exactly these rows, in any order. Hidden columns are not compared; test
    /// them through their effect on later rows.
    ///
    /// # Panics
    /// When it does not, or when the last event was refused.
    #[track_caller]
    pub fn then(self, table: &str, rows: impl IntoIterator<Item = Row>) -> Self {
        assert_eq!(self.refused, None, "the last event was refused");
        let at = self.definition.tables.iter().position(|t| t.name == table);
        let (built, _) = self.build(&self.as_given(), usize::MAX);
        let table = at.and_then(|at| self.definition.tables.get(at));
        let columns = || table.into_iter().flat_map(|table| &table.columns);
        let mut found = at.map_or_else(Vec::new, |at| self.shown(&built, at));
        let values = |row: Row| -> Vec<Value> {
            let value = |name: &str| {
                let value = row.get(name).cloned().unwrap_or(Value::Null);
                let stored = table.and_then(|table| table.encoded(name, value.clone()).ok());
                let shown = table.zip(stored);
                shown.map_or(value, |(table, stored)| table.decoded(name, stored))
            };
            let columns = columns().filter(|column| !column.hidden);
            columns.map(|column| value(&column.name)).collect()
        };
        let mut expected: Vec<Vec<Value>> = rows.into_iter().map(values).collect();
        expected.sort();
        found.sort();
        assert_eq!(found, expected);
        assert_eq!(
            self.build(&self.as_given(), 1).0,
            built,
            "applying the events one by one must give the same rows"
        );
        self
    }

    /// Asserts that the last event was refused with a reason that contains `words`.
    ///
    /// # Panics
    /// When it was not.
    #[track_caller]
    pub fn then_refused(self, words: &str) -> Self {
        let refused = self.refused.as_deref();
        assert!(
            refused.is_some_and(|reason| reason.contains(words)),
            "expected a refusal with `{words}`, got {refused:?}"
        );
        self
    }

    /// Asserts that the view has the same rows, and that the same events are refused, however the events of
    /// different aggregates are interleaved. Each aggregate's own events keep their order, as on a node.
    ///
    /// It tries every interleaving if there are at most 1,000. Otherwise it tries each aggregate first, each last,
    /// and 1,000 interleavings from fixed seeds.
    ///
    /// # Panics
    /// When an interleaving produces a different result, which the message shows with its events.
    #[track_caller]
    pub fn then_same_in_any_order(self) -> Self {
        let mut by_stream: BTreeMap<&StreamName, Vec<usize>> = BTreeMap::new();
        for (at, record) in self.records.iter().enumerate() {
            by_stream.entry(&record.stream).or_default().push(at);
        }
        let streams: Vec<Vec<usize>> = by_stream.into_values().collect();
        let (rows, refusals) = self.build(&self.as_given(), usize::MAX);
        let view = self.shown(&rows, 0);
        for order in interleavings::of(&streams) {
            let (other_rows, other_refusals) = self.build(&order, usize::MAX);
            assert!(
                other_refusals.keys().eq(refusals.keys()),
                "different events are refused when the events arrive in the order {}: got {:?}, but the original \
                 order gave {:?}",
                self.describe(&order),
                other_refusals.values(),
                refusals.values()
            );
            assert_eq!(
                self.shown(&other_rows, 0),
                view,
                "the view's rows depend on event order; `left` shows the rows when the events arrive in the order {}",
                self.describe(&order)
            );
        }
        self
    }

    /// The record indexes, in insertion order.
    fn as_given(&self) -> Vec<usize> {
        (0..self.records.len()).collect()
    }

    fn decode(&self, order: &[usize]) -> Vec<DecodedEvent> {
        let mut events = Vec::new();
        for record in order.iter().filter_map(|at| self.records.get(*at)) {
            self.definition.decode(0, record, 1, &mut events);
        }
        events
    }

    fn describe(&self, order: &[usize]) -> String {
        let name = |event: DecodedEvent| {
            let kind = event.event_type().unwrap_or_default();
            format!("{}/{} {kind}", event.stream, event.sequence_number)
        };
        let names: Vec<String> = self.decode(order).into_iter().map(name).collect();
        names.join(", ")
    }

    /// The rows of the table with this index, without their hidden columns.
    fn shown(&self, rows: &Rows, table: usize) -> Vec<Vec<Value>> {
        let Some(definition) = self.definition.tables.get(table) else {
            return Vec::new();
        };
        let shown = |values: &Vec<Value>| -> Vec<Value> {
            let values = definition.columns.iter().zip(values);
            let values = values.filter(|(column, _)| !column.hidden);
            let values =
                values.map(|(column, value)| definition.decoded(&column.name, value.clone()));
            values.collect()
        };
        let rows = rows.iter().filter(|((of, _), _)| *of == table);
        rows.map(|(_, values)| shown(values)).collect()
    }

    /// Projects the records whose indexes are in `order`. Returns the resulting rows, and the reason for each refused
    /// event by position. The row cache is flushed and cleared every `batch` events.
    fn build(&self, order: &[usize], batch: usize) -> (Rows, BTreeMap<u64, String>) {
        let events = self.decode(order);
        let mut stored: BTreeMap<(usize, Key), Vec<Value>> = BTreeMap::new();
        let mut refused = BTreeMap::new();
        for events in events.chunks(batch.clamp(1, events.len().max(1))) {
            let mut workspace = Workspace::new(self.definition.tables.clone(), 0);
            let mut rest = events;
            loop {
                let Slice { applied: at, halt } = workspace.run(rest, &|_| false, &|| false);
                let next = match halt {
                    None => break,
                    Some(Halt::Refused(reason) | Halt::Unavailable(reason)) => {
                        refused.extend(rest.get(at).map(|event| (event.position.number, reason)));
                        at + 1
                    }
                    Some(Halt::Wants(rows)) => {
                        workspace.insert(rows.into_iter().map(|(table, key)| Loaded {
                            values: stored.get(&(table, key.clone())).cloned(),
                            table,
                            key,
                        }));
                        for scan in workspace.take_scans() {
                            workspace.insert_scanned(&scan, scanned(&stored, &scan));
                        }
                        at
                    }
                };
                rest = rest.get(next..).unwrap_or_default();
            }
            for change in workspace.changes() {
                let place = (change.table, change.key.clone());
                match change.values {
                    Some(values) => stored.insert(place, values.to_vec()),
                    None => stored.remove(&place),
                };
            }
        }
        (stored, refused)
    }
}

fn scanned(stored: &Rows, scan: &Scan) -> Vec<Loaded> {
    let rows = stored
        .iter()
        .filter(|((table, key), values)| *table == scan.table && scan.finds(key, values));
    let rows = rows.take(scan.limit).map(|((table, key), values)| Loaded {
        table: *table,
        key: key.clone(),
        values: Some(values.clone()),
    });
    rows.collect()
}
