//! What a store notes of a build beside its rows. Notes change in the transaction of the rows that they describe.

use phalanx_actors::names::Position;
use serde::{Deserialize, Serialize};

use super::purges::Positions;

/// Stored as JSON: never rename a field. A build of release 0.3.0 or older has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BuildNotes {
    /// The code that has attempted all of its dead letters.
    pub(crate) code: Option<u64>,
    /// A recorded retry has left an event out, or has applied it behind later ones. Other code may not need that.
    pub(crate) has_retries: bool,
    /// The time up to which it has taken in events while a shard was missing.
    pub(crate) passed_us: Option<i64>,
    /// A replay would give other rows.
    pub(crate) needs_rebuild: bool,
    /// Of a scoped build: it has deleted the rows of the aggregates that are purged up to here.
    pub(crate) erased: Positions,
}

/// A change to them.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Note {
    Code(u64),
    HasRetries,
    Passed(Option<i64>),
    NeedsRebuild,
    Erased(Position),
}

impl BuildNotes {
    pub(crate) fn apply(&mut self, note: Note) {
        match note {
            Note::Code(code) => self.code = Some(code),
            Note::HasRetries => self.has_retries = true,
            Note::Passed(time_us) => self.passed_us = time_us,
            Note::NeedsRebuild => self.needs_rebuild = true,
            Note::Erased(Position { shard, number }) => self.erased.raise(shard, number),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_stays_readable() {
        let stored =
            r#"{"code":7,"has_retries":true,"passed_us":5,"needs_rebuild":true,"erased":{"2":9}}"#;
        let notes: BuildNotes = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&notes).unwrap(), stored);
    }
}
