//! Adapts the views that a module defines to the projection interface.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use serde::Deserialize;
use serde_json::{Map, json};

use super::batch::{CrossCheck, ViewEvent};
use super::prefetch::Prefetch;
use super::rows::{self, Fields, Layouts};
use super::{check_exact, kept};
use crate::api::names::ShardId;
use crate::api::projection::{EventMeta, Handled, HandlerError, Row, Rows, Table};
use crate::format::modules::revision_of;
use crate::format::record::Record;
use crate::modules::contracts::{Kind, Part, visible_state};
use crate::modules::manifest::ViewManifest;
use crate::modules::module::{Code, InvalidModule};
use crate::modules::names::intern;
use crate::modules::request::{Request, ScriptMeta, read_reply};
use crate::modules::revision::{Conflict, Revision, Revisions};
use crate::replay::history::RecordedEvent;
use crate::replay::rules::{DynState, RuleError, Rules};
use crate::runtime::types::TypeRegistry;
use crate::views::{
    Body, DecodedEvent, Handler, Origin, ProjectionDefinition, RowOfState, Scope, StateHandler,
    missing_field, state_identity,
};

#[derive(Debug)]
pub(in crate::modules) struct ViewCode {
    pub(super) code: Arc<Code>,
    index: usize,
    /// The base definition, without handlers or scope.
    definition: ProjectionDefinition,
    pub(super) layouts: Layouts,
    /// Predicts the rows that each handler reads. Keyed by aggregate type and event name.
    pub(super) prefetch: BTreeMap<(&'static str, &'static str), Prefetch>,
}

impl ViewCode {
    pub(in crate::modules) fn new(code: &Arc<Code>, index: usize) -> Result<Self, InvalidModule> {
        let manifest = &code.manifest.views[index];
        let reader = &manifest.reader;
        let (name, description) = (intern(&reader.name), intern(&reader.description));
        let handlers = reader.sources.iter().flat_map(|source| {
            (source.events.iter())
                .map(|event| ((intern(&source.name), intern(event)), Prefetch::default()))
        });
        let view = Self {
            code: Arc::clone(code),
            index,
            definition: ProjectionDefinition::new(
                name,
                reader.version.into(),
                description,
                rows::tables(manifest),
            )?
            .in_store(manifest.store.as_deref().map(intern))?,
            layouts: Layouts::new(manifest),
            prefetch: handlers.collect(),
        };
        view.scoped(None)?;
        Ok(view)
    }

