//! In-memory rows for looking up authorization claims while a view is outdated. If an aggregate has events that the
//! stored rows lack, its rows are recomputed with the current code and override the stored ones. See `query::claims`.

use std::collections::HashMap;

use phalanx_actors::names::StreamName;

/// One row's part of a claim: the values that it grants, the principals who get them, and the aggregate that owns it.
#[derive(Debug)]
pub(crate) struct Membership {
    pub(crate) owner: Option<StreamName>,
    pub(crate) principals: Vec<String>,
    pub(crate) values: Vec<String>,
}

/// In-memory rows that override one view build's stored rows, for one claim.
#[derive(Debug, Default)]
pub(crate) struct Overlay {
    /// Identifies the view code that computed the rows.
    pub(crate) code: Option<u64>,
    pub(crate) shards: Vec<ShardOverlay>,
}

/// One shard's part of an `Overlay`. The log has been searched for changed aggregates up to position `searched`.
/// Invariant: `owners` lists every aggregate with an event between the view's stored offset and `searched`. This holds
/// at each `await`, so the next lookup can resume after a timeout.
#[derive(Debug, Default)]
pub(crate) struct ShardOverlay {
    pub(crate) searched: u64,
    /// Each aggregate's rows as of `searched`; `None` until replayed.
    pub(crate) owners: HashMap<StreamName, Option<Vec<Membership>>>,
}

impl Overlay {
    /// Whether the overlay overrides this stored row.
    pub(crate) fn replaces(&self, row: &Membership) -> bool {
        let has = |owner: &StreamName| self.shards.iter().any(|it| it.owners.contains_key(owner));
        row.owner.as_ref().is_some_and(has)
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = &Membership> {
        let folded = self.shards.iter().flat_map(|it| it.owners.values());
        folded.flatten().flatten()
    }
}
