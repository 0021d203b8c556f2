//! Renders an endpoint as an OpenAPI operation, including its authentication parameters and errors.

use std::collections::BTreeMap;

use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use crate::api::Endpoint;
use crate::docs::schema::Components;
use crate::docs::schema::portable::portable;
use crate::request::callers::{Callers, MAX_BYTES};
use crate::response::code::Code;
use crate::routes::Permission;
use crate::routes::operation::{Response, Schema, header, query, reference, string};

/// Renders operations, and collects the named schemas that it derives on the way.
pub(super) struct Renderer<'a> {
    callers: &'a Callers,
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl<'a> Renderer<'a> {
    pub(super) fn new(callers: &'a Callers) -> Self {
        let settings = || {
            SchemaSettings::draft2020_12()
                .with(|it| it.definitions_path = "/components/schemas".into())
        };
        Self {
            callers,
            requests: settings().for_deserialize().into_generator(),
            responses: settings().for_serialize().into_generator(),
        }
    }

    /// Renders the operation, leaving `slot` placeholders unfilled.
    pub(super) fn render(&mut self, endpoint: &Endpoint) -> Value {
        let (declared, permission) = (&endpoint.operation, endpoint.rules.permission);
        let segments = endpoint.rules.template.split('/');
        let names = segments.filter_map(|it| it.strip_prefix('{')?.strip_suffix('}'));
        let mut parameters: Vec<Value> = names.map(path_parameter).collect();
        parameters.extend_from_slice(&declared.parameters);
        let mut problems = declared.problems.clone();
        let mut operation = json!({"operationId": declared.id, "tags": [declared.tag.0], "summary": declared.summary});
        if let Some(details) = declared.details {
            operation["description"] = details.into();
        }
        if let Some(body) = &declared.body {
            let schema = schema(&mut self.requests, body);
            operation["requestBody"] =
                json!({"required": true, "content": {declared.body_type: {"schema": schema}}});
        }
        if permission != Permission::Probe {
            problems.insert(421);
        }
        if !endpoint.method.is_safe() {
            // The CSRF check may refuse the request.
            problems.insert(403);
        }
        if let Some((name, required)) = self
            .callers
            .header()
            .filter(|_| permission.needs_principal())
        {
            let description =
                "The caller's principal. Set by the reverse proxy, never by a client.";
            let schema = json!({"type": "string", "maxLength": MAX_BYTES});
            let mut parameter = header(name.as_str(), description, schema);
            parameter["required"] = required.into();
            parameters.push(parameter);
            problems.extend(required.then_some(401));
        }
        if self.callers.authenticator.is_some() {
            // Set `security` on every operation, because some generators ignore the document's default.
            operation["security"] = json!([]);
            if permission.needs_token() {
                operation["security"] = json!([{"bearer": []}]);
                problems.extend([401, 403, 429, 503]);
            }
            if endpoint.rules.is_stream {
                let description = "A ticket from `POST /v1/stream-tickets`, for clients that cannot send a token.";
                parameters.push(query("ticket", description, string()));
            }
        }
        operation["parameters"] = parameters.into();
        for status in problems {
            let target = format!("#/components/responses/Problem{status}");
            operation["responses"][status.to_string()] = json!({"$ref": target});
        }
        for response in &declared.responses {
            operation["responses"][response.status.to_string()] = self.response(response);
        }
        operation
    }

    fn response(&mut self, declared: &Response) -> Value {
        let mut response = json!({"description": declared.description});
        if let Some((media_type, content)) = &declared.content {
            response["content"][*media_type]["schema"] = schema(&mut self.responses, content);
        }
        for (name, description) in &declared.headers {
            response["headers"][*name] = json!({"description": description, "schema": string()});
        }
        response
    }

    /// Adds the named schemas that the rendered operations refer to.
    pub(super) fn add_schemas(mut self, components: &mut Components) {
        for generator in [&mut self.requests, &mut self.responses] {
            for (name, schema) in generator.take_definitions(false) {
                components.add(&name, portable(schema, generator.contract()));
            }
        }
    }
}

fn schema(generator: &mut SchemaGenerator, declared: &Schema) -> Value {
    match declared {
        Schema::Json(schema) => schema.clone(),
        Schema::Derived(derive) => match derive(generator) {
            named if named.get("$ref").is_some() => named.to_value(),
            inline => portable(inline.to_value(), generator.contract()),
        },
    }
}

fn path_parameter(name: &str) -> Value {
    match name {
        "id" => json!({"$ref": "#/components/parameters/id"}),
        name => json!({"name": name, "in": "path", "required": true, "schema": string()}),
    }
}

/// One OpenAPI response per error status.
pub(super) fn problem_responses() -> Map<String, Value> {
    let mut codes: BTreeMap<u16, Vec<&str>> = BTreeMap::new();
    for code in Code::ALL
        .iter()
        .filter(|code| **code != Code::CommandRejected)
    {
        let text = code.describe();
        codes
            .entry(text.status.as_u16())
            .or_default()
            .push(text.name);
    }
    let response = |(status, codes): (u16, Vec<&str>)| {
        let content = json!({"application/problem+json": {"schema": reference("Problem")}});
        let mut response = json!({"description": codes.join(", "), "content": content});
        if status == 401 {
            response["headers"] = json!({"WWW-Authenticate": {
                "description": "`Bearer`, or a challenge for the reverse proxy.",
                "required": true,
                "schema": string(),
            }});
        }
        if status == 403 {
            response["headers"] = json!({"WWW-Authenticate": {
                "description": "`Bearer` with `error=\"insufficient_scope\"`, if the token lacks a permission.",
                "schema": string(),
            }});
        }
        if matches!(status, 429 | 503) {
            response["headers"] = json!({"Retry-After": {
                "description": "Whole seconds.",
                "required": true,
                "schema": {"type": "integer", "minimum": 1},
            }});
        }
        (format!("Problem{status}"), response)
    };
    codes.into_iter().map(response).collect()
}
