//! What the aggregates that an outdated build lacks events of grant under the present code. See `query::claims`.

use std::collections::HashMap;

use phalanx_actors::names::StreamName;

/// The values that a row grants to principals.
#[derive(Debug)]
pub(crate) struct Membership {
    pub(crate) owner: Option<StreamName>,
    pub(crate) principals: Vec<String>,
    pub(crate) values: Vec<String>,
}

/// Of one claim and one build.
#[derive(Debug, Default)]
pub(crate) struct Overlay {
    /// The code that has folded it.
    pub(crate) code: Option<u64>,
    pub(crate) shards: Vec<ShardOverlay>,
}

/// Invariant: it has every aggregate with an event between the build's offset and `searched`. That holds at each
/// `await`, so a lookup goes on where one has timed out.
#[derive(Debug, Default)]
pub(crate) struct ShardOverlay {
    pub(crate) searched: u64,
    /// Their rows as of `searched`; `None` until they are folded.
    pub(crate) owners: HashMap<StreamName, Option<Vec<Membership>>>,
}

impl Overlay {
    /// Whether it takes the place of a stored row.
    pub(crate) fn replaces(&self, row: &Membership) -> bool {
        let has = |owner: &StreamName| self.shards.iter().any(|it| it.owners.contains_key(owner));
        row.owner.as_ref().is_some_and(has)
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = &Membership> {
        let folded = self.shards.iter().flat_map(|it| it.owners.values());
        folded.flatten().flatten()
    }
}
