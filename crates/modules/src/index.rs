//! The index of a revision: every module with its versions, and which of them is active. It is stored as JSON.
//!
//! An index requires data format 4 only if it links to a page of archived versions.

pub(super) mod activations;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use phalanx_actors::modules::ViewVersion;
use phalanx_actors::modules::manifest::{ColumnManifest, Manifest, ViewManifest};
use serde::{Deserialize, Serialize};

use self::activations::{Activations, Row};

/// How many predecessors of a module's active version are remembered.
const MAX_LINEAGE: usize = 100;
/// The maximum number of versions that the index lists per module. Older ones are moved to archive pages. Every
/// deployment writes the whole index to the log, so without this limit the log would grow quadratically.
const MAX_LISTED_VERSIONS: usize = 32;

/// Sources, manifests and indexes by their SHA-256.
pub(super) type Texts = BTreeMap<String, Arc<str>>;

pub(super) fn sha256(text: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    digest
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// Stores `text` under its hash, and returns the hash.
pub(super) fn add_text(texts: &mut Texts, text: Arc<str>) -> String {
    let hash = sha256(&text);
    texts.insert(hash.clone(), text);
    hash
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Index {
    /// Must be the first field, because the required data format is detected from the start of the serialized JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    format: Option<u32>,
    /// 0 before the first deployment.
    pub(crate) revision: u64,
    pub modules: BTreeMap<String, Entry>,
    /// Every view that a module has ever had.
    views: BTreeMap<String, ViewBuild>,
    /// The earlier revisions whose states and view rows are compared with the new code's in the background after a
    /// deployment. Oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) baselines: Vec<Baseline>,
    /// The type and name of each event whose stored data may hold more than its schema describes, for
    /// example after a rollback.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) narrowed: BTreeSet<(String, String)>,
    /// Earlier revisions whose code still updates the view rows that it built, oldest first. Release 0.4.0 drops this
    /// field when it handles a deployment, and those rows then stop updating.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) formers: Vec<Former>,
}

/// An earlier revision whose code built rows that a node may still serve.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Former {
    /// The hash of the revision's `Index`.
    pub(super) index: String,
    /// The hashes of the revision's module sources and manifests.
    pub(super) texts: Vec<String>,
    /// The version of each view whose rows the revision built.
    pub(super) views: BTreeMap<String, u32>,
}

/// An earlier revision whose states and view rows may still be in use.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Baseline {
    pub(super) revision: u64,
    /// The hash of the revision's `Index`.
    pub(super) index: String,
    /// If set, a view is not rebuilt even when the new code and this revision's code produce different rows for it.
    pub(super) keeps_rows: bool,
}

/// Consecutive versions of a module.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Versions {
    versions: Vec<Version>,
    /// The number of archived versions before these, and the hash of the newest archive page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) earlier: Option<(u64, String)>,
}

impl Versions {
    fn first(&self) -> u64 {
        self.earlier.as_ref().map_or(0, |(count, _)| *count) + 1
    }

