//! Loads the modules of a revision from their stored source code and manifests, and connects them to the JavaScript
//! engines.

pub(crate) mod trial;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jiff::Timestamp;
use metrics::Counter;
use phalanx_actors::modules::manifest::{AggregateManifest, Manifest, ViewManifest};
use phalanx_actors::modules::{
    Activation, Module, Revision, Revisions, Script, ScriptCall, ScriptError, Writers,
};
use phalanx_base::settings::ModuleSettings;
use phalanx_engine::{Call, EngineError, Engines, Host, Limits, Loaded, Output, Program, RUNTIME};

use super::deadline::Deadline;
use super::error::LoadError;
use super::index::activations::Row;
use super::index::{Activated, Entry, Index, Texts, Version, add_text};
use super::logs::LogBuffer;

phalanx_actors::declare_metrics! {
    /// Round trips to the engines that run a module. Commands that wait together share one.
    fn module_calls(module) -> Counter = "phalanx_module_calls_total";
    /// Calls into a module that threw, exceeded a limit or returned something invalid.
    fn module_failures(module) -> Counter = "phalanx_module_failures_total";
}

/// The data format of a manifest that has a `runtime`.
pub(super) const RUNTIME_FORMAT: u32 = 7;

/// How a process runs modules.
#[derive(Debug, Clone)]
pub struct EngineOptions {
    pub host: Host,
    /// For `phalanx dev`: prints console output, repeats every command, and rebuilds states and views at each
    /// deployment.
    pub is_development: bool,
}

impl Default for EngineOptions {
    fn default() -> Self {
        Self {
            host: Host::Threads,
            is_development: false,
        }
    }
}

/// The modules of one revision.
#[derive(Debug, Default)]
pub struct Installed {
    pub index: Index,
    /// The hash of the serialized `index`.
    pub(super) sha256: String,
    pub(super) active: BTreeMap<String, Arc<Module>>,
    /// The serialized `index`, and the source code and manifests of the active modules, keyed by hash.
    pub(super) texts: Texts,
    /// The indexes, sources and manifests of the earlier revisions that still update view rows, keyed by the hashes
    /// from [`Index::former_texts`]. Some may be missing.
    pub(super) former_texts: Texts,
    /// The rows of each module's pages of activations.
    archived: BTreeMap<String, Vec<Row>>,
}

impl Installed {
    /// Looks up a source, manifest or index of active or replaced code.
    pub(super) fn any_text(&self, hash: &str) -> Option<&Arc<str>> {
        self.texts.get(hash).or_else(|| self.former_texts.get(hash))
    }

    pub fn module(&self, name: &str) -> Option<&Module> {
        self.active.get(name).map(|it| &**it)
    }

    /// The versions that a module has activated, oldest first, each with its time if that was recorded.
    pub fn activations(&self, module: &str) -> Vec<(u64, Option<Timestamp>)> {
        let Some(entry) = self.index.modules.get(module) else {
            return Vec::new();
        };
        let archived = self.archived.get(module).into_iter().flatten();
        let rows = archived.copied().chain(entry.recent_activations());
        let time = |ms: i64| Timestamp::from_millisecond(ms).ok();
        rows.map(|(_, version, ms)| (version, ms.and_then(time)))
            .collect()
    }

    /// The source of a module's active version.
    pub(super) fn source(&self, module: &str) -> Option<&Arc<str>> {
        self.texts
            .get(&self.index.modules.get(module)?.active()?.sha256)
    }

    pub(super) fn uses_earlier_snapshots(&self) -> bool {
        self.active.values().any(|it| it.uses_earlier_snapshots())
    }

    pub(super) fn ignore_earlier_snapshots(&self) {
        for module in self.active.values() {
            module.ignore_earlier_snapshots();
        }
    }

    pub(super) fn manifests(&self) -> impl Iterator<Item = (&str, &Manifest)> {
        self.active
            .iter()
            .map(|(name, module)| (name.as_str(), module.manifest()))
    }

