//! A prebuilt RocksDB: `setup-rocksdb`, the build scripts, and its use by `phalanx new` and `scripts/dist`.
//!
//! The real cargo and linker build a project of a few lines. The installer is a script, and the library has one function.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::backup::Ran;
use harness::node::binary;
use tempfile::TempDir;

use super::{run, source, write, write_script};

/// Logs its arguments, and installs the library `$HOME/built`.
const INSTALLER: &str = r#"echo "$*" >>"$HOME/installs"
while [ "$1" != --prefix ]; do shift; done
mkdir -p "$2/conda-meta" && cp -R "$HOME/built" "$2/lib" || exit
[ ! -e "$HOME/offline" ] || exit
touch "$2/conda-meta/rocksdb-7.6.5-h0_default.json""#;

const MAIN: &str = r#"#[link(name = "rocksdb")]
unsafe extern "C" { fn rocksdb_options_create() -> *const u8; }
fn main() { assert!(!unsafe { rocksdb_options_create() }.is_null()); }"#;

/// A home directory with a stand-in for Phalanx's checkout, and a `PATH` without a real installer.
struct Machine {
    _directory: TempDir,
    home: PathBuf,
}

impl Machine {
    fn new() -> Self {
        // Outside the checkout, so that cargo does not inherit its configuration.
        let directory = tempfile::tempdir().unwrap();
        let home = directory.path().join("a \"home\", with spaces");
        let machine = Self {
            _directory: directory,
            home,
        };
        fs::create_dir_all(machine.path("bin")).unwrap();
        let link = r#"for name; do found=$(command -v "$name") && ln -s "$found" bin; done; true"#;
        let programs = "sh cat cc as ld cp flock grep ls mkdir mv readelf realpath rm sed touch";
        let mut shell = Command::new("sh");
        run(shell
            .args(["-c", link, "sh"])
            .args(programs.split(' '))
            .current_dir(&machine.home));

        machine.package("checkout/actors", "phalanx-actors", "1.0.0", "");
        machine.package("checkout/sys", "librocksdb-sys", "0.1.0+7.6.5", "");
        machine.package(
            "checkout",
            "phalanx",
            "1.0.0",
            "librocksdb-sys.path = 'sys'\n[workspace]",
        );
        let search = r#"fn main() {
            println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
            if let Ok(path) = std::env::var("ROCKSDB_LIB_DIR") { println!("cargo::rustc-link-search={path}"); }
        }"#;
        write(&machine.path("checkout/sys/build.rs"), search);
        write(&machine.path("checkout/src/main.rs"), MAIN);
        fs::create_dir(machine.path("checkout/.cargo")).unwrap();
        for file in ["build.rs", ".cargo/config.toml"] {
            fs::copy(source(file), machine.path("checkout").join(file)).unwrap();
        }
        machine.library("built", "7.6.5", "rocksdb_options_create");
        machine
    }

    fn with(installer: &str) -> Self {
        let machine = Self::new();
        write_script(&machine.path("bin").join(installer), INSTALLER);
        machine
    }

    fn path(&self, relative: &str) -> PathBuf {
        self.home.join(relative)
    }

    fn prefix(&self) -> PathBuf {
        self.path(".cache/phalanx/rocksdb-7.6.5")
    }

    fn package(&self, directory: &str, name: &str, version: &str, dependencies: &str) {
        let manifest = format!(
            "[package]\nname = '{name}'\nversion = '{version}'\nedition = '2024'\n[dependencies]\n{dependencies}"
        );
        write(&self.path(directory).join("Cargo.toml"), &manifest);
        write(&self.path(directory).join("src/lib.rs"), "");
    }

    fn library(&self, directory: &str, version: &str, function: &str) -> PathBuf {
        let directory = self.path(directory);
        let code = format!("const void *{function}(void) {{ return \"\"; }}");
        write(&directory.join("library.c"), &code);
        let name = format!("librocksdb.so.{version}");
        let mut cc = Command::new("cc");
        cc.args(["-shared", "-fPIC", "library.c", "-o", &name]);
        run(cc
            .arg(format!("-Wl,-soname,{name}"))
            .current_dir(&directory));
        std::os::unix::fs::symlink(name, directory.join("librocksdb.so")).unwrap();
        directory
    }

    /// A command that runs in `$HOME/{directory}`.
    fn command(&self, directory: &str, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        command
            .current_dir(self.path(directory))
            .env_clear()
            .env("HOME", &self.home)
            .env("PATH", self.path("bin"))
            .env("CARGO", env!("CARGO"))
            .env("RUSTC", Path::new(env!("CARGO")).with_file_name("rustc"))
            .env("CARGO_NET_OFFLINE", "true");
        command
    }

    fn setup_with(&self, variables: &[(&str, &Path)]) -> Ran {
        let mut command = self.command("checkout", source("scripts/setup-rocksdb"));
        command.envs(variables.iter().copied());
        Ran::of(command)
    }

    /// Runs `setup-rocksdb`, expects success, and returns stderr.
    fn setup(&self) -> String {
        let ran = self.setup_with(&[]);
        assert_eq!((ran.code, ran.out.as_str()), (Some(0), ""), "{ran:?}");
        ran.err
    }

    fn cargo(&self, directory: &str, arguments: &str) -> Command {
        let mut cargo = self.command(directory, env!("CARGO"));
        cargo.args(arguments.split(' '));
        cargo
    }

    fn uses_prebuilt(&self) -> bool {
        let config = fs::read_to_string(self.path("checkout/.cargo/rocksdb.toml"));
        config.is_ok_and(|text| text.contains("ROCKSDB_LIB_DIR"))
    }

    fn installs(&self) -> Vec<String> {
        let log = fs::read_to_string(self.path("installs")).unwrap_or_default();
        log.lines().map(str::to_owned).collect()
    }
}

