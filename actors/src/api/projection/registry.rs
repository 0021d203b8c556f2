//! The registry of projections, with their typed code behind a type-erased interface.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Debug};
use std::sync::Arc;

use jiff::Timestamp;

use super::error::ProjectionError;
use super::extras::{Link, add_derived};
use super::rows::Rows;
use super::table::{Table, is_name};
use super::{EventMeta, Handled, HandlerError, Projection};
use crate::api::aggregate::Aggregate;
use crate::api::evolution::{Upcast, schema_of};
use crate::api::names::{Position, ShardId, StreamName};
use crate::format::erasure;
use crate::format::record::{Record, RecordView};
use crate::format::variant;
use crate::replay::fold::guarded;
use crate::runtime::types::TypeRegistry;

/// Handles one event of an aggregate type.
type HandlerFn<A> = fn(&<A as Aggregate>::Event, &EventMeta<'_>, &mut Rows<'_>) -> Handled;

/// Handles the erasure of an aggregate.
type ErasedFn = fn(&EventMeta<'_>, &mut Rows<'_>) -> Handled;

/// The events that a projection subscribes to, with their handlers.
#[derive(Debug, Default)]
pub struct Subscriptions {
    handlers: Vec<(&'static str, Arc<dyn Handler>)>,
    on_erased: Vec<(&'static str, ErasedFn)>,
    in_time_order: bool,
}

impl Subscriptions {
    /// Subscribes to all events of an aggregate type.
    #[must_use]
    pub fn on<A: Aggregate>(self, handler: HandlerFn<A>) -> Self {
        self.add::<A>(None, handler)
    }

    /// Subscribes to the named events of an aggregate type.
    #[must_use]
    pub fn on_only<A: Aggregate, const N: usize>(
        self,
        events: [&'static str; N],
        handler: HandlerFn<A>,
    ) -> Self {
        self.add::<A>(Some(events.into()), handler)
    }

    /// Calls `handler` when an aggregate of this type is erased, so that its rows go at once. Without one, they
    /// stay until the purge rebuilds the view.
    ///
    /// The handler may have seen all, some or none of the aggregate's events: they are hidden from the erasure
    /// on, also in a rebuild. So it must not expect a row. `meta` describes the erasure, and has no principal.
    #[must_use]
    pub fn on_erased<A: Aggregate>(mut self, handler: ErasedFn) -> Self {
        self.on_erased.push((A::TYPE, handler));
        self
    }

    /// Has the events of different aggregates handled in the order of their times, as they are anyway in a
    /// projection over several types. Without it, the shards of one type are read independently.
    #[must_use]
    pub fn in_time_order(mut self) -> Self {
        self.in_time_order = true;
        self
    }

    fn add<A: Aggregate>(mut self, only: Option<Vec<&'static str>>, handler: HandlerFn<A>) -> Self {
        let typed = Typed::<A> { only, handler };
        self.handlers.push((A::TYPE, Arc::new(typed)));
        self
    }
}

/// Decodes the records of one aggregate type for a projection.
pub(crate) trait Handler: Debug + Send + Sync {
    fn decode(&self, shard: ShardId, record: &Record, from: u64, out: &mut Vec<DecodedEvent>);

    fn only(&self) -> Option<&[&'static str]>;

    /// What handles an erasure, unless that is a function of [`Subscriptions::on_erased`].
    fn erasure(&self, _aggregate_type: &str) -> Option<Box<dyn Body>> {
        None
    }
}

struct Typed<A: Aggregate> {
    only: Option<Vec<&'static str>>,
    handler: HandlerFn<A>,
}

impl<A: Aggregate> Debug for Typed<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "handler of {}", A::TYPE)
    }
}

impl<A: Aggregate> Typed<A> {
    /// Calls `each` for every stored event of which a part is wanted, with its sequence number.
    fn bodies(
        &self,
        record: &Record,
        mut each: impl FnMut(u64, Box<dyn Body>, Origin),
    ) -> Result<(), String> {
        let view = RecordView::open(&record.bytes).map_err(|e| e.to_string())?;
        let metadata = view.metadata().map_err(|e| e.to_string())?;
        let origin = Origin::new(metadata.principal, metadata.occurred_at());
        let schema = schema_of::<A>();
        let wanted = |event: &A::Event| match &self.only {
            None => true,
            Some(only) => variant::variant_name(event).is_some_and(|n| only.contains(&n)),
        };
        for (sequence, stored) in (record.first_sequence..).zip(view.events()) {
            let stored = stored.map_err(|e| e.to_string())?;
            let upcast = match schema.decode(&stored).map_err(|e| e.to_string())? {
                Upcast::One(event) if wanted(&event) => Upcast::One(event),
                Upcast::Parts(parts) => Upcast::Parts(parts.into_iter().filter(wanted).collect()),
                Upcast::One(_) | Upcast::Dropped(_) => continue,
            };
            if !upcast.events().is_empty() {
                let handler = self.handler;
                let body: Box<dyn Body> = Box::new(TypedBody::<A> { upcast, handler });
                each(sequence, body, origin.clone());
            }
        }
        Ok(())
    }
}

impl<A: Aggregate> Handler for Typed<A> {
    fn decode(&self, shard: ShardId, record: &Record, from: u64, out: &mut Vec<DecodedEvent>) {
        let event =
            |sequence, body, origin| DecodedEvent::new(shard, record, sequence, origin, body);
        let before = out.len();
        let decoded = guarded(|| {
            self.bodies(record, |sequence, body, origin| {
                if sequence >= from {
                    out.push(event(sequence, Ok(body), origin));
                }
            })
        });
        if let Err(reason) = decoded {
            // The first one stands for all of them: it is set aside, and so are those behind it.
            out.truncate(before);
            let sequence = record.first_sequence.max(from);
            out.push(event(sequence, Err(reason), Origin::default()));
        }
    }

