//! The way out for a single node without a backup: an export of everything that can still be read.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use harness::backup::Ran;
use harness::http::Request;
use harness::node::{Node, NodeSetup, binary};
use harness::tables::{damage, log_blocks};
use harness::{client, erasure, temp_dir};
use serde_json::{Value, json};

use super::without_views;

fn export(setup: &NodeSetup, more: &[&str]) -> Ran {
    let mut command = Command::new(binary());
    command
        .args(["export", "--data-dir"])
        .arg(&setup.data_dir)
        .args(more);
    Ran::of(command)
}

fn exported_ids(ran: &Ran) -> BTreeSet<String> {
    let event = |line| serde_json::from_str::<Value>(line).expect("an event");
    ran.out
        .lines()
        .map(|line| event(line)["id"].as_str().expect("an id").to_owned())
        .collect()
}

fn named_ids(ran: &Ran) -> BTreeSet<String> {
    let mut ids = BTreeSet::new();
    for (stream, ranges) in ran
        .err
        .lines()
        .filter_map(|it| it.trim().split_once(" lacks events "))
    {
        for range in ranges.split(", ") {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let sequences =
                first.parse::<u64>().expect("a number")..=last.parse().expect("a number");
            ids.extend(sequences.map(|it| format!("{stream}/{it}")));
        }
    }
    ids
}

/// A thousand events of 250 accounts, in batches so that log entries span blocks, and an erased person.
fn filled(setup: &NodeSetup) -> Node {
    let node = without_views(setup.clone())
        .set("CLUSTER__SHARDS", 2)
        .start();
    let http = &mut node.client();
    erasure::plant(http);
    for round in 0..4 {
        let (command, body) = match round {
            0 => ("OpenAccount", json!({"owner": "o", "currency": "EUR"})),
            _ => ("Deposit", json!({"amount_cents": round})),
        };
        let commands = Vec::from_iter((0..250).map(|n| {
            json!({"aggregate_type": "account", "aggregate_id": format!("a{n}"), "command": command, "body": body})
        }));
        let batch = json!({"commands": commands}).to_string();
        client::expect_success(http, &Request::post("/v1/commands", batch));
    }
    for aggregate in erasure::PERSON {
        client::store(http, &erasure::erase_request(aggregate));
    }
    node
}

#[test]
fn whichever_block_is_damaged_each_event_is_exported_or_named() {
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path());
    filled(&setup).stop();
    let whole = export(&setup, &[]);
    let all = exported_ids(&whole);
    assert!(all.len() > 1000);
    assert_eq!(export(&setup, &["--allow-loss"]).ok(), whole.out);

    let (blocks, mut lost_in_all) = (log_blocks(&setup.data_dir), 0);
    for block in &blocks {
        damage(block);
        export(&setup, &[]).fails(1, "--allow-loss");
        let ran = export(&setup, &["--allow-loss"]);
        let exported = exported_ids(&ran);
        assert!(exported.is_subset(&all), "nothing erased comes back");
        let lost = &all - &exported;
        assert_eq!(named_ids(&ran), lost, "{}", ran.err);
        assert_eq!(
            ran.code,
            Some(if lost.is_empty() { 0 } else { 3 }),
            "{}",
            ran.err
        );
        lost_in_all += lost.len();
        // The second flip mends it.
        damage(block);
    }
    assert!(blocks.len() > 4);
    assert_eq!(lost_in_all, all.len(), "a block costs only its own events");
}

#[test]
fn a_damaged_write_ahead_log_is_read_beyond_the_damage() {
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path());
    filled(&setup).kill();
    let all = exported_ids(&export(&setup, &[]));
    let files = fs::read_dir(setup.data_dir.join("db"))
        .unwrap()
        .map(|it| it.unwrap().path());
    let log = files
        .filter(|it| it.extension().is_some_and(|it| it == "log"))
        .max()
        .unwrap();
    let mut bytes = fs::read(&log).unwrap();
    bytes[30_000] ^= 1;
    fs::write(&log, bytes).unwrap();

    let ran = export(&setup, &["--allow-loss"]);
    assert_eq!(ran.code, Some(3), "{}", ran.err);
    assert!(ran.err.contains("does not cover the damage"), "{}", ran.err);
    let lost = &all - &exported_ids(&ran);
    assert!((1..500).contains(&lost.len()), "{lost:?}");
    assert_eq!(named_ids(&ran), lost);
}
