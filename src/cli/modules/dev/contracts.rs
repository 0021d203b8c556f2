//! Keeps the contract files of modules that are developed together in step with their sources.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use phalanx_modules::ModuleContract;

use super::say;
use crate::cli::modules::bundle::ModuleSource;
use crate::cli::modules::contract::{self, HEADER};
use crate::cli::output;

#[derive(Debug, Default)]
pub(super) struct ContractFiles {
    /// For each module, the source that was last read, and its contract.
    known: BTreeMap<String, (String, ModuleContract)>,
}

impl ContractFiles {
    /// Rewrites each `NAME.contract.ts` among `inputs`, the files that the modules import, and beside the module's
    /// `file`. If there is none, it writes that one. Returns whether a file has changed.
    pub(super) fn update(
        &mut self,
        module: &ModuleSource,
        file: &Path,
        inputs: &BTreeSet<PathBuf>,
    ) -> bool {
        // The deployment reports why a module does not load.
        let Some(contract) = self.contract(module) else {
            return false;
        };
        let name = format!("{}.contract.ts", module.name);
        let mut targets = inputs.clone();
        targets.retain(|it| it.ends_with(&name));
        let beside = file.with_file_name(&name);
        if beside.exists() || (targets.is_empty() && !contract.exports.is_empty()) {
            targets.insert(beside);
        }
        let (text, mut has_changed) = (contract::typescript(contract), false);
        for target in targets {
            has_changed |= write(&target, &text);
        }
        has_changed
    }

    fn contract(&mut self, module: &ModuleSource) -> Option<&ModuleContract> {
        let known = self.known.get(&module.name);
        if known.is_none_or(|(text, _)| *text != module.text) {
            let contract = contract::of_source(module).ok()?;
            (self.known).insert(module.name.clone(), (module.text.clone(), contract));
        }
        self.known.get(&module.name).map(|(_, contract)| contract)
    }
}

/// Returns whether the file has changed. One that somebody else has written is left alone.
fn write(file: &Path, text: &str) -> bool {
    let present = fs::read_to_string(file).unwrap_or_default();
    if present == text || !(present.is_empty() || present.starts_with(HEADER)) {
        return false;
    }
    let written = fs::write(file, text);
    match &written {
        Ok(()) => say(&format!("wrote the contract to {}", file.display())),
        Err(error) => output::message(&format_args!("failed to write {}: {error}", file.display())),
    }
    written.is_ok()
}
