//! Generates the OpenAPI 3.1 document from the declared endpoints, the aggregate types, the transactions and the views.
//!
//! Every endpoint appears under its path template. An endpoint that sets `specialized_as` also appears once for each
//! type, command, transaction or view, with its placeholders (see `slot`) filled in. All nodes list the same routes,
//! because a node forwards the requests that it cannot serve.

mod operations;
mod schemas;
mod variants;
mod views;

use std::sync::Arc;

use phalanx_actors::runtime::inboxes::InboxDefinition;
use phalanx_actors::runtime::types::{TransactionDescription, TypeDescription, TypeRegistry};
use phalanx_actors::views::ProjectionDefinition;
use phalanx_base::settings::values::public_url::PublicUrl;
use serde_json::{Value, json};

use self::operations::{Renderer, problem_responses};
use super::schema::{Components, folded};
use crate::api::Endpoint;
use crate::request::callers::Callers;
use crate::routes::operation::{SLOT, Tag};

pub(crate) fn document(
    registry: &TypeRegistry,
    views: &[Arc<ProjectionDefinition>],
    callers: &Callers,
    public_url: &PublicUrl,
) -> Value {
    let endpoints = crate::endpoints();
    let mut renderer = Renderer::new(callers);
    let operations: Vec<Rendered<'_>> = endpoints
        .iter()
        .map(|it| Rendered(it, renderer.render(it)))
        .collect();
    // Add the built-in schemas first, so that on a name clash the application's schema gets the suffix.
    let mut schemas = Components::default();
    schemas::add(&mut schemas);
    renderer.add_schemas(&mut schemas);
    let mut paths = json!({});
    let general = [variants::general_slots(), views::general_slots()];
    for Rendered(endpoint, operation) in &operations {
        let method = endpoint.method.as_str().to_ascii_lowercase();
        paths[endpoint.rules.template][method] = general.iter().fold(operation.clone(), filled);
    }
    let mut tags: Vec<Tag> = Tag::ALL.into();
    for description in registry.iter() {
        if tags.iter().all(|Tag(name, _)| *name != description.name) {
            tags.push(Tag(description.name, description.description));
        }
        let presented = registry.presented_schema(description.name);
        add_type(
            description,
            presented.as_ref(),
            &operations,
            &mut paths,
            &mut schemas,
        );
    }
    for description in registry.transactions() {
        add_transaction(description, &operations, &mut paths, &mut schemas);
    }
    for inbox in registry.inboxes().iter().filter(|it| !it.is_typed()) {
        add_inbox(inbox, &operations, &mut paths);
    }
    for definition in views {
        add_view(definition, views, &operations, &mut paths, &mut schemas);
    }
    let tags = tags
        .iter()
        .map(|Tag(name, description)| json!({"name": name, "description": description}));
    // Without a configured prefix, use `.`: a URL relative to this document also works behind a proxy that
    // strips a path prefix.
    let server = match public_url.path() {
        "" => ".",
        prefix => prefix,
    };
    let mut document = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Phalanx",
            "version": env!("CARGO_PKG_VERSION"),
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
            "description": "Aggregates handle commands in memory and reply once their events are \
                durable. A fresh read of an aggregate needs a justification; views answer other queries.",
        },
        "servers": [{"url": server}],
        "tags": tags.collect::<Vec<_>>(),
        "paths": paths,
        "components": {
            "schemas": schemas.into_schemas(),
            "parameters": {"id": {
                "name": "id",
                "in": "path",
                "required": true,
                "description": "The aggregate's id, which cannot be `.` or `..`. It may contain one `!`, and the \
                    text before that is its partition.",
                "schema": {"type": "string", "pattern": "^[A-Za-z0-9._~:@+|=!-]{1,200}$"},
                "example": "example-1",
            }},
            "responses": problem_responses(),
        },
    });
    if callers.authenticator.is_some() {
        document["security"] = json!([{"bearer": []}]);
        document["components"]["securitySchemes"] = json!({"bearer": {
            "type": "http",
            "scheme": "bearer",
            "description": "An API token from the policy file, or a JWT from a configured issuer.",
        }});
    }
    document
}

/// An endpoint and its OpenAPI operation, with placeholders unfilled.
struct Rendered<'a>(&'a Endpoint, Value);

impl Rendered<'_> {
    /// The operation id's suffix, if the endpoint is specialized and has this path parameter.
    fn suffix(&self, parameter: &str) -> Option<&'static str> {
        let has_parameter = self.0.rules.template.contains(&format!("{{{parameter}}}"));
        self.0.operation.specialized_as.filter(|_| has_parameter)
    }

    /// Adds a copy of the operation to `paths` with some path parameters fixed, and returns it.
    fn specialize<'p>(
        &self,
        values: &[(&str, &str)],
        slots: &Value,
        paths: &'p mut Value,
    ) -> &'p mut Value {
        let Self(endpoint, operation) = self;
        let mut path = endpoint.rules.template.to_owned();
        let mut operation = filled(operation.clone(), slots);
        for (name, value) in values {
            path = path.replace(&format!("{{{name}}}"), value);
            if let Some(parameters) = operation["parameters"].as_array_mut() {
                parameters.retain(|it| it["in"] != "path" || it["name"] != *name);
            }
        }
        let listed = &mut paths[path][endpoint.method.as_str().to_ascii_lowercase()];
        *listed = operation;
        listed
    }
}

