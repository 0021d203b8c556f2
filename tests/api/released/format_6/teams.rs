//! The fixture `format-6-teams`: `examples/teams` as release 0.6.0 has deployed it, with zod and luxon.

use std::process::Command;

use harness::backup::{self, Ran, state};
use harness::cluster::SOON;
use harness::http::Client;
use harness::{repository, views, wait};
use serde_json::{Value, json};

use crate::released::recording::{Recording, released, released_binary};
use crate::released::requests::{get, post, send};
use crate::released::{assert_keeps, setup, stop_and_verify, unpack};

const VIEWS: [&str; 7] = [
    "people",
    "members",
    "teams",
    "plans",
    "invitations",
    "documents",
    "invoices",
];

fn create_team(http: &mut Client, team: &str, owner: &str) {
    let body = json!({"team": team, "name": " A team ", "owner": owner, "seats": 2, "zone": "Europe/Berlin"});
    post(http, "/v1/transactions/CreateTeam", &body);
}

fn wait_for_rows(http: &mut Client, query: &str, count: usize) {
    wait::until(query, SOON, || {
        let page = get(http, &format!("/v1/views/{query}"));
        (page["rows"].as_array()?.len() == count).then_some(())
    });
}

fn answers(http: &mut Client) -> Value {
    let aggregates = [
        ("person", "ada"),
        ("team", "acme!main"),
        ("subscription", "acme!main"),
        ("invitation", "acme!bo"),
        ("document", "acme!plan"),
    ];
    let present = views::present(http);
    json!({
        "states": aggregates.map(|(kind, id)| state(http, kind, id)),
        "rows": VIEWS.map(|view| views::rows(http, view, &present)),
    })
}

#[test]
#[ignore = "records a fixture: PHALANX_OLDER=<binary> PHALANX_FORMAT=<n>, needs the packages of examples/teams"]
fn record_a_fixture() {
    let recording = Recording::new("-teams");
    let mut node = released(setup(recording.path())).start();
    let mut deploy = Command::new(released_binary());
    deploy.args([
        "deploy",
        "src/teams.ts",
        "--url",
        &format!("http://{}", node.address),
    ]);
    deploy.current_dir(repository().join("examples/teams"));
    Ran::of(deploy).ok();
    let http = &mut node.client();
    send(http, "person/ada", "Register", &json!({"name": "Ada"}));
    create_team(http, "acme", "ada");
    let invitation = json!({"team": "acme", "person": "bo", "message": "Join us"});
    post(http, "/v1/transactions/Invite", &invitation);
    send(
        http,
        "document/acme!plan",
        "Create",
        &json!({"title": "Plan"}),
    );
    wait_for_rows(http, "members", 1);
    wait_for_rows(http, "invoices", 1);
    // Otherwise the timers would change the answers as the fixture ages.
    post(http, "/v1/effects/pause", &json!({}));
    recording.save_answers(&answers(http));
    node.stop();
    recording.save_archives(&["data"]);
}

#[test]
fn the_example_keeps_its_states_and_rows_and_serves() {
    let (directory, recorded) = unpack("6-teams", &["data"]);
    let setup = setup(directory.path());
    let node = setup.start();
    let http = &mut node.client();
    assert_keeps(&answers(http), &recorded, "answers");
    backup::resume_effects(http);

    send(http, "document/acme!plan", "Edit", &json!({"text": "Grow"}));
    wait_for_rows(http, "documents?text=Grow", 1);
    // The owner is not registered, so the effect's reply removes them. That command does not say `internal`.
    create_team(http, "other", "nobody");
    wait::until("the owner is removed", SOON, || {
        (state(http, "team", "other!main")?["removed"] == json!(["nobody"])).then_some(())
    });
    wait_for_rows(http, "invoices?team=other", 1);
    stop_and_verify(node, &setup);
}
