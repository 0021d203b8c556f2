//! The answers and requests of `/v1/backup`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state and lag of the backup.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Status {
    pub state: State,
    pub url: Option<String>,
    pub timeline: u64,
    /// The backup is off because the cluster comes from `restore --drill` or `standby promote --drill`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drill: bool,
    pub interval_s: u64,
    /// How far the backup is behind the cluster. Null while the backup is off.
    pub lag: Option<Lag>,
    pub shards: Vec<ShardStatus>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum State {
    Off,
    Running,
    Failing,
}

/// The events that would be lost if all nodes' disks failed.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Lag {
    /// Committed events that are not known to be in the store.
    pub events: u64,
    /// The age of the oldest committed event that is not known to be in the store.
    pub seconds: f64,
}

impl Lag {
    pub fn total(shards: &[ShardStatus]) -> Self {
        shards.iter().fold(Self::default(), |total, shard| Self {
            events: total.events + shard.lag.events,
            seconds: total.seconds.max(shard.lag.seconds),
        })
    }
}

/// The backup status of one shard, as reported by its leader.
// Members send it to each other.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ShardStatus {
    pub shard: u32,
    pub leader: u64,
    pub committed: u64,
    /// The last position in the store; unknown until this leader has read it.
    pub stored: Option<u64>,
    pub lag: Lag,
    pub error: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct NewPoint {
    #[schemars(pattern("^[A-Za-z0-9][A-Za-z0-9._:-]{0,99}$"))]
    pub name: String,
}
