//! The stored record of one command: its events and their metadata.
//!
//! The aggregate's actor encodes a record once; the log, the replicas and every replay see the same bytes. The
//! sequencer, which assigns positions in order, patches in its position.
//!
//! ```text
//! | envelope (13) | first position u64 LE | head (bincode) | length, event | ...
//!                         ... | length, command metadata (bincode) | request id u64 LE |
//!                         ... | length, effects section (bincode) | state hash |
//! ```
//!
//! If all events have the same schema version, the envelope carries it; this is the usual case, as
//! most records hold one event. Otherwise it carries [`MIXED`], and each event starts with its own
//! version (u16 LE, included in the length). The command metadata is present if [`FLAG_METADATA`]
//! is set, the request id if [`FLAG_REQUEST_ID`] is, the effects section if [`FLAG_EFFECTS`] is, and
//! the hash of the resulting state if [`FLAG_STATE_HASH`] is. Each is placed so that a reader unaware of it can still parse the rest.
//!
//! An event is `variant index, fields` in bincode, or `0xFF, variant index (bincode), fields (MessagePack)`, or in the
//! [module](super::modules) encoding. The command metadata may be followed, within its length, by the fingerprint of
//! the command's canonical body (a bincode `Option<[u8; 16]>`), and that by the sender's [`Metadata`] (a bincode string,
//! format 7). The effects section may be followed by an `Option<`[`StepId`]`>`. A [transaction](super::group) header's
//! content comes after that. The schema versions just below [`MIXED`] mark the records of [erasure](super::erasure); one
//! that a release up to 0.6.0 has redacted ends in zeros.

use bytes::Bytes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::codec::{self, CodecError, HEADER_LEN, ValueType};
use super::effects::{Section, StepId};
use super::erasure::{FIRST_RESERVED_VERSION, PURGE, REDACTED_BOOKKEEPING};
use super::idempotency::Fingerprint;
use super::state_hash::StateHash;
use crate::api::aggregate::Aggregate;
use crate::api::evolution::EventSchema;
use crate::api::metadata::Metadata;
use crate::api::names::{Position, StreamName};

/// Set when the command created the aggregate; its reply was 201.
pub const FLAG_CREATED: u8 = 1;
/// Set when the reply carried the events' data (`Prefer: return=representation`).
pub const FLAG_REPRESENTATION: u8 = 2;
/// Set when the client sent no idempotency key, so the node that received the request generated one.
pub const FLAG_GENERATED_KEY: u8 = 4;
/// Set when a [`StateHash`] follows the events.
pub const FLAG_STATE_HASH: u8 = 8;
/// Set when [`CommandMetadata`] follows the events.
pub const FLAG_METADATA: u8 = 16;
/// Set when a [request id](crate::api::request::CommandRequest::request_id) follows the events.
pub const FLAG_REQUEST_ID: u8 = 32;
/// Set when an effects [`Section`] follows the events. Requires format version 2.
pub const FLAG_EFFECTS: u8 = 64;
/// Set when the idempotency key never expires. Requires format version 2.
pub const FLAG_LASTING_KEY: u8 = 128;

/// The schema version of a record whose events differ in version. Each event then starts with its own.
pub const MIXED: u16 = u16::MAX;

/// The fingerprint of an imported record, which no retry is compared with. Release 0.6.0 and earlier wrote zeros.
pub const IMPORTED: [u8; 16] = *b"imported\0\0\0\0\0\0\0\0";

/// The metadata of a record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordHead<'a> {
    /// `type NUL id`; see [`StreamName`].
    #[serde(borrow)]
    pub stream: &'a str,
    /// Sequence number of the first event.
    pub first_sequence: u64,
    /// Number of events, at least 1.
    pub event_count: u32,
    /// When the command was decided, in microseconds since the Unix epoch.
    pub time_us: i64,
    /// The command's name.
    pub command: &'a str,
    /// The idempotency key.
    pub key: &'a str,
    /// xxh3-128 (LE) of command name and body: distinguishes a retry from a reused key.
    pub fingerprint: [u8; 16],
    /// `FLAG_*` bits.
    pub flags: u8,
    /// W3C `traceparent` of the request, empty when there was none.
    pub traceparent: &'a str,
}

/// A command's principal, business time and sender's metadata; most commands have none of them. Later releases may
/// append fields, which older readers skip.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandMetadata<'a> {
    /// Who sent the command; empty when that is not known.
    pub principal: &'a str,
    /// The client-supplied business time, in microseconds since the Unix epoch.
    pub occurred_at_us: Option<i64>,
    /// The sender's keys and values. They are stored apart, and only if there are any.
    #[serde(skip)]
    pub pairs: Metadata<'a>,
}

