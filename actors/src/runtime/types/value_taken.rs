//! Describes `value-taken`, the rejection that is added to every type with unique values.

use std::collections::BTreeSet;

use serde_json::json;

use super::VariantDescription;
use crate::api::unique::VALUE_TAKEN;

/// Adds `value-taken` to a type's rejections, if it has unique values. `names` are the names of those values.
///
/// Each rejection code has one schema. So if the type declares a `value-taken` of its own, that schema is widened to
/// fit the built-in rejection too.
pub(crate) fn with_value_taken(
    mut rejections: Vec<VariantDescription>,
    names: &BTreeSet<&str>,
) -> Vec<VariantDescription> {
    if names.is_empty() {
        return rejections;
    }
    let unique = json!({"type": "string", "enum": names});
    let mut schema =
        json!({"type": "object", "properties": {"unique": unique}, "required": ["unique"]});
    if let Some(own) = rejections.iter_mut().find(|it| it.name == VALUE_TAKEN) {
        for (name, field) in own.schema["properties"].as_object().into_iter().flatten() {
            schema["properties"][name] = match name.as_str() {
                "unique" => json!({"anyOf": [unique, field]}),
                _ => field.clone(),
            };
        }
        for key in ["$defs", "definitions"] {
            if let Some(definitions) = own.schema.get(key) {
                schema[key] = definitions.clone();
            }
        }
        let required = own.schema["required"].as_array().into_iter().flatten();
        schema["required"] = required
            .filter(|it| it.as_str() == Some("unique"))
            .cloned()
            .collect();
        own.schema = schema;
    } else {
        rejections.push(VariantDescription {
            name: VALUE_TAKEN.to_owned(),
            description: "A value that must be unique is already used by another aggregate."
                .to_owned(),
            schema,
            version: 1,
        });
    }
    rejections
}
