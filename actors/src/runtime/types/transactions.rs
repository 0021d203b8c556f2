//! The registry of transactions. It turns a request into its participants and a function that decides the transaction.
//! It handles both the application's named transactions and clients' plain lists of commands.

mod list;
mod reordered;

use std::sync::{Arc, OnceLock};

use serde_json::{Value, json};

pub use self::list::{ListItem, list_items};
pub(crate) use self::reordered::is_reordered;
use super::description::text;
use super::dyn_type::malformed;
use super::validation::{CommandSchemas, Sender};
use super::{DynType, PROBLEM_FIELDS, SchemaError, TypeRegistry, VariantDescription, variants};
use crate::api::layout::Layout;
use crate::api::names::StreamName;
use crate::api::request::{Answer, Failure};
use crate::api::transaction::members::{
    Aborted, Ended, InvalidTransaction, Members, Schemas, internal, rejected,
};
use crate::api::transaction::{Abort, Participants, Transaction, Tx, check_partition};
use crate::format::shape::unread::{self, Unread};
use crate::format::variant::{self, Mismatch, brief};
use crate::modules::{Converter, ModuleTransaction, Revisions, TransactionCode};
use crate::replay::fold::guarded;

const MAX_NAME_BYTES: usize = 64;

/// A transaction's description, derived from its code.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TransactionDescription {
    /// The name in URLs and permissions.
    pub name: &'static str,
    /// The doc comment of the transaction's type.
    pub description: String,
    /// JSON Schema of its body: always an object.
    pub schema: Value,
    /// The rejections that the transaction itself may return.
    pub rejections: Vec<VariantDescription>,
}

