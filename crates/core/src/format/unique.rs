//! The hidden streams that keep values unique. There is one *claim* stream for each combination of aggregate
//! type, unique function and value. Requires format version 5.
//!
//! Invariant: a claim lists every aggregate whose state has the value. It may list others too, until a takeover or a
//! purge removes them. A claim changes only by compare-and-set on its sequence number, which is called its *generation*.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::codec::CodecError;
use super::record::Record;
use crate::api::aggregate::{Aggregate, Context};
use crate::api::effects::claims;
use crate::api::names::{Position, ShardId, StreamName};
use crate::hidden::UNIQUE_TYPE;
use crate::replay::fold;

/// The stream that tracks which aggregates may hold a unique value. Its id is a hash, so the stream does not reveal the
/// value.
pub fn claim_stream(aggregate_type: &str, name: &str, value: &str) -> StreamName {
    let id = claims::id(&format!("{aggregate_type}/{name}"), value);
    StreamName::new(UNIQUE_TYPE, &id).expect("a hash is a valid id")
}

/// The command and the event of [`UniqueClaim`]. Stored: never reorder its variants or fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ClaimChange {
    /// Replaces the list of aggregates that may hold the unique value.
    Listed {
        /// The ids of the aggregates that may have the value.
        holders: Vec<String>,
        /// For each removed holder, the position of a record after which it lacked the value.
        lost_at: Vec<(ShardId, u64)>,
    },
}

/// A claim rejects no change.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema, thiserror::Error)]
pub enum ClaimRejection {
    /// Never returned.
    #[error("the claim of a unique value rejects no change")]
    Never {},
}

/// A unique value's claim. Its state lists the possible holders' ids.
#[derive(Debug)]
#[non_exhaustive]
pub struct UniqueClaim;

impl Aggregate for UniqueClaim {
    const TYPE: &'static str = UNIQUE_TYPE;
    const DESCRIPTION: &'static str =
        "Lists the aggregates that may currently hold one unique value.";

    type State = Vec<String>;
    type Command = ClaimChange;
    type Event = ClaimChange;
    type Rejection = ClaimRejection;

    fn decide(
        _: &Vec<String>,
        change: ClaimChange,
        _: &Context<'_>,
    ) -> Result<Vec<ClaimChange>, ClaimRejection> {
        Ok(vec![change])
    }

    fn evolve(state: &mut Vec<String>, ClaimChange::Listed { holders, .. }: &ClaimChange) {
        state.clone_from(holders);
    }
}

/// The one event of a claim's record.
///
/// # Errors
/// When the record is damaged.
pub fn change_of(record: &Record) -> Result<ClaimChange, CodecError> {
    fold::last_event::<UniqueClaim>(record)
}

/// The positions at which a claim's previous holders lost the value; empty for other records.
///
/// # Errors
/// When the record is damaged.
pub fn dependencies(record: &Record) -> Result<Vec<Position>, CodecError> {
    if record.stream.aggregate_type() != UNIQUE_TYPE {
        return Ok(Vec::new());
    }
    let ClaimChange::Listed { lost_at, .. } = change_of(record)?;
    let position = |(shard, number)| Position { shard, number };
    Ok(lost_at.into_iter().map(position).collect())
}

#[cfg(test)]
mod tests;
