//! The catalog lists every serialized structure (shape) that a cluster's stored events and states may have.
//!
//! A stored event starts with a number, its *tag*. The tag and the event's version together identify the *layout*
//! needed to decode it. An event's tag is normally the index of its enum variant. The event gets a fresh tag instead if
//! that index is already in use, or if its shape changes without a new version. Older binaries refuse to decode the
//! fresh tag.
//!
//! Invariant: a tag and version always identify the same layout, unless the application replaces that layout with
//! [accept](crate::api::evolution::Upcasters::accept).
//!
//! The catalog is stored as JSON: never rename a field.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::shape::Shape;
use super::shape::compare::{self, Mismatch};
use super::shape::default_value::{DefaultValue, FieldDefault};
use super::shape::defaults;
use super::shape::outline::Outline;

/// The shapes of all aggregate types, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog(pub BTreeMap<String, TypeShapes>);

impl Catalog {
    /// Whether this catalog contains every layout in `other`.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        let has = |(name, theirs)| self.0.get(name).is_some_and(|ours| ours.includes(theirs));
        other.0.iter().all(has)
    }

    /// Merges a node's local catalog into this one. A type's local shapes are adopted only if they are a superset of
    /// those in `self`.
    pub fn extend(&mut self, local: &Self) {
        for (name, theirs) in &local.0 {
            let ours = self.0.entry(name.clone()).or_default();
            if theirs.includes(ours) && !ours.includes(theirs) {
                let shared = std::mem::replace(ours, theirs.clone());
                ours.events = theirs.without_defaults();
                ours.copy_defaults(&shared);
            }
            // Restore field defaults from the local catalog, because release 0.3.0 drops them when it writes the shared
            // one.
            ours.copy_defaults(theirs);
        }
    }
}

/// The recorded event and state layouts of one aggregate type, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TypeShapes {
    pub events: Vec<Layout>,
    #[serde(default)]
    states: Vec<StateLayout>,
}

/// One shape of one version of an event type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    event: String,
    pub(crate) version: u16,
    pub(crate) tag: u32,
    /// The catalog update that added this layout, from 1.
    revision: u32,
    /// Whether `Upcasters::accept` declared that no event is stored in this layout.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_unused: bool,
    #[serde(flatten)]
    pub(crate) fields: Fields,
    /// Defaults for fields that stored events lack, by path.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    defaults: BTreeMap<String, DefaultValue>,
}

/// The fields of one version of an event type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fields {
    pub shape: Shape,
    /// Field names and types from the JSON Schema, for the parts of `shape` that cannot be discovered through serde.
    /// `None` if there are no such parts or no schema is known. An upcaster's struct has no schema, so only field
    /// types that it shares with a current event are described.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outline: Option<Outline>,
}

impl Fields {
    /// Checks that `declared` can read data written with `self`. Returns the field and variant names that only
    /// `declared` has.
    fn read_by(&self, declared: &Self) -> Result<Vec<String>, Mismatch> {
        let mut added = compare::check(&self.shape, &declared.shape)?;
        if let (Some(stored), Some(declared)) = (&self.outline, &declared.outline) {
            added.extend(stored.check(declared)?);
        }
        Ok(added)
    }

    /// Whether data written with either set of fields can be read with the other. Field order is ignored.
    fn is_equivalent(&self, other: &Self) -> bool {
        self.read_by(other).is_ok() && other.read_by(self).is_ok()
    }
}

/// One shape of the state. Each shape has its own `stored_version`, which snapshots and state hashes carry. So changing
/// the shape invalidates them, just as raising `STATE_SCHEMA_VERSION` does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct StateLayout {
    version: u16,
    fingerprint: String,
    stored_version: u16,
}

/// An aggregate type as this binary declares it.
#[derive(Debug)]
pub struct Declared {
    pub aggregate_type: &'static str,
    /// The event types, indexed by enum variant.
    pub events: Vec<DeclaredEvent>,
    pub state_version: u16,
    pub state: Fields,
    /// The event names and fingerprints passed to `Upcasters::accept`.
    pub accepted: Vec<(&'static str, &'static str)>,
}

