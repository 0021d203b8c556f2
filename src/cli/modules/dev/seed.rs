//! `phalanx dev --seed`: imports events into the data directory before the node starts.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use phalanx_actors::layout::Layout;
use phalanx_base::settings::{ModuleSettings, Settings};
use phalanx_modules::offline::{OfflineModules, OfflineTypes};

use super::data::{self, DATA_DIR};
use super::printer::say;
use crate::cli::backup::{code, import, offline};
use crate::cli::output;
use crate::node::NodeBuilder;

/// An open file of events, and the code that checks them.
pub(super) struct Seed {
    path: PathBuf,
    file: File,
    types: OfflineTypes,
    modules: OfflineModules,
}

impl Seed {
    /// Opens the file and loads the modules. Returns `None` if the directory keeps its data.
    pub(super) fn open(
        path: &Path,
        files: &[(Option<&str>, &Path)],
        node: &NodeBuilder,
        limits: &ModuleSettings,
        is_reset: bool,
    ) -> Result<Option<Self>, ExitCode> {
        let name = path.display();
        let unreadable = |error| output::unusable(&format_args!("failed to read {name}: {error}"));
        let file = File::open(path).map_err(unreadable)?;
        if !is_reset && phalanx_journal::is_data_dir(Path::new(DATA_DIR)) {
            say(&format!(
                "Did not seed from {name}, because {DATA_DIR} has data. Add --reset to delete it and seed."
            ));
            return Ok(None);
        }
        let mut reader = NodeBuilder::default();
        reader.types.clone_from(&node.types);
        reader.engines.host.clone_from(&node.engines.host);
        let (types, modules) = code::load_named(reader, limits, None, files, &BTreeSet::new())?;
        Ok(Some(Self {
            path: path.to_owned(),
            file,
            types,
            modules,
        }))
    }

    /// Imports the events and the module. `is_reset` deletes the former data, but only once the import has succeeded.
    pub(super) fn import(self, settings: &Settings, is_reset: bool) -> Result<(), ExitCode> {
        let failed = |error| output::failed(&error);
        let mut settings = settings.clone();
        if is_reset {
            settings.node.data_dir = data::prepare_replacement().map_err(failed)?.into();
        }
        let imported = offline::run(phalanx_backup::import(
            tokio::fs::File::from_std(self.file),
            &settings,
            &Layout::new(settings.cluster.shards),
            self.types.get(),
            self.modules.streams(),
            &mut |_, _| {},
        ));
        let imported = imported.map_err(|error| {
            let (name, reason) = (self.path.display(), output::printable(&error.to_string()));
            output::failed(&format_args!("nothing was seeded: {name}: {reason}"))
        })?;
        if is_reset {
            data::replace().map_err(failed)?;
        }
        say(import::describe(&imported, Path::new(DATA_DIR)).trim_end());
        Ok(())
    }
}
