//! One version of a module, ready to serve.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;
use serde_json::value::RawValue;

use super::batches::Batches;
use super::calls::ModuleCall;
use super::contracts::{self, Item};
use super::inboxes::InboxCode;
use super::manifest::{AggregateManifest, JustificationManifest, Manifest, Variant, form};
use super::names::intern;
use super::readers::publication::PublicationCode;
use super::readers::view::ViewCode;
use super::request::{Request, Script, ScriptError};
use super::rules::{Checked, Scripted};
use super::state::Evictions;
use super::transactions::TransactionCode;
use crate::api::aggregate::Justification;
use crate::api::names::hash_name;
use crate::api::projection::ProjectionError;
use crate::format::variant::{self, Mismatch};
use crate::replay::builds::{Builds, SnapshotOrigin};
use crate::runtime::inboxes::InboxDefinition;
use crate::runtime::types::{
    CommandSchemas, DeployedType, PROBLEM_FIELDS, SchemaError, TypeDescription, VariantDescription,
    with_value_taken,
};

/// A module version and its settings in a revision.
#[derive(Debug)]
#[non_exhaustive]
pub struct Activation {
    /// The module's name.
    pub name: String,
    /// The module's earlier versions that were not rolled back, followed by this version.
    pub lineage: Vec<u64>,
    /// The revision that activates this version. The events that this version writes carry this number.
    pub revision: u64,
    /// Which versions have written the module's events.
    pub writers: Writers,
    /// The module's declarations.
    pub manifest: Arc<Manifest>,
    /// The module's code.
    pub script: Arc<dyn Script>,
    /// The last revision that deliberately changed how events fold into states, or 0 if none did. States recorded
    /// before that revision may differ from what this code computes from the same events.
    pub refolded: u64,
    /// Development mode: ignores other versions' snapshots, and may run each command twice.
    pub is_development: bool,
    /// Whether this version has been replaced, and only runs to update the view rows that it built. It may read events
    /// written by later revisions.
    pub is_former: bool,
}

/// Tells from an event's revision which version of its module wrote it.
#[derive(Debug, Default)]
pub struct Writers {
    /// The version that each revision has activated.
    pub versions: BTreeMap<u64, u64>,
    /// The revision with which a type came from another module.
    pub adopted: BTreeMap<String, u64>,
}

impl Writers {
    pub(super) fn version_of(&self, kind: &str, revision: u64) -> Option<u64> {
        let is_own = self.adopted.get(kind).is_none_or(|it| revision >= *it);
        self.versions.get(&revision).copied().filter(|_| is_own)
    }
}

impl Activation {
    /// Creates the activation of a module's version 1, with development mode off.
    #[must_use]
    pub fn new(
        name: String,
        revision: u64,
        manifest: Arc<Manifest>,
        script: Arc<dyn Script>,
    ) -> Self {
        Self {
            name,
            lineage: vec![1],
            revision,
            writers: Writers::default(),
            manifest,
            script,
            refolded: 0,
            is_development: false,
            is_former: false,
        }
    }
}

/// Data shared by a module's types, views and other parts.
#[derive(Debug)]
pub(crate) struct Code {
    pub(super) name: String,
    pub(super) version: u64,
    /// The module's version history. It determines whether a snapshot written by another version is usable.
    lineage: Builds,
    uses_earlier_snapshots: AtomicBool,
    pub(super) refolded: u64,
    pub(super) revision: u64,
    pub(super) writers: Writers,
    pub(super) manifest: Arc<Manifest>,
    /// For each import, the schemas of the body that it sends.
    pub(super) imported_bodies: Vec<CommandSchemas>,
    pub(super) script: Arc<dyn Script>,
    pub(super) batches: Batches,
    pub(super) evictions: Evictions,
    pub(super) is_development: bool,
    pub(super) is_former: bool,
}

impl Code {
    /// The module's name.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Identifies this code in snapshots: the upper 32 bits are a hash of the module's name, and the lower 32 bits
    /// are its version.
    pub(super) fn signature(&self) -> u64 {
        hash_name(self.name.as_bytes()) << 32 | self.version
    }

    /// Logs why the node refused a module's result, and returns the message.
    pub(super) fn refusal(&self, reason: &str) -> String {
        let detail = variant::brief(format!("{}.js: {reason}", self.name));
        self.script.log_refusal(&detail);
        detail
    }

    pub(super) fn maker(&self, signature: u64) -> SnapshotOrigin {
        // The upper 32 bits identify the module. They are 0 in snapshots of release 0.3.0, which wrote only the
        // version.
        let origin = match [0, self.signature() >> 32].contains(&(signature >> 32)) {
            true => self.lineage.maker(signature & u64::from(u32::MAX)),
            // Another module wrote the snapshot, before the aggregate type moved to this one.
            false if self.refolded == 0 => SnapshotOrigin::Earlier,
            false => SnapshotOrigin::RolledBack,
        };
        match origin {
            SnapshotOrigin::Earlier if !self.uses_earlier_snapshots.load(Ordering::Relaxed) => {
                SnapshotOrigin::RolledBack
            }
            origin => origin,
        }
    }
}

