//! Tracks the purges that a view store has seen, and which view builds may still hold purged data.
//!
//! A build's *horizon* is, for each shard, the last purge record that the store had seen when the build was created.
//! The build reads only from replicas that have applied that record, so it never sees the purged aggregates.
//! Invariant: a build holds no data of an aggregate whose purge record is at or before the horizon.

use std::collections::BTreeMap;

use phalanx_actors::format::erasure;
use phalanx_actors::format::record::Record;
use phalanx_actors::hidden;
use phalanx_actors::names::ShardId;
use phalanx_actors::views::ProjectionDefinition;
use serde::{Deserialize, Serialize};

/// A position number for each shard. Shards without an entry are at 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Positions(BTreeMap<ShardId, u64>);

impl Positions {
    pub(crate) fn get(&self, shard: ShardId) -> u64 {
        self.0.get(&shard).copied().unwrap_or(0)
    }

    pub(crate) fn raise(&mut self, shard: ShardId, position: u64) {
        if position > self.get(shard) {
            self.0.insert(shard, position);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether these positions are at least those of `other` in every shard.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        other.0.iter().all(|(shard, at)| self.get(*shard) >= *at)
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (shard, position) in &other.0 {
            self.raise(*shard, *position);
        }
    }
}

impl FromIterator<(ShardId, u64)> for Positions {
    fn from_iter<I: IntoIterator<Item = (ShardId, u64)>>(items: I) -> Self {
        let mut positions = Self::default();
        for (shard, position) in items {
            positions.raise(shard, position);
        }
        positions
    }
}

/// Positions of purge records. Stored as JSON: never rename a field.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Purges {
    /// For each shard, the position of the last purge record that has been read from the log.
    pub(crate) noted: Positions,
    /// For each aggregate type, the position in each shard of the last purge record that affects the type.
    by_type: BTreeMap<String, Positions>,
    /// The last purges completed in this store.
    pub(crate) done: Positions,
}

impl Purges {
    /// Collects the purge records in `records`.
    pub(crate) fn among(shard: ShardId, records: &[Record]) -> Self {
        let mut found = Self::default();
        for record in records {
            let Some(purge) = erasure::purge(record) else {
                continue;
            };
            found.noted.raise(shard, record.last_position());
            for stream in &purge.streams {
                let kind = stream.aggregate_type();
                // No projection subscribes to a hidden type.
                if !hidden::is_hidden(kind) {
                    let of_type = found.by_type.entry(kind.to_owned()).or_default();
                    of_type.raise(shard, record.last_position());
                }
            }
        }
        found
    }

    /// Returns a copy in which every purge is marked as done.
    pub(crate) fn completed(&self) -> Self {
        Self {
            done: self.noted.clone(),
            ..self.clone()
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.noted.merge(&other.noted);
        self.done.merge(&other.done);
        for (kind, positions) in &other.by_type {
            let of_type = self.by_type.entry(kind.clone()).or_default();
            of_type.merge(positions);
        }
    }

    pub(crate) fn is_pending(&self) -> bool {
        !self.done.covers(&self.noted)
    }

    /// Whether a purge after `horizon` affects a type that `definition` subscribes to (any type if `None`).
    pub(crate) fn concern(
        &self,
        horizon: &Positions,
        definition: Option<&ProjectionDefinition>,
    ) -> bool {
        let is_subscribed = |kind: &str| {
            definition.is_none_or(|it| it.aggregate_types().any(|wanted| wanted == kind))
        };
        let mut by_type = self.by_type.iter();
        by_type.any(|(kind, positions)| is_subscribed(kind) && !horizon.covers(positions))
    }
}

#[cfg(test)]
mod tests {
    use phalanx_domain::views::{Accounts, Customers};

    use super::*;

    const STORED: &str =
        r#"{"noted":{"0":9,"2":4},"by_type":{"account":{"0":7,"2":4}},"done":{"0":7}}"#;

    #[test]
    fn the_stored_form_stays_readable() {
        let purges: Purges = serde_json::from_str(STORED).unwrap();
        assert_eq!(serde_json::to_string(&purges).unwrap(), STORED);
        assert!(purges.is_pending() && !purges.completed().is_pending());
    }

    #[test]
    fn a_purge_concerns_the_earlier_builds_of_its_types() {
        let purges: Purges = serde_json::from_str(STORED).unwrap();
        let accounts = ProjectionDefinition::of::<Accounts>().unwrap();
        let customers = ProjectionDefinition::of::<Customers>().unwrap();
        let earlier = Positions::from_iter([(0, 9), (2, 3)]);
        assert!(purges.concern(&earlier, Some(&accounts)));
        assert!(purges.concern(&earlier, None));
        assert!(!purges.concern(&earlier, Some(&customers)));
        assert!(!purges.concern(&Positions::from_iter([(0, 7), (2, 4)]), None));
    }
}
