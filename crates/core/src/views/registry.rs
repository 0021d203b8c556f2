//! The definitions of projections, and their registry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::compiled::CompiledSources;
use super::event::{Body, DecodedEvent, Handler, Origin};
use super::scope::{DeleteOwned, Scope};
use super::state_rows::{self, missing_field};
use crate::api::names::ShardId;
use crate::api::projection::Projection;
use crate::api::projection::error::ProjectionError;
use crate::api::projection::extras::{Link, add_derived};
use crate::api::projection::subscriptions::{Erased, ErasedFn, NoEvents, StateSource};
use crate::api::projection::table::{Table, is_name};
use crate::format::erasure;
use crate::format::record::Record;
use crate::replay::rules::Rules;

/// The store used unless a view names another.
pub const DEFAULT_STORE: &str = "default";

/// What [`is_store_name`] accepts, for messages.
pub const STORE_NAME_RULE: &str = "a letter, then up to 47 of a-z, 0-9 and _";

/// Whether this is a valid store name. It becomes part of a file name.
#[must_use]
pub fn is_store_name(name: &str) -> bool {
    is_name(name)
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
    pub handlers: BTreeMap<&'static str, Arc<dyn Handler>>,
    on_erased: BTreeMap<&'static str, ErasedFn>,
    compiled_sources: CompiledSources,
    in_time_order: bool,
    is_of_module: bool,
    has_zones: bool,
    scope: Option<Scope>,
    store: &'static str,
    code: Option<u64>,
    kept_rows: Option<u64>,
}

impl ProjectionDefinition {
    /// The aggregate types that it subscribes to.
    pub fn aggregate_types(&self) -> impl Iterator<Item = &'static str> {
        self.handlers.keys().copied()
    }

    /// Whether the projection handles events in time order. If so, it stops before an event that only a newer binary
    /// can read. See [`in_time_order`](crate::api::projection::Subscriptions::in_time_order).
    #[must_use]
    pub fn is_in_time_order(&self) -> bool {
        self.in_time_order
    }

    /// Whether the view always delays an event until this node's replicas have received all older events. If false, it
    /// does so only while catching up.
    #[must_use]
    pub fn awaits_replicas(&self) -> bool {
        self.in_time_order || self.is_of_module
    }

    /// Whether each row belongs to one aggregate. If not, the projector merges the events of all shards by event time.
    #[must_use]
    pub fn is_scoped(&self) -> bool {
        self.scope.is_some()
    }

    /// The name of the view's store.
    #[must_use]
    pub fn store(&self) -> &'static str {
        self.store
    }

    /// Whether a module declares the view.
    #[must_use]
    pub fn is_of_module(&self) -> bool {
        self.is_of_module
    }

    /// Whether the view's code can read the binary's time zone database.
    #[must_use]
    pub fn has_zones(&self) -> bool {
        self.has_zones
    }

    /// The Rust aggregate types whose events the view handles.
    #[must_use]
    pub fn compiled_sources(&self) -> &CompiledSources {
        &self.compiled_sources
    }

    /// Whether rows are computed on each read, not stored.
    #[must_use]
    pub fn is_on_demand(&self) -> bool {
        self.scope.as_ref().is_some_and(|it| it.is_on_demand)
    }

    /// Whether its rows derive from states instead of event handlers.
    #[must_use]
    pub fn is_of_state(&self) -> bool {
        self.scope.as_ref().is_some_and(|it| it.state.is_some())
    }

    /// A fingerprint of the view's code. For Rust views, `None` until the read side sets it with `with_code`.
    #[must_use]
    pub fn code(&self) -> Option<u64> {
        self.code
    }

    /// Sets [`Self::code`].
    #[must_use]
    pub fn with_code(mut self, code: u64) -> Self {
        self.code = Some(code);
        self
    }

    /// The last module revision that changed the view's code but kept its rows instead of rebuilding them.
    #[must_use]
    pub fn kept_rows(&self) -> Option<u64> {
        self.kept_rows
    }

    /// The definition of an earlier version of a module's view; `None` if its code is gone.
    #[must_use]
    pub fn former(&self, version: u32) -> Option<Arc<Self>> {
        self.handlers.values().next()?.former(version)
    }

    /// The revision of the modules whose code [`Self::decode`] would use now.
    #[must_use]
    pub fn revision(&self) -> Option<u64> {
        self.handlers.values().next()?.revision()
    }

    pub fn with_kept_rows(mut self, revision: Option<u64>) -> Self {
        self.kept_rows = revision;
        self
    }

    /// If rows are derived from states, merges each aggregate's events into its last one. The caller must then store
    /// the changes of all `events` atomically.
    pub fn coalesce(&self, events: &mut Vec<DecodedEvent>) {
        if self.is_of_state() {
            state_rows::coalesce(events);
        }
    }

    /// Appends the record's subscribed events to `out`, starting at sequence number `from`. An erased aggregate yields
    /// only its erasure.
    pub fn decode(&self, shard: ShardId, record: &Record, from: u64, out: &mut Vec<DecodedEvent>) {
        let aggregate_type = record.stream.aggregate_type();
        let Some(handler) = self.handlers.get(aggregate_type) else {
            return;
        };
        if !erasure::is_erased(record) {
            handler.decode(shard, record, from, out);
        } else if erasure::is_tombstone(record) && record.first_sequence >= from {
            let on_erased = self.on_erased.get(aggregate_type).copied();
            let body = match self.scope {
                Some(_) => Some(Box::new(DeleteOwned) as Box<dyn Body>),
                None => handler.erasure(aggregate_type),
            };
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

    /// Whether the view neither handles erasures of this aggregate type, nor declares that it keeps the rows of erased
    /// aggregates. If so, an erased aggregate's rows stay until a purge.
    #[must_use]
    pub fn ignores_erasures_of(&self, aggregate_type: &str) -> bool {
        let handler = self.handlers.get(aggregate_type);
        !self.is_scoped()
            && !self.on_erased.contains_key(aggregate_type)
            && handler.is_some_and(|it| !it.keeps_erased() && it.erasure(aggregate_type).is_none())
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
        let mut definition = definition
            .in_store(subscriptions.store)?
            .with_handlers(handlers)
            .with_compiled_sources(subscriptions.rules);
        definition.in_time_order |= subscriptions.in_time_order;
        definition.on_erased = on_erased;
        if !subscriptions.is_scoped {
            return Ok(definition);
        }
        let state = subscriptions.state.as_ref();
        let unfit = state.and_then(|state| unfit_state(definition.tables.first()?, state));
        let problem = if definition.handlers.len() != 1 {
            "a per-aggregate view must subscribe to exactly one aggregate type".to_owned()
        } else if !definition.on_erased.is_empty() {
            "the rows of a per-aggregate view are deleted with their aggregate, so remove `on_erased` or `keeps_erased`".to_owned()
        } else if subscriptions.in_time_order {
            "a per-aggregate view does not depend on the order of different aggregates' events, so remove \
             `in_time_order`".to_owned()
        } else if let Some(reason) = unfit {
            reason
        } else {
            return definition.scoped(Scope {
                is_on_demand: subscriptions.is_on_demand,
                state: subscriptions.state.map(|state| state.identity),
            });
        };
        Err(ProjectionError::Table {
            projection,
            table: definition.tables[0].name.to_string(),
            reason: problem,
        })
    }

    pub fn in_store(mut self, store: Option<&'static str>) -> Result<Self, ProjectionError> {
        self.store = store.unwrap_or(DEFAULT_STORE);
        if is_store_name(self.store) {
            return Ok(self);
        }
        Err(ProjectionError::Table {
            projection: self.name,
            table: self.tables[0].name.to_string(),
            reason: format!(
                "the name of the store {:?} must be {STORE_NAME_RULE}",
                self.store
            ),
        })
    }

    /// Makes each row belong to one aggregate.
    pub fn scoped(mut self, scope: Scope) -> Result<Self, ProjectionError> {
        scope.declare(self.name, &mut self.tables)?;
        self.scope = Some(scope);
        Ok(self)
    }

    /// A definition without handlers.
    pub fn new(
        projection: &'static str,
        version: u32,
        description: &'static str,
        mut tables: Vec<Table>,
    ) -> Result<Self, ProjectionError> {
        if !is_name(projection) || is_reserved(projection) {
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
            compiled_sources: CompiledSources::default(),
            in_time_order: false,
            is_of_module: false,
            has_zones: false,
            scope: None,
            store: DEFAULT_STORE,
            code: None,
            kept_rows: None,
        })
    }

    pub fn with_compiled_sources(mut self, rules: Vec<Arc<dyn Rules>>) -> Self {
        self.compiled_sources.0 = rules.into_iter().map(|it| (it.name(), it)).collect();
        self
    }

    pub fn of_module(mut self, has_zones: bool) -> Self {
        self.has_zones = has_zones;
        self.is_of_module = true;
        self
    }

    pub fn with_handlers(self, handlers: BTreeMap<&'static str, Arc<dyn Handler>>) -> Self {
        Self {
            in_time_order: handlers.len() > 1,
            handlers,
            ..self
        }
    }
}

