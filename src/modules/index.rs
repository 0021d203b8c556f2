//! The index of a revision: every module with its versions, and which of them is active. It is stored as JSON.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use phalanx_actors::modules::manifest::{Manifest, ViewManifest};
use serde::{Deserialize, Serialize};

/// Versions of a module that are remembered as having led up to the active one.
const MAX_LINEAGE: usize = 100;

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

/// Adds a text, and returns its hash.
pub(super) fn add_text(texts: &mut Texts, text: Arc<str>) -> String {
    let hash = sha256(&text);
    texts.insert(hash.clone(), text);
    hash
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Index {
    /// 0 before the first deployment.
    pub(crate) revision: u64,
    pub modules: BTreeMap<String, Entry>,
    /// Every view that a module has ever had.
    views: BTreeMap<String, ViewBuild>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Entry {
    /// Version 1 first.
    pub versions: Vec<Version>,
    /// The active version, after those that led up to it and were not rolled back.
    pub(super) lineage: Vec<u64>,
    /// The revision that activated it.
    pub(super) revision: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Version {
    /// Of its source.
    pub sha256: String,
    /// The hash of its manifest.
    pub(super) manifest: String,
    pub deployed_at: Timestamp,
    pub deployed_by: Option<String>,
    /// The versions that other code's events had when it was first deployed, by `type/event`. Its handlers
    /// were written for those.
    pub(super) reads: BTreeMap<String, u16>,
}

/// A view is built under a version that only grows, so that no node mistakes the rows of a withdrawn
/// definition for those of a later one with the same declared version.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct ViewBuild {
    version: u32,
    module: String,
    /// The hash of what decides its rows, but for its handlers' code. Empty while it is not deployed.
    shape: String,
}

impl Entry {
    pub fn active_number(&self) -> u64 {
        self.lineage.last().copied().unwrap_or(0)
    }

    pub(crate) fn version(&self, number: u64) -> Option<&Version> {
        self.versions
            .get(usize::try_from(number.checked_sub(1)?).ok()?)
    }

    pub fn active(&self) -> Option<&Version> {
        self.version(self.active_number())
    }
}

impl Index {
    /// The hashes of the active sources and manifests.
    pub(super) fn active_texts(&self) -> impl Iterator<Item = &String> {
        let active = self.modules.values().filter_map(Entry::active);
        active.flat_map(|version| [&version.sha256, &version.manifest])
    }

    /// The number of the version with this source.
    pub(super) fn find(&self, name: &str, sha256: &str) -> Option<u64> {
        let versions = (1..).zip(&self.modules.get(name)?.versions);
        versions
            .into_iter()
            .find_map(|(number, it)| (it.sha256 == sha256).then_some(number))
    }

    pub(super) fn view_versions(&self) -> BTreeMap<String, u32> {
        (self
            .views
            .iter()
            .map(|(name, build)| (name.clone(), build.version)))
        .collect()
    }

    /// The index of a later revision, in which this version is active. `rebuilds` renews all of its views.
    pub(super) fn activating(
        &self,
        revision: u64,
        name: &str,
        version: Version,
        manifest: &Manifest,
        rebuilds: bool,
    ) -> Self {
        let mut next = Self {
            revision,
            ..self.clone()
        };
        let entry = next.modules.entry(name.to_owned()).or_default();
        let number = self.find(name, &version.sha256).unwrap_or_else(|| {
            entry.versions.push(version);
            entry.versions.len() as u64
        });
        let kept = entry.lineage.iter().take_while(|it| **it != number).count();
        entry.lineage.truncate(kept);
        entry.lineage.drain(..kept.saturating_sub(MAX_LINEAGE));
        entry.lineage.push(number);
        entry.revision = revision;
        for build in next.views.values_mut().filter(|it| it.module == name) {
            build.shape.clear();
        }
        for view in &manifest.views {
            let (shape, declared) = (shape(view), u32::from(view.reader.version));
            let version = match self.views.get(&view.reader.name) {
                Some(built) if built.shape == shape && !rebuilds => built.version,
                Some(built) => declared.max(built.version + 1),
                None => declared,
            };
            let build = ViewBuild {
                version,
                module: name.to_owned(),
                shape,
            };
            next.views.insert(view.reader.name.clone(), build);
        }
        next
    }
}

fn shape(view: &ViewManifest) -> String {
    let columns = view.columns.iter();
    let columns: Vec<_> = columns
        .map(|it| {
            (
                &it.name,
                it.column_type,
                it.is_nullable,
                it.is_hidden,
                it.is_searchable,
            )
        })
        .collect();
    let mut sources: Vec<_> = view.reader.sources.iter().map(|it| &it.name).collect();
    sources.sort();
    let mut shape = serde_json::json!([
        view.reader.version,
        view.key,
        columns,
        view.indexes,
        sources
    ]);
    // Any other view keeps the hash that earlier releases gave it.
    if view.is_scoped {
        shape = serde_json::json!([shape, view.is_on_demand, view.is_of_state, view.has_row]);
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
        };
        index.activating(
            index.revision + 1,
            "m",
            version,
            &serde_json::from_value(manifest).unwrap(),
            false,
        )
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
            assert_eq!(index.view_versions()["v"], built, "{source}");
        }
    }

    #[test]
    fn a_stored_index_keeps_its_form() {
        let stored = r#"{"revision":2,"modules":{"m":{"versions":[{"sha256":"a","manifest":"b","deployed_at":"1970-01-01T00:00:00Z","deployed_by":"ci","reads":{"t/E":2}}],"lineage":[1],"revision":1}},"views":{"v":{"version":3,"module":"m","shape":"c"}}}"#;
        let index: Index = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&index).unwrap(), stored);
    }
}
