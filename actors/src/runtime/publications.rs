//! The registry of publications, and the publisher that runs one of them over a shard's records.

mod previous;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::{self, Debug};
use std::sync::Arc;

use serde::Serialize;
use serde_json::value::RawValue;

use self::previous::{LastPublic, LookBack};
use super::types::{TypeRegistry, VariantDescription, variants};
use crate::api::names::{ShardId, StreamName};
use crate::api::publication::{AnyState, Mapped, Mapping, Publication, map_tombstone};
use crate::format::record::Record;
use crate::format::{erasure, variant};
use crate::replay::fold::{LoadError, guarded};
use crate::replay::ports::{BoxFuture, Journal};

/// Why a publication was not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PublicationError {
    /// Not a usable name.
    #[error("`{0}` is not a valid publication name: use 1 to 64 characters from a-z, 0-9 and _")]
    Name(&'static str),
    /// Two publications have the same name.
    #[error("there are two publications called `{0}`")]
    Taken(&'static str),
    /// The publication has no mapping, or its version is 0.
    #[error("the publication `{0}` needs a mapping and a version of at least 1")]
    Empty(&'static str),
    /// The publication's event type is not an externally tagged enum.
    #[error("the events of the publication `{0}` must be an externally tagged enum")]
    NotAnEnum(&'static str),
    /// An event's name is not URL-safe.
    #[error(
        "the publication `{0}` has an invalid event name `{1}`: use only A-Z, a-z, \
         0-9, `.`, `_` and `-`"
    )]
    EventName(&'static str, String),
    /// Two mappings for one aggregate type.
    #[error("the publication `{0}` maps `{1}` twice")]
    Twice(&'static str, &'static str),
    /// The publication maps an aggregate type that is hidden or not registered.
    #[error("the publication `{0}` maps `{1}`, which is not a registered aggregate type")]
    UnknownType(&'static str, &'static str),
}

/// A public event as JSON.
#[derive(Debug)]
#[non_exhaustive]
pub struct PublicEvent {
    /// Its name.
    pub event_type: &'static str,
    /// The sequence number of the stored event that this public event was mapped from.
    pub sequence_number: u64,
    /// The index of this part, from 0, if an upcaster splits the stored event into several. Otherwise 0.
    pub part: usize,
    /// The sequence number of the aggregate's previous public event, or 0 if this is the first. `None` if
    /// [`Publication::PREVIOUS_SEQUENCE`] is off, if this is an erasure, or if the previous event was not found.
    pub previous_sequence: Option<u64>,
    /// Its fields.
    pub data: Box<RawValue>,
}

/// An event whose mapping panicked, or returned a value that cannot be serialized as JSON.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
#[non_exhaustive]
pub struct UnmappedEvent {
    /// The sequence number of the stored event that could not be mapped.
    pub sequence_number: u64,
    /// The index of the failed part, from 0, if an upcaster splits the stored event into several. Otherwise 0.
    pub part: usize,
    /// What went wrong.
    pub reason: String,
}

/// A mapping whose output is JSON.
pub(crate) trait JsonMapping: Send + Sync {
    fn publish<'a>(
        &'a self,
        journal: &'a dyn Journal,
        shard: ShardId,
        record: &'a Record,
        state: &'a mut Option<AnyState>,
    ) -> BoxFuture<'a, Result<Vec<Result<PublicEvent, UnmappedEvent>>, LoadError>>;
}

impl<E: Serialize + 'static> JsonMapping for Arc<dyn Mapping<E>> {
    fn publish<'a>(
        &'a self,
        journal: &'a dyn Journal,
        shard: ShardId,
        record: &'a Record,
        state: &'a mut Option<AnyState>,
    ) -> BoxFuture<'a, Result<Vec<Result<PublicEvent, UnmappedEvent>>, LoadError>> {
        Box::pin(async move {
            let cached = state.take();
            *state = self.state_before(journal, shard, record, cached).await?;
            let mapped = self.map(shard, record, state)?;
            Ok(mapped.into_iter().map(render).collect())
        })
    }
}

/// The mapping of a type's tombstones, whose output is JSON.
pub(crate) type TombstoneMapping = dyn Fn(ShardId, &Record) -> Result<Option<Result<PublicEvent, UnmappedEvent>>, LoadError>
    + Send
    + Sync;

