//! Generates multi-row SQL statements from a table definition.
//!
//! Names come from definitions that were validated at registration; values are always bound, never
//! interpolated. Invariant: each table has few distinct statement texts, so prepared statements are
//! reused.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use phalanx_actors::projection::{
    Column, ColumnKind, ColumnType, Key, Table, Value, float_text_column,
};
use phalanx_actors::views::{Change, Columns, Dialect, Loaded, SUM_COLUMN, Scan, Stored, quoted};
use sqlx::postgres::PgConnection;
use sqlx::sqlite::SqliteConnection;

use super::database::{Connection, answered, bind, query};
use super::fields::number;
use super::postgres;
use super::postgres::indexes::Indexes;
use super::sqlite::checksums::{RowChecksums, TableDigest, stored};
use super::sqlite::update::{MAX_VARIABLES, Texts, Updates};
use crate::state::error::StoreError;

/// The batch sizes, in rows, for which SQLite write statements are prepared.
const CHUNKS: [usize; 4] = [128, 16, 4, 1];

/// The batch sizes, in keys, for which SQLite read statements are prepared. A read is padded to the next size by
/// repeating its last key, which costs less than running another statement.
const READS: [usize; 8] = [128, 64, 32, 16, 8, 4, 2, 1];

/// The maximum number of rows per PostgreSQL statement. The SQL text is the same for any number of rows.
const ARRAY: usize = 1000;

pub(crate) fn column_types(table: &Table) -> Vec<ColumnType> {
    table.columns.iter().map(|c| c.column_type).collect()
}

/// The names of columns, separated by commas.
pub(crate) fn column_list<'a>(columns: impl IntoIterator<Item = &'a Column>) -> String {
    let names = columns.into_iter().map(|column| quoted(&column.name));
    names.collect::<Vec<String>>().join(", ")
}

/// The select list through which SQL queries see a table: its visible columns, with floats as numbers.
pub(crate) fn shown_columns(table: &Table) -> String {
    let shown = |column: &Column| {
        let name = quoted(&column.name);
        if table.kind(&column.name) != ColumnKind::Float {
            return name;
        }
        let text = quoted(&float_text_column(&column.name));
        format!("CAST({text} AS DOUBLE PRECISION) AS {name}")
    };
    table.shown().map(shown).collect::<Vec<String>>().join(", ")
}

/// A table's select list, including the checksum in SQLite.
pub(crate) fn read_columns(table: &Table, dialect: Dialect) -> String {
    match dialect {
        Dialect::Sqlite => format!("{}, {}", column_list(&table.columns), quoted(SUM_COLUMN)),
        Dialect::Postgres => column_list(&table.columns),
    }
}

/// The types of `read_columns`.
pub(crate) fn read_types(table: &Table, dialect: Dialect) -> Vec<ColumnType> {
    let mut types = column_types(table);
    if dialect == Dialect::Sqlite {
        types.push(ColumnType::Integer);
    }
    types
}

/// The statements of one stored table.
#[derive(Debug)]
pub(crate) struct TableSql {
    sums: RowChecksums,
    types: Vec<ColumnType>,
    read_types: Vec<ColumnType>,
    key_at: usize,
    insert: Texts,
    /// SQLite only; PostgreSQL uses upserts.
    updates: Updates,
    delete: Texts,
    select: Texts,
    /// A `SELECT` of all rows. `scan` adds a `WHERE` clause to it, using the quoted column names in `names`.
    select_all: String,
    names: Vec<String>,
    /// The PostgreSQL indexes for which a row may be too long.
    indexes: Indexes,
}

