//! The profile-guided build: `build-dist` on a project of a few lines, and `scripts/train` on the node.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use harness::backup::Ran;
use harness::node::binary;
use tempfile::TempDir;

use super::{source, write, write_script};

/// Stands in for the build script of `librocksdb-sys`, and logs each compilation.
const SYS_BUILD: &str = r#"fn main() {
    println!("cargo::rerun-if-env-changed=ROCKSDB_COMPILE");
    let mut directory = std::env::var("OUT_DIR").unwrap();
    if std::env::var("ROCKSDB_COMPILE").is_ok() {
        let script = "echo rocksdb >>../log && cd \"$OUT_DIR\" &&
            echo 'int answer(void) { return 42; }' | cc -fPIC -c -x c - -o a.o && ar rc librocksdb.a a.o";
        assert!(std::process::Command::new("sh").args(["-c", script]).status().unwrap().success());
    } else {
        std::env::var("ROCKSDB_STATIC").unwrap();
        directory = std::env::var("ROCKSDB_LIB_DIR").unwrap();
    }
    println!("cargo::rustc-link-search=native={directory}\ncargo::rustc-link-lib=static=rocksdb");
}"#;

const SYS: &str = r#"unsafe extern "C" { pub safe fn answer() -> i32; }
#[inline(never)] pub fn deposit(n: u64) -> u64 { std::hint::black_box(n) + 1 }
#[inline(never)] pub fn withdraw(n: u64) -> u64 { std::hint::black_box(n) * 3 }"#;

const MAIN: &str = r#"use librocksdb_sys::*;
fn main() {
    match std::env::args().nth(1).unwrap().as_str() {
        "deposit" => (0..100_000).for_each(|n| _ = deposit(n)),
        "withdraw" => (0..100_000).for_each(|n| _ = withdraw(n)),
        "abort" => std::process::abort(),
        _ => println!("{}", answer()),
    }
}"#;

const MANIFEST: &str = "[package]\nname = 'shop'\nedition = '2024'
[features]\nserver = ['dep:librocksdb-sys']
[dependencies]\nlibrocksdb-sys = { path = 'sys', optional = true }
[profile.dist]\ninherits = 'release'\nlto = 'thin'\ndebug = 'line-tables-only'
[workspace]\n";

/// With this flag, the functions that the profile shows to be hot have a section of their own.
const CARGO_CONFIG: &str = "build.rustflags = ['-Clink-arg=-Wl,-z,keep-text-section-prefix']
env.ROCKSDB_LIB_DIR = '/prebuilt'";

struct Project {
    _directory: TempDir,
    root: PathBuf,
}

impl Project {
    fn new(build_script: &str) -> Self {
        // Outside the checkout, so that cargo does not inherit its configuration.
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("my shop");
        let sys = "[package]\nname = 'librocksdb-sys'\nedition = '2024'";
        for (file, text) in [
            ("Cargo.toml", MANIFEST),
            (".cargo/config.toml", CARGO_CONFIG),
            ("src/main.rs", MAIN),
            ("sys/Cargo.toml", sys),
            ("sys/build.rs", SYS_BUILD),
            ("sys/src/lib.rs", SYS),
            ("log", ""),
        ] {
            write(&root.join(file), text);
        }
        fs::copy(source(build_script), root.join("build.rs")).unwrap();
        // A test must not change the toolchain.
        write_script(&root.join("bin/rustup"), "exit 1");
        let project = Self {
            _directory: directory,
            root,
        };
        project.shell("$CARGO generate-lockfile").ok();
        project
    }

    fn shell(&self, script: &str) -> Ran {
        let mut command = Command::new("sh");
        let script = format!("PATH=$PWD/bin:$PATH; {script}");
        command.args(["-c", &script]).current_dir(&self.root);
        for (name, _) in std::env::vars() {
            let is_inherited = name.starts_with("CARGO_") || name.starts_with("ROCKSDB_");
            if (is_inherited && name != "CARGO_HOME") || name == "RUSTFLAGS" {
                command.env_remove(name);
            }
        }
        command.env("CARGO", env!("CARGO"));
        command.env("BUILD_DIST", source("config/build-dist"));
        Ran::of(command)
    }

