//! Runs the handlers of views over rows in memory, for projectors, previews and the test kit.
//!
//! What users declare is in [`crate::api::projection`]. Nothing here does I/O or depends on a store.

pub(crate) mod columns;
pub(crate) mod compiled;
pub(crate) mod ddl;
pub(crate) mod event;
pub(crate) mod matches;
pub(crate) mod registry;
pub(crate) mod scope;
pub(crate) mod state_rows;
pub(crate) mod workspace;

pub use self::columns::Columns;
pub use self::compiled::CompiledSources;
pub use self::ddl::{Dialect, SUM_COLUMN, create_table, index_name, quoted};
pub use self::event::DecodedEvent;
pub use self::event::{Batcher, Body, DifferenceReporter, Handler, Origin};
pub use self::matches::Scan;
pub use self::registry::{
    DEFAULT_STORE, ProjectionDefinition, ProjectionRegistry, STORE_NAME_RULE, is_store_name,
};
pub use self::scope::Scope;
pub use self::scope::owner_of;
pub use self::state_rows::STATE_TABLE;
pub use self::state_rows::last_row::{LAST_ROW_SUFFIX, read_last_row};
pub use self::state_rows::{RowOfState, StateHandler, missing_field, state_identity};
pub use self::workspace::{
    Change, Halt, Loaded, Preview, RowDigests, Slice, Stored, StoredForm, Workspace,
};

#[cfg(test)]
mod tests;
