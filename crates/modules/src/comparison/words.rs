//! Collects the identifiers in modules' source code. A module does not declare which fields it uses, so a field is
//! assumed to be in use if its name occurs in the source.

use std::collections::HashSet;
use std::sync::{Arc, OnceLock};

use crate::loader::Installed;

/// The words in the source code of some modules. The code is split into words on the first lookup.
#[derive(Debug)]
pub(crate) struct Identifiers {
    sources: Vec<Arc<str>>,
    all: OnceLock<HashSet<String>>,
}

impl Identifiers {
    /// Collects the sources of these modules, each identified by a revision and a name.
    pub(crate) fn of(modules: &[(&Installed, &str)]) -> Self {
        let sources = modules.iter().filter_map(|(installed, name)| {
            installed
                .texts
                .get(&installed.entry(name).active()?.sha256)
                .cloned()
        });
        Self {
            sources: sources.collect(),
            all: OnceLock::new(),
        }
    }

    /// Whether the sources contain this name. A hyphenated name matches if all its parts do. Numbers never match.
    pub(crate) fn has(&self, name: &str) -> bool {
        let all = self.all.get_or_init(|| {
            let lines = self.sources.iter().flat_map(|it| it.lines());
            lines
                .filter(|line| !line.starts_with("//# sourceMappingURL="))
                .flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_' && c != '$'))
                .filter(|word| !word.chars().all(char::is_numeric))
                .map(str::to_owned)
                .collect()
        });
        name.split('-').all(|part| all.contains(part))
    }

    /// Whether the modules' source code mentions the last field name in `path`.
    pub(crate) fn has_field(&self, path: &str) -> bool {
        path.rsplit('/')
            .find(|it| *it != "*")
            .is_some_and(|name| self.has(name))
    }
}
