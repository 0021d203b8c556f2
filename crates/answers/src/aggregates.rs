//! Lists, searches and comparisons of aggregates and their events.

use jiff::Timestamp;
use phalanx_core::format::json_patch::Operation;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct AggregatePage {
    pub aggregates: Vec<ListedAggregate>,
    pub next_cursor: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ListedAggregate {
    pub aggregate_id: String,
    pub sequence_number: u64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Holder {
    pub aggregate_id: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct EventPage {
    #[schemars(with = "Vec<Value>", extend("items" = {"$ref": "#/components/schemas/CloudEvent"}))]
    pub events: Vec<Box<RawValue>>,
    /// Possible matches that this node cannot decode.
    pub unreadable: Vec<Unreadable>,
    #[serde(flatten)]
    pub progress: SearchProgress,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Unreadable {
    pub aggregate: String,
    pub sequence_number: u64,
    pub reason: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SearchProgress {
    pub next_cursor: Option<String>,
    /// The time back to which every selected shard has been searched; null once the search is complete.
    #[schemars(with = "Option<String>")]
    pub searched_to: Option<Timestamp>,
}

/// Two past states. The schema depends on the aggregate type, so it is not derived. The node passes each `State` on as
/// text.
#[derive(Debug, Serialize, Deserialize)]
pub struct Diff<State = Value> {
    pub aggregate_type: String,
    pub aggregate_id: String,
    pub from: Moment<State>,
    pub to: Moment<State>,
    pub difference: Vec<Operation>,
    pub events: Vec<EventBetween>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Moment<State> {
    pub sequence_number: u64,
    pub position: String,
    pub state: State,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct EventBetween {
    pub r#type: String,
    pub sequence_number: u64,
}

/// The actual state, and the state with hypothetical events. Like [`Diff`], it has no derived schema.
#[derive(Debug, Serialize, Deserialize)]
pub struct WhatIf<State = Value> {
    pub actual: State,
    pub hypothetical: State,
    pub difference: Vec<Operation>,
}
