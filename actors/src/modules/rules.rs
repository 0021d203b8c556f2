//! The [`Rules`] of an aggregate type in a module.

use std::ops::RangeInclusive;
use std::sync::Arc;

use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::manifest::AggregateManifest;
use super::module::{Code, InvalidModule, VariantSchemas};
use super::names::intern;
use super::request::{EventRef, Invalid, NewEvent, Request, ScriptError, ScriptMeta};
use super::state::{self, Event, FoldBatch, State};
use crate::api::evolution::Upcast;
use crate::api::request::{Failure, FailureKind};
use crate::format::codec::{self, CodecError};
use crate::format::erasure;
use crate::format::modules::{ModuleEvent, revision_of};
use crate::format::record::{EncodedEvents, IMPORTED, Record, RecordView, StoredEvent};
use crate::format::state_hash::StateHash;
use crate::format::variant::json_text;
use crate::format::variant::{self, Mismatch};
use crate::replay::builds::SnapshotOrigin;
use crate::replay::compare;
use crate::replay::fold::{LoadError, Replayed};
use crate::replay::rules::{DynEvent, DynState, RuleError, Rules};

/// Implements the runtime's interfaces for one aggregate type, by calling the code of one module version.
#[derive(Debug, Clone)]
pub(crate) struct Scripted(pub(super) Arc<ScriptedType>);

#[derive(Debug)]
pub(super) struct ScriptedType {
    pub(super) code: Arc<Code>,
    index: usize,
    name: &'static str,
    initial: Arc<RawValue>,
    event_names: Vec<&'static str>,
    pub(super) commands: VariantSchemas,
    pub(super) events: VariantSchemas,
    pub(super) rejections: VariantSchemas,
    pub(super) presented: VariantSchemas,
}

/// Why a stored event cannot be given to the module.
#[derive(Debug, thiserror::Error)]
enum Unreadable {
    #[error(
        "the event needs module revision {0}, which is not active on this node yet: a newer build wrote it"
    )]
    Newer(u64),
    #[error(transparent)]
    Codec(#[from] CodecError),
}

#[derive(Debug, Deserialize)]
pub(super) struct Checked {
    pub(super) invalid: Option<Invalid>,
    data: Option<Box<RawValue>>,
}

#[derive(Debug, Deserialize)]
struct Upcasted {
    events: Vec<NewEvent>,
}

impl Scripted {
    pub(super) fn new(code: &Arc<Code>, index: usize) -> Result<Self, InvalidModule> {
        let manifest = &code.manifest.aggregates[index];
        let name = intern(&manifest.name);
        let current = manifest.events.iter().filter(|it| !it.is_retired);
        Ok(Self(Arc::new(ScriptedType {
            code: Arc::clone(code),
            index,
            name,
            initial: RawValue::from_string(manifest.initial.clone())?.into(),
            event_names: current.map(|it| intern(&it.name)).collect(),
            commands: VariantSchemas::compile(name, &manifest.commands)?,
            events: VariantSchemas::compile(name, &manifest.events)?,
            rejections: VariantSchemas::compile(name, &manifest.rejections)?,
            presented: VariantSchemas::compile(name, manifest.presented.as_slice())?,
        })))
    }

    pub(super) fn manifest(&self) -> &AggregateManifest {
        &self.0.code.manifest.aggregates[self.0.index]
    }

    pub(super) fn json(&self, state: &State) -> Result<Arc<RawValue>, ScriptError> {
        state.forget_if_evicted(&self.0.code.evictions);
        state.json(&*self.0.code.script, self.0.name)
    }

