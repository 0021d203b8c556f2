//! The OpenAPI description of publications and subscriptions.

use serde_json::{Value, json};

use super::parts::{answer, body, problems, query};
use super::{JSON, path};
use crate::http::docs::asyncapi::cloud_event;
use crate::http::docs::schema::{Components, reference};
use crate::http::routes::Route;

/// The path item of a route that [`Route::is_of_outbox`].
pub(super) fn item(route: Route) -> Value {
    let any = reference("AnyObject");
    let (subscription, letter) = (reference("Subscription"), reference("ParkedAggregate"));
    let text = json!({"type": "string"});
    let start = json!({"type": "string", "description": "`now`, `start`, or positions with commas between."});
    let operation = |id: &str, summary: &str, schema: &Value| {
        let segments = route.template().split('/');
        let names = segments.filter_map(|it| it.strip_prefix('{')?.strip_suffix('}'));
        let statuses = [
            "400", "404", "408", "409", "413", "415", "500", "503", "504", "507",
        ];
        let mut responses = problems(&statuses);
        responses.insert("200".to_owned(), answer("OK", JSON, schema));
        json!({
            "operationId": id,
            "tags": ["subscriptions"],
            "summary": summary,
            "parameters": path(&names.collect::<Vec<_>>()),
            "responses": responses,
        })
    };
    let get = |id, summary, schema: &Value| json!({"get": operation(id, summary, schema)});
    let post = |id, summary, schema: &Value| json!({"post": operation(id, summary, schema)});
    let list =
        |name: &str, item: &Value| object(&[name], json!({name: {"type": "array", "items": item}}));
    match route {
        Route::Publications => {
            let all = list("publications", &any);
            get(
                "listPublications",
                "The public events and their JSON Schemas",
                &all,
            )
        }
        Route::PublicEventSchema => {
            let mut item = get(
                "readPublicEventSchema",
                "The JSON Schema of a public event",
                &any,
            );
            item["get"]["responses"]["200"] = answer("OK", "application/schema+json", &any);
            item
        }
        Route::AsyncApi => get("readAsyncApi", "The publications as AsyncAPI 3.0", &any),
        Route::Subscriptions => {
            let all = list("subscriptions", &subscription);
            get("listSubscriptions", "All subscriptions", &all)
        }
        Route::Subscription => {
            let summary = "Create a subscription; without a sink it is pulled";
            let mut put = operation("createSubscription", summary, &subscription);
            let fields = json!({"publication": text, "sink": text, "start": start});
            put["requestBody"] = body(&object(&["publication"], fields));
            put["responses"]["201"] = answer("Created.", JSON, &subscription);
            json!({
                "get": operation("readSubscription", "A subscription's state and lag", &subscription),
                "put": put,
                "delete": operation("deleteSubscription", "Delete a subscription", &any),
            })
        }
        Route::PauseSubscription => post("pauseSubscription", "Stop delivering", &subscription),
        Route::ResumeSubscription => post("resumeSubscription", "Deliver again", &subscription),
        Route::SeekSubscription => {
            let summary = "Move the checkpoints, and forget the dead letters of those shards";
            let mut item = post("seekSubscription", summary, &subscription);
            item["post"]["requestBody"] = body(&object(&["to"], json!({"to": start})));
            item
        }
        Route::SubscriptionLetters => {
            let all = list("dead_letters", &letter);
            get(
                "listParkedAggregates",
                "The aggregates that are parked",
                &all,
            )
        }
        Route::RetrySubscriptionLetter => post(
            "retryParkedAggregate",
            "Deliver a parked aggregate again",
            &letter,
        ),
        Route::SkipSubscriptionLetter => {
            let summary = "Deliver a parked aggregate without the message that failed";
            post("skipParkedMessage", summary, &letter)
        }
        Route::Pull => {
            let events = json!({"type": "array", "items": reference("PublicEvent")});
            let fields = json!({"events": events, "ack_token": {"type": ["string", "null"]}});
            let batch = object(&["events", "ack_token"], fields);
            let mut item = post("pullEvents", "Lease the next batch", &batch);
            let limit = json!({"type": "integer", "minimum": 1, "maximum": 1000, "default": 100});
            let more = vec![
                query(
                    "wait",
                    "How long to wait for an event, such as `20s`; at most 60 s.",
                    &text,
                ),
                query("limit", "The most events in the batch.", &limit),
                query(
                    "lease",
                    "How long the batch is held; `30s` by default.",
                    &text,
                ),
            ];
            item["post"]["parameters"] = super::with(path(&["subscription"]), more).into();
            item
        }
        Route::Ack => {
            let refused = json!({"type": "array", "items": text, "description": "Ids of events that park their aggregates."});
            let fields = json!({"ack_token": text, "refused": refused});
            let mut item = post("acknowledgeEvents", "Commit a batch", &any);
            item["post"]["requestBody"] = body(&object(&["ack_token"], fields));
            item
        }
        _ => json!({}),
    }
}

pub(super) fn add_schemas(schemas: &mut Components) {
    let (text, count) = (json!({"type": "string"}), json!({"type": "integer"}));
    let optional_text = json!({"type": ["string", "null"]});
    let lag = json!({"events": count, "seconds": {"type": "number"}});
    let subscription = json!({
        "name": text,
        "publication": text,
        "sink": optional_text,
        "state": {"type": "string", "enum": ["running", "paused"]},
        "paused_reason": optional_text,
        "lag": object(&["events", "seconds"], lag),
        "parked": count,
        "breaker": {"type": "string", "enum": ["closed", "half_open", "open"]},
        "last_error": optional_text,
        "unavailable_shards": {"type": "array", "items": count},
    });
    let required = ["name", "publication", "state", "lag", "parked", "breaker"];
    schemas.add("Subscription", object(&required, subscription));
    let letter = json!({
        "id": text,
        "state": {"type": "string", "enum": ["parked", "retrying"]},
        "aggregate_type": text,
        "aggregate_id": text,
        "sequence_number": count,
        "event_type": optional_text,
        "attempts": count,
        "parked_at": {"type": "string", "format": "date-time"},
        "reason": text,
    });
    let required = [
        "id",
        "state",
        "aggregate_type",
        "aggregate_id",
        "sequence_number",
        "reason",
    ];
    schemas.add("ParkedAggregate", object(&required, letter));
    schemas.add("PublicEvent", cloud_event(&text, &reference("AnyObject")));
}

fn object(required: &[&str], properties: Value) -> Value {
    json!({"type": "object", "required": required, "properties": properties})
}
