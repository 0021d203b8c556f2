//! Parked work: what effects, projections, subscriptions and sources have set aside until an operator retries or
//! skips it.

use std::fmt;

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One parked item. `Details` holds its family's own fields, and gives the schema its name and description.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{Details}", description = "")]
pub struct Parked<Details, Id = String> {
    /// Names the item in a retry or a skip.
    #[schemars(range(min = 0))]
    pub id: Id,
    #[serde(flatten)]
    pub details: Details,
    /// Why the item is parked.
    pub reason: String,
    // Only effects lack it, and their route has another schema.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(!skip_serializing_if, with = "Timestamp")]
    pub parked_at: Option<Timestamp>,
}

/// The event at which a view or a subscription has parked an aggregate.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct FailedEvent {
    pub aggregate_type: String,
    pub aggregate_id: String,
    pub sequence_number: u64,
    /// Null if the event could not be read or mapped.
    pub event_type: Option<String>,
    pub attempts: u32,
}

impl FailedEvent {
    /// The aggregate as `TYPE/ID`.
    pub fn aggregate(&self) -> String {
        format!("{}/{}", self.aggregate_type, self.aggregate_id)
    }
}

impl fmt::Display for FailedEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.event_type.as_deref().unwrap_or("event");
        write!(f, "{kind} {} of {}", self.sequence_number, self.aggregate())
    }
}
