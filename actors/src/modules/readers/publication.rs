//! Runs the mappings of a module's publication.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::{check_exact, kept};
use crate::api::evolution::mask_newer_build;
use crate::api::names::ShardId;
use crate::api::projection::EventMeta;
use crate::api::publication::{AnyState, tombstone_meta};
use crate::format::record::Record;
use crate::modules::contracts::{Kind, Part, visible_state};
use crate::modules::manifest::PublicationManifest;
use crate::modules::module::{Code, InvalidModule, VariantSchemas, describe_variants};
use crate::modules::names::intern;
use crate::modules::request::{EventRef, NewEvent, Request, ScriptError, ScriptMeta, read_reply};
use crate::replay::fold::LoadError;
use crate::replay::history::EventForm;
use crate::replay::ports::{BoxFuture, Journal};
use crate::replay::rules::DynState;
use crate::replay::states::StatesAfter;
use crate::runtime::publications::{
    JsonMapping, PublicEvent, PublicationDefinition, TombstoneMapping, UnmappedEvent,
};
use crate::runtime::types::{DynType, TypeRegistry};

#[derive(Debug)]
pub(in crate::modules) struct PublicationCode {
    code: Arc<Code>,
    index: usize,
    schemas: VariantSchemas,
}

#[derive(Debug, Deserialize)]
struct Published {
    event: Option<NewEvent>,
}

impl PublicationCode {
    pub(in crate::modules) fn new(code: &Arc<Code>, index: usize) -> Result<Self, InvalidModule> {
        let manifest = &code.manifest.publications[index];
        let schemas = VariantSchemas::compile(intern(&manifest.reader.name), &manifest.events)?;
        Ok(Self {
            code: Arc::clone(code),
            index,
            schemas,
        })
    }

    fn manifest(&self) -> &PublicationManifest {
        &self.code.manifest.publications[self.index]
    }

    /// Builds the publication's definition. It decodes the events of its source types with their code in `types`.
    pub(in crate::modules) fn definition(
        self: &Arc<Self>,
        types: &TypeRegistry,
    ) -> PublicationDefinition {
        let PublicationManifest { reader, events, .. } = self.manifest();
        let (mut mappings, mut tombstones) = (BTreeMap::new(), BTreeMap::new());
        for source in &reader.sources {
            let name = intern(&source.name);
            let is_given = |part: Part<'_>| self.code.manifest.is_given(types.contracts(), part);
            let mut handled = source.events.clone();
            handled.retain(|event| is_given(Part::member(Kind::Event, name, event)));
            if let Some(dyn_type) = types.dyn_type(name).filter(|_| !handled.is_empty()) {
                let mapping = Mapping {
                    code: Arc::clone(self),
                    source: Arc::clone(dyn_type),
                    events: handled,
                };
                mappings.insert(name, Box::new(mapping) as Box<dyn JsonMapping>);
            }
            if source.handles_erasure && is_given(Part::new(Kind::Aggregate, name)) {
                let code = Arc::clone(self);
                let mapping = move |shard: ShardId, record: &Record| {
                    let meta = tombstone_meta(shard, record);
                    outcome(code.map(None, None, &meta, 0), meta.sequence_number, 0)
                };
                tombstones.insert(name, Box::new(mapping) as Box<TombstoneMapping>);
            }
        }
        PublicationDefinition {
            name: intern(&reader.name),
            version: reader.version,
            description: intern(&reader.description),
            events: describe_variants(events),
            has_previous_sequence: self.manifest().previous_sequence,
            mappings,
            tombstones,
        }
    }

    /// Runs the publication's mapping on an event, or on an erasure if `event` is `None`.
    fn map(
        &self,
        event: Option<EventRef<'_>>,
        state: Option<&RawValue>,
        meta: &EventMeta<'_>,
        part: usize,
    ) -> Result<Option<PublicEvent>, ScriptError> {
        let (manifest, kind) = (&self.code.manifest, meta.aggregate_type);
        let is_own = manifest.aggregate(kind).is_some();
        let foreign = state.filter(|_| !is_own);
        let visible = foreign.map(|it| visible_state(manifest, kind, it.to_owned()));
        let state = visible.as_deref().or(state);
        (event.map(|it| it.data).into_iter().chain(state)).try_for_each(check_exact)?;
        let publication = &self.manifest().reader.name;
        let request = Request::Publish {
            publication,
            r#type: meta.aggregate_type,
            event,
            meta: &ScriptMeta::for_reader(&self.code, meta),
            state,
            token: None,
        };
        let (output, _) = request.exchange(&*self.code.script, None)?;
        self.public_event(&output, meta, part)
    }

