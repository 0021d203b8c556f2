//! Merges the embedded defaults, a file and the environment, in increasing order of precedence. All
//! errors are reported at once.
//!
//! Invariant: the returned settings are valid, and each key has an origin.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use figment::value::{Dict, Value};

use super::app::AppLayer;
use super::check::{self, Layer};
use super::error::{Problem, ProblemKind, SettingsError};
use super::origin::Origin;
use super::rules::{self, Violation};
use super::schema::{self, Schema};
use super::values::store_address::StoreAddress;
use super::{ExtraSettings, Settings, environment, extra, file, memory, paths, protections, tree};
use crate::util::cgroup;

/// Validated settings, with the origin of each value.
#[derive(Debug, Clone)]
pub struct LoadedSettings {
    /// The validated settings.
    pub settings: Settings,
    /// The keys that [`Settings`] has no field for.
    pub extra: ExtraSettings,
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

impl LoadedSettings {
    /// Loads the defaults, then the file if one is given, then this process's environment; later sources
    /// override earlier ones. The default sizes of caches and buffers are lowered to fit the memory limit of the
    /// process's cgroup.
    ///
    /// Pass the result's `extra` field to `NodeBuilder::extra_settings`, and its `settings` field to the builder's
    /// `run` or `start`.
    ///
    /// # Errors
    /// The file is missing, unreadable or not TOML; or [`SettingsError::Invalid`] with every
    /// unknown key, bad value and broken rule.
    pub fn load(path: Option<&Path>) -> Result<Self, SettingsError> {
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
    ) -> Result<Self, SettingsError> {
        let schema = Schema::new()?;
        let mut from_file = Layer::default();
        let mut app = AppLayer::default();
        if let Some(path) = path {
            let mut entries = file::read(path)?;
            app.take_section(&mut entries, &mut from_file);
            from_file.add(entries, &schema);
        }
        let mut variables: Vec<(OsString, OsString)> = variables.into_iter().collect();
        app.take_variables(&mut variables, &mut from_file);
        let mut from_environment = environment::read(variables.iter().cloned(), &schema);
        protections::check(&variables, &mut from_file, &mut from_environment);
        let home = variables.iter().find(|(name, _)| name == "HOME");
        let home = home.map(|(_, home)| Path::new(home));
        merge(
            from_file,
            from_environment,
            app,
            home.filter(|home| home.is_absolute()),
        )
    }

