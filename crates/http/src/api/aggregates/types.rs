//! `/v1/types`: the registered aggregate types and transactions, with their JSON Schemas.

use axum::extract::State;
use http::StatusCode;
use phalanx_actors::layout::Layout;
use phalanx_actors::runtime::types::{TypeDescription, TypeRegistry, VariantDescription};
use serde_json::{Value, json};

use crate::api::Endpoint;
use crate::api::extract::{AppState, NoQuery, Segments, TypePath};
use crate::api::segments::decode;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, json as json_reply, typed};
use crate::routes::operation::SCHEMA_JSON;
use crate::routes::operation::{Response, Tag, any_object};
use crate::routes::{NodeRole, Permission};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/types", all)
            .access(Permission::Authenticated, NodeRole::Gateway)
            .describe("listTypes", Tag::DESCRIPTION, "List the aggregate types")
            .shared_body()
            .reply_schema(
                200,
                "The `types` and `transactions` with their JSON Schemas. Also includes the number of `shards`, any \
                 `boundaries` and, once there are modules, a `module_revision` that each deployment changes.",
                any_object(),
            )
            .problems(&[400]),
        Endpoint::get("/v1/types/{type}", one)
            .access(Permission::Authenticated, NodeRole::Gateway)
            .describe(
                "describeType",
                Tag::DESCRIPTION,
                "Describe one aggregate type",
            )
            .reply_schema(200, "The type with its JSON Schemas.", any_object())
            .problems(&[400, 404]),
        Endpoint::get("/v1/types/{type}/events/{event}/{version}", event_schema)
            .access(Permission::Authenticated, NodeRole::Gateway)
            .describe(
                "eventSchema",
                Tag::DESCRIPTION,
                "Get the schema of an event's data",
            )
            .response(Response::new(200, "A JSON Schema.").content(SCHEMA_JSON, any_object()))
            .problems(&[404]),
    ]
}

async fn all(State(app): AppState, _: NoQuery) -> Answered {
    Ok(app.documents().types())
}

async fn one(State(app): AppState, TypePath(name): TypePath, _: NoQuery) -> Answered {
    let registry = app.router.current_types();
    let description = registry.get(name).map(|it| describe(&registry, it));
    Ok(json_reply(description.unwrap_or_default().to_string()))
}

/// Answers with the JSON Schema of one event. The `dataschema` attribute of a CloudEvent points to this route.
async fn event_schema(
    State(app): AppState,
    TypePath(name): TypePath,
    Segments([_, event, version]): Segments<3>,
) -> Answered {
    let schema = app
        .router
        .current_types()
        .get(name)
        .and_then(|description| {
            let event = decode(&event)?;
            let found = description.events.iter().find(|e| e.name == event)?;
            (version == found.version.to_string()).then(|| found.schema.to_string())
        });
    match schema {
        Some(schema) => Ok(typed(StatusCode::OK, SCHEMA_JSON, schema)),
        None => Err(Box::new(
            Problem::new(
                Code::NotFound,
                format!("{name} has no such event in this schema version"),
            )
            .by_local_modules(),
        )),
    }
}

/// Renders `/v1/types`.
pub(crate) fn render_all(registry: &TypeRegistry, layout: &Layout, revision: u64) -> String {
    let types: Vec<Value> = registry.iter().map(|it| describe(registry, it)).collect();
    let transactions = registry.transactions().map(|transaction| {
        json!({
            "name": transaction.name,
            "description": transaction.description,
            "schema": transaction.schema,
            "rejections": variants(&transaction.rejections),
        })
    });
    let transactions: Vec<Value> = transactions.collect();
    let mut all = json!({"types": types, "transactions": transactions, "shards": layout.shards()});
    if layout.has_boundaries() {
        all["boundaries"] = json!(layout.boundaries());
    }
    if revision > 0 {
        all["module_revision"] = revision.into();
    }
    all.to_string()
}

fn describe(registry: &TypeRegistry, description: &TypeDescription) -> Value {
    let mut described = json!({
        "name": description.name,
        "description": description.description,
        "commands": variants(&description.commands),
        "events": events(&description.events),
        "rejections": variants(&description.rejections),
        "state": description.state,
        "justifications": description.justifications,
        "views": description.views,
    });
    if let Some(schema) = registry.presented_schema(description.name) {
        described["presented"] = schema;
    }
    described
}

/// Like [`variants`], plus `schema_version`.
fn events(events: &[VariantDescription]) -> Vec<Value> {
    let mut described = variants(events);
    for (event, json) in events.iter().zip(&mut described) {
        json["schema_version"] = event.version.into();
    }
    described
}

fn variants(variants: &[VariantDescription]) -> Vec<Value> {
    variants
        .iter()
        .map(|variant| {
            json!({
                "name": variant.name,
                "description": variant.description,
                "schema": variant.schema,
            })
        })
        .collect()
}
