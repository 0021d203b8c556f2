//! Scheduled erasures, and the schedules of an erased aggregate.

use harness::http::{Client, Request};
use harness::{client, wait};
use serde_json::{Value, json};

use super::{MARKER, SOON, closed_account, erase, ok, open, purge, read};
use crate::cases::{Fixture, assert_problem};

/// Returns the schedule's path.
fn schedule(http: &mut Client, request: &Request) -> String {
    let created = http.send(request);
    assert_eq!(created.status, 202, "{}", created.text());
    created.header("Location").unwrap().to_owned()
}

fn ended(http: &mut Client, path: &str) -> Value {
    wait::until("the schedule has ended", SOON, || {
        Some(ok(&http.get(path))).filter(|it| it["status"] != "pending")
    })
}

#[test]
fn a_scheduled_erasure_has_the_reply_of_an_immediate_one() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    closed_account(&mut http, "a");
    client::expect_success(&mut http, &open("open"));

    let late = erase("account/a", "?delay=30d").key("late");
    let path = schedule(&mut http, &late);
    assert_eq!(schedule(&mut http, &late), path);
    assert_eq!(
        ok(&http.get("/v1/scheduled"))["schedules"][0]["command"],
        "_erase"
    );
    assert_problem(&http.send(&read("account/a/erasure")), 404, "not-erased");
    assert_eq!(
        ok(&http.send(&Request::new("DELETE", &path)))["status"],
        "cancelled"
    );

    let refusals = || fixture.node.metric("phalanx_erasures_refused_total");
    assert_eq!(refusals(), Some(0.0));
    for (request, code) in [
        (erase("account/open", "?delay=1ms"), "erasure-refused"),
        (
            erase("account/a", "?delay=1ms").header("If-Match", "\"1\""),
            "sequence-mismatch",
        ),
    ] {
        let path = schedule(&mut http, &request);
        let shown = ended(&mut http, &path);
        assert_eq!(
            [&shown["status"], &shown["reply"]["code"]],
            ["rejected", code]
        );
    }
    assert_eq!(refusals(), Some(1.0));
    ok(&http.send(&read("account/a")));

    let path = schedule(&mut http, &erase("account/a", "?at=2020-01-01T00:00:00Z"));
    let shown = ended(&mut http, &path);
    assert_eq!(shown["status"], "done");
    assert_problem(&http.send(&read("account/a")), 410, "aggregate-erased");
    assert_eq!(shown["reply"], ok(&http.send(&erase("account/a", ""))));
    assert_problem(
        &http.send(&erase("account/a", "?delay=1s")),
        410,
        "aggregate-erased",
    );
}

#[test]
fn an_erasure_that_can_never_succeed_is_not_scheduled() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    let start = json!({"from": "a", "to": "b", "amount_cents": 1}).to_string();
    client::store(
        &mut http,
        &Request::command("transfer", "t", "StartTransfer", start),
    );
    for (aggregate, status, code) in [
        ("account/none", 404, "aggregate-not-found"),
        ("transfer/t", 409, "erasure-refused"),
    ] {
        let answer = http.send(&erase(aggregate, "?delay=1d"));
        assert_problem(&answer, status, code);
    }
    assert_eq!(ok(&http.get("/v1/scheduled"))["schedules"], json!([]));
}

#[test]
fn the_schedules_of_an_erased_aggregate_are_hidden_and_then_purged() {
    hides_and_purges_schedules(&Fixture::new());
}

#[test]
fn so_are_the_schedules_that_a_boundary_separates_from_their_aggregate() {
    // The only boundary is in shard 0.
    let is_apart = |shards: &u64| {
        ["a", "b"]
            .iter()
            .all(|id| client::shard_of("account", id, *shards) != 0)
    };
    let shards = (2..64).find(is_apart).unwrap();
    let fixture = Fixture::with(|setup| {
        setup
            .set("CLUSTER__SHARDS", shards)
            .set("CLUSTER__BOUNDARIES__BANK", "account")
    });
    hides_and_purges_schedules(&fixture);
    // `b` has no events, only a schedule without an idempotency key.
    client::store(&mut fixture.node.client(), &erase("account/b", ""));
}

fn hides_and_purges_schedules(fixture: &Fixture) {
    let mut http = fixture.node.client();
    closed_account(&mut http, "a");
    let deposit = |id: &str, delay: &str| {
        let target = format!("/v1/aggregates/account/{id}/commands/Deposit?delay={delay}");
        Request::post(
            &target,
            json!({"amount_cents": 1, "reference": MARKER}).to_string(),
        )
    };
    let keyed = deposit("a", "30d").key("k");
    let pending = schedule(&mut http, &keyed);
    let rejected = schedule(&mut http, &deposit("a", "1ms"));
    assert_eq!(ended(&mut http, &rejected)["status"], "rejected");
    let other = schedule(&mut http, &deposit("b", "30d"));

    client::store(&mut http, &erase("account/a", ""));
    let check = |http: &mut Client, status, code| {
        for path in [&pending, &rejected] {
            assert_problem(&http.get(path), status, code);
            assert_problem(&http.send(&Request::new("DELETE", path)), status, code);
        }
        assert_problem(&http.send(&keyed), 410, "aggregate-erased");
        let listed = ok(&http.get("/v1/scheduled"))["schedules"].take();
        assert_eq!(listed.as_array().unwrap().len(), 1, "{listed}");
        assert_eq!(listed[0]["aggregate_id"], "b");
        assert_eq!(ok(&http.get(&other))["status"], "pending");
    };
    check(&mut http, 410, "aggregate-erased");
    purge(&mut http, "account/a");
    check(&mut http, 404, "schedule-not-found");
}
