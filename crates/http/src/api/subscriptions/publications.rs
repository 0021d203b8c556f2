//! `/v1/publications`: the public events and their JSON Schemas.

use axum::extract::State;
use http::StatusCode;
use phalanx_actors::runtime::publications::PublicationDefinition;
use phalanx_actors::runtime::types::VariantDescription;
use phalanx_answers::subscriptions::{EventType, Publication, PublicationList};
use schemars::Schema;
use schemars::transform::{RecursiveTransform, Transform as _};
use serde_json::Value;

use super::{PROBLEMS, decoded, operations};
use crate::api::Endpoint;
use crate::api::extract::{AppState, NoQuery, Segments};
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered, typed};
use crate::routes::operation::SCHEMA_JSON;
use crate::routes::operation::{Response, Tag, any_object};
use crate::routes::{NodeRole, Permission};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/publications", list)
            .access(Permission::Authenticated, NodeRole::Any)
            .describe(
                "listPublications",
                Tag::SUBSCRIPTIONS,
                "List the publications",
            )
            .reply::<PublicationList>(200, "The publications, with their events and JSON Schemas.")
            .problems(PROBLEMS),
        Endpoint::get(
            "/v1/publications/{publication}/events/{event_type}/{version}",
            schema,
        )
        .access(Permission::Authenticated, NodeRole::Any)
        .describe(
            "readPublicEventSchema",
            Tag::SUBSCRIPTIONS,
            "Get a public event's schema",
        )
        .details(
            "For an earlier version of the event, this returns the current schema with every field optional. That \
             schema still fits, because new versions only add fields.",
        )
        .response(Response::new(200, "A JSON Schema.").content(SCHEMA_JSON, any_object()))
        .problems(PROBLEMS),
    ]
}

async fn list(State(app): AppState, _: NoQuery) -> Answered {
    let publications = operations(&app)?.publications();
    let publications = publications.iter().map(|it| describe(it)).collect();
    rendered(&PublicationList { publications })
}

fn describe(publication: &PublicationDefinition) -> Publication {
    Publication {
        name: publication.name.to_owned(),
        version: publication.version,
        description: publication.description.to_owned(),
        aggregate_types: publication.aggregate_types().map(str::to_owned).collect(),
        events: publication.events.iter().map(event_type).collect(),
    }
}

pub(crate) fn event_type(event: &VariantDescription) -> EventType {
    EventType {
        name: event.name.clone(),
        description: event.description.clone(),
        schema: event.schema.clone(),
    }
}

/// Serves a public event's `dataschema`.
async fn schema(State(app): AppState, Segments(names): Segments<3>, _: NoQuery) -> Answered {
    let [publication, event, version] = names.each_ref().map(|name| decoded(name));
    let publications = operations(&app)?.publications();
    let publication = publications.get(&publication);
    let version: u16 = version.parse().unwrap_or(0);
    let publication = publication.filter(|it| (1..=it.version).contains(&version));
    let event = publication.and_then(|it| it.events.iter().find(|it| it.name == event));
    let Some((publication, event)) = publication.zip(event) else {
        let detail = "unknown publication, event type or version; see /v1/publications for the available ones";
        return Err(Box::new(
            Problem::new(Code::NotFound, detail).by_local_modules(),
        ));
    };
    let mut schema = event.schema.clone();
    if version < publication.version {
        make_fields_optional(&mut schema);
        let current = publication.version;
        let comment = format!(
            "This is the schema of version {current}. All fields are marked optional, because version {version} may \
             lack some of them."
        );
        schema["$comment"] = comment.into();
    }
    schema["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    Ok(typed(StatusCode::OK, SCHEMA_JSON, schema.to_string()))
}

/// Derives an earlier version's schema from the current one by dropping `required`. This works because versions only
/// add fields.
fn make_fields_optional(schema: &mut Value) {
    if let Ok(schema) = <&mut Schema>::try_from(schema) {
        RecursiveTransform(|part: &mut Schema| drop(part.remove("required"))).transform(schema);
    }
}
