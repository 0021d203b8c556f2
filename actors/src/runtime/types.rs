//! The registry of aggregate types: their names, the commands they accept, and their typed code
//! behind a type-erased interface.

mod calls;
#[doc(hidden)]
pub mod complaint;
mod contents;
pub(crate) mod decider;
mod description;
mod dyn_type;
mod guard;
mod metadata;
mod transactions;
mod validation;
mod value_taken;

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

pub use self::calls::{CallHandler, CallSetupError};
use self::description::describe;
pub(crate) use self::description::{PROBLEM_FIELDS, variants};
pub(crate) use self::dyn_type::{AnswerReceiver, DynType, malformed};
pub(crate) use self::transactions::{Decide, ParticipantTypes, Prepared, is_reordered};
pub use self::transactions::{ListItem, TransactionDescription, TransactionSetupError, list_items};
pub use self::validation::SchemaError;
pub(crate) use self::validation::{CommandSchemas, Sender};
pub(crate) use self::value_taken::with_value_taken;
use super::inboxes::InboxRegistry;
use super::shapes::Shapes;
use crate::api::aggregate::{Aggregate, Context, Justification};
use crate::api::effects::{Effects, Reactor};
use crate::api::evolution::UpcasterError;
use crate::api::names::{ShardId, StreamName};
use crate::api::projection::ProjectionError;
use crate::api::request::{Failure, FailureKind};
pub use crate::api::transaction::members::InvalidTransaction;
use crate::format::effects::transactions::name_in;
use crate::format::record::Record;
use crate::format::shape::unread::Unread;
use crate::hidden;
use crate::modules::contracts::Contracts;
use crate::modules::{Converter, Scripted};
use crate::replay::fold::guarded;
use crate::replay::history::{EventForm, RecordedEvent};
use crate::replay::import::StreamImport;
use crate::replay::ports::{Journal, JournalError};
use crate::replay::refresh::{SnapshotRefresh, Target};
use crate::replay::rules::{Native, RuleError};
use crate::replay::verify::StreamCheck;
use crate::views::ProjectionRegistry;

/// A type's description, derived from its code.
#[derive(Debug, Clone)]
pub struct TypeDescription {
    /// The name in URLs.
    pub name: &'static str,
    /// A one-sentence description.
    pub description: &'static str,
    /// The commands that the type accepts.
    pub commands: Vec<VariantDescription>,
    /// The events that the type records.
    pub events: Vec<VariantDescription>,
    /// Its possible rejections.
    pub rejections: Vec<VariantDescription>,
    /// The names of its unique functions.
    pub unique: Vec<&'static str>,
    /// JSON Schema of its state.
    pub state: Value,
    /// The reasons that a client may give for reading an aggregate's current state instead of a view.
    pub justifications: Vec<Justification>,
    /// The names of the views that clients can query for this type.
    pub views: Vec<&'static str>,
}

/// One command, event or rejection.
#[derive(Debug, Clone, PartialEq)]
pub struct VariantDescription {
    /// Its name.
    pub name: String,
    /// The text of the variant's doc comment.
    pub description: String,
    /// JSON Schema of its fields: always an object.
    pub schema: Value,
    /// An event's schema version; 1 for commands and rejections.
    pub version: u16,
}

/// Every type that this node knows.
#[derive(Debug, Clone, Default)]
pub struct TypeRegistry {
    types: BTreeMap<&'static str, (Arc<TypeDescription>, Arc<DynType>)>,
    /// The runtime's internal types, which have no description.
    hidden: BTreeMap<&'static str, Arc<DynType>>,
    /// A `Vec<Reactor<A>>` for each type `A` with reactors.
    reactors: BTreeMap<&'static str, Arc<dyn Any + Send + Sync>>,
    calls: BTreeMap<&'static str, CallHandler>,
    transactions: BTreeMap<&'static str, transactions::Named>,
    inboxes: InboxRegistry,
    shapes: Arc<Shapes>,
    /// What the program exports to modules, as paths in its contract.
    exported: Vec<&'static str>,
    /// Empty until modules are added.
    contracts: Arc<Contracts>,
}

/// An aggregate type of a module.
#[derive(Debug)]
pub(crate) struct DeployedType {
    description: Arc<TypeDescription>,
    dyn_type: Arc<DynType>,
}