    pub(in crate::modules) fn name(&self) -> &'static str {
        self.definition.name
    }

    pub(in crate::modules) fn tables(&self) -> &[Table] {
        &self.definition.tables
    }

    fn manifest(&self) -> &ViewManifest {
        &self.code.manifest.views[self.index]
    }

    /// For a state view, the aggregate type whose states it shows. `None` for other views.
    fn state_type(&self) -> Option<&str> {
        let manifest = self.manifest();
        let source = manifest.reader.sources.first();
        Some(&source.filter(|_| manifest.is_of_state)?.name)
    }

    /// Returns a conflict if a column has no matching field in the state's schema, or in the part that is imported.
    pub(in crate::modules) fn missing_field(&self, types: &TypeRegistry) -> Option<Conflict> {
        let kind = self.state_type().filter(|_| !self.manifest().has_row)?;
        let imported = self.code.manifest.state_fields(kind).map(|names| {
            let fields = Map::from_iter(names.iter().map(|it| (it.clone(), json!({}))));
            json!({"properties": fields})
        });
        let state = (imported.as_ref()).or_else(|| Some(&types.get(kind)?.state))?;
        Some(Conflict::NoField {
            column: missing_field(self.definition.tables.first()?, state)?,
            module: self.code.name.clone(),
            view: self.name().to_owned(),
            kind: kind.to_owned(),
        })
    }

    /// The handler that turns aggregate states into rows. `None` unless this is a state view.
    fn state_handler(self: &Arc<Self>, types: &TypeRegistry) -> Option<StateHandler> {
        let known = types.dyn_type(self.state_type()?)?;
        let rules = Arc::clone(&known.rules) as Arc<dyn Rules>;
        let row = self.manifest().has_row.then(|| {
            let (view, rules) = (Arc::clone(self), Arc::clone(&rules));
            Arc::new(ScriptedRow { view, rules }) as Arc<dyn RowOfState>
        });
        let mut handler = StateHandler::new(rules, row);
        // Never keep the key order of a Rust state: it may contain a `HashMap`, whose order differs between nodes.
        handler.keeps_key_order = self.code.manifest.api > 1 && known.rules.revision().is_some();
        Some(handler)
    }

    /// Upcasts the record's events, and returns those that this view handles.
    fn events(
        &self,
        types: &TypeRegistry,
        shard: ShardId,
        record: &Record,
    ) -> Result<Vec<RecordedEvent>, RuleError> {
        let kind = record.stream.aggregate_type();
        let source = self.manifest().reader.source(kind);
        let mut events = types.read_events(shard, record)?;
        events.retain(|it| {
            let part = Part::member(Kind::Event, kind, &it.event_type);
            source.is_some_and(|source| source.handles(&it.event_type))
                && self.code.manifest.is_given(types.contracts(), part)
        });
        Ok(events)
    }

    fn scoped(&self, state: Option<String>) -> Result<ProjectionDefinition, InvalidModule> {
        let (manifest, definition) = (self.manifest(), self.definition.clone());
        let is_on_demand = manifest.is_on_demand;
        Ok(match manifest.is_scoped {
            true => definition.scoped(Scope {
                is_on_demand,
                state,
            })?,
            false => definition,
        })
    }

    pub(in crate::modules) fn definition(
        &self,
        source: CodeSource,
        version: u32,
        types: &TypeRegistry,
    ) -> ProjectionDefinition {
        let handler: Arc<dyn Handler> = Arc::new(ViewHandler {
            source,
            view: self.name(),
            version,
            keeps_erased: self.manifest().keeps_erased,
        });
        let sources = || self.manifest().reader.sources.iter();
        let handlers = sources().map(|source| (intern(&source.name), Arc::clone(&handler)));
        let state = self.state_type().and_then(|kind| {
            let version = types.dyn_type(kind)?.rules.state_version();
            Some(state_identity(version, &types.get(kind)?.state))
        });
        // The source types' upcasters count as part of the view's code.
        let revisions =
            sources().filter_map(|source| types.dyn_type(&source.name)?.rules.revision());
        let compiled = sources().filter_map(|source| {
            let rules = &types.dyn_type(&source.name)?.rules;
            (rules.revision().is_none()).then(|| Arc::clone(rules) as Arc<dyn Rules>)
        });
        let mut definition = self
            .scoped(state)
            .map(|it| it.with_compiled_sources(compiled.collect()))
            .expect("the scope was checked when the module was loaded");
        definition.version = version;
        let has_code = !self.manifest().is_of_state || self.manifest().has_row;
        let has_zones = has_code && self.code.manifest.api > 1;
        (definition
            .of_module(has_zones)
            .with_handlers(handlers.collect()))
        .with_code(revisions.fold(self.code.revision, u64::max))
    }
}

/// The revision whose code a view's handlers use.
#[derive(Debug)]
pub(in crate::modules) enum CodeSource {
    /// Uses whichever revision is installed at the moment. A deployment therefore needs to restart the view only if
    /// the view's version or tables change.
    Installed(Weak<Revisions>),
    Fixed(Arc<Revision>),
}

impl CodeSource {
    fn get(&self) -> Option<Arc<Revision>> {
        match self {
            Self::Installed(revisions) => revisions.upgrade()?.current(),
            Self::Fixed(revision) => Some(Arc::clone(revision)),
        }
    }
}

