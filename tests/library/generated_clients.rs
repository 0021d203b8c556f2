//! Clients that public generators make from `/openapi.json`, and the examples of `/docs`, against a
//! real node. The programs are in `tests/clients`.

mod parcel;

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::tools::{self, copy_programs, run};
use harness::{skipped, temp_dir};
use phalanx::node::Node;
use phalanx::testkit::TestNode;

use self::parcel::Parcel;

/// A node in this process, with the samples and [`Parcel`].
struct OwnNode {
    _node: TestNode,
    url: String,
    /// Holds `openapi.json` and what is generated from it.
    directory: tempfile::TempDir,
}

impl OwnNode {
    fn start() -> Self {
        let directory = temp_dir();
        let builder = Node::builder().samples().aggregate::<Parcel>();
        let node = TestNode::start_with(builder, |settings| settings.cluster.shards = 2);
        let document = node.get("/openapi.json").send().body;
        fs::write(directory.path().join("openapi.json"), document).expect("it is written");
        copy_programs(directory.path());
        Self {
            url: node.url(),
            _node: node,
            directory,
        }
    }

    fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        command.current_dir(self.directory.path());
        command.env("no_proxy", "127.0.0.1");
        command
    }
}

#[test]
fn a_generated_python_client_has_every_operation_and_typed_replies() {
    let Some(bin) = tools::python("the generated Python client") else {
        return;
    };
    let node = OwnNode::start();
    // The generator formats its output with the `ruff` that it finds on the path.
    run(node
        .command(bin.join("openapi-python-client"))
        .env("PATH", &bin)
        .args(["generate", "--path", "openapi.json", "--meta", "none"])
        .args(["--output-path", "phalanx_client", "--fail-on-warning"]));
    for check in [&["check"][..], &["format", "--diff"]] {
        let mut ruff = node.command(bin.join("ruff"));
        run(ruff.args(check).args(["--line-length=120", "client.py"]));
    }
    let mut python = node.command(bin.join("python"));
    run(python.args(["client.py", &node.url]));
}

#[test]
fn a_generated_typescript_client_is_type_checked_and_runs() {
    let Some(modules) = tools::node_modules("the generated TypeScript client") else {
        return;
    };
    let node = OwnNode::start();
    let link = node.directory.path().join("node_modules");
    std::os::unix::fs::symlink(&modules, link).expect("a link can be made");
    let mut generator = node.command(modules.join(".bin/openapi-typescript"));
    run(generator.args(["openapi.json", "--output", "api.ts"]));
    run(&mut node.command(modules.join(".bin/tsc")));
    run(node.command("node").args(["out/client.js", &node.url]));
}

#[test]
fn the_examples_of_the_docs_page_run_in_order_behind_a_path_prefix() {
    const TEST: &str = "the examples of /docs";
    if Command::new("curl").arg("--version").output().is_err() {
        return skipped(TEST, "no curl");
    }
    let Some(modules) = tools::node_modules(TEST) else {
        return;
    };
    let node = OwnNode::start();
    let link = node.directory.path().join("node_modules");
    std::os::unix::fs::symlink(&modules, link).expect("a link can be made");
    run(node.command("node").args(["docs_page.mjs", &node.url]));
}
