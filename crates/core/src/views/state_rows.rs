//! State views: each aggregate's row derives from its state, which the view folds itself and keeps in a private table.
//!
//! The actor's state is never used, because it may include events that the view has not reached.
//!
//! Invariant: an aggregate's row and dead letter depend only on its newest state, not on how events were batched. So if
//! a state gives no valid row, the aggregate has a dead letter and no row, but its later events are still folded.

mod batch;
pub(crate) mod columns;
mod folder;
pub(crate) mod last_row;
pub(crate) mod stored;

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::Value as Json;
use serde_json::value::RawValue;

use self::folder::{Folder, refusal};
use self::stored::{StoredState, Update};
use super::event::{Batcher, Body, DecodedEvent, DifferenceReporter, Handler, Origin};
use crate::api::names::ShardId;
use crate::api::projection::extras::ColumnKind;
use crate::api::projection::row::{Row, Value};
use crate::api::projection::rows::Rows;
use crate::api::projection::table::{Column, ColumnType, Table};
use crate::api::projection::{EventMeta, Handled, HandlerError, Stop};
use crate::format::record::{Record, RecordView};
use crate::format::version;
use crate::replay::cache::{FoldCache, SharedState};
use crate::replay::fold::{LoadError, guarded};
use crate::replay::ports::Journal;
use crate::replay::rules::{DynState, Rules};

/// The name of a state view's private table. Its two underscores avoid a clash with the terms tables, which are named
/// `_COLUMN`.
pub const STATE_TABLE: &str = "__state";

const TIME_FORMS: &str = "the state's field must be an RFC 3339 time with `Z` or an offset (such as \
    2026-11-21T08:30:00Z) or integer epoch milliseconds, and no later than 9999-12-30T22:00:00Z";

/// The private table in which a state view keeps each aggregate's state, as [`stored`] describes. The column
/// `failure` says why the aggregate is parked.
pub(crate) fn state_table() -> Table {
    let table = Table::new(STATE_TABLE, "id").text("id");
    table.text("state").nullable().text("failure").nullable()
}

/// A fingerprint of a state's version and JSON Schema, ignoring descriptions.
pub fn state_identity(version: u16, schema: &Json) -> String {
    fn strip(value: &mut Json) {
        match value {
            Json::Object(fields) => {
                fields.retain(|name, field| name != "description" || !field.is_string());
                fields.values_mut().for_each(strip);
            }
            Json::Array(items) => items.iter_mut().for_each(strip),
            _ => {}
        }
    }
    let mut schema = schema.clone();
    strip(&mut schema);
    let hash = xxhash_rust::xxh3::xxh3_64(schema.to_string().as_bytes());
    format!("{version} {hash:016x}")
}

/// Finds a column with no matching field in the state's JSON Schema. Returns `None` if the schema might not list all
/// fields.
pub fn missing_field(table: &Table, schema: &Json) -> Option<String> {
    let fields = schema.get("properties")?.as_object()?;
    let is_open = ["oneOf", "anyOf", "allOf"].map(|union| schema.get(union).is_some());
    let mut columns = field_columns(table).filter(|_| !is_open.contains(&true));
    let missing = columns.find(|column| !fields.contains_key(&*column.name));
    missing.map(|column| column.name.to_string())
}

fn field_columns(table: &Table) -> impl Iterator<Item = &Column> {
    let columns = table.columns.iter();
    columns.filter(|column| {
        column.name != table.key && !crate::api::projection::extras::is_derived(&column.name)
    })
}

