//! Fixture contents added in format 5: a boundary, a module with `unique` and `present`, transactions that effects
//! and timers send, and a cron timer that was set again. What needs other settings or a second process has a fixture
//! of its own, in the submodules.
//!
//! Never change the recording steps: the checks must also fit existing fixtures.

mod authority;
pub(super) mod members;
mod source;
mod standby;

use harness::backup::state;
use harness::client::{self, expect_success};
use harness::cluster::SOON;
use harness::erasure::places;
use harness::http::Client;
use harness::node::NodeSetup;
use harness::tables::log_blocks;
use harness::wait;
use serde_json::{Value, json};

use super::requests::{get, send};
use super::{at, setup, unpack};

const SUBSCRIBER: &str = "member/subscriber";
/// Pairs of members that swap their addresses: by a delivered effect, by a pending timer, and by a pending effect.
const PAIRS: [[&str; 2]; 3] = [
    ["done-1", "done-2"],
    ["timer-1", "timer-2"],
    ["effect-1", "effect-2"],
];

/// The same node with all members in one shard.
pub(super) fn bounded(setup: NodeSetup) -> NodeSetup {
    setup.with_config("[cluster.boundaries]\nclub = ['member']\n")
}

fn order_swap(http: &mut Client, body: &Value) {
    let first = body["ids"][0].as_str().unwrap();
    send(http, &format!("member/{first}"), "OrderSwap", body);
}

/// Waits for the swap, and asserts that it happened once.
fn assert_swapped(http: &mut Client, [first, second]: [&str; 2]) {
    wait::until("the addresses are swapped", SOON, || {
        (members::names(http, first).len() > 1).then_some(())
    });
    assert_eq!(members::names(http, first), [first, second]);
    assert_eq!(members::names(http, second), [second, first]);
}

/// Records the steps that need effects. Effects are paused before either timer is due.
pub(super) fn begin(setup: &NodeSetup) {
    let mut node = at(setup, "2009-12-30 00:00:00").start();
    let http = &mut node.client();
    members::record(http);
    for id in PAIRS.as_flattened() {
        expect_success(http, &members::set_email(id, id));
    }
    order_swap(http, &json!({"ids": PAIRS[0]}));
    assert_swapped(http, PAIRS[0]);
    order_swap(
        http,
        &json!({"ids": PAIRS[1], "at": "2015-01-01T00:00:00Z"}),
    );
    send(http, SUBSCRIBER, "Subscribe", &json!({}));
    node.stop();
}

/// Runs in the year 2100 with effects paused. The cron timer is set again, and keeps its run of 2010.
pub(super) fn end(http: &mut Client) {
    order_swap(http, &json!({"ids": PAIRS[2]}));
    send(http, SUBSCRIBER, "Subscribe", &json!({}));
}

/// The responses to record or compare. Changes no data.
pub(super) fn answers(http: &mut Client) -> Value {
    json!({
        "boundaries": get(http, "/v1/cluster")["boundaries"],
        "duplicates": members::finished_pass(http)["duplicates"],
        "histories": members::histories(http),
        "presented": client::get(http, "/v1/aggregates/member/ada")["state"],
    })
}

/// Call after resuming effects. Asserts that the pending work happens once, and that the module's rules hold.
pub(super) fn finish(http: &mut Client) {
    for pair in PAIRS {
        assert_swapped(http, pair);
    }
    let first_renewal = wait::until("the cron timer has fired", SOON, || {
        state(http, "member", "subscriber")?["renewals"]
            .get(0)
            .cloned()
    });
    assert_eq!(first_renewal, "2010-06-01T00:00:00.000Z");
    members::assert_rules_hold(http);
}

#[test]
fn the_fixture_holds_what_the_format_adds() {
    let (directory, answers) = unpack("5", &["data", "backup"]);
    let recorded = &answers["format_5"];
    assert_eq!(recorded["boundaries"], json!({"club": ["member"]}));
    assert_eq!(recorded["duplicates"][0]["ids"], json!(["ada", "twin"]));
    assert_eq!(recorded["presented"], json!({"domain": "example.com"}));

    let effects = answers["unfinished"]["/v1/effects"]["effects"].as_array();
    let pending = |source: &str| effects.unwrap().iter().find(|it| it["source"] == source);
    for source in ["member/timer-1", "member/effect-1"] {
        assert_eq!(pending(source).unwrap()["command"], "transaction:Swap");
    }
    assert_eq!(pending(SUBSCRIBER).unwrap()["due"], "2010-06-01T00:00:00Z");

    let blocks = log_blocks(&directory.path().join("data"));
    let timeline = directory.path().join("backup/timeline-0");
    for words in ["_unique\0", "_unique_passes\0"] {
        assert!(blocks.iter().any(|it| it.mentions(words)), "{words}");
        assert!(!places(&timeline, words).is_empty(), "{words}");
    }
    assert!(!places(&timeline.join("manifest"), r#""format":4"#).is_empty());
}

#[test]
fn the_data_directory_does_not_open_without_its_boundary() {
    let (directory, _) = unpack("5", &["data"]);
    let mut node = setup(directory.path()).spawn();
    let code = node.wait_end(SOON).and_then(|status| status.code());
    let log = node.log();
    assert!(code == Some(1) && log.contains("club"), "{code:?}\n{log}");
}
