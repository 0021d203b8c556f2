//! Validates client commands against their JSON Schemas.

mod fields;

use std::collections::BTreeMap;
use std::fmt;

use serde::de::DeserializeOwned;
use serde_json::Value;

use self::fields::Fields;
use super::{TypeRegistry, variants};
use crate::api::aggregate::Aggregate;
use crate::api::constraints::validator::Validator;
use crate::api::request::Failure;
use crate::api::transaction::Transaction;
use crate::format::shape::trace;
use crate::format::variant::{self, Mismatch, brief};

/// A placeholder URL for the command schema; never fetched.
const URL: &str = "phalanx:///commands";

/// A command's schema cannot be enforced.
#[derive(Debug, Clone, thiserror::Error)]
#[error("`{aggregate_type}`: the schema of a command cannot be enforced: {reason}")]
#[non_exhaustive]
pub struct SchemaError {
    /// The aggregate type that has the command. For a transaction's schema, the transaction's name.
    pub aggregate_type: &'static str,
    /// What is wrong, and where.
    pub reason: String,
}

/// Who has made a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    /// It may have only the fields that the schema declares.
    Client,
    /// The application's own code, which may also set fields that `#[schemars(skip)]` hides.
    Program,
}

/// The compiled schemas of one type's commands.
pub(crate) struct CommandSchemas {
    validator: Validator,
    /// For a Rust type: its declared fields, and each command's schema.
    declared: Option<(Fields, BTreeMap<String, Value>)>,
}

impl fmt::Debug for CommandSchemas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.validator.fmt(f)
    }
}

impl TypeRegistry {
    /// Compiles the schemas of all types and transactions registered so far, which are enforced from then on.
    ///
    /// # Errors
    /// When a schema is invalid, or refers to another document.
    pub fn validate_commands(&self) -> Result<(), SchemaError> {
        let mut types = self.types.values();
        types.try_for_each(|(_, erased)| erased.validate_commands())?;
        self.transactions
            .values()
            .try_for_each(|known| known.validate())
    }

    /// Checks a body that code has made against the schema of a Rust command. Any other command passes.
    pub(crate) fn check_constraints(
        &self,
        aggregate_type: &str,
        command: &str,
        body: &[u8],
    ) -> Result<(), Failure> {
        let known = self.dyn_type(aggregate_type);
        known.map_or(Ok(()), |it| it.check_schema(command, body, Sender::Program))
    }

    /// Whether a command that the program has built is valid, but has a field that clients may not send. It must then be
    /// sent as an internal one.
    #[doc(hidden)]
    #[must_use]
    pub fn has_hidden_field(&self, aggregate_type: &str, command: &str, body: &[u8]) -> bool {
        self.dyn_type(aggregate_type).is_some_and(|known| {
            let is_valid = |sender| known.check_schema(command, body, sender).is_ok();
            !is_valid(Sender::Client) && is_valid(Sender::Program)
        })
    }
}

impl CommandSchemas {
    pub(crate) fn of<A: Aggregate>() -> Result<Self, SchemaError> {
        // Add each command as a definition inside the enum's schema, because a recursive command refers back to that
        // schema.
        let mut root = schemars::schema_for!(A::Command).to_value();
        let (mut names, mut commands) = (Vec::new(), BTreeMap::new());
        for mut command in variants::<A::Command>().unwrap_or_default() {
            if let Some(schema) = command.schema.as_object_mut() {
                schema.remove("$defs");
            }
            let definition = format!("command-{}", names.len());
            commands.insert(command.name.clone(), command.schema.clone());
            names.push((command.name, format!("{URL}#/$defs/{definition}")));
            root["$defs"][definition] = command.schema;
        }
        let compiled = Self::compile(A::TYPE, vec![(URL.to_owned(), root.clone())], names)?;
        Ok(compiled.declaring::<A::Command>(root, commands))
    }

    /// Compiles a transaction's schema as a single command with its name.
    pub(crate) fn of_transaction<T: Transaction>() -> Result<Self, SchemaError> {
        let root = schemars::schema_for!(T).to_value();
        let commands = BTreeMap::from([(T::NAME.to_owned(), root.clone())]);
        Ok(Self::of_documents(T::NAME, commands.clone())?.declaring::<T>(root, commands))
    }

    fn declaring<T: DeserializeOwned + 'static>(
        mut self,
        document: Value,
        mut commands: BTreeMap<String, Value>,
    ) -> Self {
        let aliases = trace::cached::<T>().shape.aliases();
        let fields = Fields::new(document, commands.values_mut(), aliases);
        self.declared = Some((fields, commands));
        self
    }

    /// Compiles a standalone schema document for each name.
    pub(crate) fn of_documents(
        owner: &'static str,
        schemas: impl IntoIterator<Item = (String, Value)>,
    ) -> Result<Self, SchemaError> {
        let placed = schemas.into_iter().map(|(name, schema)| {
            let address = format!("phalanx:///{owner}/{name}");
            ((address.clone(), schema), (name, address))
        });
        let (documents, names) = placed.unzip();
        Self::compile(owner, documents, names)
    }

    /// `documents` maps URLs to schemas; `names` maps commands to their schema URLs.
    fn compile(
        aggregate_type: &'static str,
        documents: Vec<(String, Value)>,
        names: Vec<(String, String)>,
    ) -> Result<Self, SchemaError> {
        let validator = Validator::compile(documents, names).map_err(|error| SchemaError {
            aggregate_type,
            reason: format!("{error:#}"),
        })?;
        Ok(Self {
            validator,
            declared: None,
        })
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.validator.has(name)
    }

    /// Validates the body of a Rust command, if it has a schema.
    pub(crate) fn check(&self, name: &str, body: &[u8], sender: Sender) -> Result<(), Mismatch> {
        let declared = self.declared.as_ref();
        let Some((fields, schema)) = declared.and_then(|(it, all)| Some((it, all.get(name)?)))
        else {
            return Ok(());
        };
        let mut body = variant::parse_object(body)?;
        match fields.conform(schema, &mut body) {
            Some(path) if sender == Sender::Client => Err(unknown_field(&path, fields)),
            _ => self.check_value(name, &body),
        }
    }

    pub(crate) fn check_value(&self, name: &str, body: &Value) -> Result<(), Mismatch> {
        self.validator.check(name, body)
    }
}

fn unknown_field(path: &[String], fields: &Fields) -> Mismatch {
    let step = |name: &String| format!("/{}", name.replace('~', "~0").replace('/', "~1"));
    let field = path.last().map_or("", String::as_str);
    let hint = match fields.has_untagged_enum() {
        true => "; an untagged enum has only the fields of its first variant that fits",
        false => "",
    };
    Mismatch {
        pointer: brief(path.iter().map(step).collect()),
        detail: brief(format!("unknown field `{field}`{hint}")),
    }
}

#[cfg(test)]
mod tests;
