//! Live queries of the samples' views on one node. Those of modules are in `modules/live.rs`.

use std::time::Duration;

use harness::backup::{file_url, point, restore};
use harness::client::{self, deposit};
use harness::http::Request;
use harness::live::{self, Live, covers};
use harness::node::NodeSetup;
use harness::temp_dir;
use serde_json::{Value, json};

use crate::cases::{Fixture, assert_problem};

const ROW: &str = "/v1/views/accounts/a-1";
const BALANCE: &str = "/result/balance_cents";

fn store(site: &Fixture, request: &Request) -> Value {
    client::store(&mut site.node.client(), request).into()
}

fn operate(site: &Fixture, action: &str) {
    let request = Request::post(&format!("/v1/projections/accounts/{action}"), "");
    client::expect_success(&mut site.node.client(), &request);
}

#[test]
fn the_manuals_stream_follows_writes_has_a_heartbeat_and_ends_with_the_node() {
    let page = include_str!("../../../docs/projections/live.md");
    let body = page
        .split("-d '")
        .nth(1)
        .unwrap()
        .split('\'')
        .next()
        .unwrap();
    let mut site = Fixture::new();
    let mut live = Live::send(site.node.address, &Request::post("/v1/live", body));
    assert_eq!(
        live.expect("mine", "/problem/code", "row-not-found")["final"],
        false
    );
    store(&site, &client::open("a-1"));
    let at = store(&site, &deposit("a-1", 150).key("k"));
    assert_eq!(live.result_at("mine", &at)["balance_cents"], 150);
    assert_eq!(
        live.result_at("richest", &at)["rows"][0]["balance_cents"],
        150
    );

    let ignored = client::command("order", "o", "CreateOrder", &json!({"customer": "ada"}));
    let at = store(&site, &ignored.key("k"));
    assert_eq!(live.result_at("mine", &at)["balance_cents"], 150);
    while live.stream.message().unwrap().comments == 0 {}
    site.node.stop();
    live.stream.drain(Duration::from_secs(60));
}

#[test]
fn a_write_reruns_only_the_queries_of_its_row_and_equal_ones_once() {
    let site = Fixture::new();
    let mut queries = json!({"mine": ROW});
    for n in 0..33 {
        queries[format!("row {n}")] = format!("/v1/views/accounts/b-{n}").into();
        queries[format!("list {n}")] = format!("/v1/views/accounts?currency=EUR&owner={n}").into();
        queries[format!("equal {n}")] = ROW.into();
    }
    let at = store(&site, &client::open("a-1"));
    let after = [at.as_str().unwrap().to_owned()];
    harness::views::rows(&mut site.node.client(), "accounts", &after);
    let mut streams = [(); 2].map(|()| Live::open(site.node.address, &queries));
    let mut runs_until = |at: &Value| {
        for live in &mut streams {
            for name in queries.as_object().unwrap().keys() {
                live.result_at(name, at);
            }
        }
        site.node.metric("phalanx_live_query_runs_total").unwrap()
    };
    let before = runs_until(&at);
    let runs = runs_until(&store(&site, &deposit("a-1", 1))) - before;
    // Allow extra runs, since a query that times out is repeated.
    assert!((1.0..10.0).contains(&runs), "{runs}");
}

#[test]
fn a_cursor_names_exactly_the_writes_in_its_result() {
    const WRITES: usize = 100;
    let site = Fixture::with(|setup| setup.set("PROJECTIONS__COMMIT_INTERVAL_MS", 1));
    let opened = store(&site, &client::open("a-1"));
    let mut live = Live::open(site.node.address, &json!({"q": ROW}));
    live.result_at("q", &opened);
    let write = |n: usize| store(&site, &deposit("a-1", 1).key(&n.to_string()));
    let positions: Vec<Value> = (0..WRITES).map(write).collect();
    live.until("q", |seen| {
        let covered = positions
            .iter()
            .filter(|at| covers(&seen["cursor"], at))
            .count();
        assert!(
            seen.pointer(BALANCE).is_none_or(|it| *it == covered),
            "{seen}"
        );
        covered == WRITES
    });
}