    pub(super) fn static_name(&self, event: &str) -> &'static str {
        let current = self.0.event_names.iter().find(|name| **name == event);
        current.copied().unwrap_or_else(|| intern(event))
    }

    pub(super) fn event(&self, event: NewEvent) -> DynEvent {
        DynEvent::new(Event {
            name: self.static_name(&event.r#type),
            data: event.data.into(),
        })
    }

    /// Validates data with a Standard Schema, in an engine.
    pub(super) fn check(
        &self,
        kind: &str,
        name: &str,
        data: &RawValue,
        has_clock: bool,
        trims: bool,
    ) -> Result<Checked, ScriptError> {
        Request::Check {
            r#type: self.0.name,
            kind,
            name,
            data,
            now: has_clock.then(|| Timestamp::now().as_millisecond()),
            trims,
        }
        .send(&*self.0.code.script)
    }

    /// Reads a stored event. The result's `meta` is set if and only if the event needs upcasting, because it is
    /// outdated or retired.
    fn read<'a>(
        &'a self,
        record: &RecordView<'a>,
        sequence: u64,
        stored: &StoredEvent<'a>,
    ) -> Result<EventRef<'a>, Unreadable> {
        let ModuleEvent {
            revision,
            name,
            data,
        } = ModuleEvent::read(stored.bytes)?;
        if revision > self.0.code.revision && !self.0.code.is_former {
            return Err(Unreadable::Newer(revision));
        }
        let (module, version) = (&self.0.code.name, stored.version);
        let declared = self
            .manifest()
            .event(name)
            .filter(|it| it.version >= version);
        let missing =
            || format!("the module `{module}` lacks version {version} of the event `{name}`");
        let declared = declared.ok_or_else(|| CodecError::decoding(missing()))?;
        let data = serde_json::from_str(data).map_err(CodecError::decoding)?;
        let version = (version != declared.version).then_some(version);
        let is_current = version.is_none() && !declared.is_retired;
        let meta = (!is_current)
            .then(|| ScriptMeta::of_stored(record, sequence))
            .transpose()?;
        let pins = self
            .0
            .code
            .manifest
            .pins
            .get(self.0.name)
            .filter(|_| declared.is_retired);
        Ok(EventRef {
            r#type: name,
            data,
            version,
            meta,
            pins,
        })
    }

    /// Appends the record's events up to sequence number `until` to `events`.
    fn read_record<'a>(
        &'a self,
        record: &RecordView<'a>,
        until: u64,
        events: &mut Vec<EventRef<'a>>,
    ) -> Result<(), Unreadable> {
        for (sequence, stored) in (record.head.first_sequence..=until).zip(record.events()) {
            events.push(self.read(record, sequence, &stored?)?);
        }
        Ok(())
    }

    fn read_records<'a>(
        &'a self,
        records: &'a [Record],
        until: u64,
    ) -> Result<Vec<EventRef<'a>>, LoadError> {
        let mut events = Vec::with_capacity(records.len());
        for record in records {
            let view = RecordView::open(&record.bytes).map_err(Unreadable::from);
            let error = match view.and_then(|view| self.read_record(&view, until, &mut events)) {
                Ok(()) => continue,
                Err(newer @ Unreadable::Newer(_)) => ScriptError::Unavailable(newer.to_string()),
                Err(Unreadable::Codec(error)) => ScriptError::failed(error),
            };
            return Err(error.into_load_error(|_| record.first_sequence));
        }
        Ok(events)
    }

    /// Runs `replace` on the record's events of this name, without upcasting the results.
    pub(super) fn replacements(
        &self,
        name: &str,
        record: &[u8],
    ) -> Result<Vec<Value>, ScriptError> {
        let (record, mut events) = (
            RecordView::open(record).map_err(ScriptError::failed)?,
            Vec::new(),
        );
        self.read_record(&record, u64::MAX, &mut events)
            .map_err(ScriptError::failed)?;
        let mut parts = Vec::new();
        for event in events.into_iter().filter(|it| it.r#type == name) {
            let request = Request::Replace {
                r#type: self.0.name,
                event,
            };
            parts.extend(request.send::<Vec<Value>>(&*self.0.code.script)?);
        }
        Ok(parts)
    }

    fn upcast(&self, event: EventRef<'_>) -> Result<Upcast<DynEvent>, RuleError> {
        if event.meta.is_none() {
            let (name, data) = (self.static_name(event.r#type), event.data.to_owned().into());
            return Ok(Upcast::One(DynEvent::new(Event { name, data })));
        }
        let upcasted = Request::Upcast {
            r#type: self.0.name,
            event,
        }
        .send(&*self.0.code.script);
        let Upcasted { events } = upcasted.map_err(|error| match error {
            ScriptError::Unavailable(_) => RuleError::from(error),
            ScriptError::Failed { .. } => CodecError::decoding(error).into(),
        })?;
        let events: Vec<_> = events.into_iter().map(|it| self.event(it)).collect();
        Ok(match <[DynEvent; 1]>::try_from(events) {
            Ok([event]) => Upcast::One(event),
            Err(none) if none.is_empty() => {
                Upcast::Dropped("the event's `replace` function returns no event")
            }
            Err(parts) => Upcast::Parts(parts),
        })
    }

    fn advance(
        &self,
        state: &mut State,
        events: &[EventRef<'_>],
        reconsiders: bool,
    ) -> Result<(), ScriptError> {
        if !events.is_empty() {
            let (script, before) = (&*self.0.code.script, self.json(state)?);
            state.replace(state::fold(
                script,
                self.0.name,
                &before,
                events,
                reconsiders,
            )?);
        }
        Ok(())
    }
}

impl Rules for Scripted {
    fn name(&self) -> &'static str {
        self.0.name
    }

    fn state_version(&self) -> u16 {
        let code = &self.0.code;
        match code.is_development {
            // In development mode, use the module's version, so that each deployment invalidates earlier snapshots and
            // state hashes.
            true => (code.version % u64::from(u16::MAX)) as u16,
            false => self.manifest().state_version,
        }
    }

    fn initial(&self) -> DynState {
        DynState::new(State::new(
            self.0.code.signature(),
            Arc::clone(&self.0.initial),
        ))
    }

    fn maker_of(&self, state: &DynState) -> SnapshotOrigin {
        self.0.code.maker(state.get::<State>().made_by)
    }

    fn revision(&self) -> Option<u64> {
        Some(self.0.code.revision)
    }

    fn runtime(&self) -> Option<u8> {
        Some(self.0.code.manifest.runtime)
    }

    fn module_version(&self, record: &RecordView<'_>) -> Option<u64> {
        if record.head.fingerprint == IMPORTED {
            return None;
        }
        let event = ModuleEvent::read(record.events().next()?.ok()?.bytes).ok()?;
        self.0.code.writers.version_of(self.0.name, event.revision)
    }

    fn recorded_hash(&self, record: &Record) -> Option<StateHash> {
        revision_of(record).filter(|it| *it >= self.0.code.refolded)?;
        RecordView::open(&record.bytes).ok()?.state_hash()
    }

    fn fold(&self, state: &mut DynState, records: &[Record], until: u64) -> Result<(), LoadError> {
        let events = self.read_records(records, until)?;
        let folded = self.advance(state.get_mut(), &events, false);
        folded.map_err(|error| load_error(error, records))
    }

    fn fold_shared(&self, state: &mut DynState, records: &[Record]) -> Result<(), LoadError> {
        let (state, events) = (state.get_mut(), self.read_records(records, u64::MAX)?);
        let kept = self.fold_kept(state, &events);
        let folded = kept.map_or_else(|| self.advance(state, &events, false), Ok);
        folded.map_err(|error| load_error(error, records))
    }

    fn fold_each(&self, folds: &mut [(Replayed, &[Record])]) -> Vec<Result<(), LoadError>> {
        let mut batch = FoldBatch::default();
        for (folded, records) in folds.iter() {
            let (state, events) = (
                self.json(folded.state.get()),
                self.read_records(records, u64::MAX),
            );
            match (state, events) {
                (Ok(state), Ok(events)) if batch.add(self.0.name, &state, &events) => {}
                _ => break,
            }
        }
        let results = batch.run(&*self.0.code.script).zip(folds);
        let results = results.map(|(result, (folded, records))| {
            let json = result.map_err(|error| load_error(error, records))?;
            folded.state.get_mut::<State>().replace(json);
            Ok(())
        });
        results.collect()
    }

    fn evolve(&self, state: &mut DynState, events: &[DynEvent]) -> Result<(), RuleError> {
        let events: Vec<_> = events.iter().map(|it| Event::as_ref(it.get())).collect();
        Ok(self.advance(state.get_mut(), &events, false)?)
    }

    fn fold_range(
        &self,
        state: &mut DynState,
        records: &[Record],
        range: RangeInclusive<u64>,
        reconsiders: bool,
    ) -> Result<(), LoadError> {
        let (first, records) = (*range.start(), compare::overlapping(records, &range));
        let events = self.read_records(records, *range.end())?;
        let earlier = (records.first()).map_or(0, |it| first.saturating_sub(it.first_sequence));
        let events = events.get(earlier as usize..).unwrap_or_default();
        let folded = self.advance(state.get_mut(), events, reconsiders);
        folded.map_err(|error| error.into_load_error(|step| first + step as u64))
    }

    fn state_json(&self, state: &DynState) -> Result<Box<RawValue>, RuleError> {
        Ok(RawValue::to_owned(&*self.json(state.get())?))
    }

    fn state_fields(
        &self,
        state: &DynState,
        names: &mut dyn Iterator<Item = &str>,
    ) -> Result<Box<RawValue>, RuleError> {
        let kept = self.kept_fields(state.get(), names)?;
        kept.map_or_else(|| self.state_json(state), Ok)
    }

    fn fetch_state(&self, state: &DynState) -> Result<(), RuleError> {
        Ok(self.json(state.get()).map(drop)?)
    }

    fn state_weight(&self, state: &DynState) -> usize {
        let state: &State = state.get();
        state.known_bytes() + state.unserialized().1
    }

    fn state_value(&self, state: &DynState) -> Result<Value, RuleError> {
        let json = self.json(state.get())?;
        serde_json::from_str(json.get()).map_err(RuleError::new)
    }

    /// Serializes the state as JSON with sorted keys, because key order is not part of a state.
    fn state_bytes(&self, state: &DynState, capacity: usize) -> Result<Vec<u8>, CodecError> {
        let mut value = self.state_value(state).map_err(CodecError::encoding)?;
        value.sort_all_objects();
        let mut bytes = Vec::with_capacity(capacity);
        serde_json::to_writer(&mut bytes, &value).map_err(CodecError::encoding)?;
        Ok(bytes)
    }

    fn has_same_entries(&self, one: &DynState, other: &DynState) -> bool {
        matches!((self.state_value(one), self.state_value(other)), (Ok(one), Ok(other)) if one == other)
    }

    fn append_snapshot(&self, out: &mut Vec<u8>, snapshot: &Replayed) -> Result<(), CodecError> {
        let json = self
            .json(snapshot.state.get())
            .map_err(CodecError::encoding)?;
        let stored = snapshot.with_state((self.0.code.signature(), json.get()));
        codec::append(out, &stored)
    }

    fn read_snapshot(&self, content: &[u8]) -> Result<Replayed, CodecError> {
        let stored: Replayed<(u64, String)> = codec::from_bytes(content)?;
        let place = stored.with_state(());
        let (made_by, json) = stored.state;
        let json = RawValue::from_string(json).map_err(CodecError::decoding)?;
        Ok(place.with_state(DynState::new(State::new(made_by, json.into()))))
    }

    fn event_names(&self) -> &[&'static str] {
        &self.0.event_names
    }

    fn event_version(&self, name: &str) -> u16 {
        self.manifest().event(name).map_or(1, |event| event.version)
    }

    fn event_name(&self, event: &DynEvent) -> Option<&'static str> {
        Some(event.get::<Event>().name)
    }

    fn event_data(&self, event: &DynEvent, _: &str) -> Result<Box<RawValue>, RuleError> {
        Ok(RawValue::to_owned(&event.get::<Event>().data))
    }

    fn parse_event(&self, name: &str, data: &RawValue, pointer: &str) -> Result<DynEvent, Failure> {
        let malformed = |mismatch: Mismatch| {
            Failure::new(FailureKind::MalformedBody, mismatch.detail)
                .at(format!("{pointer}{}", mismatch.pointer))
        };
        let value = read_object(data.get().as_bytes()).map_err(malformed)?;
        self.0.events.check(name, &value).map_err(malformed)?;
        // Call the engine even without a Standard Schema, so that the data is serialized the way JavaScript does it.
        let Checked { invalid, data } = self.check("events", name, data, true, true)?;
        match (invalid, data) {
            (None, Some(data)) => Ok(DynEvent::new(Event {
                name: self.static_name(name),
                data: data.into(),
            })),
            (Some(invalid), _) => Err(malformed(invalid.into())),
            (None, None) => Err(Failure::module_failed(
                "validating the event against its schema returned no data",
            )),
        }
    }

    fn unchecked_event(&self, name: &str, data: &RawValue) -> Option<DynEvent> {
        let text = json_text::compact(data.get().as_bytes());
        read_object(&text).ok()?;
        let data: Box<RawValue> = serde_json::from_slice(&text).ok()?;
        Some(DynEvent::new(Event {
            name: self.static_name(name),
            data: data.into(),
        }))
    }

    fn encode(&self, events: &mut [DynEvent]) -> Result<EncodedEvents, (usize, CodecError)> {
        let revision = self.0.code.revision;
        let append = |event: &mut DynEvent, out: &mut Vec<u8>| {
            let event: &Event = event.get();
            ModuleEvent {
                revision,
                name: event.name,
                data: event.data.get(),
            }
            .append(out)
        };
        EncodedEvents::of(
            events,
            |event| self.event_version(event.get::<Event>().name),
            append,
        )
    }

    fn decode_all(&self, view: &RecordView<'_>) -> Result<Vec<Upcast<DynEvent>>, RuleError> {
        let mut events = Vec::new();
        if !erasure::is_erased_version(view.event_schema_version) {
            let read = self.read_record(view, u64::MAX, &mut events);
            read.map_err(|error| match error {
                Unreadable::Newer(_) => RuleError::TooNew(CodecError::decoding(error).to_string()),
                Unreadable::Codec(_) => CodecError::decoding(error).into(),
            })?;
        }
        events.into_iter().map(|event| self.upcast(event)).collect()
    }

    fn identify(&self, stored: &StoredEvent<'_>) -> Option<(&'static str, u16)> {
        let event = ModuleEvent::read(stored.bytes).ok()?;
        Some((self.static_name(event.name), stored.version))
    }

    fn as_stored(
        &self,
        stored: &StoredEvent<'_>,
    ) -> Result<(&'static str, Box<RawValue>), RuleError> {
        let event = ModuleEvent::read(stored.bytes).map_err(RuleError::new)?;
        let data = RawValue::from_string(event.data.to_owned()).map_err(RuleError::new)?;
        Ok((self.static_name(event.name), data))
    }
}

