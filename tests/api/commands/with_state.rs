//! `?state=true`: the state in a command's reply.

use harness::client;
use harness::http::Request;
use serde_json::json;

use crate::cases::{Fixture, assert_problem};

fn deposit(query: &str, amount_cents: i64) -> Request {
    let target = format!("/v1/aggregates/account/a-1/commands/Deposit?{query}");
    Request::post(&target, json!({ "amount_cents": amount_cents }).to_string())
}

#[test]
fn the_reply_has_the_state_as_of_its_command_also_in_a_replay() {
    let fixture = Fixture::new();
    client::store(&mut fixture.node.client(), &client::open("a-1"));
    let first = fixture.send(&deposit("state=true", 5).key("first"));
    assert_eq!(first.status, 200, "{}", first.text());
    assert_eq!(first.json()["state"]["balance_cents"], 5);

    let plain = fixture.send(&deposit("state=false", 1)).json();
    assert_eq!(plain["sequence_number"], 3);
    assert_eq!(plain.get("state"), None);
    let waited = fixture.send(&deposit("state=true&wait=5s", 1)).json();
    assert_eq!(waited["state"]["balance_cents"], 7);
    assert_eq!(waited["settled"], true);

    let replay = fixture.send(&deposit("state=true", 5).key("first"));
    assert_eq!(replay.header("Idempotent-Replay"), Some("true"));
    assert_eq!(replay.text(), first.text());

    for query in [
        "state=yes",
        "state=true&dry_run=true",
        "state=true&delay=1s",
    ] {
        let refused = fixture.send(&deposit(query, 1));
        assert_problem(&refused, 400, "invalid-query");
        assert_eq!(refused.json()["parameter"], "state", "{query}");
    }
}