#[derive(Debug)]
struct ViewHandler {
    source: CodeSource,
    view: &'static str,
    version: u32,
    keeps_erased: bool,
}

impl ViewHandler {
    /// Returns the aggregate types and the view's code in `revision`, or `None` if a deployment has replaced this
    /// version of the view.
    fn current<'a>(&self, revision: &'a Revision) -> Option<(&'a TypeRegistry, &'a Arc<ViewCode>)> {
        let code = revision.views.get(self.view)?;
        (revision.projections.get(self.view)?.version == self.version)
            .then_some((&*revision.types, code))
    }

    fn cross_check<'a>(&self, revision: &'a Revision) -> Option<(&'a Revision, CrossCheck)> {
        let (former, reporter) = revision.formers.cross_check(self.view, self.version)?;
        let view = Arc::clone(self.current(former)?.1);
        Some((former, CrossCheck { view, reporter }))
    }

    /// Appends the record's events from sequence number `from` on to `out`. On an error, nothing is appended.
    fn try_decode(
        &self,
        shard: ShardId,
        record: &Record,
        from: u64,
        out: &mut Vec<DecodedEvent>,
    ) -> Result<(), RuleError> {
        let revision = self.source.get().ok_or_else(replaced)?;
        let (types, code) = self.current(&revision).ok_or_else(replaced)?;
        let written_by = revision_of(record);
        if written_by > Some(revision.number) {
            types
                .read_events(shard, record)
                .map_err(|error| match error {
                    RuleError::Failed(reason) => RuleError::TooNew(reason),
                    error => error,
                })?;
        }
        let cross_check = self.cross_check(&revision);
        if let Some(mut handler) = code.state_handler(types) {
            handler.cross_check = cross_check.and_then(|(former, check)| {
                let handler = check.view.state_handler(&former.types)?;
                Some(Arc::new((handler, check.reporter)))
            });
            handler.decode(shard, record, from, out);
            return Ok(());
        }
        let events = code.events(types, shard, record);
        // Check that the previous and the current code upcast the record to the same events. They can differ only if a
        // module wrote the record, at the previous revision or earlier. Newer records are not upcast, and both
        // revisions use the same Rust upcasters.
        if let Some((former, check)) = &cross_check
            && written_by.is_some_and(|it| it <= former.number)
            && contents(&check.view.events(&former.types, shard, record))? != contents(&events)?
        {
            return Err(check.reporter.report());
        }
        let cross_check = cross_check.map(|(_, check)| check);
        let mut events = events?;
        events.retain(|it| it.sequence_number >= from);
        let mut events = events.into_iter().peekable();
        while let Some(first) = events.next() {
            let (sequence, origin) = (
                first.sequence_number,
                Origin::new(
                    &first.principal,
                    first.occurred_at,
                    first.metadata.borrowed(),
                ),
            );
            let rest = std::iter::from_fn(|| events.next_if(|it| it.sequence_number == sequence));
            let part = |event: RecordedEvent| (intern(&event.event_type), event.data);
            let parts: Vec<_> = std::iter::once(first).chain(rest).map(part).collect();
            let body = match parts.iter().try_for_each(|(_, data)| check_exact(data)) {
                Ok(()) => ViewEvent::new(Arc::clone(code), parts, cross_check.clone()),
                Err(error) => ViewEvent::refused(Arc::clone(code), parts, error),
            };
            out.push(DecodedEvent::new(
                shard,
                record,
                sequence,
                origin,
                Ok(Box::new(body)),
            ));
        }
        Ok(())
    }
}

/// The events' names and data; `None` if upcasting failed. Fails if the engine is unavailable.
fn contents(
    events: &Result<Vec<RecordedEvent>, RuleError>,
) -> Result<Option<Vec<[&str; 2]>>, RuleError> {
    match events {
        Ok(events) => Ok(Some(
            events
                .iter()
                .map(|it| [&*it.event_type, it.data.get()])
                .collect(),
        )),
        Err(error @ RuleError::Unavailable(_)) => Err(error.clone()),
        Err(_) => Ok(None),
    }
}

