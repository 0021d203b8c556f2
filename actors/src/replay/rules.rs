//! What replay needs of an aggregate type's code, as a value: it need not be known at compile time.
//!
//! Unless a method says otherwise it may panic, so callers run it [`guarded`](super::fold::guarded).

mod native;

use std::fmt::Debug;

use serde_json::Value;
use serde_json::value::RawValue;

pub(crate) use self::native::Native;
use super::builds::Maker;
use super::fold::{LoadError, Replayed};
use crate::api::evolution::Upcast;
use crate::api::request::Failure;
use crate::format::codec::CodecError;
use crate::format::erasure;
use crate::format::record::{EncodedEvents, Record, RecordView, StoredEvent};

/// The domain's code failed. A state that it was changing is unusable.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct RuleError(pub(crate) String);

impl RuleError {
    pub(crate) fn new(cause: impl ToString) -> Self {
        Self(cause.to_string())
    }
}

impl From<RuleError> for String {
    fn from(error: RuleError) -> Self {
        error.0
    }
}

/// The states and events of one aggregate type. Each actor has a clone, so cloning must be cheap.
pub(crate) trait Rules: Clone + Debug + Send + Sync + 'static {
    type State: Clone + Send + Sync + 'static;
    type Event: Send + Sync;

    /// The name of the aggregate type.
    fn name(&self) -> &'static str;

    /// The version that snapshots and state hashes carry.
    fn state_version(&self) -> u16;

    /// The state before the first event.
    fn initial(&self) -> Self::State;

    /// Which version of the code made the snapshot that a state was read from, where that is more than the
    /// program's [build](super::builds) says.
    fn maker_of(&self, _state: &Self::State) -> Maker {
        Maker::Running
    }

    /// Folds consecutive records, but no event beyond sequence number `until`. It does not panic.
    fn fold(
        &self,
        state: &mut Self::State,
        records: &[Record],
        until: u64,
    ) -> Result<(), LoadError>;

    fn evolve(&self, state: &mut Self::State, events: &[Self::Event]) -> Result<(), RuleError>;

    /// Like [`Self::evolve`], but derives each event again from the state before it.
    fn evolve_reconsidered(
        &self,
        state: &mut Self::State,
        events: &[Self::Event],
    ) -> Result<(), RuleError>;

    /// The state as clients read it. It does not panic.
    fn state_json(&self, state: &Self::State) -> Result<Box<RawValue>, RuleError>;

    /// The same as a tree.
    fn state_value(&self, state: &Self::State) -> Result<Value, RuleError>;

    /// The bytes of which a state's hash and size are taken. `capacity` is a guess of their number.
    fn state_bytes(&self, state: &Self::State, capacity: usize) -> Result<Vec<u8>, CodecError>;

    /// Whether two states are equal but for the order of their entries.
    fn has_same_entries(&self, one: &Self::State, other: &Self::State) -> bool;

    /// Appends the content of a snapshot, if that reads back as it is.
    fn append_snapshot(
        &self,
        out: &mut Vec<u8>,
        snapshot: &Replayed<&Self::State>,
    ) -> Result<(), CodecError>;

    fn read_snapshot(&self, content: &[u8]) -> Result<Replayed<Self::State>, CodecError>;

    /// The names of all event types, also of those that the type's description hides.
    fn event_names(&self) -> &[&'static str];

    /// The version in which events of this type are stored now.
    fn event_version(&self, name: &str) -> u16;

    fn event_name(&self, event: &Self::Event) -> Option<&'static str>;

    /// The fields of an event of this name.
    fn event_data(&self, event: &Self::Event, name: &str) -> Result<Box<RawValue>, RuleError>;

    /// Reads an event from a JSON object, and refuses unknown fields. `pointer` is where the object stands in
    /// the request. It does not panic.
    fn parse_event(
        &self,
        name: &str,
        data: &RawValue,
        pointer: &str,
    ) -> Result<Self::Event, Failure>;

    /// Encodes events, and replaces each by what replay will read. An error has the index of its event.
    fn encode(&self, events: &mut [Self::Event]) -> Result<EncodedEvents, (usize, CodecError)>;

    /// Decodes a stored event and upcasts it to its current form.
    fn decode(&self, stored: &StoredEvent<'_>) -> Result<Upcast<Self::Event>, CodecError>;

    /// A stored event's name and version; `None` for an unknown type.
    fn identify(&self, stored: &StoredEvent<'_>) -> Option<(&'static str, u16)>;

    /// A stored event's name and fields without upcasting, as in the first reply to its command.
    fn as_stored(
        &self,
        stored: &StoredEvent<'_>,
    ) -> Result<(&'static str, Box<RawValue>), RuleError>;

    /// One entry for each stored event of a record, in order. A stub or a tombstone has none.
    fn decode_all(&self, view: &RecordView<'_>) -> Result<Vec<Upcast<Self::Event>>, CodecError> {
        if erasure::is_erased_version(view.event_schema_version) {
            return Ok(Vec::new());
        }
        view.events().map(|event| self.decode(&event?)).collect()
    }
}
