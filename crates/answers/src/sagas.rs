//! Sagas: their search, their steps, and the outcome that `?wait=` adds to a reply.

use std::borrow::Cow;

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::AnyObject;
use crate::aggregates::SearchProgress;

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SagaPage {
    pub sagas: Vec<SagaSummary>,
    #[serde(flatten)]
    pub progress: SearchProgress,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SagaSummary {
    pub aggregate_type: String,
    pub aggregate_id: String,
    pub sequence_number: u64,
    #[schemars(with = "String")]
    pub time: Option<Timestamp>,
    pub correlationid: Option<String>,
    #[schemars(extend("enum" = SagaStatus::STARTED))]
    pub status: SagaStatus,
    pub last_event: Option<String>,
    pub rejections: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum SagaStatus {
    Running,
    Parked,
    Rejected,
    Done,
    Unknown,
    // The requested event started no saga, although later events may have.
    None,
}

impl SagaStatus {
    /// The statuses of a saga that exists.
    pub const STARTED: [Self; 5] = [
        Self::Running,
        Self::Parked,
        Self::Rejected,
        Self::Done,
        Self::Unknown,
    ];
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Steps {
    pub status: SagaStatus,
    /// Whether `steps` is the full list.
    pub complete: bool,
    pub steps: Vec<Step>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Step {
    pub id: String,
    pub state: StepState,
    pub source: String,
    pub sequence_number: u64,
    /// The aggregate that the step is sent to. For a transaction, it is the aggregate that stores the outcome.
    pub target: String,
    /// The name of the command or call, or `transaction:NAME`.
    pub command: String,
    #[schemars(with = "AnyObject")]
    pub body: Option<Box<RawValue>>,
    /// The name of the timer that will send the command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub due: Option<Timestamp>,
    #[schemars(with = "Option<String>")]
    pub time: Option<Timestamp>,
    pub rejection: Option<String>,
    /// Why the step was parked or rejected.
    pub reason: Option<String>,
    pub target_sequence_number: Option<u64>,
    pub reply_sequence_number: Option<u64>,
    pub reply_rejection: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum StepState {
    Pending,
    Parked,
    Done,
    Rejected,
    Discarded,
}

// The fields that `?wait=` adds to a reply.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Waited<'a> {
    /// With `wait`: whether the effects have finished.
    pub settled: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outcome: Option<SagaOutcome<'a>>,
}

/// The outcome of the command's effects, once they have finished. Absent for a dry run.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SagaOutcome<'a> {
    /// The aggregate's sequence number after the last of `events`.
    pub sequence_number: u64,
    /// The events that the command's effects added to this aggregate.
    pub events: Vec<AddedEvent<'a>>,
    /// The rejection codes of all commands that the effects sent, without duplicates.
    pub rejections: Cow<'a, [String]>,
    /// The log positions after all effects have finished. Pass them as `after` in a view query to see the effects' results.
    pub after: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct AddedEvent<'a> {
    pub r#type: Cow<'a, str>,
}
