//! The test harness: a [`node::Node`] is a real process, a [`cluster::Cluster`] is several, a [`http::Client`] talks to
//! them, a [`workload::Workload`] sends commands and records the replies, and [`audit`] checks those replies.
//!
//! It does not depend on the product's crates: everything goes over a real socket to the real binary.
//! Invariant: no process, mount or loop device outlives the value that stands for it.

#![expect(
    missing_docs,
    missing_debug_implementations,
    reason = "only tests use this crate"
)]

mod admission;
pub mod audit;
pub mod authority;
pub mod backup;
pub mod build;
pub mod cases;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod conda;
pub mod contracts;
pub mod doctor;
pub mod engines;
pub mod erasure;
pub mod fault;
pub mod golden;
pub mod http;
pub mod inbox;
pub mod live;
pub mod load;
pub mod memory;
pub mod node;
pub mod otlp;
pub mod ports;
pub mod postgres;
pub mod probes;
pub mod receiver;
pub mod relay;
pub mod s3;
pub mod scratch_disk;
pub mod sdk;
pub mod settled;
pub mod sse;
pub mod standby;
pub mod sweep;
pub mod tables;
pub mod tools;
pub mod unique;
pub mod views;
pub mod wait;
pub mod workload;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use rand::SeedableRng as _;
use rand::rngs::StdRng;

pub use self::backup::store;

/// Prints a line that is seen even when the test runner captures the output of passing tests.
pub fn report(line: &str) {
    // One write, so that the runner's output cannot split the line. A closed standard error is no reason to fail a test.
    drop(std::io::stderr().write_all(format!("{line}\n").as_bytes()));
}

/// Prints one figure in a form that a summary can collect.
pub fn measured(what: &str, value: impl std::fmt::Display) {
    report(&format!("MEASURED: {what}: {value}"));
}

/// Says that a test did not run, and why. One line a test, so that a summary can count the lines.
///
/// `.ci/run` fails on it, unless `.ci/allowed-skips` lists it.
pub fn skipped(test: &str, why: &str) {
    report(&format!("SKIPPED: {test}: {why}").replace('\n', " "));
}

/// Whether this process may mount file systems.
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// A number from the environment, for longer runs by hand.
pub fn number_from_env(variable: &str, default: u64) -> u64 {
    match std::env::var(variable) {
        Ok(text) => text
            .parse()
            .unwrap_or_else(|_| panic!("{variable} must be a number, not {text:?}")),
        Err(_) => default,
    }
}

/// A random generator whose seed is printed; `PHALANX_SEED` repeats a run, and `make test` sets it.
pub fn seeded(test: &str) -> StdRng {
    let fresh = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(1, |since| u64::from(since.subsec_nanos()) ^ since.as_secs());
    let seed = number_from_env("PHALANX_SEED", fresh);
    report(&format!("SEED: {test}: PHALANX_SEED={seed}"));
    StdRng::seed_from_u64(seed)
}

/// The root of the checkout that these tests were compiled from.
pub fn repository() -> &'static Path {
    let mut ancestors = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    ancestors.nth(2).expect("the harness is in tests/harness")
}

/// A directory below cargo's target directory that persists between runs.
fn cache_dir() -> PathBuf {
    // Cargo gives `CARGO_TARGET_TMPDIR` to test crates only. It is `tmp` beside
    // `<profile>/build/<package>/<hash>/out/<test>`.
    let test = std::env::current_exe().expect("the test binary has a path");
    let build = test.ancestors().nth(6);
    let directory = build.map_or_else(std::env::temp_dir, |build| build.join("tmp"));
    std::fs::create_dir_all(&directory).expect("the build directory is writable");
    directory
}

/// An empty directory below cargo's target directory, removed on drop.
pub fn temp_dir() -> tempfile::TempDir {
    tempfile::Builder::new()
        .prefix("phalanx-")
        .tempdir_in(cache_dir())
        .expect("a temporary directory can be made")
}
