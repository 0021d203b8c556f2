//! What a table declares beyond plain columns and indexes: lists, JSON, floats, searchable columns,
//! links and the scope.
//!
//! Each declaration is an entry of `Table::indexes` that starts with a marker such as `#list`, which is never a valid
//! column name. They are stored in that form with each build of a view. Only this file knows the markers.
//!
//! Invariant: the names of derived columns and tables start with `_`, which no declared name does.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::table::{Column, ColumnType, Table, is_name};

const MARKER_PREFIX: char = '#';
const LIST: &str = "#list";
const JSON: &str = "#json";
const FLOAT: &str = "#float";
const SEARCH: &str = "#search";
const LINK: &str = "#link";
const SCOPE: &str = "#scope";
const VARIANTS: &str = "#variants";

/// The column of a terms table that holds a list's item or a text's word.
pub const TERM_COLUMN: &str = "term";

/// The column of a terms table that holds the key of the view's row.
pub const ROW_COLUMN: &str = "row_key";

/// What a column's stored values mean.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColumnKind {
    /// A plain value of its [`ColumnType`].
    Plain,
    /// A JSON array of strings, stored as one line of text.
    List,
    /// Any JSON, stored as one line of text.
    Json,
    /// A finite float, stored as an order-preserving integer.
    Float,
}

/// A reference from a view's column to the key of a view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Link<'a> {
    /// The name by which queries ask for the linked row.
    pub name: &'a str,
    /// The column that holds the linked row's key.
    pub column: &'a str,
    /// The view of the linked row.
    pub view: &'a str,
}

impl Table {
    /// Adds a column that holds a list of strings. Queries can use `[has]` to find the rows whose list contains an
    /// item.
    #[must_use]
    pub fn list(self, name: &'static str) -> Self {
        self.text(name).index([LIST, name])
    }

    /// Adds a column that holds any JSON. Queries return it, but cannot filter on its contents.
    #[must_use]
    pub fn json(self, name: &'static str) -> Self {
        self.text(name).index([JSON, name])
    }

    /// Adds a column that holds a finite 64-bit float.
    #[must_use]
    pub fn float(self, name: &'static str) -> Self {
        self.integer(name).index([FLOAT, name])
    }

    /// Lets queries find rows by the words in these text columns of the view, with `[search]`.
    #[must_use]
    pub fn searchable<const N: usize>(self, columns: [&'static str; N]) -> Self {
        let declare = |table: Self, column| table.index([SEARCH, column]);
        columns.into_iter().fold(self, declare)
    }

    /// Declares a link to `view`, whose key is held in `column`. A query with `page[with]=NAME` gets the linked row
    /// along with each of its rows.
    #[must_use]
    pub fn link(self, name: &'static str, column: &'static str, view: &'static str) -> Self {
        self.index([LINK, name, column, view])
    }

    /// What the values of a column mean.
    #[doc(hidden)]
    #[must_use]
    pub fn kind(&self, column: &str) -> ColumnKind {
        let kind = |entry: &Vec<Cow<'static, str>>| match entry.as_slice() {
            [marker, name] if name == column => match &**marker {
                LIST => Some(ColumnKind::List),
                JSON => Some(ColumnKind::Json),
                FLOAT => Some(ColumnKind::Float),
                _ => None,
            },
            _ => None,
        };
        let found = self.indexes.iter().find_map(kind);
        found.unwrap_or(ColumnKind::Plain)
    }

    /// Whether a column was declared searchable.
    #[doc(hidden)]
    #[must_use]
    pub fn is_searchable(&self, column: &str) -> bool {
        self.declared(SEARCH).any(|name| name == column)
    }

    /// Whether this is a table of search terms that also holds each word's spelling variants. Tables created by release
    /// 0.4.0 do not.
    #[doc(hidden)]
    #[must_use]
    pub fn has_variants(&self) -> bool {
        self.indexes.iter().any(|it| marker(it) == Some(VARIANTS))
    }