fn add_type(
    description: &TypeDescription,
    presented: Option<&Value>,
    operations: &[Rendered<'_>],
    paths: &mut Value,
    schemas: &mut Components,
) {
    let name = description.name;
    let (mut slots, bodies) = variants::slots(description, presented, schemas);
    let (of_commands, others): (Vec<_>, Vec<_>) = operations
        .iter()
        .partition(|it| it.suffix("command").is_some());
    let mut taken = Vec::new();
    for rendered in others {
        let Some(suffix) = rendered.suffix("type") else {
            continue;
        };
        let operation = rendered.specialize(&[("type", name)], &slots, paths);
        operation["operationId"] = format!("{name}.{suffix}").into();
        operation["tags"] = json!([name]);
        taken.push(folded(suffix));
    }
    for (position, (command, body)) in description.commands.iter().zip(bodies).enumerate() {
        slots["command"] = body;
        // Avoid name clashes: client generators would give a command `Watch` and the route `watch` the same function
        // name.
        let infix = if taken.contains(&folded(&command.name)) {
            "command."
        } else {
            ""
        };
        for rendered in &of_commands {
            let operation =
                rendered.specialize(&[("type", name), ("command", &command.name)], &slots, paths);
            operation["operationId"] = format!("{name}.{infix}{}", command.name).into();
            operation["tags"] = json!([name]);
            operation["summary"] = json!(command.name);
            operation["description"] = json!(command.description);
            // `/docs` lists commands in declaration order: the first usually creates the aggregate.
            operation["x-position"] = position.into();
        }
    }
}

fn add_transaction(
    description: &TransactionDescription,
    operations: &[Rendered<'_>],
    paths: &mut Value,
    schemas: &mut Components,
) {
    let name = description.name;
    let slots = variants::transaction_slots(description, schemas);
    for rendered in operations {
        if rendered.suffix("transaction").is_none() {
            continue;
        }
        let operation = rendered.specialize(&[("transaction", name)], &slots, paths);
        operation["operationId"] = format!("transactions.{name}").into();
        operation["summary"] = json!(name);
        operation["description"] = json!(description.description);
    }
}

fn add_inbox(inbox: &InboxDefinition, operations: &[Rendered<'_>], paths: &mut Value) {
    for rendered in operations {
        if rendered.0.rules.template != crate::api::inbox::PATH {
            continue;
        }
        let operation = rendered.specialize(&[("inbox", inbox.name)], &json!({}), paths);
        operation["operationId"] = format!("inboxes.{}", inbox.name).into();
        operation["summary"] = inbox.name.into();
        operation["description"] = inbox.description.into();
        if inbox.is_plain {
            operation["requestBody"]["content"] = json!({"application/json": {"schema": {}}});
        }
    }
}

fn add_view(
    definition: &ProjectionDefinition,
    definitions: &[Arc<ProjectionDefinition>],
    operations: &[Rendered<'_>],
    paths: &mut Value,
    schemas: &mut Components,
) {
    let Some(table) = definition.tables.first() else {
        return;
    };
    let slots = views::slots(definition, table, definitions, schemas);
    for rendered in operations {
        let Some(suffix) = rendered.suffix("view") else {
            continue;
        };
        if definition.is_on_demand() && suffix != "row" {
            continue;
        }
        let operation = rendered.specialize(&[("view", definition.name)], &slots, paths);
        let details = rendered.0.operation.details.unwrap_or_default();
        operation["operationId"] = format!("views.{}.{suffix}", definition.name).into();
        operation["description"] = format!("{} {details}", definition.description)
            .trim()
            .into();
    }
}

/// Replaces the placeholders in `value` with their entries in `slots`. An array that lands inside an array is
/// flattened into it, and an object field that ends up null is removed.
fn filled(value: Value, slots: &Value) -> Value {
    match value {
        Value::Object(members) => {
            if let Some(content) = members.get(SLOT).and_then(|name| slots.get(name.as_str()?)) {
                return content.clone();
            }
            let members = members
                .into_iter()
                .map(|(name, member)| (name, filled(member, slots)));
            members.filter(|(_, member)| !member.is_null()).collect()
        }
        Value::Array(items) => {
            let spliced = items
                .into_iter()
                .flat_map(|item| match filled(item, slots) {
                    Value::Array(more) => more,
                    one => vec![one],
                });
            spliced.collect()
        }
        other => other,
    }
}

#[cfg(test)]
mod tests;
