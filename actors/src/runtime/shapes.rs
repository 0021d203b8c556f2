//! Compares the registered aggregate types with the [`Catalog`] of stored event shapes. Reading their events is blocked
//! until that check has passed.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use serde_json::Value;
use tokio::sync::watch;

use super::types::variants;
use crate::api::aggregate::Aggregate;
use crate::api::evolution::schema_of;
use crate::api::evolution::translation::{Translation, TranslationSlot};
use crate::api::request::{Failure, FailureKind};
use crate::format::catalog::{Catalog, Conflict, Declared, Fields, Rollback};
use crate::format::shape::outline::{OpaqueTypes, Outline};
use crate::format::shape::{Shape, defaults, trace};

/// Why this binary must not read stored events.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ShapeError {
    /// This binary would misread stored events.
    #[error("this binary would misread stored events: {}", Listed(.0))]
    Conflicts(Vec<Conflict>),
    /// Another node in this process already reads and writes this type's events with different shapes.
    #[error(
        "another node in this process stores `{0}` with different event shapes; run the two in separate processes"
    )]
    InUse(&'static str),
}

struct Listed<'a>(&'a [Conflict]);

impl fmt::Display for Listed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let conflicts: Vec<_> = self.0.iter().map(Conflict::to_string).collect();
        f.write_str(&conflicts.join(". And: "))
    }
}

/// A catalog of stored event shapes, to which this binary's shapes were added without conflict.
#[derive(Debug)]
pub struct Admitted {
    catalog: Catalog,
    translations: Vec<(&'static str, &'static TranslationSlot, Arc<Translation>)>,
}

/// While this guard lives, the process keeps reading and writing events according to an [`Admitted`] catalog.
#[derive(Debug)]
#[must_use = "once this is dropped, another node in this process can install different event shapes"]
pub struct Installed {
    _tokens: Vec<Arc<()>>,
}

impl Admitted {
    /// The catalog with this binary's shapes added. It must be stored before this binary stores any event.
    #[must_use]
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Whether events need no translation: this binary stores them just as older releases did, which had no
    /// catalog of event shapes.
    #[must_use]
    pub fn is_native(&self) -> bool {
        (self.translations.iter()).all(|(.., translation)| translation.is_native())
    }

    /// Makes this process read and write events in the shapes that the catalog records.
    ///
    /// # Errors
    /// [`ShapeError::InUse`].
    pub fn install(&self) -> Result<Installed, ShapeError> {
        let tokens = self.translations.iter().map(|(name, slot, translation)| {
            slot.install(translation).ok_or(ShapeError::InUse(name))
        });
        Ok(Installed {
            _tokens: tokens.collect::<Result<_, _>>()?,
        })
    }
}

#[derive(Debug)]
struct Registered {
    name: &'static str,
    declare: fn() -> Declared,
    declared: OnceLock<Declared>,
    slot: &'static TranslationSlot,
}

/// The shapes of a node's aggregate types, and whether their events may be read yet.
#[derive(Debug, Default)]
pub struct Shapes {
    types: Vec<Registered>,
    retired: Vec<&'static str>,
    /// Whether `hold` is set. Requests check this flag to avoid taking a lock.
    is_held: AtomicBool,
    /// While reading events is blocked, the reason for it.
    hold: watch::Sender<Option<String>>,
}

impl Shapes {
    pub(super) fn register<A: Aggregate>(&mut self) {
        self.types.push(Registered {
            name: A::TYPE,
            declare: declare::<A>,
            declared: OnceLock::new(),
            slot: schema_of::<A>().translation(),
        });
    }

    pub(super) fn retire(&mut self, name: &'static str) {
        self.retired.push(name);
    }

    /// Whether the program may leave out this type, although it has events.
    #[must_use]
    pub fn is_retired(&self, name: &str) -> bool {
        self.retired.contains(&name)
    }

    /// The types of other builds that this one neither has nor retires.
    pub fn missing<'a>(&'a self, recorded: &'a Catalog) -> impl Iterator<Item = &'a str> {
        let names = recorded.0.keys().map(String::as_str);
        names.filter(|name| !self.is_retired(name) && self.types.iter().all(|it| it.name != *name))
    }

