//! The part of an endpoint's declaration that becomes an OpenAPI operation, and helpers that build its JSON.

use std::collections::BTreeSet;

use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};

pub(crate) const JSON: &str = "application/json";
pub(crate) const SCHEMA_JSON: &str = "application/schema+json";
/// The `$ref` prefix of schemas in an OpenAPI document.
pub(crate) const COMPONENTS: &str = "#/components/schemas/";
/// The JSON key that marks a [`slot`] placeholder.
pub(crate) const SLOT: &str = "$slot";

#[derive(Debug)]
pub(crate) struct Operation {
    pub(crate) id: &'static str,
    pub(crate) tag: Tag,
    pub(crate) summary: &'static str,
    pub(crate) details: Option<&'static str>,
    pub(crate) parameters: Vec<Value>,
    pub(crate) body: Option<Schema>,
    pub(crate) body_type: &'static str,
    pub(crate) responses: Vec<Response>,
    pub(crate) problems: BTreeSet<u16>,
    pub(crate) specialized_as: Option<&'static str>,
}

impl Operation {
    pub(super) fn new(id: &'static str, tag: Tag, summary: &'static str) -> Self {
        Self {
            id,
            tag,
            summary,
            details: None,
            parameters: Vec::new(),
            body: None,
            body_type: JSON,
            responses: Vec::new(),
            problems: BTreeSet::new(),
            specialized_as: None,
        }
    }
}

/// A group of operations: its name and its description.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tag(pub(crate) &'static str, pub(crate) &'static str);

impl Tag {
    pub(crate) const AGGREGATES: Self =
        Self("aggregates", "Commands, states and histories of any type.");
    pub(crate) const TRANSACTIONS: Self = Self(
        "transactions",
        "Commands to several aggregates of one partition, all or nothing.",
    );
    pub(crate) const EVENTS: Self = Self("events", "Committed events of all aggregates.");
    pub(crate) const VIEWS: Self = Self("views", "Queries of read models.");
    pub(crate) const SUBSCRIPTIONS: Self = Self(
        "subscriptions",
        "Public events, delivered to other systems.",
    );
    pub(crate) const INBOXES: Self =
        Self("inboxes", "Events of other systems, turned into commands.");
    pub(crate) const MODULES: Self = Self(
        "modules",
        "Aggregates, views and publications in JavaScript.",
    );
    pub(crate) const DESCRIPTION: Self = Self("description", "Types, schemas and problem codes.");
    pub(crate) const OPERATION: Self = Self("operation", "Health, metrics and administration.");
    /// All tags, in the order in which `/docs` shows them.
    pub(crate) const ALL: [Self; 9] = [
        Self::AGGREGATES,
        Self::TRANSACTIONS,
        Self::EVENTS,
        Self::VIEWS,
        Self::SUBSCRIPTIONS,
        Self::INBOXES,
        Self::MODULES,
        Self::DESCRIPTION,
        Self::OPERATION,
    ];
}

#[derive(Debug)]
pub(crate) enum Schema {
    Json(Value),
    /// A schema derived from a Rust type. A struct becomes a named component, unless it has `#[schemars(inline)]`.
    Derived(fn(&mut SchemaGenerator) -> schemars::Schema),
}

impl Schema {
    pub(crate) fn of<T: JsonSchema>() -> Self {
        Self::Derived(SchemaGenerator::subschema_for::<T>)
    }
}

impl From<Value> for Schema {
    fn from(schema: Value) -> Self {
        Self::Json(schema)
    }
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) description: &'static str,
    /// The media type and the schema.
    pub(crate) content: Option<(&'static str, Schema)>,
    /// The name and description of each response header.
    pub(crate) headers: Vec<(&'static str, &'static str)>,
}

impl Response {
    pub(crate) fn new(status: u16, description: &'static str) -> Self {
        Self {
            status,
            description,
            content: None,
            headers: Vec::new(),
        }
    }

    /// 200 with text of this media type.
    pub(crate) fn text(media_type: &'static str, description: &'static str) -> Self {
        Self::new(200, description).content(media_type, string())
    }

    pub(crate) fn content(mut self, media_type: &'static str, schema: impl Into<Schema>) -> Self {
        self.content = Some((media_type, schema.into()));
        self
    }

    pub(crate) fn header(mut self, name: &'static str, description: &'static str) -> Self {
        self.headers.push((name, description));
        self
    }
}

/// A reference to the component of this name.
pub(crate) fn reference(name: &str) -> Value {
    json!({"$ref": format!("{COMPONENTS}{name}")})
}

/// A placeholder for a schema or parameters that depend on the aggregate type or the view.
pub(crate) fn slot(name: &str) -> Value {
    json!({ SLOT: name })
}

pub(crate) fn query(name: &str, description: &str, schema: Value) -> Value {
    let mut parameter = json!({"name": name, "in": "query", "description": description});
    parameter["schema"] = schema;
    parameter
}

pub(crate) fn header(name: &str, description: &str, schema: Value) -> Value {
    let mut parameter = query(name, description, schema);
    parameter["in"] = "header".into();
    parameter
}

/// The query parameter `limit` of a page.
pub(crate) fn limit(default: u64) -> Value {
    let schema = json!({"type": "integer", "minimum": 1, "maximum": 1000, "default": default});
    query("limit", "The maximum number of results.", schema)
}

/// The query parameter `cursor` of a page.
pub(crate) fn cursor() -> Value {
    query(
        "cursor",
        "The `next_cursor` of the previous page.",
        string(),
    )
}

pub(crate) fn string() -> Value {
    json!({"type": "string"})
}

pub(crate) fn nullable_string() -> Value {
    json!({"type": ["string", "null"]})
}

pub(crate) fn integer() -> Value {
    json!({"type": "integer"})
}

pub(crate) fn at_least(minimum: u64) -> Value {
    json!({"type": "integer", "minimum": minimum})
}

pub(crate) fn any_object() -> Value {
    reference("AnyObject")
}

pub(crate) fn array(items: Value) -> Value {
    let mut schema = json!({"type": "array"});
    schema["items"] = items;
    schema
}

pub(crate) fn object(required: &[&str], properties: Value) -> Value {
    let mut schema = json!({"type": "object", "required": required});
    schema["properties"] = properties;
    schema
}
