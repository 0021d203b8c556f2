//! The named schemas of projections, effects, batches, transactions and subscriptions.
//!
//! They are not derived from the Rust types. Some fields are always sent but must stay optional in the schema, because
//! existing generated clients depend on that.

use phalanx_actors::transaction::MAX_ITEMS;
use serde_json::{Value, json};

use crate::docs::asyncapi::cloud_event;
use crate::docs::schema::Components;
use crate::routes::operation::{
    any_object, array, at_least, integer, nullable_string, object, reference, string,
};

pub(super) fn add(components: &mut Components) {
    add_projections(components);
    add_effects(components);
    add_transactions(components);
    add_subscriptions(components);
}

fn described(mut schema: Value, description: &str) -> Value {
    schema["description"] = description.into();
    schema
}

fn one_of(values: &[&str]) -> Value {
    json!({"type": "string", "enum": values})
}

fn time() -> Value {
    json!({"type": "string", "format": "date-time"})
}

fn add_projections(components: &mut Components) {
    let (number, count) = (json!({"type": "number"}), at_least(0));
    let node = described(integer(), "The node that produced this response.");
    components.add("NullFilter", one_of(&["null", "notnull"]));
    let numbers = json!({"type": "object", "additionalProperties": {"type": ["number", "null"]}});
    let group = json!({
        "by": any_object(),
        "count": count,
        "sum": numbers,
        "min": any_object(),
        "max": any_object(),
        "avg": numbers,
        "distinct": {"type": "object", "additionalProperties": count},
    });
    let about = "One group of rows: its key values, and the results of `group[select]` by column.";
    components.add("Group", described(object(&["by"], group), about));
    let age = "The age of the oldest unprocessed event, in a view's response also of a parked one. A disconnected node reports at least the time since it lost contact.";
    let lag = json!({
        "events": described(integer(), "An upper bound on the committed events that are not in the rows yet."),
        "seconds": described(number.clone(), age),
        "dead_letters": described(integer(), "In a view's response: the number of aggregates whose parked events may concern the query."),
        "outdated": {"type": "boolean", "description": "In a view's response: whether a rebuild will replace the rows, usually because older code wrote them."},
    });
    components.add(
        "Lag",
        described(
            object(&["events", "seconds"], lag),
            "How far a view is behind.",
        ),
    );
    let projection = json!({
        "node": node,
        "name": string(),
        "description": string(),
        "version": count,
        "build": count,
        "state": one_of(&["running", "paused", "failing", "outdated", "checking", "repairing"]),
        "store": {"type": "string", "description": "The store that serves the view's queries: `default`, or a named store."},
        "moving_to": {"type": "string", "description": "The store that the view is being moved to. It takes over \
            the queries once it has caught up."},
        "whole": {"type": "boolean", "description": "Whether the view has caught up on this node."},
        "skipped_events": {"type": "integer", "description": "How many events the rows lack, because operators have \
            skipped them."},
        "kept_rows": {"type": "boolean", "description": "Present while the view has rows that a deployment with \
            `keep_rows` did not rebuild."},
        "skip_refusal": {"type": "string", "description": "Present if the view has parked events and cannot skip them. \
            It says why, and what resolves them."},
        "aggregate_types": array(string()),
        "lag": reference("Lag"),
        "events_handled": count,
        "events_per_second": number,
        "dead_letters": count,
        "rebuild": {
            "type": ["object", "null"],
            "properties": {
                "version": count,
                "percent": number,
                "events_left": count,
                "events_per_second": number,
                "seconds_left": {"type": ["number", "null"]},
                "failure": string(),
            },
        },
        "shards": array(json!({
            "type": "object",
            "properties": {"shard": count, "reached": count, "committed": count, "failure": string(), "node": count},
        })),
    });
    let required = [
        "name",
        "version",
        "state",
        "lag",
        "dead_letters",
        "rebuild",
        "shards",
    ];
    components.add("Projection", object(&required, projection));
    let letter = json!({
        "id": count,
        "aggregate_type": string(),
        "aggregate_id": string(),
        "sequence_number": count,
        "position": string(),
        "event_type": nullable_string(),
        "time": time(),
        "reason": string(),
        "attempts": count,
        "parked_at": time(),
    });
    let letter = object(
        &[
            "id",
            "aggregate_type",
            "aggregate_id",
            "sequence_number",
            "reason",
        ],
        letter,
    );
    let waits = "An event that could not be handled. Later events of its aggregate wait for it.";
    components.add("DeadLetter", described(letter, waits));
    let cluster_wide = json!({
        "type": "boolean",
        "description": "Always true: the result of the retry or skip applies to all nodes and to later rebuilds.",
    });
    let retried = json!({
        "cluster_wide": cluster_wide,
        "node": node,
        "resolved": {"type": "boolean", "description": "Whether the parked event is gone."},
        "handled": count,
        "skipped": {"type": "boolean", "description": "Whether the event was left out. A later one may be parked in its place."},
        "parked": described(object(&["sequence_number"], json!({"sequence_number": count})), "The event that failed, and is now parked."),
        "reason": string(),
    });
    components.add("Retried", object(&["resolved", "handled"], retried));
    let all = json!({
        "cluster_wide": cluster_wide,
        "node": node,
        "attempted": described(count.clone(), "The number of parked events that this request tried to resolve."),
        "failed": described(count.clone(), "The number of parked events that this request failed to resolve."),
        "skipped": described(count.clone(), "Events that were left out."),
        "handled": described(count, "Events that were applied."),
        "reason": described(nullable_string(), "The first failure's reason."),
        "next_cursor": described(nullable_string(), "Null when no parked events are left to attempt. Otherwise, send it as `cursor` to the same node."),
    });
    let required = ["node", "attempted", "failed", "handled", "next_cursor"];
    components.add("RetriedAll", object(&required, all));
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

fn add_subscriptions(components: &mut Components) {
    let lag = json!({"events": integer(), "seconds": {"type": "number"}});
    let subscription = json!({
        "name": string(),
        "publication": string(),
        "sink": nullable_string(),
        "state": one_of(&["running", "paused"]),
        "paused_reason": nullable_string(),
        "lag": object(&["events", "seconds"], lag),
        "parked": integer(),
        "breaker": one_of(&["closed", "half_open", "open"]),
        "last_error": nullable_string(),
        "unavailable_shards": array(integer()),
    });
    let required = ["name", "publication", "state", "lag", "parked", "breaker"];
    components.add("Subscription", object(&required, subscription));
    let letter = json!({
        "id": string(),
        "state": one_of(&["parked", "retrying"]),
        "provisional": described(json!({"type": "boolean"}), "Whether the sink may be at fault, in which case delivery is retried automatically."),
        "aggregate_type": string(),
        "aggregate_id": string(),
        "sequence_number": integer(),
        "event_type": nullable_string(),
        "attempts": integer(),
        "parked_at": time(),
        "reason": string(),
    });
    let required = [
        "id",
        "state",
        "aggregate_type",
        "aggregate_id",
        "sequence_number",
        "reason",
    ];
    components.add("ParkedAggregate", object(&required, letter));
    components.add("PublicEvent", cloud_event(&string(), &any_object()));
}
