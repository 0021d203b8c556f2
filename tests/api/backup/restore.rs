//! What a restore keeps, what it omits, and when it fails.

use std::fs;
use std::time::Duration;

use harness::backup::{balance, ended, point, restore, resume_effects, state, transfer};
use harness::http::{Client, Request};
use harness::{client, repository, views, wait};
use jiff::Timestamp;
use serde_json::json;

use super::{BackupSite, files, fund, phalanx, split};

#[test]
fn the_newest_state_a_time_and_a_point_are_restored_with_keys_and_views() {
    let site = BackupSite::new();
    let node = site.node("a").start();
    let mut http = node.client();
    fund(&mut http, "a-1", 1);
    let keyed = client::deposit("a-1", 2).key("kept");
    let reply = http.send(&keyed);
    let time = Timestamp::now().to_string();
    client::store(&mut http, &client::deposit("a-1", 4));
    point(&mut http, "seven");
    client::store(&mut http, &client::deposit("a-1", 8));
    point(&mut http, "last");
    drop(node);

    let targets: [(&[&str], i64); 3] =
        [(&[], 15), (&["--point", "seven"], 7), (&["--to", &time], 3)];
    for (target, expected) in targets {
        let setup = site.plain(&format!("restored-{expected}"));
        let said = restore(&setup, &site.url, target).ok();
        assert!(
            said.contains("POSITION") && said.contains("paused"),
            "{said}"
        );
        let mut node = setup.start();
        let mut http = node.client();
        assert_eq!(balance(&mut http, "a-1"), expected, "{target:?}");
        let again = http.send(&keyed);
        assert_eq!(again.header("Idempotent-Replay"), Some("true"));
        assert_eq!(again.text(), reply.text());
        let position = client::store(&mut http, &client::deposit("a-1", 100));
        let rows = views::rows(&mut http, "accounts", &[position]);
        assert_eq!(rows[0]["balance_cents"], expected + 100);
        node.stop();
        phalanx(&["verify", "--data-dir", setup.data_dir.to_str().unwrap()]).ok();
    }

    let setup = site.plain("refused");
    restore(&setup, &site.url, &["--point", "sevn"]).fails(1, "it has last, seven");
    restore(&setup, &site.url, &["--to", "2001-01-01T00:00:00Z"]).fails(1, "go back as far as");
    restore(&setup, &site.url, &["--to", "2026-11-21"]).fails(2, "an offset");
    restore(&setup, &format!("{}-typo", site.url), &[]).fails(1, "there is no backup in");
    restore(&setup.clone().set("CLUSTER__SHARDS", 5), &site.url, &[]).fails(1, "--shards 5");
    assert!(!setup.data_dir.exists());
    let used = site.plain("a");
    let before = files(&used.data_dir);
    restore(&used, &site.url, &[]).fails(1, "is not empty");
    assert_eq!(files(&used.data_dir), before);
}

#[test]
fn a_missing_or_damaged_segment_is_named_and_leaves_no_directory() {
    let site = BackupSite::new();
    let node = site.node("a").start();
    let mut http = node.client();
    let (shard, _) = split(&fund(&mut http, "a-1", 1));
    for round in 0..3 {
        client::store(&mut http, &client::deposit("a-1", 1));
        point(&mut http, &format!("p{round}"));
    }
    drop(node);
    // Without restore points, only the `head` file reveals a missing last segment.
    fs::remove_dir_all(site.store.join("timeline-0/points")).unwrap();
    let setup = site.plain("b");
    let mut objects = files(&site.shard(shard));
    // The record of event shapes may add a segment.
    assert!(objects.len() >= 4, "three segments and the head");
    objects.retain(|object| !object.ends_with("head"));
    objects.push(site.store.join("timeline-0/manifest"));
    for object in &objects {
        let (name, whole) = (object.to_str().unwrap(), fs::read(object).unwrap());
        let mut flipped = whole.clone();
        flipped[whole.len() / 2] ^= 1;
        for damaged in [&flipped[..], &whole[..whole.len() - 1]] {
            fs::write(object, damaged).unwrap();
            restore(&setup, &site.url, &[]).fails(1, &format!("{name} is damaged"));
        }
        phalanx(&["backup", "verify", "--from", &site.url]).fails(1, name);
        fs::remove_file(object).unwrap();
        let missing = name.replace(".segment", ".segment, or the pack that replaced it,");
        restore(&setup, &site.url, &[]).fails(1, &format!("{missing} is missing"));
        assert!(!setup.data_dir.exists(), "{name}");
        fs::write(object, whole).unwrap();
    }
    restore(&setup, &site.url, &[]).ok();
}

