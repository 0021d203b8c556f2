//! The table of hidden types: the aggregate types that hold Phalanx's own state.
//!
//! A type is hidden if its name begins with `_`, whether or not this release knows it. Clients can neither address nor
//! list such a type, no handler gets its events, and exports leave it out. A restore into the same layout
//! keeps its records in their shards. The table has what differs between hidden types.

use crate::api::names::StreamName;

macro_rules! hidden_types {
    ($($(#[$doc:meta])* $constant:ident = $name:literal:
        $copying:ident, $erasure:ident, $reads:ident, $verify:ident, $space:ident, $begins:ident;)*) => {
        $($(#[$doc])* pub const $constant: &str = $name;)*

        /// Every hidden type of this release.
        pub const TYPES: &[HiddenType] = &[$(HiddenType {
            name: $constant,
            copying: Copying::$copying,
            erasure: Erasure::$erasure,
            reads: Reads::$reads,
            verify: Verify::$verify,
            space: Space::$space,
            begins: Begins::$begins,
        }),*];
    };
}

hidden_types! {
    //                                 copying  erasure      reads    verify  space     begins
    /// The audit trail.
    AUDIT_TYPE = "_audit":             Moved,   Never,       Sealed,  Replay, Reserve,  OnUse;
    /// Receipts, [transaction](crate::format::group) headers and updates to pending effects. Its streams are never
    /// loaded, and stay in the shard that wrote them regardless of their names' hashes.
    BOOKKEEPING_TYPE = "_effects":     Moved,   Bookkeeping, Sealed,  Skip,   Ordinary, OnUse;
    /// The outcomes of calls.
    CALL_TYPE = "_call":               Moved,   WithCaller,  Sealed,  Replay, Ordinary, OnUse;
    /// The claims that effects and inboxes take.
    CLAIM_TYPE = "_claim":             Moved,   Claim,       Sealed,  Replay, Ordinary, OnUse;
    /// Gap records, which occupy log positions but hold no events.
    GAP_TYPE = "_timeline":            Local,   Never,       Sealed,  Count,  Ordinary, OnUse;
    /// The cluster's membership.
    MEMBERS_TYPE = "_members":         Own,     Never,       Always,  Replay, All,      AtBootstrap;
    /// The code of modules.
    MODULES_TYPE = "_modules":         Moved,   Never,       Standby, Skip,   Ordinary, OnUse;
    /// Everything about subscriptions and sources.
    OUTBOX_TYPE = "_outbox":           Local,   DeadLetters, Sealed,  Replay, Reserve,  OnUse;
    /// The backfill of claims for existing aggregates.
    PASSES_TYPE = "_unique_passes":    Moved,   Findings,    Standby, Skip,   Ordinary, AtBootstrap;
    /// Phase changes, and a standby's progress.
    PHASE_TYPE = "_phase":             Own,     Never,       Sealed,  Skip,   Ordinary, OnUse;
    /// The purge that is running in a shard.
    PURGE_REQUEST_TYPE = "_purge":     Local,   Never,       Sealed,  Replay, Ordinary, OnUse;
    /// The retries and skips of parked events.
    RETRIES_TYPE = "_retries":         Moved,   Never,       Sealed,  Replay, Ordinary, OnUse;
    /// Scheduled commands.
    SCHEDULE_TYPE = "_schedule":       Moved,   Tombstone,   Sealed,  Replay, Ordinary, OnUse;
    /// The shapes of a cluster's events.
    SHAPES_TYPE = "_shapes":           Moved,   Never,       Standby, Skip,   Ordinary, AtBootstrap;
    /// The claims of unique values. A client's lookup begins at one, and is a fresh read.
    UNIQUE_TYPE = "_unique":           Moved,   Claim,       Serving, Replay, Ordinary, OnUse;
}

/// A row of the table.
#[derive(Debug)]
pub struct HiddenType {
    /// The stored name.
    pub name: &'static str,
    /// How it is copied.
    pub copying: Copying,
    /// How it is erased.
    pub erasure: Erasure,
    /// When it is read.
    pub reads: Reads,
    /// How it is verified.
    pub verify: Verify,
    /// The disk space that its commands may use.
    pub space: Space,
    /// When a cluster first writes it.
    pub begins: Begins,
}

/// What a standby, and a restore into another layout, do with a type's records. A standby refuses a hidden type that
/// it does not know, which may need a rule of its own. A restore moves it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Copying {
    /// They move to the new shard of their stream, or of the aggregate that they concern.
    Moved,
    /// They describe their old shard, so they are not copied as they are. The backup's code for the type carries over
    /// what must last.
    Local,
    /// Like `Local`, and a standby writes its own among the records that it copies.
    Own,
}

/// What a purge removes from a type's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Erasure {
    /// Nothing.
    Never,
    /// The streams that have a tombstone, as with any aggregate.
    Tombstone,
    /// The records that belong to an erased caller.
    WithCaller,
    /// The requests and failure reasons of erased aggregates.
    Bookkeeping,
    /// The reasons of erased aggregates' dead letters.
    DeadLetters,
    /// Single records of a value's claim, which leaves gaps in its stream.
    Claim,
    /// Single records that report on erased aggregates, likewise.
    Findings,
}

impl Erasure {
    /// Whether a purge may take single records out of a stream.
    #[must_use]
    pub fn leaves_gaps(self) -> bool {
        matches!(self, Self::Claim | Self::Findings)
    }
}

/// The phases in which a type's actors answer reads. Each includes those before it. An unknown hidden type counts as
/// `Sealed`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reads {
    /// Only in a shard that serves.
    Serving,
    /// Also in a sealed shard.
    Sealed,
    /// Also on a standby. Copying bypasses the actors, so a batch with such a record ends the term, which stops them.
    Standby,
    /// In all of those, it also takes commands.
    Always,
}

