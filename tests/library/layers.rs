//! Checks the direction of imports inside each crate, the number of files per folder, and each crate's size.
//!
//! The test reads the source text. It follows every path that starts with `crate`, `self` or
//! `super`, and skips comments, unit tests and imports that exist only for documentation.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

const MAX_FILES_PER_FOLDER: usize = 20;
const MAX_LINES_PER_CRATE: usize = 30_000;

/// Top-level modules that are exempt from layering.
const NOT_LAYERS: &[&str] = &["facade", "lib", "test_peers", "tests"];

/// The layers of each crate, lowest first. A module may import its own layer and earlier ones.
/// Modules joined by `+` are one layer. Between crates, the compiler enforces the direction.
const LAYERS: &[(&str, &str)] = &[
    ("src", "client node verify testkit cli bin"),
    (
        "crates/base/src",
        "util http_values cluster_facts claim_source timeline settings telemetry",
    ),
    ("actors/src", "runtime+modules testkit"),
    ("crates/journal/src", "format disk write read purge open"),
    (
        "crates/net/src",
        "http_client webhook_signature otlp metrics status leader_cache tls handshake rpc",
    ),
    ("crates/replication/src", "election storage network group"),
    (
        "crates/cluster/src",
        "clock membership protocol routing listing phase survey unique remote manager effects dispatch",
    ),
    (
        "crates/outbox/src",
        "error model store source_state restore message sink endpoints calls erasures context metrics delivery registry shard operations source",
    ),
    (
        "crates/projection/src",
        "state store pipeline query control",
    ),
    (
        "crates/http/src",
        "routes metrics response request api docs server",
    ),
];

/// Remaining layering violations, as (importing module, imported module). Add none.
const EXCEPTIONS: &[(&str, &str)] = &[
    ("crates/http/src/api/app", "crates/http/src/docs/openapi"),
    (
        "crates/journal/src/disk/rocks",
        "crates/journal/src/open/quarantine",
    ),
    (
        "crates/journal/src/format/mark",
        "crates/journal/src/write/shard",
    ),
    (
        "crates/journal/src/write/writer/discard",
        "crates/journal/src/open",
    ),
    (
        "crates/journal/src/write/writer/discard",
        "crates/journal/src/read/log",
    ),
    (
        "crates/projection/src/state/entry",
        "crates/projection/src/query/lookup_batcher",
    ),
];

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The files below a folder, relative to the repository.
fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(repository().join(folder)).expect("a source folder");
    let mut files = Vec::new();
    for entry in entries {
        let path = folder.join(entry.expect("a folder entry").file_name());
        if repository().join(&path).is_dir() {
            files.extend(files_below(&path));
        } else {
            files.push(path);
        }
    }
    files
}

/// The files in the `src` folders of all crates of the product.
fn source_files() -> Vec<PathBuf> {
    let folders = ["src", "actors", "crates"].map(Path::new);
    let mut files: Vec<_> = folders.into_iter().flat_map(files_below).collect();
    files.retain(|file| file.iter().any(|part| part == "src"));
    files
}

/// The lines of a file without items for tests or documentation.
/// Relies on rustfmt: a top-level item ends on an unindented line that ends with `;` or `}`.
fn product_lines(source: &str) -> Vec<&str> {
    let mut lines = Vec::new();
    let mut is_skipped = false;
    for line in source.lines() {
        if line == "#[cfg(test)]" || line == "#[cfg(doc)]" {
            is_skipped = true;
        } else if is_skipped {
            is_skipped = line.starts_with(' ') || !line.ends_with([';', '}']);
        } else {
            lines.push(line);
        }
    }
    lines
}

/// The Rust files that are not tests, with their text.
fn product_files() -> impl Iterator<Item = (PathBuf, String)> {
    let is_product = |file: &PathBuf| {
        let module = file.with_extension("");
        let is_test = module
            .iter()
            .any(|part| part == "tests" || part == "golden");
        !is_test && file.extension().is_some_and(|it| it == "rs")
    };
    source_files().into_iter().filter(is_product).map(|file| {
        let source = fs::read_to_string(repository().join(&file)).expect("a source file");
        (file, source)
    })
}

/// The folder with the `lib.rs` of the crate that holds `path`.
fn crate_root(path: &Path) -> &Path {
    let is_root = |folder: &&Path| repository().join(folder).join("lib.rs").exists();
    path.ancestors().find(is_root).expect("a crate")
}

fn split_word(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_');
    text.split_at(end.unwrap_or(text.len()))
}

/// Reads one path or use tree below `base` into `found`, and returns the text after it.
fn read_tree<'a>(text: &'a str, base: &Path, found: &mut Vec<PathBuf>) -> &'a str {
    if let Some(mut rest) = text.strip_prefix('{') {
        loop {
            rest = read_tree(rest.trim_start(), base, found);
            let end = rest.find([',', '}']).expect("a closed use list");
            if rest[end..].starts_with('}') {
                return &rest[end + 1..];
            }
            rest = &rest[end + 1..];
        }
    }
    let (word, rest) = split_word(text);
    let path = match word {
        "" => return rest,
        "self" => base.to_owned(),
        "super" => base.parent().expect("a parent module").to_owned(),
        "crate" => crate_root(base).to_owned(),
        name => base.join(name),
    };
    match rest.strip_prefix("::") {
        Some(rest) => read_tree(rest, &path, found),
        None => {
            found.push(path);
            rest
        }
    }
}