impl DeployedType {
    pub(crate) fn new(description: TypeDescription, rules: Scripted) -> Self {
        Self {
            dyn_type: Arc::new(DynType::new(Arc::new(rules), &description)),
            description: Arc::new(description),
        }
    }

    pub(crate) fn description(&self) -> &TypeDescription {
        &self.description
    }
}

impl TypeRegistry {
    /// Adds a type.
    ///
    /// # Errors
    /// When its name is taken or not `snake_case`, or its commands, events or rejections are not enums.
    pub fn register<A: Aggregate>(&mut self) -> Result<(), RegistrationError> {
        let name = A::TYPE;
        let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
        let hidden = hidden::is_hidden(name);
        if name.is_empty() || name.len() > 64 || !name.bytes().all(allowed) || hidden {
            return Err(RegistrationError::Name { name });
        }
        if self.types.contains_key(name) {
            return Err(RegistrationError::Taken { name });
        }
        let description = describe::<A>()?;
        let typed = DynType::new(Arc::new(Native::<A>::default()), &description);
        self.types
            .insert(name, (Arc::new(description), Arc::new(typed)));
        // `get_mut` always succeeds, because only `with_modules` clones the `Arc`, after all registrations.
        if let Some(shapes) = Arc::get_mut(&mut self.shapes) {
            shapes.register::<A>();
        }
        Ok(())
    }

    /// Declares that the program leaves out the type of this name on purpose.
    pub fn retire(&mut self, name: &'static str) {
        if let Some(shapes) = Arc::get_mut(&mut self.shapes) {
            shapes.retire(name);
        }
    }

    /// Lets modules import the parts of the program at or below this path of its contract.
    #[doc(hidden)]
    pub fn export(&mut self, path: &'static str) {
        self.exported.push(path);
    }

    pub(crate) fn exported_paths(&self) -> &[&'static str] {
        &self.exported
    }

    /// The owners and the exports of the revision that this registry belongs to.
    #[doc(hidden)]
    #[must_use]
    pub fn contracts(&self) -> &Arc<Contracts> {
        &self.contracts
    }