/// Returns two funded accounts in different shards, and the first one's shard.
fn two_accounts(http: &mut Client) -> (&'static str, String, u32) {
    let (shard, _) = split(&fund(http, "payer", 100));
    let mut others = (0..).map(|n| format!("payee-{n}"));
    let payee = others.find(|id| split(&fund(http, id, 100)).0 != shard);
    ("payer", payee.unwrap(), shard)
}

#[test]
fn a_deposit_is_left_out_when_its_withdrawal_is_not_in_the_backup() {
    let site = BackupSite::new();
    let node = site.node("a").start();
    let mut http = node.client();
    let (payer, payee, shard) = two_accounts(&mut http);
    point(&mut http, "before");
    let (kept, head) = (files(&site.shard(shard)), site.shard(shard).join("head"));
    let old_head = fs::read(&head).unwrap();
    for n in 0..8 {
        client::store(&mut http, &transfer(&format!("t-{n}"), payer, &payee, 5));
        assert_eq!(ended(&mut http, &format!("t-{n}")).unwrap(), "completed");
    }
    point(&mut http, "after");
    drop(node);
    // Simulate losing the disks before the payer's shard was backed up.
    for file in files(&site.shard(shard))
        .iter()
        .filter(|f| !kept.contains(f))
    {
        fs::remove_file(file).unwrap();
    }
    fs::write(head, old_head).unwrap();

    let setup = site.plain("b");
    restore(&setup, &site.url, &["--point", "after"])
        .fails(1, "segment, or the pack that replaced it, is missing");
    restore(&setup, &site.url, &[]).fails(3, "were left out");
    let node = setup.start();
    let mut http = node.client();
    assert_eq!(
        (balance(&mut http, payer), balance(&mut http, &payee)),
        (100, 100)
    );
    resume_effects(&mut http);
    let redone = (0..8)
        .filter_map(|n| ended(&mut http, &format!("t-{n}")))
        .count() as i64;
    let balances = (balance(&mut http, payer), balance(&mut http, &payee));
    assert_eq!(balances, (100 - 5 * redone, 100 + 5 * redone));
}

#[test]
fn another_shard_count_keeps_histories_keys_outcomes_and_timers() {
    let site = BackupSite::new();
    let node = site.node("a").start();
    let mut http = node.client();
    let ids: Vec<String> = (0..12).map(|n| format!("a-{n}")).collect();
    let old_positions: Vec<String> = ids.iter().map(|id| fund(&mut http, id, 100)).collect();
    // Odd-numbered transfers are rejected, and the rejection is stored as a receipt.
    for (n, id) in ids.iter().enumerate().skip(1) {
        let amount = if n % 2 == 0 { 1 } else { 500 };
        client::store(&mut http, &transfer(&format!("t-{n}"), id, "a-0", amount));
        ended(&mut http, &format!("t-{n}"));
    }
    client::expect_success(&mut http, &Request::new("POST", "/v1/effects/pause"));
    let order = json!({"from": "a-1", "to": "a-2", "amount_cents": 1, "every_s": 1}).to_string();
    client::store(
        &mut http,
        &Request::command("standing_order", "s", "StartStandingOrder", order),
    );
    client::store(&mut http, &transfer("pending", "a-3", "a-4", 50));
    let balances: Vec<i64> = ids.iter().map(|id| balance(&mut http, id)).collect();
    point(&mut http, "end");
    drop(node);

    for shards in [7, 1] {
        let setup = site.plain(&format!("b-{shards}"));
        let said = restore(&setup, &site.url, &["--shards", &shards.to_string()]).ok();
        assert!(
            said.contains(&format!("set cluster.shards = {shards}")),
            "{said}"
        );
        assert!(
            said.contains("must discard their saved event ids"),
            "{said}"
        );
        let setup = setup.set("CLUSTER__SHARDS", shards);
        let mut node = setup.start();
        let mut http = node.client();
        for ((id, expected), old) in ids.iter().zip(&balances).zip(&old_positions) {
            assert_eq!(balance(&mut http, id), *expected);
            let again = http.send(&client::deposit(id, 100).key("fund"));
            assert_eq!(again.header("Idempotent-Replay"), Some("true"), "{id}");
            let stale = http.send(&client::fresh_after(id, old));
            assert!(matches!(stale.status, 400 | 409), "{}", stale.text());
        }
        // A rejected withdrawal would succeed now if it were decided again.
        client::store(&mut http, &client::deposit("a-5", 1000));
        assert_eq!(
            state(&mut http, "transfer", "pending").unwrap()["status"],
            "started"
        );
        resume_effects(&mut http);
        assert_eq!(ended(&mut http, "pending").unwrap(), "completed");
        wait::until("the timer fires", Duration::from_secs(60), || {
            ended(&mut http, "s.1")
        });
        let untouched = ["a-0", "a-5", "a-6"].map(|id| balance(&mut http, id));
        assert_eq!(untouched, [105, 1100, 99]);
        node.stop();
        phalanx(&["verify", "--data-dir", setup.data_dir.to_str().unwrap()]).ok();
    }
}

