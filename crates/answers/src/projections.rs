//! `/v1/projections`: the status of views and their stores, and their parked events.

use std::fmt;

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::parked::{FailedEvent, Parked};

/// A view's status on one node.
// `Views::status_of` in `crates/projection/src/control/status.rs` computes the fields.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Projection")]
pub struct ProjectionStatus {
    /// The node that produced this response.
    pub node: u64,
    /// The name of the projection and its view.
    pub name: String,
    pub description: String,
    /// The version of the rows that answer queries.
    pub version: u32,
    /// The id of the set of tables that serves queries. It increases with each rebuild.
    #[schemars(range(min = 0))]
    pub build: i64,
    pub state: Activity,
    /// The aggregate types that the projection subscribes to.
    pub aggregate_types: Vec<String>,
    #[schemars(with = "QueryLag")]
    pub lag: Lag,
    /// The number of events handled since the node started.
    pub events_handled: u64,
    /// The recent rate of handled events, including a rebuild's.
    pub events_per_second: f64,
    /// The number of aggregates with a parked event.
    pub dead_letters: u64,
    /// How many events the rows lack, because operators have skipped them.
    #[serde(default)]
    pub skipped_events: u64,
    pub rebuild: Option<RebuildStatus>,
    pub shards: Vec<ShardStatus>,
    /// Present while the view has rows that a deployment with `keep_rows` did not rebuild.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub kept_rows: bool,
    /// The store that serves the view's queries: `default`, or a named store.
    pub store: String,
    /// The store that the view is being moved to. It takes over the queries once it has caught up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moving_to: Option<String>,
    /// Whether the view has caught up on this node.
    pub whole: bool,
    /// Present if the view has parked events and cannot skip them. It says why, and what resolves them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skip_refusal: Option<String>,
    /// Whether a replay with this binary gives other shared rows than the stored ones. Only the node's own doctor
    /// reads it.
    #[serde(skip)]
    pub differs: bool,
}

/// A projection's state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum Activity {
    /// The projection applies events as they commit.
    #[default]
    Running,
    /// An operator has paused the projection.
    Paused,
    /// Some of its projectors are failing and being restarted.
    Failing,
    /// The view is being rebuilt, because its rows come from another version or differ from what a replay produces.
    Outdated,
    /// The SQLite file is being checked. Queries are served after at most `projections.check_wait_ms`.
    Checking,
    /// The SQLite file was corrupt. No queries are served until it is rebuilt.
    Repairing,
}

impl fmt::Display for Activity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// How far a view is behind what is committed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Lag {
    /// An upper bound on the committed events that are not in the rows yet, as far as this node has heard of them. In
    /// each shard, all events count from the first that the rows lack.
    pub events: u64,
    /// The age of the oldest unprocessed event, in a view's response also of a parked one. A disconnected node reports
    /// at least the time since it lost contact. In a standby cluster's responses, it is at least the standby's lag
    /// behind its source.
    pub seconds: f64,
}

impl Lag {
    /// The `lag` object of a view's response.
    #[doc(hidden)]
    #[must_use]
    pub fn to_json(self, dead_letters: u64, outdated: bool) -> serde_json::Value {
        serde_json::json!(QueryLag {
            lag: self,
            dead_letters,
            outdated,
        })
    }
}

/// How far a view is behind.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Lag", extend("required" = ["events", "seconds"]))]
struct QueryLag {
    #[serde(flatten)]
    lag: Lag,
    /// In a view's response: the number of aggregates whose parked events may concern the query.
    dead_letters: u64,
    /// In a view's response: whether a rebuild will replace the rows, usually because older code wrote them.
    outdated: bool,
}

/// The progress of a rebuild.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RebuildStatus {
    /// The version that is being built.
    pub version: u32,
    /// How much of the journal has been read, from 0 to 100.
    pub percent: f64,
    /// The number of events left to read.
    pub events_left: u64,
    /// The rebuild's average read rate.
    pub events_per_second: f64,
    /// The estimated time left; null until there is a rate.
    pub seconds_left: Option<f64>,
    /// The error that is stalling the rebuild in a shard, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// A view's progress in one shard.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ShardStatus {
    pub shard: u32,
    /// The position up to which the view has applied this shard's events.
    pub reached: u64,
    /// The position of this shard's last committed event.
    pub committed: u64,
    /// The node that projects this shard into the view, or that last did so. Applies only to a shared database.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// The error of this shard's projector, if its last attempt failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// A node's stores, and every projection.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ProjectionList {
    pub node: u64,
    /// The default store, if the node has it.
    pub store: Option<Store>,
    pub stores: Vec<Store>,
    pub projections: Vec<ProjectionStatus>,
    pub unavailable: Vec<UnavailableView>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Store {
    pub name: String,
    pub kind: StoreKind,
    pub standing: StoreStatus,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum StoreKind {
    Sqlite,
    Postgres,
}

/// A node's role in a store, and its current error, if any.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct StoreStatus {
    pub state: StoreRole,
    /// The node that fills the read models, as far as this one knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writer: Option<String>,
    /// The last error, while it still applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum StoreRole {
    /// The role is not known yet.
    Starting,
    /// This node writes the read models.
    Writing,
    /// This node only reads; another node, or none, writes.
    Following,
    /// The database cannot be read.
    Away,
}

/// A view whose status no node could give.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct UnavailableView {
    pub name: String,
    pub store: String,
    pub reason: String,
}

/// A view's parked event. With SQLite, each node numbers them itself.
pub type DeadLetter = Parked<DeadLetterDetails, i64>;

/// An event that could not be handled. Later events of its aggregate wait for it.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DeadLetter")]
pub struct DeadLetterDetails {
    #[serde(flatten)]
    pub event: FailedEvent,
    /// The event's position in its shard.
    pub position: String,
    /// The event's timestamp.
    pub time: Timestamp,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct DeadLetterPage {
    pub node: u64,
    pub dead_letters: Vec<DeadLetter>,
}

/// The answer to a retry or a skip. `Outcome` gives the schema its name and description.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{Outcome}", description = "")]
pub struct RetryReply<Outcome> {
    /// The node that produced this response.
    pub node: u64,
    /// Always true: the result of the retry or skip applies to all nodes and to later rebuilds.
    pub cluster_wide: bool,
    #[serde(flatten)]
    pub outcome: Outcome,
}

impl<Outcome> RetryReply<Outcome> {
    pub fn new(node: u64, outcome: Outcome) -> Self {
        Self {
            node,
            cluster_wide: true,
            outcome,
        }
    }
}

/// The outcome of retrying or skipping a parked event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Retried {
    /// Whether the parked event is gone.
    pub resolved: bool,
    /// Events that were applied.
    pub handled: u64,
    /// Whether the event was left out. A later one may be parked in its place.
    #[serde(default)]
    pub skipped: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parked: Option<ParkedEvent>,
    /// Why the attempt failed, if it did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The event that failed, and is now parked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ParkedEvent {
    pub sequence_number: u64,
    /// The event's timestamp, by which a skip of all parked events spares those stored after it began.
    #[serde(skip)]
    pub time_us: i64,
}

/// The outcome of retrying or skipping several parked events.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RetriedAll {
    /// The number of parked events that this request tried to resolve.
    pub attempted: u64,
    /// The number of parked events that this request failed to resolve.
    pub failed: u64,
    /// Events that were applied.
    pub handled: u64,
    /// Events that were left out.
    #[serde(default)]
    pub skipped: u64,
    /// The first failure's reason.
    pub reason: Option<String>,
    /// Null when no parked events are left to attempt. Otherwise, send it as `cursor` to the same node.
    pub next_cursor: Option<String>,
}