    fn only(&self) -> Option<&[&'static str]> {
        self.only.as_deref()
    }
}

/// Stands for a type of which only erasures are wanted.
#[derive(Debug)]
struct NoEvents;

impl Handler for NoEvents {
    fn decode(&self, _: ShardId, _: &Record, _: u64, _: &mut Vec<DecodedEvent>) {}

    fn only(&self) -> Option<&[&'static str]> {
        None
    }
}

/// A decoded event with its handler.
pub(crate) trait Body: Debug + Send + Sync {
    fn apply(&self, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled;

    fn name(&self) -> Option<&'static str>;

    fn is_erasure(&self) -> bool {
        false
    }
}

/// The erasure of an aggregate, with its handler if there is one.
#[derive(Debug)]
struct Erased(Option<ErasedFn>);

impl Body for Erased {
    fn apply(&self, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
        self.0.map_or(Ok(()), |handler| handler(meta, rows))
    }

    fn name(&self) -> Option<&'static str> {
        Some(erasure::ERASED_EVENT)
    }

    fn is_erasure(&self) -> bool {
        true
    }
}

/// What one stored event is today. Its parts are handled together or not at all.
struct TypedBody<A: Aggregate> {
    upcast: Upcast<A::Event>,
    handler: HandlerFn<A>,
}

impl<A: Aggregate> Debug for TypedBody<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.upcast.fmt(f)
    }
}

impl<A: Aggregate> Body for TypedBody<A> {
    fn apply(&self, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
        let mut events = self.upcast.events().iter();
        events.try_for_each(|event| (self.handler)(event, meta, rows))
    }

    fn name(&self) -> Option<&'static str> {
        variant::variant_name(self.upcast.events().first()?)
    }
}

/// Where a command came from, shared by all of its events.
#[derive(Debug, Clone, Default)]
pub(crate) struct Origin {
    principal: Option<Arc<str>>,
    occurred_at: Option<Timestamp>,
}

impl Origin {
    /// An empty principal is an unknown one.
    pub(crate) fn new(principal: &str, occurred_at: Option<Timestamp>) -> Self {
        Self {
            principal: (!principal.is_empty()).then(|| principal.into()),
            occurred_at,
        }
    }
}

/// A decoded event, ready for its projection's handler.
#[derive(Debug)]
pub struct DecodedEvent {
    /// The event's stream.
    pub stream: StreamName,
    /// Its sequence number in the stream.
    pub sequence_number: u64,
    /// Its position in the shard.
    pub position: Position,
    /// When it was decided, in microseconds since the Unix epoch.
    pub time_us: i64,
    origin: Origin,
    body: Result<Box<dyn Body>, String>,
}

impl DecodedEvent {
    /// The event of a record with this sequence number.
    pub(crate) fn new(
        shard: ShardId,
        record: &Record,
        sequence_number: u64,
        origin: Origin,
        body: Result<Box<dyn Body>, String>,
    ) -> Self {
        let number = record.first_position + (sequence_number - record.first_sequence);
        Self {
            stream: record.stream.clone(),
            sequence_number,
            position: Position { shard, number },
            time_us: record.time_us,
            origin,
            body,
        }
    }

