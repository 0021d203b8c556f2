//! What the store records about each build (one set of a view's tables) and its offsets.

use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::projection::{Table, same_for_handlers};
use phalanx_actors::views::ProjectionDefinition;
use serde::{Deserialize, Serialize};

use super::build::BuildId;

/// The temporary table for flushing a bulk load.
pub(crate) const STAGED_TABLE: &str = "__staged";

/// The lifecycle state of a build, which is one set of a view's tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BuildState {
    /// Serves queries.
    Live,
    /// Is being filled, and will replace the view's `Live` tables.
    Building,
    /// Awaits removal.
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

#[derive(Debug)]
pub(crate) struct StoredBuild {
    pub(crate) id: BuildId,
    pub(crate) name: String,
    pub(crate) version: u32,
    pub(crate) state: BuildState,
    pub(crate) tables: Vec<Table>,
}

impl StoredBuild {
    /// Whether `definition` can keep writing to these stored tables: its version must be equal and its tables
    /// compatible. Tables that were created before the view became scoped can still be compatible.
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
    /// The newest record read in this shard.
    pub(crate) last: Option<RecordMark>,
}

/// A record's fingerprint, for detecting a diverged log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct RecordMark {
    /// The position of the record's first event.
    pub(crate) position: u64,
    /// The record's timestamp.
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