/// Converts the failure of a fold over these records.
fn load_error(error: ScriptError, records: &[Record]) -> LoadError {
    let first = records.first().map_or(0, |record| record.first_sequence);
    error.into_load_error(|step| first + step as u64)
}

impl From<Invalid> for Mismatch {
    fn from(invalid: Invalid) -> Self {
        Self {
            pointer: variant::brief(invalid.pointer),
            detail: variant::brief(format!("the schema is violated: {}", invalid.detail)),
        }
    }
}

/// Parses a JSON object. Fails if it has an integer that JavaScript would round.
pub(super) fn read_object(body: &[u8]) -> Result<Value, Mismatch> {
    let value = variant::parse_object(body)?;
    match inexact(&value) {
        None => Ok(value),
        Some(pointer) => Err(Mismatch {
            pointer: variant::brief(pointer),
            detail: "a module cannot represent numbers of magnitude 2^53 or more exactly; send this number as a string"
                .to_owned(),
        }),
    }
}

/// The pointer to the first number outside JavaScript's safe integer range.
pub(super) fn inexact(value: &Value) -> Option<String> {
    const LIMIT: f64 = (1_u64 << 53) as f64;
    match value {
        Value::Number(number) => (number.as_f64()?.abs() >= LIMIT).then(String::new),
        Value::Array(items) => (items.iter().enumerate())
            .find_map(|(index, item)| inexact(item).map(|rest| format!("/{index}{rest}"))),
        Value::Object(fields) => fields.iter().find_map(|(key, item)| {
            let rest = inexact(item)?;
            Some(format!(
                "/{}{rest}",
                key.replace('~', "~0").replace('/', "~1")
            ))
        }),
        Value::Null | Value::Bool(_) | Value::String(_) => None,
    }
}
