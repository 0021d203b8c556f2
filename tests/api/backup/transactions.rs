//! Restores, exports and imports keep transactions atomic.

use std::fs;

use harness::backup::{balance, ended, point, restore, transfer};
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::{client, views};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::exchange::import;
use super::{BackupSite, files, fund, phalanx, split};

const TENANTS: [&str; 3] = ["acme", "globex", "initech"];

pub(super) fn move_money(from: &str, to: &str, amount_cents: i64) -> Request {
    let body = json!({"from": from, "to": to, "amount_cents": amount_cents});
    Request::post("/v1/transactions/MoveMoney", body.to_string()).key(&format!("m-{amount_cents}"))
}

/// Moves money from the tenant's account `a` to `b`.
fn move_within(tenant: &str, amount_cents: i64) -> Request {
    move_money(&format!("{tenant}!a"), &format!("{tenant}!b"), amount_cents)
}

fn balances(http: &mut Client, tenant: &str) -> [i64; 2] {
    ["a", "b"].map(|id| balance(http, &format!("{tenant}!{id}")))
}

/// A reply's results without positions, which depend on the shard count.
fn results(mut reply: Value) -> Value {
    for result in reply["results"].as_array_mut().unwrap() {
        result["position"].take();
    }
    reply["results"].take()
}

pub(super) fn verify(setup: &NodeSetup) {
    phalanx(&["verify", "--data-dir", setup.data_dir.to_str().unwrap()]).ok();
}

#[test]
fn every_target_and_shard_count_keeps_totals_and_keys() {
    let site = BackupSite::new();
    let setup = site.node("a");
    let node = setup.start();
    let mut http = node.client();
    let replies = TENANTS.map(|tenant| {
        fund(&mut http, &format!("{tenant}!a"), 100);
        fund(&mut http, &format!("{tenant}!b"), 100);
        client::expect_success(&mut http, &move_within(tenant, 1)).json()
    });
    let time = Timestamp::now().to_string();
    for tenant in TENANTS {
        client::expect_success(&mut http, &move_within(tenant, 10));
    }
    point(&mut http, "end");
    drop(node);
    phalanx(&["backup", "verify", "--from", &site.url]).ok();

    let cases: [(&[&str], u32, i64); 3] = [
        (&["--to", &time], 4, 1),
        (&["--shards", "7"], 7, 11),
        (&["--point", "end", "--shards", "1"], 1, 11),
    ];
    for (target, shards, moved) in cases {
        let setup = site.plain(&format!("b-{shards}"));
        let setup = setup.set("CLUSTER__SHARDS", shards);
        let restored = restore(&setup, &site.url, target);
        assert!(!restored.err.contains("were split"), "{restored:?}");
        restored.ok();
        let mut node = setup.start();
        let mut http = node.client();
        let mut rows = Vec::new();
        for (tenant, reply) in TENANTS.iter().zip(&replies) {
            let again = client::expect_success(&mut http, &move_within(tenant, 1));
            assert_eq!(again.header("Idempotent-Replay"), Some("true"));
            assert_eq!(results(again.json()), results(reply.clone()));
            let history = client::history(&mut http, &format!("{tenant}!b")).unwrap();
            assert_eq!(again.json()["position"], history[2].position);
            assert_eq!(balances(&mut http, tenant), [100 - moved, 100 + moved]);
            let new = client::expect_success(&mut http, &move_within(tenant, 20)).json();
            let position = new["position"].as_str().unwrap().to_owned();
            rows = views::rows(&mut http, "accounts", &[position]);
        }
        let cents = rows
            .iter()
            .map(|row| row["balance_cents"].as_i64().unwrap());
        assert_eq!(cents.sum::<i64>(), 600);
        node.stop();
        verify(&setup);
    }
}

#[test]
fn one_shard_to_several_splits_the_transactions_without_a_partition_and_warns() {
    let site = BackupSite::new();
    let node = site.node("a").set("CLUSTER__SHARDS", 1).start();
    let mut http = node.client();
    let plain: Vec<String> = (0..6).map(|n| format!("a-{n}")).collect();
    for id in plain.iter().map(String::as_str).chain(["acme!a", "acme!b"]) {
        fund(&mut http, id, 100);
    }
    for pair in plain.windows(2) {
        client::expect_success(&mut http, &move_money(&pair[0], &pair[1], 5));
    }
    client::expect_success(&mut http, &move_within("acme", 5));
    point(&mut http, "end");
    drop(node);

    let setup = site.plain("b");
    let restored = restore(&setup, &site.url, &["--shards", "4", "--json"]);
    restored.fails(0, "Transactions split: 5.");
    let restored: Value = serde_json::from_str(&restored.ok()).unwrap();
    assert_eq!(restored["split_transactions"], 5);
    let mut node = setup.start();
    let mut http = node.client();
    let again = http.send(&move_money("a-0", "a-1", 5));
    assert_eq!((again.status, &*again.code()), (400, "cross-partition"));
    let again = client::expect_success(&mut http, &move_within("acme", 5));
    assert_eq!(again.header("Idempotent-Replay"), Some("true"));
    let found: Vec<i64> = plain.iter().map(|id| balance(&mut http, id)).collect();
    assert_eq!(found, [95, 100, 100, 100, 100, 105]);
    assert_eq!(balances(&mut http, "acme"), [95, 105]);
    node.stop();
    verify(&setup);
}

