//! What a module declares. `crates/engine/runtime/manifest.js` produces this description.
//!
//! A manifest is stored with the module's source, so that every node builds the same types without running any
//! code. Manifests stored earlier must stay readable, so every new field needs a default.

#![expect(
    missing_docs,
    reason = "the fields mirror a module's definition, which the manual documents"
)]

pub(super) mod form;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::contracts::{Item, Kind, Part};

/// By retired event: the names and versions of the events that its `replace` function returns in an outdated
/// version.
pub type Pins = BTreeMap<String, BTreeMap<String, u16>>;

#[derive(Debug, Default, Deserialize)]
#[non_exhaustive]
pub struct Manifest {
    /// The data format that the module requires, if that is later than format 3.
    #[serde(default)]
    pub format: u32,
    #[serde(default = "first")]
    pub api: u8,
    /// The runtime that the version was deployed under, and keeps. It is filled in during deployment.
    #[serde(default = "first")]
    pub runtime: u8,
    /// A retired event's `replace` function may return older versions of other events. This records those versions, by
    /// aggregate type. It is filled in during deployment.
    #[serde(default)]
    pub pins: BTreeMap<String, Pins>,
    pub description: String,
    pub aggregates: Vec<AggregateManifest>,
    #[serde(default)]
    pub inboxes: Vec<InboxManifest>,
    #[serde(default)]
    pub transactions: Vec<TransactionManifest>,
    #[serde(default)]
    pub calls: Vec<CallManifest>,
    pub views: Vec<ViewManifest>,
    pub publications: Vec<PublicationManifest>,
    /// The names of the claims that the module owns.
    #[serde(default)]
    pub claims: Vec<String>,
    #[serde(default)]
    pub exports: Vec<Export>,
    #[serde(default)]
    pub imports: Vec<Item>,
    /// Only in the first runtime: the versions of other modules' events that the handlers support.
    #[serde(default)]
    pub accepts: Vec<AcceptedType>,
}

impl Manifest {
    #[must_use]
    pub fn aggregate(&self, name: &str) -> Option<&AggregateManifest> {
        self.aggregates.iter().find(|it| it.name == name)
    }

    /// The kind and name of each inbox and transaction.
    pub fn entry_points(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let inboxes = self.inboxes.iter().map(|it| ("inbox", &*it.name));
        let transactions = self.transactions.iter();
        inboxes.chain(transactions.map(|it| ("transaction", &*it.body.name)))
    }

    /// Whether it has an aggregate type, a view, a publication, an inbox or a transaction of this name.
    #[doc(hidden)]
    #[must_use]
    pub fn defines(&self, name: &str) -> bool {
        self.aggregate(name).is_some()
            || self.readers().any(|(_, it)| it.name == name)
            || self.entry_points().any(|(_, it)| it == name)
    }

    /// Its views and publications, each with its kind.
    pub fn readers(&self) -> impl Iterator<Item = (&'static str, &Reader)> {
        let views = self.views.iter().map(|it| ("view", &it.reader));
        views.chain(
            self.publications
                .iter()
                .map(|it| ("publication", &it.reader)),
        )
    }
}

/// Names a part that the module exports.
#[derive(Debug, Deserialize)]
#[non_exhaustive]
pub struct Export {
    pub kind: Kind,
    pub subject: String,
    #[serde(default)]
    pub member: String,
    /// The fields of a state, unless all are exported.
    #[serde(default)]
    pub fields: Option<Vec<String>>,
}

impl Export {
    pub(super) fn part(&self) -> Part<'_> {
        Part::member(self.kind, &self.subject, &self.member)
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct AggregateManifest {
    pub name: String,
    pub description: String,
    /// The initial state, as JSON.
    pub initial: String,
    pub state: Value,
    /// The schema of what `present` returns. Set if and only if the type has that function.
    #[serde(default)]
    pub presented: Option<Variant>,
    #[serde(default)]
    pub unique: Vec<UniqueManifest>,
    pub state_version: u16,
    pub justifications: Vec<JustificationManifest>,
    pub rejections: Vec<Variant>,
    pub commands: Vec<Variant>,
    pub events: Vec<Variant>,
    pub is_erasable: bool,
    /// The module's own views over this type.
    pub views: Vec<String>,
}

impl AggregateManifest {
    #[must_use]
    pub fn command(&self, name: &str) -> Option<&Variant> {
        self.commands.iter().find(|it| it.name == name)
    }