    /// Every aggregate type, with its module's name.
    pub(super) fn aggregates(&self) -> impl Iterator<Item = (&str, &AggregateManifest)> {
        self.manifests()
            .flat_map(|(name, manifest)| manifest.aggregates.iter().map(move |it| (name, it)))
    }

    pub(super) fn aggregate(&self, kind: &str) -> Option<(&str, &AggregateManifest)> {
        self.aggregates().find(|(_, it)| it.name == kind)
    }

    /// Every view that stores rows, with its module's name.
    pub(super) fn views(&self) -> impl Iterator<Item = (&str, &ViewManifest)> {
        let views = self
            .manifests()
            .flat_map(|(name, manifest)| manifest.views.iter().map(move |it| (name, it)));
        views.filter(|(_, it)| !it.is_on_demand)
    }

    /// A view of a state cannot keep its rows, because new code would go on from states that it did not compute.
    pub(super) fn can_keep_rows(&self, view: &str) -> bool {
        !(self.views()).any(|(_, it)| it.reader.name == view && it.is_of_state)
    }

    pub(super) fn texts_not_in(&self, before: &Self) -> Texts {
        let mut texts = self.texts.clone();
        texts.retain(|hash, _| !before.texts.contains_key(hash));
        texts
    }

    pub(super) fn entry(&self, module: &str) -> &Entry {
        &self.index.modules[module]
    }

    /// Whether this revision activates a version of the module.
    pub(super) fn is_deployed(&self, module: &str) -> bool {
        (self.index.modules.get(module)).is_some_and(|it| it.revision == self.index.revision)
    }

    /// The last revision in which a view's code may have changed. This considers the view's own module, and the
    /// modules that define the aggregate types it reads.
    pub(super) fn view_code_revision(&self, name: &str) -> u64 {
        let Some((module, view)) = self.views().find(|(_, it)| it.reader.name == name) else {
            return 0;
        };
        let sources = view
            .reader
            .sources
            .iter()
            .filter_map(|it| Some(self.aggregate(&it.name)?.0));
        sources
            .chain([module])
            .map(|it| self.entry(it).revision)
            .max()
            .unwrap_or(0)
    }

    pub(super) fn assemble(&self, revisions: &Arc<Revisions>) -> Result<Revision, LoadError> {
        let modules: Vec<_> = self.active.values().cloned().collect();
        (revisions.assemble(self.index.revision, &modules, |view| {
            self.index.view_version(view)
        }))
        .map_err(LoadError::Conflicts)
    }
}

/// A module version to deploy. Its source code has already been run to obtain its manifest.
#[derive(Debug)]
pub(super) struct NewVersion {
    pub(super) name: String,
    pub(super) number: u64,
    /// Set if this version is already stored.
    pub(super) known: Option<Version>,
    pub(super) source: Arc<str>,
    pub(super) manifest: Arc<str>,
    pub(super) principal: Option<String>,
}

#[derive(Debug, Clone)]
pub(super) struct Loader {
    engines: Arc<Engines>,
    pub(super) engine_count: usize,
    pub(super) is_development: bool,
    pub(super) logs: Arc<LogBuffer>,
    is_quiet: bool,
    is_former: bool,
    deadline: Option<Arc<Deadline>>,
}

impl Loader {
    pub(super) fn new(settings: &ModuleSettings, options: EngineOptions) -> Self {
        let EngineOptions {
            host,
            is_development,
        } = options;
        let engine_count = settings.engine_count();
        let limits = Limits {
            cpu: Duration::from_millis(settings.cpu_limit_ms),
            heap_bytes: settings.heap_bytes,
            max_state_bytes: settings.state_limit(),
            is_development,
        };
        let engines = Arc::new(Engines::new(host, engine_count, limits));
        Self {
            engines,
            engine_count,
            is_development,
            logs: Arc::default(),
            is_quiet: false,
            is_former: false,
            deadline: None,
        }
    }

