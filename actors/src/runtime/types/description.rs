//! Derives the description of a Rust aggregate type from its schemas, and refuses a type that clients could not use.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde_json::{Map, Value, json};

use super::{RegistrationError, TypeDescription, VariantDescription, with_value_taken};
use crate::api::aggregate::Aggregate;
use crate::api::evolution;
use crate::format::variant;

/// The standard fields of a problem document, which rejections must not reuse.
pub(crate) const PROBLEM_FIELDS: [&str; 10] = [
    "type",
    "title",
    "status",
    "detail",
    "instance",
    "code",
    "retryable",
    "outcome",
    "trace_id",
    "rejection",
];

pub(super) fn describe<A: Aggregate>() -> Result<TypeDescription, RegistrationError> {
    let not_an_enum = |what| RegistrationError::NotAnEnum {
        name: A::TYPE,
        what,
    };
    let mut events = variants::<A::Event>().ok_or(not_an_enum("events"))?;
    let schema = evolution::schema_of::<A>();
    schema
        .check()
        .map_err(|source| RegistrationError::Upcasters {
            name: A::TYPE,
            source,
        })?;
    for event in &mut events {
        event.version = schema.version(&event.name);
    }
    if variant::variant_names::<A::Event>().is_none() {
        return Err(not_an_enum("events"));
    }
    if variant::variant_names::<A::Command>().is_none() {
        return Err(not_an_enum("commands"));
    }
    let rejections = variants::<A::Rejection>().ok_or(not_an_enum("rejections"))?;
    for rejection in &rejections {
        let fields = &rejection.schema["properties"];
        if let Some(field) = PROBLEM_FIELDS.into_iter().find(|f| fields.get(f).is_some()) {
            return Err(RegistrationError::TakenField {
                name: A::TYPE,
                rejection: rejection.name.clone(),
                field,
            });
        }
    }
    let unique = BTreeSet::from_iter(A::UNIQUE.iter().map(|it| it.name));
    Ok(TypeDescription {
        name: A::TYPE,
        description: A::DESCRIPTION,
        commands: variants::<A::Command>().ok_or(not_an_enum("commands"))?,
        events,
        rejections: with_value_taken(rejections, &unique),
        unique: unique.into_iter().collect(),
        state: schemars::schema_for!(A::State).to_value(),
        justifications: A::justifications(),
        views: A::views(),
    })
}

/// Splits an externally tagged enum's schema into variants.
pub(crate) fn variants<T: JsonSchema>() -> Option<Vec<VariantDescription>> {
    let root = schemars::schema_for!(T).to_value();
    let definitions = root.get("$defs").cloned();
    let Some(alternatives) = root.get("oneOf").and_then(Value::as_array) else {
        // If no variant has fields, the schema is just a list of the variants' names.
        let names = root.get("enum").and_then(Value::as_array)?;
        return Some(names.iter().filter_map(Value::as_str).map(bare).collect());
    };
    let mut found = Vec::new();
    for alternative in alternatives {
        let description = text(alternative.get("description"));
        if let Some(names) = alternative.get("enum").and_then(Value::as_array) {
            found.extend(names.iter().filter_map(Value::as_str).map(bare));
        } else if let Some(name) = alternative.get("const").and_then(Value::as_str) {
            found.push(VariantDescription {
                description,
                ..bare(name)
            });
        } else {
            let properties = alternative.get("properties").and_then(Value::as_object)?;
            let (name, schema) = properties.iter().next()?;
            found.push(VariantDescription {
                name: name.clone(),
                description,
                schema: self_contained(schema, definitions.as_ref()),
                version: 1,
            });
        }
    }
    Some(found)
}

fn bare(name: &str) -> VariantDescription {
    VariantDescription {
        name: name.to_owned(),
        description: String::new(),
        schema: json!({"type": "object", "properties": {}, "additionalProperties": false}),
        version: 1,
    }
}

pub(super) fn text(value: Option<&Value>) -> String {
    value.and_then(Value::as_str).unwrap_or_default().to_owned()
}

fn self_contained(schema: &Value, definitions: Option<&Value>) -> Value {
    let mut schema = schema.clone();
    if let (Value::Object(map), Some(definitions)) = (&mut schema, definitions) {
        map.insert("$defs".to_owned(), definitions.clone());
    }
    if schema.is_object() {
        schema
    } else {
        Value::Object(Map::new())
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::api::aggregate::Context;
    use crate::runtime::types::TypeRegistry;

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
    enum Event {
        Done {},
    }

    #[derive(Debug, Deserialize, JsonSchema)]
    enum Command {
        Do {},
    }

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
    #[serde(tag = "kind")]
    enum Tagged {
        Do {},
    }

    #[expect(dead_code, reason = "only its form matters")]
    #[derive(Debug, Clone, PartialEq, Serialize, JsonSchema, thiserror::Error)]
    enum Fits {
        #[error("too late")]
        TooLate { closed: String },
    }

    #[expect(dead_code, reason = "only its form matters")]
    #[derive(Debug, Clone, PartialEq, Serialize, JsonSchema, thiserror::Error)]
    enum Clashes {
        #[error("too late")]
        TooLate { status: String },
    }

    /// An aggregate type of these commands and rejections that does nothing.
    macro_rules! idle {
        ($name:ident, $command:ty, $event:ty, $rejection:ty) => {
            #[derive(Debug)]
            struct $name;

            impl Aggregate for $name {
                const TYPE: &'static str = "idle";
                const DESCRIPTION: &'static str = "Does nothing.";
                type State = ();
                type Command = $command;
                type Event = $event;
                type Rejection = $rejection;

                fn decide(_: &(), _: $command, _: &Context<'_>) -> Result<Vec<$event>, $rejection> {
                    Ok(vec![])
                }

                fn evolve(_: &mut (), _: &$event) {}
            }
        };
    }

    idle!(Good, Command, Event, Fits);
    idle!(WithTags, Tagged, Event, Fits);
    idle!(WithTaggedEvents, Command, Tagged, Fits);
    idle!(WithStatus, Command, Event, Clashes);

    #[test]
    fn what_clients_could_not_use_is_refused() {
        TypeRegistry::default().register::<Good>().unwrap();
        let refused = TypeRegistry::default().register::<WithTags>().unwrap_err();
        assert!(
            matches!(refused, RegistrationError::NotAnEnum { .. }),
            "{refused}"
        );
        let refused = TypeRegistry::default().register::<WithTaggedEvents>();
        assert_eq!(
            refused.unwrap_err().to_string(),
            "the events of `idle` must be an externally tagged enum"
        );
        let refused = TypeRegistry::default()
            .register::<WithStatus>()
            .unwrap_err();
        assert!(
            refused.to_string().contains("TooLate has a field `status`"),
            "{refused}"
        );
    }
}
