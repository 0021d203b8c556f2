//! Popular libraries give the same results in a node, in the test kit and in plain Node.js.

use std::process::Command;

use harness::http::Request;
use harness::{repository, tools};

use super::{Project, greeter, greeting};
use crate::cases::Fixture;

const PAGE: &str = include_str!("../../../../docs/modules/libraries.md");
/// A zone with daylight saving time and a fractional-hour offset.
const HOST_ZONE: &str = "Pacific/Chatham";

pub(super) fn project(test: &str) -> Option<Project> {
    let home = tools::installed(test, "node", "libraries/package-lock.json", |home| {
        let pins = repository().join("tests/clients/libraries/.");
        tools::try_run(Command::new("cp").arg("-R").arg(pins).arg(home))?;
        let mut npm = Command::new("npm");
        npm.args(["ci", "--ignore-scripts", "--no-audit", "--fetch-retries=1"]);
        tools::try_run(npm.current_dir(home))
    })?;
    let project = Project::new();
    std::os::unix::fs::symlink(home.join("node_modules"), project.path("node_modules")).unwrap();
    project.write("package.json", r#"{"type": "module"}"#);
    Some(project)
}

/// A [`project`] whose files in `src` can also import the SDK and zod.
pub(super) fn project_with_sdk(test: &str) -> Option<Project> {
    let project = project(test)?;
    harness::sdk::link_packages(test, &project.path("src"))?;
    Some(project)
}

#[test]
fn results_and_refusals_agree_with_the_kit_and_with_node_js() {
    let Some(project) = project("libraries in modules") else {
        return;
    };
    let mut copy = Command::new("cp");
    copy.args(["-RL", "tests/api/modules/js/libraries/.", "modules/sdk"]);
    tools::run(copy.arg(project.path(".")).current_dir(repository()));
    // One engine, so that all commands share the caches of the libraries.
    let fixture = Fixture::with(|setup| {
        (setup.variable("TZ", HOST_ZONE).set("MODULES__ENGINES", 1))
            .set("MODULES__CPU_LIMIT_MS", 10_000)
    });
    project.run(&fixture, "deploy module.js").ok();

    let mut compare = Command::new("node");
    compare.args(["compare.js", &format!("http://{}", fixture.node.address)]);
    tools::run(compare.env("TZ", HOST_ZONE).current_dir(project.path(".")));
}

#[test]
fn only_the_first_api_loses_names_in_a_bundle() {
    let Some(project) = Project::with_packages("names in a bundle") else {
        return;
    };
    project.write("other.js", "export class Door {}");
    let classes = "import {Door as Other} from './other.js'; class Door extends Other {}";
    let write = |api: &str| {
        let module = greeter("Door.name").replace("api: 3", api);
        project.write("doors.js", format!("{classes}\n{module}"));
    };
    write("api: 1");
    project.write(
        "events",
        r#"{"specversion": "1.0", "source": "/door/back", "type": "Greeted", "data": {}}"#,
    );
    let fixture = Fixture::with(|setup| {
        let mut import = setup.subcommand(&["import", "events", "--module", "doors.js"]);
        tools::run(import.current_dir(project.path(".")));
        setup
    });
    assert_eq!(greeting(fixture.node.address), "Door2");
    write("api: 3");
    project.run(&fixture, "deploy doors.js").ok();
    assert_eq!(greeting(fixture.node.address), "Door");
}

#[test]
fn the_example_of_the_manual_gives_what_it_says() {
    let Some(project) = project_with_sdk("docs/modules/libraries.md") else {
        return;
    };
    let (code, rest) = PAGE
        .split_once("```ts\n")
        .unwrap()
        .1
        .split_once("```")
        .unwrap();
    let quoted: Vec<_> = rest.split('`').skip(1).step_by(2).collect();
    let fixture = Fixture::new();
    project.write("src/plans.ts", code);
    project.run(&fixture, "deploy src/plans.ts").ok();
    let start = Request::command("plan", "p", quoted[0], quoted[1])
        .header("Prefer", "return=representation");
    let reply = fixture.node.client().send(&start).json();
    assert_eq!(reply["events"][0]["data"]["renews"], quoted[2]);
}

#[test]
fn the_short_forms_of_the_reference_run_with_zod() {
    let Some(project) = Project::with_packages("docs/reference/modules.md") else {
        return;
    };
    let source = include_str!("../../../../modules/sdk/test/todo.ts");
    let reference = include_str!("../../../../docs/reference/modules.md");
    assert!(reference.contains(source));
    let sdk = repository().join("modules/sdk/src/index.js");
    project.write(
        "sdk.js",
        format!("export * from {:?};", sdk.to_str().unwrap()),
    );
    project.write("todo.ts", source.replace("phalanx-sdk", "./sdk.js"));
    let fixture = Fixture::new();
    project.run(&fixture, "deploy todo.ts").ok();
    let mut client = fixture.node.client();
    let mut send = |name, body| client.send(&Request::command("todo", "a", name, body));
    assert!(send("Add", r#"{"title": ""}"#).text().contains("/title"));
    send("Add", r#"{"title": "Milk"}"#);
    let reply = send("Finish", "{}").json();
    assert!(send("Finish", "{}").text().contains("already-done"));
    let position = reply["position"].as_str().unwrap();
    let read = Request::get(&format!(
        "/v1/views/todos?isDone=true&after={position}&wait=9s"
    ));
    let rows = serde_json::json!([{"id": "a", "title": "Milk", "isDone": true}]);
    assert_eq!(client.send(&read).json()["rows"], rows);
}