#[derive(Debug)]
pub struct DeclaredEvent {
    pub name: &'static str,
    /// The name and its aliases.
    pub(crate) names: &'static [&'static str],
    /// The fields of each version, from 1. A retired variant has only its upcasters' versions.
    pub versions: Vec<Fields>,
    /// The field defaults of each version, in the same order as `versions`.
    pub defaults: Vec<Vec<FieldDefault>>,
    /// The version of new events; `None` for a retired variant.
    pub current: Option<u16>,
}

impl DeclaredEvent {
    pub(crate) fn fields(&self, version: u16) -> Option<&Fields> {
        self.versions.get(usize::from(version).checked_sub(1)?)
    }

    fn defaults(&self, version: u16) -> Option<&Vec<FieldDefault>> {
        self.defaults.get(usize::from(version).checked_sub(1)?)
    }

    fn owns(&self, layout: &Layout) -> bool {
        self.names.contains(&&*layout.event)
    }
}

impl Declared {
    /// The variant that reads a layout, and its index.
    pub(crate) fn owner(&self, layout: &Layout) -> Option<(u32, &DeclaredEvent)> {
        (0..)
            .zip(&self.events)
            .find(|(_, event)| event.owns(layout))
    }
}

/// Why a binary cannot read a layout.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Problem {
    #[error(
        "this binary's event enum has no such variant (if you renamed it, add `#[serde(alias)]`; if you removed it, \
         keep it as `Retired`)"
    )]
    NoVariant,
    #[error("this binary has no upcaster for that version")]
    NoVersion,
    #[error(transparent)]
    Fields(#[from] Mismatch),
    #[error("the default of `{path}` was {recorded}, but in this binary it is {declared}")]
    Default {
        path: String,
        recorded: String,
        declared: String,
        fingerprint: String,
    },
}

/// A recorded event shape that this binary would misread.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    aggregate_type: &'static str,
    layout: Layout,
    problem: Problem,
}

impl Conflict {
    /// The aggregate type of the events.
    #[must_use]
    pub fn aggregate_type(&self) -> &'static str {
        self.aggregate_type
    }
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Layout { event, version, .. } = &self.layout;
        if let Problem::Default { fingerprint, .. } = &self.problem {
            return write!(
                f,
                "`{}`, event `{event}`, version {version}: {}. Stored events that lack this field would now be read \
                 differently. Undo the edit, or add an upcaster with the old default to `Aggregate::upcasters`. If \
                 no stored event is affected, add `.accept(\"{event}\", \"{fingerprint}\")` to the upcasters \
                 instead",
                self.aggregate_type, self.problem,
            );
        }
        write!(
            f,
            "`{}`, event `{event}`, version {version}: {}. Undo the edit, or add an upcaster to \
             `Aggregate::upcasters` that reads the old fields: `struct {event}V{version} {}`. If you edited a type \
             that those fields use, copy its old definition too. If no stored event is affected, add \
             `.accept(\"{event}\", \"{}\")` to the upcasters instead",
            self.aggregate_type,
            self.problem,
            self.layout.fields.shape,
            self.layout.fingerprint(),
        )
    }
}

impl Layout {
    /// Checks that `declared` can read this layout. Returns the index of the event variant that reads it, and the field
    /// and variant names that this layout lacks.
    pub(crate) fn read_by(&self, declared: &Declared) -> Result<(u32, Vec<String>), Problem> {
        let (index, event) = declared.owner(self).ok_or(Problem::NoVariant)?;
        let fields = event.fields(self.version).ok_or(Problem::NoVersion)?;
        let mut stored = self.fields.clone();
        if let Some(known) =
            (fields.outline.as_ref()).filter(|_| event.current != Some(self.version))
        {
            stored.outline = stored.outline.map(|outline| outline.shared_with(known));
        }
        Ok((index, stored.read_by(fields)?))
    }