/// A custom mapping from state to row, instead of copying fields.
pub trait RowOfState: Debug + Send + Sync {
    fn row(&self, state: &DynState, meta: &EventMeta<'_>) -> Result<Option<Row>, HandlerError>;
}

#[derive(Debug, Clone)]
pub struct StateHandler {
    rules: Arc<dyn Rules>,
    row: Option<Arc<dyn RowOfState>>,
    /// Whether JSON columns keep the state's key order instead of sorting.
    pub keeps_key_order: bool,
    /// A handler with the view's previous code, and the reporter to notify if its state or row differs from this one's.
    pub cross_check: Option<Arc<(Self, DifferenceReporter)>>,
}

impl StateHandler {
    pub fn new(rules: Arc<dyn Rules>, row: Option<Arc<dyn RowOfState>>) -> Self {
        Self {
            rules,
            row,
            keeps_key_order: false,
            cross_check: None,
        }
    }
}

impl Handler for StateHandler {
    fn decode(&self, shard: ShardId, record: &Record, from: u64, out: &mut Vec<DecodedEvent>) {
        let last = record.last_sequence();
        if last < from.max(record.first_sequence) {
            return;
        }
        // Ignore an unreadable record here: folding it reports the error later.
        let view = RecordView::open(&record.bytes).ok();
        let metadata = view.as_ref().and_then(|view| view.metadata().ok());
        let origin = metadata.map(|it| Origin::new(it.principal, it.occurred_at(), it.pairs));
        let body: Box<dyn Body> = Box::new(StateEvent {
            handler: self.clone(),
            records: vec![record.clone()],
        });
        let origin = origin.unwrap_or_default();
        out.push(DecodedEvent::new(shard, record, last, origin, Ok(body)));
    }

    fn only(&self) -> Option<&[&'static str]> {
        None
    }
}

/// Merges each aggregate's events in the batch into its last event, and removes the earlier ones.
pub(crate) fn coalesce(events: &mut Vec<DecodedEvent>) {
    let mut records: HashMap<_, (usize, Vec<Record>)> = HashMap::new();
    for (at, event) in events.iter_mut().enumerate() {
        let stream = event.stream.clone();
        if let Some(body) = event.body_mut::<StateEvent>() {
            let (last, all) = records.entry(stream).or_default();
            *last = at;
            all.append(&mut body.records);
        }
    }
    for (last, all) in records.into_values() {
        if let Some(body) = events[last].body_mut::<StateEvent>() {
            body.records = all;
        }
    }
    events.retain(|event| (event.body::<StateEvent>()).is_none_or(|it| !it.records.is_empty()));
}

/// Consecutive records of one aggregate, handled as one event. If handling fails with a dead letter, the row changes
/// are still kept.
#[derive(Debug)]
pub(crate) struct StateEvent {
    handler: StateHandler,
    records: Vec<Record>,
}

impl Body for StateEvent {
    fn apply(&self, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
        self.write(None, meta, rows)
    }

    fn name(&self) -> Option<&'static str> {
        let view = RecordView::open(&self.records.last()?.bytes).ok()?;
        let last = view.events().last()?.ok()?;
        Some(self.handler.rules.identify(&last)?.0)
    }

    fn batcher(&self) -> Option<&dyn Batcher> {
        let handler = &self.handler;
        (handler.rules.revision().is_some() && handler.cross_check.is_none()).then_some(self)
    }
}

/// What one code version derives from an aggregate's records.
struct Derived {
    state: Arc<SharedState>,
    update: Update,
    row: Result<Option<Row>, HandlerError>,
}

/// The part of a result that is compared between a view's previous and current code. Error texts are left out, because
/// they contain source line numbers.
#[derive(PartialEq)]
enum Outcome {
    FoldRefused,
    RowRefused(Json),
    Row(Json, Option<Vec<Option<Value>>>),
}

/// The result of a fold that a batch has already made.
type Folded = Result<Arc<SharedState>, LoadError>;

impl StateEvent {
    /// A cross-check shares no folds, because it compares them.
    fn folder<'a>(&'a self, journal: Option<&'a dyn Journal>) -> Folder<'a> {
        let shared = journal.filter(|_| self.handler.cross_check.is_none());
        let cache = shared.map_or(FoldCache::none(), Journal::folds);
        Folder {
            rules: &*self.handler.rules,
            cache,
            stream: &self.records[0].stream,
        }
    }

