//! Errors in a projection's definition.

/// Why a projection is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProjectionError {
    /// The name is invalid.
    #[error(
        "`{projection}` is not a valid projection name: use a letter, then up to 47 of a-z, 0-9, _"
    )]
    Name {
        /// The name.
        projection: &'static str,
    },
    /// Two projections have the same name.
    #[error("there are two projections called `{projection}`")]
    Taken {
        /// The name.
        projection: &'static str,
    },
    /// It has no table, or its version is 0.
    #[error(
        "the projection `{projection}` must have at least one table, and its version must be 1 or higher"
    )]
    Empty {
        /// Its name.
        projection: &'static str,
    },
    /// A table definition is invalid.
    #[error("the table `{table}` of the projection `{projection}` is invalid: {reason}")]
    Table {
        /// The projection.
        projection: &'static str,
        /// The table.
        table: String,
        /// What is wrong with it.
        reason: String,
    },
    /// Two handlers for one aggregate type.
    #[error("the projection `{projection}` subscribes to `{aggregate_type}` twice")]
    Twice {
        /// The projection.
        projection: &'static str,
        /// The aggregate type.
        aggregate_type: &'static str,
    },
    /// It has shared rows, and does not say what an erasure does to them.
    #[error(
        "the projection `{projection}` would keep the rows of an erased `{aggregate_type}` until the next purge; \
         add `per_aggregate()`, `on_erased` or `keeps_erased` to its subscriptions"
    )]
    IgnoresErasures {
        /// The projection.
        projection: &'static str,
        /// The erasable aggregate type.
        aggregate_type: &'static str,
    },
    /// It subscribes to an unknown aggregate type or event.
    #[error(
        "the projection `{projection}` subscribes to `{event}` of `{aggregate_type}`, which is \
         not registered"
    )]
    UnknownEvents {
        /// The projection.
        projection: &'static str,
        /// The aggregate type.
        aggregate_type: &'static str,
        /// The event, or `*` when the type is unknown.
        event: String,
    },
}
