//! Values and rows. A row is a set of named values, validated against a table when written to it.

use std::borrow::Cow;
use std::sync::Arc;

use jiff::Timestamp;

use super::HandlerError;
use super::table::Table;

/// The value of a column.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Value {
    /// Null.
    Null,
    /// Text.
    Text(Arc<str>),
    /// A 64-bit signed integer.
    Integer(i64),
    /// A boolean.
    Boolean(bool),
    /// A timestamp with microsecond precision.
    Time(Timestamp),
}

/// The value of a key column.
pub type Key = Value;

impl Value {
    /// A timestamp, truncated to the microseconds that are stored.
    #[must_use]
    pub fn time(time: Timestamp) -> Self {
        Self::Time(moment(time.as_microsecond()).unwrap_or(time))
    }
}

/// Converts microseconds since the Unix epoch to a timestamp; `None` if out of range. Unlike jiff's constructor, this
/// accepts every microsecond of the last supported second.
#[must_use]
pub fn moment(us: i64) -> Option<Timestamp> {
    let (seconds, rest) = (us.div_euclid(1_000_000), us.rem_euclid(1_000_000));
    let nanos = i32::try_from(rest * 1_000).ok()?;
    Timestamp::new(seconds, nanos).ok()
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.into())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::Text(text.into())
    }
}

impl From<&String> for Value {
    fn from(text: &String) -> Self {
        Self::Text(text.as_str().into())
    }
}

impl From<i64> for Value {
    fn from(number: i64) -> Self {
        Self::Integer(number)
    }
}

macro_rules! from_integers {
    ($($integer:ty),*) => {$(
        impl From<$integer> for Value {
            fn from(number: $integer) -> Self {
                Self::Integer(number.into())
            }
        }
    )*};
}

from_integers!(i8, i16, i32, u8, u16, u32);

/// A number beyond `i64::MAX` becomes its digits, which an integer column refuses.
impl From<u64> for Value {
    fn from(number: u64) -> Self {
        i64::try_from(number).map_or_else(|_| number.to_string().into(), Self::Integer)
    }
}

impl From<usize> for Value {
    fn from(number: usize) -> Self {
        (number as u64).into()
    }
}

impl From<bool> for Value {
    fn from(yes: bool) -> Self {
        Self::Boolean(yes)
    }
}

impl From<Timestamp> for Value {
    fn from(time: Timestamp) -> Self {
        Self::time(time)
    }
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

/// A row: values by column name.
#[derive(Debug, Clone, Default)]
pub struct Row {
    /// The values of a row that was read from a table. Cleared when a column is added or removed; `built` is used then.
    stored: Option<StoredRow>,
    /// The row's columns and values. Used only while `stored` is `None`.
    built: Vec<(Cow<'static, str>, Value)>,
}

/// A row of `tables[table]`, shared copy-on-write with the cache.
#[derive(Debug, Clone)]
struct StoredRow {
    tables: Arc<[Table]>,
    table: usize,
    values: Arc<[Value]>,
}

impl StoredRow {
    fn values(&self) -> impl Iterator<Item = (&Cow<'static, str>, &Value)> {
        let columns = self.tables.get(self.table).into_iter();
        let columns = columns.flat_map(|table| &table.columns);
        columns.map(|column| &column.name).zip(&*self.values)
    }

    /// The value of a column, to be replaced. Shared values are copied first.
    fn value_mut(&mut self, column: &str) -> Option<&mut Value> {
        let at = self.tables.get(self.table)?.column_at(column)?;
        Arc::make_mut(&mut self.values).get_mut(at)
    }
}

impl PartialEq for Row {
    fn eq(&self, other: &Self) -> bool {
        self.values().eq(other.values())
    }
}

impl Eq for Row {}

impl Row {
    /// Returns the row with this column set.
    #[must_use]
    pub fn with(mut self, column: &'static str, value: impl Into<Value>) -> Self {
        self.set(column, value);
        self
    }

    /// Sets the value of a column.
    pub fn set(&mut self, column: &'static str, value: impl Into<Value>) {
        let value = value.into();
        if let Some(slot) = self.stored.as_mut().and_then(|row| row.value_mut(column)) {
            *slot = value;
            return;
        }
        let own = self.own();
        match own.iter_mut().find(|(name, _)| *name == column) {
            Some((_, slot)) => *slot = value,
            None => own.push((Cow::Borrowed(column), value)),
        }
    }

    /// The value of a column; `None` when the row has no such column.
    #[must_use]
    pub fn get(&self, column: &str) -> Option<&Value> {
        let mut values = self.values();
        values.find_map(|(name, value)| (name == column).then_some(value))
    }

    /// The value of an integer column.
    ///
    /// # Errors
    /// The column is missing or holds no integer.
    pub fn integer(&self, column: &str) -> Result<i64, HandlerError> {
        match self.get(column) {
            Some(Value::Integer(number)) => Ok(*number),
            other => Err(unexpected(column, "a number", other)),
        }
    }

    /// The value of a text column.
    ///
    /// # Errors
    /// The column is missing or holds no text.
    pub fn text(&self, column: &str) -> Result<&str, HandlerError> {
        match self.get(column) {
            Some(Value::Text(text)) => Ok(text),
            other => Err(unexpected(column, "a text", other)),
        }
    }

    /// The value of a boolean column.
    ///
    /// # Errors
    /// The column is missing or holds no boolean.
    pub fn boolean(&self, column: &str) -> Result<bool, HandlerError> {
        match self.get(column) {
            Some(Value::Boolean(yes)) => Ok(*yes),
            other => Err(unexpected(column, "a boolean", other)),
        }
    }

