//! Lays out text in columns.

use std::fmt::Display;

use serde::Serialize;
use serde_json::{Value, json};

use super::output::printable;

/// A column's alignment and width in characters. A cell that exceeds the width is not truncated.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Column {
    Left(usize),
    Right(usize),
}

/// One row, without trailing spaces.
pub(crate) fn row(columns: &[Column], cells: &[impl AsRef<str>]) -> String {
    let padded = cells.iter().map(AsRef::as_ref).zip(columns);
    let line: String = padded
        .map(|(cell, column)| match *column {
            Column::Left(width) => format!("{cell:<width$}"),
            Column::Right(width) => format!("{cell:>width$}"),
        })
        .collect();
    line.trim_end().to_owned()
}

/// Appends rows under a header, each column as wide as its widest cell.
pub(crate) fn table(text: &mut String, header: &[&str], rows: Vec<Vec<String>>) {
    const GAP: usize = 2;
    let head = header.iter().map(|cell| (*cell).to_owned()).collect();
    let mut all: Vec<Vec<String>> = vec![head];
    let escaped = |cells: Vec<String>| cells.iter().map(|cell| printable(cell)).collect();
    all.extend(rows.into_iter().map(escaped));
    let column = |index: usize| {
        let cells = all.iter().filter_map(|cells| cells.get(index));
        Column::Left(cells.map(|cell| cell.chars().count()).max().unwrap_or(0) + GAP)
    };
    let columns: Vec<Column> = (0..header.len()).map(column).collect();
    for cells in &all {
        text.push_str(&row(&columns, cells));
        text.push('\n');
    }
}

/// The name that an enum's variant has in JSON.
pub(crate) fn variant_name(variant: impl Serialize) -> String {
    cell(&json!(variant))
}

/// A JSON value as the text of a cell.
pub(crate) fn cell(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => "-".to_owned(),
        other => other.to_string(),
    }
}

/// The text of a cell whose value may be missing.
pub(crate) fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |it| it.to_string())
}
