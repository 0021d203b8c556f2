//! `phalanx deploy`, `phalanx modules` and `phalanx dev`, in a typical project directory.

mod dev;
mod hiding;
mod libraries;
mod typescript;

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use harness::backup::Ran;
use harness::http::{Client, Request, Response};
use harness::node::binary;
use harness::{temp_dir, tools};
use serde_json::Value;

use crate::cases::Fixture;

/// A module whose command `Greet` stores `greeting`, a JavaScript expression.
fn greeter(greeting: &str) -> String {
    format!(
        r#"/** @import {{ Module }} from "phalanx-sdk" */
export default {{
  api: 3,
  description: "Greets Zoë.",
  aggregates: {{door: {{
    initial: {{}},
    commands: {{Greet: {{decide: () => [{{type: "Greeted", data: {{text: {greeting}}}}}]}}}},
    events: {{Greeted: {{schema: {{type: "object"}}, evolve: state => state}}}},
  }}}},
}};
"#
    )
}

fn send(address: SocketAddr, command: &str, body: &str) -> Response {
    let request = Request::command("door", "front", command, body);
    Client::new(address).send(&request.header("Prefer", "return=representation"))
}

/// What the active version of [`greeter`] says.
fn greeting(address: SocketAddr) -> Value {
    send(address, "Greet", "{}").json()["events"][0]["data"]["text"].clone()
}

struct Project(tempfile::TempDir);

impl Project {
    fn new() -> Self {
        Self(temp_dir())
    }

    /// A project with esbuild, zod and other packages; `None` skips the test.
    fn with_packages(test: &str) -> Option<Self> {
        let (project, packages) = (Self::new(), tools::node_modules(test)?);
        std::os::unix::fs::symlink(packages, project.path("node_modules")).unwrap();
        Some(project)
    }

    fn path(&self, file: &str) -> PathBuf {
        self.0.path().join(file)
    }

    fn write(&self, file: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(file).parent().unwrap()).unwrap();
        fs::write(self.path(file), content).unwrap();
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(binary());
        command.args(line.split(' ')).current_dir(self.0.path());
        command
    }

    /// Runs a command against a node, with no program on the `PATH`.
    fn run(&self, fixture: &Fixture, line: &str) -> Ran {
        let mut command = self.command(&format!("{line} --url http://{}", fixture.node.address));
        command.env("PATH", self.path("no-programs"));
        Ran::of(command)
    }
}

/// The text as Windows PowerShell's `>` writes it.
fn utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn a_module_is_deployed_without_tools_replaced_and_rolled_back() {
    let (fixture, project) = (Fixture::new(), Project::new());
    let says = |line: &str, words: &str| {
        let text = project.run(&fixture, line).ok();
        assert!(text.contains(words), "{line}: {text}");
    };
    project.write("front-door.js", greeter("'hello'"));
    says("deploy front-door.js --dry-run", "version 1 would be");
    says("modules list", "no modules");
    says("deploy front-door.js", "front_door version 1 is active");
    assert_eq!(greeting(fixture.node.address), "hello");

    project.write("copy.js", utf16(&greeter("'hello'")));
    says("deploy copy.js --name front_door", "version 1 is active");
    project.write("front-door.js", greeter("'welcome'"));
    says("deploy front-door.js --json", r#""version":2"#);
    assert_eq!(greeting(fixture.node.address), "welcome");

    says("modules activate front_door 1", "version 1 is active");
    assert_eq!(greeting(fixture.node.address), "hello");
    says("modules show front_door", "1 (active), 2");
    says("modules show front_door", "Greets Zoë.");
    let list = project.run(&fixture, "modules list").ok();
    let row: Vec<&str> = list.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!(row[..3], ["front_door", "1", "2"]);
    assert_eq!(row[4..], ["door", "-", "-"]);
}

#[test]
fn a_refusal_says_why_and_leaves_the_active_version() {
    let (fixture, project) = (Fixture::new(), Project::new());
    let good = greeter("'hello'");
    project.write("doors.js", &good);
    project.run(&fixture, "deploy doors.js").ok();
    assert_eq!(greeting(fixture.node.address), "hello");
    project.write("broken.js", greeter("'hello' 'world'"));
    project.write("renamed.js", good.replace("Greeted", "Welcomed"));
    project.write("typed.ts", &good);
    project.write("large.js", format!("{good}//{}", "x".repeat(4 << 20)));

    for (line, code, words) in [
        ("deploy broken.js --name doors", 1, "doors.js:7"),
        (
            "deploy renamed.js --name doors",
            1,
            "\n  event-unreadable: ",
        ),
        ("deploy renamed.js --dry-run", 1, "\n  name-taken: "),
        ("deploy renamed.js --json", 1, r#""code": "name-taken""#),
        ("deploy large.js", 1, "max_source_bytes"),
        ("deploy typed.ts", 1, "npm install --save-dev esbuild"),
        ("deploy absent.js", 2, "failed to read absent.js"),
        ("deploy doors.js --name Doors", 2, "characters from a-z"),
        ("modules show windows", 1, "`phalanx modules list"),
        ("modules activate doors 2", 1, "unknown-module"),
    ] {
        project.run(&fixture, line).fails(code, words);
    }
    assert_eq!(greeting(fixture.node.address), "hello");
}