#[test]
fn the_locked_version_is_installed_once_from_conda_forge_by_any_installer() {
    for installer in ["micromamba", "mamba", "conda"] {
        let machine = Machine::with(installer);

        machine.setup();

        assert_eq!(machine.setup(), "");
        assert!(machine.uses_prebuilt());
        let expected = format!(
            "create --quiet --yes --prefix {} --override-channels --channel conda-forge rocksdb=7.6.5=*_default",
            machine.prefix().display()
        );
        assert_eq!(machine.installs(), [expected]);
    }
}

#[test]
fn plain_cargo_builds_a_program_that_needs_no_environment_and_is_not_packed() {
    let machine = Machine::with("micromamba");
    machine.setup();

    Ran::of(machine.cargo("checkout", "build")).ok();

    let program = machine.path("checkout/target/debug/phalanx");
    run(Command::new(&program).env_clear());
    let mut dist = Command::new(source("scripts/dist"));
    dist.arg(&program).arg(machine.path("packages"));
    Ran::of(dist).fails(1, "needs a shared RocksDB");
}

#[test]
fn a_deleted_cache_is_reported_by_cargo_and_installed_again() {
    let machine = Machine::with("micromamba");
    machine.setup();
    Ran::of(machine.cargo("checkout", "build")).ok();

    fs::remove_dir_all(machine.path(".cache")).unwrap();

    Ran::of(machine.cargo("checkout", "build")).fails(101, "make setup");
    machine.setup();
    Ran::of(machine.cargo("checkout", "run")).ok();

    // Without an installer, setup must stop pointing cargo at the deleted library.
    fs::remove_dir_all(machine.path(".cache")).unwrap();
    fs::remove_file(machine.path("bin/micromamba")).unwrap();
    let said = machine.setup();
    assert!(said.contains("install micromamba or conda"), "{said}");
    assert_eq!(said.lines().count(), 1, "{said}");
    Ran::of(machine.cargo("checkout", "check")).ok();
}

#[test]
fn a_half_finished_installation_is_not_used_and_is_repeated_on_request() {
    let machine = Machine::with("micromamba");
    write(&machine.path("offline"), "");

    for _ in 0..2 {
        assert!(machine.setup().contains("failed to install"));
    }

    assert!(machine.prefix().join("lib/librocksdb.so").exists());
    assert!(!machine.uses_prebuilt());
    assert_eq!(machine.installs().len(), 1);
    fs::remove_file(machine.path("offline")).unwrap();
    fs::remove_file(machine.path("checkout/.cargo/rocksdb.toml")).unwrap();
    machine.setup();
    assert!(machine.uses_prebuilt());
    assert!(!machine.prefix().join("lib/built").exists());
}

