//! `phalanx new`: what it writes and what it refuses. `make example` builds such a project.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use harness::{build, repository};
use toml_edit::DocumentMut;

fn new(directory: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(harness::node::binary());
    command.current_dir(directory).arg("new").args(arguments);
    // Nothing is downloaded. `crate::tooling` tests the setup of RocksDB.
    command.env("ROCKSDB_COMPILE", "1").output().unwrap()
}

/// The files below `root` and their contents, without build output and runtime data.
fn files(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut files = BTreeMap::new();
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let relative = path.strip_prefix(root).unwrap();
        if matches!(
            relative.to_str(),
            Some("target" | "data" | "Cargo.lock" | ".cargo/rocksdb.toml")
        ) {
            continue;
        }
        if path.is_dir() {
            let entries = fs::read_dir(&path).unwrap();
            pending.extend(entries.map(|entry| entry.unwrap().path()));
        } else {
            files.insert(relative.to_owned(), fs::read_to_string(&path).unwrap());
        }
    }
    files
}

/// The manifest of a new project `my-shop`, written in `directory`.
fn manifest(directory: &Path, options: &[&str]) -> DocumentMut {
    let output = new(directory, &[&["my-shop"], options].concat());
    assert!(output.status.success(), "{output:?}");
    let written = files(&directory.join("my-shop"));
    assert!(written[Path::new("src/main.rs")].contains("use my_shop::"));
    written[Path::new("Cargo.toml")].parse().unwrap()
}

#[test]
fn a_new_project_equals_the_example() {
    let checkout = fs::canonicalize(repository()).unwrap();
    let directory = tempfile::tempdir().unwrap();

    let output = new(directory.path(), &["guest-list"]);

    assert!(output.status.success(), "{output:?}");
    let mut written = files(&directory.path().join("guest-list"));
    let manifest = written.get_mut(Path::new("Cargo.toml")).unwrap();
    let absolute = format!("path = \"{}", checkout.display());
    *manifest = manifest.replace(&absolute, "path = \"../..");
    assert_eq!(
        written,
        files(&checkout.join("examples/guest-list")),
        "change src/cli/new/template and examples/guest-list together"
    );
}

#[test]
fn both_crates_come_from_the_chosen_source() {
    let url = r#"file:///srv/"a\b'/{{name}}.git"#;
    let git = ["--git", url, "--rev", "v1"];
    for (options, key, value) in [
        (&git[..2], "git", url),
        (&git[..], "rev", "v1"),
        (&["--crate-version", "0.1"][..], "version", "0.1"),
    ] {
        let manifest = manifest(tempfile::tempdir().unwrap().path(), options);
        for name in ["phalanx", "phalanx-actors"] {
            assert_eq!(manifest["dependencies"][name][key].as_str(), Some(value));
        }
    }
}

#[test]
fn a_relative_path_is_made_absolute() {
    let directory = tempfile::tempdir().unwrap();
    let checkout = fs::canonicalize(repository()).unwrap();
    std::os::unix::fs::symlink(&checkout, directory.path().join("link")).unwrap();

    let manifest = manifest(directory.path(), &["--path", "link"]);

    let path = manifest["dependencies"]["phalanx-actors"]["path"].as_str();
    assert_eq!(path, checkout.join("actors").to_str());
}

#[test]
fn bad_arguments_are_refused_and_nothing_is_written() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("taken")).unwrap();
    fs::write(directory.path().join("taken/Cargo.toml"), "mine").unwrap();
    let before = files(directory.path());
    let long = "a".repeat(65);
    for (arguments, cause) in [
        (&["taken"][..], "`taken` already exists"),
        (&[""], "starts with a lower-case letter"),
        (&["1st"], "starts with a lower-case letter"),
        (&["taken/inner"], "only a-z"),
        (&[long.as_str()], "at most 64"),
        (&["match"], "a Rust keyword"),
        (&["phalanx-actors"], "that the project imports"),
        (&["shop", "--path", "taken"], "not a checkout"),
        (&["shop", "--path", "missing"], "--path missing"),
        (&["shop", "--rev", "v1"], "--git"),
        (&["shop", "--rev", "v1", "--path", "."], "cannot be used"),
        (&["shop", "--git", "x", "--path", "."], "cannot be used"),
        (&["shop", "--typescript", "--path", "."], "cannot be used"),
        (&["shop", "--sdk", "x"], "--typescript"),
        (&["shop", "--typescript", "--sdk", "x"], "read the SDK x"),
        (
            &["shop", "--typescript", "--sdk", "taken/Cargo.toml"],
            "not a packed npm package",
        ),
    ] {
        let output = new(directory.path(), arguments);

        let message = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {message}");
        assert!(message.contains(cause), "{arguments:?}: {message}");
        assert_eq!(files(directory.path()), before);
    }
}

/// `docs::modules_page` installs, tests and deploys such a project.
#[test]
fn a_typescript_project_depends_on_a_copy_of_the_sdk_beside_the_program() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let program = directory.path().join("bin/phalanx");
    fs::create_dir(directory.path().join("bin")).unwrap();
    // Copy in a child process: a file that this process has open for writing cannot be executed.
    let mut copy = Command::new("cp");
    copy.arg(harness::node::binary()).arg(&program);
    assert!(copy.status().unwrap().success());
    let new = |name: &str| {
        let mut command = Command::new(&program);
        command.current_dir(&directory).env("PATH", "");
        command
            .args(["new", name, "--typescript"])
            .output()
            .unwrap()
    };
    let sdk = format!("phalanx-sdk-{}.tgz", build::version());
    let project = directory.path().join("my-shop");

    let refused = new("my-shop");

    let message = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(2), "{message}");
    assert!(
        message.contains(&sdk) && message.contains("--sdk"),
        "{message}"
    );
    assert!(!project.exists());

    fs::write(program.with_file_name(&sdk), b"\x1f\x8b").unwrap();
    let created = new("my-shop");

    assert!(created.status.success(), "{created:?}");
    assert!(String::from_utf8_lossy(&created.stdout).contains("`phalanx` to your PATH"));
    let manifest = fs::read(project.join("package.json")).unwrap();
    let manifest: serde_json::Value = serde_json::from_slice(&manifest).unwrap();
    assert_eq!(
        manifest["dependencies"]["phalanx-sdk"],
        format!("file:vendor/{sdk}")
    );
    assert_eq!(
        fs::read(project.join("vendor").join(&sdk)).unwrap(),
        b"\x1f\x8b"
    );
    assert_eq!(
        manifest["scripts"]["deploy"],
        "tsc && phalanx deploy src/my_shop.ts"
    );
    assert!(project.join("src/my_shop.ts").is_file());
    assert!(new("match").status.success(), "only Rust reserves it");
}