    fn fit_to_cgroup(mut self) -> Result<Self, SettingsError> {
        let Some(limit) = cgroup::memory_limit() else {
            return Ok(self);
        };
        let is_set = |key: &str| self.origins.contains_key(key);
        let fitted = memory::fit(&mut self.settings, limit, is_set);
        self.memory_note = fitted.note;
        self.warnings.extend(fitted.warning);
        self.values = shown_values(&self.settings, &self.extra)?;
        Ok(self)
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
        found: impl IntoIterator<Item = (&'static str, String)>,
    ) -> Result<(), SettingsError> {
        let mut problems: Vec<Problem> = found
            .into_iter()
            .map(|(key, rule)| Violation::new(&[key], rule).into_problem(|key| self.origin(key)))
            .collect();
        sort_by_origin(&mut problems);
        refuse_if_any(problems)
    }

    /// Like [`Self::refuse_for`], for a key that is known only at run time, such as one in `[stores.NAME]`.
    #[doc(hidden)]
    pub fn refuse_for_key(&self, found: Option<(String, String)>) -> Result<(), SettingsError> {
        let problem = |(key, rule): (String, String)| {
            Violation::new(&[&key], rule).into_problem(|key| self.origin(key))
        };
        refuse_if_any(found.into_iter().map(problem).collect())
    }

    /// Every key with its value and origin, sorted by key; a list is one entry. `[app]` is left out.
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

impl Settings {
    /// Like [`LoadedSettings::load`], for applications that do not pass `extra` to the node.
    ///
    /// # Errors
    /// As for `LoadedSettings::load`, and when a key of [`ExtraSettings`] differs from its default, because the
    /// node would ignore it.
    pub fn load(path: Option<&Path>) -> Result<LoadedSettings, SettingsError> {
        Self::load_with(path, std::env::vars_os())?.fit_to_cgroup()
    }

    /// Like [`Settings::load`], but reads `variables` instead of the environment, and ignores the cgroup's
    /// memory limit.
    ///
    /// # Errors
    /// The same as [`Settings::load`].
    pub fn load_with(
        path: Option<&Path>,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<LoadedSettings, SettingsError> {
        let loaded = LoadedSettings::load_with(path, variables)?;
        let wanted = schema::to_dict(&loaded.settings, &loaded.extra)?;
        let passed_on = schema::to_dict(&loaded.settings, &ExtraSettings::default())?;
        let mut ignored = loaded.app_origins.clone();
        schema::collect_values(&wanted, "", &mut |key, value| {
            if schema::value_at(&passed_on, &key) != Some(value) {
                let origin = loaded.origin(&key);
                ignored.insert(key, origin);
            }
        });
        let problem = |(key, origin): (String, Origin)| {
            let rule = format!(
                "`{key}` would be ignored by this application; to support it, call `LoadedSettings::load` and \
                 `NodeBuilder::extra_settings`"
            );
            let kind = ProblemKind::BrokenRule { rule };
            Problem { key, origin, kind }
        };
        let mut problems: Vec<Problem> = ignored.into_iter().map(problem).collect();
        sort_by_origin(&mut problems);
        refuse_if_any(problems)?;
        Ok(loaded)
    }

    /// Validates settings that were built in code. Loaded settings are already valid.
    ///
    /// # Errors
    /// [`SettingsError::Invalid`] with every broken rule.
    pub fn validate(&self) -> Result<(), SettingsError> {
        refuse_in_program(rules::violations(self))
    }
}

impl ExtraSettings {
    /// Validates settings that were built in code.
    #[doc(hidden)]
    pub fn validate(&self) -> Result<(), SettingsError> {
        refuse_in_program(rules::extra_violations(self))
    }
}

fn refuse_in_program(violations: Vec<Violation>) -> Result<(), SettingsError> {
    let problem = |violation: Violation| violation.into_problem(|_| Origin::Program);
    refuse_if_any(violations.into_iter().map(problem).collect())
}

fn merge(
    file: Layer,
    environment: Layer,
    app: AppLayer,
    home: Option<&Path>,
) -> Result<LoadedSettings, SettingsError> {
    let mut values = schema::to_dict(&Settings::default(), &ExtraSettings::default())?;
    check::merge(&mut values, file.values);
    check::merge(&mut values, environment.values);
    let (mut settings, mut extra) =
        extra::from_values(values).map_err(SettingsError::BrokenDefaults)?;
    extra.app = app.settings;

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
    let mut resolve = |key: &str, path: &mut PathBuf| {
        let setting = format!("`{key}` = {path:?}");
        match paths::resolve(path, home) {
            Ok(None) => {}
            Ok(Some(warning)) => warnings.push(format!("{}: {setting} {warning}", origin_of(key))),
            Err(error) => violations.push(Violation::new(&[key], format!("{setting} {error}"))),
        }
    };
    for (key, path) in paths::KEYS
        .into_iter()
        .zip(paths::values(&mut settings, &mut extra))
    {
        resolve(key, path);
    }
    for (index, issuer) in settings.auth.issuers.iter_mut().enumerate() {
        for (key, path) in issuer.paths() {
            resolve(&format!("auth.issuers[{index}].{key}"), path);
        }
    }
    for (name, sink) in &mut settings.sinks {
        for (key, path) in sink.paths() {
            resolve(&format!("sinks.{name}.{key}"), path);
        }
    }
    for (name, source) in &mut extra.sources {
        for (key, path) in source.paths() {
            resolve(&format!("sources.{name}.{key}"), path);
        }
    }
    for (name, it) in &mut extra.endpoints {
        for (key, path) in [
            ("headers_file", &mut it.headers_file),
            ("ca_file", &mut it.ca_file),
        ] {
            if let Some(path) = path {
                resolve(&format!("endpoints.{name}.{key}"), path);
            }
        }
    }
    for (name, inbox) in &mut extra.inboxes {
        for path in &mut inbox.secret_files {
            resolve(&format!("inboxes.{name}.secret_files"), path);
        }
    }
    violations.extend(rules::violations(&settings));
    violations.extend(rules::extra_violations(&extra));
    violations.extend(rules::stores::conflicts(&settings, &extra));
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

    let values = shown_values(&settings, &extra)?;
    Ok(LoadedSettings {
        settings,
        extra,
        origins,
        app_origins: app.origins,
        values,
        warnings,
        memory_note: None,
    })
}

/// The values, with passwords masked.
fn shown_values(settings: &Settings, extra: &ExtraSettings) -> Result<Dict, SettingsError> {
    let (mut settings, mut extra) = (settings.clone(), extra.clone());
    let named = extra.stores.values_mut().map(|store| &mut store.url);
    for url in named.chain([&mut settings.projections.store]) {
        url.0 = StoreAddress::shown(&url.0);
    }
    schema::to_dict(&settings, &extra)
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