/// A module's imports from its own crate, as paths from the repository's root.
fn imports(module: &Path, source: &str) -> Vec<PathBuf> {
    let mut lines = product_lines(source);
    lines.retain(|line| !line.trim_start().starts_with("//"));
    let code = lines.join("\n");
    let mut found = Vec::new();
    let mut rest = code.as_str();
    while let Some(start) = rest.find(|c: char| c.is_alphanumeric() || c == '_') {
        let (word, after) = split_word(&rest[start..]);
        let is_path = matches!(word, "crate" | "self" | "super") && after.starts_with("::");
        rest = match is_path {
            true => read_tree(&rest[start..], module, &mut found),
            false => after,
        };
    }
    found
}

/// Every import as (module, imported path), except those of tests and of [`NOT_LAYERS`].
fn all_imports() -> Vec<(PathBuf, PathBuf)> {
    let mut all = Vec::new();
    for (file, source) in product_files() {
        let module = file.with_extension("");
        let is_root = NOT_LAYERS
            .iter()
            .any(|root| module == crate_root(&module).join(root));
        if is_root {
            continue;
        }
        all.extend(
            imports(&module, &source)
                .into_iter()
                .map(|path| (module.clone(), path)),
        );
    }
    all
}

/// The first component of `path` below `folder`.
fn part_of<'a>(folder: &str, path: &'a Path) -> Option<&'a str> {
    path.strip_prefix(folder).ok()?.iter().next()?.to_str()
}

fn layer_of(layers: &str, part: &str) -> Option<usize> {
    let holds = |layer: &str| layer.split('+').any(|name| name == part);
    layers.split(' ').position(holds)
}

fn points_upwards(module: &Path, imported: &Path) -> bool {
    LAYERS.iter().any(|(folder, layers)| {
        let layer = |path| layer_of(layers, part_of(folder, path)?);
        layer(module)
            .zip(layer(imported))
            .is_some_and(|(from, to)| from < to)
    })
}

#[test]
fn imports_point_downwards() {
    let mut upwards = all_imports();
    upwards.retain(|(module, imported)| points_upwards(module, imported));
    for (from, to) in EXCEPTIONS {
        let before = upwards.len();
        upwards.retain(|(module, imported)| module != Path::new(from) || !imported.starts_with(to));
        assert!(
            upwards.len() < before,
            "{from} no longer imports {to}: remove the exception"
        );
    }
    assert!(
        upwards.is_empty(),
        "imports from a higher layer: {upwards:#?}"
    );
}

#[test]
fn every_module_of_a_layered_folder_has_a_layer() {
    for (folder, layers) in LAYERS {
        let mut files = files_below(Path::new(folder));
        files.retain(|file| {
            crate_root(file) == Path::new(folder) && file.extension().is_some_and(|it| it == "rs")
        });
        let parts = files.iter().filter_map(|file| part_of(folder, file));
        let mut found: BTreeSet<&str> = parts.map(|part| part.trim_end_matches(".rs")).collect();
        found.retain(|part| !NOT_LAYERS.contains(part));
        let listed: BTreeSet<&str> = layers.split([' ', '+']).collect();
        assert_eq!(
            found, listed,
            "the modules of {folder} and its entry in LAYERS differ"
        );
    }
}

#[test]
fn no_source_folder_is_too_wide() {
    let files = source_files();
    let folders: BTreeSet<&Path> = files.iter().filter_map(|file| file.parent()).collect();
    for folder in folders {
        let count = files
            .iter()
            .filter(|file| file.parent() == Some(folder))
            .count();
        assert!(
            count <= MAX_FILES_PER_FOLDER,
            "{} has {count} files: add sub-folders",
            folder.display()
        );
    }
}

#[test]
fn no_crate_is_too_large() {
    let mut sizes = BTreeMap::<PathBuf, usize>::new();
    for (file, source) in product_files() {
        *sizes.entry(crate_root(&file).to_owned()).or_default() += product_lines(&source).len();
    }
    sizes.retain(|_, lines| *lines > MAX_LINES_PER_CRATE);
    assert!(sizes.is_empty(), "move a job out of {sizes:?}");
}

#[test]
fn imports_are_found_in_use_trees_and_expressions() {
    let source = "\
// crate::comment
use crate::{open, read::{self, log::Entry as E},};
#[cfg(test)]
mod tests {
    use crate::node::Node;
}
pub(crate) fn f(&self) { super::super::purge::step(); }
";
    let module = Path::new("crates/journal/src/disk/rocks");
    let found = imports(module, source);
    let expected = ["open", "read", "read/log/Entry", "purge/step"];
    assert_eq!(
        found,
        expected.map(|path| Path::new("crates/journal/src").join(path))
    );
    assert!(
        found
            .iter()
            .all(|imported| points_upwards(module, imported))
    );
    assert!(!points_upwards(
        module,
        Path::new("crates/journal/src/format")
    ));
}