impl CommandMetadata<'_> {
    /// Whether there is nothing to store.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn without_pairs(self) -> Self {
        Self {
            pairs: Metadata::NONE,
            ..self
        }
    }

    /// The client-supplied business time.
    #[must_use]
    pub fn occurred_at(&self) -> Option<Timestamp> {
        let read = Timestamp::from_microsecond;
        self.occurred_at_us.and_then(|us| read(us).ok())
    }
}

/// The optional fields after a record's events, announced by the head's flags.
#[derive(Debug, Clone, Copy, Default)]
pub struct RecordTrailer<'a> {
    /// The command's metadata.
    pub circumstances: CommandMetadata<'a>,
    /// The id of the request that stored the events.
    pub request_id: Option<u64>,
    /// The resulting state's hash.
    pub state: Option<StateHash>,
}

impl RecordTrailer<'_> {
    /// The flags for the present fields.
    #[must_use]
    pub fn flags(&self) -> u8 {
        flag_if(!self.circumstances.is_empty(), FLAG_METADATA)
            | flag_if(self.request_id.is_some(), FLAG_REQUEST_ID)
            | flag_if(self.state.is_some(), FLAG_STATE_HASH)
    }
}

pub fn flag_if(is_set: bool, flag: u8) -> u8 {
    if is_set { flag } else { 0 }
}

/// An encoded record, with decoded copies of the fields that it is indexed by. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The events' stream.
    pub stream: StreamName,
    /// Sequence number of the first event.
    pub first_sequence: u64,
    /// Number of events.
    pub event_count: u32,
    /// Position number of the first event within the shard.
    pub first_position: u64,
    /// When the command was decided, in microseconds since the Unix epoch.
    pub time_us: i64,
    /// xxh3-128 of the idempotency key.
    pub key_hash: u128,
    /// `FLAG_*` bits.
    pub flags: u8,
    /// The encoded, checksummed record.
    pub bytes: Bytes,
}

impl Record {
    /// Position number of the last event within the shard.
    #[must_use]
    pub fn last_position(&self) -> u64 {
        let end = self
            .first_position
            .saturating_add(u64::from(self.event_count));
        end.saturating_sub(1)
    }

    /// Sequence number of the last event.
    #[must_use]
    pub fn last_sequence(&self) -> u64 {
        self.next_sequence().saturating_sub(1)
    }

    /// Sequence number of the event after the last one.
    #[must_use]
    pub fn next_sequence(&self) -> u64 {
        self.first_sequence + u64::from(self.event_count)
    }

    /// Whether it holds a sender's [`Metadata`].
    pub(super) fn has_pairs(&self) -> bool {
        self.flags & FLAG_METADATA != 0
            && (RecordView::open(&self.bytes).and_then(|it| it.metadata()))
                .is_ok_and(|it| !it.pairs.is_empty())
    }

    /// Encodes a record with only what a fold reads. The command, its key and its effects may tell of other aggregates.
    pub(crate) fn only_events(&self) -> Result<Bytes, CodecError> {
        let view = RecordView::open(&self.bytes)?;
        let trailer = RecordTrailer {
            circumstances: view.metadata()?,
            ..RecordTrailer::default()
        };
        let head = RecordHead {
            command: "",
            key: "",
            fingerprint: [0; 16],
            flags: trailer.flags(),
            traceparent: "",
            ..view.head
        };
        let draft = Draft::build(&head, &view.encoded_events()?, trailer, None, None)?;
        Ok(draft.finish(self.first_position))
    }

    /// Reads a stored record.
    ///
    /// # Errors
    /// When the bytes are damaged or of an unknown shape.
    pub fn from_stored(bytes: Bytes) -> Result<Self, CodecError> {
        let view = RecordView::open(&bytes)?;
        let stream = StreamName::from_stored(view.head.stream).ok_or(CodecError::Decode(
            bincode::error::DecodeError::Other("not a stream name"),
        ))?;
        Ok(Self {
            stream,
            first_sequence: view.head.first_sequence,
            event_count: view.head.event_count,
            first_position: view.first_position,
            time_us: view.head.time_us,
            key_hash: hash_key(view.head.key),
            flags: view.head.flags,
            bytes: bytes.clone(),
        })
    }
}

/// The xxh3-128 hash under which an idempotency key is indexed.
#[must_use]
pub fn hash_key(key: &str) -> u128 {
    xxhash_rust::xxh3::xxh3_128(key.as_bytes())
}