    /// Returns a loader for deployment checks. The modules that it loads neither log nor count their failures, so they
    /// must not be used to serve requests.
    pub(super) fn quiet(&self) -> Self {
        Self {
            is_quiet: true,
            ..self.clone()
        }
    }

    /// Returns a loader for code that has been replaced. Its modules log nothing, and can also read the events that
    /// later revisions wrote.
    pub(super) fn for_former_code(&self) -> Self {
        Self {
            is_former: true,
            ..self.quiet()
        }
    }

    /// Returns a loader whose modules log nothing and can be interrupted by `deadline`.
    pub(super) fn with_deadline(&self, deadline: &Arc<Deadline>) -> Self {
        Self {
            deadline: Some(Arc::clone(deadline)),
            ..self.quiet()
        }
    }

    /// Runs the top-level code of new source, to get its manifest. It blocks.
    pub(super) fn evaluate(&self, name: &str, source: &Arc<str>) -> Result<Loaded, EngineError> {
        let mut loaded = self.engines.load(&program(name, source, RUNTIME))?;
        // `format` comes first, because the log reads only the start of a manifest.
        let (_, fields) = loaded.manifest.split_once(',').unwrap_or_default();
        loaded.manifest = format!(r#"{{"format":{RUNTIME_FORMAT},"runtime":{RUNTIME},{fields}"#);
        Ok(loaded)
    }

    /// Like [`Self::evaluate`], for source that was deployed under the first runtime.
    pub(super) fn evaluate_old(
        &self,
        name: &str,
        source: &Arc<str>,
    ) -> Result<Loaded, EngineError> {
        self.engines
            .load(&program(name, source, 1).of_first_runtime())
    }

    /// Runs the top-level code of a stored version. It blocks.
    pub(super) fn evaluate_stored(
        &self,
        name: &str,
        source: &Arc<str>,
        manifest: &Manifest,
    ) -> Result<Loaded, EngineError> {
        self.engines.load(&stored_program(name, source, manifest))
    }

    /// The active modules in which a repeated command has had another result on this node.
    pub(super) fn impure(&self, installed: &Installed) -> Vec<String> {
        let impure = installed.manifests().filter(|(name, manifest)| {
            let program = installed
                .source(name)
                .map(|it| stored_program(name, it, manifest));
            program.is_some_and(|it| self.engines.is_impure(&it))
        });
        impure.map(|(name, _)| name.to_owned()).collect()
    }

    /// Builds the index that activates `versions`, and returns it with their sources and manifests.
    pub(super) fn propose(
        &self,
        before: &Installed,
        revision: u64,
        versions: &[NewVersion],
    ) -> Result<(Index, Texts), LoadError> {
        let (mut modules, mut texts) = (Vec::new(), Texts::new());
        for new in versions {
            let version = Version {
                sha256: add_text(&mut texts, Arc::clone(&new.source)),
                manifest: add_text(&mut texts, Arc::clone(&new.manifest)),
                deployed_at: Timestamp::now(),
                deployed_by: new.principal.clone(),
                reads: BTreeMap::new(),
                activated: None,
            };
            modules.push(Activated {
                name: &new.name,
                number: new.number,
                version: new.known.clone().unwrap_or(version),
                manifest: serde_json::from_str(&new.manifest)?,
            });
        }
        let mut index = before
            .index
            .activating(revision, &modules, self.is_development);
        // `refolded` is the last revision that changed aggregate states on purpose. It is tracked per module, so carry
        // it over when an aggregate type moves to another module.
        for module in &modules {
            let owners = module
                .manifest
                .aggregates
                .iter()
                .filter_map(|it| before.aggregate(&it.name));
            if let Some(entry) = index.modules.get_mut(module.name) {
                entry.refolded = owners
                    .filter_map(|(owner, _)| before.entry(owner).refolded)
                    .max();
                let activations = &mut entry.activations;
                for kind in &module.manifest.aggregates {
                    if before
                        .aggregate(&kind.name)
                        .is_some_and(|(owner, _)| owner != module.name)
                    {
                        activations.adopted.insert(kind.name.clone(), revision);
                    }
                }
                activations.date(Timestamp::now());
                activations.archive(|page| add_text(&mut texts, page.into()))?;
            }
        }
        Ok((index, texts))
    }

    /// [`Self::load`] for an index that is not stored yet.
    pub(super) fn load_index(
        &self,
        index: &Index,
        mut texts: Texts,
        before: &Installed,
    ) -> Result<Installed, LoadError> {
        let hash = add_text(&mut texts, serde_json::to_string(index)?.into());
        self.load(&hash, &texts, before)
    }

    /// Like [`Self::load`], but for comparing two revisions: calls into the modules are neither logged nor counted.
    pub(super) fn load_quietly(
        &self,
        sha256: &str,
        texts: &Texts,
        before: &Installed,
    ) -> Result<Installed, LoadError> {
        let unshared = Installed {
            texts: before.texts.clone(),
            ..Installed::default()
        };
        self.quiet().load(sha256, texts, &unshared)
    }

    /// Loads the modules of the index whose hash is `sha256`. Modules already in `before` are reused, so that their
    /// aggregates stay loaded.
    pub(super) fn load(
        &self,
        sha256: &str,
        texts: &Texts,
        before: &Installed,
    ) -> Result<Installed, LoadError> {
        let mut needed = Texts::new();
        let mut text = |hash: &str| {
            let found = texts.get(hash).or_else(|| before.texts.get(hash));
            let found = found.ok_or_else(|| LoadError::Missing(hash.to_owned()))?;
            needed.insert(hash.to_owned(), Arc::clone(found));
            Ok::<_, LoadError>(Arc::clone(found))
        };
        let index: Index = serde_json::from_str(&text(sha256)?)?;
        let mut active = BTreeMap::new();
        let mut all_archived = BTreeMap::new();
        for (name, entry) in &index.modules {
            let version = entry
                .active()
                .ok_or_else(|| LoadError::Missing(sha256.to_owned()))?;
            let (source, manifest) = (text(&version.sha256)?, text(&version.manifest)?);
            let archived = entry.activations.archived(&mut text)?;
            all_archived.insert(name.clone(), archived.clone());
            let is_same = |it: &&Arc<Module>| it.revision() == entry.revision;
            if let Some(same) = before.active.get(name).filter(is_same) {
                active.insert(name.clone(), Arc::clone(same));
                continue;
            }
            let manifest: Arc<Manifest> = serde_json::from_str(&manifest)?;
            let script = EngineScript {
                engines: Arc::clone(&self.engines),
                program: stored_program(name, &source, &manifest),
                version: entry.active_number(),
                logs: (!self.is_quiet).then(|| Arc::clone(&self.logs)),
                calls: OnceLock::new(),
                deadline: self.deadline.clone(),
            };
            let mut activation =
                Activation::new(name.clone(), entry.revision, manifest, Arc::new(script));
            activation.lineage.clone_from(&entry.lineage);
            let rows = archived.into_iter().chain(entry.recent_activations());
            activation.writers = Writers {
                versions: rows
                    .map(|(revision, version, _)| (revision, version))
                    .collect(),
                adopted: entry.activations.adopted.clone(),
            };
            activation.refolded = entry.refolded.unwrap_or(0);
            activation.is_development = self.is_development;
            activation.is_former = self.is_former;
            let module = Arc::new(Module::new(activation)?);
            active.insert(name.clone(), module);
        }
        let former_texts = index.former_texts().into_iter().filter_map(|hash| {
            let text = texts.get(hash).or_else(|| before.any_text(hash))?;
            Some((hash.clone(), Arc::clone(text)))
        });
        Ok(Installed {
            former_texts: former_texts.collect(),
            index,
            sha256: sha256.to_owned(),
            active,
            texts: needed,
            archived: all_archived,
        })
    }
}

fn program(name: &str, source: &Arc<str>, runtime: u8) -> Program {
    let seed = xxhash_rust::xxh3::xxh3_64_with_seed(name.as_bytes(), runtime.into());
    let id = xxhash_rust::xxh3::xxh3_64_with_seed(source.as_bytes(), seed);
    Program::new(id, name, Arc::clone(source))
}

fn stored_program(name: &str, source: &Arc<str>, manifest: &Manifest) -> Program {
    program(name, source, manifest.runtime).stored(manifest.api, manifest.runtime)
}

#[derive(Debug)]
struct EngineScript {
    engines: Arc<Engines>,
    program: Program,
    version: u64,
    /// `None` in deployment checks and replaced code, which log nothing.
    logs: Option<Arc<LogBuffer>>,
    calls: OnceLock<Counter>,
    deadline: Option<Arc<Deadline>>,
}

impl EngineScript {
    fn count_call(&self) {
        let register = || module_calls(self.program.name().to_owned());
        if self.logs.is_some() {
            self.calls.get_or_init(register).increment(1);
        }
    }