    /// Writes the aggregate's state and row. Folds the records, unless the result is given.
    fn write(&self, folded: Option<Folded>, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
        let id = meta.aggregate_id;
        let mut stored = StoredState::read(rows, id)?;
        if rows.is_looking_ahead() {
            return Ok(());
        }
        let (tables, journal) = (rows.tables(), rows.journal());
        let journal = journal.as_deref();
        let derived = self.derive(folded, &mut stored, journal, meta, rows);
        if let Some((handler, reporter)) = self.handler.cross_check.as_deref() {
            let former = Self {
                handler: handler.clone(),
                records: self.records.clone(),
            };
            let expected = former.derive(None, &mut stored, None, meta, rows);
            if former.outcome(&expected, &tables[0])? != self.outcome(&derived, &tables[0])? {
                return Err(reporter.report().into());
            }
        }
        let (update, written) = match derived {
            Ok(Derived { update, row, .. }) => {
                (Some(update), row.and_then(|row| put_row(rows, id, row)))
            }
            Err(error) => (None, Err(error)),
        };
        let failure = match &written {
            Ok(()) => None,
            Err(HandlerError(Stop::Refused(reason))) => Some(reason),
            Err(_) => return written,
        };
        if failure.is_some() {
            self.withdraw_row(self.folder(journal), &mut stored, meta, rows)?;
        } else if stored.failure().is_some() {
            last_row::set(rows, id, None)?;
        }
        stored.write(rows, update, failure)?;
        written
    }

    fn derive(
        &self,
        folded: Option<Folded>,
        stored: &mut StoredState<'_>,
        journal: Option<&dyn Journal>,
        meta: &EventMeta<'_>,
        rows: &mut Rows<'_>,
    ) -> Result<Derived, HandlerError> {
        let folder = self.folder(journal);
        let state = match folded {
            Some(folded) => folded.map_err(refusal)?,
            None => catch_panic(|| folder.fold(stored, rows, &self.records))?,
        };
        // Until then, a member of an earlier release may fill the same tables.
        let has_tails = journal.is_some_and(|it| it.accepted_format() >= version::STATE_TAILS);
        let salt = has_tails.then(|| folder.cache.salt(folder.rules));
        let update = catch_panic(|| stored.update(folder.rules, &state, &self.records, salt))?;
        let row = self.row(&state.state, &rows.tables()[0], meta);
        Ok(Derived { state, update, row })
    }

    fn row(
        &self,
        state: &DynState,
        table: &Table,
        meta: &EventMeta<'_>,
    ) -> Result<Option<Row>, HandlerError> {
        catch_panic(|| match &self.handler.row {
            Some(row) => row.row(state, meta),
            None => self.fields(table, state).map(Some),
        })
    }

    /// Converts `derived` for comparison. Fails if the code could not run.
    fn outcome(
        &self,
        derived: &Result<Derived, HandlerError>,
        table: &Table,
    ) -> Result<Outcome, HandlerError> {
        let Derived { state, row, .. } = match derived {
            Ok(derived) => derived,
            Err(HandlerError(Stop::Refused(_))) => return Ok(Outcome::FoldRefused),
            Err(error) => return Err(error.clone()),
        };
        let state = self
            .handler
            .rules
            .state_value(&state.state)
            .unwrap_or_default();
        let values = |row: &Row| {
            let columns = table.columns.iter();
            columns.map(|it| row.get(&it.name).cloned()).collect()
        };
        match row {
            Ok(row) => Ok(Outcome::Row(state, row.as_ref().map(values))),
            Err(HandlerError(Stop::Refused(_))) => Ok(Outcome::RowRefused(state)),
            Err(error) => Err(error.clone()),
        }
    }

