//! `config/node.toml` and the generated pages in `docs/reference` are up to date.

use std::process::Command;

use harness::{node, repository, tools};

use crate::deploy::has_programs;

#[test]
fn the_generated_pages_are_up_to_date() {
    if !has_programs("the generated reference", &["python3"]) {
        return;
    }
    let mut python = Command::new("python3");
    python.arg(repository().join("docs/site/reference.py"));
    tools::run(python.arg("--check").arg(node::binary()));
}