impl TableSql {
    pub(crate) fn new(table: &Table, dialect: Dialect, stored_as: &str) -> Self {
        let name = quoted(stored_as);
        let key = quoted(&table.key);
        let columns = read_columns(table, dialect);
        let conflict = match dialect {
            // SQLite needs no upsert clause, because the row is known to be absent.
            Dialect::Sqlite => String::new(),
            Dialect::Postgres => on_conflict(table),
        };
        let types = column_types(table);
        let of = |sizes: &[usize], text: &dyn Fn(usize) -> String| -> Texts {
            let sizes = match dialect {
                Dialect::Sqlite => sizes,
                Dialect::Postgres => &[1],
            };
            sizes
                .iter()
                .map(|rows| (*rows, Arc::from(text(*rows))))
                .collect()
        };
        let keys = |rows| match dialect {
            Dialect::Sqlite => format!("{key} IN ({})", placeholders(rows)),
            Dialect::Postgres => format!("{key} = ANY($1)"),
        };
        let source = |rows| match dialect {
            Dialect::Sqlite => {
                let row = format!("({})", placeholders(types.len() + 1));
                format!("VALUES {}", vec![&*row; rows].join(", "))
            }
            Dialect::Postgres => {
                let arrays = (1..).zip(&types);
                let arrays: Vec<String> = arrays
                    .map(|(n, t)| format!("${n}::{}", postgres::array_type(*t)))
                    .collect();
                format!("SELECT * FROM UNNEST({})", arrays.join(", "))
            }
        };
        let fits = |rows: &usize| rows * (types.len() + 1) <= MAX_VARIABLES;
        let insert_chunks: Vec<usize> = CHUNKS.into_iter().filter(fits).collect();
        Self {
            sums: RowChecksums::new(stored_as, table.key_at()),
            read_types: read_types(table, dialect),
            key_at: table.key_at(),
            insert: of(&insert_chunks, &|rows| {
                let source = source(rows);
                format!("INSERT INTO {name} ({columns}) {source}{conflict}")
            }),
            updates: Updates::new(table, stored_as),
            delete: of(&CHUNKS, &|rows| {
                format!("DELETE FROM {name} WHERE {}", keys(rows))
            }),
            select: of(&READS, &|rows| {
                format!("SELECT {columns} FROM {name} WHERE {}", keys(rows))
            }),
            select_all: format!("SELECT {columns} FROM {name}"),
            names: table.columns.iter().map(|c| quoted(&c.name)).collect(),
            indexes: Indexes::new(table, stored_as),
            types,
        }
    }

    /// Writes this table's changes. With SQLite, each change must carry its old row, and `tally` (the table's row count
    /// and checksum) is updated.
    ///
    /// # Errors
    /// If a statement fails, or the stored rows are not as expected.
    pub(crate) async fn write(
        &mut self,
        connection: Connection<'_>,
        mut changes: Vec<Change<'_>>,
        tally: &mut TableDigest,
    ) -> Result<(), StoreError> {
        match connection {
            Connection::Sqlite(connection) => {
                // SQLite stores rows in key order, so writing in that order visits each page once.
                changes.sort_unstable_by(|one, other| one.key.cmp(other.key));
                self.write_rows(connection, &changes, tally).await
            }
            Connection::Postgres(connection) => {
                let puts: Vec<_> = changes.iter().filter_map(|change| change.values).collect();
                self.indexes.drop_outgrown(connection, &puts).await?;
                let removed = changes.iter().filter(|change| change.values.is_none());
                let removed: Vec<&Key> = removed.map(|change| change.key).collect();
                Ok(self.write_arrays(connection, puts, &removed).await?)
            }
        }
    }

    async fn write_rows(
        &mut self,
        connection: &mut SqliteConnection,
        changes: &[Change<'_>],
        tally: &mut TableDigest,
    ) -> Result<(), StoreError> {
        let Sorted {
            removed,
            added,
            altered,
        } = self.sorted(changes, tally)?;
        let mut done = 0;
        for (keys, text) in chunked(&self.delete, &removed) {
            let query = keys.iter().copied().fold(query(Arc::clone(text)), bind);
            done += query.execute(&mut *connection).await?.rows_affected();
        }
        for (set, rows) in altered {
            let places = self.updates.places(set);
            let key_at = self.key_at;
            for (rows, text) in chunked(self.updates.texts(set), &rows) {
                let mut query = query(Arc::clone(text));
                for (row, sum) in rows {
                    let at = |at: &usize| row.get(*at).unwrap_or(&Value::Null);
                    query = places.iter().map(at).fold(query, bind);
                    query = bind(bind(query, sum), at(&key_at));
                }
                done += query.execute(&mut *connection).await?.rows_affected();
            }
        }
        for (rows, text) in chunked(&self.insert, &added) {
            let mut query = query(Arc::clone(text));
            for (row, sum) in rows {
                query = bind(row.iter().fold(query, bind), sum);
            }
            done += query.execute(&mut *connection).await?.rows_affected();
        }
        let wanted = changes.len() as u64;
        if done != wanted {
            let what = format!("a write affected {done} rows instead of {wanted}");
            return Err(self.sums.damaged(&what));
        }
        Ok(())
    }

    /// Groups changes by the kind of SQL statement that they need.
    fn sorted<'a>(
        &self,
        changes: &[Change<'a>],
        tally: &mut TableDigest,
    ) -> Result<Sorted<'a>, StoreError> {
        let mut sorted = Sorted::default();
        let mut buffer = Vec::new();
        for change in changes {
            let known = match change.stored {
                Stored::Row(row) => Some(row),
                Stored::Absent => None,
                Stored::Unknown => {
                    return Err(self
                        .sums
                        .damaged("the old value of a changed row was not loaded"));
                }
            };
            if let Some(known) = known {
                tally.take(self.sums.of_with(&mut buffer, known));
            }
            let Some(values) = change.values else {
                sorted.removed.push(change.key);
                continue;
            };
            let sum = self.sums.of_with(&mut buffer, values);
            tally.add(sum);
            let row = (values, stored(sum));
            if known.is_some() {
                let set = self.updates.set_for(change.columns);
                sorted.altered.entry(set).or_default().push(row);
            } else {
                sorted.added.push(row);
            }
        }
        Ok(sorted)
    }

