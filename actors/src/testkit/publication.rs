//! Given/when/then tests for publications: given past events, when an event happens, then expect
//! these public events.
//!
//! Events pass through their stored form, and every public event must be writable as JSON.

use std::collections::HashMap;

use jiff::Timestamp;

use crate::api::aggregate::Aggregate;
use crate::api::evolution::schema_of;
use crate::api::metadata::MetadataBuf;
use crate::api::names::StreamName;
use crate::api::publication::{AnyState, Mapped, Mappings, Publication, map_tombstone};
use crate::format::erasure;
use crate::format::record::{CommandMetadata, Draft, Record, RecordHead, RecordTrailer};
use crate::runtime::publications::{PublicationDefinition, to_json};

/// Starts a test of a publication without any events.
///
/// # Panics
/// When the publication's definition is invalid.
#[must_use]
#[track_caller]
pub fn publishing<P: Publication>() -> Publishing<P> {
    or_panic(PublicationDefinition::of::<P>());
    Publishing {
        mappings: P::mappings(),
        streams: HashMap::new(),
        position: 0,
        now: Timestamp::UNIX_EPOCH,
        principal: String::new(),
        metadata: MetadataBuf::default(),
        published: Vec::new(),
    }
}

/// A publication under test, with the events so far.
#[derive(Debug)]
pub struct Publishing<P: Publication> {
    mappings: Mappings<P::Event>,
    /// The sequence number and state of each aggregate.
    streams: HashMap<StreamName, (u64, Option<AnyState>)>,
    position: u64,
    now: Timestamp,
    principal: String,
    metadata: MetadataBuf,
    published: Vec<P::Event>,
}

impl<P: Publication> Publishing<P> {
    /// Sets the time of the next events, as mappings see it.
    #[must_use]
    pub fn at(mut self, now: Timestamp) -> Self {
        self.now = now;
        self
    }

    /// Sets the principal that mappings see for the next events.
    #[must_use]
    pub fn by(mut self, principal: &str) -> Self {
        principal.clone_into(&mut self.principal);
        self
    }

    /// Sets the metadata that mappings see for the next events.
    ///
    /// # Panics
    /// When a node would refuse it.
    #[must_use]
    #[track_caller]
    pub fn metadata(
        mut self,
        pairs: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    ) -> Self {
        self.metadata = or_panic(MetadataBuf::new(pairs));
        self
    }

    /// Applies past events of an aggregate.
    ///
    /// # Panics
    /// See [`Self::when`].
    #[must_use]
    #[track_caller]
    pub fn given<A: Aggregate>(
        mut self,
        id: &str,
        events: impl IntoIterator<Item = A::Event>,
    ) -> Self {
        for event in events {
            self = self.when::<A>(id, event);
        }
        self.published.clear();
        self
    }

    /// Applies the event under test.
    ///
    /// # Panics
    /// When the event cannot be stored, the mapping panics, or its result cannot be written as JSON.
    #[must_use]
    #[track_caller]
    pub fn when<A: Aggregate>(mut self, id: &str, event: A::Event) -> Self {
        let stream = or_panic(StreamName::new(A::TYPE, id));
        let (sequence, state) = self.streams.entry(stream.clone()).or_default();
        *sequence += 1;
        self.position += 1;
        let trailer = RecordTrailer {
            circumstances: CommandMetadata {
                principal: &self.principal,
                pairs: self.metadata.borrowed(),
                ..CommandMetadata::default()
            },
            ..RecordTrailer::default()
        };
        let head = RecordHead {
            stream: stream.as_str(),
            first_sequence: *sequence,
            event_count: 1,
            time_us: self.now.as_microsecond(),
            command: "Test",
            key: "test",
            fingerprint: [0; 16],
            flags: trailer.flags(),
            traceparent: "",
        };
        let draft = or_panic(Draft::of::<A>(&head, schema_of::<A>(), &[event], trailer));
        let record = or_panic(Record::from_stored(draft.finish(self.position)));
        self.published.clear();
        let mut mappings = self.mappings.by_type.iter();
        if let Some((_, mapping)) = mappings.find(|(name, _)| *name == A::TYPE) {
            for mapped in or_panic(mapping.map(0, &record, state)) {
                self.published.push(checked(mapped));
            }
        }
        self
    }

    /// Erases an aggregate, without asking its `erase` hook.
    ///
    /// # Panics
    /// When the mapping panics, or its result cannot be written as JSON.
    #[must_use]
    #[track_caller]
    pub fn when_erased<A: Aggregate>(mut self, id: &str) -> Self {
        let stream = or_panic(StreamName::new(A::TYPE, id));
        let (sequence, _) = self.streams.remove(&stream).unwrap_or_default();
        self.position += 1;
        let time_us = self.now.as_microsecond();
        let draft = or_panic(erasure::tombstone(
            &stream,
            sequence + 1,
            time_us,
            Vec::new(),
        ));
        let record = or_panic(Record::from_stored(draft.finish(self.position)));
        self.published.clear();
        let mut mappings = self.mappings.erased.iter();
        if let Some((_, map)) = mappings.find(|(name, _)| *name == A::TYPE)
            && let Some(mapped) = map_tombstone(*map, 0, &record)
        {
            self.published.push(checked(mapped));
        }
        self
    }

    /// Asserts that the last event was published as exactly `expected`. Pass `[]` to assert that it was not published.
    ///
    /// # Panics
    /// When something else was published.
    #[track_caller]
    pub fn then<const N: usize>(self, expected: [P::Event; N]) -> Self
    where
        P::Event: PartialEq,
    {
        assert_eq!(self.published, expected);
        self
    }
}

/// Returns the public event after checking that it serializes.
#[track_caller]
fn checked<E: serde::Serialize>(mapped: Mapped<E>) -> E {
    let event = or_panic(mapped.event);
    or_panic(to_json(&event, mapped.sequence_number, mapped.part));
    event
}

#[track_caller]
#[expect(clippy::panic, reason = "a test kit reports by panicking")]
pub(super) fn or_panic<T>(result: Result<T, impl std::fmt::Display>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{error}"),
    }
}
