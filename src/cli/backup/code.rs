//! Loads the aggregate types, compiled in or from modules, for `verify`, `export` and `import`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use phalanx_base::settings::{ModuleSettings, Settings};
use phalanx_journal::Journal;
use phalanx_modules::offline::{OfflineModules, OfflineTypes, Stored};
use phalanx_modules::{LoadError, check_name};

use crate::cli::modules::bundle::source_of;
use crate::cli::modules::printable_lines;
use crate::cli::output;
use crate::node::NodeBuilder;

/// Reads the modules that are stored in a stopped node's data directory.
pub(in crate::cli) fn stored_in(data_dir: &Path) -> Option<Stored> {
    // Errors can be ignored here, because the calling command opens the journal again and reports them.
    let opened = Journal::open_read_only(data_dir).or_else(|_| Journal::open_damaged(data_dir));
    let (journal, identity) = opened.ok()?;
    Stored::in_directory(data_dir, &journal, identity.shards)
}

/// The module limits in the settings file `config`, or the defaults. Certificates and keys named in that file need
/// not exist, because a data directory may be read on another machine.
pub(in crate::cli) fn limits_in(config: Option<&Path>) -> Result<ModuleSettings, ExitCode> {
    if config.is_none() {
        return Ok(ModuleSettings::default());
    }
    let loaded = Settings::load(config).map_err(|error| output::unusable(&error))?;
    Ok(loaded.settings.modules)
}

/// Loads the `stored` modules and those in `files`. A module from a file replaces a stored one of the same name.
/// `limits.samples` is ignored: the samples stay unless a module has a type of the same name.
pub(in crate::cli) fn load(
    node: NodeBuilder,
    limits: &ModuleSettings,
    stored: Option<Stored>,
    files: &[PathBuf],
) -> Result<(OfflineTypes, OfflineModules), ExitCode> {
    let files: Vec<_> = files.iter().map(|file| named(file)).collect();
    load_named(node, limits, stored, &files, &BTreeSet::new())
}

/// Like [`load`], but each file comes with its module's name, unless that is the default. `old_types` are as for
/// [`OfflineModules::add`].
pub(in crate::cli) fn load_named(
    node: NodeBuilder,
    limits: &ModuleSettings,
    stored: Option<Stored>,
    files: &[(Option<&str>, &Path)],
    old_types: &BTreeSet<String>,
) -> Result<(OfflineTypes, OfflineModules), ExitCode> {
    let unusable = |error: LoadError| {
        output::unusable(&printable_lines(&error.to_string()).replace('\n', "\n  "))
    };
    let modules = OfflineModules::new(limits, node.engines.clone(), stored);
    let mut modules = modules.map_err(unusable)?;
    for &(name, file) in files {
        let source = source_of(file, name).map_err(|error| output::unusable(&error))?;
        check_name(&source.name).map_err(|error| output::unusable(&error))?;
        modules
            .add(&source.name, source.text.into(), old_types)
            .map_err(unusable)?;
    }
    let names = modules.manifests().flat_map(|it| &it.aggregates);
    let node = node.without_conflicting_samples(names.map(|it| it.name.as_str()));
    let program = node
        .types_for_reading()
        .map_err(|error| output::unusable(&error))?;
    Ok((modules.types(program).map_err(unusable)?, modules))
}

/// Splits `NAME=FILE`, unless the argument itself is an existing path.
pub(super) fn named(argument: &Path) -> (Option<&str>, &Path) {
    match argument.to_str().and_then(|text| text.split_once('=')) {
        Some((name, file)) if !argument.exists() => (Some(name), Path::new(file)),
        _ => (None, argument),
    }
}
