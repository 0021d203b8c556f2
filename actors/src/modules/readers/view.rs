//! Runs the handlers of a module's view.
//!
//! An engine cannot call back. A handler that reads a row which it was not given ends, and runs again with it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value as Json};

use super::check_exact;
use super::prefetch::Prefetch;
use super::rows::{self, Layout};
use crate::api::names::{ShardId, StreamName};
use crate::api::projection::{
    Body, DecodedEvent, EventMeta, Handled, Handler, HandlerError, Origin, ProjectionDefinition,
    Rows,
};
use crate::format::erasure::ERASED_EVENT;
use crate::format::record::Record;
use crate::modules::manifest::ViewManifest;
use crate::modules::module::{Code, InvalidModule};
use crate::modules::names::intern;
use crate::modules::request::{EventRef, Request, ScriptError, ScriptMeta};
use crate::modules::revision::Revisions;
use crate::replay::history::RecordedEvent;

/// Above the limit that `runtime/runner.js` enforces. It ends a handler that asks for other rows in each run.
const MAX_ROWS_GIVEN: usize = 300;
const MAX_ROWS_PREVIEWED: usize = 50;

/// One view of one version of a module.
#[derive(Debug)]
pub(in crate::modules) struct ViewCode {
    code: Arc<Code>,
    index: usize,
    /// Without handlers.
    definition: ProjectionDefinition,
    layout: Layout,
    /// By type and event.
    prefetch: BTreeMap<(&'static str, &'static str), Prefetch>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Projected {
    needs: Option<Json>,
    changes: Vec<Change>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Change {
    Put(Map<String, Json>),
    Delete(Json),
}

impl ViewCode {
    /// Of the view at this index of the manifest.
    pub(in crate::modules) fn new(
        code: &Arc<Code>,
        index: usize,
        version: u32,
    ) -> Result<Self, InvalidModule> {
        let manifest = &code.manifest.views[index];
        let reader = &manifest.reader;
        let (name, description) = (intern(&reader.name), intern(&reader.description));
        let handlers = reader.sources.iter().flat_map(|source| {
            (source.events.iter())
                .map(|event| ((intern(&source.name), intern(event)), Prefetch::default()))
        });
        Ok(Self {
            code: Arc::clone(code),
            index,
            definition: ProjectionDefinition::new(
                name,
                version,
                description,
                vec![rows::table(manifest)],
            )?,
            layout: Layout::new(manifest),
            prefetch: handlers.collect(),
        })
    }

    pub(in crate::modules) fn name(&self) -> &'static str {
        self.definition.name
    }

    fn manifest(&self) -> &ViewManifest {
        &self.code.manifest.views[self.index]
    }

    /// Its handlers use the code of whichever revision is current, so only another version needs a restart.
    pub(in crate::modules) fn definition(
        &self,
        revisions: Weak<Revisions>,
    ) -> ProjectionDefinition {
        let handler: Arc<dyn Handler> = Arc::new(ViewHandler {
            revisions,
            view: self.name(),
        });
        let sources = self.manifest().reader.sources.iter();
        let handlers = sources.map(|source| (intern(&source.name), Arc::clone(&handler)));
        self.definition.clone().with_handlers(handlers.collect())
    }

    /// `event` is `None` for the aggregate's erasure. `asked` holds the keys that the handler has requested so far,
    /// so that a rerun after a row load gets them all at once.
    fn run(
        &self,
        event: Option<EventRef<'_>>,
        meta: &EventMeta<'_>,
        rows: &mut Rows<'_>,
        asked: &mut Vec<Json>,
    ) -> Handled {
        let (view, kind) = (self.name(), meta.aggregate_type);
        let is_handler = |key: &(&str, &str)| event.is_some_and(|it| *key == (kind, it.r#type));
        let prefetch = (self.prefetch.iter()).find_map(|(key, it)| is_handler(key).then_some(it));
        let mut read = |key: Json| {
            let row = rows.get(view, self.layout.key(&key)?)?;
            Ok((
                key,
                row.map_or(Ok(Json::Null), |row| self.layout.json(&row))?,
            ))
        };
        let predicted = prefetch.map(|it| it.keys(meta.aggregate_id));
        // Request every row before returning an error, so that the missing ones load together.
        let keys = predicted.into_iter().flatten().chain(asked.iter().cloned());
        let known: Vec<_> = keys.map(&mut read).collect();
        let mut known = known
            .into_iter()
            .collect::<Result<Vec<_>, HandlerError>>()?;
        let changes = loop {
            let request = Request::Project {
                view,
                r#type: kind,
                event,
                meta: &ScriptMeta::from(meta),
                rows: &known,
            };
            let Projected { needs, changes } = request.send(&*self.code.script).map_err(refused)?;
            let Some(key) = needs else {
                break changes;
            };
            if known.len() >= MAX_ROWS_GIVEN {
                return Err(HandlerError::refused(
                    "a handler reads other rows each time that it runs",
                ));
            }
            asked.push(key.clone());
            known.push(read(key)?);
        };
        if let Some(prefetch) = prefetch {
            for key in asked.drain(..) {
                prefetch.learn(meta.aggregate_id, &key);
            }
        }
        changes.iter().try_for_each(|change| match change {
            Change::Put(fields) => rows.put(view, self.layout.row(fields)?),
            Change::Delete(key) => rows.delete(view, self.layout.key(key)?),
        })
    }

    /// What the handlers write for these events of one aggregate, in an empty table, until one of them fails.
    pub(in crate::modules) fn preview(
        &self,
        stream: &StreamName,
        events: &[RecordedEvent],
    ) -> Vec<(Json, Json)> {
        let (kind, manifest) = (stream.aggregate_type(), self.manifest());
        let source = manifest.reader.source(kind);
        let is_handled =
            |event: &&RecordedEvent| source.is_some_and(|it| it.handles(&event.event_type));
        let mut rows = Vec::new();
        'events: for event in events.iter().filter(is_handled) {
            let meta = ScriptMeta::of_recorded(stream.id(), event);
            let changes = loop {
                let request = Request::Project {
                    view: self.name(),
                    r#type: kind,
                    event: Some(EventRef::current(&event.event_type, &event.data)),
                    meta: &meta,
                    rows: &rows,
                };
                match request.send(&*self.code.script) {
                    Ok(Projected {
                        needs: None,
                        changes,
                    }) => break changes,
                    Ok(Projected {
                        needs: Some(key), ..
                    }) if rows.len() < MAX_ROWS_PREVIEWED => rows.push((key, Json::Null)),
                    Ok(_) | Err(_) => break 'events,
                }
            };
            for change in changes {
                let (key, row) = match change {
                    Change::Put(row) => (
                        row.get(&manifest.key).cloned().unwrap_or_default(),
                        row.into(),
                    ),
                    Change::Delete(key) => (key, Json::Null),
                };
                rows.retain(|(other, _)| *other != key);
                rows.push((key, row));
            }
        }
        rows.retain(|(_, row)| !row.is_null());
        rows.sort_by_cached_key(|(key, _)| key.to_string());
        rows
    }
}

fn refused(error: ScriptError) -> HandlerError {
    HandlerError::refused(error.to_string())
}

#[derive(Debug)]
struct ViewHandler {
    revisions: Weak<Revisions>,
    view: &'static str,
}

impl Handler for ViewHandler {
    fn decode(&self, shard: ShardId, record: &Record, from: u64, out: &mut Vec<DecodedEvent>) {
        let revisions = self.revisions.upgrade();
        let current = revisions.as_deref().and_then(Revisions::current);
        let kind = record.stream.aggregate_type();
        // A view is stopped before a revision without it, or with other sources, is installed.
        let found = current.and_then(|it| Some((&it.types, it.views.get(self.view)?)));
        let events = found.ok_or_else(|| "the view is no longer deployed".to_owned());
        let events = events.and_then(|(types, code)| Ok((code, types.events(shard, record)?)));
        let (code, mut events) = match events {
            Ok(found) => found,
            Err(reason) => {
                let sequence = record.first_sequence.max(from);
                return out.push(DecodedEvent::new(
                    shard,
                    record,
                    sequence,
                    Origin::default(),
                    Err(reason),
                ));
            }
        };
        let source = code.manifest().reader.source(kind);
        events.retain(|it| {
            it.sequence_number >= from
                && source.is_some_and(|source| source.handles(&it.event_type))
        });
        let mut events = events.into_iter().peekable();
        while let Some(first) = events.next() {
            let (sequence, origin) = (
                first.sequence_number,
                Origin::new(&first.principal, first.occurred_at),
            );
            let rest = std::iter::from_fn(|| events.next_if(|it| it.sequence_number == sequence));
            let part = |event: RecordedEvent| (intern(&event.event_type), event.data);
            let parts = std::iter::once(first).chain(rest).map(part).collect();
            let body: Box<dyn Body> = Box::new(ViewEvent::new(Arc::clone(code), parts));
            out.push(DecodedEvent::new(shard, record, sequence, origin, Ok(body)));
        }
    }

    fn only(&self) -> Option<&[&'static str]> {
        None
    }

    fn erasure(&self, aggregate_type: &str) -> Option<Box<dyn Body>> {
        let code = Arc::clone(self.revisions.upgrade()?.current()?.views.get(self.view)?);
        let is_handled = code
            .manifest()
            .reader
            .source(aggregate_type)?
            .handles_erasure;
        is_handled.then(|| Box::new(ViewEvent::new(code, Vec::new())) as Box<dyn Body>)
    }
}

/// What one stored event is today. Without parts, it is an erasure.
#[derive(Debug)]
struct ViewEvent {
    code: Arc<ViewCode>,
    parts: Vec<(&'static str, Box<RawValue>)>,
    /// For each part, the keys that its handler has requested so far.
    asked: Mutex<BTreeMap<usize, Vec<Json>>>,
}

impl ViewEvent {
    fn new(code: Arc<ViewCode>, parts: Vec<(&'static str, Box<RawValue>)>) -> Self {
        let asked = Mutex::default();
        Self { code, parts, asked }
    }
}

impl Body for ViewEvent {
    fn apply(&self, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
        let mut asked = self.asked.lock();
        if self.is_erasure() {
            return self.code.run(None, meta, rows, asked.entry(0).or_default());
        }
        (self.parts.iter().enumerate()).try_for_each(|(part, (name, data))| {
            check_exact(data).map_err(refused)?;
            let event = Some(EventRef::current(name, data));
            self.code
                .run(event, meta, rows, asked.entry(part).or_default())
        })
    }

    fn name(&self) -> Option<&'static str> {
        Some(self.parts.first().map_or(ERASED_EVENT, |(name, _)| name))
    }

    fn is_erasure(&self) -> bool {
        self.parts.is_empty()
    }
}
