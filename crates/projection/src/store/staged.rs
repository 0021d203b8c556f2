//! Stages the rows of a bulk load in a separate table, until they are applied to the view's tables. The rows are
//! stored in numbered batches called *slices*.
//!
//! During the load, the build's metadata lists the staging table as one of its tables. So checksums, scrubs and purges
//! cover it.
//!
//! Invariant: slices are applied only if the `SEAL` marker row exists. That row is written in the transaction that
//! advances the view's offsets.

use std::fmt::Write as _;

use phalanx_actors::names::Position;
use phalanx_actors::projection::{ColumnType, Key, Table, Value, moment};
use phalanx_actors::views::{Change, Columns, Dialect, Stored, create_table, quoted};

use super::Store;
use super::sql::TableSql;
use super::sqlite::checksums::TableDigest;
use super::sqlite::commit_digest;
use crate::state::build::Build;
use crate::state::error::StoreError;
use crate::state::stored::STAGED_TABLE;

/// The id of the empty marker row that is written once all rows of the bulk load are staged.
pub(crate) const SEAL: i64 = i64::MAX;

pub(super) fn table() -> Table {
    Table::new(STAGED_TABLE, "id").integer("id").text("slice")
}

/// Appends a value to `out`, in the format in which staged rows are stored.
pub(crate) fn encode(value: &Value, out: &mut String) {
    // Writing to a string cannot fail.
    let _written = match value {
        Value::Null => out.write_str("0n"),
        Value::Text(text) => return encode_text(text, out),
        Value::Integer(number) => write!(out, "{number}i"),
        Value::Boolean(yes) => write!(out, "{}b", u8::from(*yes)),
        Value::Time(time) => write!(out, "{}t", time.as_microsecond()),
    };
}

/// [`encode`] for a text that is not held in a `Value`.
pub(crate) fn encode_text(text: &str, out: &mut String) {
    // Writing to a string cannot fail.
    let _written = write!(out, "{}s{text}", text.len());
}

/// Appends the number of values, followed by the values. A deleted row has no values.
pub(crate) fn encode_row(row: Option<&[Value]>, out: &mut String) {
    let row = row.unwrap_or_default();
    encode(&Value::Integer(row.len() as i64), out);
    row.iter().for_each(|value| encode(value, out));
}

/// An encoded value that borrows its text. Values of one type compare as they do once decoded.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Encoded<'a> {
    tag: u8,
    /// Empty unless the value is a text.
    pub(crate) text: &'a str,
    number: i64,
}

/// Reads encoded values in order.
pub(crate) struct Decoder<'a>(pub(crate) &'a str);

impl<'a> Decoder<'a> {
    pub(crate) fn encoded(&mut self) -> Option<Encoded<'a>> {
        let at = self.0.bytes().position(|it| it.is_ascii_lowercase())?;
        let (number, tag) = (self.0[..at].parse::<i64>().ok()?, self.0.as_bytes()[at]);
        let length = usize::try_from(if tag == b's' { number } else { 0 }).ok()?;
        let text;
        (text, self.0) = self.0[at + 1..].split_at_checked(length)?;
        Some(Encoded { tag, text, number })
    }

    fn try_value(&mut self) -> Option<Value> {
        let Encoded { tag, text, number } = self.encoded()?;
        match tag {
            b'n' => Some(Value::Null),
            b's' => Some(text.into()),
            b'i' => Some(Value::Integer(number)),
            b'b' => Some(Value::Boolean(number != 0)),
            b't' => moment(number).map(Value::Time),
            _ => None,
        }
    }

    pub(crate) fn value(&mut self) -> Result<Value, StoreError> {
        self.try_value().ok_or_else(unreadable)
    }

    pub(crate) fn number(&mut self) -> Result<usize, StoreError> {
        match self.value()? {
            Value::Integer(number) => usize::try_from(number).map_err(|_| unreadable()),
            _ => Err(unreadable()),
        }
    }

    pub(crate) fn row(&mut self) -> Result<Option<Vec<Value>>, StoreError> {
        let count = self.number()?;
        let mut row = Vec::with_capacity(count.min(self.0.len()));
        for _ in 0..count {
            row.push(self.value()?);
        }
        Ok((count > 0).then_some(row))
    }
}

fn unreadable() -> StoreError {
    StoreError::Damaged {
        table: STAGED_TABLE.to_owned(),
        what: "failed to decode rows that were staged during a view rebuild".to_owned(),
    }
}