    pub(super) fn apply(&self, rows: &mut Rows<'_>) -> Handled {
        let body = match &self.body {
            Ok(body) => body,
            Err(reason) => return Err(HandlerError::refused(reason)),
        };
        let meta = EventMeta {
            aggregate_type: self.stream.aggregate_type(),
            aggregate_id: self.stream.id(),
            sequence_number: self.sequence_number,
            position: self.position,
            time: Timestamp::from_microsecond(self.time_us).unwrap_or_default(),
            principal: self.origin.principal.as_deref(),
            occurred_at: self.origin.occurred_at,
        };
        body.apply(&meta, rows)
    }

    /// The event's name, or that of its first part if it was split; `None` if it could not be decoded.
    #[must_use]
    pub fn event_type(&self) -> Option<&'static str> {
        self.body.as_ref().ok().and_then(|body| body.name())
    }

    /// Whether it is the erasure of its aggregate.
    #[doc(hidden)]
    #[must_use]
    pub fn is_erasure(&self) -> bool {
        self.body.as_ref().is_ok_and(|body| body.is_erasure())
    }

    /// Why it could not be decoded, if so.
    #[must_use]
    pub fn decode_error(&self) -> Option<&str> {
        self.body.as_ref().err().map(String::as_str)
    }
}

/// A registered projection.
#[derive(Debug, Clone)]
pub struct ProjectionDefinition {
    /// The name of the projection and of its view.
    pub name: &'static str,
    /// Its version.
    pub version: u32,
    /// Its description.
    pub description: &'static str,
    /// Its tables; the first one is the view. Tables and columns whose names start with `_` are derived from
    /// the declared ones.
    pub tables: Vec<Table>,
    handlers: BTreeMap<&'static str, Arc<dyn Handler>>,
    on_erased: BTreeMap<&'static str, ErasedFn>,
    in_time_order: bool,
}

impl ProjectionDefinition {
    /// The aggregate types that it subscribes to.
    pub fn aggregate_types(&self) -> impl Iterator<Item = &'static str> {
        self.handlers.keys().copied()
    }

    /// Whether the events of all shards are merged by their times. See [`Subscriptions::in_time_order`].
    #[must_use]
    pub fn is_in_time_order(&self) -> bool {
        self.in_time_order
    }

    /// Appends the record's subscribed events to `out`, starting at sequence number `from`. An erased
    /// aggregate has one left: its erasure.
    pub fn decode(&self, shard: ShardId, record: &Record, from: u64, out: &mut Vec<DecodedEvent>) {
        let aggregate_type = record.stream.aggregate_type();
        let Some(handler) = self.handlers.get(aggregate_type) else {
            return;
        };
        if !erasure::is_erased(record) {
            handler.decode(shard, record, from, out);
        } else if erasure::is_tombstone(record) && record.first_sequence >= from {
            let on_erased = self.on_erased.get(aggregate_type).copied();
            let body = handler.erasure(aggregate_type);
            let body = Ok(body.unwrap_or_else(|| Box::new(Erased(on_erased))));
            let sequence = record.first_sequence;
            out.push(DecodedEvent::new(
                shard,
                record,
                sequence,
                Origin::default(),
                body,
            ));
        }
    }

    /// Builds and validates the definition of `P`.
    ///
    /// # Errors
    /// See [`ProjectionError`].
    pub fn of<P: Projection>() -> Result<Self, ProjectionError> {
        let projection = P::NAME;
        let definition = Self::new(projection, P::VERSION, P::DESCRIPTION, P::tables())?;
        let subscriptions = P::subscriptions();
        let mut handlers = by_type(projection, subscriptions.handlers)?;
        let on_erased = by_type(projection, subscriptions.on_erased)?;
        for aggregate_type in on_erased.keys().copied() {
            let no_events = || Arc::new(NoEvents) as Arc<dyn Handler>;
            handlers.entry(aggregate_type).or_insert_with(no_events);
        }
        let mut definition = definition.with_handlers(handlers);
        definition.in_time_order |= subscriptions.in_time_order;
        definition.on_erased = on_erased;
        Ok(definition)
    }

    /// A definition without handlers.
    pub(crate) fn new(
        projection: &'static str,
        version: u32,
        description: &'static str,
        mut tables: Vec<Table>,
    ) -> Result<Self, ProjectionError> {
        if !is_name(projection) || is_taken(projection) {
            return Err(ProjectionError::Name { projection });
        }
        if tables.is_empty() || version == 0 {
            return Err(ProjectionError::Empty { projection });
        }
        check_tables(projection, &tables)?;
        add_derived(&mut tables);
        Ok(Self {
            name: projection,
            version,
            description,
            tables,
            handlers: BTreeMap::new(),
            on_erased: BTreeMap::new(),
            in_time_order: false,
        })
    }

    pub(crate) fn with_handlers(self, handlers: BTreeMap<&'static str, Arc<dyn Handler>>) -> Self {
        Self {
            in_time_order: handlers.len() > 1,
            handlers,
            ..self
        }
    }
}

