//! What the values of a claim allow, and from when on.

use harness::cluster::SOON;
use harness::http::Request;
use harness::{client, wait};
use serde_json::json;

use super::{
    DOCUMENTS, assert_refused, change, deployment, deployment_of, example, found, keyed,
    policy_with_events, single, write, write_policy,
};

#[test]
fn the_example_of_the_manual_does_what_it_says() {
    let Some(module) = harness::sdk::bundled("docs/security/teams.md", example("ts")) else {
        return;
    };
    let (_fixture, [root, ada, bob]) = single(example("toml"));
    root.ok(&deployment_of(module));
    ada.ok(&found("red"));
    ada.ok(&write("red!plan"));
    assert_eq!(bob.send(&write("red!plan")).status, 403);

    let added = ada.store(&change("red", "Add", "bob"));
    let documents = bob.ids(&format!("{DOCUMENTS}?{added}"));
    assert_eq!(documents, json!(["red!plan"]));
    bob.ok(&write("red!plan"));

    ada.ok(&change("red", "Remove", "bob"));
    wait::until("the removal takes effect", SOON, || {
        (bob.send(&write("red!plan")).status == 403).then_some(())
    });
}

#[test]
fn joining_and_leaving_a_team_changes_what_somebody_may_do() {
    let (fixture, [root, ada, bob]) = single(&policy_with_events());
    root.ok(&deployment(""));
    ada.ok(&found("red"));
    ada.ok(&write("red!plan"));
    assert_refused(&bob.send(&found("red")), 422, "taken");
    assert_refused(
        &bob.send(&write("red!plan")),
        403,
        "the view `teams` has no value of the claim",
    );

    bob.ok(&found("blue"));
    let written = bob.store(&write("blue!plan"));
    assert_eq!(
        bob.ids(&format!("{DOCUMENTS}?{written}")),
        json!(["blue!plan"])
    );
    let mut narrow = bob.follow("/v1/views/documents/changes");
    let mut own_teams = bob.follow("/v1/views/teams/changes");
    ada.ok(&found("secret"));

    let added = ada.store(&change("red", "Add", "bob"));
    assert_eq!(
        bob.ids(&format!("{DOCUMENTS}?{added}")),
        json!(["blue!plan", "red!plan"])
    );
    assert_eq!(
        bob.ids(&format!("/v1/views/teams?{added}")),
        json!(["blue", "red"])
    );
    assert_eq!(bob.teams(), json!(["blue", "red"]));
    bob.ok(&Request::get("/v1/views/teams/red"));
    narrow.drain(SOON);

    let removed = ada.store(&change("red", "Remove", "bob"));
    assert_eq!(
        bob.ids(&format!("{DOCUMENTS}?{removed}")),
        json!(["blue!plan"])
    );
    for row in ["teams/red", "documents/red!plan"] {
        assert_refused(
            &bob.send(&Request::get(&format!("/v1/views/{row}?{removed}"))),
            404,
            "row-not-found",
        );
    }
    // This stream needs no claim, so it has outlived both changes.
    let told = std::iter::repeat_with(|| own_teams.told()).filter(|it| it.kind == "change");
    for change in told.take(2) {
        assert!(change.data.contains("\"red\""), "{change:?}");
    }

    let mut events = bob.follow("/v1/events");
    write_policy(
        fixture.directory(),
        &policy_with_events().replace("value = \"id\"", "value = \"members\""),
    );
    wait::until("the policy is reloaded", SOON, || {
        (bob.teams() == json!(["bob"])).then_some(())
    });
    events.drain(SOON);
}

#[test]
fn no_check_of_a_body_refuses_a_team_that_was_just_founded() {
    let rules = example("toml").replace(
        "allow = [",
        "allow = ['command:document/shared/Write?text={claim:teams}',",
    );
    let (_fixture, [root, ada, _]) = single(&rules);
    root.ok(&deployment(""));
    let about = |team: &str| {
        keyed(client::command(
            "document",
            "shared",
            "Write",
            &json!({"text": team}),
        ))
    };
    let items = |teams: &[&str]| {
        let item = |team| json!({"aggregate_type": "document", "aggregate_id": format!("{team}!a"), "command": "Write", "body": {"text": ""}});
        json!({"commands": teams.iter().map(item).collect::<Vec<_>>()}).to_string()
    };
    // Each request meets the cached claims of the previous one, which lack the new team.
    for (team, request) in [
        ("a", write("a!plan")),
        ("b", write("b!plan")),
        ("c", about("c")),
        ("d", keyed(Request::post("/v1/transactions", items(&["d"])))),
    ] {
        ada.ok(&found(team));
        ada.ok(&request);
    }
    ada.ok(&found("e"));
    let statuses = wait::until("the batch is decided", SOON, || {
        let batch = ada.ok(&Request::post("/v1/commands", items(&["red", "e"])));
        let statuses = [0, 1].map(|at| batch["results"][at]["status"].as_u64().unwrap());
        statuses.iter().all(|it| *it < 503).then_some(statuses)
    });
    assert!(matches!(statuses, [403, 200 | 201]), "{statuses:?}");
    assert_refused(&ada.send(&about("red")), 403, "certain values in `text`");
}

#[test]
fn values_are_text_and_their_number_is_limited() {
    let rules = example("toml")
        .replace("\"members\"", "\"person\"")
        .replace("\"id\"", "\"team\"");
    let (_fixture, [root, ada, bob]) = single(&rules);
    root.ok(&deployment(
        "const values = {odd: ['*', 'r*', 'red!', '{subject}', '%', ''], one: ['more'],
                         many: Array.from({length: 256}, (_, n) => `t${n}`), same: Array(241).fill('same')};
         const Added = ({person}, {id, sequence}, rows) =>
           values[id].forEach((team, n) => rows.put({id: `${id}/${sequence}/${n}`, person, team}));
         m.views.teams = {scope: 'aggregate', key: 'id', columns: {id: 'text', person: 'text', team: 'text'}, on: {team: {Added}}}",
    ));
    assert!(
        root.ok(&Request::get("/v1/doctor"))
            .to_string()
            .contains("index `person`")
    );
    root.ok(&write("red!plan"));
    let founded = bob.store(&found("odd"));
    assert_eq!(bob.ids(&format!("{DOCUMENTS}?{founded}")), json!([]));
    for request in [
        write("red!plan"),
        write("bob!plan"),
        change("red", "Add", "bob"),
    ] {
        assert_refused(&bob.send(&request), 403, "needs the permission");
    }

    ada.ok(&found("many"));
    ada.ok(&write("t255!plan"));
    ada.ok(&found("one"));
    assert_refused(&ada.send(&write("more!plan")), 403, "more than 256 values");
    for _ in 0..17 {
        root.ok(&change("same", "Add", "bob"));
    }
    // Claims cached between those commands grant `same` for up to two seconds.
    let refused = wait::until("the limit applies", SOON, || {
        Some(bob.send(&write("same!plan"))).filter(|it| it.status >= 300)
    });
    assert_refused(&refused, 403, "more than 4096 view rows");
}
