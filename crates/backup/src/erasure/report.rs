//! A restore's report on erased aggregates.

use serde::Serialize;

/// What a restore did about erased aggregates.
#[derive(Debug, Default, Serialize)]
pub struct ErasureReport {
    /// Aggregates that are erased in the restored cluster.
    pub erased: u64,
    /// How many of `erased` were erased after the restore target or in another timeline.
    pub erased_later: u64,
    /// Aggregates that existed at the restore target, but were erased later. Their data stays hidden.
    pub withheld: Vec<Withheld>,
    pub undone: u64,
    #[serde(flatten)]
    pub remains: Remains,
    pub released_claims: u64,
    /// The number of commands and calls that were pending at the restore target, but whose bodies have been purged.
    pub lost_effects: u64,
    pub lost_effect_ids: Vec<String>,
    /// The pending effects that the restore has parked, because their source or target was erased later.
    pub held_effects: Vec<HeldEffect>,
    /// Aggregates that the restored cluster has yet to erase, because an erasure made after the restore target
    /// cascades to them.
    pub cascades: Vec<String>,
    /// Aggregates that were erased after the restore target and whose tombstones are unreadable. It is unknown which
    /// other aggregates their erasure cascades to.
    pub unknown_cascades: Vec<String>,
    /// The tombstone index objects that could not be read.
    pub damaged_notes: Vec<String>,
}

impl ErasureReport {
    /// Whether erasures left the restore whole: no data or effect is lost or held back, no cascade is pending or
    /// unknown, nothing stays of an undone erasure, and every tombstone index object was readable.
    pub fn is_complete(&self) -> bool {
        self.withheld.is_empty()
            && self.lost_effects == 0
            && self.held_effects.is_empty()
            && self.cascades.is_empty()
            && self.unknown_cascades.is_empty()
            && self.damaged_notes.is_empty()
            && self.remains.kept_cascades.is_empty()
            && self.remains.lost_claims.is_empty()
            && self.remains.shared_values.is_empty()
    }
}

/// The consequences of undone erasures that stay, because other events depend on them.
#[derive(Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Remains {
    pub kept_cascades: Vec<KeptRecord>,
    /// Claims that an erasure released, and that another aggregate has taken since.
    pub lost_claims: Vec<TakenValue>,
    /// Unique values that were taken over from an erased aggregate. A restore runs no application code, so it cannot
    /// tell whether both states still have the value.
    pub shared_values: Vec<TakenValue>,
    /// Aggregates that a timer, a schedule or another aggregate had erased, and will erase again once effects resume.
    pub pending_again: Vec<String>,
}

/// A command of an undone erasure's cascade whose events stay.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct KeptRecord {
    pub aggregate: String,
    /// The sequence number of the command's first event.
    pub sequence_number: u64,
    /// Empty if the record is purged.
    pub command: String,
    /// The aggregate whose erasure caused the command.
    pub erasure: String,
}

/// A value that was taken while its holder was erased.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct TakenValue {
    /// The aggregate whose erasure is undone.
    pub aggregate: String,
    /// Who holds the value now. Empty for a claim that was released again.
    pub holders: Vec<String>,
}

/// An aggregate that existed at the restore target, but was erased later.
#[derive(Debug, Serialize)]
pub struct Withheld {
    pub aggregate: String,
    /// The timeline in which the aggregate was erased, or `None` if that is the timeline being restored.
    pub other_timeline: Option<u64>,
    /// A purge has begun, so the erasure cannot be undone.
    #[serde(skip)]
    pub is_final: bool,
}

/// A pending command or call that a restore has parked.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct HeldEffect {
    pub id: String,
    pub command: String,
    /// The aggregate that the command is sent to. `None` for a call.
    pub target: Option<String>,
}
