//! The tests reuse the dependencies that `make run` has compiled.

use std::collections::BTreeSet;
use std::process::Command;

use harness::repository;
use serde_json::Value;

/// Each dependency that the cargo command would compile, with its optimisation level and features.
fn plan(arguments: &str) -> BTreeSet<(String, String)> {
    let output = Command::new(env!("CARGO"))
        .args(arguments.split(' '))
        .args([
            "--release",
            "--locked",
            "-Zunstable-options",
            "--unit-graph",
        ])
        .env("RUSTC_BOOTSTRAP", "1")
        .current_dir(repository())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let graph: Value = serde_json::from_slice(&output.stdout).unwrap();
    let units = graph["units"].as_array().unwrap().iter();
    let dependencies = units.filter_map(|unit| {
        let id = unit["pkg_id"].as_str()?.strip_prefix("registry+")?;
        let how = format!("{} {}", unit["profile"]["opt_level"], unit["features"]);
        Some((id.split_once('#')?.1.to_owned(), how))
    });
    dependencies.collect()
}

#[test]
fn no_dependency_of_the_node_is_compiled_again_for_a_test() {
    let built = plan("build");
    assert!(built.iter().any(|(name, _)| name.starts_with("tokio@")));
    for part in ["", " --lib -p phalanx-benches -p phalanx-projection"] {
        let mut again = &plan(&format!("test --features phalanx/failpoints{part}")) - &built;
        again.retain(|(name, _)| built.iter().any(|(other, _)| other == name));
        assert!(
            again.is_empty(),
            "turn these features on in benches/Cargo.toml: {again:#?}"
        );
    }
}
