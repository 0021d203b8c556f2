//! An id with a partition works on every route, with `!` and with `%21`.

use harness::http::Request;
use harness::sse::Stream;
use harness::{client, cluster, wait};
use serde_json::Value;

use super::{balances, open_accounts, with_accounts};
use crate::cases::assert_problem;

#[test]
fn both_spellings_name_one_aggregate_on_every_route() {
    let fixture = with_accounts();
    let mut http = fixture.node.client();
    let what_if =
        r#"{"insert":[{"after_sequence":1,"type":"MoneyDeposited","data":{"amount_cents":1}}]}"#;
    for id in ["acme!a", "acme%21a"] {
        let position = client::store(&mut http, &client::deposit(id, 1).key(id));
        let account = client::account_target(id);
        for request in [
            client::fresh_after(id, &position),
            Request::get(&format!("{account}?at_sequence=1")),
            Request::get(&format!("{account}/events")),
            Request::get(&format!("{account}/diff?from=1&to=2")),
            Request::get(&format!("/v1/views/accounts/{id}?after={position}&wait=5s")),
            Request::get(&format!("/v1/views/accounts?id={id}")),
        ] {
            let text = client::expect_success(&mut http, &request).text();
            assert!(text.contains("\"acme!a\""), "{request:?}: {text}");
        }
        client::expect_success(&mut http, &Request::get(&format!("{account}/effects")));
        client::expect_success(
            &mut http,
            &Request::post(&format!("{account}/what-if"), what_if),
        );
        let mut watch = Stream::open(fixture.node.address, &format!("{account}/watch"), None);
        assert_eq!(watch.told().json()["aggregate_id"], "acme!a");
    }
    assert_eq!(balances(&fixture), [102, 100]);
}

#[test]
fn a_partition_is_listed_by_its_prefix() {
    let fixture = with_accounts();
    open_accounts(&fixture, &["acme", "acme2!a"]);
    let page = |prefix: &str| {
        fixture.send(&Request::get(&format!(
            "/v1/aggregates/account?prefix={prefix}"
        )))
    };
    for (prefix, expected) in [
        ("acme!", &["acme!a", "acme!b"][..]),
        ("acme%21b", &["acme!b"][..]),
        ("acme", &["acme", "acme!a", "acme!b", "acme2!a"][..]),
    ] {
        let found = page(prefix).json();
        let found = found["aggregates"].as_array().unwrap().iter();
        let ids: Value = found.map(|it| it["aggregate_id"].clone()).collect();
        assert_eq!(ids, Value::from(expected), "{prefix}");
    }
    for prefix in ["!", "acme!a!"] {
        assert_problem(&page(prefix), 400, "invalid-query");
    }
}

#[test]
fn a_command_for_a_partition_can_be_scheduled() {
    let fixture = with_accounts();
    let mut http = fixture.node.client();
    let mut schedule = |delay: &str| {
        let target = format!("/v1/aggregates/account/acme!b/commands/Deposit?delay={delay}");
        let request = Request::post(&target, r#"{"amount_cents":5}"#).key(delay);
        let answer = http.send(&request);
        assert_eq!(answer.status, 202, "{}", answer.text());
        Request::get(answer.header("Location").unwrap())
    };
    let (_, soon) = (schedule("30d"), schedule("1ms"));
    wait::until("the schedule is done", cluster::SOON, || {
        (fixture.send(&soon).json()["status"] == "done").then_some(())
    });
    assert_eq!(balances(&fixture), [100, 105]);
    let pending = Request::get("/v1/scheduled?aggregate_type=account&aggregate_id=acme%21b");
    assert_eq!(
        fixture.send(&pending).json()["schedules"][0]["aggregate_id"],
        "acme!b"
    );
}
