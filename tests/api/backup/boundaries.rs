//! A restore or an import sets the boundaries, and the backup records them.

use std::fs;

use harness::backup::{balance, point, restore};
use harness::client;
use harness::http::Request;
use harness::node::NodeSetup;
use serde_json::json;

use super::exchange::import;
use super::transactions::{move_money, verify};
use super::{BackupSite, fund, phalanx, split};

/// Puts all accounts into shard 1 of 4.
fn bounded(setup: NodeSetup) -> NodeSetup {
    setup.with_config("\n[cluster.boundaries]\nahead = ['undeployed']\nbank = ['account']\n")
}

/// Stores a transaction between two accounts that hash to shards 2 and 3, and returns their ids and the path of a schedule.
fn back_up(setup: &NodeSetup) -> ([String; 2], String) {
    let node = setup.start();
    let mut http = node.client();
    let [from, to] = [2, 3].map(|shard| client::id_in(shard, "account", "a"));
    fund(&mut http, &from, 100);
    fund(&mut http, &to, 100);
    client::expect_success(&mut http, &move_money(&from, &to, 5));
    let path = format!("/v1/aggregates/account/{to}/commands/Deposit?delay=30d");
    let scheduled = http.send(&Request::post(
        &path,
        json!({"amount_cents": 1}).to_string(),
    ));
    point(&mut http, "end");
    ([from, to], scheduled.header("Location").unwrap().to_owned())
}

#[test]
fn a_boundary_keeps_the_transactions_of_one_shard_in_four() {
    let site = BackupSite::new();
    let ([from, to], schedule) = back_up(&site.node("a").set("CLUSTER__SHARDS", 1));
    let setup = bounded(site.plain("b"));
    restore(&setup, &site.url, &["--shards", "4"]).ok();
    let mut node = setup.start();
    let mut http = node.client();
    let again = client::expect_success(&mut http, &move_money(&from, &to, 5));
    assert_eq!(again.header("Idempotent-Replay"), Some("true"));
    client::expect_success(&mut http, &move_money(&from, &to, 10));
    assert_eq!(
        split(&client::store(&mut http, &client::deposit(&to, 1))).0,
        1
    );
    assert_eq!(balance(&mut http, &to), 116);
    assert_eq!(client::get(&mut http, &schedule)["status"], "pending");
    for path in ["/v1/cluster", "/v1/types"] {
        assert_eq!(
            client::get(&mut http, path)["boundaries"]["bank"],
            json!(["account"])
        );
    }
    node.stop();
    verify(&setup);
}

#[test]
fn a_backups_boundaries_change_only_on_request() {
    let site = BackupSite::new();
    let ([_, to], _) = back_up(&bounded(site.node("a")));
    let manifest = site.store.join("timeline-0/manifest");
    assert!(
        fs::read_to_string(&manifest)
            .unwrap()
            .contains(r#""format":4"#)
    );

    let [same, imported] = ["same", "imported"].map(|name| bounded(site.plain(name)));
    restore(&same, &site.url, &[]).ok();
    let exported = phalanx(&["export", "--from", &site.url]).ok();
    import(&site, &imported, exported.as_bytes()).ok();
    let without = site.plain("without");
    restore(&without, &site.url, &[]).fails(1, r#"bank = ["account"]"#);
    let restored = restore(&without, &site.url, &["--shards", "4"]);
    restored.fails(0, "phalanx cluster plan --shards 4");
    assert!(restored.ok().contains("every event's position has changed"));
    for (setup, shard) in [(same, 1), (imported, 1), (without, 3)] {
        let node = setup.start();
        let mut http = node.client();
        let position = client::store(&mut http, &client::deposit(&to, 1));
        assert_eq!((split(&position).0, balance(&mut http, &to)), (shard, 106));
    }

    fs::remove_file(manifest).unwrap();
    restore(&site.plain("guessed"), &site.url, &["--allow-loss"]).fails(1, "is not in the shard");
}
