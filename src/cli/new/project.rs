//! The files of a new project: the template, filled in with a name and a dependency source.
//!
//! The template is a copy of `examples/guest-list`, because `cargo package` leaves out every
//! directory that has a `Cargo.toml` of its own.

use std::fmt;
use std::str::FromStr;

/// The script that installs a prebuilt RocksDB. Phalanx's own build uses the same one.
pub(super) const SETUP_SCRIPT: &str = "setup-rocksdb";

const TEMPLATE: [(&str, &str); 18] = [
    (
        ".cargo/config.toml",
        include_str!("template/cargo-config.toml.in"),
    ),
    (".dockerignore", include_str!("template/dockerignore.in")),
    (".gitignore", include_str!("template/gitignore.in")),
    ("Cargo.toml", include_str!("template/Cargo.toml.in")),
    ("Dockerfile", include_str!("template/Dockerfile.in")),
    ("README.md", include_str!("template/README.md.in")),
    ("build-dist", include_str!("../../../config/build-dist")),
    ("build.rs", include_str!("template/build.rs.in")),
    ("node.toml", include_str!("template/node.toml.in")),
    ("policy.toml", include_str!("template/policy.toml.in")),
    (SETUP_SCRIPT, include_str!("../../../scripts/setup-rocksdb")),
    ("src/app.rs", include_str!("template/src/app.rs.in")),
    ("src/lib.rs", include_str!("template/src/lib.rs.in")),
    ("src/main.rs", include_str!("template/src/main.rs.in")),
    (
        "tests/domain.rs",
        include_str!("template/tests/domain.rs.in"),
    ),
    ("tests/http.rs", include_str!("template/tests/http.rs.in")),
    (
        "tests/shapes.rs",
        include_str!("template/tests/shapes.rs.in"),
    ),
    (
        "tests/shapes/guest_list.json",
        include_str!("template/tests/shapes/guest_list.json.in"),
    ),
];

const MAX_NAME_BYTES: usize = 64;

/// Names that would break the project's build, grouped by what they clash with.
const RESERVED: [(&str, &str); 4] = [
    (
        "a Rust keyword",
        "abstract as async await become box break const continue crate do dyn else enum extern \
         false final fn for gen if impl in let loop macro match mod move mut override priv pub ref \
         return self static struct super trait true try type typeof unsafe unsized use virtual \
         where while yield",
    ),
    ("a built-in Rust crate", "alloc core proc_macro std test"),
    ("a Cargo build directory", "build deps examples incremental"),
    (
        "a crate or module that the project imports",
        "evolution jiff phalanx phalanx_actors projection schemars serde testkit thiserror",
    ),
];

/// A name that is valid for a package, a module and a directory.
#[derive(Debug, Clone)]
pub(super) struct Name(String);

/// Why a text is not a project name.
#[derive(Debug, thiserror::Error)]
pub(super) enum NameError {
    #[error(
        "a name starts with a lower-case letter and has only a-z, 0-9, `-` and `_`, \
         such as `guest-list`"
    )]
    Characters,
    #[error("a name has at most {MAX_NAME_BYTES} characters")]
    TooLong,
}

impl Name {
    /// The name with `_` for `-`, which becomes the name of the Rust crate or of the TypeScript module.
    pub(super) fn snake_case(&self) -> String {
        self.0.replace('-', "_")
    }

    /// What this name would clash with in a Rust project, if anything.
    pub(super) fn clash_in_rust(&self) -> Option<&'static str> {
        let crate_name = self.snake_case();
        RESERVED
            .iter()
            .find(|(_, words)| words.split(' ').any(|word| word == crate_name))
            .map(|(owner, _)| *owner)
    }
}

impl FromStr for Name {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let is_allowed = |c| matches!(c, 'a'..='z' | '0'..='9' | '-' | '_');
        if !text.starts_with(|c: char| c.is_ascii_lowercase()) || !text.chars().all(is_allowed) {
            return Err(NameError::Characters);
        }
        if text.len() > MAX_NAME_BYTES {
            return Err(NameError::TooLong);
        }
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// Where the project gets `phalanx` and `phalanx-actors` from.
#[derive(Debug)]
pub(super) enum Source {
    Git { url: String, rev: Option<String> },
    Path(String),
    Registry(String),
}

impl Source {
    /// The Cargo.toml dependency keys for the crate in `subdirectory`.
    fn keys(&self, subdirectory: &str) -> String {
        let key = |key: &str, value: &str| format!("{key} = {}", toml_edit::Value::from(value));
        match self {
            Self::Git { url, rev: None } => key("git", url),
            Self::Git {
                url,
                rev: Some(rev),
            } => format!("{}, {}", key("git", url), key("rev", rev)),
            Self::Path(path) => key("path", &format!("{path}{subdirectory}")),
            Self::Registry(requirement) => key("version", requirement),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.keys(""))
    }
}

/// Every file of the project, as its relative path and its text.
pub(super) fn files(name: &Name, source: &Source) -> [(&'static str, String); TEMPLATE.len()] {
    // One pass, so that braces in a path or URL are not taken for a placeholder.
    let fill = |piece: &str| match piece.split_once("}}") {
        Some(("name", rest)) => format!("{name}{rest}"),
        Some(("crate", rest)) => name.snake_case() + rest,
        Some(("phalanx", rest)) => source.keys("") + rest,
        Some(("phalanx-actors", rest)) => source.keys("/actors") + rest,
        _ => piece.to_owned(),
    };
    TEMPLATE.map(|(path, text)| (path, text.split("{{").map(fill).collect()))
}
