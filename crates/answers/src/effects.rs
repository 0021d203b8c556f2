//! Pending, parked and rejected effects, what operators do with them, and the calls to other systems.

use std::collections::BTreeMap;

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use crate::AnyObject;

/// Reads `null` as a body, since only an absent one is erased.
fn even_null<'de, D: Deserializer<'de>>(body: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Deserialize::deserialize(body).map(Some)
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct EffectPage {
    pub effects: Vec<Effect>,
    pub next_cursor: Option<String>,
    /// The counts of the whole cluster. Absent in the list of one aggregate.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "BTreeMap<String, u64>")]
    pub totals: Option<Totals>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
}

#[derive(Debug, Default, Clone, Copy, Serialize, Deserialize)]
pub struct Totals {
    pub commands: u64,
    pub parked: u64,
    #[serde(default)]
    pub rejected: u64,
    pub timers: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Effect {
    pub id: String,
    pub state: EffectState,
    /// The aggregate that caused the effect, as `type/id`.
    pub source: String,
    pub sequence_number: u64,
    /// The aggregate that the effect is sent to. For a transaction, it is the aggregate that stores the outcome.
    pub target: String,
    /// The name of the command or call, or `transaction:NAME`.
    pub command: String,
    /// Absent if it holds an erased aggregate's data.
    #[serde(
        default,
        deserialize_with = "even_null",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(with = "AnyObject")]
    pub body: Option<Box<RawValue>>,
    pub timer: Option<String>,
    #[schemars(with = "Option<String>")]
    pub due: Option<Timestamp>,
    /// A repeating timer's schedule; `due` is its next time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cron: Option<String>,
    /// The time zone of `cron`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    #[schemars(with = "String")]
    pub time: Option<Timestamp>,
    pub correlationid: String,
    /// Why the effect is parked.
    pub reason: Option<String>,
    /// The code of a rejected effect. Once its source is purged, `target` and `command` are empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rejection: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub rejected_at: Option<Timestamp>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum EffectState {
    #[default]
    Pending,
    Parked,
    Rejected,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct EffectChanged {
    pub id: String,
    /// Why the retried effect is parked again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    pub state: NewState,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct EffectsChanged {
    pub count: u64,
    /// Why one of the retried effects is parked again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    pub state: NewState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum NewState {
    Pending,
    Parked,
    Discarded,
    Acknowledged,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct EffectOutcome {
    pub id: String,
    /// The rejection code: `given-up`, or the target's own code if it has rejected the command.
    pub rejection: Option<String>,
    /// `done` if the target has accepted the command.
    pub state: OutcomeState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum OutcomeState {
    Rejected,
    Done,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Delivery {
    pub paused: bool,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ClusterCalls {
    pub calls: Vec<CallStatus>,
    /// Whether the leader of every shard has answered.
    pub complete: bool,
}

// Nodes exchange this in bincode: never reorder or skip its fields.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct CallStatus {
    pub name: String,
    pub has_handler: bool,
    pub breaker: Breaker,
    pub in_flight: u64,
    pub waiting: u64,
    pub last_error: Option<String>,
}

/// The state of a circuit breaker. It is half open while a trial call is running.
// Ordered from best to worst. Nodes exchange it in bincode: never reorder its variants.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
pub enum Breaker {
    Closed,
    HalfOpen,
    Open,
}