    fn build(&self, variables: &str, training: &str) -> Ran {
        let training = format!("echo training >>log; {training}");
        write_script(&self.root.join("train"), &training);
        self.shell(&format!(
            r#"PGO=yes PROFILE=dist {variables} "$BUILD_DIST" train --features server"#
        ))
    }

    /// The slow steps that have run.
    fn log(&self) -> String {
        fs::read_to_string(self.root.join("log")).unwrap()
    }

    fn hot_functions(&self) -> Vec<&'static str> {
        let symbols = self.shell("objdump -t target/dist/shop | grep -F .text.hot");
        let functions = ["deposit", "withdraw"].into_iter();
        functions.filter(|it| symbols.out.contains(it)).collect()
    }

    fn assert_self_contained(&self) {
        assert_eq!(self.shell("target/dist/shop answer").ok(), "42\n");
        let dynamic = self.shell("readelf --dynamic target/dist/shop").ok();
        assert!(!dynamic.contains("PATH)"), "{dynamic}");
    }
}

#[test]
fn the_program_is_optimised_for_its_training_and_no_step_is_repeated() {
    let project = Project::new("examples/guest-list/build.rs");
    let failed = project.build("", r#""$1" deposit; exit 1"#);
    if failed.err.contains("failed to find or install") {
        return harness::skipped("a profile-guided build", "no llvm-profdata");
    }
    failed.fails(1, "the training failed");
    for (training, cause) in [
        ("true", "it must run the program"),
        (r#"ulimit -c 0; "$1" abort; "$1" deposit"#, "with SIGTERM"),
    ] {
        project.build("", training).fails(1, cause);
    }
    assert!(!project.root.join("target/dist/shop").exists());

    for function in ["deposit", "withdraw"] {
        project.build("", &format!(r#""$1" {function}"#)).ok();
        assert_eq!(project.hot_functions(), [function]);
    }

    project.assert_self_contained();
    let again = project.build("", r#""$1" withdraw"#);
    assert!(!again.err.contains("Compiling"), "{again:?}");
    again.ok();
    assert_eq!(project.hot_functions(), ["withdraw"]);
    assert_eq!(
        project.log(),
        format!("rocksdb\n{}", "training\n".repeat(5))
    );
}

#[test]
fn without_a_matching_llvm_profdata_only_pgo_no_builds() {
    let project = Project::new("build.rs");
    // As in Phalanx, the default features include RocksDB.
    let manifest = MANIFEST.replace("[features]", "[features]\ndefault = ['server']");
    let manifest = manifest.replace("lto = 'thin'", "");
    write(&project.root.join("Cargo.toml"), &manifest);
    let future = r#"[ "$1" != -vV ] && exec rustc "$@"; echo 'LLVM version: 999.0.0'"#;
    write_script(&project.root.join("bin/future-rustc"), future);
    let missing = "RUSTC=future-rustc MAMBA_EXE=false XDG_CACHE_HOME=$PWD";

    project.build(missing, "true").fails(1, "make dist PGO=no");
    project
        .build("LLVM_PROFDATA=true", "true")
        .fails(1, "true is not llvm-profdata of LLVM");
    project.build("PGO=off", "true").fails(1, "yes or no");
    assert_eq!(project.log(), "");

    project.build("PGO=no LLVM_PROFDATA=true", "true").ok();

    project.assert_self_contained();
    assert_eq!(project.log(), "rocksdb\n");
}

#[test]
fn the_training_runs_on_the_stock_node_and_leaves_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let mut train = Command::new(source("scripts/train"));
    train.arg(binary()).arg("3").env("TMPDIR", directory.path());
    // The caller's settings must not reach the nodes.
    train.env("PHALANX__CLUSTER__SHARDS", "5000");

    Ran::of(train).ok();

    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}
