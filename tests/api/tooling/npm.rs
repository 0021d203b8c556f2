//! The SDK's own tests, the launcher of the npm package, and what `scripts/npm` refuses. The acceptance test in
//! `tests/cluster/modules` installs the packages of a real node.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use harness::tools::{run, try_run};
use harness::{skipped, temp_dir};

use super::{source, write_script};

/// One of the checkout's `scripts`.
pub(crate) fn script(name: &str) -> Command {
    let mut command = Command::new(source("scripts").join(name));
    command.env(
        "SDK_TOOLS",
        Path::new(env!("CARGO_TARGET_TMPDIR")).join("sdk"),
    );
    command
}

/// Whether npm can install packages here; else the test is skipped.
pub(crate) fn has_sdk_tools(test: &str) -> bool {
    let installed = try_run(script("sdk").arg("install"));
    let skip = |error: &std::io::Error| skipped(test, &error.to_string().replace('\n', " "));
    installed.inspect_err(skip).is_ok()
}

#[test]
fn the_tests_of_the_sdk_pass() {
    if has_sdk_tools("the SDK's tests") {
        run(script("sdk").arg("test"));
    }
}

#[test]
fn a_story_and_planted_slips_give_the_same_in_the_sdk_and_on_a_node() {
    if has_sdk_tools("the SDK's world against a node") {
        let node = harness::node::binary();
        run(script("sdk").arg("parity").env("PHALANX", node));
    }
}

#[test]
fn the_launcher_becomes_the_node_of_its_platform_or_names_the_missing_package() {
    let directory = temp_dir();
    let modules = directory.path().join("a project/node_modules");
    fs::create_dir_all(modules.join(".bin")).unwrap();
    let mut install = Command::new("install");
    install.arg("-D").arg(source("config/npm/phalanx"));
    run(install.arg(modules.join("phalanx-server/phalanx")));
    let launcher = modules.join(".bin/phalanx");
    std::os::unix::fs::symlink("../phalanx-server/phalanx", &launcher).unwrap();

    let alone = Command::new(&launcher).output().unwrap();

    let message = String::from_utf8(alone.stderr).unwrap();
    assert_eq!(alone.status.code(), Some(1), "{message}");
    let package = message
        .split(' ')
        .find(|word| word.starts_with("phalanx-server-linux-"));
    let program = modules
        .join(package.expect("it names the package"))
        .join("phalanx");
    write_script(&program, r#"echo "$$ $# $2"; exit 3"#);

    let mut command = Command::new(&launcher);
    let child = command
        .args(["serve", "a b"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();

    // The node keeps the launcher's process id, so it gets every signal.
    let expected = format!("{} 2 a b\n", child.id());
    let output = child.wait_with_output().unwrap();
    assert_eq!(String::from_utf8(output.stdout).unwrap(), expected);
    assert_eq!(output.status.code(), Some(3));
}

#[test]
fn only_a_node_of_this_version_is_packed() {
    if Command::new("npm").arg("--version").output().is_err() {
        return skipped("packing for npm", "no npm");
    }
    let directory = temp_dir();
    let packages = directory.path().join("packages");
    for (binary, cause) in [
        ("/bin/true", "is not Phalanx"),
        ("/missing", "not an executable file"),
    ] {
        let error = try_run(script("npm").arg(&packages).arg(binary)).unwrap_err();

        assert!(error.to_string().contains(cause), "{error}");
        assert!(!packages.exists());
    }
}