/// The events of one command, encoded and known to round-trip.
#[derive(Debug)]
pub struct EncodedEvents {
    /// The schema version of all the events, or [`MIXED`] if their versions differ.
    version: u16,
    bytes: Vec<u8>,
}

impl EncodedEvents {
    /// Encodes each event in its type's current version.
    ///
    /// # Errors
    /// The index of an event that does not round-trip, and why.
    pub fn of<E>(
        events: &mut [E],
        version_of: impl Fn(&E) -> u16,
        append: impl Fn(&mut E, &mut Vec<u8>) -> Result<(), CodecError>,
    ) -> Result<Self, (usize, CodecError)> {
        let mut versions = events.iter().map(&version_of);
        let first = versions.next().unwrap_or(1);
        if first >= FIRST_RESERVED_VERSION {
            return Err((
                0,
                CodecError::encoding("the event's version number is reserved for internal use"),
            ));
        }
        let is_mixed = versions.any(|version| version != first);
        let mut bytes = Vec::with_capacity(64 * events.len());
        for (index, event) in events.iter_mut().enumerate() {
            let appended = codec::append_sized(&mut bytes, |out| {
                if is_mixed {
                    out.extend_from_slice(&version_of(event).to_le_bytes());
                }
                append(event, out)
            });
            appended.map_err(|error| (index, error))?;
        }
        let version = if is_mixed { MIXED } else { first };
        Ok(Self { version, bytes })
    }

    pub(crate) fn unchecked<E: Serialize>(version: u16, events: &[E]) -> Result<Self, CodecError> {
        let mut bytes = Vec::new();
        for event in events {
            codec::append_sized_behind(&mut bytes, &[], event)?;
        }
        Ok(Self { version, bytes })
    }

    /// `count` events without content, for the stubs and tombstones of erased streams.
    pub(super) fn empty(version: u16, count: u32) -> Self {
        let bytes = vec![0; size_of::<u32>() * count as usize];
        Self { version, bytes }
    }
}

/// A record under construction, waiting for its position.
#[derive(Debug)]
pub struct Draft {
    bytes: Vec<u8>,
    /// Number of events.
    pub event_count: u32,
}