#[test]
fn a_transaction_is_left_out_whole_with_a_state_that_it_changed_or_read() {
    let site = BackupSite::new();
    let node = site.node("a").start();
    let mut http = node.client();
    let ids = [
        "acme!payee",
        "acme!a",
        "acme!b",
        "acme!c",
        "acme!d",
        "acme!e",
    ];
    let [(home, _), ..] = ids.map(|id| split(&fund(&mut http, id, 100)));
    let mut payers = (0..).map(|n| format!("payer-{n}"));
    let elsewhere = payers.find_map(|id| {
        let (shard, _) = split(&fund(&mut http, &id, 100));
        (shard != home).then_some((id, site.shard(shard)))
    });
    let (payer, folder) = elsewhere.unwrap();
    point(&mut http, "before");
    let (kept, head) = (files(&folder), fs::read(folder.join("head")).unwrap());

    client::store(&mut http, &transfer("t", &payer, "acme!payee", 5));
    assert_eq!(ended(&mut http, "t").unwrap(), "completed");
    let item = |id: &str, command: &str| {
        let body = json!({"amount_cents": 2});
        json!({"aggregate_type": "account", "aggregate_id": id, "command": command, "body": body})
    };
    let is_paid = json!({"aggregate_type": "account", "aggregate_id": "acme!payee", "if_match": 4});
    let list =
        json!({"commands": [item("acme!b", "Withdraw"), item("acme!c", "Deposit"), is_paid]});
    for request in [
        move_money("acme!a", "acme!payee", 1),
        Request::post("/v1/transactions", list.to_string()).key("list"),
        move_money("acme!d", "acme!e", 4),
    ] {
        client::expect_success(&mut http, &request);
    }
    point(&mut http, "after");
    drop(node);
    // Simulate losing the disks before the payer's shard was backed up.
    for file in files(&folder).iter().filter(|file| !kept.contains(file)) {
        fs::remove_file(file).unwrap();
    }
    fs::write(folder.join("head"), head).unwrap();

    let exported = phalanx(&["export", "--from", &site.url]);
    exported.fails(3, "NOT COMPLETE");
    let imported = site.plain("imported").set("CLUSTER__SHARDS", 3);
    import(&site, &imported, exported.out.as_bytes()).ok();
    let restored = site.plain("restored");
    restore(&restored, &site.url, &[]).fails(3, "account/acme!a");
    for setup in [imported, restored] {
        let mut node = setup.start();
        let mut http = node.client();
        let found = ids.map(|id| balance(&mut http, id));
        assert_eq!(found, [100, 100, 100, 100, 96, 104]);
        // The transaction's idempotency key was dropped too, so a retry runs again.
        client::expect_success(&mut http, &move_money("acme!a", "acme!payee", 1));
        assert_eq!(balance(&mut http, "acme!payee"), 101);
        node.stop();
        verify(&setup);
    }
}

#[test]
fn an_import_takes_a_partition_in_every_spelling() {
    let site = BackupSite::new();
    let opened = |source: &str, subject: Option<&str>| {
        let data = json!({"owner": "ada", "currency": "EUR"});
        json!({"specversion": "1.0", "source": source, "subject": subject, "type": "AccountOpened", "data": data})
    };
    let setup = site.plain("a");
    for id in ["acme!", "!a", "acme!a!b"] {
        let event = opened("/account", Some(id)).to_string();
        import(&site, &setup, event.as_bytes()).fails(1, "is not allowed");
    }
    let events = json!([
        opened("/account/acme!a", None),
        opened("/account/acme%21b", None),
        opened("/account", Some("acme!c")),
    ]);
    import(&site, &setup, events.to_string().as_bytes()).ok();
    let node = setup.start();
    let mut http = node.client();
    client::store(&mut http, &client::deposit("acme!a", 10).key("fund"));
    client::expect_success(&mut http, &move_money("acme!a", "acme!b", 3));
    client::expect_success(&mut http, &move_money("acme!b", "acme!c", 1));
    let found = ["acme!a", "acme!b", "acme!c"].map(|id| balance(&mut http, id));
    assert_eq!(found, [7, 2, 1]);
}