    /// The value of a timestamp column.
    ///
    /// # Errors
    /// The column is missing or holds no timestamp.
    pub fn time(&self, column: &str) -> Result<Timestamp, HandlerError> {
        match self.get(column) {
            Some(Value::Time(time)) => Ok(*time),
            other => Err(unexpected(column, "a timestamp", other)),
        }
    }

    /// Wraps the cached values of a row of `tables[table]`.
    pub(crate) fn stored(tables: Arc<[Table]>, table: usize, values: Arc<[Value]>) -> Self {
        let stored = StoredRow {
            tables,
            table,
            values,
        };
        Self {
            stored: Some(stored),
            built: Vec::new(),
        }
    }

    fn values(&self) -> impl Iterator<Item = (&str, &Value)> {
        let stored = self.stored.iter().flat_map(StoredRow::values);
        let built = self.built.iter().map(|(name, value)| (name, value));
        stored.chain(built).map(|(name, value)| (&**name, value))
    }

    /// Moves the values from `stored`, if it is set, into `built`. Returns `built`.
    fn own(&mut self) -> &mut Vec<(Cow<'static, str>, Value)> {
        if let Some(stored) = self.stored.take() {
            let values = stored.values();
            self.built = values.map(|(n, v)| (n.clone(), v.clone())).collect();
        }
        &mut self.built
    }

    /// Takes the values if the row was read from this table and has all of its columns.
    pub(crate) fn take_all(&mut self, table: &Table) -> Option<Arc<[Value]>> {
        let stored = self.stored.take_if(|row| {
            let source = row.tables.get(row.table);
            source.is_some_and(|source| std::ptr::eq(source, table))
                && row.values.len() == table.columns.len()
        });
        stored.map(|row| row.values)
    }

    /// Adds a column, which must be new.
    pub(crate) fn push(&mut self, column: Cow<'static, str>, value: Value) {
        self.own().push((column, value));
    }

    pub(crate) fn len(&self) -> usize {
        let stored = self.stored.as_ref().map(|stored| stored.values.len());
        stored.unwrap_or(self.built.len())
    }

    pub(crate) fn take(&mut self, column: &str) -> Option<Value> {
        let own = self.own();
        let at = own.iter().position(|(name, _)| *name == column)?;
        Some(own.swap_remove(at).1)
    }

    pub(crate) fn columns(&self) -> impl Iterator<Item = &str> {
        self.values().map(|(name, _)| name)
    }
}

pub(crate) fn unexpected(column: &str, wanted: &str, found: Option<&Value>) -> HandlerError {
    HandlerError::refused(format!("column `{column}` holds {found:?}, not {wanted}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_is_read_as_what_it_holds_and_as_nothing_else() {
        let time = Timestamp::from_microsecond(5).unwrap();
        let row = Row::default()
            .with("text", "a")
            .with("integer", 7)
            .with("boolean", true)
            .with("time", time)
            .with("nothing", None::<i64>);
        assert_eq!(row.text("text"), Ok("a"));
        assert_eq!(row.integer("integer"), Ok(7));
        assert_eq!(row.boolean("boolean"), Ok(true));
        assert_eq!(row.time("time"), Ok(time));
        for column in ["text", "integer", "boolean", "time", "nothing", "none"] {
            let read = [
                row.text(column).is_ok(),
                row.integer(column).is_ok(),
                row.boolean(column).is_ok(),
                row.time(column).is_ok(),
            ];
            let expected = ["text", "integer", "boolean", "time"].map(|name| name == column);
            assert_eq!(read, expected, "{column}");
        }
    }

    #[test]
    fn timestamps_are_truncated_to_microseconds_over_the_whole_range() {
        for text in [
            "-009999-01-02T01:59:59Z",
            "-009999-01-02T01:59:59.0000019Z",
            "1969-12-31T23:59:59.9999999Z",
            "1970-01-01T00:00:00Z",
            "9999-12-30T22:00:00Z",
            "9999-12-30T22:00:00.9999999Z",
            "9999-12-30T22:00:00.999999999Z",
        ] {
            let time: Timestamp = text.parse().unwrap();
            let us = time.as_microsecond();
            let Value::Time(kept) = Value::time(time) else {
                panic!("{text}");
            };
            assert_eq!(
                (kept.as_microsecond(), moment(us)),
                (us, Some(kept)),
                "{text}"
            );
            assert_eq!(kept.as_nanosecond(), i128::from(us) * 1_000, "{text}");
        }
        assert_eq!(moment(i64::MAX).or(moment(i64::MIN)), None);
    }

    #[test]
    fn changing_a_loaded_row_leaves_the_cached_one_intact() {
        let tables: Arc<[Table]> = vec![Table::new("t", "id").text("id").integer("n")].into();
        let kept: Arc<[Value]> = vec![Value::from("a"), Value::from(1_i64)].into();
        let read = Row::stored(Arc::clone(&tables), 0, Arc::clone(&kept));
        let built = Row::default().with("id", "a").with("n", 1_i64);
        assert_eq!(read, built);
        assert_eq!((read.text("id"), read.integer("n")), (Ok("a"), Ok(1)));
        assert_eq!((read.len(), read.get("m")), (2, None));
        let changed = read.clone().with("n", 2_i64).with("m", true);
        assert_eq!(
            changed,
            Row::default()
                .with("id", "a")
                .with("n", 2_i64)
                .with("m", true)
        );
        assert_eq!(
            (read, &*kept),
            (built, &["a".into(), Value::from(1_i64)][..])
        );
    }
}
