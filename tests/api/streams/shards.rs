//! Consumers share the event stream by `shards`, and are split and merged without a gap or a repeat.

use std::collections::BTreeSet;

use harness::client;
use harness::http::Request;
use harness::sse::Stream;
use serde_json::Value;

use super::events::{assert_in_order, fill, id};
use crate::cases::{Fixture, problem_fault};

const ACCOUNTS: usize = 24;

fn shard(event: &Value) -> u32 {
    let position = event["position"].as_str().unwrap();
    position.split_once(':').unwrap().0.parse().unwrap()
}

/// Opens a stream and reads its first id.
fn open(fixture: &Fixture, query: &str, last_id: Option<&str>) -> Stream {
    let target = format!("/v1/events?{query}");
    let mut stream = Stream::open(fixture.node.address, &target, last_id);
    while stream.message().unwrap().comments == 0 {}
    stream
}

/// Stores events in every shard, and reads them back from an unfiltered stream.
fn store(fixture: &Fixture, prefix: &str) -> Vec<Value> {
    let mut all = open(fixture, "after=now", None);
    let events = all.events(fill(fixture, prefix, ACCOUNTS, 1).len());
    let shards: BTreeSet<u32> = events.iter().map(shard).collect();
    assert_eq!(shards.len(), 4, "a shard has no account `{prefix}-N`");
    events
}

fn ids_in(events: &[Value], shards: &[u32]) -> BTreeSet<String> {
    let selected = events.iter().filter(|it| shards.contains(&shard(it)));
    selected.map(id).collect()
}

/// Asserts that the stream next delivers exactly the `stored` events of `shards`.
#[track_caller]
fn assert_next(stream: &mut Stream, stored: &[Value], shards: &[u32]) {
    let expected = ids_in(stored, shards);
    let events = stream.events(expected.len());
    assert_in_order(&events);
    assert_eq!(events.iter().map(id).collect::<BTreeSet<_>>(), expected);
}

fn shards_named(last_id: &str) -> Vec<u32> {
    let places = last_id.split(',').filter_map(|it| it.split_once(':'));
    places.map(|(shard, _)| shard.parse().unwrap()).collect()
}

/// The `detail` of a 400.
#[track_caller]
fn refusal(fixture: &Fixture, request: &Request, code: &str) -> String {
    let answer = fixture.send(request);
    assert_eq!((answer.status, problem_fault(&answer, code)), (400, None));
    answer.json()["detail"].as_str().unwrap().to_owned()
}

#[test]
fn a_consumer_is_split_and_merged_without_a_gap_or_a_repeat() {
    let fixture = Fixture::new();
    let first = store(&fixture, "a");
    let mut whole = open(&fixture, "", None);
    assert_next(&mut whole, &first, &[0, 1, 2, 3]);

    let second = store(&fixture, "b");
    let mut left = open(&fixture, "shards=0,3", Some(&whole.last_id));
    let mut right = open(&fixture, "shards=1-2", Some(&whole.last_id));
    assert_next(&mut left, &second, &[0, 3]);
    assert_next(&mut right, &second, &[1, 2]);
    assert_eq!(shards_named(&left.last_id), [0, 3]);

    // One stays connected, and the other resumes.
    let third = store(&fixture, "c");
    let mut right = open(&fixture, "shards=1-2&after=now", Some(&right.last_id));
    assert_next(&mut left, &third, &[0, 3]);
    assert_next(&mut right, &third, &[1, 2]);

    let fourth = store(&fixture, "d");
    let mut narrower = open(&fixture, &format!("shards=3&after={}", left.last_id), None);
    assert_next(&mut narrower, &fourth, &[3]);
    let both = format!("{},{}", left.last_id, right.last_id);
    assert_next(&mut open(&fixture, "", Some(&both)), &fourth, &[0, 1, 2, 3]);
}

#[test]
fn an_id_of_some_shards_never_resumes_others() {
    let fixture = Fixture::new();
    let of_empty_shards = open(&fixture, "shards=0,3", None).last_id;
    let old = store(&fixture, "a");
    let mut now = open(&fixture, "shards=0,3&after=now", None);
    let last_id = now.last_id.clone();
    for id in [&of_empty_shards, &last_id] {
        for (query, missing) in [("", "[1, 2]"), ("shards=0,1,3", "[1]"), ("shards=2", "[2]")] {
            let header = Request::get(&format!("/v1/events?{query}")).header("Last-Event-ID", id);
            let detail = refusal(&fixture, &header, "invalid-header");
            assert!(detail.contains(missing), "{detail}");
            let after = Request::get(&format!("/v1/events?{query}&after={id}"));
            let detail = refusal(&fixture, &after, "invalid-query");
            assert!(detail.contains(missing), "{detail}");
        }
    }
    // Add the missing shard to the id, as the error suggests.
    let mut wider = open(&fixture, "shards=0,1,3", Some(&format!("{last_id},1:0")));
    assert_next(&mut wider, &old, &[1]);
    let new = store(&fixture, "b");
    assert_next(&mut wider, &new, &[0, 1, 3]);
    assert_next(&mut now, &new, &[0, 3]);

    let mut filtered = open(&fixture, "shards=2&event_type=AccountOpened", None);
    let mut opened = [old, new].concat();
    opened.retain(|event| event["type"] == "AccountOpened");
    assert_next(&mut filtered, &opened, &[2]);
}

#[test]
fn a_selection_is_read_as_it_is_typed_or_refused_with_the_number_of_shards() {
    let fixture = Fixture::new();
    assert_eq!(fixture.send(&Request::get("/v1/types")).json()["shards"], 4);
    for list in [
        "0,2,3",
        "3,0,2,0,",
        "0%2C2%2C3",
        "%200,+2,%203",
        "0,2-3",
        "0,2+-+3",
        "0&shards=2,3",
    ] {
        let stream = open(&fixture, &format!("shards={list}"), None);
        assert_eq!(shards_named(&stream.last_id), [0, 2, 3], "{list}");
    }
    for (list, cause) in [
        ("", "names no shard"),
        (",", "names no shard"),
        ("4", "shard 4, which does not exist"),
        ("0-4000000000", "shard 4000000000, which does not exist"),
        ("3-1", "not `3-1`"),
        ("-1", "not `-1`"),
        ("0;1", "not `0;1`"),
        ("all", "not `all`"),
    ] {
        let request = Request::get(&format!("/v1/events?shards={list}"));
        let detail = refusal(&fixture, &request, "invalid-query");
        assert!(detail.contains(cause), "{detail}");
        assert!(detail.contains("4 shards, numbered 0 to 3"), "{detail}");
    }
}

#[test]
fn a_search_pages_through_its_shards_and_its_cursor_fits_no_wider_one() {
    let fixture = Fixture::new();
    let stored = store(&fixture, "a");
    let (mut http, mut found, mut cursor) = (fixture.node.client(), Vec::new(), String::new());
    loop {
        let target = format!("/v1/events/search?shards=1,3&limit=3&cursor={cursor}");
        let page = client::expect_success(&mut http, &Request::get(&target)).json();
        found.extend(page["events"].as_array().unwrap().iter().map(id));
        let Some(next) = page["next_cursor"].as_str() else {
            break;
        };
        cursor = next.to_owned();
    }
    found.sort();
    assert_eq!(found, Vec::from_iter(ids_in(&stored, &[1, 3])));
    let wider = Request::get(&format!("/v1/events/search?cursor={cursor}"));
    let detail = refusal(&fixture, &wider, "invalid-query");
    assert!(detail.contains("excluded shard 0"), "{detail}");
}
