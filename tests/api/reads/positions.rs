//! Positions and SSE ids are refused exactly if they come from a different history.

use std::fs;

use harness::client;
use harness::http::Request;
use harness::sse::Stream;
use harness::tools::copy_directory;

use crate::cases::{Fixture, assert_problem};

const EVENTS: &str = "/v1/events";
const WATCH: &str = "/v1/aggregates/account/a/watch";
const CHANGES: &str = "/v1/views/accounts/changes";

/// An event's position, and its SSE id on each kind of stream.
struct Ids {
    position: String,
    events: String,
    watch: String,
    changes: String,
}

/// Deposits into account `a`, which is opened if need be, and waits for the view.
fn deposit(fixture: &Fixture, times: usize) -> Ids {
    let http = &mut fixture.node.client();
    let mut position = client::store(http, &client::open("a"));
    for _ in 0..times {
        position = client::store(http, &client::deposit("a", 1));
    }
    let row = http.get(&format!("/v1/views/accounts/a?after={position}&wait=9s"));
    assert_eq!(row.status, 200, "{}", row.text());
    let first_id = |target: &str| {
        let mut stream = Stream::open(fixture.node.address, target, None);
        while stream.last_id.is_empty() {
            stream.message().expect("the stream goes on");
        }
        stream.last_id
    };
    Ids {
        position,
        events: first_id("/v1/events?after=now"),
        watch: first_id(WATCH),
        changes: first_id(CHANGES),
    }
}

fn assert_unknown(fixture: &Fixture, request: &Request) {
    assert_problem(&fixture.send(request), 409, "position-unknown");
}

fn resume(target: &str, id: &str) -> Request {
    Request::get(target).header("Last-Event-ID", id)
}

/// Asserts that every stream refuses its id. The change stream resets and continues.
fn assert_refused(fixture: &Fixture, ids: &Ids) {
    assert_unknown(fixture, &resume(EVENTS, &ids.events));
    for parameter in ["after", "lastEventId"] {
        let target = format!("{EVENTS}?{parameter}={}", ids.events);
        assert_unknown(fixture, &Request::get(&target));
    }
    assert_unknown(fixture, &resume(WATCH, &ids.watch));
    let mut changes = Stream::open(fixture.node.address, CHANGES, Some(&ids.changes));
    let told = changes.told();
    assert_eq!(told.kind, "reset");
    assert_eq!(told.json()["reason"], "position-unknown");
    let next = deposit(fixture, 1).position;
    assert_eq!(changes.event()["position"], next);
}

/// Every stream resumes, and delivers the next event.
fn assert_resumed(fixture: &Fixture, ids: &Ids) {
    let streams = [
        (EVENTS, &ids.events),
        (WATCH, &ids.watch),
        (CHANGES, &ids.changes),
    ];
    let streams = streams.map(|(target, id)| Stream::open(fixture.node.address, target, Some(id)));
    let next = deposit(fixture, 1).position;
    for mut stream in streams {
        assert_eq!(stream.event()["position"], next);
    }
}

#[test]
fn a_directory_that_was_put_back_refuses_what_came_after_the_copy() {
    let mut fixture = Fixture::new();
    let data = fixture.setup.data_dir.clone();
    let copy = data.with_file_name("copy");
    let shared = deposit(&fixture, 1);
    fixture.node.stop();
    copy_directory(&data, &copy);
    fixture.node = fixture.setup.start();
    let lost = deposit(&fixture, 5);
    fixture.node.stop();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&copy, &data).unwrap();
    fixture.node = fixture.setup.start();

    // Ids from before the copy belong to both histories.
    assert_resumed(&fixture, &shared);
    assert_eq!(
        fixture
            .send(&client::fresh_after("a", &shared.position))
            .status,
        200
    );
    // The log has not reached the `lost` ids. They are refused with or without a checksum.
    assert_unknown(&fixture, &client::fresh_after("a", &lost.position));
    assert_unknown(&fixture, &resume(EVENTS, &lost.position));
    assert_unknown(&fixture, &resume(WATCH, "7"));
    let (build, _) = lost.changes.split_once('/').unwrap();
    let plain = format!("{build}/{}", lost.position);
    let mut changes = Stream::open(fixture.node.address, CHANGES, Some(&plain));
    assert_eq!(changes.event()["reason"], "position-unknown");
    assert_refused(&fixture, &lost);
    // They stay refused when different events reach and pass those positions.
    assert_eq!(deposit(&fixture, 3).position, lost.position);
    assert_refused(&fixture, &lost);
    assert_refused(&fixture, &lost);
}

#[test]
fn ids_of_a_wiped_directory_are_refused_though_the_same_commands_were_sent_again() {
    let mut fixture = Fixture::new();
    let old = deposit(&fixture, 2);
    fixture.node.stop();
    fs::remove_dir_all(&fixture.setup.data_dir).unwrap();
    fixture.node = fixture.setup.start();
    // Not 404, which would say that the position is known and the aggregate is not.
    let (shard, _) = old.position.split_once(':').unwrap();
    assert_unknown(&fixture, &client::fresh_after("a", &format!("{shard}:99")));
    assert_eq!(deposit(&fixture, 2).position, old.position);
    assert_refused(&fixture, &old);
}

#[test]
fn ids_of_a_cluster_with_more_shards_are_of_another_history() {
    let ids = deposit(&Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 64)), 2);
    assert!(!ids.position.starts_with("0:"), "{}", ids.position);
    let fixture = Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 1));
    deposit(&fixture, 2);
    assert_refused(&fixture, &ids);
}

#[test]
fn ids_survive_a_restart_and_work_without_their_checksums() {
    let mut fixture = Fixture::new();
    let ids = deposit(&fixture, 2);
    fixture.stop_and_restart();
    assert_resumed(&fixture, &ids);
    let ids = deposit(&fixture, 1);
    let (build, list) = ids.changes.split_once('/').unwrap();
    let plain = Ids {
        events: ids.position.clone(),
        watch: ids.watch.split_once('.').unwrap().0.to_owned(),
        changes: format!("{build}/{}", list.split_once(',').unwrap().1),
        position: ids.position,
    };
    assert_resumed(&fixture, &plain);
}

#[test]
fn a_fresh_read_takes_the_position_of_a_later_event_of_another_aggregate() {
    let fixture = Fixture::new();
    let http = &mut fixture.node.client();
    let own = client::store(http, &client::open("a"));
    let (shard, _) = own.split_once(':').unwrap();
    let later = (0..)
        .map(|n| client::store(http, &client::open(&format!("b-{n}"))))
        .find(|position| position.starts_with(&format!("{shard}:")))
        .unwrap();
    let read = fixture.send(&client::fresh_after("a", &later));
    assert_eq!(read.status, 200, "{}", read.text());
    assert_eq!(read.json()["position"], own);
    let far = format!("{shard}:{}", u64::MAX);
    assert_unknown(&fixture, &client::fresh_after("a", &far));
}