/// Time-ordered views rely on this, since they never reorder a shard's log.
#[test]
fn fewer_shards_get_their_records_in_time_order() {
    let site = BackupSite::new();
    let mut node = site.node("a").start();
    let mut http = node.client();
    let ids: Vec<String> = (0..12).map(|n| format!("a-{n}")).collect();
    for id in &ids {
        fund(&mut http, id, 1);
    }
    point(&mut http, "to-3");
    node.stop();

    // The second restore reads logs that begin with a gap.
    for shards in [3, 1] {
        let setup = site.node(&format!("b-{shards}"));
        let setup = setup.set("CLUSTER__SHARDS", shards);
        let (name, count) = (format!("to-{shards}"), shards.to_string());
        restore(&setup, &site.url, &["--point", &name, "--shards", &count]).ok();
        let node = setup.start();
        let mut http = node.client();
        let mut last = vec![0; shards];
        for id in &ids {
            for event in client::history(&mut http, id).unwrap() {
                let (shard, number) = split(&event.position);
                let before = std::mem::replace(&mut last[shard as usize], number);
                assert!(before < number, "{id} at {number} of {shards} shards");
            }
        }
        point(&mut http, "to-1");
    }
}

/// Released backup formats must stay readable.
#[test]
fn a_backup_of_format_1_is_restored() {
    let fixture = repository().join("tests/fixtures/backup-1");
    let url = fixture.to_str().unwrap();
    let site = BackupSite::new();
    let setup = site.plain("a").set("CLUSTER__SHARDS", 2);
    restore(&setup, url, &["--point", "paid"]).ok();
    let node = setup.start();
    let mut http = node.client();
    assert_eq!(
        (balance(&mut http, "a-1"), balance(&mut http, "a-2")),
        (70, 30)
    );
}

#[test]
fn a_subscription_starts_paused_and_then_misses_nothing() {
    let site = BackupSite::new();
    let node = site.node("a").start();
    let mut http = node.client();
    let subscribe = Request::new("PUT", "/v1/subscriptions/s")
        .header("Content-Type", "application/json")
        .body(json!({"publication": "payments", "start": "start"}).to_string());
    client::expect_success(&mut http, &subscribe);
    for amount in 1..=8 {
        fund(&mut http, &format!("a-{amount}"), amount);
    }
    let post = |http: &mut Client, action: &str, body: String| {
        let request = Request::post(&format!("/v1/subscriptions/s/{action}"), body);
        client::expect_success(http, &request).json()
    };
    // Leave each shard's first payment leased, so that later acknowledgements cannot advance the checkpoint.
    let (mut held, mut acknowledged) = (Vec::new(), Vec::new());
    for _ in 1..=8 {
        let batch = post(&mut http, "pull?wait=20s&limit=1&lease=600s", String::new());
        let event = &batch["events"][0];
        let shard = split(event["position"].as_str().unwrap()).0;
        if held.contains(&shard) {
            acknowledged.push(event["data"]["amount_cents"].as_i64().unwrap());
            let ack = json!({"ack_token": batch["ack_token"]});
            post(&mut http, "ack", ack.to_string());
        }
        held.push(shard);
    }
    assert!(!acknowledged.is_empty());
    point(&mut http, "p");
    drop(node);

    for shards in ["4", "3"] {
        let setup = site.plain(shards).set("CLUSTER__SHARDS", shards);
        restore(&setup, &site.url, &["--shards", shards]).ok();
        let node = setup.start();
        let mut http = node.client();
        let status = http.send(&Request::get("/v1/subscriptions/s"));
        assert_eq!(status.json()["state"], "paused", "{}", status.text());
        fund(&mut http, "a-9", 9);
        post(&mut http, "resume", String::new());
        let mut missing: Vec<i64> = (1..=9).filter(|n| !acknowledged.contains(n)).collect();
        wait::until("every payment arrives", Duration::from_secs(60), || {
            let batch = post(&mut http, "pull?wait=1s", String::new());
            let events = batch["events"].as_array().unwrap();
            let has = |n: &i64| events.iter().any(|e| e["data"]["amount_cents"] == *n);
            assert!(!acknowledged.iter().any(has), "{batch}");
            missing.retain(|n| !has(n));
            if !events.is_empty() {
                let ack = json!({"ack_token": batch["ack_token"]});
                post(&mut http, "ack", ack.to_string());
            }
            missing.is_empty().then_some(())
        });
    }
}