/// What `phalanx verify` does with a type's streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verify {
    /// It replays them.
    Replay,
    /// It counts them, but they have no events to replay.
    Count,
    /// It leaves them out: they have no state, are read beforehand, or have recorded states that a purge invalidates.
    Skip,
}

/// When a cluster first writes a type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Begins {
    /// By itself when it is new, so such records do not show that a log or a backup was ever used.
    AtBootstrap,
    /// Later.
    OnUse,
}

/// The disk space that a record may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Space {
    /// The record is refused if free space is below the disk reserve (`journal.reserve_free_bytes`).
    Ordinary,
    /// The record may use most of the disk reserve. This is for records that complete pending work or remove data.
    Reserve,
    /// The record may use all free space. This is for the few operator commands that add capacity or pause effects.
    All,
}

impl Space {
    /// Determines how much of the disk the events of this command may use.
    #[must_use]
    #[inline]
    pub fn of(stream: &StreamName, command: &str) -> Self {
        match stream.hidden_type() {
            Some(it) if it.name == SCHEDULE_TYPE && command == "Cancel" => Self::Reserve,
            Some(it) => it.space,
            None => Self::Ordinary,
        }
    }
}

/// Whether a type is hidden. `name` may be anything that begins with the type's name, such as an event's id.
#[must_use]
#[inline]
pub fn is_hidden(name: &str) -> bool {
    name.starts_with('_')
}

/// The row of a type; `None` for an application's type, and for a hidden one that this release does not know.
#[must_use]
pub fn find(name: &str) -> Option<&'static HiddenType> {
    TYPES.iter().find(|it| it.name == name)
}

impl StreamName {
    /// Whether the stream's type is hidden.
    #[must_use]
    #[inline]
    pub fn is_hidden(&self) -> bool {
        is_hidden(self.as_str())
    }

    /// The [row](find) of the stream's type. For an application's type, this reads only the first byte.
    #[must_use]
    #[inline]
    pub fn hidden_type(&self) -> Option<&'static HiddenType> {
        self.is_hidden().then(|| find(self.aggregate_type()))?
    }
}