    /// Returns a copy of this registry that also has the types of the deployed modules.
    pub(crate) fn with_modules<'a>(
        &self,
        deployed: impl Iterator<Item = &'a DeployedType>,
        contracts: Contracts,
    ) -> Self {
        let mut registry = self.clone();
        registry.contracts = Arc::new(contracts);
        for DeployedType {
            description,
            dyn_type,
        } in deployed
        {
            registry.types.insert(
                description.name,
                (Arc::clone(description), Arc::clone(dyn_type)),
            );
        }
        registry
    }

    /// Adds an internal type of the runtime, which listings omit. Only such types have names that start with `_`.
    ///
    /// # Errors
    /// When its name is taken or lacks the `_`, or its commands, events or rejections are not enums.
    pub fn register_hidden<A: Aggregate>(&mut self) -> Result<(), RegistrationError> {
        let name = A::TYPE;
        if !hidden::is_hidden(name) {
            return Err(RegistrationError::Name { name });
        }
        if self.hidden.contains_key(name) {
            return Err(RegistrationError::Taken { name });
        }
        let typed = DynType::new(Arc::new(Native::<A>::default()), &describe::<A>()?);
        self.hidden.insert(name, Arc::new(typed));
        Ok(())
    }

    /// Attaches a reactor, an additional effects hook, to the events of `A`. It runs after the aggregate's own
    /// effects hook, and after the reactors that were added before it.
    pub fn add_reactor<A: Aggregate>(
        &mut self,
        name: &'static str,
        hook: impl Fn(&A::State, &A::Event, &mut Effects<'_, A>) + Send + Sync + 'static,
    ) {
        let mut all = self.reactors::<A>().map_or(Vec::new(), |all| all.to_vec());
        let hook = Arc::new(hook);
        all.push(Reactor { name, hook });
        self.reactors.insert(A::TYPE, Arc::new(all));
    }

    pub(crate) fn reactors<A: Aggregate>(&self) -> Option<Arc<Vec<Reactor<A>>>> {
        Arc::clone(self.reactors.get(A::TYPE)?).downcast().ok()
    }

    /// Checks that a command parses, and that it matches its schema. With `is_effect`,
    /// commands that are hidden from clients are accepted too, and the schema is not checked.
    ///
    /// # Errors
    /// The failure that would result from sending it.
    pub fn check_command(
        &self,
        aggregate_type: &str,
        command: &str,
        body: &[u8],
        is_effect: bool,
    ) -> Result<(), Failure> {
        let known = self.dyn_type(aggregate_type);
        let known = known.ok_or_else(|| unknown_type(aggregate_type))?;
        known.check_command(command, body, is_effect, false)
    }

    /// Like [`Self::check_command`], for an effect that is due, so time-dependent schema rules apply too.
    ///
    /// # Errors
    /// The failure that would result from sending it.
    #[doc(hidden)]
    pub fn check_due_command(&self, kind: &str, command: &str, body: &[u8]) -> Result<(), Failure> {
        let known = self.dyn_type(kind).ok_or_else(|| unknown_type(kind))?;
        known.check_command(command, body, true, true)
    }

    /// The schema of a module's command, if it may convert values.
    #[doc(hidden)]
    #[must_use]
    pub fn command_converter<'a>(&'a self, kind: &str, command: &'a str) -> Option<Converter<'a>> {
        self.dyn_type(kind)?.rules.converter(command)
    }

    /// Refuses an effect's command or transaction if a field was renamed after the effect was stored. `source` is
    /// the sender's aggregate type, and `kind` is the target's. Checks only senders written in Rust, because
    /// the stored bodies of clients and modules may have unknown fields.
    ///
    /// # Errors
    /// As for a body that does not parse.
    #[doc(hidden)]
    pub fn check_renamed(
        &self,
        source: &str,
        kind: &str,
        command: &str,
        body: &[u8],
    ) -> Result<(), Failure> {
        let is_typed = self
            .types
            .get(source)
            .is_some_and(|(_, it)| !it.rules.is_module());
        let renamed = || self.unread_field(kind, command, body, Unread::Renamed);
        let Some(field) = is_typed.then(renamed).flatten() else {
            return Ok(());
        };
        let detail = format!(
            "the stored command has a field `{field}` that this binary would ignore; restore the field, or add \
             #[serde(alias = \"{field}\")] if it was renamed"
        );
        Err(Failure::new(FailureKind::MalformedBody, detail))
    }

    /// Returns a field of `body` that a command or transaction in Rust would ignore.
    pub(crate) fn unread_field(
        &self,
        kind: &str,
        command: &str,
        body: &[u8],
        which: Unread,
    ) -> Option<String> {
        match name_in(command) {
            Some(name) => self.transactions.get(name)?.unread_field(body, which),
            None => self
                .types
                .get(kind)?
                .1
                .rules
                .unread_field(command, body, which),
        }
    }

    /// The inboxes that send commands to these types.
    #[doc(hidden)]
    #[must_use]
    pub fn inboxes(&self) -> &InboxRegistry {
        &self.inboxes
    }

    /// The inboxes, for registration.
    #[doc(hidden)]
    pub fn inboxes_mut(&mut self) -> &mut InboxRegistry {
        &mut self.inboxes
    }

    /// The serialization layouts of all aggregate types except internal ones.
    #[doc(hidden)]
    #[must_use]
    pub fn shapes(&self) -> &Shapes {
        &self.shapes
    }

    /// The description of a type that is not hidden.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&TypeDescription> {
        self.types.get(name).map(|(description, _)| &**description)
    }

    /// The names of the hidden types, in order.
    #[doc(hidden)]
    pub fn hidden_names(&self) -> impl Iterator<Item = &'static str> {
        self.hidden.keys().copied()
    }

    /// All visible types, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = &TypeDescription> {
        self.types.values().map(|(description, _)| &**description)
    }

    /// The events of a stored record as they are shown to readers; none when its type is not
    /// registered.
    ///
    /// # Errors
    /// Says why an event cannot be read.
    pub fn events(&self, shard: ShardId, record: &Record) -> Result<Vec<RecordedEvent>, String> {
        Ok(self.read_events(shard, record)?)
    }

    /// [`Self::events`] with a typed error.
    #[doc(hidden)]
    pub fn read_events(
        &self,
        shard: ShardId,
        record: &Record,
    ) -> Result<Vec<RecordedEvent>, RuleError> {
        self.read_events_as(shard, record, EventForm::Upcast)
    }

    /// [`Self::read_events`] in either form.
    #[doc(hidden)]
    pub fn read_events_as(
        &self,
        shard: ShardId,
        record: &Record,
        form: EventForm,
    ) -> Result<Vec<RecordedEvent>, RuleError> {
        match self.dyn_type(record.stream.aggregate_type()) {
            Some(known) => known.events(shard, record, 0, form),
            None => Ok(Vec::new()),
        }
    }

    /// Whether [`Self::read_events`] calls an engine, because a module must upcast or replace one of the record's events.
    #[doc(hidden)]
    #[must_use]
    pub fn reads_in_engine(&self, record: &Record) -> bool {
        let known = self.dyn_type(record.stream.aggregate_type());
        known.is_some_and(|it| it.reads_in_engine(record))
    }

    /// Checks that every subscribed event and every linked view exists, and that every view says what an erasure does.
    ///
    /// # Errors
    /// A projection subscribes to an unregistered aggregate type or an unknown event, or ignores the erasures of a
    /// type, or a link leads to no view with a key of its column's type.
    pub fn check_views(&self, views: &ProjectionRegistry) -> Result<(), ProjectionError> {
        for definition in views.iter() {
            views.check_links(definition)?;
            for (aggregate_type, handler) in &definition.handlers {
                let unknown = |event: &str| ProjectionError::UnknownEvents {
                    projection: definition.name,
                    aggregate_type,
                    event: event.to_owned(),
                };
                let known = self.get(aggregate_type).ok_or_else(|| unknown("*"))?;
                for event in handler.only().into_iter().flatten() {
                    if !known.events.iter().any(|known| known.name == *event) {
                        return Err(unknown(event));
                    }
                }
                if definition.ignores_erasures_of(aggregate_type)
                    && self.is_erasable(aggregate_type)
                {
                    return Err(ProjectionError::IgnoresErasures {
                        projection: definition.name,
                        aggregate_type,
                    });
                }
            }
        }
        Ok(())
    }

    /// Whether the type has an `erase` function.
    #[doc(hidden)]
    #[must_use]
    pub fn is_erasable(&self, aggregate_type: &str) -> bool {
        let context = Context::new("any", 0, jiff::Timestamp::UNIX_EPOCH);
        (self.dyn_type(aggregate_type)).is_some_and(|known| known.rules.is_erasable(&context))
    }

    /// Whether a type has a `present` function; `None` if the type is not registered.
    #[doc(hidden)]
    #[must_use]
    pub fn presents(&self, aggregate_type: &str) -> Option<bool> {
        Some(self.dyn_type(aggregate_type)?.rules.presents())
    }

    /// Whether any type has a `present` function.
    #[doc(hidden)]
    #[must_use]
    pub fn presents_any(&self) -> bool {
        self.iter().any(|it| self.presents(it.name) == Some(true))
    }

    /// The JSON Schema of what a type's `present` returns, if it has one.
    #[doc(hidden)]
    #[must_use]
    pub fn presented_schema(&self, aggregate_type: &str) -> Option<Value> {
        self.dyn_type(aggregate_type)?.rules.presented_schema()
    }

    /// The part of this type's error text that is safe to log.
    #[doc(hidden)]
    #[must_use]
    pub fn loggable<'a>(&self, aggregate_type: &str, reason: &'a str) -> &'a str {
        (self.dyn_type(aggregate_type)).map_or(reason, |known| known.rules.loggable(reason))
    }

    /// Replays a whole stream to check that this binary computes the same states as the binary that wrote it. Returns
    /// `None` if the aggregate type is not registered.
    ///
    /// # Errors
    /// When the journal cannot be read.
    pub fn verify(
        &self,
        journal: &dyn Journal,
        shard: ShardId,
        stream: &StreamName,
    ) -> Option<Result<StreamCheck, JournalError>> {
        self.verify_until(journal, shard, stream, &|_| false)
    }

    /// Like [`Self::verify`], but stops once `should_stop` returns true. It is called with the number of records
    /// checked so far.
    #[doc(hidden)]
    pub fn verify_until(
        &self,
        journal: &dyn Journal,
        shard: ShardId,
        stream: &StreamName,
        should_stop: &dyn Fn(u64) -> bool,
    ) -> Option<Result<StreamCheck, JournalError>> {
        let known = self.dyn_type(stream.aggregate_type())?;
        Some(known.verify(journal, shard, stream, should_stop))
    }

    /// Starts refreshing the snapshots of a stream that has `sequence` events, with one snapshot every `interval`
    /// events. Returns `None` for an unregistered type. Also returns `None` for a hidden type, whose streams are
    /// too short to need snapshots or are never loaded.
    #[doc(hidden)]
    #[must_use]
    pub fn refresh_snapshots(
        &self,
        shard: ShardId,
        stream: &StreamName,
        sequence: u64,
        interval: u64,
    ) -> Option<Box<dyn SnapshotRefresh>> {
        let (_, known) = self.types.get(stream.aggregate_type())?;
        let target = Target {
            shard,
            stream: stream.clone(),
            sequence,
            interval,
        };
        // Creating the initial state runs domain code. If it panics, skip the refresh.
        guarded(|| Ok(known.refresh_snapshots(target))).ok()
    }

    /// Starts importing the history of one aggregate. Returns `None` if the type is hidden or not registered.
    #[must_use]
    pub fn import(&self, aggregate_type: &str) -> Option<StreamImport> {
        let (_, known) = self.types.get(aggregate_type)?;
        Some(known.import())
    }

    /// The schema version in which new events named `event` are stored; 0 if `aggregate_type` is not registered.
    #[must_use]
    pub fn event_version(&self, aggregate_type: &str, event: &str) -> u16 {
        let known = self.dyn_type(aggregate_type);
        known.map_or(0, |known| known.event_version(event))
    }

    /// The module revision of a type's code; `None` if the type is written in Rust or is not registered.
    #[doc(hidden)]
    #[must_use]
    pub fn activated_by(&self, aggregate_type: &str) -> Option<u64> {
        self.dyn_type(aggregate_type)?.rules.revision()
    }

    /// The runtime that a type's module was deployed under; `None` if the type is written in Rust or is not registered.
    #[doc(hidden)]
    #[must_use]
    pub fn runtime_of(&self, aggregate_type: &str) -> Option<u8> {
        self.dyn_type(aggregate_type)?.rules.runtime()
    }

    pub(crate) fn dyn_type(&self, name: &str) -> Option<&Arc<DynType>> {
        let public = self.types.get(name).map(|(_, dyn_type)| dyn_type);
        public.or_else(|| self.hidden.get(name))
    }
}