    /// Adds this binary's shapes to a catalog.
    ///
    /// # Errors
    /// [`ShapeError::Conflicts`].
    pub fn admit(&self, recorded: &Catalog) -> Result<Admitted, ShapeError> {
        let (mut catalog, mut translations) = (recorded.clone(), Vec::new());
        let mut conflicts = Vec::new();
        for registered in &self.types {
            let declared = registered.declared.get_or_init(registered.declare);
            let name = declared.aggregate_type;
            let shapes = catalog.0.remove(name).unwrap_or_default();
            match shapes.admit(declared, Rollback::Allowed) {
                Ok(shapes) => {
                    let translation = Arc::new(Translation::new(&shapes, declared));
                    translations.push((name, registered.slot, translation));
                    catalog.0.insert(name.to_owned(), shapes);
                }
                Err(found) => conflicts.extend(found),
            }
        }
        if !conflicts.is_empty() {
            return Err(ShapeError::Conflicts(conflicts));
        }
        Ok(Admitted {
            catalog,
            translations,
        })
    }

    /// Blocks this node from reading the registered types' events. Requests fail with `reason` until `release`.
    pub fn hold(&self, reason: String) {
        self.hold.send_replace(Some(reason));
        self.is_held.store(true, Ordering::Release);
    }

    /// Allows reading events again.
    pub fn release(&self) {
        self.is_held.store(false, Ordering::Release);
        self.hold.send_replace(None);
    }

    /// Whether events may be read.
    ///
    /// # Errors
    /// [`FailureKind::NotReady`], with the reason why reading is blocked.
    pub fn check(&self) -> Result<(), Failure> {
        if !self.is_held.load(Ordering::Acquire) {
            return Ok(());
        }
        let reason = self.hold.borrow().clone();
        reason.map_or(Ok(()), |it| Err(Failure::new(FailureKind::NotReady, it)))
    }

    /// Waits until events may be read.
    pub async fn released(&self) {
        if self.is_held.load(Ordering::Acquire) {
            // The sender is a field of `self`, so the channel stays open.
            drop(self.hold.subscribe().wait_for(Option::is_none).await);
        }
    }
}

/// Determines the shapes (fields and types) of the events and the state of `A`.
pub(crate) fn declare<A: Aggregate>() -> Declared {
    let schema = schema_of::<A>();
    let mut events = schema.declare();
    let mut opaque_types = OpaqueTypes::default();
    for described in variants::<A::Event>().unwrap_or_default() {
        let event = events.iter_mut().find(|e| e.name == described.name);
        let event = event.filter(|event| event.current.is_some());
        if let Some(fields) = event.and_then(|event| event.versions.last_mut()) {
            fields.outline = Outline::of(&fields.shape, &described.schema);
            add_defaults(&mut fields.shape, &described.schema);
            opaque_types.add(&fields.shape, &described.schema);
        }
    }
    let versions = events.iter_mut().flat_map(|event| &mut event.versions);
    for fields in versions.filter(|fields| fields.outline.is_none()) {
        fields.outline = opaque_types.outline(&fields.shape);
    }
    let schemas = defaults::schemas::<A::Event>();
    let sampler: defaults::Sampler =
        |input| defaults::sample::<A::Event>(input, |event| format!("{event:?}"));
    for (index, event) in (0..).zip(&mut events) {
        if let Some(Fields { shape, .. }) = event.current.and(event.versions.last_mut()) {
            let found = defaults::of_variant((index, event.name), shape, sampler, &schemas);
            event.defaults.push(found);
        }
    }
    let shape = trace::of::<A::State>();
    let outline = Outline::of(&shape, &schemars::schema_for!(A::State).to_value());
    Declared {
        aggregate_type: A::TYPE,
        events,
        state_version: A::STATE_SCHEMA_VERSION,
        state: Fields { shape, outline },
        accepted: schema.accepted().to_vec(),
    }
}

/// Uses the JSON Schema to mark the fields that have defaults. Defaults are otherwise found by deserializing
/// sample values, which finds none if some required field rejects every sample.
fn add_defaults(shape: &mut Shape, schema: &Value) {
    let Shape::Struct(fields) = shape else {
        return;
    };
    let required = schema["required"].as_array().map_or(&[][..], Vec::as_slice);
    let is_optional = |name: &String| {
        schema["properties"].get(name).is_some() && !required.iter().any(|r| r == name)
    };
    for field in fields {
        field.has_default |= field.names.iter().any(is_optional);
    }
}
