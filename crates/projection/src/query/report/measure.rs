//! A grouping's aggregate functions: their SQL, merging of partial results, and JSON.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use phalanx_actors::projection::{
    ColumnKind, ColumnType, Table, Value, float_from_stored, float_text_column,
};
use phalanx_actors::views::{Dialect, quoted};

use super::join::Join;
use crate::query::json::append_value;
use crate::query::selection::{filtered_column, refused};
use crate::state::error::ViewError;

pub(super) const SELECT: &str = "group[select]";

/// A visible column of the queried view or of a linked view.
pub(super) struct Field {
    /// The name that the query and the answer use: `COLUMN` or `LINK.COLUMN`.
    pub(super) name: String,
    /// The `N` in its table's SQL alias `tN`: 0 for the queried view, 1 and up for linked views.
    alias: usize,
    column: String,
    pub(super) column_type: ColumnType,
    pub(super) kind: ColumnKind,
}

impl Field {
    pub(super) fn parse(
        table: &Table,
        joins: &[Join],
        parameter: &str,
        name: &str,
    ) -> Result<Self, ViewError> {
        let linked = name.split_once('.').and_then(|(link, column)| {
            let (at, join) = joins.iter().enumerate().find(|(_, it)| it.link == link)?;
            Some((at + 1, &join.table, column))
        });
        let (alias, table, column) = linked.unwrap_or((0, table, name));
        let at = filtered_column(table, parameter, column).map_err(|error| {
            match (error, name.split_once('.').filter(|_| alias > 0)) {
                (ViewError::Query { reason, .. }, Some((link, _))) => {
                    refused(parameter, format!("in the link `{link}`, {reason}"))
                }
                (error, _) => error,
            }
        })?;
        let found = table.columns.get(at);
        Ok(Self {
            name: name.to_owned(),
            alias,
            column: column.to_owned(),
            column_type: found.ok_or(ViewError::Unknown)?.column_type,
            kind: table.kind(column),
        })
    }

    pub(super) fn is_float(&self) -> bool {
        self.kind == ColumnKind::Float
    }

    pub(super) fn sql(&self) -> String {
        format!("t{}.{}", self.alias, quoted(&self.column))
    }

    /// Appends a column value or list item as JSON.
    pub(super) fn append(&self, out: &mut Vec<u8>, value: &Value) {
        match value {
            Value::Integer(stored) if self.is_float() => {
                append_float(out, float_from_stored(*stored))
            }
            value => append_value(out, value),
        }
    }
}

fn append_float(out: &mut Vec<u8>, number: f64) {
    let _written = serde_json::to_writer(out, &number);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Function {
    Sum,
    Min,
    Max,
    Avg,
    Distinct,
}

impl Function {
    pub(super) const ALL: [(&str, Self); 5] = [
        ("sum", Self::Sum),
        ("min", Self::Min),
        ("max", Self::Max),
        ("avg", Self::Avg),
        ("distinct", Self::Distinct),
    ];
}

/// An SQL aggregate function applied to a column, such as `sum:cents`.
pub(super) struct Measure {
    pub(super) function: Function,
    pub(super) field: Field,
    /// Whether the store returns the distinct values instead of their number. This is needed when partial groups are
    /// merged, because they may have values in common.
    pub(super) collects_values: bool,
}

/// The value of a measure over a set of rows. A sum also records how many values were added.
#[derive(Debug, Clone, PartialEq, PartialOrd)]
pub(super) enum Total {
    Null,
    Extreme(Value),
    Integer(i128, i64),
    Float(f64, i64),
    /// The distinct values of a group that is not complete yet.
    Values(Box<ValueSet>),
}

impl Total {
    /// Replaces the distinct values of a complete group with their number.
    pub(super) fn finish(&mut self) {
        if let Self::Values(set) = self {
            *self = Self::Integer(set.values.len() as i128, 0);
        }
    }

    /// Roughly how much heap memory the total takes.
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Self::Extreme(value) => text_bytes(value),
            Self::Values(set) => ValueSet::BASE_BYTES + set.bytes,
            _ => 0,
        }
    }
}

