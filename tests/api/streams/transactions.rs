//! Streams deliver a transaction's events individually, and never its header record.

use harness::client;
use harness::http::Request;
use harness::sse::Stream;
use serde_json::{Value, json};

use crate::cases::Fixture;

fn ids(events: &[Value]) -> Vec<&str> {
    events.iter().map(|it| it["id"].as_str().unwrap()).collect()
}

#[test]
fn event_streams_watches_and_change_streams_follow_a_transaction() {
    let fixture = Fixture::new();
    let (address, http) = (fixture.node.address, &mut fixture.node.client());
    client::store(http, &client::open("acme!a"));
    client::store(http, &client::open("acme!b"));
    let funded = client::store(http, &client::deposit("acme!a", 100).key("funds"));
    let page = Request::get(&format!("/v1/views/accounts?after={funded}&wait=9s"));
    client::expect_success(http, &page);

    let mut events = Stream::open(address, "/v1/events?after=start", None);
    events.events(3);
    let mut watch = Stream::open(address, "/v1/aggregates/account/acme!b/watch", None);
    assert_eq!(watch.told().kind, "state");
    let mut changes = Stream::open(address, "/v1/views/accounts/changes", None);
    assert_eq!(changes.told().kind, "reset");

    let body = json!({"from": "acme!a", "to": "acme!b", "amount_cents": 30});
    let request = Request::post("/v1/transactions/MoveMoney", body.to_string()).key("move");
    let reply = client::expect_success(http, &request).json();

    // Once the stream reports the withdrawal, the view has the deposit too.
    assert_eq!(changes.event()["rows"][0]["key"], "acme!a");
    let page = client::expect_success(http, &Request::get("/v1/views/accounts")).json();
    assert_eq!(page["rows"][1]["balance_cents"], 30, "{page}");
    assert_eq!(changes.event()["rows"][0]["key"], "acme!b");

    let change = watch.event();
    assert_eq!(change["events"][0]["sequence_number"], 2, "{change}");

    let withdrawn = events.event();
    let between = events.last_id.clone();
    let moved = [withdrawn, events.event()];
    assert_eq!(ids(&moved), ["account/acme!a/3", "account/acme!b/2"]);
    assert_eq!(moved[1]["position"], reply["position"]);

    client::store(http, &client::deposit("acme!a", 1).key("later"));
    let mut resumed = Stream::open(address, "/v1/events?after=start", Some(&between));
    assert_eq!(
        ids(&resumed.events(2)),
        ["account/acme!b/2", "account/acme!a/4"]
    );
}
