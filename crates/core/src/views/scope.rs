//! Scoped views, in which each row belongs to one aggregate. An aggregate owns the keys `ID` and `ID/...`, where `ID`
//! is its id. Ids contain no slash, so each key has one owner.

use super::event::Body;
use super::state_rows::state_table;
use crate::api::names::StreamName;
use crate::api::projection::error::ProjectionError;
use crate::api::projection::extras::is_derived;
use crate::api::projection::rows::Rows;
use crate::api::projection::table::{ColumnType, Table};
use crate::api::projection::{EventMeta, Handled};
use crate::format::erasure::ERASED_EVENT;

/// The settings of a scoped projection, in which each row belongs to one aggregate.
#[derive(Debug, Clone)]
pub struct Scope {
    pub is_on_demand: bool,
    /// For a state view, the state's [fingerprint](super::state_identity).
    pub state: Option<String>,
}

impl Scope {
    /// Validates the tables and records the scope in their definitions. Stores compare only table definitions, so they
    /// would otherwise miss a change of scope.
    pub(crate) fn declare(
        &self,
        projection: &'static str,
        tables: &mut Vec<Table>,
    ) -> Result<(), ProjectionError> {
        let declared = tables.iter().filter(|table| !is_derived(&table.name));
        for (at, table) in declared.enumerate() {
            let key = table.find(&table.key);
            let reason = if key.is_none_or(|key| key.column_type != ColumnType::Text) {
                "its key must be a text column, since keys start with an aggregate's id"
            } else if at > 0 && self.state.is_some() {
                "a state view may have only one table"
            } else {
                continue;
            };
            return Err(ProjectionError::Table {
                projection,
                table: table.name.to_string(),
                reason: reason.to_owned(),
            });
        }
        if let Some(view) = tables.first_mut() {
            view.declare_scope(self.state.as_deref());
        }
        tables.extend(self.state.is_some().then(state_table));
        Ok(())
    }
}

/// The id of the aggregate that a key belongs to.
#[must_use]
pub fn owner_of(key: &str) -> &str {
    key.split_once('/').map_or(key, |(id, _)| id)
}

/// Deletes an erased aggregate's rows from a scoped view.
#[derive(Debug)]
pub(crate) struct DeleteOwned;

impl Body for DeleteOwned {
    fn apply(&self, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
        // This node may have no replica that sees the tombstone, or the view may have been behind it.
        let stream = StreamName::new(meta.aggregate_type, meta.aggregate_id);
        if let (Some(journal), Ok(stream)) = (rows.journal(), stream) {
            journal.folds().evict(&stream);
        }
        rows.delete_owned(meta.aggregate_id)
    }

    fn name(&self) -> Option<&'static str> {
        Some(ERASED_EVENT)
    }

    fn is_erasure(&self) -> bool {
        true
    }
}