/// Distinct values other than null.
#[derive(Debug, Clone, Default, PartialEq, PartialOrd)]
pub(super) struct ValueSet {
    values: BTreeSet<Value>,
    bytes: usize,
}

impl ValueSet {
    /// The approximate size of a set with its first tree node.
    const BASE_BYTES: usize = 320;

    fn insert(&mut self, value: &Value) {
        if *value != Value::Null && self.values.insert(value.clone()) {
            self.bytes += size_of::<Value>() + text_bytes(value);
        }
    }
}

pub(super) fn text_bytes(value: &Value) -> usize {
    match value {
        Value::Text(text) => text.len(),
        _ => 0,
    }
}

impl Measure {
    pub(super) fn parse(
        table: &Table,
        joins: &[Join],
        parameter: &str,
        text: &str,
    ) -> Result<Self, ViewError> {
        let known = text.split_once(':').and_then(|(name, column)| {
            let (_, function) = Function::ALL.into_iter().find(|(it, _)| *it == name)?;
            Some((function, column))
        });
        let (function, column) = known.ok_or_else(|| {
            refused(
                parameter,
                format!("`{text}` is not count, sum:COLUMN, min:COLUMN, max:COLUMN, avg:COLUMN or distinct:COLUMN"),
            )
        })?;
        let field = Field::parse(table, joins, parameter, column)?;
        let needed = match (function, field.kind) {
            (Function::Sum | Function::Avg, _) if field.column_type != ColumnType::Integer => {
                "an integer or a float"
            }
            (_, ColumnKind::List | ColumnKind::Json) => "neither a list nor JSON",
            _ => {
                return Ok(Self {
                    function,
                    field,
                    collects_values: false,
                });
            }
        };
        Err(refused(
            parameter,
            format!("`{text}` needs a column that is {needed}"),
        ))
    }

    fn is_sum(&self) -> bool {
        matches!(self.function, Function::Sum | Function::Avg)
    }

    /// SQL for the column that the function reads. A float is stored both as text and as an order-preserving integer.
    /// Sums and averages read the text, because the integers cannot be added.
    pub(super) fn input(&self) -> String {
        if self.is_sum() && self.field.is_float() {
            let column = quoted(&float_text_column(&self.field.column));
            format!("t{}.{column}", self.field.alias)
        } else {
            self.field.sql()
        }
    }

    /// The SQL aggregate expressions whose results [`Self::read`] parses.
    pub(super) fn outputs(&self, dialect: Dialect, input: &str) -> Vec<(String, ColumnType)> {
        let column_type = self.field.column_type;
        if self.collects_values {
            return vec![(input.to_owned(), column_type)];
        }
        if self.function == Function::Distinct {
            return vec![(format!("count(DISTINCT {input})"), ColumnType::Integer)];
        }
        if !self.is_sum() {
            let name = match (self.function, dialect, column_type) {
                (Function::Min, Dialect::Postgres, ColumnType::Boolean) => "bool_and",
                (_, Dialect::Postgres, ColumnType::Boolean) => "bool_or",
                (Function::Min, ..) => "min",
                _ => "max",
            };
            return vec![(format!("{name}({input})"), column_type)];
        }
        let sum = match (dialect, self.field.kind) {
            (Dialect::Postgres, ColumnKind::Float) => {
                format!("CAST(sum(CAST({input} AS NUMERIC)) AS TEXT)")
            }
            (Dialect::Postgres, _) => format!("CAST(sum({input}) AS TEXT)"),
            // Unlike a cast, `quote` keeps every digit.
            (Dialect::Sqlite, ColumnKind::Float) => format!("quote(sum(CAST({input} AS REAL)))"),
            // Sum the 32-bit halves separately, so that overflow does not depend on row order.
            (Dialect::Sqlite, _) => {
                format!("sum({input} >> 32) || ' ' || sum({input} & 4294967295)")
            }
        };
        vec![
            (sum, ColumnType::Text),
            (format!("count({input})"), ColumnType::Integer),
        ]
    }

