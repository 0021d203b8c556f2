//! Ids that have no events, but schedules or stored rejections.

use harness::erasure::{
    MARKER, erase_and_start_purge, keeping_copies, places, wait_for_only, wait_found,
};
use harness::http::Request;
use harness::{client, temp_dir};
use serde_json::json;

use super::{erase, ok, open};
use crate::cases::{Fixture, assert_problem};

#[test]
fn an_id_with_only_a_schedule_is_erased_and_leaves_no_byte() {
    let backup = temp_dir();
    let mut fixture = Fixture::with(|setup| keeping_copies(setup, backup.path()));
    let mut http = fixture.node.client();
    let aggregates = ["account/cancelled", "account/acme!pending"];
    let [cancelled, _] = aggregates.map(|aggregate| {
        let target = format!("/v1/aggregates/{aggregate}/commands/OpenAccount?delay=1d");
        let body = json!({"owner": MARKER, "currency": "EUR"}).to_string();
        let created = http.send(&Request::post(&target, body));
        created.header("Location").unwrap().to_owned()
    });
    ok(&http.send(&Request::new("DELETE", &cancelled)));
    wait_found(backup.path(), "segment");
    let unused = http.send(&erase("account/acme!unused", ""));
    assert_problem(&unused, 404, "aggregate-not-found");

    erase_and_start_purge(&mut http, &aggregates);
    wait_for_only(&mut http, &aggregates, &[]);
    for path in [&fixture.setup.data_dir, backup.path()] {
        assert_eq!(places(path, MARKER), [""; 0]);
    }
    fixture.kill_and_restart();
    let opened = fixture.send(&open("cancelled"));
    assert_problem(&opened, 410, "aggregate-erased");
}

#[test]
fn an_id_with_only_a_stored_rejection_is_erased_if_its_type_is_erasable() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    let items = [("account", "CloseAccount"), ("order", "Pay")].map(|(kind, command)| {
        json!({"aggregate_type": kind, "aggregate_id": "a", "command": command, "body": {},
               "idempotency_key": "k"})
    });
    for item in items {
        assert_eq!(super::lasting(&mut http, &item)["status"], 422);
    }
    client::store(&mut http, &erase("account/a", ""));
    let refused = http.send(&erase("order/a", ""));
    assert_problem(&refused, 409, "erasure-refused");
}