fn replaced() -> RuleError {
    RuleError::Unavailable("a deployment has replaced the view".to_owned())
}

impl Handler for ViewHandler {
    fn decode(&self, shard: ShardId, record: &Record, from: u64, out: &mut Vec<DecodedEvent>) {
        if let Err(error) = self.try_decode(shard, record, from, out) {
            let (sequence, origin) = (record.first_sequence.max(from), Origin::default());
            out.push(DecodedEvent::new(
                shard,
                record,
                sequence,
                origin,
                Err(error),
            ));
        }
    }

    fn former(&self, version: u32) -> Option<Arc<ProjectionDefinition>> {
        let revision = self.source.get()?;
        revision
            .formers
            .revision_that_built(self.view, version)?
            .fixed_view(self.view)
    }

    fn revision(&self) -> Option<u64> {
        Some(self.source.get()?.number)
    }

    fn only(&self) -> Option<&[&'static str]> {
        None
    }

    fn erasure(&self, aggregate_type: &str) -> Option<Box<dyn Body>> {
        let revision = self.source.get();
        let Some((types, code)) = revision.as_deref().and_then(|it| self.current(it)) else {
            return Some(Box::new(Replaced));
        };
        let source = code.manifest().reader.source(aggregate_type)?;
        let part = Part::new(Kind::Aggregate, aggregate_type);
        let is_given = code.code.manifest.is_given(types.contracts(), part);
        (source.handles_erasure && is_given).then(|| {
            let check = revision
                .as_deref()
                .and_then(|it| Some(self.cross_check(it)?.1));
            Box::new(ViewEvent::new(Arc::clone(code), Vec::new(), check)) as Box<dyn Body>
        })
    }

    fn keeps_erased(&self) -> bool {
        self.keeps_erased
    }
}

/// Stands in for the erasure handler of a view that a deployment has replaced. Always fails.
#[derive(Debug)]
struct Replaced;

impl Body for Replaced {
    fn apply(&self, _: &EventMeta<'_>, _: &mut Rows<'_>) -> Handled {
        Err(replaced().into())
    }

    fn name(&self) -> Option<&'static str> {
        None
    }
}

/// A state view's `row` function, which turns an aggregate's state into a row.
#[derive(Debug)]
struct ScriptedRow {
    view: Arc<ViewCode>,
    rules: Arc<dyn Rules>,
}

#[derive(Debug, Deserialize)]
struct MadeRow<'a> {
    #[serde(borrow)]
    row: Option<Fields<'a>>,
}

impl RowOfState for ScriptedRow {
    fn row(&self, state: &DynState, meta: &EventMeta<'_>) -> Result<Option<Row>, HandlerError> {
        let code = &self.view.code;
        let (script, meta) = (&*code.script, ScriptMeta::for_reader(code, meta));
        let request = |state, token| Request::Row {
            view: self.view.name(),
            state,
            token,
            meta: &meta,
        };
        let (manifest, kind) = (&self.view.code.manifest, self.rules.name());
        let is_own = manifest.aggregate(kind).is_some();
        let kept = (state.as_any().downcast_ref())
            .filter(|_| is_own)
            .map(|state| kept::ask(script, state, |token| request(None, Some(token))));
        let output = match kept.transpose()?.flatten() {
            Some(output) => output,
            None => {
                let json = visible_state(manifest, kind, self.rules.state_json(state)?);
                check_exact(&json)?;
                request(Some(&json), None).exchange(script, None)?.0
            }
        };
        let MadeRow { row } = read_reply(&output)?;
        row.map(|fields| self.view.layouts.view.row(&fields))
            .transpose()
    }
}
