//! Generates the AsyncAPI 3.0 document of the publications.
//!
//! A publication is a channel without an address, because each subscription chooses its sink.

use phalanx_actors::runtime::publications::PublicationRegistry;
use serde_json::{Map, Value, json};

use super::schema::Components;

pub(crate) fn document(publications: &PublicationRegistry) -> Value {
    let (mut channels, mut operations) = (Map::new(), Map::new());
    let mut schemas = Components::default();
    for publication in publications.iter() {
        let name = publication.name;
        let events = publication.events.iter();
        let variants: Vec<_> = events.map(|it| (it.name.as_str(), &it.schema)).collect();
        let data = schemas.import_variants(name, &variants);
        let mut messages = Map::new();
        for (event, data) in publication.events.iter().zip(&data) {
            let message = json!({
                "name": event.name,
                "summary": event.description,
                "payload": cloud_event(&json!({"type": "string", "const": event.name}), data),
            });
            messages.insert(event.name.clone(), message);
        }
        let description = format!(
            "{} Version {}.",
            publication.description, publication.version
        );
        let channel = json!({"address": null, "description": description, "messages": messages});
        channels.insert(name.to_owned(), channel);
        let channel = json!({"$ref": format!("#/channels/{name}")});
        let operation = json!({"action": "send", "channel": channel});
        operations.insert(format!("publish_{name}"), operation);
    }
    json!({
        "asyncapi": "3.0.0",
        "info": {
            "title": "Phalanx",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Public events as structured CloudEvents, delivered at least once and in \
                order for each aggregate. Receivers drop duplicates by `id`.",
        },
        "defaultContentType": "application/cloudevents+json",
        "channels": channels,
        "operations": operations,
        "components": {"schemas": schemas.into_schemas()},
    })
}

/// The JSON Schema of a public event, built from the schemas of its `type` and `data` fields.
pub(super) fn cloud_event(event_type: &Value, data: &Value) -> Value {
    let text = |description: &str| json!({"type": "string", "description": description});
    json!({
        "type": "object",
        "required": ["specversion", "id", "source", "type", "subject", "time", "sequence", "data"],
        "properties": {
            "specversion": {"type": "string", "const": "1.0"},
            "id": text("The same in every delivery of this event."),
            "source": text("The path of the aggregate."),
            "type": event_type,
            "subject": text("The id of the aggregate."),
            "time": {"type": "string", "format": "date-time"},
            "dataschema": text("The URL of the JSON Schema of `data`. It ends with the schema's version."),
            "sequence": text("The sequence number in the aggregate, padded to 20 digits."),
            "previoussequence": text("The `sequence` of the aggregate's previous public event, or all zeros if \
                there is none. It is sent only if the publication enables it and the value is known."),
            "position": text("`shard:number`."),
            "causationid": text("What caused the command."),
            "correlationid": text("The trace or process that the event belongs to."),
            "data": data,
        },
        "additionalProperties": true,
    })
}
