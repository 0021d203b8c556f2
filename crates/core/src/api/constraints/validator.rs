//! Validates JSON against compiled JSON Schemas. No other module uses the `boon` crate.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::net::IpAddr;

use boon::{
    CompileError, Compiler, ErrorKind, Format, SchemaIndex, Schemas, SchemeUrlLoader,
    ValidationError,
};
use serde_json::Value;

use super::{DECLARED_FORMATS, Violation};
use crate::format::variant::{Mismatch, brief};

/// The non-standard format of `#[schemars(ip)]`.
const IP: Format = Format {
    name: "ip",
    func: check_ip,
};

/// Compiled schemas, by name. Any value fits a name that has none.
pub struct Validator {
    schemas: Schemas,
    by_name: BTreeMap<String, SchemaIndex>,
}

impl fmt::Debug for Validator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.by_name.keys()).finish()
    }
}

impl Validator {
    /// `documents` maps URLs to schemas; `names` maps names to their schema URLs.
    pub fn compile(
        documents: Vec<(String, Value)>,
        names: Vec<(String, String)>,
    ) -> Result<Self, Box<CompileError>> {
        let mut compiler = Compiler::new();
        // Replace the default loader, which would read files for a `$ref`, with one that loads nothing.
        compiler.use_loader(Box::new(SchemeUrlLoader::new()));
        compiler.enable_format_assertions();
        compiler.register_format(IP);
        for (address, document) in documents {
            compiler.add_resource(&address, document)?;
        }
        let (mut schemas, mut by_name) = (Schemas::new(), BTreeMap::new());
        for (name, address) in names {
            by_name.insert(name, compiler.compile(&address, &mut schemas)?);
        }
        Ok(Self { schemas, by_name })
    }

    /// Compiles named schemas that may refer to `document`. `None` if there are none, or one cannot be enforced.
    pub fn of_parts(mut document: Value, parts: Vec<(String, Value)>) -> Option<Self> {
        const URL: &str = "phalanx:///parts";
        if parts.is_empty() {
            return None;
        }
        let mut names = Vec::new();
        for (name, schema) in parts {
            let definition = format!("part-{}", names.len());
            names.push((name, format!("{URL}#/$defs/{definition}")));
            document["$defs"][definition] = schema;
        }
        Self::compile(vec![(URL.to_owned(), document)], names).ok()
    }

    pub fn has(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    pub fn check(&self, name: &str, value: &Value) -> Result<(), Mismatch> {
        let Some(error) = self.error(name, value) else {
            return Ok(());
        };
        let cause = root_cause(&error);
        Err(Mismatch {
            pointer: brief(cause.instance_location.to_string()),
            detail: brief(format!("the schema is violated: {}", cause.kind)),
        })
    }

    /// The constraints that a value violates. Its form does not count: a schema may hide a variant or a field.
    pub(super) fn violations(&self, name: &str, value: &Value) -> Vec<Violation> {
        let (mut found, mut open) = (Vec::new(), Vec::from_iter(self.error(name, value)));
        while let Some(error) = open.pop() {
            match constraint(&error.kind) {
                Some(keyword) => found.push(Violation::Constraint {
                    keyword,
                    schema: error.schema_url.to_owned(),
                    pointer: brief(error.instance_location.to_string()),
                }),
                None => open.extend(error.causes),
            }
        }
        found
    }

    fn error<'s, 'v>(&'s self, name: &str, value: &'v Value) -> Option<ValidationError<'s, 'v>> {
        let error = self.schemas.validate(value, *self.by_name.get(name)?).err();
        error.and_then(without_rounding)
    }
}

/// The keyword of a violated constraint.
fn constraint(kind: &ErrorKind<'_, '_>) -> Option<&'static str> {
    Some(match kind {
        ErrorKind::Minimum { .. } => "minimum",
        ErrorKind::Maximum { .. } => "maximum",
        ErrorKind::ExclusiveMinimum { .. } => "exclusiveMinimum",
        ErrorKind::ExclusiveMaximum { .. } => "exclusiveMaximum",
        ErrorKind::MultipleOf { .. } => "multipleOf",
        ErrorKind::MinLength { .. } => "minLength",
        ErrorKind::MaxLength { .. } => "maxLength",
        ErrorKind::MinItems { .. } => "minItems",
        ErrorKind::MaxItems { .. } => "maxItems",
        ErrorKind::MinProperties { .. } => "minProperties",
        ErrorKind::MaxProperties { .. } => "maxProperties",
        ErrorKind::Pattern { .. } => "pattern",
        ErrorKind::Format { want, .. } if DECLARED_FORMATS.contains(want) => "format",
        _ => return None,
    })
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
