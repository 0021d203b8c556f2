//! Routes that show many aggregates leave an erased one out, and streams go on.

use harness::http::{Client, Request};
use harness::sse::Stream;
use harness::{client, wait};
use serde_json::{Value, json};

use super::{MARKER, SOON, closed_account, erase, ok, open, purge, read, register};
use crate::cases::{Fixture, assert_problem};

/// The text of all pages, by `Link` or by `next_cursor`.
fn pages(http: &mut Client, first: &str) -> String {
    let (mut text, mut target) = (String::new(), first.to_owned());
    loop {
        let page = http.get(&target);
        assert_eq!(page.status, 200, "{target}: {}", page.text());
        text += &page.text();
        let body: Value = serde_json::from_slice(&page.body).unwrap_or_default();
        let by_cursor = body["next_cursor"]
            .as_str()
            .map(|it| format!("{first}?cursor={it}"));
        match client::next_page(&page).or(by_cursor) {
            Some(next) => target = next,
            None => return text,
        }
    }
}

#[test]
fn lists_searches_exports_and_views_omit_it() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    closed_account(&mut http, "gone-1");
    client::expect_success(&mut http, &client::open("kept-1"));
    let targets = ["/v1/aggregates/account", "/v1/events/search", "/v1/export"];
    for target in targets {
        assert!(pages(&mut http, target).contains("gone-1"), "{target}");
    }
    let position = client::store(&mut http, &erase("account/gone-1", ""));
    let check = |http: &mut Client| {
        // Waiting for the view also ensures that the event feed has reached the erasure.
        let row = Request::get(&format!(
            "/v1/views/accounts/gone-1?after={position}&wait=5s"
        ));
        assert_problem(&http.send(&row), 404, "row-not-found");
        for target in targets {
            let text = pages(http, target);
            assert!(text.contains("kept-1"), "{target}: {text}");
            assert!(
                !text.contains("gone-1") && !text.contains(MARKER),
                "{target}: {text}"
            );
        }
    };
    check(&mut http);
    purge(&mut http, "account/gone-1");
    check(&mut http);
}

#[test]
fn an_open_watch_ends_with_the_reason_and_without_an_error_in_the_log() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    closed_account(&mut http, "a");
    let mut watch = Stream::open(fixture.node.address, "/v1/aggregates/account/a/watch", None);
    assert_eq!(watch.told().kind, "state");
    client::store(&mut http, &erase("account/a", ""));
    let last = watch.told();
    assert_eq!(last.kind, "error");
    assert_eq!(last.json()["code"], "aggregate-erased");
    assert!(watch.drain(SOON).iter().all(|it| it.data.is_empty()));
    assert!(!fixture.node.log().contains("a watch ended"));
}

#[test]
fn the_id_of_an_erased_event_resumes_the_stream_before_and_after_the_purge() {
    let fixture = Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 1));
    let (mut http, address) = (fixture.node.client(), fixture.node.address);
    closed_account(&mut http, "gone");
    let mut stream = Stream::open(address, "/v1/events", None);
    assert_eq!(stream.event()["id"], "account/gone/1");
    let of_erased = stream.last_id.clone();
    assert!(of_erased.contains('.'), "it has a checksum: {of_erased}");
    assert_eq!(stream.event()["id"], "account/gone/2");

    client::store(&mut http, &erase("account/gone", ""));
    client::expect_success(&mut http, &client::open("kept"));
    let kept = stream.event();
    assert_eq!(kept["id"], "account/kept/1");
    let check = || {
        for last_id in [None, Some(of_erased.as_str())] {
            let mut again = Stream::open(address, "/v1/events", last_id);
            assert_eq!(again.event(), kept);
            assert_eq!(again.last_id, stream.last_id);
        }
    };
    check();
    purge(&mut http, "account/gone");
    check();
}

#[test]
fn the_id_of_an_erased_event_resumes_a_views_changes_after_the_purge() {
    const CHANGES: &str = "/v1/views/accounts/changes";
    let fixture = Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 1));
    let (mut http, address) = (fixture.node.client(), fixture.node.address);
    let mut stream = Stream::open(address, CHANGES, None);
    assert_eq!(stream.told().kind, "reset");
    client::store(&mut http, &open("gone"));
    let closed = client::store(&mut http, &super::close("gone"));
    while stream.event()["position"] != closed {}
    let of_erased = stream.last_id.clone();
    let has_checksum = of_erased.ends_with(&format!(",{closed}"));
    assert!(has_checksum, "{of_erased}");

    client::store(&mut http, &erase("account/gone", ""));
    let removal = stream.event();
    assert_eq!(removal["rows"], json!([{"key": "gone", "removed": true}]));
    purge(&mut http, "account/gone");
    let mut again = Stream::open(address, CHANGES, Some(&of_erased));
    assert_eq!(again.event(), removal);
}

#[test]
fn its_pending_effects_are_listed_without_their_bodies_and_still_delivered() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    assert_eq!(register(&mut http, "gone"), "registered");
    wait::until("the claim is settled", SOON, || {
        (ok(&http.get("/v1/effects"))["effects"] == json!([])).then_some(())
    });
    assert!(pages(&mut http, "/v1/sagas").contains("\"gone\""));
    ok(&http.send(&Request::new("POST", "/v1/effects/pause")));
    client::store(&mut http, &erase("customer/gone", ""));
    let start = json!({"from": "x", "to": "y", "amount_cents": 1}).to_string();
    client::expect_success(
        &mut http,
        &Request::command("transfer", "t", "StartTransfer", start),
    );

    let all = ok(&http.get("/v1/effects"))["effects"].take();
    let has_body = |source: &str| {
        let effect = all
            .as_array()
            .unwrap()
            .iter()
            .find(|it| it["source"] == source);
        effect.unwrap().get("body").is_some()
    };
    assert!(
        has_body("transfer/t") && !has_body("customer/gone"),
        "{all}"
    );
    let own = ok(&http.send(&read("customer/gone/effects")))["effects"].take();
    assert_eq!(own[0]["state"], "pending");
    assert_eq!(own[0].get("body"), None);
    assert!(!pages(&mut http, "/v1/sagas").contains("\"gone\""));

    ok(&http.send(&Request::new("POST", "/v1/effects/resume")));
    assert_eq!(
        ok(&http.send(&erase("customer/gone", "?wait=9s")))["settled"],
        true
    );
    assert_eq!(register(&mut http, "next"), "registered");
}

#[test]
fn the_steps_of_another_saga_lose_the_text_of_its_rejection() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    client::expect_success(&mut http, &open("gone"));
    let start = json!({"from": "gone", "to": "y", "amount_cents": 5}).to_string();
    let target = "/v1/aggregates/transfer/t/commands/StartTransfer?wait=9s";
    assert_eq!(
        http.send(&Request::post(target, start)).json()["settled"],
        true
    );
    let step = |http: &mut Client| ok(&http.send(&read("transfer/t/saga")))["steps"][0].take();
    let before = step(&mut http);
    assert!(
        before["reason"].as_str().unwrap().contains('0'),
        "the balance: {before}"
    );

    client::expect_success(&mut http, &super::close("gone"));
    client::store(&mut http, &erase("account/gone", ""));
    let after = step(&mut http);
    assert_eq!(after["rejection"], "insufficient-funds");
    assert!(
        !after["reason"].as_str().unwrap_or_default().contains('0'),
        "{after}"
    );
}
