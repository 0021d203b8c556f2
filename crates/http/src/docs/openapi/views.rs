//! The row schema and the filter parameters of one view.

use std::collections::BTreeSet;
use std::sync::Arc;

use phalanx_actors::projection::{Column, ColumnKind, ColumnType, Table};
use phalanx_actors::views::ProjectionDefinition;
use phalanx_projection::{MAX_IN_VALUES, filtered_link, group_choices};
use serde_json::{Map, Value, json};

use crate::docs::schema::{Components, folded};
use crate::routes::operation::{any_object, query, reference, string};

/// Parameters that every view accepts. In a generated client, their names could clash with a `LINK.COLUMN` filter.
const COMMON_PARAMETERS: [&str; 9] = [
    "page[offset]",
    "page[count]",
    "group[by]",
    "group[select]",
    "group[having]",
    "group[zone]",
    "walk[edge]",
    "walk[from]",
    "walk[depth]",
];

/// The placeholder values for the generic view endpoints.
pub(super) fn general_slots() -> Value {
    json!({"row": any_object(), "filters": [], "key_filters": [], "dimension": string(), "measure": string()})
}

/// Adds a view's row schema, and returns its placeholder values.
pub(super) fn slots(
    definition: &ProjectionDefinition,
    table: &Table,
    definitions: &[Arc<ProjectionDefinition>],
    components: &mut Components,
) -> Value {
    let key = table.columns.get(table.key_at());
    let filters = table.shown().flat_map(|column| filters(table, column));
    let mut filters: Vec<Value> = filters.chain(choices(table)).collect();
    let key_filters =
        |key: &Column| vec![equals(table, key), one_of(table, key), any_of(table, key)];
    let [mut dimensions, mut measures] = group_choices(table);
    for link in table.links() {
        let linked = definitions.iter().find(|it| it.name == link.view);
        let Some(linked) = linked.and_then(|it| it.tables.first()) else {
            continue;
        };
        let (name, [by, selected]) = (link.name, group_choices(linked));
        dimensions.extend(by.iter().map(|it| format!("{name}.{it}")));
        let selected = selected.iter().filter_map(|it| it.split_once(':'));
        measures.extend(selected.map(|(function, column)| format!("{function}:{name}.{column}")));
        filters.extend(link_filters(name, linked));
    }
    drop_clashes(&mut dimensions, String::as_str, &[]);
    drop_clashes(&mut measures, String::as_str, &[]);
    drop_clashes(&mut filters, parameter_name, &COMMON_PARAMETERS);
    json!({
        "row": components.add(&format!("{}.Row", definition.name), row_schema(definition, table)),
        "filters": filters,
        "dimension": {"type": "string", "enum": dimensions},
        "measure": {"type": "string", "enum": measures},
        "key_filters": key.map_or_else(Vec::new, key_filters),
    })
}

/// The parameters that filter a grouping by the columns of a linked view.
fn link_filters(link: &str, table: &Table) -> Vec<Value> {
    let mut parameters: Vec<Value> = Vec::new();
    for mut column in table.shown().cloned() {
        // The linked row may be missing.
        column.nullable = true;
        parameters.extend(filters(table, &column));
    }
    for parameter in &mut parameters {
        let name = format!("{link}.{}", parameter_name(parameter));
        parameter["name"] = name.into();
        parameter["description"] =
            "Before grouping, filters the rows by a column of the linked row.".into();
    }
    parameters.retain(|it| filtered_link(parameter_name(it)) == Some(link));
    parameters
}

fn parameter_name(parameter: &Value) -> &str {
    parameter["name"].as_str().unwrap_or_default()
}

/// Removes each `link.column` or `column:quarter` item that would get the same identifier as another item in a
/// generated client, as `customer.id` and `customer_id` would. A generator may silently replace one with the other.
fn drop_clashes<T>(items: &mut Vec<T>, name_of: fn(&T) -> &str, reserved: &[&str]) {
    let may_drop = |name: &str| name.contains('.') || name.ends_with(":quarter");
    let kept = items.iter().map(name_of).filter(|name| !may_drop(name));
    let mut taken: BTreeSet<String> = kept.map(folded).collect();
    taken.extend(reserved.iter().copied().map(folded));
    items.retain(|item| !may_drop(name_of(item)) || taken.insert(folded(name_of(item))));
}

/// The query parameters `page[fields]` and, if the view has links, `page[with]`.
fn choices(table: &Table) -> Vec<Value> {
    let choice = |name: &str, description: &str, names: Vec<&str>| {
        (!names.is_empty()).then(|| {
            let items = json!({"type": "string", "enum": names});
            let schema = json!({"type": "array", "items": items, "minItems": 1});
            let mut parameter = query(name, description, schema);
            parameter["explode"] = false.into();
            parameter
        })
    };
    let columns = table.shown().map(|column| &*column.name).collect();
    let fields = "Return only these columns. The others are omitted, even though the row schema marks them as required.";
    let links = table.links().map(|link| link.name).collect();
    let choices = [
        choice("page[fields]", fields, columns),
        choice(
            "page[with]",
            "For each of these links, include the linked row of the other view.",
            links,
        ),
    ];
    choices.into_iter().flatten().collect()
}