fn render<E: Serialize>(mapped: Mapped<E>) -> Result<PublicEvent, UnmappedEvent> {
    let (sequence_number, part) = (mapped.sequence_number, mapped.part);
    match mapped.event {
        Ok(event) => to_json(&event, sequence_number, part),
        Err(reason) => Err(UnmappedEvent {
            sequence_number,
            part,
            reason,
        }),
    }
}

pub(crate) fn to_json(
    event: &impl Serialize,
    sequence_number: u64,
    part: usize,
) -> Result<PublicEvent, UnmappedEvent> {
    let rendered = guarded(|| {
        let event_type = variant::variant_name(event).ok_or("a public event must be an enum")?;
        let data = variant::variant_fields(event, event_type).map_err(|e| e.to_string())?;
        Ok(PublicEvent {
            event_type,
            sequence_number,
            part,
            previous_sequence: None,
            data,
        })
    });
    rendered.map_err(|reason| UnmappedEvent {
        sequence_number,
        part,
        reason,
    })
}

/// A registered publication.
pub struct PublicationDefinition {
    /// Its name.
    pub name: &'static str,
    /// The version of its events.
    pub version: u16,
    /// What it is for.
    pub description: &'static str,
    /// Its events with their JSON Schemas.
    pub events: Vec<VariantDescription>,
    pub(crate) has_previous_sequence: bool,
    pub(crate) mappings: BTreeMap<&'static str, Box<dyn JsonMapping>>,
    pub(crate) tombstones: BTreeMap<&'static str, Box<TombstoneMapping>>,
}

impl Debug for PublicationDefinition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "publication {} version {}", self.name, self.version)
    }
}

impl PublicationDefinition {
    pub(crate) fn of<P: Publication>() -> Result<Self, PublicationError> {
        let name = P::NAME;
        let in_name = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
        if !(1..=64).contains(&name.len()) || !name.bytes().all(in_name) {
            return Err(PublicationError::Name(name));
        }
        let events = variants::<P::Event>().ok_or(PublicationError::NotAnEnum(name))?;
        let in_event = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
        for event in &events {
            if event.name.is_empty() || !event.name.bytes().all(in_event) {
                return Err(PublicationError::EventName(name, event.name.clone()));
            }
        }
        let declared = P::mappings();
        let mut mappings = BTreeMap::new();
        for (aggregate_type, mapping) in declared.by_type {
            let mapping: Box<dyn JsonMapping> = Box::new(mapping);
            if mappings.insert(aggregate_type, mapping).is_some() {
                return Err(PublicationError::Twice(name, aggregate_type));
            }
        }
        let mut tombstones = BTreeMap::new();
        for (aggregate_type, map) in declared.erased {
            let mapping: Box<TombstoneMapping> =
                Box::new(move |shard: ShardId, record: &Record| {
                    Ok(map_tombstone(map, shard, record).map(render))
                });
            if tombstones.insert(aggregate_type, mapping).is_some() {
                return Err(PublicationError::Twice(name, aggregate_type));
            }
        }
        if (mappings.is_empty() && tombstones.is_empty()) || P::VERSION == 0 {
            return Err(PublicationError::Empty(name));
        }
        Ok(Self {
            name,
            version: P::VERSION,
            description: P::DESCRIPTION,
            events,
            has_previous_sequence: P::PREVIOUS_SEQUENCE,
            mappings,
            tombstones,
        })
    }

    /// The aggregate types whose events or erasures it maps.
    pub fn aggregate_types(&self) -> impl Iterator<Item = &'static str> {
        let types = self.mappings.keys().chain(self.tombstones.keys());
        types.copied().collect::<BTreeSet<_>>().into_iter()
    }

    /// Whether the publication maps this aggregate type's events. Returns `false` if it maps only the type's erasures.
    #[doc(hidden)]
    #[must_use]
    pub fn maps_events_of(&self, aggregate_type: &str) -> bool {
        self.mappings.contains_key(aggregate_type)
    }
}

