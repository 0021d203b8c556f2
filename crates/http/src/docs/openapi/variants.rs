//! The schemas of one aggregate type or transaction. Its events and its rejections become discriminated unions.
//! Events get one union for each place where they appear: a `CloudEvent`, a command reply and a what-if request.

use phalanx_actors::runtime::types::{TransactionDescription, TypeDescription, VariantDescription};
use serde_json::{Map, Value, json};

use super::schemas::{cloud_event, command_reply, inserted_event, rejection, reply_event};
use crate::docs::schema::Components;
use crate::routes::operation::{any_object, reference, string};

/// The placeholder values for the generic aggregate and transaction endpoints.
pub(super) fn general_slots() -> Value {
    json!({
        "state": any_object(),
        "presented": any_object(),
        "command": any_object(),
        "reply": reference("CommandReply"),
        "rejection": reference("Rejection"),
        "cloud_event": reference("CloudEvent"),
        "inserted_event": inserted_event(),
        "justification": string(),
        "justification_example": null,
        "at_sequence_example": 1,
        "transaction": any_object(),
        "own_rejections": [],
    })
}

/// Adds an aggregate type's schemas to `components`. Returns its placeholder values and its commands' body schemas.
/// `presented` is the schema of the state as clients see it, if the type defines one.
pub(super) fn slots(
    description: &TypeDescription,
    presented: Option<&Value>,
    components: &mut Components,
) -> (Value, Vec<Value>) {
    let name = description.name;
    let state = components.import(name, "State", &description.state);
    let presented = presented.map(|schema| components.import(name, "Presented", schema));
    let commands = import(
        components,
        &format!("{name}.command"),
        &description.commands,
    );
    let events = import(components, &format!("{name}.event"), &description.events);
    let rejections = import(
        components,
        &format!("{name}.rejection"),
        &description.rejections,
    );
    let mut event_union = |form: &str, envelope: Value| {
        let variants = description.events.iter().zip(&events).map(|(event, data)| {
            let mut schema = envelope.clone();
            schema["properties"]["data"] = data.clone();
            (event, schema)
        });
        union(components, &format!("{name}.{form}"), "type", variants)
    };
    let cloud_event = event_union("CloudEvent", cloud_event());
    let inserted_event = event_union("InsertedEvent", inserted_event());
    let mut reply = command_reply(&event_union("ReplyEvent", reply_event()));
    if let Some(presented) = &presented {
        reply["properties"]["state"]["anyOf"] = json!([presented, {"type": "null"}]);
    }
    let problems: Vec<Value> = rejections
        .iter()
        .map(|fields| rejection_with(fields, components))
        .collect();
    let problems = description.rejections.iter().zip(problems);
    let reasons = &description.justifications;
    let mut justification = string();
    if !reasons.is_empty() {
        justification["enum"] = reasons.iter().map(|it| it.name).collect();
    }
    // The example request in `/docs` must succeed. It makes a fresh read if any justification is enabled, and
    // otherwise reads a past state.
    let usable = reasons.iter().find(|it| it.rate_limit_per_second > 0);
    let slots = json!({
        "state": state,
        "presented": presented.as_ref().unwrap_or(&state),
        "reply": components.add(&format!("{name}.CommandReply"), reply),
        "rejection": union(components, &format!("{name}.Rejected"), "rejection", problems),
        "cloud_event": cloud_event,
        "inserted_event": inserted_event,
        "justification": justification,
        "justification_example": usable.map(|it| it.name),
        "at_sequence_example": usable.is_none().then_some(1),
    });
    (slots, commands)
}

/// Adds a transaction's components, and returns its placeholder values.
pub(super) fn transaction_slots(
    description: &TransactionDescription,
    components: &mut Components,
) -> Value {
    let name = format!("transactions.{}", description.name);
    let body = components.import(&name, "Body", &description.schema);
    let rejections = import(
        components,
        &format!("{name}.rejection"),
        &description.rejections,
    );
    let problems: Vec<Value> = rejections
        .iter()
        .map(|fields| rejection_with(fields, components))
        .collect();
    let problems = description.rejections.iter().zip(problems);
    let own = (!rejections.is_empty()).then(|| {
        union(
            components,
            &format!("{name}.Rejected"),
            "rejection",
            problems,
        )
    });
    json!({"transaction": body, "own_rejections": Vec::from_iter(own)})
}

fn import(
    components: &mut Components,
    prefix: &str,
    variants: &[VariantDescription],
) -> Vec<Value> {
    let named = variants.iter().map(|one| (one.name.as_str(), &one.schema));
    components.import_variants(prefix, &named.collect::<Vec<_>>())
}

/// Adds the union `name`, discriminated by the field `tag`, and each variant as `name.variant`.
fn union<'a>(
    components: &mut Components,
    name: &str,
    tag: &str,
    variants: impl Iterator<Item = (&'a VariantDescription, Value)>,
) -> Value {
    let (mut alternatives, mut mapping) = (Vec::new(), Map::new());
    for (variant, mut schema) in variants {
        schema["description"] = variant.description.as_str().into();
        schema["properties"][tag] = json!({"type": "string", "const": variant.name});
        let added = components.add(&format!("{name}.{}", variant.name), schema);
        mapping.insert(variant.name.clone(), added["$ref"].clone());
        alternatives.push(added);
    }
    match alternatives.as_slice() {
        [] => json!({"not": {}}),
        [only] => only.clone(),
        _ => {
            let discriminator = json!({"propertyName": tag, "mapping": mapping});
            let schema = json!({"oneOf": alternatives, "discriminator": discriminator});
            components.add(name, schema)
        }
    }
}

/// The problem schema of a rejection whose own schema `content` refers to. If the rejection is an object, its fields
/// become fields of the problem. Otherwise it becomes the problem's field `value`.
fn rejection_with(content: &Value, components: &Components) -> Value {
    let mut fields = components.get(content).cloned().unwrap_or_default();
    if fields.get("type").is_some_and(|name| name != "object") {
        fields = json!({"required": ["value"], "properties": {"value": content}});
    }
    let mut problem = rejection();
    for (name, field) in fields["properties"].as_object().into_iter().flatten() {
        if problem["properties"].get(name).is_some() {
            continue;
        }
        problem["properties"][name] = field.clone();
        let needed = fields["required"].as_array().into_iter().flatten();
        if let Some(required) = problem["required"].as_array_mut() {
            required.extend(needed.filter(|needed| *needed == name).cloned());
        }
    }
    problem
}