/// Why a transaction was not registered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionSetupError {
    /// Not a usable name.
    #[error(
        "`{0}` is not a valid transaction name: use 1 to 64 characters from A-Z, a-z, \
         0-9 and _, starting with a letter"
    )]
    Name(&'static str),
    /// Two transactions have the same name.
    #[error("there are two transactions called `{0}`")]
    Taken(&'static str),
    /// The transaction is not a struct with named fields, so its body would not be a JSON object.
    #[error("the transaction `{0}` must be a struct with named fields")]
    NotAStruct(&'static str),
    /// The rejection type is not an enum, so its rejections would have no codes.
    #[error("the rejections of the transaction `{0}` must be an externally tagged enum")]
    NotAnEnum(&'static str),
    /// A rejection's field has a reserved name.
    #[error(
        "`{name}`: the rejection {rejection} has a field `{field}`, which is reserved in problem \
         responses"
    )]
    TakenField {
        /// The transaction's name.
        name: &'static str,
        /// The rejection.
        rejection: String,
        /// The field.
        field: &'static str,
    },
}

/// Decides a parsed transaction. A rejection by the transaction itself, rather than by one of its commands, is
/// returned as an `Answer` inside the `Abort`.
pub(crate) enum Decide {
    Rust(Box<RustDecide>),
    Module(Box<ModuleTransaction>),
}

type RustDecide = dyn FnOnce(&mut Tx<'_>) -> Result<(), Abort<Box<Answer>>> + Send;

impl Decide {
    fn run(self, tx: &mut Tx<'_>) -> Result<(), Abort<Box<Answer>>> {
        match self {
            Self::Rust(decide) => decide(tx),
            Self::Module(transaction) => transaction.decide(tx),
        }
    }
}

/// Parses a transaction's body, adds its aggregates to `Participants`, and returns the function that decides it.
type Parse = fn(&[u8], &mut Participants) -> Result<Decide, Mismatch>;

/// See [`unread::in_body`].
type UnreadField = fn(&[u8], Unread) -> Option<String>;

#[derive(Debug, Clone)]
pub(super) enum Named {
    Rust(Arc<Registered>),
    Module(Arc<TransactionCode>),
}

impl Named {
    fn description(&self) -> &TransactionDescription {
        match self {
            Self::Rust(known) => &known.description,
            Self::Module(code) => &code.description,
        }
    }

    /// Returns a field of `body` that the transaction would ignore. Returns `None` for modules, whose engine and
    /// deployments check that.
    pub(super) fn unread_field(&self, body: &[u8], which: Unread) -> Option<String> {
        match self {
            Self::Rust(known) => (known.unread_field)(body, which),
            Self::Module(_) => None,
        }
    }

    /// Compiles the schema of the body. A module has compiled its own.
    pub(super) fn validate(&self) -> Result<(), SchemaError> {
        if let Self::Rust(known) = self {
            let compiled = (known.compile)()?;
            known.schema.get_or_init(|| compiled);
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct Registered {
    description: TransactionDescription,
    parse: Parse,
    unread_field: UnreadField,
    compile: fn() -> Result<CommandSchemas, SchemaError>,
    /// The compiled schema of the transaction's body. Empty until `validate_commands`.
    schema: OnceLock<CommandSchemas>,
}

impl Registered {
    fn check_schema(&self, body: &[u8], sender: Sender) -> Result<(), Failure> {
        match self.schema.get() {
            Some(schema) => schema
                .check(self.description.name, body, sender)
                .map_err(malformed),
            None => Ok(()),
        }
    }
}

/// The aggregate type of each participant, in the same order as the participants.
pub(crate) struct ParticipantTypes(pub(crate) Vec<Arc<DynType>>);

impl Schemas for ParticipantTypes {
    fn has(&self, participant: usize, name: &str) -> bool {
        self.0[participant].enforces_schema(name)
    }

    fn check(&self, participant: usize, name: &str, body: &[u8]) -> Result<(), Failure> {
        self.0[participant].check_schema(name, body, Sender::Program)
    }
}

/// A request that is ready to be decided.
pub(crate) struct Prepared {
    streams: Vec<StreamName>,
    /// `Err` is a schema violation. It is reported only after the idempotency key lookup, because the request may be a
    /// retry of one that an earlier, looser schema accepted.
    decide: Result<Decide, Box<Aborted>>,
    /// The participants' types, if each command must be validated when the transaction's code sends it. A client's
    /// command list does not need this, because it is validated beforehand.
    schemas: Option<ParticipantTypes>,
}

impl Prepared {
    /// Creates a prepared transaction that checks no schemas, so `decide` must validate the commands that it sends.
    pub(crate) fn new(streams: Vec<StreamName>, decide: Result<Decide, Failure>) -> Self {
        Self {
            streams,
            decide: decide.map_err(|violation| Aborted::whole(Answer::Failed(violation))),
            schemas: None,
        }
    }

    /// The participants: distinct, at least one, and in the order in which they were first named.
    pub(crate) fn streams(&self) -> &[StreamName] {
        &self.streams
    }

    /// The transaction, if a module defines it and its body is valid.
    pub(crate) fn in_module(&mut self) -> Option<&mut ModuleTransaction> {
        match &mut self.decide {
            Ok(Decide::Module(transaction)) => Some(transaction),
            _ => None,
        }
    }

    /// Runs the transaction, turning a panic into a failure. After any `Err`, discard `members`.
    pub(crate) fn decide(self, members: &mut dyn Members) -> Result<(), Box<Aborted>> {
        let decide = self.decide?;
        let mut tx = Tx::new(&self.streams, members);
        if let Some(schemas) = &self.schemas {
            tx.enforce(schemas);
        }
        let returned = guarded(|| Ok(decide.run(&mut tx)))
            .unwrap_or_else(|panic| Err(Abort(Some(Box::new(Answer::Failed(panicked(&panic)))))));
        tx.finish(returned).map_err(|ended| match ended {
            Ended::Own(answer) => Aborted::whole(*answer),
            Ended::Aborted(aborted) => aborted,
        })
    }
}

impl TypeRegistry {
    /// Adds a transaction.
    ///
    /// # Errors
    /// When its name is invalid or taken, or clients could not use its body or its rejections.
    pub fn register_transaction<T: Transaction>(&mut self) -> Result<(), TransactionSetupError> {
        let schema = schemars::schema_for!(T).to_value();
        // Detect a rejection enum without variants. Its schema is `{"not": {}}`, which no value fits.
        let is_empty = schemars::schema_for!(T::Rejection).get("not") == Some(&json!({}));
        let rejections = variants::<T::Rejection>().or(is_empty.then(Vec::new));
        let registered = Registered {
            description: describe(T::NAME, schema, rejections)?,
            parse: parse::<T>,
            unread_field: |body, which| unread::in_body::<T>(None, body, which),
            compile: CommandSchemas::of_transaction::<T>,
            schema: OnceLock::new(),
        };
        if self.transactions.contains_key(T::NAME) {
            return Err(TransactionSetupError::Taken(T::NAME));
        }
        self.transactions
            .insert(T::NAME, Named::Rust(Arc::new(registered)));
        Ok(())
    }

    pub(crate) fn add_deployed_transactions(&mut self, deployed: &[Arc<TransactionCode>]) {
        for code in deployed {
            self.transactions
                .insert(code.description.name, Named::Module(Arc::clone(code)));
        }
    }

    /// The description of a transaction.
    #[must_use]
    pub fn transaction(&self, name: &str) -> Option<&TransactionDescription> {
        self.transactions.get(name).map(Named::description)
    }

    pub(super) fn module_transaction(&self, name: &str) -> Option<&TransactionCode> {
        match self.transactions.get(name)? {
            Named::Module(code) => Some(code),
            Named::Rust(_) => None,
        }
    }

    /// All named transactions, ordered by name.
    pub fn transactions(&self) -> impl Iterator<Item = &TransactionDescription> {
        self.transactions.values().map(Named::description)
    }

    /// Returns the aggregates that take part in a transaction, in a cluster with this layout. They are distinct, at
    /// least one, and in the order in which they are first named. Without a `name`, the body is a list of commands
    /// and conditions.
    ///
    /// # Errors
    /// When the transaction or a type is unknown, the body does not parse, or the aggregates share no partition.
    pub fn participants(
        &self,
        name: Option<&str>,
        body: &[u8],
        layout: &Layout,
    ) -> Result<Vec<StreamName>, InvalidTransaction> {
        match name.map(|name| self.registered(name)).transpose()? {
            Some(Named::Rust(known)) => Ok(self.parse_transaction(known, body, layout)?.0),
            Some(Named::Module(code)) => Ok(code.prepare(self, body, layout)?.streams),
            None => self.list_participants(body, layout),
        }
    }

    /// Returns the aggregate that will store a transaction's idempotency key. That is `owner`, the aggregate whose
    /// timer runs the transaction, if there is one, and otherwise the first participant.
    ///
    /// # Errors
    /// As [`Self::participants`], and when the body violates the schema.
    #[doc(hidden)]
    pub fn transaction_home(
        &self,
        name: &str,
        body: &str,
        owner: Option<&StreamName>,
        layout: &Layout,
    ) -> Result<StreamName, InvalidTransaction> {
        let prepared =
            self.prepare_transaction(Some(name), body.as_bytes(), layout, Sender::Program)?;
        if let Err(aborted) = &prepared.decide
            && let Answer::Failed(violation) = &aborted.answer
        {
            return Err(violation.clone().into());
        }
        let mut streams = Vec::from_iter(owner.cloned());
        streams.extend(prepared.streams);
        check_partition(&streams, layout)?;
        Ok(streams.swap_remove(0))
    }

    /// Checks that the transaction `name` exists and that `body`, which was stored earlier, is valid for it.
    ///
    /// # Errors
    /// The failure that would result from sending the transaction.
    #[doc(hidden)]
    pub fn check_transaction(&self, name: &str, body: &str) -> Result<(), Failure> {
        let home = self.transaction_home(name, body, None, &Layout::new(1));
        home.map(drop).map_err(InvalidTransaction::into_failure)
    }

    /// Runs the same checks as [`Self::participants`], and parses everything needed to decide the transaction.
    pub(crate) fn prepare_transaction(
        &self,
        name: Option<&str>,
        body: &[u8],
        layout: &Layout,
        sender: Sender,
    ) -> Result<Prepared, InvalidTransaction> {
        let Some(name) = name else {
            return self.prepare_list(body, layout);
        };
        let known = match self.registered(name)? {
            Named::Rust(known) => known,
            Named::Module(code) => return code.prepare(self, body, layout),
        };
        let (streams, decide) = self.parse_transaction(known, body, layout)?;
        let decide = match known.check_schema(body, sender) {
            Ok(()) => Ok(decide),
            Err(failure) => Err(Aborted::whole(Answer::Failed(failure))),
        };
        let schemas = known.schema.get().and_then(|_| self.types_of(&streams));
        Ok(Prepared {
            streams,
            decide,
            schemas,
        })
    }

    /// Like [`Self::prepare_transaction`], but a module's transaction waits for an engine without blocking the thread.
    /// With `trims`, its body loses undeclared fields, which otherwise make it invalid.
    pub(crate) async fn prepare_named(
        &self,
        name: &str,
        body: &[u8],
        layout: &Layout,
        revisions: &Revisions,
        trims: bool,
    ) -> Result<Prepared, InvalidTransaction> {
        match self.registered(name)? {
            Named::Module(code) => {
                code.prepare_in_batch(self, body, layout, revisions, trims)
                    .await
            }
            Named::Rust(_) => self.prepare_transaction(Some(name), body, layout, Sender::Client),
        }
    }

    /// The schema of a module's transaction, if it may convert values.
    #[doc(hidden)]
    #[must_use]
    pub fn transaction_converter(&self, name: &str) -> Option<Converter<'_>> {
        match self.transactions.get(name)? {
            Named::Module(code) => code.converter(),
            Named::Rust(_) => None,
        }
    }

    fn types_of(&self, streams: &[StreamName]) -> Option<ParticipantTypes> {
        let types = streams
            .iter()
            .map(|it| self.dyn_type(it.aggregate_type()).cloned());
        types.collect::<Option<Vec<_>>>().map(ParticipantTypes)
    }

    fn registered(&self, name: &str) -> Result<&Named, InvalidTransaction> {
        self.transactions.get(name).ok_or_else(|| {
            let name = brief(name.to_owned());
            let detail = format!("there is no transaction `{name}`; GET /v1/types lists them");
            InvalidTransaction::Unknown(detail)
        })
    }

    fn parse_transaction(
        &self,
        known: &Registered,
        body: &[u8],
        layout: &Layout,
    ) -> Result<(Vec<StreamName>, Decide), InvalidTransaction> {
        let mut all = Participants::new();
        let decide = guarded(|| Ok((known.parse)(body, &mut all)))
            .map_err(|panic| panicked(&panic))?
            .map_err(malformed)?;
        let streams = all.finish(layout)?;
        let mut types = streams.iter().map(StreamName::aggregate_type);
        if let Some(unknown) = types.find(|name| !self.types.contains_key(*name)) {
            let name = known.description.name;
            let reason = format!("`{name}` names the type `{unknown}`, which is not registered");
            return Err(internal(reason).into());
        }
        Ok((streams, decide))
    }
}

fn parse<T: Transaction>(body: &[u8], all: &mut Participants) -> Result<Decide, Mismatch> {
    let transaction: T = variant::exact::parse_object(body)?;
    transaction.participants(all);
    Ok(Decide::Rust(Box::new(move |tx: &mut Tx<'_>| {
        let decided = transaction.decide(tx);
        decided.map_err(|Abort(own)| Abort(own.map(|own| own_answer(rejected(&own)))))
    })))
}

fn own_answer(rejection: Result<Answer, serde_json::Error>) -> Box<Answer> {
    Box::new(rejection.unwrap_or_else(|error| {
        let reason = format!("the transaction's rejection cannot be written as JSON: {error}");
        Answer::Failed(internal(reason))
    }))
}

fn panicked(reason: &str) -> Failure {
    tracing::error!(reason, "a transaction failed");
    internal(format!("the transaction failed: {reason}"))
}

fn describe(
    name: &'static str,
    mut schema: Value,
    rejections: Option<Vec<VariantDescription>>,
) -> Result<TransactionDescription, TransactionSetupError> {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    let starts_well = name.starts_with(|c: char| c.is_ascii_alphabetic());
    if !starts_well || name.len() > MAX_NAME_BYTES || !name.bytes().all(allowed) {
        return Err(TransactionSetupError::Name(name));
    }
    if schema["type"] != "object" {
        return Err(TransactionSetupError::NotAStruct(name));
    }
    let rejections = rejections.ok_or(TransactionSetupError::NotAnEnum(name))?;
    for rejection in &rejections {
        let fields = &rejection.schema["properties"];
        // `index` is reserved too: in a problem response, it marks a rejection as coming from one of the
        // transaction's commands, rather than from the transaction itself.
        let mut reserved = PROBLEM_FIELDS.into_iter().chain(["index"]);
        if let Some(field) = reserved.find(|field| fields.get(*field).is_some()) {
            return Err(TransactionSetupError::TakenField {
                name,
                rejection: rejection.name.clone(),
                field,
            });
        }
    }
    let description = text(schema.get("description"));
    if let Some(members) = schema.as_object_mut() {
        members.retain(|key, _| !matches!(key.as_str(), "$schema" | "title" | "description"));
    }
    Ok(TransactionDescription {
        name,
        description,
        schema,
        rejections,
    })
}

#[cfg(test)]
mod tests;
