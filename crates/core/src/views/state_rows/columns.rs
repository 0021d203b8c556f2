//! Finds a column of a state view that can never hold the state's field of its name.

use serde_json::Value as Json;

use super::{field_columns, value_of};
use crate::api::projection::extras::ColumnKind;
use crate::api::projection::table::{ColumnType, Table};

/// Limits how many references and unions are followed.
const MAX_DEPTH: usize = 8;

/// Describes the first such column. `schema` is the state's, and `initial` its default.
pub(crate) fn unfit(table: &Table, schema: &Json, initial: &Json) -> Option<String> {
    field_columns(table).find_map(|column| {
        let name = &*column.name;
        let held: &[&str] = match (table.kind(name), column.column_type) {
            (ColumnKind::Json, _) => return None,
            (ColumnKind::List, _) => &["array"],
            (ColumnKind::Float, _) => &["number", "integer"],
            (_, ColumnType::Text) => &["string"],
            (_, ColumnType::Integer) => &["integer"],
            (_, ColumnType::Boolean) => &["boolean"],
            (_, ColumnType::Time) => &["string", "integer"],
        };
        // The schema does not show a `serialize_with`, but the default's value does.
        let sample = Some(&initial[name]).filter(|it| !it.is_null());
        let is_held = |sample: &Json| value_of(table, column, &sample.to_string(), false).is_some();
        let mut types = types_of(&schema["properties"][name], schema, MAX_DEPTH)?;
        types.retain(|it| *it != "null");
        if types.iter().any(|it| held.contains(it)) || sample.is_some_and(is_held) {
            return None;
        }
        Some(format!(
            "the field `{name}` has the JSON type {}, but its column holds only {}; change the column, or use \
             `of_state_as`",
            types.first()?,
            held.join(" or ")
        ))
    })
}

/// The JSON types that a schema allows; `None` if it does not say.
fn types_of<'s>(schema: &'s Json, document: &'s Json, depth: usize) -> Option<Vec<&'s str>> {
    let nested = |schema: &'s Json| types_of(schema, document, depth.checked_sub(1)?);
    match &schema["type"] {
        Json::String(name) => Some(vec![name]),
        Json::Array(names) => names.iter().map(Json::as_str).collect(),
        _ if let Some(reference) = schema["$ref"].as_str() => {
            nested(document.pointer(reference.strip_prefix('#')?)?)
        }
        _ => {
            let union = schema.get("anyOf").or(schema.get("oneOf"))?.as_array()?;
            let each: Option<Vec<_>> = union.iter().map(nested).collect();
            Some(each?.concat())
        }
    }
}
