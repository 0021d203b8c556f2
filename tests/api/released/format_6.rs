//! Fixture contents added in format 6: a module of `api: 3` whose inbox has `decode`. A drill, an export, two
//! modules that use each other and `examples/teams` have fixtures of their own, in the submodules.
//!
//! Never change the recording steps: the checks must also fit existing fixtures.

mod contexts;
mod drill;
mod export;
mod teams;

use harness::backup::state;
use harness::client;
use harness::cluster::SOON;
use harness::http::{Client, Request};
use harness::wait;
use serde_json::{Value, json};

use super::requests::{deploy, get, send};
use super::{reply, setup_for, unpack};
use crate::outbox::brokers::Nats;

const MODULE: &str = include_str!("format_6/parcels.js");
const SOURCE: &str = "/v1/modules/parcels/versions/1";

/// Records an open parcel of 300 grams, and a sealed one of 50.
pub(super) fn record(http: &mut Client) {
    deploy(http, "parcels", MODULE);
    for (parcel, grams) in [
        ("parcel/open", 100),
        ("parcel/open", 200),
        ("parcel/done", 50),
    ] {
        send(http, parcel, "Pack", &json!({"grams": grams}));
    }
    send(http, "parcel/done", "Seal", &json!({}));
}

fn wait_for_weight(http: &mut Client, id: &str, grams: u32) {
    wait::until("the view has the parcel's weight", SOON, || {
        let row = http.get(&format!("/v1/views/parcels/{id}")).json();
        (row["totalGrams"] == grams).then_some(())
    });
}

/// The responses to record or compare. Changes no data.
pub(super) fn answers(http: &mut Client) -> Value {
    wait_for_weight(http, "open", 300);
    wait::until("the view has the seal", SOON, || {
        (http.get("/v1/views/parcels/done").json()["isSealed"] == true).then_some(())
    });
    json!({
        SOURCE: reply(&http.send(&Request::get(SOURCE))),
        "states": (["open", "done"].map(|id| state(http, "parcel", id))),
        "rows": get(http, "/v1/views/parcels")["rows"],
    })
}

/// Asserts that the module still decides, and that its view follows.
pub(super) fn finish(http: &mut Client) {
    let late = client::command("parcel", "done", "Pack", &json!({"grams": 1}));
    assert_eq!(http.send(&late).json()["rejection"], "sealed");
    send(http, "parcel/open", "Pack", &json!({"grams": 4000}));
    wait_for_weight(http, "open", 4300);
}

#[test]
fn the_fixture_holds_what_the_format_adds() {
    let (_directory, answers) = unpack("6", &[]);
    let recorded = &answers["format_6"];
    let source = recorded[SOURCE]["body"].as_str().unwrap();
    assert!(source.contains("api: 3") && source.contains("decode("));
    let sealed = json!({"id": "done", "totalGrams": 50, "isSealed": true});
    assert_eq!(recorded["rows"][0], sealed);
}

#[test]
fn a_stored_inbox_decodes_the_records_of_a_source() {
    let Some(nats) = Nats::plain("a released decoder") else {
        return;
    };
    let (directory, answers) = unpack("6", &["data"]);
    nats.publish(&json!("open,25"));
    let address = nats.server.address;
    let source = format!(
        "[sources.scales]\nkind = 'nats'\nservers = ['nats://{address}']\nstream = 'payments'\n\
         inbox = 'scales'\nstart = 'earliest'\n"
    );
    let setup = setup_for(directory.path(), &answers).with_config(&source);
    let node = setup.start();
    wait_for_weight(&mut node.client(), "open", 325);
}
