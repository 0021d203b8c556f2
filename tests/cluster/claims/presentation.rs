//! `present` gets the claims from views that the caller's roles reference.

use super::*;

const RULES: &str = r#"
[claims.teams]
view = "teams"
principal = "members"
value = "id"

[roles.person]
allow = ["command:team/*/*", "read:team/*", "view:documents?id={claim:teams}!*"]
"#;

/// Only a team's members see who is in it.
const PRESENT: &str = "m.aggregates.team.justifications = {operator: 1000}; m.aggregates.team.presented = {};
    m.aggregates.team.present = ({members}, {id, claims}) => ({members: claims.teams?.includes(id) ? members : null})";
const WATCH: &str = "/v1/aggregates/team/red/watch";

fn read(query: &str) -> Request {
    let request = Request::get(&format!("/v1/aggregates/team/red?{query}"));
    request.header("Phalanx-Justification", "operator")
}

fn members(state: &Value) -> &Value {
    &state["state"]["members"]
}

#[test]
fn reads_replies_and_watches_follow_the_callers_membership() {
    let (_fixture, [root, ada, bob]) = single(RULES);
    root.ok(&deployment(PRESENT));
    let found = client::command("team", "red", "Found?state=true", &json!({}));
    assert_eq!(members(&ada.ok(&found)), &json!(["ada"]));
    assert_eq!(members(&bob.ok(&read(""))), &Value::Null);
    let mut outside = bob.follow(WATCH);
    assert_eq!(members(&outside.told().json()), &Value::Null);

    let after = ada.store(&change("red", "Add", "bob"));
    assert_eq!(members(&bob.ok(&read(&after))), &json!(["ada", "bob"]));
    outside.drain(SOON);
    let mut inside = bob.follow(WATCH);
    assert_eq!(members(&inside.told().json()), &json!(["ada", "bob"]));

    let left = bob.ok(&change("red", "Remove?state=true", "bob"));
    assert_eq!(members(&left), &Value::Null);
    inside.drain(SOON);
}

#[test]
fn a_claim_that_cannot_be_read_is_not_guessed() {
    let (_fixture, [root, ada, _]) = single(RULES);
    root.ok(&deployment(
        "m.aggregates.team.justifications = {operator: 1000}",
    ));
    ada.ok(&found("red"));
    let mut unpresented = ada.follow(WATCH);
    unpresented.told();
    root.ok(&operate("pause"));
    ada.ok(&change("red", "Add", "bob"));
    assert_eq!(members(&ada.ok(&read(""))), &json!(["ada", "bob"]));

    root.ok(&deployment(PRESENT));
    for message in unpresented.drain(SOON) {
        assert!(!message.data.contains("null"), "{}", message.data);
    }
    let add = change("red", "Add?state=true", "eve");
    for request in [read(""), Request::get(WATCH), add] {
        assert_refused(&ada.once(&request), 503, "the claim `teams`");
    }
    root.ok(&operate("resume"));
    assert_eq!(members(&ada.ok(&read(""))), &json!(["ada", "bob"]));
}
