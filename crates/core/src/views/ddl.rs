//! Generates DDL from a table definition, for each kind of store.

use std::borrow::Cow;

use crate::api::projection::table::{Column, ColumnType, Table};

const MAX_POSTGRES_INDEX_COLUMNS: usize = 32;

/// An SQL dialect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// SQLite.
    Sqlite,
    /// PostgreSQL.
    Postgres,
}

impl Dialect {
    fn type_name(self, column_type: ColumnType) -> &'static str {
        match (self, column_type) {
            (Self::Sqlite, ColumnType::Text) => "TEXT",
            // Sort bytewise, like SQLite, regardless of locale.
            (Self::Postgres, ColumnType::Text) => "TEXT COLLATE \"C\"",
            (Self::Sqlite, ColumnType::Integer | ColumnType::Boolean | ColumnType::Time) => {
                "INTEGER"
            }
            (Self::Postgres, ColumnType::Integer) => "BIGINT",
            (Self::Postgres, ColumnType::Boolean) => "BOOLEAN",
            (Self::Postgres, ColumnType::Time) => "TIMESTAMPTZ",
        }
    }
}

/// Quotes an identifier, which may be an SQL keyword such as `end`. Names are validated when a projection is
/// registered, so none needs escaping.
#[must_use]
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// The extra column that holds a row's checksum in SQLite. No defined column can have this name.
pub const SUM_COLUMN: &str = "_sum";

/// The name of index `number`, from 1, of the table `stored_as`.
#[must_use]
pub fn index_name(stored_as: &str, number: usize) -> String {
    format!("{stored_as}_by_{number}")
}

/// The statements that create a table and its indexes under the name `stored_as`, which must be unused.
#[must_use]
pub fn create_table(table: &Table, dialect: Dialect, stored_as: &str) -> Vec<String> {
    let column = |column: &Column| {
        let null = if column.nullable { "" } else { " NOT NULL" };
        let type_name = dialect.type_name(column.column_type);
        format!("{} {type_name}{null}", quoted(&column.name))
    };
    let mut lines: Vec<String> = table.columns.iter().map(column).collect();
    if dialect == Dialect::Sqlite {
        lines.push(format!("{} INTEGER NOT NULL", quoted(SUM_COLUMN)));
    }
    lines.push(format!("PRIMARY KEY ({})", quoted(&table.key)));
    // Cluster SQLite rows by key, which saves a second B-tree.
    let tail = match dialect {
        Dialect::Sqlite => " STRICT, WITHOUT ROWID",
        Dialect::Postgres => "",
    };
    let name = quoted(stored_as);
    let mut statements = vec![format!("CREATE TABLE {name} ({}){tail}", lines.join(", "))];
    for (number, columns) in (1..).zip(table.sql_indexes()) {
        let column = |name: &Cow<'_, str>| {
            let nullable = table.find(name).is_some_and(|column| column.nullable);
            // Views sort nulls first, so the index must too.
            let order = match dialect {
                Dialect::Postgres if nullable => " NULLS FIRST",
                Dialect::Postgres | Dialect::Sqlite => "",
            };
            format!("{}{order}", quoted(name))
        };
        // Views break ties by key, so every index needs the key column. SQLite appends it implicitly.
        let lacks_key = dialect == Dialect::Postgres
            && !columns.contains(&table.key)
            && columns.len() < MAX_POSTGRES_INDEX_COLUMNS;
        let columns = columns.iter().chain(lacks_key.then_some(&table.key));
        let columns: Vec<String> = columns.map(column).collect();
        let index = quoted(&index_name(stored_as, number));
        let columns = columns.join(", ");
        statements.push(format!("CREATE INDEX {index} ON {name} ({columns})"));
    }
    statements
}
