//! Commands that are scheduled with `?at=` or `?delay=`.

use jiff::Timestamp;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::AnyObject;

/// The reply to a command that is stored for later.
#[derive(Debug, Serialize, Deserialize)]
pub struct Scheduled {
    pub due: Option<Timestamp>,
    pub schedule_id: String,
    /// Present only if the schedule for this idempotency key was cancelled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<ScheduleStatus>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SchedulePage {
    pub schedules: Vec<Schedule>,
    pub next_cursor: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Schedule {
    pub schedule_id: String,
    pub status: ScheduleStatus,
    /// Whether the command is pending but currently cannot be delivered.
    pub parked: bool,
    #[schemars(with = "String")]
    pub due: Option<Timestamp>,
    pub aggregate_type: String,
    pub aggregate_id: String,
    pub command: String,
    /// The command's fields. Present only when listing schedules.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "object_or_null")]
    pub body: Option<Option<Box<RawValue>>>,
    /// Who scheduled it.
    pub principal: Option<String>,
    /// The command's reply or error response, once the command has run.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "object_or_null")]
    pub reply: Option<Option<Box<RawValue>>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum ScheduleStatus {
    Pending,
    Done,
    Rejected,
    Cancelled,
}

fn object_or_null(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({"oneOf": [AnyObject::json_schema(generator), {"type": "null"}]})
}
