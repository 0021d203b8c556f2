//! The binary under test: its path, version and features.

use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;
use std::{env, fs, io};

use xxhash_rust::xxh3::xxh3_64;

use crate::backup::Ran;
use crate::node::NodeSetup;
use crate::{cache_dir, repository, skipped, temp_dir};

/// The absolute path of the binary that a variable names, if it is set.
pub fn named_by(variable: &str) -> Option<String> {
    // Cargo runs a test in its package's directory, but leaves `PWD` as the shell set it.
    let typed_in = env::var_os("PWD").map_or_else(|| repository().to_owned(), PathBuf::from);
    let path = typed_in.join(env::var_os(variable)?);
    assert!(path.is_file(), "{variable}: there is no file {path:?}");
    Some(path.display().to_string())
}

/// The binary under test.
pub fn binary() -> &'static str {
    static PATH: OnceLock<String> = OnceLock::new();
    PATH.get_or_init(|| {
        named_by("PHALANX_BINARY")
            .expect("set PHALANX_BINARY to the node under test, or let scripts/test build one")
    })
}

/// A `PATH` on which `phalanx` is the binary under test, whatever its file is called.
pub fn search_path() -> String {
    let directory = cache_dir().join(format!("bin-{:x}", xxh3_64(binary().as_bytes())));
    fs::create_dir_all(&directory).expect("the build directory is writable");
    if let Err(error) = std::os::unix::fs::symlink(binary(), directory.join("phalanx")) {
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists, "{error}");
    }
    let inherited = env::var("PATH").expect("a PATH");
    format!("{}:{inherited}", directory.display())
}

/// For example `phalanx 0.3.0 (release build with failpoints)`.
fn long_version() -> &'static str {
    static PRINTED: OnceLock<String> = OnceLock::new();
    PRINTED.get_or_init(|| {
        let mut command = Command::new(binary());
        command.arg("--version");
        Ran::of(command).ok()
    })
}

/// For example `0.3.0`.
pub fn version() -> &'static str {
    long_version().split_whitespace().nth(1).expect("a version")
}

pub fn is_optimised() -> bool {
    long_version().contains("release build")
}

pub fn has_failpoints() -> bool {
    long_version().contains("with failpoints")
}

/// Reports the test as skipped if the binary has no failpoints.
pub fn lacks_failpoints(test: &str) -> bool {
    if !has_failpoints() {
        skipped(test, "built without the feature `failpoints`");
    }
    !has_failpoints()
}

/// Reports the test as skipped if the binary has no sink of this kind: `kafka` or `nats`.
pub fn lacks_sink(test: &str, kind: &str) -> bool {
    let directory = temp_dir();
    let sink = format!("[sinks.x]\nkind = \"{kind}\"\n");
    let setup = NodeSetup::new(directory.path()).with_config(&sink);
    let refusal = Ran::of(setup.subcommand(&["check-config"])).err;
    let lacks = refusal.contains("needs a build with the cargo feature");
    if lacks {
        skipped(test, &format!("built without the feature `{kind}`"));
    }
    lacks
}
