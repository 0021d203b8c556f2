//! The errors of the read side.

use phalanx_actors::names::{Position, ShardId};
use phalanx_actors::replay::ports::JournalError;
use phalanx_actors::request::Failure;
use phalanx_answers::projections::Lag;

/// Why projections could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store could not be opened.
    #[error("failed to open the read models in {path}: {source}")]
    Open {
        /// The file.
        path: String,
        /// The store's error.
        #[source]
        source: StoreError,
    },
    /// The `projections.store` setting is invalid.
    #[error("`projections.store` cannot be used: {reason}")]
    Address {
        /// What is wrong with the setting. It does not include the database address.
        reason: &'static str,
    },
    /// An actor could not be started.
    #[error("failed to start the projectors: {0}")]
    Actor(String),
}

/// An error of the read-model store.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A database error.
    #[error("the read-model store failed: {0}")]
    Sql(#[from] sqlx::Error),
    /// A read of the journal failed.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// A stored offset differs from the one the writer expected.
    #[error(
        "the view's stored offset for shard {shard} has changed; the writer expected {expected}"
    )]
    Fenced {
        /// The shard.
        shard: ShardId,
        /// What the offset should be.
        expected: u64,
    },
    /// A view's handler reported rows as not loaded, although they had just been loaded for it.
    #[error("a view's handler asked again for rows that had just been loaded for it: {rows}")]
    Unread {
        /// The tables and keys of those rows.
        rows: String,
    },
    /// A build's stored state is unreadable.
    #[error("failed to read a view's stored state (build id {build}): {reason}")]
    Build {
        /// The id of the view build.
        build: i64,
        /// The cause.
        reason: String,
    },
    /// A table is corrupt.
    #[error("the table {table} is damaged: {what}")]
    Damaged {
        /// The table's stored name.
        table: String,
        /// What is wrong with it.
        what: String,
    },
    /// The database cannot be used now, or not by this node.
    #[error("the read-model database cannot be used now: {0}")]
    Away(String),
    /// The database holds read models that were built by another cluster, or from a log that differs from this node's.
    #[error("the read models in the database belong to another cluster: {0}")]
    Foreign(String),
    /// The read side is being stopped.
    #[error("the projections are shutting down")]
    Stopping,
}

impl StoreError {
    /// Whether SQLite reported a full disk.
    #[must_use]
    pub fn is_full(&self) -> bool {
        /// `SQLITE_FULL`, without the extended code.
        const FULL: i32 = 13;
        let Self::Sql(sqlx::Error::Database(error)) = self else {
            return false;
        };
        let error = error.try_downcast_ref::<sqlx::sqlite::SqliteError>();
        let code = error.and_then(|error| sqlx::error::DatabaseError::code(error)?.parse().ok());
        code.is_some_and(|code: i32| code & 0xff == FULL)
    }
}

/// Why a view could not answer.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ViewError {
    /// There is no such view.
    #[error("this node has no such view; /v1/projections lists them")]
    Unknown,
    /// The query is invalid.
    #[error("{reason}")]
    Query {
        /// Which parameter.
        parameter: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The view did not reach a position in time.
    #[error("the view has not reached {position} yet")]
    Behind {
        /// The position.
        position: Position,
        /// How far the view is behind.
        lag: Lag,
    },
    /// A dead letter keeps the requested event out of the view.
    #[error(
        "the view does not include the event at {position}, because it failed to process that event or an earlier \
         one of the same aggregate or transaction. See /v1/projections/{view}/dead-letters for the cause and how to \
         resolve it"
    )]
    SetAside {
        /// The view.
        view: String,
        /// The event's position.
        position: Position,
        /// How far the view is behind.
        lag: Lag,
    },
    /// The answer may be wrong, because parked events hold back events that may concern it.
    #[error(
        "the answer may be wrong, because the view failed to process an event that may concern it. An operator finds \
         the cause with `phalanx projections parked VIEW`. To read the rows as they are, send a `Phalanx-Max-Lag` \
         above `lag.seconds`"
    )]
    Parked {
        /// How far the rows are behind.
        lag: Lag,
        /// The number of aggregates whose events are held back.
        dead_letters: u64,
    },
    /// There is no row with this key.
    #[error("the view has no row with this key")]
    NoRow {
        /// How far the view is behind.
        lag: Lag,
    },
    /// Some shards have no reachable replica, so the rows may be silently stale.
    #[error("{shards} shards have no reachable replica, so the view may be incomplete")]
    Incomplete {
        /// The number of such shards.
        shards: usize,
    },
    /// Another node fills the views, and only that one knows which rows change.
    #[error("row changes can only be streamed from the node that writes the views: {writer}")]
    Elsewhere {
        /// The writing node, if known.
        writer: String,
    },
    /// Too many queries at once.
    #[error("too many concurrent view queries")]
    Busy,
    /// The database of read models is unavailable, or the view has not caught up on this node.
    #[error("the read models are unavailable: {reason}")]
    Away {
        /// The cause.
        reason: String,
    },
    /// The store failed.
    #[error("{0}")]
    Store(String),
}

/// Why an operation on a projection was not done.
#[derive(Debug, thiserror::Error)]
pub enum OperationError {
    /// There is no such projection.
    #[error("this node has no such projection; /v1/projections lists them")]
    Unknown,
    /// There is no such dead letter.
    #[error("the projection has no parked event with this number")]
    NoLetter,
    /// A rebuild is already running.
    #[error("the projection is already being rebuilt")]
    Rebuilding,
    /// The cluster is a standby or sealed, so it cannot record a retry or a skip.
    #[error("{0}")]
    NotServing(Failure),
    /// The database of read models is unavailable.
    #[error("the operation is not possible now: {reason}")]
    Away {
        /// The cause.
        reason: String,
    },
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}
