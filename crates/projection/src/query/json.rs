//! Rows as JSON.

use phalanx_actors::projection::{ColumnKind, Table, Value, float_from_stored};

/// The columns included in a response, in the table's order. Each is given by its index, name and kind.
#[derive(Debug)]
pub(super) struct Layout<'a>(Vec<(usize, &'a str, ColumnKind)>);

impl<'a> Layout<'a> {
    /// All columns that are not hidden.
    pub(super) fn of(table: &'a Table) -> Self {
        let columns = table.columns.iter().enumerate();
        let shown = columns.filter(|(_, column)| !column.hidden);
        let shown = shown.map(|(at, column)| (at, &*column.name, table.kind(&column.name)));
        Self(shown.collect())
    }

    /// Keeps the columns at these indexes.
    pub(super) fn retain(&mut self, places: &[usize]) {
        self.0.retain(|(at, ..)| places.contains(at));
    }

    /// Appends a row as the `"name":value` members of a JSON object, without the enclosing braces.
    pub(super) fn append_members(&self, out: &mut Vec<u8>, values: &[Value]) {
        for (count, (at, name, kind)) in self.0.iter().enumerate() {
            if count > 0 {
                out.push(b',');
            }
            append_name(out, name);
            match (kind, values.get(*at).unwrap_or(&Value::Null)) {
                // The JSON was validated when the row was written.
                (ColumnKind::List | ColumnKind::Json, Value::Text(json)) => {
                    out.extend_from_slice(json.as_bytes());
                }
                (ColumnKind::Float, Value::Integer(stored)) => {
                    let _written = serde_json::to_writer(&mut *out, &float_from_stored(*stored));
                }
                (_, value) => append_value(out, value),
            }
        }
    }
}

/// Appends `"name":`. The names of columns and links need no escape.
pub(super) fn append_name(out: &mut Vec<u8>, name: &str) {
    out.push(b'"');
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
}

pub(crate) fn append_value(out: &mut Vec<u8>, value: &Value) {
    match value {
        Value::Null => out.extend_from_slice(b"null"),
        Value::Boolean(true) => out.extend_from_slice(b"true"),
        Value::Boolean(false) => out.extend_from_slice(b"false"),
        Value::Integer(number) => out.extend_from_slice(number.to_string().as_bytes()),
        Value::Text(text) => append_text(out, text),
        Value::Time(time) => append_text(out, &time.to_string()),
    }
}

fn append_text(out: &mut Vec<u8>, text: &str) {
    // Serializing a string into memory cannot fail.
    let _written = serde_json::to_writer(out, text);
}
