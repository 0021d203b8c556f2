//! What clients get from a standby, and what they can keep across a switch.

use harness::cases::assert_problem;
use harness::client;
use harness::cluster::SOON;
use harness::doctor::wait_findings;
use harness::erasure::erase_request;
use harness::http::Request;
use harness::live::Live;
use harness::sse::Stream;
use harness::standby::{Site, promote, promote_request, was_blocked};
use harness::unique::{USERS, deployment};
use serde_json::json;

use super::{assert_replays, balance, fund, move_money, post};

const ROW: &str = "/v1/views/accounts/a";

fn row_after(position: &str, wait: &str) -> Request {
    Request::get(&format!("{ROW}?after={position}&wait={wait}"))
}

#[test]
fn a_standby_serves_views_and_history_and_refuses_the_rest() {
    let source = Site::source(1);
    let position = fund(&source, "a", 5);
    let standby = source.standby(2);
    source.ok(&client::deposit("a", 2));
    standby.wait_for(ROW, "/balance_cents", 7);
    assert_eq!(balance(&standby, "a"), 7);
    let row = standby.ok(&Request::get(ROW).header("Phalanx-Timeline", "0"));
    assert_eq!(row.header("Phalanx-Standby"), Some("true"));
    assert_eq!(row.header("Phalanx-Timeline").unwrap_or("0"), "0");

    for request in [
        client::deposit("a", 1),
        client::fresh("a"),
        move_money("p!a", "p!b", 1),
        erase_request("account/a"),
        deployment(USERS),
        // A 409 for these would make a client drop its session.
        row_after(&position, "1s"),
        Request::get(ROW).header("Phalanx-Timeline", "7"),
    ] {
        standby.assert_unavailable(&request, "standby");
    }
    assert_eq!(standby.http().get("/readyz").status, 503);
    assert_eq!(standby.http().get("/livez").status, 200);
    assert_eq!(standby.cluster.node(1).metric("phalanx_standby"), Some(1.0));
    assert_eq!(standby.get("/v1/backup")["state"], "off");

    let status = source.status_when(|it| it["standbys"][0]["state"] == "following");
    assert_eq!(status["state"], "off");
    assert_eq!(status["standbys"][0]["timeline"], standby.timeline());
    for site in [&source, &standby] {
        let said = site.cli(&["standby", "status"]).ok();
        assert!(said.contains("following"), "{said}");
        let doctor = ["doctor", "--json", "--ignore", "no-auth"];
        wait_findings(|| site.cli(&doctor), &[]);
    }
}

#[test]
fn keys_etags_and_positions_stay_valid_across_two_switches() {
    let mut source = Site::source(1);
    source.ok(&client::open("a"));
    // The timeline, a command and its position, for each earlier cluster.
    let mut sessions = Vec::new();
    let mut total = 0;
    for shards in [2, 4] {
        let standby = source.standby(shards);
        let command = client::deposit("a", 10).key(&format!("before-{shards}"));
        let reply = source.ok(&command);
        total += 10;
        let mut etag = reply.header("ETag").unwrap().to_owned();
        let position = reply.header("Phalanx-Position").unwrap().to_owned();
        sessions.push((source.timeline().to_string(), command, position));
        standby.take_over_from(&source);

        for (timeline, command, position) in &sessions {
            assert_replays(&standby, command);
            let read = standby.ok(&client::fresh_after("a", position));
            assert_eq!(read.json()["state"]["balance_cents"], total);
            assert_eq!(read.header("Phalanx-Standby"), None);
            let announced = read.header("Phalanx-Timeline").unwrap();
            assert_eq!(announced, standby.timeline().to_string());
            for (other, status) in [(announced, 200), ("7", 409), ("x", 400)] {
                let both = format!("{timeline}, {other}");
                let read = client::fresh("a").header("Phalanx-Timeline", &both);
                assert_eq!(standby.send(&read).status, status, "{both}");
            }
            let row = standby.ok(&row_after(position, "9s")).json();
            assert!(row["balance_cents"].as_i64() >= Some(10), "{row}");
            let guarded = client::deposit("a", 1)
                .header("If-Match", &etag)
                .header("Phalanx-Timeline", timeline);
            etag = standby.ok(&guarded).header("ETag").unwrap().to_owned();
            total += 1;
            assert_eq!(standby.send(&guarded).status, 412);
        }
        for unknown in [
            row_after("0:1000000", "1s"),
            client::deposit("a", 1).header("Phalanx-Timeline", "7"),
        ] {
            assert_problem(&standby.send(&unknown), 409, "position-unknown");
        }
        // This deletes the old source and its backup. The promoted standby restarts without them.
        source = standby;
        source = source.serving();
        source.ok(&client::fresh_after("a", &sessions[0].2));
    }
    source.stop_and_verify();
}

#[test]
fn a_position_of_the_source_waits_for_a_view_that_lags_at_the_switch() {
    let source = Site::source(1);
    fund(&source, "a", 5);
    let standby = source.standby(2);
    standby.wait_for(ROW, "/balance_cents", 5);
    standby.ok(&post("/v1/projections/accounts/pause"));
    standby.status_when(|it| it["blockers"].to_string().contains("accounts"));
    let refused = promote(standby.address(), source.address());
    assert!(was_blocked(&refused), "{refused:?}");

    let position = client::store(&mut source.http(), &client::deposit("a", 2));
    // Once the source is sealed, the paused view no longer blocks the switch.
    standby.ok(&promote_request(source.seal_for(&standby)));
    standby.cluster.wait_ready(1);
    let early = standby.http().send_once(&row_after(&position, "100ms"));
    assert_problem(&early, 504, "view-behind");
    standby.ok(&post("/v1/projections/accounts/resume"));
    assert_eq!(
        standby.ok(&row_after(&position, "9s")).json()["balance_cents"],
        7
    );
}

#[test]
fn streams_end_at_the_switch_and_an_id_of_the_event_stream_is_refused() {
    let source = Site::source(1);
    let position = fund(&source, "a", 5);
    let standby = source.standby(2);
    let mut events = Stream::open(source.address(), "/v1/events", None);
    events.events(2);
    let mut watch = Stream::open(source.address(), "/v1/aggregates/account/a/watch", None);
    let mut queries =
        [&source, &standby].map(|site| Live::open(site.address(), &json!({"a": ROW})));
    for live in &mut queries {
        live.expect("a", "/result/balance_cents", 5);
    }
    watch.told();
    standby.take_over_from(&source);
    events.drain(SOON);
    watch.drain(SOON);
    for live in &mut queries {
        live.stream.drain(SOON);
    }

    let resume = Request::get("/v1/events")
        .header("Accept", "text/event-stream")
        .header("Last-Event-ID", &events.last_id);
    assert_problem(&standby.send(&resume), 409, "position-unknown");
    let query = format!("{ROW}?after={position}");
    let mut live = Live::open(standby.address(), &json!({"a": query}));
    live.expect("a", "/result/balance_cents", 5);
    standby.ok(&client::deposit("a", 2));
    live.expect("a", "/result/balance_cents", 7);
    let target = "/v1/aggregates/account/a/watch";
    let mut watch = Stream::open(standby.address(), target, Some(&watch.last_id));
    assert_eq!(watch.event()["state"]["balance_cents"], 7);
}
