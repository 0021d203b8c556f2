//! A restored cluster delivers pending messages once, with their original ids.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use harness::backup::{ended, file_url, point, restore, resume_effects, transfer};
use harness::http::Request;
use harness::node::NodeSetup;
use harness::receiver::Receiver;
use harness::{client, wait};
use serde_json::{Value, json};

use super::support::{Publisher, SOON, amount, is_caught_up, sorted_amounts, subscribe, webhook};

/// Each node has its own backup directory.
fn store(site: &Publisher) -> PathBuf {
    site.directory.path().join("store")
}

/// A node that backs up only for restore points. `fill` runs before it starts.
fn start(shards: u32, sinks: &dyn Fn(&Path) -> String, fill: impl FnOnce(&NodeSetup)) -> Publisher {
    Publisher::with(|setup, directory| {
        let setup = setup
            .with_config(&sinks(directory))
            .set("CLUSTER__SHARDS", shards)
            .set("BACKUP__URL", file_url(&directory.join("store")))
            .set("BACKUP__INTERVAL_S", 3600);
        fill(&setup);
        setup
    })
}

fn no_sinks(_: &Path) -> String {
    String::new()
}

/// A node with the pull subscription `s`.
fn pulled(shards: u32) -> Publisher {
    let mut site = start(shards, &no_sinks, |_| {});
    subscribe(&mut site.http, "s", None);
    site
}

fn restored(
    from: &Publisher,
    name: &str,
    shards: u32,
    sinks: &dyn Fn(&Path) -> String,
) -> Publisher {
    let more = ["--point", name, "--shards", &shards.to_string()];
    let mut site = start(shards, sinks, |setup| {
        restore(setup, &file_url(&store(from)), &more).ok();
    });
    site.wait_status(|status| status["state"] == "paused");
    site.act("resume", json!({}));
    site
}

/// Pulls and acknowledges one batch, refusing the amount `refused`.
fn pull(site: &mut Publisher, refused: i64) -> Vec<Value> {
    let batch = site.act("pull?wait=100ms", json!({}));
    let events = batch["events"].as_array().unwrap().clone();
    if !events.is_empty() {
        let refused = events.iter().filter(|event| amount(event) == refused);
        let refused: Vec<&Value> = refused.map(|event| &event["id"]).collect();
        let ack = json!({"ack_token": batch["ack_token"], "refused": refused});
        site.act("ack", ack);
    }
    events
}

/// Pulls until the subscription has caught up and no retry is running.
fn drain(site: &mut Publisher, refused: i64) -> Vec<Value> {
    let mut events = Vec::new();
    wait::until("the subscription catches up", SOON, || {
        events.extend(pull(site, refused));
        let is_retrying = site.letters().iter().any(|it| it["state"] == "retrying");
        (!is_retrying && is_caught_up(&site.wait_status(|_| true))).then_some(())
    });
    events
}

/// Pays the amounts into 20 accounts in turn.
fn pay(site: &mut Publisher, amounts: std::ops::Range<i64>) {
    for amount in amounts {
        site.deposit(&format!("a-{}", amount % 20), [amount]);
    }
}

#[test]
fn a_sink_at_lag_0_gets_nothing_again_with_more_shards() {
    let receiver = Receiver::start();
    let sinks = |directory: &Path| webhook(directory, "hook", receiver.address);
    let mut original = start(8, &sinks, |_| {});
    subscribe(&mut original.http, "s", Some("hook"));
    // Unpublished events do not advance a checkpoint.
    original.deposit("idle", []);
    pay(&mut original, 1..101);
    original.wait_status(is_caught_up);
    point(&mut original.http, "p");
    original.node.kill();
    assert_eq!(receiver.wait_accepted(100).len(), 100);

    let mut site = restored(&original, "p", 12, &sinks);
    site.deposit("a-1", [101]);
    receiver.wait_accepted(101);
    site.wait_status(is_caught_up);
    assert_eq!(sorted_amounts(&receiver.accepted()[100..]), [101]);
}

#[test]
fn a_consumer_that_is_behind_gets_what_it_is_owed_through_two_changes() {
    let mut site = pulled(8);
    pay(&mut site, 1..21);
    let mut received = drain(&mut site, 0);
    pay(&mut site, 21..61);
    for shards in [12, 3] {
        // Each pull drains one shard, so its checkpoint covers everything received.
        let goal = received.len() + 10;
        wait::until("some shards catch up", SOON, || {
            received.extend(pull(&mut site, 0));
            (received.len() >= goal).then_some(())
        });
        assert!(received.len() < 60);
        point(&mut site.http, "p");
        site.node.kill();
        site = restored(&site, "p", shards, &no_sinks);
    }
    site.crash();
    received.extend(drain(&mut site, 0));
    assert_eq!(sorted_amounts(&received), Vec::from_iter(1..61));
}

#[test]
fn a_seek_after_another_shard_count_delivers_everything() {
    let mut original = pulled(4);
    pay(&mut original, 1..21);
    for _ in 0..2 {
        pull(&mut original, 0);
    }
    point(&mut original.http, "p");
    let mut site = restored(&original, "p", 1, &no_sinks);
    site.act("seek", json!({"to": "start"}));
    assert_eq!(sorted_amounts(&drain(&mut site, 0)), Vec::from_iter(1..21));
}