/// A module declares something that cannot be served.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidModule {
    /// A JSON Schema does not compile.
    #[error("a schema of `{}` is invalid: {}", .0.aggregate_type, .0.reason)]
    Schema(#[from] SchemaError),
    /// A view's table is invalid.
    #[error(transparent)]
    View(#[from] ProjectionError),
    /// A rejection's field has a reserved name.
    #[error("the rejection `{0}` has a field `{1}`, which is reserved in problem responses")]
    TakenField(String, &'static str),
    /// The manifest has something that no definition gives.
    #[error("the module's description is invalid at `{0}`")]
    Malformed(String),
    /// The manifest is malformed.
    #[error("the module's description cannot be read: {0}")]
    Json(#[from] serde_json::Error),
}

/// The types, views and publications of one version of a module.
#[derive(Debug)]
pub struct Module {
    pub(super) code: Arc<Code>,
    pub(super) types: Vec<DeployedType>,
    pub(super) inboxes: Vec<Arc<InboxDefinition>>,
    pub(super) transactions: Vec<Arc<TransactionCode>>,
    pub(super) calls: Vec<ModuleCall>,
    pub(super) views: Vec<Arc<ViewCode>>,
    pub(super) publications: Vec<Arc<PublicationCode>>,
    exports: Vec<Item>,
}

impl Module {
    /// Compiles the module's schemas and checks its tables, without running any of its code.
    ///
    /// # Errors
    /// See [`InvalidModule`].
    pub fn new(activation: Activation) -> Result<Self, InvalidModule> {
        let Activation {
            name,
            lineage,
            revision,
            writers,
            manifest,
            script,
            refolded,
            is_development,
            is_former,
        } = activation;
        if !manifest.is_unbounded() {
            form::check(&manifest)?;
        }
        let version = lineage.last().copied().unwrap_or(1);
        let lineage = Builds::after(&lineage, version);
        let code = Arc::new(Code {
            name,
            version,
            lineage,
            uses_earlier_snapshots: AtomicBool::new(true),
            refolded,
            revision,
            writers,
            imported_bodies: contracts::compile_bodies(&manifest.imports)?,
            manifest,
            script,
            batches: Batches::default(),
            evictions: Evictions::default(),
            is_development,
            is_former,
        });
        let manifest = &code.manifest;
        let types = (manifest.aggregates.iter().enumerate()).map(|(index, it)| {
            Ok(DeployedType::new(
                describe(it)?,
                Scripted::new(&code, index)?,
            ))
        });
        let inboxes =
            (manifest.inboxes.iter()).map(|it| Arc::new(InboxCode::definition(&code, it)));
        let transactions =
            (manifest.transactions.iter()).map(|it| TransactionCode::new(&code, it).map(Arc::new));
        let calls = manifest.calls.iter().map(|it| ModuleCall::new(&code, it));
        let views =
            (0..manifest.views.len()).map(|index| ViewCode::new(&code, index).map(Arc::new));
        let publications = (0..manifest.publications.len())
            .map(|index| PublicationCode::new(&code, index).map(Arc::new));
        let mut module = Self {
            types: types.collect::<Result<_, InvalidModule>>()?,
            inboxes: inboxes.collect(),
            transactions: transactions.collect::<Result<_, _>>()?,
            calls: calls.collect::<Result<_, _>>()?,
            views: views.collect::<Result<_, _>>()?,
            publications: publications.collect::<Result<_, _>>()?,
            exports: Vec::new(),
            code,
        };
        module.exports = module.list_exports();
        Ok(module)
    }

    fn list_exports(&self) -> Vec<Item> {
        let types = Vec::from_iter(self.types.iter().map(DeployedType::description));
        let transactions = self.transactions.iter();
        let rejections = Vec::from_iter(transactions.map(|it| &it.description.rejections[..]));
        let tables = Vec::from_iter(self.views.iter().map(|it| it.tables()));
        contracts::of_module(
            &self.code.name,
            self.manifest(),
            &types,
            &rejections,
            &tables,
        )
    }

    /// What the module exports.
    #[must_use]
    pub fn exports(&self) -> &[Item] {
        &self.exports
    }

    /// The module's declarations.
    #[must_use]
    pub fn manifest(&self) -> &Manifest {
        &self.code.manifest
    }

    /// Whether long streams may still be loaded from snapshots that an earlier version wrote.
    #[doc(hidden)]
    #[must_use]
    pub fn uses_earlier_snapshots(&self) -> bool {
        self.code.uses_earlier_snapshots.load(Ordering::Relaxed)
    }

    /// From now on, a stream without a snapshot of this version is replayed from the start.
    #[doc(hidden)]
    pub fn ignore_earlier_snapshots(&self) {
        (self.code.uses_earlier_snapshots).store(false, Ordering::Relaxed);
    }

    /// Runs a retired event type's `replace` function on these stored records. Returns the replacement events, without
    /// upcasting them. This call blocks.
    ///
    /// # Errors
    /// See [`ScriptError`].
    pub fn replacements(
        &self,
        kind: &str,
        event: &str,
        records: &[Vec<u8>],
    ) -> Result<Vec<Value>, ScriptError> {
        let mut parts = Vec::new();
        if let Some(index) = self
            .manifest()
            .aggregates
            .iter()
            .position(|it| it.name == kind)
        {
            let rules = Scripted::new(&self.code, index).map_err(ScriptError::failed)?;
            for record in records {
                parts.extend(rules.replacements(event, record)?);
            }
        }
        Ok(parts)
    }

    /// Describes a violation of the `state` schema that an aggregate has under this version, but not under the active
    /// one. This call blocks.
    ///
    /// # Errors
    /// See [`ScriptError`].
    pub fn added_violation(
        &self,
        kind: &str,
        [earlier, state]: &[Value; 2],
    ) -> Result<Option<String>, ScriptError> {
        let request = Request::Replayed {
            r#type: kind,
            state,
            earlier,
        };
        let Checked { invalid, .. } = request.send(&*self.code.script)?;
        Ok(invalid.map(|it| format!("`{}`: {}", it.pointer, it.detail)))
    }

    /// The number of this module version.
    #[doc(hidden)]
    #[must_use]
    pub fn version(&self) -> u64 {
        self.code.version
    }

    /// The revision that activated this module version.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.code.revision
    }
}

/// Fails if a rejection declares a field whose name is in `reserved`, or is a standard field of problem responses.
pub(super) fn check_rejections(
    rejections: &[Variant],
    reserved: &[&'static str],
) -> Result<(), InvalidModule> {
    for Variant { name, schema, .. } in rejections {
        let is_declared = |field: &&str| schema["properties"].get(field).is_some();
        if let Some(field) = PROBLEM_FIELDS
            .iter()
            .chain(reserved)
            .copied()
            .find(is_declared)
        {
            return Err(InvalidModule::TakenField(name.clone(), field));
        }
    }
    Ok(())
}

fn describe(aggregate: &AggregateManifest) -> Result<TypeDescription, InvalidModule> {
    check_rejections(&aggregate.rejections, &[])?;
    let justification = |it: &JustificationManifest| Justification {
        name: intern(&it.name),
        description: intern(&it.description),
        rate_limit_per_second: it.per_second,
    };
    let unique = BTreeSet::from_iter(aggregate.unique.iter().map(|it| it.name.as_str()));
    Ok(TypeDescription {
        name: intern(&aggregate.name),
        description: intern(&aggregate.description),
        commands: describe_variants(&aggregate.commands),
        events: describe_variants(&aggregate.events),
        rejections: with_value_taken(describe_variants(&aggregate.rejections), &unique),
        unique: unique.into_iter().map(intern).collect(),
        state: aggregate.state.clone(),
        justifications: aggregate.justifications.iter().map(justification).collect(),
        views: aggregate.views.iter().map(|name| intern(name)).collect(),
    })
}

/// Describes the variants that clients can send or see.
pub(super) fn describe_variants(variants: &[Variant]) -> Vec<VariantDescription> {
    let public = variants
        .iter()
        .filter(|it| !it.is_internal && !it.is_retired);
    let describe = |it: &Variant| VariantDescription {
        name: it.name.clone(),
        description: it.description.clone(),
        schema: it.schema.clone(),
        version: it.version,
    };
    public.map(describe).collect()
}

/// Compiled JSON Schemas of commands, events or rejections. Variants with a Standard Schema are left out,
/// because the JavaScript engine validates them.
#[derive(Debug)]
pub(super) struct VariantSchemas(CommandSchemas);

impl VariantSchemas {
    pub(super) fn compile(owner: &'static str, variants: &[Variant]) -> Result<Self, SchemaError> {
        let plain = variants.iter().filter(|it| !it.is_standard);
        let documents = plain.map(|it| (it.name.clone(), it.schema.clone()));
        CommandSchemas::of_documents(owner, documents).map(Self)
    }

    pub(super) fn is_checked_without_engine(&self, name: &str) -> bool {
        self.0.has(name)
    }

    pub(super) fn check(&self, name: &str, value: &Value) -> Result<(), Mismatch> {
        self.0.check_value(name, value)
    }

    pub(super) fn check_json(&self, name: &str, json: &RawValue) -> Result<(), Mismatch> {
        match self.is_checked_without_engine(name) {
            true => self.check(name, &variant::parse_object(json.get().as_bytes())?),
            false => Ok(()),
        }
    }
}
