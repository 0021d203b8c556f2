//! Merges the embedded defaults, a file and the environment, in increasing order of precedence. All
//! errors are reported at once.
//!
//! Invariant: the returned settings are valid, and each key has an origin.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::Path;

use figment::value::{Dict, Value};

use super::app::AppLayer;
use super::check::{self, Layer};
use super::declaration::Setting as _;
use super::error::{Problem, ProblemKind, SettingsError};
use super::origin::Origin;
use super::rules::{self, Violation};
use super::values::store_address::StoreAddress;
use super::{Settings, environment, file, memory, paths, protections, schema, tree};
use crate::util::cgroup;

/// Validated settings, with the origin of each value.
#[derive(Debug, Clone)]
pub struct LoadedSettings {
    /// The validated settings.
    pub settings: Settings,
    origins: BTreeMap<String, Origin>,
    app_origins: BTreeMap<String, Origin>,
    values: Dict,
    warnings: Vec<String>,
    memory_note: Option<String>,
}

/// One key of [`LoadedSettings`], for a report.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    /// The key with its section, such as `http.listen`.
    pub key: String,
    /// The value; it serializes to any format.
    pub value: Value,
    /// Where the value came from.
    pub origin: Origin,
}

impl Entry {
    /// The value in TOML syntax.
    #[must_use]
    pub fn toml(&self) -> String {
        tree::to_toml(&self.value).to_string()
    }
}

impl Settings {
    /// Loads the defaults, then the file if one is given, then this process's environment; later sources
    /// override earlier ones. The default sizes of caches and buffers are lowered to fit the memory limit of the
    /// process's cgroup. The file's relative paths, and the default `node.data_dir`, start at the file's directory.
    ///
    /// Pass the result's `settings` field to `NodeBuilder::run` or `NodeBuilder::start`.
    ///
    /// # Errors
    /// The file is missing, unreadable or not TOML; or [`SettingsError::Invalid`] with every
    /// unknown key, bad value and broken rule.
    pub fn load(path: Option<&Path>) -> Result<LoadedSettings, SettingsError> {
        Self::load_with(path, std::env::vars_os())?.fit_to_cgroup()
    }

    /// Like [`Self::load`], but reads `variables` instead of the environment, and ignores the cgroup's memory
    /// limit.
    ///
    /// # Errors
    /// The same as [`Self::load`].
    pub fn load_with(
        path: Option<&Path>,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<LoadedSettings, SettingsError> {
        let mut from_file = Layer::default();
        let mut app = AppLayer::default();
        if let Some(path) = path {
            let mut entries = file::read(path)?;
            app.take_section(&mut entries, &mut from_file);
            from_file.add(entries);
        }
        let mut variables: Vec<(OsString, OsString)> = variables.into_iter().collect();
        app.take_variables(&mut variables, &mut from_file);
        let mut from_environment = environment::read(variables.iter().cloned());
        protections::check(&variables, &mut from_file, &mut from_environment);
        let home = variables.iter().find(|(name, _)| name == "HOME");
        let home = home.map(|(_, home)| Path::new(home));
        merge(
            from_file,
            from_environment,
            app,
            path.and_then(paths::directory_of).as_deref(),
            home.filter(|home| home.is_absolute()),
        )
    }

    /// Validates settings that were built in code, as a node does when it starts. Loaded settings are already valid.
    ///
    /// # Errors
    /// [`SettingsError::Invalid`] with every broken rule.
    pub fn validate(&self) -> Result<(), SettingsError> {
        let problem = |violation: Violation| violation.into_problem(|_| Origin::Program);
        refuse_if_any(rules::violations(self).into_iter().map(problem).collect())
    }
}

impl LoadedSettings {
    fn fit_to_cgroup(mut self) -> Result<Self, SettingsError> {
        let Some(limit) = cgroup::memory_limit() else {
            return Ok(self);
        };
        let is_set = |key: &str| self.origins.contains_key(key);
        let fitted = memory::fit(&mut self.settings, limit, is_set);
        self.memory_note = fitted.note;
        self.warnings.extend(fitted.warning);
        self.values = shown_values(&self.settings)?;
        Ok(self)
    }

    /// Fits `settings` to the memory limit again, now that they have inherited a count of several shards.
    #[doc(hidden)]
    pub fn fit_inherited_shards(&self, settings: &mut Settings) {
        if settings.cluster.shards > self.settings.cluster.shards.max(1)
            && let Some(limit) = cgroup::memory_limit()
            && let Some(note) =
                memory::fit(settings, limit, |key| self.origins.contains_key(key)).note
        {
            crate::info!("{note}");
        }
    }

    /// A log line listing any defaults lowered to fit the memory limit.
    #[doc(hidden)]
    pub fn memory_note(&self) -> Option<&str> {
        self.memory_note.as_deref()
    }

    /// The keys of `[app]`, which [`Self::entries`] leaves out, and where each came from.
    #[doc(hidden)]
    pub fn app_origins(&self) -> &BTreeMap<String, Origin> {
        &self.app_origins
    }

    /// Where the value of a key came from; [`Origin::Default`] for a key that nothing set.
    #[doc(hidden)]
    #[must_use]
    pub fn origin(&self, key: &str) -> Origin {
        self.origins.get(key).cloned().unwrap_or(Origin::Default)
    }