/// Builds a `Change` with a dummy position, which is safe because no subscriber sees it.
pub(crate) fn change<'a>(
    table: usize,
    key: &'a Key,
    stored: Stored<'a>,
    values: Option<&'a [Value]>,
) -> Change<'a> {
    let columns = match (stored, values) {
        (Stored::Absent, None) => Columns::NONE,
        (Stored::Row(old), Some(new)) => Columns::differing(old, new),
        _ => Columns::ALL,
    };
    let position = Position {
        shard: 0,
        number: 0,
    };
    Change {
        table,
        key,
        values,
        stored,
        columns,
        position,
    }
}

/// A build's staging table for bulk loads.
pub(crate) struct StagedTable {
    stored_as: String,
    sql: TableSql,
}

impl StagedTable {
    pub(crate) fn of(build: &Build, dialect: Dialect) -> Self {
        let stored_as = build.stored_as(STAGED_TABLE);
        let sql = TableSql::new(&table(), dialect, &stored_as);
        Self { stored_as, sql }
    }

    /// Adds or removes the staging table in the build's metadata. Returns the new metadata checksum.
    pub(crate) async fn set_listed(
        &self,
        store: &mut Store,
        build: &Build,
        is_listed: bool,
    ) -> Result<u64, StoreError> {
        let mut tables = build.tables.clone();
        if is_listed {
            tables.push(table());
            for text in create_table(&table(), store.dialect(), &self.stored_as) {
                store
                    .run(&text.replacen("TABLE", "TABLE IF NOT EXISTS", 1), &[])
                    .await?;
            }
        }
        let tables = serde_json::to_string(&tables).map_err(|error| StoreError::Build {
            build: build.id,
            reason: error.to_string(),
        })?;
        let text = "UPDATE phalanx_builds SET tables = ? WHERE id = ?";
        store
            .run(text, &[tables.as_str().into(), build.id.into()])
            .await?;
        Ok(commit_digest::metadata_checksum(
            &build.name,
            build.version,
            &tables,
        ))
    }

    pub(crate) async fn put(
        &mut self,
        store: &mut Store,
        number: i64,
        slice: &str,
        tally: &mut TableDigest,
    ) -> Result<(), StoreError> {
        let row = [Value::Integer(number), slice.into()];
        let added = vec![change(0, &row[0], Stored::Absent, Some(row.as_slice()))];
        Box::pin(self.sql.write(store.connection()?, added, tally)).await
    }

    /// Deletes and returns the first slice. If staging never completed, the slice is still deleted, but an empty string
    /// is returned.
    pub(crate) async fn take(
        &mut self,
        store: &mut Store,
        tally: &mut TableDigest,
    ) -> Result<Option<String>, StoreError> {
        let name = quoted(&self.stored_as);
        let text = format!("SELECT (SELECT min(id) FROM {name}), (SELECT max(id) FROM {name})");
        let ends = store
            .rows(&text, &[], &[ColumnType::Integer; 2])
            .await?
            .concat();
        let [first @ Value::Integer(_), Value::Integer(last)] = ends.as_slice() else {
            return Ok(None);
        };
        let (keys, mut found) = (std::slice::from_ref(first), Vec::new());
        Box::pin(self.sql.load(store.connection()?, 0, keys, &mut found)).await?;
        let row = found.pop().and_then(|it| it.values).unwrap_or_default();
        let [_, Value::Text(slice)] = row.as_slice() else {
            return Err(unreadable());
        };
        let removed = vec![change(0, first, Stored::Row(&row), None)];
        Box::pin(self.sql.write(store.connection()?, removed, tally)).await?;
        Ok(Some(if *last == SEAL {
            slice.to_string()
        } else {
            String::new()
        }))
    }

    /// Drops the empty staging table. Call this outside a transaction. If the table is locked, for example by a
    /// database backup, it stays until the view build's other tables are dropped.
    pub(crate) async fn remove(&self, store: &mut Store) {
        let text = format!("DROP TABLE IF EXISTS {}", quoted(&self.stored_as));
        let dropped = match store.is_shared() {
            true => store.run_with_lock_timeout(&text).await,
            false => store.run(&text, &[]).await.map(drop),
        };
        if let Err(error) = dropped {
            phalanx_base::debug!(%error, "failed to drop an empty table of staged rows");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_stays_readable() {
        let time = Value::Time(moment(-1).unwrap());
        let row = vec![
            Value::Null,
            "é1s".into(),
            "".into(),
            Value::Integer(-7),
            true.into(),
            time,
        ];
        let mut text = String::new();
        encode_row(Some(row.as_slice()), &mut text);
        assert_eq!(text, "6i0n4sé1s0s-7i1b-1t");
        assert_eq!(Decoder(&text).row().unwrap(), Some(row));
        assert_eq!(Decoder("0i").row().unwrap(), None);
        for (end, _) in text.char_indices() {
            assert!(Decoder(&text[..end]).row().is_err());
        }
    }
}