    /// Adds what a call has printed, and its failure, to the module's log.
    fn logged(&self, result: Result<Output, EngineError>) -> Result<(String, usize), ScriptError> {
        let (name, version) = (self.program.name(), self.version);
        match result {
            Ok(output) => {
                if let Some(logs) = &self.logs {
                    logs.print(name, version, output.printed);
                }
                Ok((output.text, output.engine))
            }
            Err(EngineError::Script(failure)) => {
                if let Some(logs) = &self.logs {
                    module_failures(name.to_owned()).increment(1);
                    let detail = &failure.detail;
                    let (location, text) = detail.split_once(": ").unwrap_or((name, detail));
                    logs.print(name, version, failure.printed);
                    logs.fail(name, version, location, text);
                }
                Err(ScriptError::Failed {
                    detail: failure.detail,
                    step: failure.step,
                })
            }
            Err(error) => Err(ScriptError::Unavailable(error.to_string())),
        }
    }
}

impl Script for EngineScript {
    fn log_refusal(&self, detail: &str) {
        if let Some(logs) = &self.logs {
            let name = self.program.name();
            let text = detail.strip_prefix(&format!("{name}.js: "));
            logs.fail(
                name,
                self.version,
                &format!("{name}.js"),
                text.unwrap_or(detail),
            );
        }
    }

    fn call(&self, call: ScriptCall<'_>) -> Result<(String, usize), ScriptError> {
        if self
            .deadline
            .as_deref()
            .is_some_and(Deadline::refuses_calls)
        {
            return Err(ScriptError::Unavailable(
                "the deployment check has run out of time".to_owned(),
            ));
        }
        let ScriptCall {
            input,
            engine,
            is_long,
            is_command,
            ..
        } = call;
        self.count_call();
        let call = Call {
            input,
            engine,
            is_long,
            is_command,
        };
        self.logged(self.engines.call(&self.program, call))
    }

    fn call_batch(
        &self,
        inputs: &[String],
        engine: Option<usize>,
    ) -> Vec<Result<(String, usize), ScriptError>> {
        self.count_call();
        let results = self.engines.call_batch(&self.program, inputs, engine);
        results.into_iter().map(|it| self.logged(it)).collect()
    }

    fn fold_batch(&self, inputs: &[String]) -> Vec<Result<(String, usize), ScriptError>> {
        // Only single calls check the deadline.
        if self.deadline.is_some() {
            return Vec::new();
        }
        self.count_call();
        let results = self.engines.fold_batch(&self.program, inputs);
        results.into_iter().map(|it| self.logged(it)).collect()
    }
}