impl Draft {
    /// Its length in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.bytes.len()
    }

    /// Encodes the head, the events in their current versions, and the trailer, which must match the head's flags.
    ///
    /// # Errors
    /// When an event does not round-trip.
    pub fn of<A: Aggregate>(
        head: &RecordHead<'_>,
        schema: &EventSchema<A::Event>,
        events: &[A::Event],
        trailer: RecordTrailer<'_>,
    ) -> Result<Self, CodecError> {
        let append =
            |event: &mut A::Event, out: &mut Vec<u8>| Ok(schema.append(out, event).map(drop)?);
        let events = EncodedEvents::of(
            &mut events.to_vec(),
            |event| schema.version_of(event),
            append,
        );
        Self::build(
            head,
            &events.map_err(|(_, error)| error)?,
            trailer,
            None,
            None,
        )
    }

    /// Encodes head and events, all in the same version and in bincode, without reading them back; the
    /// position is filled in by [`Draft::finish`].
    ///
    /// # Errors
    /// When an event cannot be represented.
    pub fn new<E: Serialize>(
        head: &RecordHead<'_>,
        event_schema_version: u16,
        events: &[E],
    ) -> Result<Self, CodecError> {
        let events = EncodedEvents::unchecked(event_schema_version, events)?;
        Self::build(head, &events, RecordTrailer::default(), None, None)
    }

    /// Encodes a record. `head` must have [`FLAG_METADATA`] if `canonical_fingerprint` is given, and [`FLAG_EFFECTS`]
    /// if `section` is.
    pub fn build(
        head: &RecordHead<'_>,
        events: &EncodedEvents,
        trailer: RecordTrailer<'_>,
        canonical_fingerprint: Option<[u8; 16]>,
        section: Option<(&Section, Option<StepId>)>,
    ) -> Result<Self, CodecError> {
        let append_section = |out: &mut Vec<u8>| match section {
            Some((section, None)) => codec::append_sized_behind(out, &[], section),
            Some(with_step) => codec::append_sized_behind(out, &[], &with_step),
            None => Ok(()),
        };
        Self::build_with(head, events, trailer, canonical_fingerprint, append_section)
    }

    /// Like [`Self::build`], but `append_section` writes the length-prefixed effects section.
    pub(super) fn build_with(
        head: &RecordHead<'_>,
        events: &EncodedEvents,
        trailer: RecordTrailer<'_>,
        canonical_fingerprint: Option<[u8; 16]>,
        append_section: impl FnOnce(&mut Vec<u8>) -> Result<(), CodecError>,
    ) -> Result<Self, CodecError> {
        let RecordTrailer {
            circumstances,
            request_id,
            state,
        } = trailer;
        let announced = head.flags & (FLAG_METADATA | FLAG_REQUEST_ID | FLAG_STATE_HASH);
        let extended = flag_if(canonical_fingerprint.is_some(), FLAG_METADATA);
        debug_assert_eq!(trailer.flags() | extended, announced);
        let capacity = 224 + events.bytes.len();
        let bytes = codec::draft(ValueType::Record, events.version, capacity, |out| {
            out.extend_from_slice(&[0; 8]);
            codec::append(out, head)?;
            out.extend_from_slice(&events.bytes);
            if !circumstances.pairs.is_empty() {
                let all = (
                    circumstances,
                    canonical_fingerprint,
                    circumstances.pairs.stored(),
                );
                codec::append_sized_behind(out, &[], &all)?;
            } else if canonical_fingerprint.is_some() {
                codec::append_sized_behind(out, &[], &(circumstances, canonical_fingerprint))?;
            } else if !circumstances.is_empty() {
                codec::append_sized_behind(out, &[], &circumstances)?;
            }
            if let Some(id) = request_id {
                out.extend_from_slice(&id.to_le_bytes());
            }
            append_section(out)?;
            if let Some(state) = state {
                state.append(out);
            }
            Ok(())
        })?;
        Ok(Self {
            bytes,
            event_count: head.event_count,
        })
    }

    /// The same record, to be stored at another position.
    #[doc(hidden)]
    #[must_use]
    pub fn copy_of(record: &Record) -> Self {
        Self {
            bytes: record.bytes.to_vec(),
            event_count: record.event_count,
        }
    }

    /// Rebuilds the record with these additional [dependencies](super::effects::dependencies).
    pub fn depending_on(self, positions: Vec<Position>) -> Result<Self, CodecError> {
        let sealed = self.finish(0);
        let view = RecordView::open(&sealed)?;
        let head = RecordHead {
            flags: view.head.flags | FLAG_EFFECTS,
            ..view.head.clone()
        };
        let events = view.encoded_events()?;
        let trailer = RecordTrailer {
            circumstances: view.metadata()?,
            request_id: view.request_id()?,
            state: view.state_hash(),
        };
        let mut section = view.effects()?;
        section.outcomes.extend(positions);
        let section = Some((&section, view.step_id()?));
        Self::build(
            &head,
            &events,
            trailer,
            view.fingerprint()?.canonical,
            section,
        )
    }

    /// Fills in the position and checksum.
    #[must_use]
    pub fn finish(mut self, first_position: u64) -> Bytes {
        if let Some(slot) = self.bytes.get_mut(HEADER_LEN..HEADER_LEN + 8) {
            slot.copy_from_slice(&first_position.to_le_bytes());
        }
        codec::finish(&mut self.bytes);
        self.bytes.into()
    }
}

/// An event as it is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredEvent<'a> {
    /// The version of its event type.
    pub version: u16,
    /// The encoded event.
    pub bytes: &'a [u8],
}

/// A record being read.
#[derive(Debug)]
pub struct RecordView<'a> {
    /// Schema version of the events, or [`MIXED`].
    pub event_schema_version: u16,
    /// Position number of the first event.
    pub first_position: u64,
    /// The metadata.
    pub head: RecordHead<'a>,
    events: &'a [u8],
}

impl<'a> RecordView<'a> {
    /// Validates and parses an encoded record.
    ///
    /// # Errors
    /// When the bytes are damaged or of an unknown shape.
    pub fn open(bytes: &'a [u8]) -> Result<Self, CodecError> {
        let (version, payload) = codec::open(ValueType::Record, bytes)?;
        let event_schema_version = match version {
            // These values mark special records, and are not real schema versions. The event inside is at version 1.
            REDACTED_BOOKKEEPING | PURGE => 1,
            version => version,
        };
        let Some((position, rest)) = payload.split_first_chunk::<8>() else {
            return Err(CodecError::Short { len: payload.len() });
        };
        let (head, events) = codec::take_borrowed::<RecordHead<'a>>(rest)?;
        Ok(Self {
            event_schema_version,
            first_position: u64::from_le_bytes(*position),
            head,
            events,
        })
    }

    /// The resulting state's hash, if recorded.
    #[must_use]
    pub fn state_hash(&self) -> Option<StateHash> {
        let present = self.head.flags & FLAG_STATE_HASH != 0;
        let last = self.events.last_chunk().filter(|_| present)?;
        Some(StateHash::read(last))
    }

