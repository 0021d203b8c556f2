//! Measures how much a backup loses, and how fast it is restored. These tests are ignored,
//! because their figures mean something only for an optimised node (`PHALANX_BINARY`) on a quiet machine.

use std::fs;
use std::io::{BufWriter, Write as _};
use std::process::Stdio;
use std::time::{Duration, Instant};

use harness::backup::{balance, restore};
use harness::node::NodeSetup;
use harness::{client, measured, number_from_env, wait};
use serde_json::Value;

use super::{BackupSite, phalanx};

pub(super) const ACCOUNTS: u64 = 10_000;

pub(super) fn under_test(setup: NodeSetup) -> NodeSetup {
    setup.set("CLUSTER__SHARDS", 8)
}

#[test]
#[ignore = "a measurement: PHALANX_BINARY=<optimised node> PHALANX_ROUNDS=5"]
fn the_loss_with_all_disks() {
    let rounds = number_from_env("PHALANX_ROUNDS", 5);
    let mut worst = Duration::ZERO;
    for round in 0..rounds {
        let site = BackupSite::new();
        let mut node = under_test(site.node("a"))
            .set("BACKUP__INTERVAL_S", 2)
            .start();
        let mut http = node.client();
        client::store(&mut http, &client::open("a-1"));
        // Spread the rounds' end times over one backup interval.
        let end = Instant::now() + Duration::from_millis(3000 + 2000 * round / rounds);
        let mut acknowledged = Vec::new();
        while Instant::now() < end {
            client::store(&mut http, &client::deposit("a-1", 1));
            acknowledged.push(Instant::now());
        }
        let killed = Instant::now();
        node.kill();
        let setup = under_test(site.plain("b"));
        restore(&setup, &site.url, &[]).ok();
        let kept = usize::try_from(balance(&mut setup.start().client(), "a-1")).unwrap();
        worst = worst.max(
            acknowledged
                .get(kept)
                .map_or(Duration::ZERO, |at| killed - *at),
        );
    }
    measured(
        "oldest lost command, with interval_s = 2",
        format!("{worst:.2?}"),
    );
}

/// Imports deposits round-robin into the accounts.
pub(super) fn import(setup: &NodeSetup, events: u64) {
    let mut command = setup.subcommand(&["import", "-"]);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let mut input = BufWriter::with_capacity(1 << 20, child.stdin.take().unwrap());
    for n in 0..events {
        let event = if n < ACCOUNTS {
            r#""AccountOpened","data":{"owner":"ada","currency":"EUR"}"#
        } else {
            r#""MoneyDeposited","data":{"amount_cents":1}"#
        };
        let account = n % ACCOUNTS;
        writeln!(
            input,
            r#"{{"specversion":"1.0","source":"account/a-{account}","command":"Deposit","causationid":"{n:032}","type":{event}}}"#
        )
        .unwrap();
    }
    drop(input);
    assert!(child.wait().unwrap().success());
}

#[test]
#[ignore = "a measurement: PHALANX_BINARY=<optimised node> PHALANX_EVENTS=1000000"]
fn the_speed_and_memory_of_a_restore() {
    let events = number_from_env("PHALANX_EVENTS", 1_000_000);
    let site = BackupSite::new();
    let setup = under_test(site.node("a")).set("PROJECTIONS__ENABLED", false);
    let began = Instant::now();
    import(&setup, events);
    let rate = |began: Instant| {
        format!(
            "{:.0} events/s",
            events as f64 / began.elapsed().as_secs_f64()
        )
    };
    measured(&format!("import of {events} events"), rate(began));
    let (node, began) = (setup.start(), Instant::now());
    phalanx(&[
        "backup",
        "point",
        "all",
        "--url",
        &format!("http://{}", node.address),
    ])
    .ok();
    measured(&format!("first copy of {events} events"), rate(began));
    drop(node);
    fs::remove_dir_all(&setup.data_dir).unwrap();

    for shards in ["8", "16"] {
        let began = Instant::now();
        let mut command = setup.subcommand(&["restore", "--json", "--shards", shards]);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut peak = 0;
        while child.try_wait().unwrap().is_none() {
            peak = peak.max(harness::memory::anonymous_bytes(child.id()).unwrap_or(0));
            wait::let_pass(Duration::from_millis(20));
        }
        let figures = format!("{}, at most {} MiB", rate(began), peak >> 20);
        let restored: Value =
            serde_json::from_slice(&child.wait_with_output().unwrap().stdout).unwrap();
        assert_eq!(restored["events"], events);
        measured(
            &format!("restore of {events} events from 8 shards to {shards}"),
            figures,
        );
        fs::remove_dir_all(&setup.data_dir).unwrap();
    }
}