    /// Records defaults for fields that stored events may lack. Reports defaults that this binary changed.
    fn add_defaults(&mut self, declared: &Declared) -> Vec<Problem> {
        let fields = declared
            .owner(self)
            .and_then(|(_, event)| event.defaults(self.version));
        let stored = defaults::paths(&self.fields.shape, self.fields.outline.as_ref());
        let mut problems = Vec::new();
        for field in fields.into_iter().flatten() {
            let known = field
                .paths
                .iter()
                .find(|it| self.defaults.contains_key(*it));
            let Some((path, recorded)) =
                known.and_then(|it| Some((it, self.defaults.get_mut(it)?)))
            else {
                let path = field.paths.first().filter(|_| field.is_needed(&stored));
                self.defaults
                    .extend(path.cloned().zip(field.value.stable()));
                continue;
            };
            let fingerprint = format!("{:08x}", hash(self.version, &(path, &*recorded)) >> 32);
            match recorded.merged(&field.value, &field.shape) {
                Some(merged) => *recorded = merged,
                // `Upcasters::accept` allows this change of the default. Overwrite the entry instead of removing it,
                // or merging a node's local catalog would restore the old default.
                None if declared.accepted.contains(&(&self.event, &fingerprint)) => {
                    *recorded = field.value.stable().unwrap_or(DefaultValue::Unstable);
                }
                None => problems.push(Problem::Default {
                    path: path.clone(),
                    recorded: recorded.to_string(),
                    declared: field.value.to_string(),
                    fingerprint,
                }),
            }
        }
        problems
    }

    /// Whether both layouts have the same tag, version, event and shape. `outline` is ignored, because it comes from a
    /// JSON Schema, which an upcaster's struct does not have.
    fn is_same(&self, other: &Self) -> bool {
        (self.tag, self.version, &self.event, &self.fields.shape)
            == (other.tag, other.version, &other.event, &other.fields.shape)
    }

    pub(crate) fn event(&self) -> &str {
        &self.event
    }

    /// The hash by which `Upcasters::accept` names this layout. It is the same in every cluster, so one `accept` works
    /// everywhere.
    fn fingerprint(&self) -> String {
        format!("{:08x}", hash(self.version, &self.fields) >> 32)
    }
}

fn hash(version: u16, fields: &impl Serialize) -> u64 {
    // Shapes hold only strings and numbers, which always have a JSON form.
    xxhash_rust::xxh3::xxh3_64(&serde_json::to_vec(&(version, fields)).unwrap_or_default())
}

/// Whether the binary may be older than the catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rollback {
    /// A binary whose shapes are already recorded may start even if it cannot read layouts that were added later. It
    /// fails to decode events with those layouts when it encounters them.
    Allowed,
    Refused,
}

impl TypeShapes {
    fn includes(&self, other: &Self) -> bool {
        let has = |theirs| self.events.iter().any(|ours| ours.is_same(theirs));
        other.events.iter().all(has) && other.states.iter().all(|s| self.states.contains(s))
    }

    /// Adds the defaults that only `other` has.
    fn copy_defaults(&mut self, other: &Self) {
        for ours in &mut self.events {
            if let Some(theirs) = other.events.iter().find(|theirs| ours.is_same(theirs)) {
                let own = std::mem::replace(&mut ours.defaults, theirs.defaults.clone());
                ours.defaults.extend(own);
            }
        }
    }

    pub fn without_defaults(&self) -> Vec<Layout> {
        let bare = |layout: &Layout| Layout {
            defaults: BTreeMap::new(),
            ..layout.clone()
        };
        self.events.iter().map(bare).collect()
    }

    /// Adds this binary's shapes.
    ///
    /// # Errors
    /// The layouts that this binary cannot read.
    pub fn admit(mut self, declared: &Declared, rollback: Rollback) -> Result<Self, Vec<Conflict>> {
        self.apply_accepted(declared);
        let revision = self.add_events(declared);
        self.add_state(declared);
        let mut conflicts = Vec::new();
        for layout in self.events.iter_mut().filter(|layout| !layout.is_unused) {
            let problems = match layout.read_by(declared) {
                Ok(_) => layout.add_defaults(declared),
                Err(_) if rollback == Rollback::Allowed && layout.revision > revision => continue,
                Err(problem) => vec![problem],
            };
            conflicts.extend(problems.into_iter().map(|problem| Conflict {
                aggregate_type: declared.aggregate_type,
                layout: layout.clone(),
                problem,
            }));
        }
        conflicts.is_empty().then_some(self).ok_or(conflicts)
    }

