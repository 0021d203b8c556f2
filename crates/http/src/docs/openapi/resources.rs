//! The named schemas of effects, batches and transactions.
//!
//! They are not derived from the Rust types. Some fields are always sent but must stay optional in the schema, because
//! existing generated clients depend on that.

use phalanx_actors::transaction::MAX_ITEMS;
use serde_json::{Value, json};

use crate::docs::schema::Components;
use crate::routes::operation::{
    any_object, array, at_least, integer, nullable_string, object, reference, string,
};

pub(super) fn add(components: &mut Components) {
    add_effects(components);
    add_transactions(components);
}

fn described(mut schema: Value, description: &str) -> Value {
    schema["description"] = description.into();
    schema
}

fn one_of(values: &[&str]) -> Value {
    json!({"type": "string", "enum": values})
}

fn add_effects(components: &mut Components) {
    let schedule = json!({
        "schedule_id": string(),
        "status": one_of(&["pending", "done", "rejected", "cancelled"]),
        "parked": described(json!({"type": "boolean"}), "Whether the command is pending but currently cannot be \
         delivered."),
        "due": string(),
        "aggregate_type": string(),
        "aggregate_id": string(),
        "command": string(),
        "body": {
            "description": "The command's fields. Present only when listing schedules.",
            "oneOf": [any_object(), {"type": "null"}],
        },
        "principal": described(nullable_string(), "Who scheduled it."),
        "reply": {
            "description": "The command's reply or error response, once the command has run.",
            "oneOf": [any_object(), {"type": "null"}],
        },
    });
    components.add(
        "Schedule",
        object(&["schedule_id", "status", "due"], schedule),
    );
    let page = json!({"schedules": array(reference("Schedule")), "next_cursor": nullable_string()});
    components.add("SchedulePage", object(&["schedules", "next_cursor"], page));
    let outcome = json!({
        "id": string(),
        "state": described(one_of(&["rejected", "done"]), "`done` if the target has accepted the command."),
        "rejection": described(nullable_string(), "The rejection code: `given-up`, or the target's own code if it \
            has rejected the command."),
    });
    components.add("EffectOutcome", object(&["id", "state"], outcome));
    let effect = json!({
        "id": string(),
        "state": one_of(&["pending", "parked", "rejected"]),
        "source": described(string(), "The aggregate that caused the effect, as `type/id`."),
        "sequence_number": integer(),
        "target": string(),
        "command": string(),
        "body": any_object(),
        "timer": nullable_string(),
        "due": nullable_string(),
        "cron": described(string(), "A repeating timer's schedule; `due` is its next time."),
        "zone": described(string(), "The time zone of `cron`."),
        "time": string(),
        "correlationid": string(),
        "reason": described(nullable_string(), "Why the effect is parked."),
        "rejection": described(string(), "The code of a rejected effect. Once its source is purged, `target` and \
            `command` are empty."),
        "rejected_at": string(),
    });
    components.add(
        "Effect",
        object(&["id", "state", "source", "target", "command"], effect),
    );
    let page = json!({
        "effects": array(reference("Effect")),
        "next_cursor": nullable_string(),
        "totals": {"type": "object", "additionalProperties": integer()},
        "paused": {"type": "boolean"},
    });
    components.add("EffectPage", object(&["effects", "next_cursor"], page));
    let metadata = json!({"type": "object", "additionalProperties": string(), "description": "As `Phalanx-Metadata`."});
    let item = json!({
        "aggregate_type": string(),
        "aggregate_id": string(),
        "command": string(),
        "body": any_object(),
        "idempotency_key": string(),
        "if_match": {"type": ["integer", "string"], "description": "A sequence number, or a value in the syntax of `If-Match`."},
        "occurred_at": string(),
        "metadata": metadata,
    });
    components.add(
        "BatchCommand",
        object(&["aggregate_type", "aggregate_id", "command", "body"], item),
    );
    let item = json!({
        "name": string(),
        "body": any_object(),
        "idempotency_key": string(),
        "occurred_at": string(),
        "metadata": metadata,
    });
    components.add("BatchTransaction", object(&["name", "body"], item));
    let result =
        json!({"status": integer(), "body": any_object(), "replayed": {"type": "boolean"}});
    components.add(
        "BatchResult",
        object(&["status", "body", "replayed"], result),
    );
    let results = json!({"results": array(reference("BatchResult"))});
    components.add("BatchResults", object(&["results"], results));
}

fn add_transactions(components: &mut Components) {
    let item = json!({
        "aggregate_type": string(),
        "aggregate_id": string(),
        "command": described(string(), "The command's name. An item without a command only checks a condition, and \
            must have `if_match`."),
        "body": any_object(),
        "if_match": described(at_least(0), "The sequence number that the aggregate must have after the earlier \
            items; 0 if the aggregate must not exist."),
    });
    let mut item = object(&["aggregate_type", "aggregate_id"], item);
    item["additionalProperties"] = false.into();
    let mut items = array(components.add("TransactionItem", item));
    items["minItems"] = 1.into();
    items["maxItems"] = MAX_ITEMS.into();
    let mut list = object(&["commands"], json!({"commands": items}));
    list["additionalProperties"] = false.into();
    components.add("TransactionList", list);
    let reply = json!({
        "position": described(string(), "A log position that covers the whole transaction; treat it as opaque."),
        "results": described(array(reference("CommandReply")), "One reply for each item or command, in order."),
        "settled": described(json!({"type": "boolean"}), "With `wait`: whether all effects have finished."),
    });
    components.add("TransactionReply", object(&["position", "results"], reply));
}
