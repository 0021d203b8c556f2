//! Fixture contents added in format 3: modules, transactions, and erasures before and after their purge.
//!
//! Never change the recording steps: the checks must also fit existing fixtures.

use std::path::Path;

use harness::backup::state;
use harness::client::{self, expect_success};
use harness::cluster::SOON;
use harness::erasure::{
    self, PERSON, erase_and_start_purge, places, places_with_both, planted_hash, wait_for_only,
};
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::wait;
use serde_json::{Value, json};

use super::requests::{deploy, post, send};
use super::{at, reply};

/// A second module, with a view of a type that is written in Rust.
const OWNERS: &str = r#"export default { api: 1, views: { owners: {
  key: "id",
  columns: { id: "text", owner: "text" },
  on: { account: { AccountOpened: ({ owner }, meta, rows) => rows.put({ id: meta.id, owner }) } },
} } };"#;

const KEPT: &str = "wallet/acme!kept";
const PURGED: &str = "wallet/acme!purged";
const UNPURGED: &str = "wallet/acme!unpurged";
const UNPURGED_OWNER: &str = "gneiss5120unpurged";

fn wallet(version: u32) -> String {
    include_str!("wallet.js").replace("VERSION = 1", &format!("VERSION = {version}"))
}

/// One transaction that tops up each of these wallets.
fn top_up(wallets: [&str; 2], cents: u32) -> Request {
    let commands = wallets.map(|wallet| {
        let (kind, id) = wallet.split_once('/').unwrap();
        json!({"aggregate_type": kind, "aggregate_id": id, "command": "TopUp", "body": {"cents": cents}})
    });
    Request::post(
        "/v1/transactions",
        json!({"commands": commands}).to_string(),
    )
    .key(&cents.to_string())
}

fn retried_transaction() -> Request {
    top_up([KEPT, "wallet/acme!other"], 300)
}

/// Records the steps that need effects, before effects are paused. Each erased wallet shares a transaction
/// with a surviving wallet.
pub(super) fn begin(setup: &NodeSetup) {
    let mut node = at(setup, "2009-12-31 00:00:00").start();
    let http = &mut node.client();
    deploy(http, "wallet", &wallet(1));
    deploy(http, "owners", OWNERS);
    for (wallet, owner) in [
        (KEPT, "Zoë Ames"),
        ("wallet/acme!other", "Bo Berg"),
        (PURGED, erasure::MARKER),
        (UNPURGED, UNPURGED_OWNER),
    ] {
        send(http, wallet, "Open", &json!({"owner": owner}));
    }
    send(http, KEPT, "PromiseBonus", &json!({}));
    expect_success(http, &top_up([KEPT, PURGED], 1));
    deploy(http, "wallet", &wallet(2));
    deploy(http, "wallet", &wallet(3));
    expect_success(http, &top_up([KEPT, UNPURGED], 10));
    post(http, "/v1/modules/wallet/activate", &json!({"version": 2}));

    for request in [
        client::open("acme!from"),
        client::open("acme!to"),
        client::deposit("acme!from", 10),
    ] {
        expect_success(http, &request);
    }
    let money = json!({"from": "acme!from", "to": "acme!to", "amount_cents": 3});
    post(http, "/v1/transactions/MoveMoney", &money);

    erasure::plant(http);
    let purged = [PERSON[0], PERSON[1], PURGED];
    erase_and_start_purge(http, &purged);
    wait_for_only(http, &purged, &[]);
    node.stop();
}

/// Runs in the year 2100, so that the idempotency key does not expire and no automatic purge starts.
pub(super) fn end(http: &mut Client) {
    expect_success(http, &retried_transaction());
    client::store(http, &erasure::erase_request(UNPURGED));
    wait_for_only(http, &[UNPURGED], &["purge"]);
}

/// The responses to record or compare, by path. Changes no data.
pub(super) fn answers(http: &mut Client) -> Value {
    let replay = expect_success(http, &retried_transaction());
    assert_eq!(replay.header("Idempotent-Replay"), Some("true"));
    let mut answers = json!({"/v1/transactions": replay.json()});
    let mut get = |target: &str| http.send(&Request::get(target));
    for version in 1..=3 {
        let target = format!("/v1/modules/wallet/versions/{version}");
        answers[&target] = reply(&get(&target));
    }
    for target in ["/v1/modules", "/v1/modules/wallet"] {
        answers[target] = get(target).json();
    }
    for target in [
        "/v1/views/wallets?owner[search]=ames",
        "/v1/views/accounts?owner[search]=tenant",
    ] {
        answers[target] = json!({"rows": get(target).json()["rows"]});
    }
    for aggregate in [PERSON[0], PERSON[1], PURGED, UNPURGED] {
        let target = format!("/v1/aggregates/{aggregate}/events");
        answers[&target] = json!({"code": get(&target).code()});
    }
    for aggregate in [
        KEPT,
        "wallet/acme!other",
        "account/acme!from",
        "account/acme!to",
    ] {
        let target = format!("/v1/aggregates/{aggregate}/events");
        answers[&target] = expect_success(http, &Request::get(&target)).json();
        let (kind, id) = aggregate.split_once('/').unwrap();
        answers[format!("/v1/aggregates/{aggregate}")] = json!({"state": state(http, kind, id)});
    }
    answers
}

/// The places of what the release has left: an erased owner, and a purged person's hash and ordinary keys.
fn leftovers(directory: &Path) -> [Vec<String>; 4] {
    // A record has the length of its key in front of it.
    [
        places(directory, UNPURGED_OWNER),
        places(directory, &planted_hash()),
        places_with_both(directory, "customer\0ada", "\x08register"),
        places_with_both(directory, "account\0ada", "\x0cCloseAccount"),
    ]
}

/// Call before a node starts, since that purges at once.
pub(super) fn assert_has_leftovers(directory: &Path) {
    let found = leftovers(directory);
    assert!(found.iter().all(|it| !it.is_empty()), "{found:#?}");
}

/// Waits until the node has repeated the release's purge without being asked, and then purges the rest.
pub(super) fn purge(http: &mut Client) {
    wait_for_only(http, &[PERSON[0], PERSON[1], PURGED], &[]);
    erase_and_start_purge(http, &[]);
    wait_for_only(http, &[UNPURGED], &[]);
}

/// Call after [`purge`], and after resuming effects. Asserts that modules work, and that no erased data is left in
/// `directory`.
pub(super) fn finish(http: &mut Client, directory: &Path) {
    let left = leftovers(directory);
    assert!(left.iter().all(Vec::is_empty), "{left:#?}");
    erasure::assert_purged(directory);

    // Version 2 handled the timer's command. The fixture's version 3 handles the next top-up.
    post(http, "/v1/modules/wallet/activate", &json!({"version": 3}));
    send(http, KEPT, "TopUp", &json!({"cents": 25_000}));
    assert_eq!(
        state(http, "wallet", "acme!kept").unwrap()["balance"],
        54_321
    );
    wait::until("the view has every top-up", SOON, || {
        let row = http.get("/v1/views/wallets/acme!kept").json();
        (row["top_ups"] == json!([1, 20, 300, 4000, 50_000])).then_some(())
    });
}
