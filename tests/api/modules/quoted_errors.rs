//! A module's error is an ordinary failure, even if it quotes the node's own messages.

use harness::contracts::reading;
use harness::http::Request;
use serde_json::json;

use super::{Modules as _, assert_refused, tally, two_shards};
use crate::cases::Fixture;

/// The node's messages for a too-new event and an engine outage.
const PHRASES: [&str; 2] = ["a newer build wrote it", "the module cannot run now"];
const NOTES: &str = "
    t.commands.Note = {schema: {type: 'object'}, decide: (_state, data) => [{type: 'Noted', data}]};
    t.events.Noted = {schema: {type: 'object'}, evolve: (state) => state};";
/// The upcaster throws a client's text.
const QUOTING: &str = "
    Object.assign(t.events.Noted, {version: 2, upcast: {1: (old) => { throw new Error(old.text); }}});
    m.views.of_one_type = view;
    m.views.of_two_types = {...view, on: {...view.on, other: view.on.tally}};
    m.views.of_state = {from: 'tally', key: view.key, columns: view.columns};";

#[test]
fn an_upcaster_that_quotes_a_client_makes_ordinary_dead_letters() {
    let site = Fixture::with(|setup| two_shards(setup).set("MODULES__VERIFY_SAMPLE", 0));
    site.deploy("other", &tally("other", ""));
    site.deploy("tally", &tally("tally", NOTES));
    for (id, text) in PHRASES.iter().enumerate() {
        site.run(&format!("tally/{id}"), "Note", json!({"text": text}));
    }
    let quoting = tally("tally", &[NOTES, QUOTING].concat());
    site.deploy("tally", &reading(&quoting, "other"));

    let later = site.add("tally/later", 1);
    for view in ["of_one_type", "of_two_types", "of_state"] {
        let status = format!("/v1/projections/{view}");
        site.wait_for(&status, "/dead_letters", json!(PHRASES.len()));
        assert_eq!(site.row(&format!("{view}/later"), &later)["total"], 1);
    }
    let history = site.answer(&Request::get("/v1/aggregates/tally/1/events"));
    assert_refused(&history, 500, "aggregate-quarantined", PHRASES[1]);
}
