//! Reads and writes an aggregate type's events when the catalog's tags or shapes differ from this binary's.
//!
//! Every reader of events, users' code included, decodes through the type's one [`EventSchema`], so the
//! translation is installed there, for the whole process.
//!
//! [`EventSchema`]: super::EventSchema

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::RwLock;
use serde_json::Value;

use crate::format::catalog::{Declared, Layout, TypeShapes};
use crate::format::codec::{self, CodecError};
use crate::format::payload::Encoding;
use crate::format::shape::{Shape, writer};

/// The differences between this binary's event and state types and those recorded in a compatible catalog.
#[doc(hidden)]
#[derive(Debug, PartialEq, Eq)]
pub struct Translation {
    /// The version stored in snapshots and state hashes.
    state_version: u16,
    /// How to read each stored tag and version. Empty if events need no translation, because every tag is its variant's
    /// index and every shape is this binary's.
    sources: Vec<Source>,
    /// Each event variant's current version and shape in this binary; `None` for a retired variant.
    own: Vec<Option<(u16, Shape)>>,
}

/// How to read events with one stored tag and version.
#[derive(Debug, PartialEq, Eq)]
struct Source {
    tag: u32,
    version: u16,
    /// The index of the event variant to decode into, or why this binary cannot read these events.
    variant: Result<u32, String>,
    /// The stored shape; `None` if it equals this binary's.
    shape: Option<Shape>,
    /// This binary's field and variant names that the stored shape lacks.
    added: Vec<String>,
}

impl Translation {
    pub fn new(shapes: &TypeShapes, declared: &Declared) -> Self {
        let source = |layout: &Layout| {
            let owner = declared.owner(layout);
            let own = owner.and_then(|(_, event)| event.fields(layout.version));
            let (variant, added) = match layout.read_by(declared) {
                Ok((index, added)) => (Ok(index), added),
                Err(problem) => {
                    let (event, version) = (layout.event(), layout.version);
                    let reason = format!(
                        "event `{event}`, version {version}: {problem}; a newer build wrote it, so upgrade this node \
                         to read the event"
                    );
                    (Err(reason), Vec::new())
                }
            };
            let shape = &layout.fields.shape;
            Source {
                tag: layout.tag,
                version: layout.version,
                variant,
                shape: own
                    .is_none_or(|own| own.shape != *shape)
                    .then(|| shape.clone()),
                added,
            }
        };
        // Tags and versions that this binary does not know need no translation: they are refused either way.
        let is_native = |layout: &Layout| match declared.owner(layout) {
            Some((index, event)) => {
                let own = event.fields(layout.version);
                index == layout.tag && own.is_none_or(|own| own.shape == layout.fields.shape)
            }
            None => usize::try_from(layout.tag).is_ok_and(|tag| tag >= declared.events.len()),
        };
        let own = declared.events.iter().map(|event| {
            let version = event.current?;
            Some((version, event.fields(version)?.shape.clone()))
        });
        Self {
            state_version: shapes
                .state_version(declared)
                .unwrap_or(declared.state_version),
            sources: match shapes.events.iter().all(is_native) {
                true => Vec::new(),
                false => shapes.events.iter().map(source).collect(),
            },
            own: own.collect(),
        }
    }

    /// Whether events need no translation, because their stored tags and shapes match this binary's event enum.
    pub fn is_native(&self) -> bool {
        self.sources.is_empty()
    }

    /// A stored event's variant index, and its stored shape if that differs from this binary's.
    pub(super) fn locate(
        &self,
        tag: u32,
        version: u16,
    ) -> Result<(u32, Option<&Shape>), CodecError> {
        let found = self
            .sources
            .iter()
            .find(|s| (s.tag, s.version) == (tag, version));
        let source = found.ok_or_else(|| {
            CodecError::decoding(format_args!(
                "this binary does not know event type number {tag} in version {version}: a newer build wrote it"
            ))
        })?;
        let variant = source.variant.as_ref().map_err(CodecError::decoding)?;
        Ok((*variant, source.shape.as_ref()))
    }

    /// Re-encodes an event in each of the catalog's layouts (tag and shape) that may fit it. The oldest comes first,
    /// because more binaries can read it. `json` returns the event as JSON, and is called only for MessagePack events.
    pub(super) fn stored_forms<'a>(
        &'a self,
        encoded: &'a [u8],
        json: impl Fn() -> Option<Value> + 'a,
    ) -> impl Iterator<Item = Vec<u8>> + 'a {
        let (encoding, bytes) = Encoding::of(encoded);
        let parts = codec::take_borrowed::<u32>(bytes).ok();
        self.sources.iter().filter_map(move |source| {
            let (index, fields) = parts?;
            let (version, own) = self.own.get(usize::try_from(index).ok()?)?.as_ref()?;
            if source.variant != Ok(index) || source.version != *version {
                return None;
            }
            let mut out = encoding.marker().to_vec();
            codec::append(&mut out, &source.tag).ok()?;
            match (encoding, &source.shape) {
                (Encoding::Bincode, Some(stored)) => {
                    writer::rewrite(own, stored, fields, &mut out).ok()?;
                }
                // Skip this layout if the event uses a field or variant that the layout lacks: an older binary would
                // ignore the field, or not know the variant.
                (Encoding::MessagePack, _)
                    if !source.added.is_empty() && uses(&json()?, &source.added) =>
                {
                    return None;
                }
                _ => out.extend_from_slice(fields),
            }
            Some(out)
        })
    }
}

/// Whether any of `names` occurs, at any depth, as a non-null field or a variant.
fn uses(json: &Value, names: &[String]) -> bool {
    match json {
        Value::String(variant) => names.contains(variant),
        Value::Array(items) => items.iter().any(|item| uses(item, names)),
        Value::Object(fields) => fields
            .iter()
            .any(|(name, value)| (names.contains(name) && !value.is_null()) || uses(value, names)),
        _ => false,
    }
}

/// The active translation of one aggregate type.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct TranslationSlot {
    /// Whether events need translation. Usually they do not, and readers can skip the lock on `current`.
    translates_events: AtomicBool,
    /// The installed translation, and a token that is alive while any node still uses it.
    current: RwLock<(Option<Arc<Translation>>, Weak<()>)>,
}

impl TranslationSlot {
    /// Installs a translation, and returns a token. The translation cannot be replaced while such a token is alive.
    /// Returns `None` if a different translation is still in use.
    pub fn install(&self, translation: &Arc<Translation>) -> Option<Arc<()>> {
        let mut current = self.current.write();
        if let Some(token) = current.1.upgrade() {
            return (current.0.as_ref() == Some(translation)).then_some(token);
        }
        let token = Arc::new(());
        *current = (Some(Arc::clone(translation)), Arc::downgrade(&token));
        (self.translates_events).store(!translation.is_native(), Ordering::Release);
        Some(token)
    }

    /// The installed translation, or `None` if events need none.
    pub(super) fn for_events(&self) -> Option<Arc<Translation>> {
        if !self.translates_events.load(Ordering::Acquire) {
            return None;
        }
        self.current.read().0.clone().filter(|it| !it.is_native())
    }

    pub(crate) fn state_version(&self) -> Option<u16> {
        self.current.read().0.as_ref().map(|it| it.state_version)
    }
}
