//! Finding aggregates by type and id prefix, and reading a history from its end.

use harness::cluster::Cluster;
use harness::http::{Client, Request};
use harness::{client, temp_dir};
use serde_json::json;

use crate::cases::{Fixture, assert_problem};

/// Ids and sequence numbers of all pages.
fn listed(http: &mut Client, query: &str) -> Vec<(String, u64)> {
    let mut all = Vec::new();
    let mut cursor = String::new();
    loop {
        let target = format!("/v1/aggregates/account?{query}&cursor={cursor}");
        let page = client::expect_success(http, &Request::get(&target)).json();
        for found in page["aggregates"].as_array().unwrap() {
            let id = found["aggregate_id"].as_str().unwrap().to_owned();
            all.push((id, found["sequence_number"].as_u64().unwrap()));
        }
        match page["next_cursor"].as_str() {
            Some(next) => cursor = next.to_owned(),
            None => return all,
        }
    }
}

/// The sequence numbers of each page.
fn pages(http: &mut Client, target: &str) -> Vec<Vec<u64>> {
    let mut pages = Vec::new();
    let mut next = Some(target.to_owned());
    while let Some(target) = next {
        let page = client::expect_success(http, &Request::get(&target));
        let events = page.json();
        let events = events.as_array().unwrap().iter();
        let numbers =
            events.map(|event| event["sequence"].as_str().unwrap().parse::<u64>().unwrap());
        pages.push(numbers.collect());
        next = client::next_page(&page);
    }
    pages
}

#[test]
fn every_node_lists_all_shards_in_order_and_reads_histories_backwards() {
    let directory = temp_dir();
    let cluster = Cluster::started(directory.path());
    let mut ids: Vec<String> = (0..12).map(|n| format!("a-{n}")).collect();
    ids.extend(["a", "a+b", "A", "b", "..x"].map(str::to_owned));
    ids.sort();
    let http = &mut cluster.anywhere();
    for id in &ids {
        client::store(http, &client::open(id));
    }
    for key in ["1", "2", "3", "4"] {
        client::store(http, &client::deposit("a-1", 5).key(key));
    }
    let order = Request::command("order", "a-1x", "CreateOrder", r#"{"customer":"ada"}"#);
    client::store(http, &order.key("create"));
    let expected = |prefix: &str| -> Vec<(String, u64)> {
        let ids = ids.iter().filter(|id| id.starts_with(prefix));
        ids.map(|id| (id.clone(), if id == "a-1" { 5 } else { 1 }))
            .collect()
    };
    for node in 1..=3 {
        let http = &mut cluster.client(node);
        for prefix in ["", "a", "a-1", "a+", "..", "c"] {
            assert_eq!(
                listed(http, &format!("prefix={prefix}&limit=3")),
                expected(prefix)
            );
        }
        let events = "/v1/aggregates/account/a-1/events?order=desc&limit=2";
        assert_eq!(pages(http, events), [vec![5, 4], vec![3, 2], vec![1]]);
        assert_eq!(pages(http, &format!("{events}&from_sequence=2")), [[2, 1]]);
        assert_eq!(
            pages(http, &format!("{events}&from_sequence=99"))[0],
            [5, 4]
        );
        let absent = http.get("/v1/aggregates/account/a-/events?order=desc");
        assert_problem(&absent, 404, "aggregate-not-found");
    }
}

#[test]
fn a_page_that_is_too_large_keeps_its_newest_events() {
    let fixture = Fixture::with(|setup| setup.set("HTTP__MAX_HISTORY_BYTES", 1024));
    let http = &mut fixture.node.client();
    client::expect_success(http, &client::open("big"));
    for _ in 0..39 {
        client::expect_success(http, &client::deposit("big", 1));
    }
    let pages = pages(
        http,
        "/v1/aggregates/account/big/events?order=desc&limit=1000",
    );
    assert!(pages.len() > 1);
    assert_eq!(pages.concat(), (1..=40).rev().collect::<Vec<u64>>());
}

#[test]
fn bad_queries_and_hidden_types_are_refused() {
    let fixture = Fixture::new();
    let http = &mut fixture.node.client();
    let empty = http.get("/v1/aggregates/account").json();
    assert_eq!(empty, json!({"aggregates": [], "next_cursor": null}));
    for kind in ["nothing", "_members"] {
        let answer = http.get(&format!("/v1/aggregates/{kind}"));
        assert_problem(&answer, 404, "unknown-aggregate-type");
    }
    for query in [
        "?prefix=a%00",
        "?prefix=a/b",
        "?limit=0",
        "?limit=1001",
        "?cursor=!",
        "/a/events?order=up",
    ] {
        let answer = http.get(&format!("/v1/aggregates/account{query}"));
        assert_problem(&answer, 400, "invalid-query");
    }
}