    /// Like [`Self::map`], with a state that an engine keeps. Returns `None` if the mapping needs the state's JSON.
    fn map_kept(
        &self,
        event: EventRef<'_>,
        state: &DynState,
        meta: &EventMeta<'_>,
        part: usize,
    ) -> Option<Result<Option<PublicEvent>, ScriptError>> {
        // A kept state is frozen, which those of the first runtime's mappings never were.
        let is_own = self.code.manifest.aggregate(meta.aggregate_type).is_some();
        if self.code.manifest.runtime < 2 || !is_own || check_exact(event.data).is_err() {
            return None;
        }
        let state = state.as_any().downcast_ref()?;
        let script_meta = ScriptMeta::for_reader(&self.code, meta);
        let output = kept::ask(&*self.code.script, state, |token| Request::Publish {
            publication: &self.manifest().reader.name,
            r#type: meta.aggregate_type,
            event: Some(event),
            meta: &script_meta,
            state: None,
            token: Some(token),
        });
        let output = output.transpose()?;
        Some(output.and_then(|it| self.public_event(&it, meta, part)))
    }

    /// Reads and checks the reply to [`Request::Publish`].
    fn public_event(
        &self,
        output: &str,
        meta: &EventMeta<'_>,
        part: usize,
    ) -> Result<Option<PublicEvent>, ScriptError> {
        let Published {
            event: Some(NewEvent { r#type: name, data }),
        } = read_reply(output)?
        else {
            return Ok(None);
        };
        self.schemas.check_json(&name, &data).map_err(|mismatch| {
            let (module, pointer, detail) = (&self.code.name, mismatch.pointer, mismatch.detail);
            ScriptError::failed(format!(
                "{module}.js: the public event `{name}` violates its schema at `{pointer}`: {detail}"
            ))
        })?;
        Ok(Some(PublicEvent {
            event_type: intern(&name),
            sequence_number: meta.sequence_number,
            part,
            previous_sequence: None,
            data,
        }))
    }
}

fn outcome(
    mapped: Result<Option<PublicEvent>, ScriptError>,
    sequence_number: u64,
    part: usize,
) -> Result<Option<Result<PublicEvent, UnmappedEvent>>, LoadError> {
    let unmapped = |error: ScriptError| UnmappedEvent {
        sequence_number,
        part,
        reason: mask_newer_build(&error.to_string()),
    };
    match mapped {
        // The module cannot run now. That is not the event's fault, so fail without making it a dead letter.
        Err(error @ ScriptError::Unavailable(_)) => Err(error.into_load_error(|_| sequence_number)),
        mapped => Ok(mapped.map_err(unmapped).transpose()),
    }
}

struct Mapping {
    code: Arc<PublicationCode>,
    source: Arc<DynType>,
    /// The events that the publication handles, and that its module gets.
    events: Vec<String>,
}

impl JsonMapping for Mapping {
    fn publish<'a>(
        &'a self,
        journal: &'a dyn Journal,
        shard: ShardId,
        record: &'a Record,
        state: &'a mut Option<AnyState>,
    ) -> BoxFuture<'a, Result<Vec<Result<PublicEvent, UnmappedEvent>>, LoadError>> {
        Box::pin(async move {
            let (manifest, stream, sequence) =
                (self.code.manifest(), &record.stream, record.first_sequence);
            let events = self.source.events(shard, record, 0, EventForm::Upcast);
            let events = events.map_err(|error| LoadError::of_code(sequence, error))?;
            let states = match manifest.with_state {
                true => Some((self.source.states_after(journal, shard, record, state)).await?),
                false => None,
            };
            let mut published = Vec::new();
            for (index, event) in events.iter().enumerate() {
                if !self.events.iter().any(|it| **it == *event.event_type) {
                    continue;
                }
                let sequence_number = event.sequence_number;
                let earlier = events[..index].iter().rev();
                let part = earlier
                    .take_while(|it| it.sequence_number == sequence_number)
                    .count();
                let meta = event.meta(stream);
                let given = EventRef::current(&event.event_type, &event.data);
                let map = |state: Option<&RawValue>| self.code.map(Some(given), state, &meta, part);
                let mapped = match &states {
                    None => map(None),
                    Some(states) if let Some(json) = states.earlier.get(index) => map(Some(json)),
                    Some(StatesAfter { last, .. }) => {
                        match self.code.map_kept(given, &last.state, &meta, part) {
                            Some(mapped) => mapped,
                            None => {
                                let json = self.source.rules.state_json(&last.state);
                                map(Some(&json.map_err(|it| LoadError::of_code(sequence, it))?))
                            }
                        }
                    }
                };
                published.extend(outcome(mapped, sequence_number, part)?);
            }
            Ok(published)
        })
    }
}
