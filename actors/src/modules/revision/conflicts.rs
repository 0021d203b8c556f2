//! Finds what keeps a set of modules from running together with the definitions that are compiled into the node.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Program;
use crate::modules::contracts::{Contracts, Item, Kind, NotImported, Part};
use crate::modules::module::Module;
use crate::runtime::types::TypeRegistry;

/// A conflict between two modules, or between a module and the definitions compiled into the node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Conflict {
    /// The name is already in use.
    #[error("the module `{module}` declares the {kind} `{name}`, which already belongs to {owner}")]
    NameTaken {
        /// The module.
        module: String,
        /// What the name refers to, such as `aggregate type` or `view`.
        kind: &'static str,
        /// The conflicting name.
        name: String,
        /// Who already uses the name: the node's binary or another module.
        owner: String,
    },
    /// A view or a publication has a handler for something that does not exist.
    #[error(
        "the {reader} of the module `{module}` has a handler for {missing}, which does not exist"
    )]
    NoSource {
        /// The module with the handler.
        module: String,
        /// The view's or publication's kind and name.
        reader: String,
        /// The aggregate type or event that does not exist.
        missing: String,
    },
    /// A view or a publication uses something that its module does not import.
    #[error("in the module `{module}`, {source}")]
    NotImported {
        /// The module with the view or the publication.
        module: String,
        /// What it lacks.
        source: NotImported,
    },
    /// An import has no export.
    #[error("the module `{module}` imports {missing}, which `{owner}` does not export")]
    NotExported {
        /// The importer.
        module: String,
        /// The module that owns what is imported, or the Rust program.
        owner: String,
        /// What is imported.
        missing: String,
    },
    /// A view that mirrors an aggregate's state has a column with no matching field in the state's schema.
    #[error(
        "the view `{view}` of the module `{module}` has the column `{column}`, but the state of `{kind}` has no \
         such field; give the view a `row` function"
    )]
    NoField {
        /// The view's module.
        module: String,
        /// The view.
        view: String,
        /// The column.
        column: String,
        /// The aggregate type.
        kind: String,
    },
}

/// All conflicts. `types` has the modules' types and contracts.
pub(super) fn find(
    program: &Program,
    modules: &[Arc<Module>],
    types: &TypeRegistry,
) -> Vec<Conflict> {
    let mut conflicts = taken_names(program, modules);
    if conflicts.is_empty() {
        for module in modules {
            conflicts.extend(missing_imports(module, types.contracts()));
            conflicts.extend(missing_exports(module, modules, types.contracts()));
        }
    }
    for module in modules {
        conflicts.extend(missing_sources(module, types));
        conflicts.extend(module.views.iter().filter_map(|it| it.missing_field(types)));
    }
    conflicts.dedup();
    conflicts
}

fn missing_imports(module: &Module, contracts: &Contracts) -> Vec<Conflict> {
    let manifest = module.manifest();
    let uses = manifest.uses().into_iter();
    let missing = uses.filter_map(|part| manifest.check_use(contracts, part).err());
    let conflict = |source| Conflict::NotImported {
        module: module.code.name.clone(),
        source,
    };
    missing.map(conflict).collect()
}

/// The imports that their owner does not export. Nothing is missing from an owner that is absent.
fn missing_exports(module: &Module, all: &[Arc<Module>], contracts: &Contracts) -> Vec<Conflict> {
    let missing = module.manifest().needed_imports().filter_map(|import| {
        let part = import.part();
        let is_deployed = all.iter().any(|it| it.code.name == import.module);
        let named = is_deployed.then_some(import.module.as_str());
        let owner = contracts.owner(part).or(named)?;
        let missing = match contracts.export(part) {
            None if import.is_optional && import.kind == Kind::Event => return None,
            None => part.to_string(),
            Some(export) => withheld_fields(import, export)?,
        };
        Some(Conflict::NotExported {
            module: module.code.name.clone(),
            owner: owner.to_owned(),
            missing,
        })
    });
    missing.collect()
}

/// What an import of a state has beyond its export.
fn withheld_fields(import: &Item, export: &Item) -> Option<String> {
    let (exported, state) = (export.fields.as_ref()?, import.part());
    let Some(imported) = &import.fields else {
        return Some(format!("all of {state}"));
    };
    let field = imported.iter().find(|it| !exported.contains(it))?;
    Some(format!("the field `{field}` of {state}"))
}

fn taken_names(program: &Program, modules: &[Arc<Module>]) -> Vec<Conflict> {
    let mut owners = BTreeMap::new();
    let types = program.types.iter().map(|it| ("aggregate type", it.name));
    let views = program.projections.iter().map(|it| ("view", it.name));
    let publications = program
        .publications
        .iter()
        .map(|it| ("publication", it.name));
    let calls = program
        .types
        .call_names()
        .into_iter()
        .map(|it| ("call", it));
    let inboxes = program.types.inboxes().iter().map(|it| ("inbox", it.name));
    let transactions = program
        .types
        .transactions()
        .map(|it| ("transaction", it.name));
    let entry_points = inboxes.chain(transactions);
    let claims = program.exports.iter().filter(|it| it.kind == Kind::Claim);
    for name in types
        .chain(calls)
        .chain(claims.map(|it| ("claim", it.subject.as_str())))
        .chain(views)
        .chain(publications)
        .chain(entry_points)
    {
        owners.insert(
            name,
            "the node's binary (to reuse the name of a built-in sample, set `[modules] samples = false`)"
                .to_owned(),
        );
    }
    let mut conflicts = Vec::new();
    // Visit older modules first, so that a conflict is blamed on the newer module.
    let mut modules: Vec<_> = modules.iter().map(|module| &module.code).collect();
    modules.sort_by_key(|code| code.revision);
    for code in modules {
        let types =
            (code.manifest.aggregates.iter()).map(|it| ("aggregate type", it.name.as_str()));
        let readers = code
            .manifest
            .readers()
            .map(|(kind, it)| (kind, it.name.as_str()));
        let calls = code
            .manifest
            .calls
            .iter()
            .map(|it| ("call", it.input.name.as_str()));
        let claims = code.manifest.claims.iter().map(|it| ("claim", it.as_str()));
        for (kind, name) in types
            .chain(calls)
            .chain(claims)
            .chain(readers)
            .chain(code.manifest.entry_points())
        {
            if let Some(owner) = owners.insert(
                (kind, name),
                format!(
                    "the module `{}` (to move it between the modules, deploy both in one command)",
                    code.name
                ),
            ) {
                let (module, name) = (code.name.clone(), name.to_owned());
                conflicts.push(Conflict::NameTaken {
                    module,
                    kind,
                    name,
                    owner,
                });
            }
        }
    }
    conflicts
}

fn missing_sources(module: &Module, types: &TypeRegistry) -> Vec<Conflict> {
    let mut conflicts = Vec::new();
    for (kind, reader) in module.manifest().readers() {
        for source in &reader.sources {
            // Its imports answer for it.
            let part = Part::new(Kind::Aggregate, &source.name);
            if module.manifest().needs_import(part) {
                continue;
            }
            let missing = match types.get(&source.name) {
                None => vec![format!("the type `{}`", source.name)],
                Some(known) => (source.events.iter())
                    .filter(|event| !known.events.iter().any(|it| it.name == **event))
                    .map(|event| format!("the event `{event}` of `{}`", source.name))
                    .collect(),
            };
            conflicts.extend(missing.into_iter().map(|missing| Conflict::NoSource {
                module: module.code.name.clone(),
                reader: format!("{kind} `{}`", reader.name),
                missing,
            }));
        }
    }
    conflicts
}
