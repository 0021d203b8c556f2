//! The row schema and the filter parameters of one view.

use phalanx_actors::projection::{Column, ColumnType, ProjectionDefinition, Table};
use serde_json::{Map, Value, json};

use crate::http::docs::schema::Components;
use crate::http::routes::operation::{any_object, query, reference};
use crate::projection::MAX_IN_VALUES;

/// What the slots of the views' endpoints hold for any view.
pub(super) fn general_slots() -> Value {
    json!({"row": any_object(), "filters": [], "key_filters": []})
}

/// Adds the row schema of a view. Returns what the slots hold for it.
pub(super) fn slots(
    definition: &ProjectionDefinition,
    table: &Table,
    components: &mut Components,
) -> Value {
    let key = table.columns.get(table.key_at());
    json!({
        "row": components.add(&format!("{}.Row", definition.name), row_schema(definition, table)),
        "filters": table.shown().flat_map(filters).collect::<Vec<_>>(),
        "key_filters": key.map_or_else(Vec::new, |key| vec![equals(key), one_of(key)]),
    })
}

/// The parameters that filter by one column.
fn filters(column: &Column) -> Vec<Value> {
    let operator = |operator: &str, description: &str, schema: &Value| {
        query(
            &format!("{}[{operator}]", column.name),
            description,
            schema.clone(),
        )
    };
    let value = json!({"type": type_of(column)});
    let mut filters = vec![
        equals(column),
        operator("gte", "At least this value.", &value),
        operator("gt", "Above this value.", &value),
        operator("lte", "At most this value.", &value),
        operator("lt", "Below this value.", &value),
        operator("ne", "Any other value, or null.", &value),
        one_of(column),
    ];
    if column.nullable {
        filters.push(operator("is", "Null or not.", &reference("NullFilter")));
    }
    filters
}

fn equals(column: &Column) -> Value {
    let schema = json!({"type": type_of(column)});
    query(&column.name, "Only rows with this value.", schema)
}

fn one_of(column: &Column) -> Value {
    let values = json!({
        "type": "array",
        "items": {"type": type_of(column)},
        "minItems": 1,
        "maxItems": MAX_IN_VALUES,
    });
    let description = "One of these values, none of which may contain a comma.";
    let mut parameter = query(&format!("{}[in]", column.name), description, values);
    parameter["explode"] = false.into();
    parameter
}

fn type_of(column: &Column) -> &'static str {
    match column.column_type {
        ColumnType::Text | ColumnType::Time => "string",
        ColumnType::Integer => "integer",
        ColumnType::Boolean => "boolean",
    }
}

fn row_schema(definition: &ProjectionDefinition, table: &Table) -> Value {
    let property = |column: &Column| {
        let mut schema = if column.nullable {
            json!({"type": [type_of(column), "null"]})
        } else {
            json!({"type": type_of(column)})
        };
        if column.column_type == ColumnType::Time {
            schema["format"] = "date-time".into();
        }
        (column.name.to_string(), schema)
    };
    let mut properties: Map<String, Value> = table.shown().map(property).collect();
    let required: Vec<String> = properties.keys().cloned().collect();
    let mut lag = reference("Lag");
    lag["description"] = "Only when a single row is read.".into();
    properties.insert("lag".to_owned(), lag);
    json!({
        "type": "object",
        "description": definition.description,
        "required": required,
        "properties": properties,
    })
}
