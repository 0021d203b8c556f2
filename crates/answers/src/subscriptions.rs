//! `/v1/subscriptions` and `/v1/publications`: the public events, and their delivery to other systems.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::parked::{FailedEvent, Parked};

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SubscriptionList {
    pub subscriptions: Vec<Subscription>,
}

/// A subscription and the state of its delivery.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Subscription {
    pub name: String,
    pub publication: String,
    /// Null if consumers pull.
    pub sink: Option<String>,
    pub state: SubscriptionState,
    pub paused_reason: Option<String>,
    #[serde(flatten)]
    pub delivery: DeliveryStatus,
    /// The shards that reported no status, and so are not counted.
    pub unavailable_shards: Vec<u32>,
}

impl Subscription {
    pub fn is_paused(&self) -> bool {
        self.state == SubscriptionState::Paused
    }

    pub fn is_breaker_closed(&self) -> bool {
        self.delivery.breaker == BreakerState::Closed
    }

    /// The age of the oldest unacknowledged message.
    pub fn lag_seconds(&self) -> f64 {
        self.delivery.lag.seconds
    }

    /// The age of the oldest message that an open breaker holds up; 0 if there is none.
    pub fn blocked_seconds(&self) -> f64 {
        match self.is_paused() || self.is_breaker_closed() {
            true => 0.0,
            false => self.lag_seconds(),
        }
    }

    /// The dead letter count; `None` if a shard is unavailable.
    pub fn dead_letters(&self) -> Option<u64> {
        let is_complete = self.unavailable_shards.is_empty();
        is_complete.then_some(self.delivery.parked)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum SubscriptionState {
    Running,
    Paused,
}

/// A subscription's status in one or more shards. Leaders also send it to other members, so never rename a field.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct DeliveryStatus {
    pub lag: DeliveryLag,
    pub parked: u64,
    pub breaker: BreakerState,
    pub last_error: Option<String>,
}

impl DeliveryStatus {
    /// Includes the status of another shard.
    pub fn add(&mut self, other: &Self) {
        self.lag.events += other.lag.events;
        self.lag.seconds = self.lag.seconds.max(other.lag.seconds);
        self.parked += other.parked;
        self.breaker = self.breaker.max(other.breaker);
        if self.last_error.is_none() {
            self.last_error.clone_from(&other.last_error);
        }
    }
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct DeliveryLag {
    /// Unacknowledged messages, plus unread events of any type.
    pub events: u64,
    /// The oldest unacknowledged message's age.
    pub seconds: f64,
}

/// Whether the circuit breaker lets requests pass. When it is `half_open`, the next request is a probe.
// Later variants are worse.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum BreakerState {
    #[default]
    Closed,
    HalfOpen,
    Open,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct DefinitionBody {
    pub publication: String,
    /// Without a sink, consumers pull.
    #[schemars(default, with = "String")]
    pub sink: Option<String>,
    /// `now`, `start`, or comma-separated positions.
    #[schemars(default, with = "String")]
    pub start: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct SeekBody {
    /// `now`, `start`, or comma-separated positions.
    #[serde(alias = "start", alias = "position")]
    pub to: String,
}

pub type ParkedAggregate = Parked<ParkedAggregateDetails>;

/// A message that could not be delivered. Later messages of its aggregate wait for it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ParkedAggregate")]
pub struct ParkedAggregateDetails {
    pub state: ParkedState,
    /// Whether the sink may be at fault, in which case delivery is retried automatically.
    pub provisional: bool,
    #[serde(flatten)]
    pub event: FailedEvent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum ParkedState {
    Parked,
    Retrying,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ParkedAggregateList {
    pub dead_letters: Vec<ParkedAggregate>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ExtendedLease {
    pub lease_ms: u128,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct PublicationList {
    pub publications: Vec<Publication>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Publication {
    pub name: String,
    /// The version of its events.
    pub version: u16,
    pub description: String,
    pub aggregate_types: Vec<String>,
    pub events: Vec<EventType>,
}

/// An event that a publication sends or an inbox takes.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct EventType {
    #[serde(rename = "type")]
    pub name: String,
    pub description: String,
    /// The JSON Schema of the event's data.
    pub schema: Value,
}