    /// The command's principal, business time and sender's metadata.
    ///
    /// # Errors
    /// When the metadata is flagged but malformed.
    pub fn metadata(&self) -> Result<CommandMetadata<'a>, CodecError> {
        Ok(self.command_section()?.0)
    }

    /// The command metadata, and the fingerprint of the canonical body.
    fn command_section(&self) -> Result<(CommandMetadata<'a>, Option<[u8; 16]>), CodecError> {
        if self.head.flags & FLAG_METADATA == 0 {
            return Ok((CommandMetadata::default(), None));
        }
        let (section, _) = codec::take_sized(self.after_events()?)?;
        let (mut metadata, mut rest) = codec::take_borrowed::<CommandMetadata<'a>>(section)?;
        let mut canonical = None;
        if !rest.is_empty() {
            (canonical, rest) = codec::take_borrowed(rest)?;
        }
        if !rest.is_empty() {
            metadata.pairs = Metadata::from_stored(codec::take_borrowed::<&str>(rest)?.0);
        }
        Ok((metadata, canonical))
    }

    /// The fingerprint of the command.
    pub fn fingerprint(&self) -> Result<Fingerprint, CodecError> {
        Ok(Fingerprint {
            exact: self.head.fingerprint,
            canonical: self.command_section()?.1,
        })
    }

    /// The id of the request that stored the events, if it had one.
    ///
    /// # Errors
    /// When the id is flagged but missing.
    pub fn request_id(&self) -> Result<Option<u64>, CodecError> {
        if self.head.flags & FLAG_REQUEST_ID == 0 {
            return Ok(None);
        }
        let rest = self.after_metadata()?;
        let id = rest
            .first_chunk()
            .ok_or(CodecError::Short { len: rest.len() })?;
        Ok(Some(u64::from_le_bytes(*id)))
    }

    /// The effects section; empty if the record has none.
    ///
    /// # Errors
    /// When the section is flagged but malformed.
    pub fn effects(&self) -> Result<Section, CodecError> {
        Ok(self.section()?.0)
    }

    /// The step of a saga that stored the events, if the record names it.
    ///
    /// # Errors
    /// When the effects section is malformed.
    pub fn step_id(&self) -> Result<Option<StepId>, CodecError> {
        match self.section()?.1 {
            [] => Ok(None),
            rest => Ok(codec::take_borrowed(rest)?.0),
        }
    }

    /// The effects section, and the bytes after its fields.
    pub(super) fn section(&self) -> Result<(Section, &'a [u8]), CodecError> {
        if self.head.flags & FLAG_EFFECTS == 0 {
            return Ok((Section::default(), &[]));
        }
        let mut rest = self.after_metadata()?;
        if self.head.flags & FLAG_REQUEST_ID != 0 {
            rest = rest.get(8..).unwrap_or_default();
        }
        // Later releases may append fields.
        codec::take_borrowed(codec::take_sized(rest)?.0)
    }

    fn encoded_events(&self) -> Result<EncodedEvents, CodecError> {
        Ok(EncodedEvents {
            version: self.event_schema_version,
            bytes: self.events[..self.events.len() - self.after_events()?.len()].to_vec(),
        })
    }

    fn after_metadata(&self) -> Result<&'a [u8], CodecError> {
        let rest = self.after_events()?;
        if self.head.flags & FLAG_METADATA == 0 {
            return Ok(rest);
        }
        Ok(codec::take_sized(rest)?.1)
    }

    fn after_events(&self) -> Result<&'a [u8], CodecError> {
        let mut rest = self.events;
        for _ in 0..self.head.event_count {
            (_, rest) = codec::take_sized(rest)?;
        }
        Ok(rest)
    }

    /// The encoded events, in order.
    pub fn events(&self) -> impl Iterator<Item = Result<StoredEvent<'a>, CodecError>> {
        let mut rest = self.events;
        let common = self.event_schema_version;
        (0..self.head.event_count).map(move |_| {
            let (bytes, tail) = codec::take_sized(rest)?;
            rest = tail;
            if common != MIXED {
                let version = common;
                return Ok(StoredEvent { version, bytes });
            }
            let short = CodecError::Short { len: bytes.len() };
            let (version, bytes) = bytes.split_first_chunk::<2>().ok_or(short)?;
            let version = u16::from_le_bytes(*version);
            Ok(StoredEvent { version, bytes })
        })
    }
}

#[cfg(test)]
mod tests;