#[test]
fn a_paused_view_reports_its_lag_and_holds_up_only_its_own_queries() {
    let site = Fixture::new();
    let (address, queries) = (site.node.address, json!({"q": ROW}));
    let mut plain = Live::open(address, &queries);
    let bounded = live::request(&queries, &json!({})).header("Phalanx-Max-Lag", "1s");
    let mut bounded = Live::send(address, &bounded);
    plain.result_at("q", &store(&site, &client::open("a-1")));
    operate(&site, "pause");
    plain.expect("q", "/following", false);

    let at = store(&site, &deposit("a-1", 5).key("k"));
    let after = format!("{ROW}?after={}", at.as_str().unwrap());
    let queries = json!({"cursor": ROW, "after": after, "other": "/v1/views/account_totals/EUR"});
    let mut ahead = Live::send(
        address,
        &live::request(&queries, &json!({"cursor": at, "other": at})),
    );
    ahead.expect("other", BALANCE, 5);
    for name in ["cursor", "after"] {
        assert_eq!(
            ahead.expect(name, "/following", false)["result"],
            Value::Null
        );
    }
    plain.until("q", |seen| seen["lag"]["seconds"].as_f64() > Some(1.0));
    bounded.expect("q", "/problem/code", "view-behind");

    operate(&site, "resume");
    ahead.expect("cursor", BALANCE, 5);
    ahead.expect("after", BALANCE, 5);
    bounded.expect("q", BALANCE, 5);
    plain.expect("q", "/following", true);
}

#[test]
fn a_bad_query_fails_alone_and_a_bad_body_as_a_whole() {
    let site = Fixture::new();
    let long = format!("/v1/views/accounts?owner={}", "a".repeat(9000));
    let cases = [
        ("route", "/v1/cluster", "invalid-query", true),
        (
            "stream",
            "/v1/views/accounts/changes",
            "invalid-query",
            true,
        ),
        (
            "space",
            "/v1/views/accounts?owner=a b",
            "invalid-query",
            true,
        ),
        ("long", &long, "invalid-query", true),
        ("row", "/v1/views/accounts/a?limit=1", "invalid-query", true),
        ("cursor", ROW, "invalid-query", true),
        ("ahead", ROW, "position-unknown", true),
        ("shard", ROW, "position-unknown", true),
        (
            "column",
            "/v1/views/accounts?colour=red",
            "invalid-query",
            false,
        ),
        ("\"view\"\n\n", "/v1/views/nothing", "unknown-view", false),
    ];
    let mut queries: Value = cases.iter().map(|it| (it.0, it.1)).collect();
    queries["good"] = ROW.into();
    let cursors = json!({"cursor": "x", "ahead": "0:999999", "shard": "4000000000:1"});
    let mut live = Live::send(site.node.address, &live::request(&queries, &cursors));
    for (name, _, code, is_final) in cases {
        assert_eq!(
            live.expect(name, "/problem/code", code)["final"],
            is_final,
            "{name}"
        );
    }
    store(&site, &client::open("a-1"));
    live.expect("good", BALANCE, 0);

    let too_many: Value = (0..101).map(|n| (n.to_string(), ROW)).collect();
    for queries in [
        json!({}),
        json!({"": ROW}),
        json!({"a": 1}),
        json!([ROW]),
        too_many,
    ] {
        assert_problem(
            &site.send(&live::request(&queries, &json!({}))),
            400,
            "malformed-body",
        );
    }
}

#[test]
fn after_a_restore_a_lost_cursor_is_refused_and_others_go_on() {
    let (backup, home) = (temp_dir(), temp_dir());
    let url = file_url(&backup.path().join("store"));
    let mut site = Fixture::with(|setup| setup.set("BACKUP__URL", &url));
    let mut live = Live::open(site.node.address, &json!({"q": ROW}));
    store(&site, &client::open("a-1"));
    let kept = live.expect("q", BALANCE, 0)["cursor"].take();
    point(&mut site.node.client(), "early");
    store(&site, &deposit("a-1", 5).key("k"));
    let lost = live.expect("q", BALANCE, 5)["cursor"].take();
    site.node.stop();

    let setup = NodeSetup::new(home.path());
    restore(&setup, &url, &["--point", "early"]).ok();
    let node = setup.start();
    let resume = |cursor: Value| {
        Live::send(
            node.address,
            &live::request(&json!({"q": ROW}), &json!({"q": cursor})),
        )
    };
    resume(lost).expect("q", "/problem/code", "position-unknown");
    let new = resume(kept).expect("q", BALANCE, 0)["cursor"].take();
    resume(new).expect("q", BALANCE, 0);
}
