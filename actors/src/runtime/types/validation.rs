//! Validates client commands against their JSON Schemas. No other module uses the `boon` crate.

mod fields;

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::net::IpAddr;

use boon::{Compiler, ErrorKind, Format, SchemaIndex, Schemas, SchemeUrlLoader, ValidationError};
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::fields::Fields;
use super::{TypeRegistry, variants};
use crate::api::aggregate::Aggregate;
use crate::api::transaction::Transaction;
use crate::format::shape::trace;
use crate::format::variant::{self, Mismatch, brief};

/// A placeholder URL for the command schema; never fetched.
const URL: &str = "phalanx:///commands";

/// The non-standard format of `#[schemars(ip)]`.
const IP: Format = Format {
    name: "ip",
    func: check_ip,
};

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
    schemas: Schemas,
    by_name: BTreeMap<String, SchemaIndex>,
    /// For a Rust type: its declared fields, and each command's schema.
    declared: Option<(Fields, BTreeMap<String, Value>)>,
}

impl fmt::Debug for CommandSchemas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.by_name.keys()).finish()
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

    /// Whether a command that the program has built is valid, but has a field that clients may not send. It must then be
    /// sent as an internal one.
    #[doc(hidden)]
    #[must_use]
    pub fn has_hidden_field(&self, aggregate_type: &str, command: &str, body: &[u8]) -> bool {
        self.erased(aggregate_type).is_some_and(|known| {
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
        commands: BTreeMap<String, Value>,
    ) -> Self {
        let aliases = trace::cached::<T>().shape.aliases();
        self.declared = Some((Fields { document, aliases }, commands));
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
        let error = |reason| SchemaError {
            aggregate_type,
            reason,
        };
        let mut compiler = Compiler::new();
        // Replace the default loader, which would read files for a `$ref`, with one that loads nothing.
        compiler.use_loader(Box::new(SchemeUrlLoader::new()));
        compiler.enable_format_assertions();
        compiler.register_format(IP);
        for (address, document) in documents {
            let added = compiler.add_resource(&address, document);
            added.map_err(|reason| error(format!("{reason:#}")))?;
        }
        let (mut schemas, mut by_name) = (Schemas::new(), BTreeMap::new());
        for (name, address) in names {
            let compiled = compiler.compile(&address, &mut schemas);
            let index = compiled.map_err(|reason| error(format!("{reason:#}")))?;
            by_name.insert(name, index);
        }
        Ok(Self {
            schemas,
            by_name,
            declared: None,
        })
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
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
            Some(path) if sender == Sender::Client => Err(unknown_field(&path)),
            _ => self.check_value(name, &body),
        }
    }

    pub(crate) fn check_value(&self, name: &str, body: &Value) -> Result<(), Mismatch> {
        let Some(index) = self.by_name.get(name) else {
            return Ok(());
        };
        let error = self.schemas.validate(body, *index).err();
        let Some(error) = error.and_then(without_rounding) else {
            return Ok(());
        };
        let cause = root_cause(&error);
        Err(Mismatch {
            pointer: brief(cause.instance_location.to_string()),
            detail: brief(format!("the schema is violated: {}", cause.kind)),
        })
    }
}

fn unknown_field(path: &[String]) -> Mismatch {
    let step = |name: &String| format!("/{}", name.replace('~', "~0").replace('/', "~1"));
    let field = path.last().map_or("", String::as_str);
    Mismatch {
        pointer: brief(path.iter().map(step).collect()),
        detail: brief(format!("unknown field `{field}`")),
    }
}

/// Removes `multipleOf` violations caused by floating-point rounding. The `boon` validator requires an integer
/// quotient, but 19.99 / 0.01 is not exactly 1999. Its check cannot be overridden, so its errors are filtered instead.
fn without_rounding<'s, 'v>(mut error: ValidationError<'s, 'v>) -> Option<ValidationError<'s, 'v>> {
    let count = error.causes.len();
    error.causes = error
        .causes
        .into_iter()
        .filter_map(without_rounding)
        .collect();
    let passed = count - error.causes.len();
    let is_valid = match &error.kind {
        ErrorKind::MultipleOf { got, want } => {
            let numbers = got.as_f64().zip(want.as_f64());
            numbers.is_some_and(|(value, step)| is_rounded_multiple(value, step))
        }
        ErrorKind::AnyOf | ErrorKind::Contains => passed > 0,
        ErrorKind::OneOf(None) => passed == 1,
        ErrorKind::Group
        | ErrorKind::Schema { .. }
        | ErrorKind::Reference { .. }
        | ErrorKind::AllOf => passed > 0 && passed == count,
        _ => false,
    };
    (!is_valid).then_some(error)
}

/// Whether `value` is a multiple of `step`, allowing for rounding. `value`, `step` and their quotient may each be off
/// by half an epsilon. An integer `step` gets no tolerance.
fn is_rounded_multiple(value: f64, step: f64) -> bool {
    let quotient = (value / step).abs();
    step.fract() > 0.0 && (quotient - quotient.round()).abs() <= 2.0 * f64::EPSILON * quotient
}

/// Picks the nested violation to report. If every alternative of an `anyOf` or `oneOf` failed, prefers a violated
/// constraint (such as a minimum) to a structural mismatch (such as a wrong type), and then the deepest location.
fn root_cause<'e, 's, 'v>(error: &'e ValidationError<'s, 'v>) -> &'e ValidationError<'s, 'v> {
    let mut causes = error.causes.iter().map(root_cause);
    let cause = match error.kind {
        ErrorKind::AnyOf | ErrorKind::OneOf(None) => causes.max_by_key(|cause| {
            let is_of_form = matches!(
                cause.kind,
                ErrorKind::Type { .. }
                    | ErrorKind::Const { .. }
                    | ErrorKind::Enum { .. }
                    | ErrorKind::Required { .. }
                    | ErrorKind::AdditionalProperties { .. }
            );
            (!is_of_form, cause.instance_location.tokens.len())
        }),
        ErrorKind::Group
        | ErrorKind::Schema { .. }
        | ErrorKind::Reference { .. }
        | ErrorKind::AllOf => causes.next(),
        _ => None,
    };
    cause.unwrap_or(error)
}

fn check_ip(value: &Value) -> Result<(), Box<dyn Error>> {
    if let Some(text) = value.as_str() {
        text.parse::<IpAddr>()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