#[test]
fn a_library_that_does_not_load_or_an_unwritable_cache_means_compiling() {
    let machine = Machine::with("micromamba");
    fs::remove_dir_all(machine.path("built")).unwrap();
    machine.library("built", "7.6.5", "something_else");
    assert!(machine.setup().contains("does not load here"));
    assert!(!machine.uses_prebuilt());

    // Not even root can make a directory below a file.
    let ran = machine.setup_with(&[("XDG_CACHE_HOME", &machine.path("installs/cache"))]);
    ran.fails(0, "failed to install");
    assert!(!machine.uses_prebuilt());
}

#[test]
fn the_users_own_choice_is_checked_and_installs_nothing() {
    let machine = Machine::with("micromamba");
    let own = machine.library("own", "7.6.9", "rocksdb_options_create");

    machine
        .setup_with(&[("ROCKSDB_COMPILE", Path::new("1"))])
        .ok();
    machine.setup_with(&[("ROCKSDB_LIB_DIR", &own)]).ok();
    run(machine
        .cargo("checkout", "run")
        .env("ROCKSDB_LIB_DIR", &own));

    let old = machine.library("old", "7.5.0", "rocksdb_options_create");
    let broken = machine.library("broken", "7.6.5", "something_else");
    for (directory, cause, cargo_notices) in [
        (Path::new("../own"), "must be an absolute path", true),
        (Path::new(""), "must be an absolute path", true),
        (&machine.home, "there is no librocksdb.so in", true),
        (&old, "has RocksDB 7.5, but Cargo.lock needs 7.6", false),
        (&broken, "does not load", false),
    ] {
        machine
            .setup_with(&[("ROCKSDB_LIB_DIR", directory)])
            .fails(1, cause);
        if cargo_notices {
            let mut cargo = machine.cargo("checkout", "check");
            cargo.env("ROCKSDB_LIB_DIR", directory);
            Ran::of(cargo).fails(101, cause);
        }
    }
    assert!(machine.installs().is_empty());
}

#[test]
fn a_new_project_and_its_clone_use_the_prebuilt_library() {
    let machine = Machine::with("micromamba");
    let registry = ["serde", "thiserror"].into_iter().zip(["1.0.0", "2.0.0"]);
    let mut patches = "[patch.crates-io]\n".to_owned();
    for (name, version) in registry {
        machine.package(name, name, version, "[features]\nderive = []\n[workspace]");
        patches += &format!("{name}.path = '{name}'\n");
    }
    write(&machine.path(".cargo/config.toml"), &patches);
    let mut new = machine.command("", binary());
    new.args(["new", "shop", "--path", "checkout"]);

    assert!(!Ran::of(new).ok().contains("setup-rocksdb"));

    write(&machine.path("shop/src/lib.rs"), "");
    write(&machine.path("shop/src/main.rs"), MAIN);
    let build_and_start = || {
        Ran::of(machine.cargo("shop", "build --features server")).ok();
        run(Command::new(machine.path("shop/target/debug/shop")).env_clear());
    };
    build_and_start();

    // A fresh git clone lacks this file.
    fs::remove_file(machine.path("shop/.cargo/rocksdb.toml")).unwrap();
    Ran::of(machine.cargo("shop", "check --features server")).fails(0, "./setup-rocksdb");
    run(&mut machine.command("shop", machine.path("shop/setup-rocksdb")));
    build_and_start();
    assert_eq!(machine.installs().len(), 1);
}

#[test]
fn a_new_project_is_kept_when_its_setup_fails() {
    let machine = Machine::new();
    let mut new = machine.command("", binary());
    new.args(["new", "shop", "--path", "checkout"])
        .env("ROCKSDB_LIB_DIR", "lib");

    let ran = Ran::of(new);

    ran.fails(0, "must be an absolute path");
    assert!(
        ran.out
            .contains("cd shop\n  ./setup-rocksdb\n  cargo test\n"),
        "{ran:?}"
    );
    assert!(machine.path("shop/Cargo.toml").exists());
}
