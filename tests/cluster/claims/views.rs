//! Views that are missing, unfit, redeployed, or have dead letters.

use harness::cluster::SOON;
use harness::http::Request;
use harness::wait;
use serde_json::json;

use super::{assert_refused, change, deployment, example, found, operate, single, write};

const UNSCOPED: &str = "delete m.views.teams.from; m.views.teams.key = 'id'; m.views.teams.columns.id = 'text';
    m.views.teams.on = {team: {Added: ({person}, {id}, rows) => rows.put({id, members: [person]})}}";

#[test]
fn an_unfit_view_grants_nothing_and_cannot_replace_a_fit_one() {
    let (_fixture, [root, ada, _]) = single(example("toml"));
    let doctor = || root.ok(&Request::get("/v1/doctor")).to_string();
    let unfit = [
        ("delete m.views.teams", "no such view"),
        (UNSCOPED, "not scoped"),
        (
            "m.views.teams.onDemand = true; delete m.views.teams.store",
            "on demand",
        ),
        (
            "m.views.teams.columns.members = 'json'",
            "no visible column `members`",
        ),
    ];
    for (team, (statements, cause)) in ["a", "b", "c", "d"].into_iter().zip(unfit) {
        root.ok(&deployment(statements));
        ada.ok(&found(team));
        assert_refused(&ada.once(&write("a!plan")), 503, cause);
        assert!(doctor().contains(cause), "{}", doctor());
    }
    root.ok(&deployment(""));
    ada.ok(&write("a!plan"));
    assert!(!doctor().contains("the claim"), "{}", doctor());
    for (statements, cause) in unfit {
        assert_refused(&root.send(&deployment(statements)), 409, cause);
    }
}

#[test]
fn a_dead_letter_withdraws_the_rows_of_its_aggregate_until_the_view_is_mended() {
    let (_fixture, [root, ada, bob]) = single(example("toml"));
    root.ok(&deployment(&format!(
        "{UNSCOPED}; m.views.teams.scope = 'aggregate'; m.views.teams.on.team.Removed = () => {{ throw new Error('a bug') }}"
    )));
    bob.ok(&found("blue"));
    ada.ok(&found("red"));
    ada.ok(&change("red", "Add", "bob"));
    assert_eq!(bob.teams(), json!(["blue", "red"]));
    root.ok(&change("red", "Remove", "bob"));
    assert_eq!(bob.teams(), json!(["blue"]));
    for action in ["dead-letters/skip", "dead-letters/1/skip"] {
        assert_refused(&root.send(&operate(action)), 409, "skip-refused");
    }
    root.ok(&deployment(""));
    wait::until("the view is rebuilt", SOON, || {
        assert_eq!(bob.teams(), json!(["blue"]));
        (ada.teams() == json!(["red"])).then_some(())
    });
}

#[test]
fn people_join_and_leave_while_outdated_rows_stand_still() {
    let (_fixture, [root, ada, bob]) = single(example("toml"));
    root.ok(&deployment(""));
    bob.ok(&found("blue"));
    ada.ok(&found("red"));
    ada.ok(&change("red", "Add", "bob"));
    assert_eq!(bob.teams(), json!(["blue", "red"]));

    // The pause holds up both the old rows and the rebuild.
    root.ok(&operate("pause"));
    root.ok(&deployment(
        "const {commands, events} = m.aggregates.team;
        events.Expelled = events.Removed;
        commands.Expel = {schema: person, decide: (_state, data) => [{type: 'Expelled', data}]};
        m.views.teams.columns = {id: 'text', count: 'integer', members: 'list'};
        m.views.teams.row = ({members}) => ({count: members.length, members})",
    ));
    for (command, teams) in [
        ("Expel", json!(["blue"])),
        ("Add", json!(["blue", "red"])),
        ("Remove", json!(["blue"])),
    ] {
        ada.ok(&change("red", command, "bob"));
        assert_eq!(bob.teams(), teams, "{command}");
    }
    bob.ok(&found("green"));
    bob.ok(&write("green!plan"));

    root.ok(&operate("resume"));
    wait::until("the view is rebuilt", SOON, || {
        let status = root.ok(&Request::get("/v1/projections/teams"));
        assert_eq!(bob.teams(), json!(["blue", "green"]));
        (status["state"] == "running").then_some(())
    });
}