    #[must_use]
    pub fn event(&self, name: &str) -> Option<&Variant> {
        self.events.iter().find(|it| it.name == name)
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct UniqueManifest {
    pub name: String,
    /// A hash of the function's source.
    pub code_hash: u32,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct JustificationManifest {
    pub name: String,
    pub description: String,
    pub per_second: u32,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct InboxManifest {
    pub name: String,
    pub description: String,
    /// Whether the inbox has an `id` function and accepts any JSON instead of CloudEvents.
    pub is_plain: bool,
    /// Whether the inbox has a `decode` function for the records of sources.
    #[serde(default)]
    pub has_decode: bool,
    /// A hash of the source of its `id` function. Like `targets`, it is absent in manifests of the first runtime.
    #[serde(default)]
    pub id_hash: Option<u32>,
    /// The expressions with which the source of its `map` names aggregates and transactions.
    #[serde(default)]
    pub targets: BTreeSet<String>,
}

#[derive(Debug, Deserialize)]
#[non_exhaustive]
pub struct TransactionManifest {
    #[serde(flatten)]
    pub body: Variant,
    pub rejections: Vec<Variant>,
}

/// A command, an event or a rejection.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Variant {
    pub name: String,
    pub description: String,
    pub schema: Value,
    /// Whether the module validates with a Standard Schema (such as Zod's), which runs in the JavaScript engine.
    /// `schema` is then only documentation.
    pub is_standard: bool,
    #[serde(default = "first_version")]
    pub version: u16,
    #[serde(default)]
    pub is_internal: bool,
    #[serde(default)]
    pub is_retired: bool,
    /// For a retired event: the events that the source text of its `replace` names.
    #[serde(default)]
    pub replaced_by: Vec<String>,
    /// For an event: a hash of the source text of its `evolve`, `replace` and upcasters. Functions that they call
    /// are not included.
    #[serde(default)]
    pub code_hash: u32,
    /// Like `code_hash`, but without `evolve`. Absent in manifests stored by release 0.3.0.
    #[serde(default)]
    pub upcast_hash: Option<u32>,
}

#[derive(Debug, Deserialize)]
#[non_exhaustive]
pub struct CallManifest {
    /// The input's schema, named after the call.
    #[serde(flatten)]
    pub input: Variant,
    pub endpoint: String,
}

fn first() -> u8 {
    1
}

fn first_version() -> u16 {
    1
}

/// What views and publications have in common.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Reader {
    pub name: String,
    pub description: String,
    pub version: u16,
    pub sources: Vec<Source>,
    /// A hash of the handlers' source text. Functions that they call are not included.
    pub code_hash: u32,
}

impl Reader {
    #[must_use]
    pub fn source(&self, aggregate_type: &str) -> Option<&Source> {
        self.sources.iter().find(|it| it.name == aggregate_type)
    }
}

/// An aggregate type that a view or publication handles.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Source {
    pub name: String,
    pub events: Vec<String>,
    pub handles_erasure: bool,
}

impl Source {
    #[must_use]
    pub fn handles(&self, event: &str) -> bool {
        self.events.iter().any(|it| it == event)
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ViewManifest {
    #[serde(flatten)]
    pub reader: Reader,
    pub key: String,
    pub columns: Vec<ColumnManifest>,
    pub indexes: Vec<Vec<String>>,
    #[serde(default)]
    pub is_scoped: bool,
    #[serde(default)]
    pub is_on_demand: bool,
    /// Whether the view shows the state of its single source type.
    #[serde(default)]
    pub is_of_state: bool,
    #[serde(default)]
    pub has_row: bool,
    #[serde(default)]
    pub store: Option<String>,
    #[serde(default)]
    pub keeps_erased: bool,
    #[serde(default)]
    pub links: Vec<LinkManifest>,
    /// Its private tables.
    #[serde(default)]
    pub tables: Vec<TableManifest>,
}

#[derive(Debug, Deserialize)]
#[non_exhaustive]
pub struct LinkManifest {
    pub name: String,
    pub column: String,
    pub view: String,
}

#[derive(Debug, Deserialize)]
#[non_exhaustive]
pub struct TableManifest {
    pub name: String,
    pub key: String,
    pub columns: Vec<ColumnManifest>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ColumnManifest {
    pub name: String,
    #[serde(rename = "type")]
    pub column_type: DeclaredType,
    pub is_nullable: bool,
    pub is_hidden: bool,
    pub is_searchable: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum DeclaredType {
    Text,
    Integer,
    Boolean,
    Time,
    Float,
    List,
    Json,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PublicationManifest {
    #[serde(flatten)]
    pub reader: Reader,
    pub events: Vec<Variant>,
    pub with_state: bool,
    #[serde(default)]
    pub previous_sequence: bool,
}

#[derive(Debug, Deserialize)]
#[non_exhaustive]
pub struct AcceptedType {
    pub name: String,
    pub events: Vec<AcceptedEvent>,
}

#[derive(Debug, Deserialize)]
#[non_exhaustive]
pub struct AcceptedEvent {
    pub name: String,
    pub version: u16,
}
