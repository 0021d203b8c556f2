//! Scheduled commands under claims from a view. Effects are paused until a schedule is meant to be due.

use harness::cluster::SOON;
use harness::http::Request;
use harness::wait;
use serde_json::{Value, json};

use super::removal::fill;
use super::{
    User, assert_refused, change, deployment, example, keyed, operate, single, write_policy,
};

/// The manual's policy, in which every role may schedule.
fn scheduling() -> String {
    format!("schedule = true\n{}", example("toml"))
}

fn later(command: &str, person: &str) -> Request {
    let target = format!("/v1/aggregates/team/red/commands/{command}?delay=1ms");
    keyed(Request::post(
        &target,
        json!({"person": person}).to_string(),
    ))
}

fn effects(action: &str) -> Request {
    Request::new("POST", &format!("/v1/effects/{action}"))
}

fn shown(root: User, schedule: &Value) -> Value {
    let id = schedule["schedule_id"].as_str().expect("an id");
    root.ok(&Request::get(&format!("/v1/scheduled/{id}")))
}

/// `done`, or the rejection.
fn outcome(root: User, schedule: &Value) -> Value {
    let ended = wait::until("the schedule ends", SOON, || {
        Some(shown(root, schedule)).filter(|it| it["status"] != "pending")
    });
    ended["reply"]
        .get("rejection")
        .unwrap_or(&ended["status"])
        .clone()
}

#[test]
fn a_removed_member_cannot_return_by_a_schedule() {
    let (mut fixture, [root, ada, bob]) = single(&scheduling());
    fill(&[root.1]);
    root.ok(&effects("pause"));
    let back = later("Add", "bob");
    let refused = [bob.ok(&back), bob.ok(&later("Remove", "ada"))];
    assert_eq!(bob.ok(&back), refused[0]);
    let allowed = [ada.ok(&later("Add", "x")), root.ok(&later("Add", "y"))];
    ada.ok(&change("red", "Remove", "bob"));

    // Bob's token is unknown when the schedule runs, as a JWT would be.
    let file = write_policy(fixture.directory(), &scheduling());
    let policy = std::fs::read_to_string(&file).unwrap();
    std::fs::write(file, policy.replace("'bob'", "'other'")).unwrap();
    fixture.kill_and_restart();
    let root = User("root", fixture.node.address);
    root.ok(&effects("resume"));
    assert_eq!(refused.map(|it| outcome(root, &it)), ["forbidden"; 2]);
    assert_eq!(allowed.map(|it| outcome(root, &it)), ["done"; 2]);
    let written = root.store(&change("red", "Remove", "eve"));
    let teams = root.ok(&Request::get(&format!("/v1/views/teams?{written}")));
    assert_eq!(teams["rows"][0]["members"], json!(["ada", "x", "y"]));
}

#[test]
fn a_schedule_waits_while_its_claim_cannot_be_read() {
    let (fixture, [root, ada, _]) = single(&scheduling());
    fill(&[root.1]);
    root.ok(&effects("pause"));
    let schedule = ada.ok(&later("Add", "x"));
    root.ok(&operate("pause"));
    root.ok(&effects("resume"));
    wait::until("the lookup fails", SOON, || {
        fixture
            .node
            .log()
            .contains("failed to read a claim")
            .then_some(())
    });
    assert_eq!(shown(root, &schedule)["status"], "pending");
    root.ok(&operate("resume"));
    assert_eq!(outcome(root, &schedule), "done");
}

#[test]
fn only_what_a_role_with_schedule_allows_can_be_scheduled() {
    let rules = format!(
        "{}\n[roles.planner]\nschedule = true\nallow = ['command:team/{{claim:teams}}/Add']",
        example("toml")
    );
    let (fixture, [root, ada, _]) = single(&rules);
    fill(&[root.1]);
    for user in [root, ada] {
        assert_refused(&user.send(&later("Add", "x")), 403, "`schedule = true`");
    }
    let file = fixture.directory().join("policy.toml");
    let policy = std::fs::read_to_string(&file).unwrap();
    let draft = file.with_extension("new");
    std::fs::write(
        &draft,
        policy.replace("['person']", "['person', 'planner']"),
    )
    .unwrap();
    std::fs::rename(draft, file).unwrap();
    let accepted = wait::until("the policy is reloaded", SOON, || {
        Some(ada.send(&later("Add", "x"))).filter(|it| it.status == 202)
    });
    assert_eq!(outcome(ada, &accepted.json()), "done");
    assert_refused(&ada.send(&later("Remove", "x")), 403, "`schedule = true`");
    ada.ok(&change("red", "Remove", "x"));
}

#[test]
fn the_doctor_names_an_erasure_whose_sender_has_left() {
    let rules = scheduling().replace("allow = [", "allow = ['erase:document/{claim:teams}!*',");
    let (_fixture, [root, _, bob]) = single(&rules);
    fill(&[root.1]);
    root.ok(&deployment("m.aggregates.document.erase = () => []"));
    root.ok(&effects("pause"));
    let erase = Request::new("POST", "/v1/aggregates/document/red!plan/erase?delay=1ms");
    let schedule = bob.ok(&keyed(erase));
    root.ok(&change("red", "Remove", "bob"));
    root.ok(&effects("resume"));
    assert_eq!(outcome(root, &schedule), "rejected");
    wait::until("the doctor names the aggregate", SOON, || {
        let report = root.ok(&Request::get("/v1/doctor")).to_string();
        (report.contains("erasure-refused") && report.contains("document/red!plan")).then_some(())
    });
}

#[test]
fn an_api_token_is_checked_with_its_current_roles() {
    let (mut fixture, [root, ada, _]) = single(&scheduling());
    fill(&[root.1]);
    root.ok(&effects("pause"));
    let schedule = ada.ok(&later("Add", "x"));
    let file = fixture.directory().join("policy.toml");
    let policy = std::fs::read_to_string(&file).unwrap();
    let demoted = policy.replace("['person']", "['guest']") + "[roles.guest]\nallow = ['metrics']";
    std::fs::write(file, demoted).unwrap();
    fixture.kill_and_restart();
    let root = User("root", fixture.node.address);
    root.ok(&effects("resume"));
    assert_eq!(outcome(root, &schedule), "forbidden");
}
