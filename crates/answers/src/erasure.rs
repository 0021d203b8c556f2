//! Erasures, the purge of their data, and the release of the unique values that erased aggregates hold.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::sagas::Waited;

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct Erased<'a> {
    pub aggregate_type: String,
    pub aggregate_id: String,
    pub position: String,
    #[serde(flatten)]
    pub waited: Option<Waited<'a>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ErasureStatus {
    pub state: ErasureState,
    /// What the removal of the data is still waiting for: `purge`, `effects`, `node-N`, `backup`, `timeline-T` or `standby-T`.
    #[serde(with = "names")]
    #[schemars(with = "Vec<String>")]
    pub waiting_for: Vec<Obstacle>,
}

impl ErasureStatus {
    pub fn new(waiting_for: Vec<Obstacle>) -> Self {
        let state = match waiting_for.is_empty() {
            true => ErasureState::Purged,
            false => ErasureState::Erased,
        };
        Self { state, waiting_for }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum ErasureState {
    Erased,
    Purged,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct PurgeProgress {
    /// Erased aggregates waiting for the next purge.
    pub erased: u64,
    /// Aggregates whose purge is due but has not started.
    pub due: u64,
    /// Aggregates whose purge is due but is waiting for their effects to finish.
    pub blocked: u64,
    pub shards: u32,
    /// Shards that have finished every purge that is due.
    pub shards_purged: u32,
    /// What the removal of the data is still waiting for: `purge`, `effects`, `node-N`, `backup`, `timeline-T` or `standby-T`.
    #[serde(with = "names")]
    #[schemars(with = "Vec<String>")]
    pub waiting_for: Vec<Obstacle>,
    /// For each view, the members that must still rebuild it. Absent if no member reports such a view.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub views_to_rebuild: BTreeMap<String, BTreeSet<u64>>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct PurgeStarted {
    /// Erased aggregates that will be purged.
    pub aggregates: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ReleaseBatch {
    /// The number of unique values that were released, by the `type/id` of the aggregate that held them, or by `_purged/TYPE` once it is purged.
    pub released: BTreeMap<String, u64>,
    /// The number of unique values that stay taken because the aggregate that holds them has pending effects.
    pub blocked: BTreeMap<String, u64>,
    pub next_cursor: Option<String>,
}

/// What a purge waits for.
// The derived form is for bincode between nodes: never reorder the variants. Answers use `names`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Obstacle {
    /// No purge record lists the aggregate yet.
    Purge,
    /// An effect of the aggregate is pending or parked.
    Effects,
    /// This member may still hold data in its log or its views, or does not answer.
    Node(u64),
    /// The backup may still hold data, or cannot be reached.
    Backup,
    /// The backup still holds this timeline besides the current one. Only an operator can delete it.
    Timeline(u64),
    /// The standby with this timeline has not confirmed the purge.
    Standby(u64),
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Purge => f.write_str("purge"),
            Self::Effects => f.write_str("effects"),
            Self::Node(node) => write!(f, "node-{node}"),
            Self::Backup => f.write_str("backup"),
            Self::Timeline(timeline) => write!(f, "timeline-{timeline}"),
            Self::Standby(timeline) => write!(f, "standby-{timeline}"),
        }
    }
}

/// A list of obstacles in their `Display` form.
mod names {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    use super::Obstacle::{self, Backup, Effects, Node, Purge, Standby, Timeline};

    pub(super) fn serialize<S: Serializer>(list: &[Obstacle], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(list.iter().map(Obstacle::to_string))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Vec<Obstacle>, D::Error> {
        let read = |name: &String| {
            let number = name.split_once('-').and_then(|(_, it)| it.parse().ok());
            let n = number.unwrap_or_default();
            [Purge, Effects, Node(n), Backup, Timeline(n), Standby(n)]
                .into_iter()
                .find(|it| it.to_string() == *name)
                .ok_or_else(|| D::Error::custom(format_args!("unknown obstacle `{name}`")))
        };
        Vec::<String>::deserialize(from)?.iter().map(read).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Obstacle::{Backup, Effects, Node, Purge, Standby, Timeline};
    use super::*;

    #[test]
    fn obstacles_are_written_and_read_by_name() {
        let all = vec![Purge, Effects, Node(3), Backup, Timeline(0), Standby(12)];
        let names = [
            "purge",
            "effects",
            "node-3",
            "backup",
            "timeline-0",
            "standby-12",
        ];
        let status = ErasureStatus::new(all);
        let written = json!({"state": "erased", "waiting_for": names});
        assert_eq!(json!(status), written);
        assert_eq!(ErasureStatus::deserialize(written).unwrap(), status);
        let unknown = json!({"state": "erased", "waiting_for": ["node-x"]});
        assert!(ErasureStatus::deserialize(unknown).is_err());
    }
}
