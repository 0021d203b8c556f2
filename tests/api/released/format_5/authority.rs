//! The fixture `format-5-authority`: two scheduled commands that a claim from a view has allowed, and that store
//! their senders' roles. Effects are paused, and one sender has since lost the claim.

use std::fs;
use std::path::Path;

use harness::client::command;
use harness::cluster::SOON;
use harness::erasure::places;
use harness::http::Request;
use harness::node::{Node, NodeSetup};
use harness::wait;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use crate::released::recording::{Recording, released};
use crate::released::{assert_keeps, at, setup, stop_and_verify, unpack};

const TEAMS: &str = r#"
const members = { type: "object", properties: { members: { type: "array" } }, required: ["members"] };
export default {
  api: 2,
  aggregates: { team: {
    initial: { members: [] },
    commands: { Staff: { schema: members, decide: (_state, data) => [{ type: "Staffed", data }] } },
    events: { Staffed: { schema: members, evolve: (_state, data) => data } },
  } },
  views: { teams: { from: "team", key: "id", columns: { id: "text", members: "list" } } },
};"#;

const POLICY: &str = "
schedule = true
claims.teams = { view = 'teams', principal = 'members', value = 'id' }
roles.admin.allow = ['*']
roles.person.allow = ['command:team/{claim:teams}/*']
";

/// A node with a token for each name and role. A token's secret is its name.
fn secured(directory: &Path, tokens: &[(&str, &str)]) -> NodeSetup {
    let mut policy = POLICY.to_owned();
    for (name, role) in tokens {
        let hash = digest(&SHA256, name.as_bytes());
        let hash = String::from_iter(hash.as_ref().iter().map(|it| format!("{it:02x}")));
        policy += &format!("[[tokens]]\nname = '{name}'\nsha256 = '{hash}'\nroles = ['{role}']\n");
    }
    let file = directory.join("policy.toml");
    fs::write(&file, policy).unwrap();
    setup(directory).set("AUTH__POLICY_FILE", file.display())
}

#[track_caller]
fn send_as(node: &Node, name: &str, request: Request) -> Value {
    let response = node.send(&request.bearer(name));
    assert!(response.status < 300, "{name}: {}", response.text());
    response.json()
}

/// `schedule` is any answer that has its id.
fn status(node: &Node, schedule: &Value) -> Value {
    let target = format!(
        "/v1/scheduled/{}",
        schedule["schedule_id"].as_str().unwrap()
    );
    send_as(node, "root", Request::get(&target))
}

#[test]
#[ignore = "records a fixture: PHALANX_OLDER=<binary> PHALANX_FORMAT=<n>, needs faketime"]
fn record_a_fixture() {
    let recording = Recording::new("-authority");
    let tokens = [("root", "admin"), ("ada", "person"), ("bo", "person")];
    let setup = released(secured(recording.path(), &tokens));
    let mut node = at(&setup, "2010-01-01 00:00:00").start();
    let staff = |query: &str, members: &[&str]| {
        let name = format!("Staff{query}");
        command("team", "red", &name, &json!({"members": members}))
    };
    let deploy = Request::new("PUT", "/v1/modules/teams").header("Content-Type", "text/javascript");
    send_as(&node, "root", deploy.body(TEAMS));
    send_as(&node, "root", staff("", &["ada", "bo"]));
    send_as(&node, "root", Request::new("POST", "/v1/effects/pause"));
    let mut answers = json!({});
    for name in ["ada", "bo"] {
        let schedule = send_as(&node, name, staff("?delay=1d", &[name, "guest"]).key(name));
        answers[name] = status(&node, &schedule);
    }
    send_as(&node, "root", staff("", &["ada"]));
    node.stop();
    recording.save_archives(&["data"]);
    recording.save_answers(&answers);
}

#[test]
fn a_schedule_is_checked_with_the_roles_that_it_stored() {
    let (directory, answers) = unpack("5-authority", &["data"]);
    assert!(!places(directory.path(), "ScheduleWithAuthority").is_empty());
    // The senders' tokens are gone, so only the schedules know their roles.
    let setup = secured(directory.path(), &[("root", "admin")]);
    let node = setup.start();
    for name in ["ada", "bo"] {
        assert_eq!(answers[name]["status"], "pending");
        assert_keeps(&status(&node, &answers[name]), &answers[name], name);
    }

    send_as(&node, "root", Request::new("POST", "/v1/effects/resume"));
    let [member, removed] = ["ada", "bo"].map(|name| {
        wait::until("the schedule ends", SOON, || {
            Some(status(&node, &answers[name])).filter(|it| it["status"] != "pending")
        })
    });
    assert_eq!(member["status"], "done", "{member}");
    assert_eq!(removed["reply"]["rejection"], "forbidden", "{removed}");
    stop_and_verify(node, &setup);
}