    /// Builds a row from the state's fields, matched by column name.
    fn fields(&self, table: &Table, state: &DynState) -> Result<Row, HandlerError> {
        let mut names = field_columns(table).map(|it| &*it.name);
        let state = self.handler.rules.state_fields(state, &mut names)?;
        let fields: BTreeMap<String, &RawValue> =
            serde_json::from_str(state.get()).unwrap_or_default();
        let mut row = Row::default();
        for column in field_columns(table) {
            let name = &column.name;
            let field = fields.get(&**name).map_or("null", |it| it.get());
            let value = value_of(table, column, field, self.handler.keeps_key_order)
                .filter(|it| column.nullable || *it != Value::Null);
            let column_error = || match field {
                "null" => table.column_error(
                    name,
                    "the state has no value for this column, which is not nullable",
                ),
                _ if column.column_type == ColumnType::Time => table.column_error(name, TIME_FORMS),
                _ => table.column_error(
                    name,
                    "the state's field has the wrong type, or is out of range",
                ),
            };
            row.push(name.clone(), value.ok_or_else(column_error)?);
        }
        Ok(row)
    }
}

/// Turns a panic into a refusal, preserving the kind of other errors.
fn catch_panic<T>(run: impl FnOnce() -> Result<T, HandlerError>) -> Result<T, HandlerError> {
    guarded(|| Ok(run())).map_err(HandlerError::refused)?
}

/// Writes an aggregate's row, or deletes it.
fn put_row(rows: &mut Rows<'_>, id: &str, row: Option<Row>) -> Handled {
    let Some(row) = row else {
        return rows.delete_at(0, id.into());
    };
    let row = keyed(row, &rows.tables()[0], id)?;
    rows.put_at(0, row)
}

/// The row with the aggregate's id as its key.
fn keyed(mut row: Row, table: &Table, id: &str) -> Result<Row, HandlerError> {
    match row.get(&table.key) {
        None => row.push(table.key.clone(), id.into()),
        Some(Value::Text(key)) if **key == *id => {}
        Some(_) => return Err(table.column_error(&table.key, "the key must be the aggregate's id")),
    }
    Ok(row)
}

/// Converts a state field's JSON to a column value. Times are RFC 3339 or epoch milliseconds. Numbers are parsed
/// without `serde_json`, because it may round their last digit.
fn value_of(table: &Table, column: &Column, field: &str, keeps_key_order: bool) -> Option<Value> {
    let text = || serde_json::from_str::<String>(field).ok();
    match (table.kind(&column.name), column.column_type) {
        _ if field == "null" => Some(Value::Null),
        (ColumnKind::Json, _) if keeps_key_order => Some(field.into()),
        (ColumnKind::List | ColumnKind::Json, _) => sorted(field).ok().map(Value::from),
        (ColumnKind::Float, _) => field.parse::<f64>().ok().map(Value::from),
        (_, ColumnType::Text) => text().map(Value::from),
        (_, ColumnType::Integer) => field.parse::<i64>().ok().map(Value::from),
        (_, ColumnType::Boolean) => field.parse::<bool>().ok().map(Value::from),
        (_, ColumnType::Time) => match text() {
            Some(text) => text.parse::<Timestamp>().ok().map(Value::from),
            None => Timestamp::from_millisecond(field.parse().ok()?)
                .ok()
                .map(Value::from),
        },
    }
}

/// Sorts object keys recursively, because key order is not part of a state.
pub(crate) fn sorted(json: &str) -> serde_json::Result<String> {
    let raw = |part: &RawValue| RawValue::from_string(sorted(part.get())?);
    match json.as_bytes().first() {
        Some(b'{') => {
            let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json)?;
            let fields = fields.iter().map(|(name, it)| Ok((name, raw(it)?)));
            serde_json::to_string(&fields.collect::<serde_json::Result<BTreeMap<_, _>>>()?)
        }
        Some(b'[') => {
            let items: Vec<&RawValue> = serde_json::from_str(json)?;
            serde_json::to_string(&items.into_iter().map(raw).collect::<Result<Vec<_>, _>>()?)
        }
        _ => Ok(json.to_owned()),
    }
}
