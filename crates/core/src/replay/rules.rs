//! The dynamic interface through which replay runs an aggregate type's code.
//!
//! Unless a method says otherwise it may panic, so callers run it [`guarded`](super::fold::guarded).

mod native;
mod values;

use std::any::TypeId;
use std::fmt::Debug;
use std::ops::RangeInclusive;

use serde_json::Value;
use serde_json::value::RawValue;

pub use self::native::Native;
pub use self::values::{DynEvent, DynState, unbox};
use super::builds::SnapshotOrigin;
use super::fold::{LoadError, Replayed};
use crate::api::evolution::{Upcast, mask_newer_build};
use crate::api::request::Failure;
use crate::format::codec::CodecError;
use crate::format::erasure;
use crate::format::record::{EncodedEvents, Record, RecordView, StoredEvent};
use crate::format::state_hash::StateHash;

/// Why the domain's code failed. Any state that it was modifying is unusable afterwards.
#[derive(Debug, Clone, thiserror::Error)]
#[doc(hidden)]
pub enum RuleError {
    /// The code or the event is at fault.
    #[error("{0}")]
    Failed(String),
    /// Only a newer binary can read the event.
    #[error("{0}")]
    TooNew(String),
    /// A module's code is temporarily unavailable. Never store this or treat it as permanent.
    #[error("{0}")]
    Unavailable(String),
}

impl RuleError {
    /// Creates a [`Self::Failed`]. The text may quote client input, so the `NEWER_BUILD` phrase is masked in it.
    /// Otherwise the error could be mistaken for an event that needs a newer binary.
    pub fn new(cause: impl ToString) -> Self {
        Self::Failed(mask_newer_build(&cause.to_string()))
    }
}

impl From<CodecError> for RuleError {
    fn from(error: CodecError) -> Self {
        Self::new(error)
    }
}

impl From<RuleError> for String {
    fn from(error: RuleError) -> Self {
        error.to_string()
    }
}

/// Tells the versions of an aggregate type's code apart, within one process.
pub(crate) type CodeId = (TypeId, Option<u64>);

