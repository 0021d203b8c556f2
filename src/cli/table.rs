//! Lays out text in columns.

use std::fmt::Display;

use serde::Serialize;
use serde_json::{Value, json};

use super::output::printable;

/// Appends rows under a header, each column as wide as its widest cell.
pub(crate) fn table(text: &mut String, header: &[&str], rows: Vec<Vec<String>>) {
    const GAP: usize = 2;
    let head = header.iter().map(|cell| (*cell).to_owned()).collect();
    let mut all: Vec<Vec<String>> = vec![head];
    let escaped = |cells: Vec<String>| cells.iter().map(|cell| printable(cell)).collect();
    all.extend(rows.into_iter().map(escaped));
    let width = |index: usize| {
        let cells = all.iter().filter_map(|cells| cells.get(index));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0) + GAP
    };
    let widths: Vec<usize> = (0..header.len()).map(width).collect();
    for cells in &all {
        let padded = cells.iter().zip(&widths);
        let line: String = padded
            .map(|(cell, &width)| format!("{cell:<width$}"))
            .collect();
        text.push_str(line.trim_end());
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