#[test]
fn a_dead_letter_moves_with_its_aggregate() {
    let mut original = pulled(4);
    pay(&mut original, 1..61);
    drain(&mut original, 27);
    point(&mut original.http, "p");
    original.node.kill();

    let mut site = restored(&original, "p", 3, &no_sinks);
    site.deposit("a-7", [67]);
    assert_eq!(sorted_amounts(&drain(&mut site, 0)), [0; 0]);
    let letters = site.letters();
    assert_eq!(letters.len(), 1);
    site.resolve(&letters[0], "retry");
    let retried: Vec<i64> = drain(&mut site, 0).iter().map(amount).collect();
    assert_eq!(retried, [27, 47, 67]);
}

/// Pays 7 and transfers 5 into one shard, then runs `consume`. Restores from a backup that lacks the
/// transfer's withdrawal, which drops the 5. Pays the payee 6, and returns the amounts then delivered.
fn delivered_after_a_cut(consume: impl FnOnce(&mut Publisher)) -> Vec<i64> {
    let mut original = pulled(4);
    let shard_of = |site: &mut Publisher, id: &str| {
        let position = client::store(&mut site.http, &client::open(id));
        position.split_once(':').unwrap().0.to_owned()
    };
    let mut accounts = (0..).map(|n| format!("a-{n}"));
    // Avoid shard 0, which stores the subscription definitions.
    let payer = accounts.find(|id| shard_of(&mut original, id) != "0");
    let payer = payer.unwrap();
    let stalled = shard_of(&mut original, &payer);
    let payee = accounts.find(|id| shard_of(&mut original, id) != stalled);
    let payee = payee.unwrap();
    let paid = shard_of(&mut original, &payee);
    let neighbour = accounts.find(|id| shard_of(&mut original, id) == paid);
    original.deposit(&payer, [100]);
    drain(&mut original, 0);
    point(&mut original.http, "before");
    let folder = store(&original).join(format!("timeline-0/shard-{stalled}"));
    let files = || fs::read_dir(&folder).unwrap().map(|it| it.unwrap().path());
    let kept: Vec<_> = files().map(|it| (fs::read(&it).unwrap(), it)).collect();
    original.deposit(&neighbour.unwrap(), [7]);
    client::store(&mut original.http, &transfer("t-1", &payer, &payee, 5));
    ended(&mut original.http, "t-1");
    consume(&mut original);
    point(&mut original.http, "after");
    original.node.kill();
    files().for_each(|file| fs::remove_file(file).unwrap());
    for (bytes, file) in kept {
        fs::write(file, bytes).unwrap();
    }
    fs::remove_dir_all(store(&original).join("timeline-0/points")).unwrap();

    let url = file_url(&store(&original));
    let mut site = start(4, &no_sinks, |setup| {
        assert_eq!(restore(setup, &url, &[]).code, Some(3));
    });
    site.wait_status(|status| status["state"] == "paused");
    site.act("resume", json!({}));
    site.deposit(&payee, [6]);
    sorted_amounts(&drain(&mut site, 0))
}

#[test]
fn a_dead_letter_goes_with_an_event_that_the_cut_leaves_out() {
    let delivered = delivered_after_a_cut(|site| {
        drain(site, 5);
        assert_eq!(site.letters().len(), 1);
    });
    assert_eq!(delivered, [6]);
}

#[test]
fn an_acknowledgement_goes_with_an_event_that_the_cut_leaves_out() {
    let delivered = delivered_after_a_cut(|site| {
        // This lease keeps the checkpoint before the deposit of 5.
        let held = site.act("pull?wait=20s&limit=1&lease=600s", json!({}));
        assert_eq!(amount(&held["events"][0]), 7);
        let next = site.act("pull?wait=20s", json!({}));
        assert_eq!(amount(&next["events"][0]), 5);
        site.act("ack", json!({"ack_token": next["ack_token"]}));
    });
    assert_eq!(delivered, [6, 7]);
}

#[test]
fn a_transfer_that_is_pending_at_the_cut_is_published_under_the_same_id() {
    let mut original = pulled(4);
    original.deposit("payer", [100]);
    original.deposit("payee", []);
    drain(&mut original, 0);
    let pause = Request::new("POST", "/v1/effects/pause");
    client::expect_success(&mut original.http, &pause);
    let transfers = ["t-1", "t-2"];
    for id in transfers {
        client::store(&mut original.http, &transfer(id, "payer", "payee", 30));
    }
    point(&mut original.http, "pending");
    let ids = |events: Vec<Value>| -> BTreeSet<String> {
        events.iter().map(|it| it["id"].to_string()).collect()
    };
    let finish = |site: &mut Publisher| {
        resume_effects(&mut site.http);
        for id in transfers {
            assert_eq!(ended(&mut site.http, id).unwrap(), "completed");
        }
        ids(drain(site, 0))
    };
    let published = finish(&mut original);
    assert_eq!(published.len(), 2);
    client::store(&mut original.http, &transfer("t-3", "payer", "payee", 1));
    ended(&mut original.http, "t-3");
    let lost = ids(drain(&mut original, 0));
    assert_eq!(lost.len(), 1);
    original.node.kill();

    for shards in [4, 3] {
        let mut site = restored(&original, "pending", shards, &no_sinks);
        // This deposit reuses a lost deposit's sequence number, but must get a new message id.
        site.deposit("payee", [30]);
        let other = ids(drain(&mut site, 0));
        assert!(other.len() == 1 && other.is_disjoint(&published));
        assert_eq!(finish(&mut site), published);
        // Reusing a lost transfer's id and idempotency key must also give a new message id.
        client::store(&mut site.http, &transfer("t-3", "payer", "payee", 2));
        ended(&mut site.http, "t-3");
        let other = ids(drain(&mut site, 0));
        assert!(other.len() == 1 && other != lost);
    }
}
