//! Watches, subscriptions and parked effects switch to newly deployed code.

use harness::contracts::reading;
use harness::http::Request;
use harness::sse::Stream;
use serde_json::json;

use super::effects::with_replies;
use super::{Modules as _, each, fixture, patched, serving, subscribe, tally, text};

const TIMES_100: &str =
    "t.events.Added.evolve = (state, data) => ({total: state.total + 100 * data.amount});";

#[test]
fn an_open_watch_gets_the_state_of_new_code_if_it_differs() {
    let site = serving(&["tally"]);
    site.add("tally/a", 5);
    let open = |last_id| Stream::open(site.setup.address, "/v1/aggregates/tally/a/watch", last_id);
    let next = |watch: &mut Stream| {
        let message = watch.told();
        json!([
            message.kind,
            watch.last_sequence_number(),
            message.json()["state"]["total"]
        ])
    };
    let (mut watch, mut resumed) = (open(None), open(Some("1")));
    assert_eq!(next(&mut watch), json!(["state", 1, 5]));

    let raised = format!("t.stateVersion = 2; {TIMES_100}");
    site.deploy("tally", &tally("tally", &raised));
    assert_eq!(next(&mut watch), json!(["state", 1, 500]));
    assert_eq!(next(&mut resumed), json!(["state", 1, 500]));

    site.deploy(
        "tally",
        &tally("tally", &format!("{raised} // The same states.")),
    );
    site.add("tally/a", 1);
    assert_eq!(next(&mut watch), json!(["change", 2, 600]));

    site.deploy("tally?refold=true", &tally("tally", "t.stateVersion = 2;"));
    assert_eq!(next(&mut watch), json!(["state", 2, 6]));
}

#[test]
fn an_etag_or_a_watch_id_from_before_a_deployment_gets_the_new_state() {
    let site = serving(&["tally"]);
    site.add("tally/a", 5);
    let status_with = |tag| {
        let read = Request::get("/v1/aggregates/tally/a").header("If-None-Match", tag);
        site.answer(&read.header("Phalanx-Justification", "operator"))
            .status
    };
    let diff =
        Request::get("/v1/aggregates/tally/a/diff?from=1&to=1").header("If-None-Match", "\"1\"");
    assert_eq!([status_with("\"1\""), site.answer(&diff).status], [304; 2]);
    site.deploy(
        "tally",
        &tally("tally", &format!("t.stateVersion = 2; {TIMES_100}")),
    );
    assert_eq!([status_with("\"1\""), status_with("*")], [200, 304]);
    assert_eq!(site.answer(&diff).status, 200);
    let mut watch = Stream::open(
        site.setup.address,
        "/v1/aggregates/tally/a/watch",
        Some("1"),
    );
    assert_eq!(watch.event()["state"]["total"], 500);
    site.add("tally/a", 1);
    assert_eq!(status_with("\"2\""), 304);
}

#[test]
fn a_publication_gets_states_from_the_new_code_of_another_module() {
    let site = serving(&["tally"]);
    let totals = "export default {api: 3, publications: {totals: {withState: true, events: {total: {type: 'object'}},
        on: {tally: {Added: (_data, _meta, state) => ({type: 'total', data: state})}}}}};";
    site.deploy("totals", &reading(totals, "tally"));
    site.ok(&subscribe("worker", "totals"));
    let published = || {
        site.add("tally/a", 1);
        site.pull("worker", 1)[0]["data"]["total"].take()
    };
    assert_eq!(published(), 1);
    site.deploy(
        "tally",
        &tally("tally", &format!("t.stateVersion = 2; {TIMES_100}")),
    );
    assert_eq!(published(), 200);
    site.deploy("tally?refold=true", &tally("tally", "t.stateVersion = 2;"));
    assert_eq!(published(), 3);
}

#[test]
fn parked_sends_replies_timers_and_schedules_are_tried_under_each_deployment() {
    let site = serving(&["tally"]);
    let script = site.importing(&fixture("script"), "tally", &["Add"]);
    let deploy_broken = |error: &str| {
        let statements = format!(
            "const {{Note, Reply}} = m.aggregates.script.commands;
            Note.decide = Reply.decide = () => {{ throw new Error('{error}'); }};"
        );
        site.deploy("script", &patched(&script, &statements));
    };
    let wait_parked_by = |error: &str| {
        harness::wait::until(error, super::SOON, || {
            let reasons = each(&site.get("/v1/effects?state=parked")["effects"], "reason");
            let failed = reasons
                .as_array()?
                .iter()
                .filter(|it| text(it).contains(error));
            (failed.count() == 4).then_some(())
        });
    };
    deploy_broken("first bug");
    let note =
        |text| json!({"send": "script", "id": "sent", "command": "Note", "body": {"text": text}});
    let add = json!({"send": "tally", "id": "a", "command": "Add", "body": {"amount": 3}});
    let timer = json!({"timer": "t", "at": 0, "command": "Reply", "body": {"text": "rang"}});
    site.run(
        "script/sender",
        "Run",
        json!({"effects": [note("1"), note("2")]}),
    );
    site.run(
        "script/replied",
        "Run",
        json!({"effects": [with_replies(add)]}),
    );
    site.run("script/timed", "Run", json!({"effects": [timer]}));
    site.run("script/scheduled", "Note?delay=1s", json!({"text": "due"}));
    wait_parked_by("first bug");
    deploy_broken("second bug");
    wait_parked_by("second bug");

    site.deploy("script", &script);
    for (id, notes) in [
        ("sent", json!(["1", "2"])),
        ("replied", json!(["done"])),
        ("timed", json!(["rang"])),
        ("scheduled", json!(["due"])),
    ] {
        site.wait_for(
            &format!("/v1/aggregates/script/{id}"),
            "/state/notes",
            notes,
        );
    }
    assert_eq!(site.state("tally/a"), json!({"total": 3}));
}
