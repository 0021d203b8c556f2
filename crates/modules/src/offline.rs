//! Loads modules for CLI commands that read a journal or backup without a node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use phalanx_actors::format::modules::{self, Content};
use phalanx_actors::format::record::Record;
use phalanx_actors::modules::manifest::Manifest;
use phalanx_actors::modules::{Module, Revisions};
use phalanx_actors::names::StreamName;
use phalanx_actors::runtime::types::TypeRegistry;

pub use super::directory::Stored;
use phalanx_base::settings::ModuleSettings;

use super::deploy::pins;
use super::error::LoadError;
use super::loader::{EngineOptions, Installed, Loader, NewVersion};

impl Stored {
    /// Reads the newest module revision from the records of `_modules`, which must be in log order.
    pub fn of_records(records: &[Record]) -> Result<Option<Self>, LoadError> {
        let content = |stream: StreamName| {
            modules::content_of(records.iter().rfind(|it| it.stream == stream)?)
        };
        let Some(head) = content(modules::head_stream()) else {
            return Ok(None);
        };
        let missing = LoadError::Missing(head.text.clone());
        let text = |hash: &str| Some(content(modules::text_stream(hash).ok()?)?.text);
        Self::gather(head, text).map(Some).ok_or(missing)
    }
}

/// Runs the stored modules, or new versions that replace them, on its own pool of JavaScript engines.
#[derive(Debug)]
pub struct OfflineModules {
    loader: Loader,
    installed: Installed,
}

/// The compiled-in and module-defined aggregate types.
#[derive(Debug)]
pub struct OfflineTypes(Arc<TypeRegistry>);

impl OfflineTypes {
    pub fn get(&self) -> &TypeRegistry {
        &self.0
    }
}

impl OfflineModules {
    pub fn new(
        settings: &ModuleSettings,
        engines: EngineOptions,
        stored: Option<Stored>,
    ) -> Result<Self, LoadError> {
        let (loader, mut installed) = (Loader::new(settings, engines), Installed::default());
        if let Some(Stored { head, texts }) = stored {
            installed = loader.load(&head.text, &texts, &installed)?;
        }
        Ok(Self { loader, installed })
    }

    /// Activates a module in memory, without storing it. `old_types` are the aggregate types whose events were exported
    /// under the first runtime. Their modules keep that runtime, and so do those whose `api` only it runs, and those
    /// beside them that read other types without imports.
    pub fn add(
        &mut self,
        name: &str,
        source: Arc<str>,
        old_types: &BTreeSet<String>,
    ) -> Result<(), LoadError> {
        let before = &self.installed;
        if before.source(name) == Some(&source) {
            return Ok(());
        }
        let manifest = match self.loader.evaluate_old(name, &source) {
            Ok(old) if is_old(&serde_json::from_str(&old.manifest)?, old_types) => old,
            Ok(_) => self.loader.evaluate(name, &source)?,
            Err(error) => self.loader.evaluate(name, &source).or(Err(error))?,
        }
        .manifest;
        let pins = pins::assumed(before, &serde_json::from_str(&manifest)?);
        let new = NewVersion {
            name: name.to_owned(),
            number: before.index.next_number(name),
            known: None,
            source,
            manifest: pins::add(&manifest, pins)?,
            principal: None,
        };
        let (index, texts) = self
            .loader
            .propose(before, before.index.revision + 1, &[new])?;
        self.installed = self.loader.load_index(&index, texts, before)?;
        Ok(())
    }

    pub fn module(&self, name: &str) -> Option<&Module> {
        self.installed.module(name)
    }

    pub fn manifests(&self) -> impl Iterator<Item = &Manifest> {
        self.installed.active.values().map(|it| it.manifest())
    }

    /// The modules' types together with the compiled-in ones.
    pub fn types(&self, program: TypeRegistry) -> Result<OfflineTypes, LoadError> {
        let program = Arc::new(program);
        if self.installed.index.revision == 0 {
            return Ok(OfflineTypes(program));
        }
        let revision = self.installed.assemble(&Revisions::offline(program))?;
        Ok(OfflineTypes(revision.types))
    }

    /// The `_modules` streams that seed a new cluster with these modules. The stream that points to the active
    /// revision comes last.
    pub fn streams(&self) -> Vec<(StreamName, Content)> {
        let Installed {
            index,
            sha256,
            texts,
            ..
        } = &self.installed;
        let texts: BTreeMap<_, _> = (texts.iter())
            .filter_map(|(hash, text)| Some((modules::text_stream(hash).ok()?, text.to_string())))
            .collect();
        let texts = texts
            .into_iter()
            .map(|(stream, text)| (stream, Content::new(0, text)));
        let head = Content::new(index.revision, sha256.clone());
        texts
            .chain((index.revision > 0).then(|| (modules::head_stream(), head)))
            .collect()
    }
}

fn is_old(manifest: &Manifest, old_types: &BTreeSet<String>) -> bool {
    let mut sources = manifest.readers().flat_map(|(_, it)| &it.sources);
    let reads_others = sources.any(|it| manifest.aggregate(&it.name).is_none());
    manifest.api < 3
        || (manifest.aggregates.iter()).any(|it| old_types.contains(&it.name))
        || (reads_others && manifest.imports.is_empty() && !old_types.is_empty())
}