/// The code of one aggregate type: how its events are folded, and how its states and events are encoded.
///
/// It is used as a trait object, so that actors and replay are compiled once and not for each type.
pub trait Rules: Debug + Send + Sync + 'static {
    /// The name of the aggregate type.
    fn name(&self) -> &'static str;

    /// The version that snapshots and state hashes carry.
    fn state_version(&self) -> u16;

    /// The state before the first event.
    fn initial(&self) -> DynState;

    /// Tells which version of the code wrote the snapshot that `state` came from. This matters for modules, whose code
    /// changes independently of the [binary](super::builds).
    fn maker_of(&self, _state: &DynState) -> SnapshotOrigin {
        SnapshotOrigin::Running
    }

    /// For a module's aggregate type, the revision that activated its code. `None` for a type written in Rust.
    fn revision(&self) -> Option<u64> {
        None
    }

    fn code(&self) -> CodeId {
        (TypeId::of::<Self>(), self.revision())
    }

    /// For a module's aggregate type, the runtime that its code was deployed under.
    fn runtime(&self) -> Option<u8> {
        None
    }

    /// The version of this type's module that decided a record, if that is known.
    fn module_version(&self, _record: &RecordView<'_>) -> Option<u64> {
        None
    }

    /// Returns the state hash stored in the record, if any. Returns `None` if the record was written by a module
    /// revision that is expected to compute different states.
    fn recorded_hash(&self, record: &Record) -> Option<StateHash> {
        RecordView::open(&record.bytes).ok()?.state_hash()
    }

    /// Folds consecutive records, but no event beyond sequence number `until`. It does not panic.
    fn fold(&self, state: &mut DynState, records: &[Record], until: u64) -> Result<(), LoadError>;

    /// Like [`Self::fold`], for a state that will be folded further. A module's engine may keep it.
    fn fold_shared(&self, state: &mut DynState, records: &[Record]) -> Result<(), LoadError> {
        self.fold(state, records, u64::MAX)
    }

    /// Folds the records of several aggregates in one call to a module. Returns the results of the first few, or of
    /// none, and leaves the other states unchanged. It does not panic.
    fn fold_each(&self, _folds: &mut [(Replayed, &[Record])]) -> Vec<Result<(), LoadError>> {
        Vec::new()
    }

    fn evolve(&self, state: &mut DynState, events: &[DynEvent]) -> Result<(), RuleError>;

    /// Folds those events of consecutive records whose sequence numbers are in `range`. If `reconsiders`, each event
    /// first passes the aggregate's `reconsider`, which may recompute it from the preceding state. It does not panic.
    fn fold_range(
        &self,
        state: &mut DynState,
        records: &[Record],
        range: RangeInclusive<u64>,
        reconsiders: bool,
    ) -> Result<(), LoadError>;

    /// The state as JSON. It does not panic.
    fn state_json(&self, state: &DynState) -> Result<Box<RawValue>, RuleError>;

    /// Like [`Self::state_json`], but may leave out the fields that have other names.
    fn state_fields(
        &self,
        state: &DynState,
        _names: &mut dyn Iterator<Item = &str>,
    ) -> Result<Box<RawValue>, RuleError> {
        self.state_json(state)
    }

    /// Fetches a state that an engine keeps, so that encoding it needs none.
    fn fetch_state(&self, _state: &DynState) -> Result<(), RuleError> {
        Ok(())
    }

    /// Estimates the memory of a state, in bytes. It does not panic.
    fn state_weight(&self, state: &DynState) -> usize;

    /// Like [`Self::state_json`], as a `Value`.
    fn state_value(&self, state: &DynState) -> Result<Value, RuleError>;

    /// Encodes a state for hashing and sizing. `capacity` is a size hint.
    fn state_bytes(&self, state: &DynState, capacity: usize) -> Result<Vec<u8>, CodecError>;

    /// Whether two states are equal, ignoring the order within their maps and sets.
    fn has_same_entries(&self, one: &DynState, other: &DynState) -> bool;

    /// Whether every state that equals this one has its hash. One with a `HashMap` has not.
    fn has_stable_order(&self, _state: &DynState) -> bool {
        true
    }

    /// Encodes `snapshot` and appends it to `out`. Fails if the state does not survive encoding and decoding.
    fn append_snapshot(&self, out: &mut Vec<u8>, snapshot: &Replayed) -> Result<(), CodecError>;

    fn read_snapshot(&self, content: &[u8]) -> Result<Replayed, CodecError>;

    /// The names of all event types, including hidden ones.
    fn event_names(&self) -> &[&'static str];

    /// The version in which events of this type are stored now.
    fn event_version(&self, name: &str) -> u16;

    fn event_name(&self, event: &DynEvent) -> Option<&'static str>;

    /// The fields of an event of this name.
    fn event_data(&self, event: &DynEvent, name: &str) -> Result<Box<RawValue>, RuleError>;

    /// Parses an event from a JSON object, refusing unknown fields. `pointer` locates the object in the request. It
    /// does not panic.
    fn parse_event(&self, name: &str, data: &RawValue, pointer: &str) -> Result<DynEvent, Failure>;

    /// Reads an event from an export as a replay would, without validating it against its schema. Returns `None` if
    /// that is not possible, as for Rust types; the caller must then use [`Self::parse_event`].
    fn unchecked_event(&self, _name: &str, _data: &RawValue) -> Option<DynEvent> {
        None
    }

    /// Encodes the events, and replaces each with its decoded copy, which is what a replay will see. An error includes
    /// the index of the failed event.
    fn encode(&self, events: &mut [DynEvent]) -> Result<EncodedEvents, (usize, CodecError)>;

    /// A stored event's name and version; `None` for an unknown type.
    fn identify(&self, stored: &StoredEvent<'_>) -> Option<(&'static str, u16)>;

    /// A stored event's name and fields without upcasting, as in the first reply to its command.
    fn as_stored(
        &self,
        stored: &StoredEvent<'_>,
    ) -> Result<(&'static str, Box<RawValue>), RuleError>;

    /// Decodes and upcasts a record's events, with one entry per stored event, in order. Empty for a stub or a
    /// tombstone.
    fn decode_all(&self, view: &RecordView<'_>) -> Result<Vec<Upcast<DynEvent>>, RuleError>;
}

/// Decodes the stored events of a record, in order. A stub or a tombstone has none.
pub(super) fn decode_each<T, E: From<CodecError>>(
    view: &RecordView<'_>,
    decode: impl Fn(&StoredEvent<'_>) -> Result<T, E>,
) -> Result<Vec<T>, E> {
    if erasure::is_erased_version(view.event_schema_version) {
        return Ok(Vec::new());
    }
    view.events().map(|event| decode(&event?)).collect()
}