    /// One line per event layout. Omits states, which may change freely.
    pub fn events_as_json(&self) -> serde_json::Result<String> {
        let lines = self.events.iter().map(serde_json::to_string);
        let lines: Vec<_> = lines.collect::<Result<_, _>>()?;
        Ok(format!("{{\"events\": [\n{}\n]}}\n", lines.join(",\n")))
    }

    /// The version for snapshots and state hashes; `None` if the state's shape is unrecorded.
    pub(crate) fn state_version(&self, declared: &Declared) -> Option<u16> {
        let fingerprint = format!("{:016x}", hash(declared.state_version, &declared.state));
        let found = self.states.iter().find(|s| s.fingerprint == fingerprint);
        found.map(|state| state.stored_version)
    }

    fn apply_accepted(&mut self, declared: &Declared) {
        for layout in &mut self.events {
            let named = (&*layout.event, &*layout.fingerprint());
            if !declared.accepted.contains(&named) {
                continue;
            }
            let owner = declared.owner(layout);
            match owner.and_then(|(_, event)| event.fields(layout.version)) {
                Some(fields) => layout.fields.clone_from(fields),
                None => layout.is_unused = true,
            }
        }
    }

    /// Adds the layouts of `declared` that are not recorded yet. Returns the highest `revision` among all layouts that
    /// `declared` needs.
    fn add_events(&mut self, declared: &Declared) -> u32 {
        let next = self.events.iter().map(|l| l.revision).max().unwrap_or(0) + 1;
        let mut needed = 0;
        for (index, event) in (0..).zip(&declared.events) {
            for (version, fields) in (1..).zip(&event.versions) {
                // Only the current version needs a layout with equivalent fields. Old versions are never written, so
                // any layout of that version will do, even if the upcaster's struct differs from it.
                let serves = |layout: &&Layout| {
                    (event.owns(layout) && layout.version == version)
                        && (event.current != Some(version) || layout.fields.is_equivalent(fields))
                };
                let revision = self.events.iter().find(serves).map_or(next, |l| l.revision);
                needed = needed.max(revision);
                if revision == next {
                    self.events.push(Layout {
                        event: event.name.to_owned(),
                        version,
                        tag: self.choose_tag(declared, index, event, version),
                        revision,
                        is_unused: false,
                        fields: fields.clone(),
                        defaults: BTreeMap::new(),
                    });
                }
            }
        }
        needed
    }

    /// Chooses the numeric tag that identifies a new layout in stored events. A known event type reuses its first tag,
    /// and a new one uses its variant index. If that tag is taken, an unused one is chosen.
    fn choose_tag(
        &self,
        declared: &Declared,
        index: u32,
        event: &DeclaredEvent,
        version: u16,
    ) -> u32 {
        let first = self.events.iter().find(|layout| event.owns(layout));
        let wanted = first.map_or(index, |layout| layout.tag);
        let takes = |l: &Layout| l.tag == wanted && (first.is_none() || l.version == version);
        if !self.events.iter().any(takes) {
            return wanted;
        }
        let variants = u32::try_from(declared.events.len()).unwrap_or(u32::MAX);
        self.events
            .iter()
            .map(|l| l.tag + 1)
            .fold(variants, u32::max)
    }

    fn add_state(&mut self, declared: &Declared) {
        if self.state_version(declared).is_some() {
            return;
        }
        let (version, hash) = (
            declared.state_version,
            hash(declared.state_version, &declared.state),
        );
        // If another shape already uses the declared version, derive a version from the shape's hash. Different shapes
        // then get different versions even if the catalog is never saved.
        let [low, high, ..] = hash.to_le_bytes();
        let derived = (0..0x8000).map(|n| 0x8000 | u16::from_le_bytes([low, high]).wrapping_add(n));
        let is_free = |wanted: &u16| self.states.iter().all(|s| s.stored_version != *wanted);
        let stored_version = [version].into_iter().chain(derived).find(is_free);
        self.states.push(StateLayout {
            version,
            fingerprint: format!("{hash:016x}"),
            stored_version: stored_version.unwrap_or(u16::MAX),
        });
    }
}