    /// Parses this measure's part of a result row. Returns `None` if the values do not match [`Self::outputs`].
    pub(super) fn read(&self, values: &mut impl Iterator<Item = Value>) -> Option<Total> {
        let first = values.next()?;
        if self.collects_values {
            let mut set = ValueSet::default();
            set.insert(&first);
            return Some(Total::Values(Box::new(set)));
        }
        if !self.is_sum() {
            return Some(match first {
                Value::Null => Total::Null,
                Value::Integer(count) if self.function == Function::Distinct => {
                    Total::Integer(i128::from(count), 0)
                }
                value => Total::Extreme(value),
            });
        }
        Some(match (first, values.next()?) {
            (_, Value::Integer(0)) => Total::Null,
            (Value::Text(sum), Value::Integer(count)) if self.field.is_float() => {
                Total::Float(sum.parse().ok()?, count)
            }
            (Value::Text(sum), Value::Integer(count)) => {
                let (high, low) = sum.split_once(' ').unwrap_or(("0", &sum));
                Total::Integer(
                    (high.parse::<i128>().ok()? << 32) + low.parse::<i128>().ok()?,
                    count,
                )
            }
            _ => return None,
        })
    }

    pub(super) fn merge(&self, total: &mut Total, part: &Total) {
        if let (Total::Values(set), Total::Values(more)) = (&mut *total, part) {
            for value in &more.values {
                set.insert(value);
            }
            return;
        }
        *total = match (&*total, part) {
            (_, Total::Null) => return,
            (Total::Integer(a, m), Total::Integer(b, n)) => Total::Integer(a + b, m + n),
            (Total::Float(a, m), Total::Float(b, n)) => Total::Float(a + b, m + n),
            (Total::Extreme(a), Total::Extreme(b))
                if (a < b) == (self.function == Function::Min) =>
            {
                return;
            }
            _ => part.clone(),
        };
    }

    /// The final value of the measure, without the count that accompanies a sum.
    fn result(&self, total: &Total) -> Total {
        match (self.function, total) {
            (Function::Avg, Total::Integer(sum, count)) => {
                Total::Float(*sum as f64 / *count as f64, 0)
            }
            (Function::Avg, Total::Float(sum, count)) => Total::Float(sum / *count as f64, 0),
            (_, Total::Integer(sum, _)) => Total::Integer(*sum, 0),
            (_, Total::Float(sum, _)) => Total::Float(*sum, 0),
            _ => total.clone(),
        }
    }

    /// Orders totals that have passed [`Self::check`].
    pub(super) fn compare(&self, one: &Total, other: &Total) -> Ordering {
        self.result(one)
            .partial_cmp(&self.result(other))
            .unwrap_or(Ordering::Equal)
    }

    /// Refuses a result that its column's type cannot hold.
    pub(super) fn check(&self, total: &Total) -> Result<(), ViewError> {
        let range = match self.result(total) {
            Total::Integer(sum, _) if i64::try_from(sum).is_err() => "integer",
            Total::Float(sum, _) if !sum.is_finite() => "float",
            _ => return Ok(()),
        };
        let name = &self.field.name;
        Err(refused(
            SELECT,
            format!("the sum of `{name}` overflows a 64-bit {range}"),
        ))
    }

    /// Appends the total of a complete group as JSON.
    pub(super) fn append(&self, out: &mut Vec<u8>, total: &Total) {
        match self.result(total) {
            Total::Null | Total::Values(_) => append_value(out, &Value::Null),
            Total::Extreme(value) => self.field.append(out, &value),
            Total::Integer(sum, _) => out.extend_from_slice(sum.to_string().as_bytes()),
            Total::Float(number, _) => append_float(out, number),
        }
    }
}
