//! How far the backup is, as leaders report it and as operators see it.

use phalanx_actors::names::ShardId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state and lag of the backup.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub(crate) struct Status {
    pub(crate) state: State,
    pub(crate) url: Option<String>,
    pub(crate) timeline: u64,
    pub(crate) interval_s: u64,
    /// Unknown while the backup is off.
    pub(crate) lag: Option<Lag>,
    pub(crate) shards: Vec<ShardStatus>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub(crate) enum State {
    Off,
    Running,
    Failing,
}

/// The events that would be lost with all disks.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub(crate) struct Lag {
    /// Committed events that are not known to be in the store.
    pub(crate) events: u64,
    /// The age of the oldest of them.
    pub(crate) seconds: f64,
}

impl Lag {
    pub(super) fn total(shards: &[ShardStatus]) -> Self {
        shards.iter().fold(Self::default(), |total, shard| Self {
            events: total.events + shard.lag.events,
            seconds: total.seconds.max(shard.lag.seconds),
        })
    }
}

/// One shard, according to its leader.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub(crate) struct ShardStatus {
    pub(crate) shard: ShardId,
    pub(crate) leader: u64,
    pub(crate) committed: u64,
    /// The last position in the store; unknown until this leader has read it.
    pub(crate) stored: Option<u64>,
    pub(crate) lag: Lag,
    pub(crate) error: Option<String>,
}
