//! What the store records about builds and their offsets.

use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::projection::{ProjectionDefinition, Table, same_for_handlers};
use serde::{Deserialize, Serialize};

use super::build::BuildId;

/// The table that a build has while a bulk load is flushed.
pub(crate) const STAGED_TABLE: &str = "__staged";

/// A build's lifecycle state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BuildState {
    /// It answers queries.
    Live,
    /// It will take the place of the live one.
    Building,
    /// It is obsolete and awaits removal.
    Dropped,
}

impl BuildState {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Live => "live",
            Self::Building => "building",
            Self::Dropped => "dropped",
        }
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "live" => Self::Live,
            "building" => Self::Building,
            "dropped" => Self::Dropped,
            _ => return None,
        })
    }
}

/// A build as it is stored.
#[derive(Debug)]
pub(crate) struct StoredBuild {
    pub(crate) id: BuildId,
    pub(crate) name: String,
    pub(crate) version: u32,
    pub(crate) state: BuildState,
    pub(crate) tables: Vec<Table>,
}

impl StoredBuild {
    /// Whether this definition's handlers are the ones that fill it. They may have gained a scope since.
    pub(crate) fn is_filled_by(&self, definition: &ProjectionDefinition) -> bool {
        let lacks_only_scope = || {
            let unscoped: Vec<_> = definition.tables.iter().map(Table::without_scope).collect();
            !definition.is_of_state() && same_for_handlers(&self.tables, &unscoped)
        };
        self.version == definition.version
            && (same_for_handlers(&self.tables, &definition.tables) || lacks_only_scope())
    }
}

/// A compare-and-set of an offset.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct OffsetMove {
    pub(crate) build: BuildId,
    pub(crate) shard: ShardId,
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// The newest record that was read for it.
    pub(crate) last: Option<RecordMark>,
}

/// Tells a record from the one that another history has in its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct RecordMark {
    /// The position of its first event.
    pub(crate) position: u64,
    /// When it was decided.
    pub(crate) time_us: i64,
}

impl RecordMark {
    pub(crate) fn of(record: &Record) -> Self {
        Self {
            position: record.first_position,
            time_us: record.time_us,
        }
    }
}
