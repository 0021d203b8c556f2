//! Answers whether a module may use a part. A module's code can forge every reply of its engine, so each name in a
//! reply, and all data on its way to an engine, passes one of these functions.
//!
//! Invariant: a module uses only what it owns, and what it imports and its owner exports. The exception is a version
//! that an earlier release has stored.

use std::collections::BTreeMap;

use serde_json::Value;
use serde_json::value::RawValue;

use super::{Contracts, Form, Item, Kind, Part, schemas};
use crate::api::request::{Failure, FailureKind};
use crate::format::effects::{Delivery, JsonCommand};
use crate::format::variant::{Mismatch, brief};
use crate::modules::manifest::Manifest;
use crate::modules::module::Code;
use crate::modules::rules::read_object;
use crate::runtime::types::{CommandSchemas, SchemaError, TypeRegistry, unknown_type};

/// A module uses something that it neither owns nor imports.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotImported {
    /// Somebody else owns it.
    #[error("{part} is not imported; add `{path}` to `imports`")]
    Foreign {
        /// What is used.
        part: String,
        /// Its place in its owner's contract.
        path: String,
    },
    /// Its owner does not export it.
    #[error(
        "{part} is not imported, and `{owner}` must export it first; then add `{path}` to `imports`"
    )]
    Private {
        /// What is used.
        part: String,
        /// Who owns it.
        owner: String,
        /// The place that it would have in its owner's contract.
        path: String,
    },
    /// Nobody owns it.
    #[error(
        "there is no {noun} `{name}` in the module or its imports; if another module exports it, add `{path}` to `imports`"
    )]
    Unknown {
        /// What kind of subject is missing.
        noun: &'static str,
        /// The subject's name.
        name: String,
        /// The place that it would have in a contract.
        path: String,
    },
}

/// Why a module may not send a body.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unsendable {
    #[error(transparent)]
    NotImported(#[from] NotImported),
    #[error("the body for {part} does not fit its import{place}: {detail}")]
    Body {
        part: String,
        place: String,
        detail: String,
    },
}

/// The declared name that covers a claim's namespace, as `handle` covers `handle:acme`.
pub(in crate::modules) fn claim_name(namespace: &str) -> &str {
    let is_separator = |it: char| !it.is_ascii_alphanumeric() && it != '_' && it != '-';
    namespace.split(is_separator).next().unwrap_or_default()
}

impl Manifest {
    /// Whether this version is from before modules had imports. It reaches everything, and exports all that it has.
    #[must_use]
    pub fn is_unbounded(&self) -> bool {
        self.runtime < 2
    }

    /// The subjects that the module owns.
    pub fn subjects(&self) -> impl Iterator<Item = Part<'_>> {
        let aggregates = (self.aggregates.iter()).map(|it| Part::new(Kind::Aggregate, &it.name));
        let transactions =
            (self.transactions.iter()).map(|it| Part::new(Kind::Transaction, &it.body.name));
        let calls = (self.calls.iter()).map(|it| Part::new(Kind::Call, &it.input.name));
        let views = (self.views.iter()).map(|it| Part::new(Kind::View, &it.reader.name));
        let claims = self.claims.iter().map(|it| Part::new(Kind::Claim, it));
        (aggregates.chain(transactions).chain(calls))
            .chain(views)
            .chain(claims)
    }

    /// Whether the module owns a part's subject.
    #[must_use]
    pub fn owns(&self, part: Part<'_>) -> bool {
        self.subjects().any(|it| it.shares_subject(part))
    }

    /// Whether the module can use a part only through an import.
    #[must_use]
    pub fn needs_import(&self, part: Part<'_>) -> bool {
        !self.is_unbounded() && !self.owns(part)
    }

    /// The imports that the module needs. One of a subject that it owns has no effect.
    pub fn needed_imports(&self) -> impl Iterator<Item = &Item> {
        (self.imports.iter()).filter(|it| self.needs_import(it.part()))
    }

    /// The import that names a part.
    #[must_use]
    pub fn import(&self, part: Part<'_>) -> Option<&Item> {
        self.imports.iter().find(|it| part.is_in(it))
    }

    /// Checks that the module may ask for a part. Its owner may be absent, or may not export an event yet.
    ///
    /// # Errors
    /// Names the import that is missing.
    pub fn check_use(&self, contracts: &Contracts, part: Part<'_>) -> Result<(), NotImported> {
        if !self.needs_import(part) || self.import(part).is_some() {
            return Ok(());
        }
        let mut imports = self.imports.iter();
        let related = imports.find(|it| part.shares_subject(it.part()));
        let owner = (contracts.owner(part)).or(related.map(|it| it.module.as_str()));
        let is_private = contracts.owner(part).is_some() && contracts.export(part).is_none();
        Err(match owner {
            Some(owner) if is_private => NotImported::Private {
                part: brief(part.to_string()),
                owner: owner.to_owned(),
                path: brief(part.path_in(owner)),
            },
            Some(owner) => NotImported::Foreign {
                part: brief(part.to_string()),
                path: brief(part.path_in(owner)),
            },
            None => NotImported::Unknown {
                noun: part.noun(),
                name: brief(part.subject.to_owned()),
                path: brief(part.path_in("OWNER")),
            },
        })
    }

    /// Whether the module gets a part's data now.
    pub(in crate::modules) fn is_given(&self, contracts: &Contracts, part: Part<'_>) -> bool {
        let is_exported = |it: &Item| part.is_in(it) && contracts.export(it.part()).is_some();
        !self.needs_import(part) || self.imports.iter().any(is_exported)
    }

    /// The fields of a state that the module gets, unless it gets all of them or none.
    pub(in crate::modules) fn state_fields(&self, aggregate_type: &str) -> Option<&[String]> {
        let part = Part::new(Kind::State, aggregate_type);
        let import = self.import(part).filter(|_| self.needs_import(part))?;
        import.fields.as_deref()
    }

    /// The parts that the module's views and publications use.
    pub(in crate::modules) fn uses(&self) -> Vec<Part<'_>> {
        let mut parts = Vec::new();
        for (_, reader) in self.readers() {
            for source in &reader.sources {
                let (kind, events) = (source.name.as_str(), source.events.iter());
                parts.extend(events.map(|it| Part::member(Kind::Event, kind, it)));
                parts.extend((source.handles_erasure).then_some(Part::new(Kind::Aggregate, kind)));
            }
        }
        let views = self.views.iter().filter(|it| it.is_of_state);
        let shown = views.flat_map(|it| &it.reader.sources);
        let publications = self.publications.iter().filter(|it| it.with_state);
        let published = publications.flat_map(|it| &it.reader.sources);
        let states = shown.chain(published.filter(|it| !it.events.is_empty()));
        parts.extend(states.map(|it| Part::new(Kind::State, &it.name)));
        let links = self.views.iter().flat_map(|it| &it.links);
        parts.extend(links.map(|it| Part::new(Kind::View, &it.view)));
        parts
    }
}