/// Every publication of a node.
#[derive(Debug, Clone, Default)]
pub struct PublicationRegistry(BTreeMap<&'static str, Arc<PublicationDefinition>>);

impl PublicationRegistry {
    /// Adds a publication.
    ///
    /// # Errors
    /// See [`PublicationError`].
    pub fn register<P: Publication>(&mut self) -> Result<(), PublicationError> {
        let definition = Arc::new(PublicationDefinition::of::<P>()?);
        match self.0.insert(P::NAME, definition) {
            Some(_) => Err(PublicationError::Taken(P::NAME)),
            None => Ok(()),
        }
    }

    /// Adds a module's publication, whose name must be unused.
    pub(crate) fn insert(&mut self, definition: PublicationDefinition) {
        self.0.insert(definition.name, Arc::new(definition));
    }

    /// The publication of this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Arc<PublicationDefinition>> {
        self.0.get(name)
    }

    /// All publications, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<PublicationDefinition>> {
        self.0.values()
    }

    /// Checks that every mapped type is registered and not hidden.
    ///
    /// # Errors
    /// [`PublicationError::UnknownType`].
    pub fn check(&self, types: &TypeRegistry) -> Result<(), PublicationError> {
        for publication in self.iter() {
            let mut mapped = publication.aggregate_types();
            if let Some(unknown) = mapped.find(|name| types.get(name).is_none()) {
                return Err(PublicationError::UnknownType(publication.name, unknown));
            }
        }
        Ok(())
    }
}

/// Per-stream data cached between records.
#[derive(Debug, Default)]
struct Cached {
    state: Option<AnyState>,
    last_public: Option<LastPublic>,
}

/// Maps the records of one shard, and caches the states that mappings ask for.
#[derive(Debug)]
pub struct Publisher {
    definition: Arc<PublicationDefinition>,
    shard: ShardId,
    /// The newer of two cache generations. When it is full, it becomes `older`, whose entries are dropped.
    recent: HashMap<StreamName, Cached>,
    older: HashMap<StreamName, Cached>,
    max_states: usize,
}

impl Publisher {
    /// A publisher that caches at most `max_states` states.
    #[must_use]
    pub fn new(definition: Arc<PublicationDefinition>, shard: ShardId, max_states: usize) -> Self {
        Self {
            definition,
            shard,
            recent: HashMap::new(),
            older: HashMap::new(),
            max_states,
        }
    }

    /// Drops the cached states.
    #[doc(hidden)]
    pub fn clear(&mut self) {
        self.recent.clear();
        self.older.clear();
    }

    /// The public events of a committed record, in order. An erased aggregate publishes only its erasure. A failed
    /// mapping affects only its own event.
    ///
    /// # Errors
    /// [`LoadError::Fold`] when the record cannot be decoded or `evolve` panics;
    /// [`LoadError::Journal`] when earlier events cannot be read.
    pub async fn publish(
        &mut self,
        journal: &dyn Journal,
        record: &Record,
    ) -> Result<Vec<Result<PublicEvent, UnmappedEvent>>, LoadError> {
        let stream = &record.stream;
        if erasure::is_erased(record) {
            self.recent.remove(stream);
            self.older.remove(stream);
            let mapping = self.definition.tombstones.get(stream.aggregate_type());
            let mapping = mapping.filter(|_| erasure::is_tombstone(record));
            let event = mapping.map_or(Ok(None), |map| map(self.shard, record))?;
            return Ok(event.into_iter().collect());
        }
        let Some(mapping) = self.definition.mappings.get(stream.aggregate_type()) else {
            return Ok(Vec::new());
        };
        let recent = self.recent.remove(stream);
        let mut cached = recent
            .or_else(|| self.older.remove(stream))
            .unwrap_or_default();
        let mut events = mapping
            .publish(journal, self.shard, record, &mut cached.state)
            .await?;
        if self.definition.has_previous_sequence {
            let look_back = LookBack {
                mapping: &**mapping,
                journal,
                shard: self.shard,
                record,
            };
            cached.last_public = look_back.link(&mut events, cached.last_public).await?;
        }
        if cached.state.is_some() || cached.last_public.is_some() {
            if self.recent.len() >= self.max_states / 2 {
                self.older = std::mem::take(&mut self.recent);
            }
            self.recent.insert(stream.clone(), cached);
        }
        Ok(events)
    }
}