pub(crate) fn unknown_type(name: &str) -> Failure {
    Failure::new(
        FailureKind::UnknownAggregateType,
        format!("there is no aggregate type `{name}`; GET /v1/types lists them"),
    )
}

/// Why a type was not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegistrationError {
    /// Not a usable name.
    #[error(
        "`{name}` is not a valid type name: use 1 to 64 characters from a-z, 0-9 and \
         _, not starting with _"
    )]
    Name {
        /// The name.
        name: &'static str,
    },
    /// Two aggregate types have the same name.
    #[error("there are two aggregate types called `{name}`")]
    Taken {
        /// The name.
        name: &'static str,
    },
    /// Commands, events and rejections must be enums.
    #[error("the {what} of `{name}` must be an externally tagged enum")]
    NotAnEnum {
        /// The type's name.
        name: &'static str,
        /// `commands`, `events` or `rejections`.
        what: &'static str,
    },
    /// A rejection's field has a reserved name.
    #[error(
        "`{name}`: the rejection {rejection} has a field `{field}`, which is reserved in problem \
         responses"
    )]
    TakenField {
        /// The type's name.
        name: &'static str,
        /// The rejection.
        rejection: String,
        /// The field.
        field: &'static str,
    },
    /// The type's upcasters are invalid.
    #[error("`{name}`: {source}")]
    Upcasters {
        /// The type's name.
        name: &'static str,
        /// What is wrong with the upcasters.
        source: UpcasterError,
    },
}