/// The parameters that filter by one column.
fn filters(table: &Table, column: &Column) -> Vec<Value> {
    let operator = |operator: &str, description: &str, schema: &Value| {
        query(
            &format!("{}[{operator}]", column.name),
            description,
            schema.clone(),
        )
    };
    let value = json!({"type": type_of(table, column)});
    let kind = table.kind(&column.name);
    let mut filters = match kind {
        ColumnKind::List => vec![
            operator("has", "The list has this item.", &value),
            operator("lacks", "The list does not have this item.", &value),
        ],
        ColumnKind::Json => Vec::new(),
        _ => vec![
            equals(table, column),
            operator("gte", "At least this value.", &value),
            operator("gt", "Above this value.", &value),
            operator("lte", "At most this value.", &value),
            operator("lt", "Below this value.", &value),
            operator("ne", "Any other value, or null.", &value),
            one_of(table, column),
            any_of(table, column),
        ],
    };
    if kind == ColumnKind::Plain && column.column_type == ColumnType::Text {
        filters.push(operator("prefix", "Begins with this text.", &value));
    }
    if table.is_searchable(&column.name) {
        filters.push(operator(
            "search",
            "Contains all of these words, ignoring case.",
            &value,
        ));
        filters.push(operator(
            "match",
            "Like `search`, but accents are ignored, and the last word is a prefix.",
            &value,
        ));
    }
    if column.nullable {
        filters.push(operator(
            "is",
            "Whether the column is null.",
            &reference("NullFilter"),
        ));
    }
    filters
}

fn equals(table: &Table, column: &Column) -> Value {
    let schema = json!({"type": type_of(table, column)});
    query(&column.name, "Only rows with this value.", schema)
}

fn one_of(table: &Table, column: &Column) -> Value {
    let values = json!({
        "type": "array",
        "items": {"type": type_of(table, column)},
        "minItems": 1,
        "maxItems": MAX_IN_VALUES,
    });
    let description =
        "Matches any of these comma-separated values. A value cannot itself contain a comma.";
    let mut parameter = query(&format!("{}[in]", column.name), description, values);
    parameter["explode"] = false.into();
    parameter
}

fn any_of(table: &Table, column: &Column) -> Value {
    let values = one_of(table, column)["schema"].take();
    query(
        &format!("{}[any]", column.name),
        "Matches any of these values. Repeat the parameter for each value.",
        values,
    )
}

/// The type of a column's values in a query.
fn type_of(table: &Table, column: &Column) -> &'static str {
    match column.column_type {
        ColumnType::Integer if table.kind(&column.name) == ColumnKind::Float => "number",
        ColumnType::Text | ColumnType::Time => "string",
        ColumnType::Integer => "integer",
        ColumnType::Boolean => "boolean",
    }
}

fn row_schema(definition: &ProjectionDefinition, table: &Table) -> Value {
    let property = |column: &Column| {
        let mut schema = match table.kind(&column.name) {
            ColumnKind::Json => {
                return (column.name.to_string(), json!({"description": "Any JSON."}));
            }
            ColumnKind::List => json!({"type": "array", "items": {"type": "string"}}),
            _ => json!({"type": type_of(table, column)}),
        };
        if column.nullable {
            schema["type"] = json!([schema["type"], "null"]);
        }
        if column.column_type == ColumnType::Time {
            schema["format"] = "date-time".into();
        }
        (column.name.to_string(), schema)
    };
    let mut properties: Map<String, Value> = table.shown().map(property).collect();
    let required: Vec<String> = properties.keys().cloned().collect();
    for link in table.links() {
        let description = format!(
            "The linked row of the view `{}`. Present only if requested with `page[with]`.",
            link.view
        );
        let schema = json!({"type": ["object", "null"], "additionalProperties": true, "description": description});
        properties.insert(link.name.to_owned(), schema);
    }
    let mut lag = reference("Lag");
    lag["description"] = "The view's lag. Present only when a single row is read.".into();
    properties.insert("lag".to_owned(), lag);
    let depth = json!({"type": "integer", "description": "In a `walk[...]` query, the number of hops to this row, starting at 1."});
    properties.insert("_depth".to_owned(), depth);
    json!({
        "type": "object",
        "description": definition.description,
        "required": required,
        "properties": properties,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_would_clash_in_a_generated_client_are_left_out() {
        let names = "at:quarter at_quarter due:quarter shop_id shop.id shop.city page.count";
        let mut names: Vec<String> = names.split(' ').map(str::to_owned).collect();
        drop_clashes(&mut names, String::as_str, &COMMON_PARAMETERS);
        assert_eq!(names, ["at_quarter", "due:quarter", "shop_id", "shop.city"]);
    }
}
