//! The fixture `format-6-export`: the output of `phalanx export`, with events of the samples and of a module, and that
//! module's file.

use std::fs;
use std::process::Command;

use harness::backup::Ran;
use harness::client::expect_success;
use harness::node::Node;
use serde_json::{Value, json};

use crate::released::recording::{Recording, released, released_binary};
use crate::released::{
    aggregates, assert_keeps, commands, fixture, setup, stop_and_verify, unpack, views,
};

const FIXTURE: &str = "6-export";
const EVENTS: &str = "events.ndjson";
const MODULE_FILE: &str = "parcels.js";
/// The views of the samples that the commands fill.
const VIEW_COUNT: usize = 5;

fn answers(node: &Node) -> Value {
    let states = aggregates(node)
        .into_iter()
        .map(|mut it| it["state"].take());
    json!({
        "states": Value::from_iter(states),
        "views": views(node, VIEW_COUNT),
        "format_6": super::answers(&mut node.client()),
    })
}

/// The events in the order of their ids, and without their positions, which an import assigns anew.
fn events(export: &str) -> Value {
    let read = |line| serde_json::from_str::<Value>(line).unwrap();
    let mut events = Vec::from_iter(export.lines().map(read));
    for event in &mut events {
        event.as_object_mut().unwrap().remove("position");
    }
    events.sort_by_key(|event| event["id"].to_string());
    events.into()
}

#[test]
#[ignore = "records a fixture: PHALANX_OLDER=<binary> PHALANX_FORMAT=<n>"]
fn record_a_fixture() {
    let recording = Recording::new("-export");
    let setup = released(setup(recording.path()));
    let node = setup.start();
    for request in commands() {
        expect_success(&mut node.client(), &request);
    }
    super::record(&mut node.client());
    recording.save_answers(&answers(&node));
    let mut export = Command::new(released_binary());
    export.args(["export", "--url", &format!("http://{}", node.address)]);
    let exported = Ran::of(export).ok();
    recording.save_file(EVENTS, &exported);
    recording.save_file(MODULE_FILE, super::MODULE);
}

#[test]
fn an_export_is_imported_whole_with_its_module() {
    let (directory, recorded) = unpack(FIXTURE, &[]);
    let [file, module] = [EVENTS, MODULE_FILE].map(|name| fixture(FIXTURE).join(name));
    let setup = setup(directory.path());
    let mut import = setup.subcommand(&["import"]);
    import.arg(&file).arg("--module").arg(module);
    Ran::of(import).ok();
    let node = setup.start();

    assert_keeps(&answers(&node), &recorded, "answers");
    let released = events(&fs::read_to_string(file).unwrap());
    assert_keeps(
        &events(&Ran::asking(node.address, &["export"]).ok()),
        &released,
        "events",
    );
    super::finish(&mut node.client());
    stop_and_verify(node, &setup);
}
