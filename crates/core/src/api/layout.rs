//! The layout of a cluster: its shard count and its boundaries, which together assign each stream to a shard.
//!
//! Invariant: a stream's shard is `key % shards`, and the key does not depend on the count. So if the count is
//! multiplied and the boundaries stay, new shard `n` gets streams of old shard `n % old count` only.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::names::{ShardId, StreamName};

/// The aggregate types of each boundary, by the boundary's name.
pub type Boundaries = BTreeMap<String, BTreeSet<String>>;

/// A shard count and boundaries. Cheap to clone.
///
/// All aggregates of a boundary's types lie in one shard, whatever their ids. Boundaries are assigned to shards
/// round-robin, in name order. Other streams lie where [`StreamName::shard`] says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    shards: u32,
    /// `None` without boundaries, to skip the lookup.
    index: Option<Arc<Index>>,
}

#[derive(Debug, PartialEq, Eq)]
struct Index {
    boundaries: Boundaries,
    /// Maps each aggregate type in a boundary to that boundary's index, in name order.
    numbers: BTreeMap<String, u64>,
}

impl Layout {
    /// A layout without boundaries.
    #[must_use]
    pub const fn new(shards: u32) -> Self {
        Self {
            shards,
            index: None,
        }
    }

    /// A layout with these boundaries. Settings validation ensures that no type is hidden or in two boundaries.
    #[must_use]
    pub fn with_boundaries(shards: u32, boundaries: Boundaries) -> Self {
        let mut numbers = BTreeMap::new();
        for (number, types) in (0..).zip(boundaries.values()) {
            numbers.extend(types.iter().map(|kind| (kind.clone(), number)));
        }
        let index = Index {
            boundaries,
            numbers,
        };
        let index = (!index.numbers.is_empty()).then(|| Arc::new(index));
        Self { shards, index }
    }

    /// The number of shards.
    #[must_use]
    #[inline]
    pub fn shards(&self) -> u32 {
        self.shards
    }

    /// The boundaries; empty if there are none.
    #[must_use]
    pub fn boundaries(&self) -> &Boundaries {
        static NONE: Boundaries = Boundaries::new();
        self.index.as_ref().map_or(&NONE, |it| &it.boundaries)
    }

    /// Whether there is a boundary.
    #[must_use]
    #[inline]
    pub fn has_boundaries(&self) -> bool {
        self.index.is_some()
    }

    /// The shard that owns the stream.
    #[must_use]
    #[inline]
    pub fn shard_of(&self, stream: &StreamName) -> ShardId {
        self.shard_at(self.key_of(stream))
    }

    /// The shard of all aggregates of this type, if it is in a boundary.
    #[must_use]
    pub fn shard_of_type(&self, aggregate_type: &str) -> Option<ShardId> {
        let number = self.index.as_ref()?.numbers.get(aggregate_type)?;
        Some(self.shard_at(*number))
    }

    /// Whether two aggregates can share a transaction. They can if the cluster has one shard, if both are in the same
    /// boundary, or if both are outside all boundaries and in the same partition. Sharing a shard by chance does not
    /// count.
    #[must_use]
    pub fn keeps_together(&self, a: &StreamName, b: &StreamName) -> bool {
        if self.shards <= 1 || a == b {
            return true;
        }
        match (self.boundary_number(a), self.boundary_number(b)) {
            (None, None) => a.partition().is_some_and(|it| b.partition() == Some(it)),
            (first, second) => first == second,
        }
    }

    /// Whether each shard `n` of this layout gets all its streams from shard `n % old.shards()` of `old`.
    #[must_use]
    pub fn refines(&self, old: &Self) -> bool {
        old.shards == 1 || (self.shards.is_multiple_of(old.shards) && self.index == old.index)
    }

    /// The sharding key: the stream's shard is `key % shards`.
    #[inline]
    pub(crate) fn key_of(&self, stream: &StreamName) -> u64 {
        self.boundary_number(stream)
            .unwrap_or_else(|| stream.shard_hash())
    }

    #[inline]
    fn boundary_number(&self, stream: &StreamName) -> Option<u64> {
        let numbers = &self.index.as_ref()?.numbers;
        numbers.get(stream.aggregate_type()).copied()
    }

    #[inline]
    fn shard_at(&self, key: u64) -> ShardId {
        u32::try_from(key % u64::from(self.shards.max(1))).unwrap_or(0)
    }
}

/// Boundaries as an inline TOML table, for messages.
#[must_use]
pub fn describe(boundaries: &Boundaries) -> String {
    let entries: Vec<String> = boundaries
        .iter()
        .map(|(name, types)| format!("{name} = {:?}", types.iter().collect::<Vec<_>>()))
        .collect();
    format!("{{{}}}", entries.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn school(shards: u32) -> Layout {
        let text = r#"{"enrolment": ["student", "course"], "billing": ["invoice"]}"#;
        Layout::with_boundaries(shards, serde_json::from_str(text).unwrap())
    }

    fn name(text: &str) -> StreamName {
        let (kind, id) = text.split_once('/').unwrap();
        StreamName::new(kind, id).unwrap()
    }

    #[test]
    fn boundaries_take_the_shards_in_turn_and_other_types_stay() {
        for id in ["a", "b", "acme!a"] {
            let [invoice, course, student, other] = ["invoice", "course", "student", "courses"]
                .map(|kind| StreamName::new(kind, id).unwrap());
            let shards = [invoice, course, student].map(|it| school(8).shard_of(&it));
            assert_eq!(shards, [0, 1, 1]);
            assert_eq!(school(1009).shard_of(&other), other.shard(1009));
        }
        let empty = Layout::with_boundaries(8, Boundaries::new());
        assert_eq!(empty, Layout::new(8));
    }

    #[test]
    fn a_boundary_takes_its_types_out_of_their_partitions() {
        for (a, b, expected) in [
            ("course/a", "student/b", true),
            ("course/p!a", "course/q!b", true),
            ("room/p!a", "desk/p!b", true),
            ("room/a", "room/b", false),
            ("course/p!a", "room/p!b", false),
            ("course/p!a", "invoice/p!b", false),
        ] {
            let (a, b) = (name(a), name(b));
            assert_eq!(school(8).keeps_together(&a, &b), expected, "{a} {b}");
            assert!(school(1).keeps_together(&a, &b));
        }
    }

    #[test]
    fn each_shard_of_a_multiple_is_fed_by_one_old_shard() {
        let (old, new) = (school(3), school(12));
        assert!(new.refines(&old) && new.refines(&Layout::new(1)));
        assert!(!new.refines(&school(5)) && !new.refines(&Layout::new(3)));
        for kind in ["course", "invoice", "room"] {
            for stream in (0..50).map(|id| name(&format!("{kind}/{id}"))) {
                assert_eq!(new.shard_of(&stream) % 3, old.shard_of(&stream));
            }
        }
    }
}