    /// Probable mistakes that do not prevent a start, such as a misspelt override variable or a path with
    /// quotes or `~`. Each is one log line.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Turns problems that the caller has found, such as a setting that names a missing file, into a settings error.
    /// Each item of `found` is a key and a message.
    ///
    /// # Errors
    /// [`SettingsError::Invalid`] with all the problems, unless `found` is empty.
    pub fn refuse_for(
        &self,
        found: impl IntoIterator<Item = (impl AsRef<str>, String)>,
    ) -> Result<(), SettingsError> {
        let mut problems: Vec<Problem> = found
            .into_iter()
            .map(|(key, rule)| {
                Violation::new(&[key.as_ref()], rule).into_problem(|key| self.origin(key))
            })
            .collect();
        sort_by_origin(&mut problems);
        refuse_if_any(problems)
    }

    /// Every key with its value and origin, sorted by key; a list is one entry. `[app]` is left out.
    #[doc(hidden)]
    #[must_use]
    pub fn entries(&self) -> Vec<Entry> {
        let mut entries = Vec::new();
        schema::collect_values(&self.values, "", &mut |key, value| {
            let origin = self.origin(&key);
            let value = value.clone();
            entries.push(Entry { key, value, origin });
        });
        entries
    }
}

fn merge(
    file: Layer,
    environment: Layer,
    app: AppLayer,
    file_directory: Option<&Path>,
    home: Option<&Path>,
) -> Result<LoadedSettings, SettingsError> {
    let mut values = schema::to_dict(&Settings::default())?;
    check::merge(&mut values, file.values);
    check::merge(&mut values, environment.values);
    let mut settings = schema::from_dict(values).map_err(SettingsError::BrokenDefaults)?;
    settings.app = app.settings;

    let mut origins = file.origins;
    for key in environment.origins.keys() {
        let block = format!("{key}[");
        origins.retain(|known, _| !known.starts_with(&block));
    }
    origins.extend(environment.origins);

    let refused: BTreeSet<String> = file
        .refused
        .into_iter()
        .chain(environment.refused)
        .collect();
    let mut problems = file.problems;
    problems.extend(environment.problems);
    let origin_of = |key: &str| origins.get(key).cloned().unwrap_or(Origin::Default);
    let mut warnings = environment.warnings;
    let mut violations = Vec::new();
    settings.visit_paths("", &mut |key, path| {
        let setting = format!("`{key}` = {path:?}");
        let directory = file_directory.filter(|_| match origin_of(key) {
            Origin::File { .. } => true,
            Origin::Default => key == paths::DATA_DIR,
            Origin::Environment { .. } | Origin::Program => false,
        });
        let resolved = paths::resolve(path, directory, home);
        let started = directory.map_or(Ok(None), |it| paths::start_at(it, key, path));
        for outcome in [resolved, started] {
            match outcome {
                Ok(None) => {}
                Ok(Some(warning)) => {
                    warnings.push(format!("{}: {setting} {warning}", origin_of(key)))
                }
                Err(error) => violations.push(Violation::new(&[key], format!("{setting} {error}"))),
            }
        }
    });
    violations.extend(rules::violations(&settings));
    problems.extend(
        violations
            .into_iter()
            .filter(|violation| !violation.touches(&refused))
            .map(|violation| violation.into_problem(origin_of)),
    );
    sort_by_origin(&mut problems);
    refuse_if_any(problems)?;
    settings
        .cluster
        .peers
        .retain(|peer| peer.id != settings.node.id);

    let values = shown_values(&settings)?;
    Ok(LoadedSettings {
        settings,
        origins,
        app_origins: app.origins,
        values,
        warnings,
        memory_note: None,
    })
}

/// The values, with passwords masked.
fn shown_values(settings: &Settings) -> Result<Dict, SettingsError> {
    let mut settings = settings.clone();
    let named = settings.stores.values_mut().map(|store| &mut store.url);
    for url in named.chain([&mut settings.projections.store]) {
        url.0 = StoreAddress::shown(&url.0);
    }
    schema::to_dict(&settings)
}

/// Sorts by line in the file, with other origins last.
fn sort_by_origin(problems: &mut [Problem]) {
    problems.sort_by_key(|problem| match &problem.origin {
        Origin::File { line, .. } => (0, *line),
        Origin::Environment { .. } => (1, 0),
        Origin::Default | Origin::Program => (2, 0),
    });
}

fn refuse_if_any(problems: Vec<Problem>) -> Result<(), SettingsError> {
    if problems.is_empty() {
        Ok(())
    } else {
        Err(SettingsError::Invalid(problems))
    }
}

impl Violation {
    /// A rule that involves several keys is reported at the first of them that was set explicitly.
    fn into_problem(self, origin_of: impl Fn(&str) -> Origin) -> Problem {
        let set = self
            .keys
            .iter()
            .find(|key| origin_of(key) != Origin::Default);
        let key = set.or(self.keys.first()).cloned().unwrap_or_default();
        Problem {
            origin: origin_of(&key),
            key,
            kind: ProblemKind::BrokenRule { rule: self.rule },
        }
    }
}

#[cfg(test)]
mod tests;