    pub(super) fn numbered(&self) -> impl Iterator<Item = (u64, &Version)> {
        (self.first()..).zip(&self.versions)
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Entry {
    #[serde(flatten)]
    pub(super) recent: Versions,
    /// The active version's predecessors, excluding rolled-back ones, followed by the active version.
    pub(super) lineage: Vec<u64>,
    /// The revision that activated the active version.
    pub(super) revision: u64,
    /// A copy of the active version, for when it has been archived and `recent` no longer lists it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restored: Option<Version>,
    /// The newest revision that deliberately changed how events fold into states, without changing `stateVersion`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) refolded: Option<u64>,
    /// The last revision deployed with the `refold` option, or 0 if there was none. Set only once a deployment that
    /// adds state fields has overwritten `refolded`. While this is `None`, `refolded` itself holds that revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) declared_refold: Option<u64>,
    /// Release 0.6.0 drops this field when it handles a deployment.
    #[serde(default, skip_serializing_if = "Activations::is_empty")]
    pub(super) activations: Activations,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Version {
    /// The hash of the module's source.
    pub sha256: String,
    /// The hash of the module's manifest.
    pub(super) manifest: String,
    pub deployed_at: Timestamp,
    pub deployed_by: Option<String>,
    /// For events defined outside this module, the versions that its handlers were written for, keyed by `type/event`.
    /// Only releases up to 0.6.0 have recorded them; later versions have imports.
    pub(super) reads: BTreeMap<String, u16>,
    /// The newest revision that is known to have activated this version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) activated: Option<u64>,
}

/// The version under which a view's rows are stored. It only increases, so rows from different definitions of the view
/// are never mixed, even if those definitions declare the same version.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct ViewBuild {
    version: u32,
    module: String,
    /// The hash of the view's definition, excluding handler code. Empty if no active module defines the view.
    shape: String,
    /// See [`ViewVersion::kept`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kept: Option<u64>,
}

impl Entry {
    pub fn active_number(&self) -> u64 {
        self.lineage.last().copied().unwrap_or(0)
    }

    pub fn latest_number(&self) -> u64 {
        self.recent.first() + self.recent.versions.len() as u64 - 1
    }

    pub fn active(&self) -> Option<&Version> {
        let listed = self
            .recent
            .numbered()
            .find(|(number, _)| *number == self.active_number());
        listed
            .map(|(_, version)| version)
            .or(self.restored.as_ref())
    }

    /// The activations that are in no page. An index of an earlier release tells only the last of each listed version.
    pub(super) fn recent_activations(&self) -> Vec<Row> {
        if !self.activations.is_empty() {
            return self.activations.recent.clone();
        }
        let listed = self.recent.numbered();
        let listed = listed.filter_map(|(number, it)| Some((it.activated?, number)));
        let active = self.lineage.last().map(|number| (self.revision, *number));
        let known: BTreeMap<u64, u64> = listed.chain(active).collect();
        let rows = known.into_iter();
        rows.map(|(revision, number)| (revision, number, None))
            .collect()
    }

    /// Makes `version` the active one as of `revision`. `number` is an existing version number, or the next unused one.
    fn activate(&mut self, revision: u64, number: u64, mut version: Version) {
        self.activations.recent = self.recent_activations();
        self.activations.recent.push((revision, number, None));
        (version.activated, self.restored, self.revision) = (Some(revision), None, revision);
        match number.checked_sub(self.recent.first()) {
            None => self.restored = Some(version),
            Some(at) => match self.recent.versions.get_mut(at as usize) {
                Some(listed) => *listed = version,
                None => self.recent.versions.push(version),
            },
        }
        let kept = self.lineage.iter().take_while(|it| **it != number).count();
        self.lineage.truncate(kept);
        self.lineage.drain(..kept.saturating_sub(MAX_LINEAGE));
        self.lineage.push(number);
    }

    /// Records that the active version computes different states from the same events. This invalidates the snapshots
    /// and recorded states that other versions of the module wrote.
    pub(super) fn refold(&mut self) {
        (self.lineage, self.refolded) = (vec![self.active_number()], Some(self.revision));
    }
}

/// A version that a revision activates.
#[derive(Debug)]
pub(super) struct Activated<'a> {
    pub(super) name: &'a str,
    pub(super) number: u64,
    pub(super) version: Version,
    pub(super) manifest: Manifest,
}

impl Index {
    /// The hashes of the active sources and manifests, and of the pages of activations.
    pub(super) fn active_texts(&self) -> impl Iterator<Item = &String> {
        let active = self.modules.values().filter_map(Entry::active);
        let code = active.flat_map(|version| [&version.sha256, &version.manifest]);
        code.chain(self.modules.values().flat_map(|it| &it.activations.pages))
    }