    async fn write_arrays(
        &self,
        connection: &mut PgConnection,
        puts: Vec<&[Value]>,
        removed: &[&Key],
    ) -> Result<(), sqlx::Error> {
        let key_type = self.key_type();
        for (keys, text) in in_arrays(&self.delete, removed) {
            let keys = keys.iter().copied();
            let query = postgres::bind_column(postgres::query(Arc::clone(text)), key_type, keys);
            answered(query.execute(&mut *connection)).await?;
        }
        let Some((_, text)) = self.insert.first() else {
            return Ok(());
        };
        for rows in puts.chunks(ARRAY) {
            let columns = self.types.iter().enumerate();
            let query = columns.fold(postgres::query(Arc::clone(text)), |query, (at, column)| {
                let values = rows.iter().map(|row| row.get(at).unwrap_or(&Value::Null));
                postgres::bind_column(query, *column, values)
            });
            answered(query.execute(&mut *connection)).await?;
        }
        Ok(())
    }

    fn key_type(&self) -> ColumnType {
        let found = self.types.get(self.key_at).copied();
        found.unwrap_or(ColumnType::Text)
    }

    /// Appends an entry to `out` for each key, whether or not its row exists.
    pub(crate) async fn load(
        &self,
        connection: Connection<'_>,
        table: usize,
        keys: &[Key],
        out: &mut Vec<Loaded>,
    ) -> Result<(), StoreError> {
        let rows = match connection {
            Connection::Sqlite(connection) => self.select_in(connection, keys).await?,
            Connection::Postgres(connection) => self.select_any(connection, keys).await?,
        };
        let key_of = |values: &Vec<Value>| values.get(self.key_at).cloned().unwrap_or(Value::Null);
        if rows.len() < keys.len() {
            let found: HashSet<Key> = rows.iter().map(key_of).collect();
            let absent = keys.iter().filter(|key| !found.contains(key));
            out.extend(absent.map(|key| Loaded {
                table,
                key: key.clone(),
                values: None,
            }));
        }
        out.extend(rows.into_iter().map(|values| Loaded {
            table,
            key: key_of(&values),
            values: Some(values),
        }));
        Ok(())
    }

    /// Reads the rows that match `scan`.
    pub(crate) async fn scan(
        &self,
        mut connection: Connection<'_>,
        scan: &Scan,
    ) -> Result<Vec<Loaded>, StoreError> {
        let (condition, mut values) = match (scan.column, &scan.value) {
            (Scan::OWNER, Value::Text(id)) => self.owned_by(id),
            (column, value) => (format!("{} = ?", self.name(column)), vec![value.clone()]),
        };
        values.push(number(scan.limit as u64));
        let text = format!("{} WHERE {condition} LIMIT ? + 0", self.select_all);
        let has_sums = matches!(connection, Connection::Sqlite(_));
        let rows = connection.rows(text, &values, &self.read_types).await?;
        let mut loaded = Vec::with_capacity(rows.len());
        for row in rows {
            let row = if has_sums {
                self.sums.open(row)?.0
            } else {
                row
            };
            loaded.push(Loaded {
                table: scan.table,
                key: row.get(self.key_at).cloned().unwrap_or(Value::Null),
                values: Some(row),
            });
        }
        Ok(loaded)
    }

    /// Passes the rows of one aggregate, or all rows, to `take` until it returns `false`.
    pub(crate) async fn each(
        &self,
        mut connection: Connection<'_>,
        owner: Option<&str>,
        take: &mut (dyn FnMut(Vec<Value>) -> bool + Send),
    ) -> Result<(), StoreError> {
        let (text, values) = match owner.map(|id| self.owned_by(id)) {
            Some((condition, values)) => (format!("{} WHERE {condition}", self.select_all), values),
            None => (self.select_all.clone(), Vec::new()),
        };
        let (has_sums, mut damage) = (matches!(connection, Connection::Sqlite(_)), None);
        let mut open = |row: Vec<Value>| {
            if !has_sums {
                return take(row);
            }
            let opened = self.sums.open(row).map_err(|error| damage = Some(error));
            opened.is_ok_and(|(values, _)| take(values))
        };
        (connection.each(text, &values, &self.read_types, &mut open)).await?;
        damage.map_or(Ok(()), Err)
    }