    /// The declared links.
    #[doc(hidden)]
    pub fn links(&self) -> impl Iterator<Item = Link<'_>> {
        let entries = self.indexes.iter();
        entries.filter_map(|entry| match entry.as_slice() {
            [marker, name, column, view] if marker == LINK => Some(Link { name, column, view }),
            _ => None,
        })
    }

    /// The indexes that the store creates, each as a list of columns.
    #[doc(hidden)]
    pub fn sql_indexes(&self) -> impl Iterator<Item = &[Cow<'static, str>]> {
        let entries = self.indexes.iter().map(Vec::as_slice);
        entries.filter(|entry| marker(entry).is_none())
    }

    /// Declares that each row of the projection belongs to one aggregate. For rows derived from states, `state` is a
    /// fingerprint of the state's schema. It becomes part of the table definition, so a new schema triggers a rebuild.
    pub(crate) fn declare_scope(&mut self, state: Option<&str>) {
        let state = state.unwrap_or_default().to_owned();
        self.indexes.push(vec![SCOPE.into(), state.into()]);
    }

    /// Whether each row belongs to one aggregate.
    #[doc(hidden)]
    #[must_use]
    pub fn is_scoped(&self) -> bool {
        self.declared(SCOPE).next().is_some()
    }

    /// The table as it was before its projection declared a scope.
    #[doc(hidden)]
    #[must_use]
    pub fn without_scope(&self) -> Self {
        let mut table = self.clone();
        table.indexes.retain(|entry| marker(entry) != Some(SCOPE));
        table
    }

    /// Hides the columns that `other` does not show, and removes the links and searches over them.
    #[doc(hidden)]
    #[must_use]
    pub fn narrowed_to(&self, other: &Self) -> Self {
        let is_shown = |name: &str| other.shown().any(|column| column.name == name);
        let mut table = self.clone();
        for column in &mut table.columns {
            column.hidden |= !is_shown(&column.name);
        }
        table.indexes.retain(|entry| match entry.as_slice() {
            [marker, column] if marker == SEARCH => is_shown(column),
            [marker, _, column, _] if marker == LINK => is_shown(column),
            _ => true,
        });
        table
    }

    pub(crate) fn floats(&self) -> impl Iterator<Item = &str> {
        self.declared(FLOAT)
    }

    /// The columns that were declared with this marker.
    fn declared(&self, wanted: &'static str) -> impl Iterator<Item = &str> {
        let entries = self.indexes.iter();
        entries.filter_map(move |entry| match entry.as_slice() {
            [marker, name] if marker == wanted => Some(&**name),
            _ => None,
        })
    }

    /// What is wrong with the declarations, if anything. `is_view` is true for a projection's first table.
    pub(crate) fn invalid_declaration(&self, is_view: bool) -> Option<String> {
        if self.kind(&self.key) != ColumnKind::Plain {
            return Some("its key must not be a list, JSON or a float".to_owned());
        }
        let is_opaque = |name: &str| matches!(self.kind(name), ColumnKind::List | ColumnKind::Json);
        if let Some(name) = self.sql_indexes().flatten().find(|name| is_opaque(name)) {
            return Some(format!(
                "no query can use an index over `{name}`, which is a list or JSON"
            ));
        }
        let mut markers = self.indexes.iter().filter_map(|entry| marker(entry));
        if !is_view && markers.any(|marker| matches!(marker, SEARCH | LINK)) {
            let reason =
                "only the first table of a projection can have searchable columns or links";
            return Some(reason.to_owned());
        }
        let plain = |name: &str| {
            let column = self.find(name).filter(|column| !column.hidden);
            let column = column.filter(|_| self.kind(name) == ColumnKind::Plain);
            column.map(|column| column.column_type)
        };
        let mut searchable = self.declared(SEARCH);
        if let Some(name) = searchable.find(|name| plain(name) != Some(ColumnType::Text)) {
            return Some(format!(
                "`{name}` cannot be searchable: it is not a visible text column"
            ));
        }
        let mut names = BTreeSet::new();
        for Link { name, column, .. } in self.links() {
            if !is_name(name) || self.find(name).is_some() || !names.insert(name) {
                return Some(format!(
                    "the link `{name}` needs a valid name that no column or other link has"
                ));
            }
            if plain(column).is_none() {
                return Some(format!(
                    "the link `{name}` needs a visible column `{column}` that can hold a key"
                ));
            }
        }
        None
    }
}

/// The leading marker of an `indexes` entry; `None` for a real index.
fn marker<'a>(entry: &'a [Cow<'static, str>]) -> Option<&'a str> {
    let first: &str = entry.first()?;
    first.starts_with(MARKER_PREFIX).then_some(first)
}

/// Whether this names a column or table that Phalanx has added to the declared ones.
pub(crate) fn is_derived(name: &str) -> bool {
    name.starts_with('_')
}

const FLOAT_TEXT_PREFIX: &str = "_text_";

/// The name of the hidden column that holds the float `column` as decimal text, which SQL can cast to a number.
#[must_use]
pub fn float_text_column(column: &str) -> String {
    format!("{FLOAT_TEXT_PREFIX}{column}")
}

/// The inverse of [`float_text_column`]; `None` for other columns.
pub(crate) fn float_of(column: &str) -> Option<&str> {
    column.strip_prefix(FLOAT_TEXT_PREFIX)
}

/// The name of the terms table for a view's `column`. That table indexes the items of a list, or the words of a
/// searchable text.
#[must_use]
pub fn terms_table(column: &str) -> String {
    format!("_{column}")
}

/// Adds the derived columns and the view's terms tables.
pub(crate) fn add_derived(tables: &mut Vec<Table>) {
    for table in tables.iter_mut() {
        let text = |name: &str| Column {
            name: float_text_column(name).into(),
            column_type: ColumnType::Text,
            nullable: true,
            hidden: true,
        };
        let texts: Vec<Column> = table.floats().map(text).collect();
        table.columns.extend(texts);
    }
    let terms = tables.first().map(terms_tables).unwrap_or_default();
    tables.extend(terms);
}

fn terms_tables(view: &Table) -> Vec<Table> {
    let key = view.find(&view.key);
    let key_type = key.map_or(ColumnType::Text, |key| key.column_type);
    let has_terms = |name: &str| view.kind(name) == ColumnKind::List || view.is_searchable(name);
    let table = |column: &Column| Table {
        name: terms_table(&column.name).into(),
        ..Table::new("", "entry")
            .text("entry")
            .text(TERM_COLUMN)
            .column(ROW_COLUMN, key_type)
            .index([TERM_COLUMN, ROW_COLUMN])
    };
    let columns = view.shown().filter(|column| has_terms(&column.name));
    let marked = |column: &Column| match view.is_searchable(&column.name) {
        true => table(column).index([VARIANTS]),
        false => table(column),
    };
    columns.map(marked).collect()
}

/// Whether the same handlers can fill both sets of tables, because the sets differ only in their searchable columns and
/// links, if at all.
#[must_use]
pub fn same_for_handlers(one: &[Table], other: &[Table]) -> bool {
    let markers = [Some(SEARCH), Some(LINK)];
    let seen_by_handlers = |tables: &[Table]| -> Vec<Table> {
        let mut tables = tables.to_vec();
        tables.retain(|table| !is_derived(&table.name));
        for table in &mut tables {
            let indexes = &mut table.indexes;
            indexes.retain(|entry| !markers.contains(&marker(entry)));
        }
        tables
    };
    one == other || seen_by_handlers(one) == seen_by_handlers(other)
}
