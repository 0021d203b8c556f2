//! Keeps the last valid row of a parked aggregate, which is never served. It tells whose rows the aggregate affects.
//!
//! It is stored in the state table under the key `ID/row`, so an erasure deletes it with the aggregate's other rows. Its
//! values are a JSON array in the column `failure`. Invariant: it does not depend on how events were batched.

use serde_json::Value as Json;

use super::folder::Folder;
use super::stored::StoredState;
use super::{STATE_TABLE, StateEvent, catch_panic, put_row};
use crate::api::projection::row::{Row, Value, moment};
use crate::api::projection::rows::Rows;
use crate::api::projection::table::{Column, ColumnType, Table};
use crate::api::projection::{EventMeta, Handled, HandlerError, Stop};
use crate::replay::fold::Replayed;
use crate::views::event::Handler as _;

/// Follows the aggregate's id in the key of its last valid row.
pub const LAST_ROW_SUFFIX: &str = "/row";

/// Reads the stored values of a last valid row of `table`.
#[must_use]
pub fn read_last_row(table: &Table, stored: &str) -> Option<Vec<Value>> {
    let values: Vec<Json> = serde_json::from_str(stored).ok()?;
    let value = |(column, json): (&Column, &Json)| match column.column_type {
        _ if json.is_null() => Some(Value::Null),
        ColumnType::Text => json.as_str().map(Value::from),
        ColumnType::Integer => json.as_i64().map(Value::from),
        ColumnType::Boolean => json.as_bool().map(Value::from),
        ColumnType::Time => json.as_i64().and_then(moment).map(Value::from),
    };
    table.columns.iter().zip(&values).map(value).collect()
}

fn to_json(values: &[Value]) -> String {
    let json = values.iter().map(|value| match value {
        Value::Null => Json::Null,
        Value::Text(text) => Json::from(&**text),
        Value::Integer(number) => Json::from(*number),
        Value::Boolean(truth) => Json::from(*truth),
        Value::Time(time) => Json::from(time.as_microsecond()),
    });
    json.collect::<Json>().to_string()
}

/// Stores an aggregate's last valid row, or deletes it.
pub(super) fn set(rows: &mut Rows<'_>, id: &str, values: Option<&[Value]>) -> Handled {
    let (states, key) = (
        rows.any_table(STATE_TABLE)?,
        format!("{id}{LAST_ROW_SUFFIX}"),
    );
    let Some(values) = values else {
        return rows.delete_at(states, key.into());
    };
    let row = Row::default().with("id", key).with("state", Value::Null);
    rows.put_at(states, row.with("failure", to_json(values)))
}

impl StateEvent {
    /// Withdraws the row of an aggregate whose newest state gives no valid one. `stored` is its state before this event.
    pub(super) fn withdraw_row(
        &self,
        folder: Folder<'_>,
        stored: &mut StoredState<'_>,
        meta: &EventMeta<'_>,
        rows: &mut Rows<'_>,
    ) -> Handled {
        let (id, tables) = (meta.aggregate_id, rows.tables());
        // A cache miss runs this again, so it should come before the folds.
        rows.values_at(0, id.into())?;
        let mut was_valid = stored.failure().is_none();
        // The records were folded together, but a state between them may give the last valid row.
        let put_earlier_rows = || {
            let earlier = &self.records[..self.records.len() - 1];
            if earlier.is_empty() {
                return Ok(());
            }
            let mut folded = Replayed::clone(&*folder.fold(stored, rows, &[])?);
            let mut steps = Vec::new();
            for record in stored.unfolded(folded.sequence, earlier)? {
                (self.handler).decode(meta.position.shard, record, 1, &mut steps);
            }
            for (event, step) in (steps.iter()).filter_map(|it| Some((it, it.body::<Self>()?))) {
                folder.fold_onto(&mut folded, &step.records)?;
                let row = self.row(&folded.state, &tables[0], &event.meta());
                match row.and_then(|row| put_row(rows, id, row)) {
                    Ok(()) => was_valid = true,
                    Err(HandlerError(Stop::Refused(_))) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        };
        match catch_panic(put_earlier_rows) {
            Ok(()) | Err(HandlerError(Stop::Refused(_))) => {}
            Err(error) => return Err(error),
        }
        if was_valid {
            let last = rows.values_at(0, id.into())?;
            set(rows, id, last.as_deref())?;
        }
        rows.delete_at(0, id.into())
    }
}
