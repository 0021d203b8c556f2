//! The tests reuse what `make run` and `make build` have compiled.

use std::collections::BTreeSet;
use std::process::Command;

use harness::repository;
use serde_json::Value;

const REMEDY: &str = "turn these features on in benches/Cargo.toml";

/// Each library that the cargo command would compile, with its optimisation level and features.
fn plan(arguments: &str) -> BTreeSet<(String, String)> {
    let output = Command::new(env!("CARGO"))
        .args(arguments.split(' '))
        .args(["--locked", "-Zunstable-options", "--unit-graph"])
        .env("RUSTC_BOOTSTRAP", "1")
        .current_dir(repository())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let graph: Value = serde_json::from_slice(&output.stdout).unwrap();
    let units = graph["units"].as_array().unwrap().iter();
    let libraries = units.filter(|unit| unit["mode"] == "build").map(|unit| {
        let how = format!("{} {}", unit["profile"]["opt_level"], unit["features"]);
        (unit["pkg_id"].as_str().unwrap().to_owned(), how)
    });
    libraries.collect()
}

/// The libraries of the node that the tests would compile in another way.
fn compiled_again(build: &str, test: &str) -> BTreeSet<(String, String)> {
    let built = plan(&format!("build {build}"));
    assert!(built.iter().any(|(name, _)| name.contains("#tokio@")));
    let mut again = BTreeSet::new();
    for part in ["", " --lib -p phalanx-benches -p phalanx-projection"] {
        again.extend(&plan(&format!("test {test}{part}")) - &built);
    }
    again.retain(|(name, _)| built.iter().any(|(other, _)| other == name));
    again
}

#[test]
fn no_dependency_of_the_node_is_compiled_again_for_a_test() {
    let mut again = compiled_again("--release", "--release --features phalanx/failpoints");
    again.retain(|(name, _)| name.starts_with("registry+"));
    assert!(again.is_empty(), "{REMEDY}: {again:#?}");
}

#[test]
fn nothing_of_the_quick_node_is_compiled_again_for_a_test() {
    let quick = "--profile quick --features phalanx/failpoints";
    let again = compiled_again(quick, quick);
    assert!(again.is_empty(), "{REMEDY}: {again:#?}");
}