    fn name(&self, column: usize) -> &str {
        self.names.get(column).map_or("NULL", String::as_str)
    }

    /// The condition for the rows of an aggregate, and its parameters.
    fn owned_by(&self, id: &str) -> (String, Vec<Value>) {
        // `0` follows `/` in ASCII, so this range covers the prefix `id/`.
        let values = [id.to_owned(), format!("{id}/"), format!("{id}0")].map(Value::from);
        let key = self.name(self.key_at);
        let condition = format!("{key} = ? OR ({key} >= ? AND {key} < ?)");
        (condition, values.into())
    }

    async fn select_in(
        &self,
        connection: &mut SqliteConnection,
        keys: &[Key],
    ) -> Result<Vec<Vec<Value>>, StoreError> {
        let mut found = Vec::with_capacity(keys.len());
        for (keys, text) in filled(&self.select, keys) {
            let query = keys.fold(query(Arc::clone(text)), bind);
            for row in &query.fetch_all(&mut *connection).await? {
                let row = super::database::read(row, &self.read_types)?;
                found.push(self.sums.open(row)?.0);
            }
        }
        Ok(found)
    }

    async fn select_any(
        &self,
        connection: &mut PgConnection,
        keys: &[Key],
    ) -> Result<Vec<Vec<Value>>, sqlx::Error> {
        let mut found = Vec::with_capacity(keys.len());
        for (keys, text) in in_arrays(&self.select, keys) {
            let query = postgres::query(Arc::clone(text));
            let query = postgres::bind_column(query, self.key_type(), keys.iter());
            for row in &answered(query.fetch_all(&mut *connection)).await? {
                found.push(postgres::read(row, &self.types)?);
            }
        }
        Ok(found)
    }
}

/// A row and its checksum.
type Summed<'a> = (&'a [Value], Value);

/// Changes, grouped by the kind of SQL statement that they need.
#[derive(Debug, Default)]
struct Sorted<'a> {
    removed: Vec<&'a Key>,
    added: Vec<Summed<'a>>,
    altered: BTreeMap<Columns, Vec<Summed<'a>>>,
}

/// PostgreSQL's upsert clause.
fn on_conflict(table: &Table) -> String {
    let key = quoted(&table.key);
    let columns = table.columns.iter().filter(|c| c.name != table.key);
    let sets: Vec<String> = columns
        .map(|column| quoted(&column.name))
        .map(|column| format!("{column} = excluded.{column}"))
        .collect();
    if sets.is_empty() {
        format!(" ON CONFLICT ({key}) DO NOTHING")
    } else {
        format!(" ON CONFLICT ({key}) DO UPDATE SET {}", sets.join(", "))
    }
}

/// A list of `count` SQL placeholders, such as `?, ?, ?`.
pub(crate) fn placeholders(count: usize) -> String {
    vec!["?"; count].join(", ")
}

/// Splits `items` into chunks that match the statement sizes.
fn chunked<'a, T>(
    texts: &'a [(usize, Arc<str>)],
    mut items: &'a [T],
) -> impl Iterator<Item = (&'a [T], &'a Arc<str>)> {
    std::iter::from_fn(move || {
        let (size, text) = texts.iter().find(|(size, _)| *size <= items.len())?;
        let (piece, rest) = items.split_at_checked(*size)?;
        items = rest;
        Some((piece, text))
    })
}

/// Splits `items` into chunks that fit the largest prepared statement. Pads the last chunk to the nearest statement
/// size by repeating its last item.
fn filled<'a, T>(
    texts: &'a [(usize, Arc<str>)],
    items: &'a [T],
) -> impl Iterator<Item = (impl Iterator<Item = &'a T>, &'a Arc<str>)> {
    let largest = texts.first().map_or(1, |(size, _)| *size);
    items.chunks(largest).filter_map(|piece| {
        let fits = |(size, _): &&(usize, Arc<str>)| *size >= piece.len();
        let (size, text) = texts.iter().rev().find(fits)?;
        let fill = piece.last().into_iter().cycle();
        Some((piece.iter().chain(fill).take(*size), text))
    })
}

/// Splits `items` into chunks of at most [`ARRAY`], which share one statement.
fn in_arrays<'a, T>(
    texts: &'a [(usize, Arc<str>)],
    items: &'a [T],
) -> impl Iterator<Item = (&'a [T], &'a Arc<str>)> {
    let text = texts.first().map(|(_, text)| text);
    items
        .chunks(ARRAY)
        .filter_map(move |piece| Some((piece, text?)))
}