/// Indexes handlers by their aggregate types, none of which may have two.
fn by_type<H>(
    projection: &'static str,
    handlers: Vec<(&'static str, H)>,
) -> Result<BTreeMap<&'static str, H>, ProjectionError> {
    let mut by_type = BTreeMap::new();
    for (aggregate_type, handler) in handlers {
        if by_type.insert(aggregate_type, handler).is_some() {
            return Err(ProjectionError::Twice {
                projection,
                aggregate_type,
            });
        }
    }
    Ok(by_type)
}

/// Checks the tables as they were declared.
fn check_tables(projection: &'static str, tables: &[Table]) -> Result<(), ProjectionError> {
    let mut names = BTreeSet::new();
    for (at, table) in tables.iter().enumerate() {
        table.check(projection)?;
        let reason = match names.insert(&table.name) {
            true => table.invalid_declaration(at == 0),
            false => Some("there are two of this name".to_owned()),
        };
        if let Some(reason) = reason {
            return Err(ProjectionError::Table {
                projection,
                table: table.name.to_string(),
                reason,
            });
        }
    }
    Ok(())
}

/// Whether a store calls things of its own like that: `phalanx_builds`, `b7_accounts`.
fn is_taken(name: &str) -> bool {
    let of_build = name
        .strip_prefix('b')
        .is_some_and(|rest| rest.starts_with(|first: char| first.is_ascii_digit()));
    of_build || name.starts_with("phalanx_") || name.starts_with("sqlite_")
}

/// Every projection of a node.
#[derive(Debug, Clone, Default)]
pub struct ProjectionRegistry {
    projections: BTreeMap<&'static str, Arc<ProjectionDefinition>>,
}

impl ProjectionRegistry {
    /// Adds a projection.
    ///
    /// # Errors
    /// See [`ProjectionError`].
    pub fn register<P: Projection>(&mut self) -> Result<(), ProjectionError> {
        let definition = ProjectionDefinition::of::<P>()?;
        let projection = definition.name;
        let taken = self.projections.insert(projection, Arc::new(definition));
        match taken {
            Some(_) => Err(ProjectionError::Taken { projection }),
            None => Ok(()),
        }
    }

    /// Adds that of a module, whose name is known to be free.
    pub(crate) fn insert(&mut self, definition: ProjectionDefinition) {
        self.projections
            .insert(definition.name, Arc::new(definition));
    }

    /// The projection of this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Arc<ProjectionDefinition>> {
        self.projections.get(name)
    }

    /// All projections, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<ProjectionDefinition>> {
        self.projections.values()
    }

    /// Whether no projection is registered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.projections.is_empty()
    }

    /// Checks that every subscribed event and every linked view exists.
    ///
    /// # Errors
    /// A projection subscribes to an unregistered aggregate type or an unknown event, or a link
    /// leads to no view with a key of its column's type.
    pub fn check(&self, types: &TypeRegistry) -> Result<(), ProjectionError> {
        for definition in self.iter() {
            self.check_links(definition)?;
            for (aggregate_type, handler) in &definition.handlers {
                let unknown = |event: &str| ProjectionError::UnknownEvents {
                    projection: definition.name,
                    aggregate_type,
                    event: event.to_owned(),
                };
                let known = types.get(aggregate_type).ok_or_else(|| unknown("*"))?;
                for event in handler.only().into_iter().flatten() {
                    if !known.events.iter().any(|known| known.name == *event) {
                        return Err(unknown(event));
                    }
                }
            }
        }
        Ok(())
    }

    fn check_links(&self, definition: &ProjectionDefinition) -> Result<(), ProjectionError> {
        let Some(table) = definition.tables.first() else {
            return Ok(());
        };
        let type_of = |table: &Table, name: &str| table.find(name).map(|c| c.column_type);
        for Link { name, column, view } in table.links() {
            let problem = match self.get(view).and_then(|linked| linked.tables.first()) {
                None => "which is not registered".to_owned(),
                Some(linked) if type_of(linked, &linked.key) != type_of(table, column) => {
                    format!("whose key has another type than `{column}`")
                }
                Some(_) => continue,
            };
            return Err(ProjectionError::Table {
                projection: definition.name,
                table: table.name.to_string(),
                reason: format!("the link `{name}` leads to the view `{view}`, {problem}"),
            });
        }
        Ok(())
    }
}