/// A state as a module gets it: whole, only some fields, or `null`. A revision has no import of a state that gives more
/// than its export.
pub(in crate::modules) fn visible_state(
    manifest: &Manifest,
    aggregate_type: &str,
    state: Box<RawValue>,
) -> Box<RawValue> {
    let part = Part::new(Kind::State, aggregate_type);
    if !manifest.needs_import(part) {
        return state;
    }
    let fields = match manifest.import(part).map(|it| &it.fields) {
        None => return RawValue::NULL.to_owned(),
        Some(None) => return state,
        Some(Some(fields)) => fields,
    };
    let mut all: BTreeMap<String, &RawValue> =
        serde_json::from_str(state.get()).unwrap_or_default();
    all.retain(|name, _| fields.contains(name));
    serde_json::value::to_raw_value(&all).unwrap_or_else(|_| RawValue::NULL.to_owned())
}

/// Compiles the forms of the body that each import sends, named by their index.
pub(in crate::modules) fn compile_bodies(
    imports: &[Item],
) -> Result<Vec<CommandSchemas>, SchemaError> {
    let compile = |item: &Item, rewrite: fn(&Value) -> Value| {
        let forms = item.forms.iter().filter(|_| item.is_sent()).enumerate();
        let named = |(at, form): (usize, &Form)| (at.to_string(), rewrite(&form.schema));
        CommandSchemas::of_documents("imports", forms.map(named))
    };
    // A pattern that only JavaScript can run is left to the owner, like a refinement.
    let compiled = imports
        .iter()
        .map(|it| compile(it, Value::clone).or_else(|_| compile(it, schemas::without_patterns)));
    compiled.collect()
}

impl Code {
    /// Whether a command, transaction or call for the type `target` is checked against an import, and not by its
    /// receiver, which is another module and may be absent.
    pub(crate) fn sends_by_contract(
        &self,
        contracts: &Contracts,
        target: &str,
        command: &JsonCommand,
    ) -> bool {
        Part::sent(target, command)
            .is_some_and(|part| self.manifest.needs_import(part) && !contracts.is_compiled(part))
    }

    /// Checks that this code may send a command, transaction or call to the type `target`.
    pub(crate) fn check_sent(
        &self,
        contracts: &Contracts,
        target: &str,
        command: &JsonCommand,
    ) -> Result<(), Unsendable> {
        let manifest = &self.manifest;
        let Some(part) = Part::sent(target, command).filter(|it| manifest.needs_import(*it)) else {
            return Ok(());
        };
        manifest.check_use(contracts, part)?;
        let mut imports = manifest.imports.iter().zip(&self.imported_bodies);
        let Some((import, bodies)) = imports.find(|(it, _)| part.is_in(it)) else {
            return Ok(());
        };
        if contracts.is_compiled(part) {
            return Ok(());
        }
        let checked = read_object(command.body.as_bytes()).and_then(|body| {
            (0..import.forms.len()).try_for_each(|at| bodies.check_value(&at.to_string(), &body))
        });
        checked.map_err(|Mismatch { pointer, detail }| Unsendable::Body {
            part: part.to_string(),
            place: match pointer.is_empty() {
                true => pointer,
                false => format!(" at {pointer}"),
            },
            detail,
        })
    }
}

impl TypeRegistry {
    /// Checks that an effect of an aggregate of the type `source` goes to something that is exported now. It was
    /// imported when the effect was stored, but its owner may have been absent.
    ///
    /// # Errors
    /// A failure with which the effect waits for a deployment.
    pub fn check_delivery(&self, source: &str, delivery: &Delivery) -> Result<(), Failure> {
        let sender = self.dyn_type(source).and_then(|it| it.rules.module_code());
        let sent = Part::sent(delivery.target.aggregate_type(), &delivery.command);
        let (Some(sender), Some(part)) = (sender, sent) else {
            return Ok(());
        };
        if !sender.manifest.needs_import(part) || self.contracts().export(part).is_some() {
            return Ok(());
        }
        let detail = match (self.contracts().owner(part), part.kind) {
            (None, Kind::Command | Kind::Erase) => return Err(unknown_type(part.subject)),
            (None, _) => format!("there is no {} `{}`", part.noun(), part.subject),
            (Some(owner), _) => format!("`{owner}` does not export {part}"),
        };
        Err(Failure::new(FailureKind::UnknownCommand, detail))
    }
}