/// Why the table cannot show this state.
fn unfit_state(table: &Table, state: &StateSource) -> Option<String> {
    if let Err(skipped) = state.storable {
        return Some(format!(
            "the view must store the state, but {skipped}; keep the field, and hide it from clients with `present`"
        ));
    }
    let (schema, initial) = state.fields.as_ref()?;
    match missing_field(table, schema) {
        Some(column) => Some(format!("the state has no field `{column}`")),
        None => state_rows::columns::unfit(table, schema, initial),
    }
}

/// Indexes handlers by aggregate type, rejecting duplicates.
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
            false => Some("two tables have this name".to_owned()),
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

/// Whether the name could collide with a store's own tables: `phalanx_builds`, `b7_accounts`.
fn is_reserved(name: &str) -> bool {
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

    /// Adds a module's projection, whose name must be unused.
    pub fn insert(&mut self, definition: ProjectionDefinition) {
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

    /// The projections that `keep` accepts.
    #[must_use]
    pub fn filtered(&self, keep: impl Fn(&ProjectionDefinition) -> bool) -> Self {
        let mut kept = self.clone();
        kept.projections.retain(|_, it| keep(it));
        kept
    }

    /// Whether no projection is registered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.projections.is_empty()
    }

    /// Checks that the links of one view can be followed.
    ///
    /// # Errors
    /// The first link that cannot be followed.
    pub fn check_links(&self, definition: &ProjectionDefinition) -> Result<(), ProjectionError> {
        let Some(table) = definition.tables.first() else {
            return Ok(());
        };
        let type_of = |table: &Table, name: &str| table.find(name).map(|c| c.column_type);
        for Link { name, column, view } in table.links() {
            let is_on_demand = self.get(view).is_some_and(|linked| linked.is_on_demand());
            let is_apart = self
                .get(view)
                .is_some_and(|linked| linked.store != definition.store);
            let problem = match self.get(view).and_then(|linked| linked.tables.first()) {
                _ if is_on_demand => "which stores no rows".to_owned(),
                _ if is_apart => "which is in another store".to_owned(),
                None => "which is not registered".to_owned(),
                Some(linked) if type_of(linked, &linked.key) != type_of(table, column) => {
                    format!("whose key has a different type than `{column}`")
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