    /// The hashes of the indexes, sources and manifests of the earlier revisions in `formers`. A node can run even if
    /// these texts are missing.
    pub(super) fn former_texts(&self) -> BTreeSet<&String> {
        let formers = self.formers.iter();
        formers
            .flat_map(|it| it.texts.iter().chain([&it.index]))
            .collect()
    }

    /// The newest revision that activated a module version. Any revisions after it changed no code.
    pub(super) fn deployed(&self) -> u64 {
        self.modules
            .values()
            .map(|it| it.revision)
            .max()
            .unwrap_or(0)
    }

    pub(super) fn next_number(&self, name: &str) -> u64 {
        self.modules.get(name).map_or(0, Entry::latest_number) + 1
    }

    pub(super) fn view_version(&self, view: &str) -> ViewVersion {
        let build = self.views.get(view);
        ViewVersion {
            version: build.map_or(1, |it| it.version),
            kept: build.and_then(|it| it.kept),
        }
    }

    pub(super) fn rebuild(&mut self, view: &str) {
        if let Some(build) = self.views.get_mut(view) {
            (build.version, build.kept) = (build.version + 1, None);
        }
    }

    /// Records that `revision` changes a view's code, but that the view keeps the rows built by the earlier code.
    pub(super) fn keep_rows(&mut self, view: &str, revision: u64) {
        if let Some(build) = self.views.get_mut(view) {
            build.kept = Some(revision);
        }
    }

    /// If a module lists too many versions, moves the older ones to an archive page in `texts`.
    pub(super) fn archive(&mut self, texts: &mut Texts) -> serde_json::Result<()> {
        for entry in self
            .modules
            .values_mut()
            .filter(|it| it.recent.versions.len() >= MAX_LISTED_VERSIONS)
        {
            // Keep the newest versions in the index, because `refuse_if_overtaken` does not read the archive.
            let moved = entry.recent.versions.len() - MAX_LISTED_VERSIONS / 4;
            entry.restored = entry.active().cloned();
            let versions = entry.recent.versions.split_off(moved);
            let hash = add_text(texts, serde_json::to_string(&entry.recent)?.into());
            entry.recent = Versions {
                versions,
                earlier: Some((entry.latest_number(), hash)),
            };
            self.format = Some(4);
        }
        Ok(())
    }

    /// Returns the index for a new revision that activates the versions in `modules`. If `rebuilds` is set, all views
    /// of those modules are rebuilt.
    pub(super) fn activating(
        &self,
        revision: u64,
        modules: &[Activated<'_>],
        rebuilds: bool,
    ) -> Self {
        let mut next = Self {
            revision,
            ..self.clone()
        };
        for module in modules {
            let entry = next.modules.entry(module.name.to_owned()).or_default();
            entry.activate(revision, module.number, module.version.clone());
            for build in next
                .views
                .values_mut()
                .filter(|it| it.module == module.name)
            {
                build.shape.clear();
            }
            for view in &module.manifest.views {
                let (shape, declared) = (shape(view), u32::from(view.reader.version));
                let (version, kept) = match self.views.get(&view.reader.name) {
                    Some(built) if built.shape == shape && !rebuilds => (built.version, built.kept),
                    Some(built) => (declared.max(built.version + 1), None),
                    None => (declared, None),
                };
                let build = ViewBuild {
                    version,
                    module: module.name.to_owned(),
                    shape,
                    kept,
                };
                next.views.insert(view.reader.name.clone(), build);
            }
        }
        next
    }
}

fn shape_of_columns(columns: &[ColumnManifest]) -> serde_json::Value {
    let shape = |it: &ColumnManifest| {
        serde_json::json!([
            it.name,
            it.column_type,
            it.is_nullable,
            it.is_hidden,
            it.is_searchable
        ])
    };
    columns.iter().map(shape).collect()
}

fn shape(view: &ViewManifest) -> String {
    let columns = shape_of_columns(&view.columns);
    let mut sources: Vec<_> = view.reader.sources.iter().map(|it| &it.name).collect();
    sources.sort();
    let mut shape = serde_json::json!([
        view.reader.version,
        view.key,
        columns,
        view.indexes,
        sources
    ]);
    // Hash these fields only for scoped views, so that other views keep their hash from earlier releases.
    if view.is_scoped {
        shape = serde_json::json!([shape, view.is_on_demand, view.is_of_state, view.has_row]);
    }
    for it in &view.links {
        shape = serde_json::json!([shape, it.name, it.column, it.view]);
    }
    for it in &view.tables {
        shape = serde_json::json!([shape, it.name, it.key, shape_of_columns(&it.columns)]);
    }
    sha256(&shape.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn activating(index: &Index, source: &str, view_version: Option<u16>) -> Index {
        let view = |version| {
            serde_json::json!({"name": "v", "description": "", "version": version, "sources": [], "codeHash": 0,
                "key": "id", "columns": [], "indexes": []})
        };
        let manifest = serde_json::json!({"description": "", "aggregates": [], "publications": [], "accepts": [],
            "views": Vec::from_iter(view_version.map(view))});
        let version = Version {
            sha256: source.to_owned(),
            manifest: "m".to_owned(),
            deployed_at: Timestamp::UNIX_EPOCH,
            deployed_by: None,
            reads: BTreeMap::new(),
            activated: None,
        };
        let module = Activated {
            name: "m",
            number: u64::from(source.as_bytes()[0] - b'a' + 1),
            version,
            manifest: serde_json::from_value(manifest).unwrap(),
        };
        index.activating(index.revision + 1, &[module], false)
    }

    #[test]
    fn a_rollback_ends_the_lineage_and_a_views_version_only_grows() {
        let mut index = Index::default();
        for (source, declared, lineage, built) in [
            ("a", Some(1), &[1][..], 1),
            ("b", Some(1), &[1, 2], 1),
            ("c", Some(2), &[1, 2, 3], 2),
            ("b", Some(1), &[1, 2], 3),
            ("d", Some(2), &[1, 2, 4], 4),
            ("e", None, &[1, 2, 4, 5], 4),
            ("d", Some(2), &[1, 2, 4], 5),
        ] {
            index = activating(&index, source, declared);
            assert_eq!(index.modules["m"].lineage, lineage, "{source}");
            assert_eq!(index.view_version("v").version, built, "{source}");
        }
    }

    #[test]
    fn activations_go_on_from_what_an_earlier_release_has_listed() {
        let mut index = Index::default();
        for source in ["a", "b", "c", "b"] {
            index = activating(&index, source, None);
        }
        let rows = |index: &Index| {
            let rows = index.modules["m"].recent_activations().into_iter();
            Vec::from_iter(rows.map(|(revision, version, _)| (revision, version)))
        };
        assert_eq!(rows(&index), [(1, 1), (2, 2), (3, 3), (4, 2)]);
        index.modules.get_mut("m").unwrap().activations = Activations::default();
        assert_eq!(rows(&index), [(1, 1), (3, 3), (4, 2)]);
        let index = activating(&index, "a", None);
        assert_eq!(rows(&index), [(1, 1), (3, 3), (4, 2), (5, 1)]);
        assert_eq!(
            serde_json::to_string(&index.modules["m"].activations).unwrap(),
            r#"{"recent":[[1,1,null],[3,3,null],[4,2,null],[5,1,null]]}"#
        );
    }

    #[test]
    fn a_stored_index_keeps_its_form() {
        let stored = r#"{"revision":2,"modules":{"m":{"versions":[{"sha256":"a","manifest":"b","deployed_at":"1970-01-01T00:00:00Z","deployed_by":"ci","reads":{"t/E":2}}],"lineage":[1],"revision":1}},"views":{"v":{"version":3,"module":"m","shape":"c"}}}"#;
        let index: Index = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&index).unwrap(), stored);
    }
}
