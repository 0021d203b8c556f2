//! Measures the restore of an old backup from a distant store, against the same backup in a local directory.
//!
//! Eight shards writing a segment every ten seconds produce 25,000,000 a year. The test defaults to fewer.

use std::fs;
use std::io::{BufWriter, Write as _};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use harness::backup::restore;
use harness::backup::segments::{cut_up, objects};
use harness::node::NodeSetup;
use harness::store::TestStore;
use harness::{measured, number_from_env, wait};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use crate::backup::{BackupSite, files, phalanx};

const SHARDS: u32 = 8;
const ACCOUNTS: u64 = 10_000;
const LATENCY: Duration = Duration::from_millis(20);

fn under_test(setup: NodeSetup) -> NodeSetup {
    let setup = setup.set("CLUSTER__SHARDS", SHARDS);
    setup.set("PROJECTIONS__ENABLED", false)
}

/// Imports deposits round-robin into the accounts, spread over the past year.
fn import(setup: &NodeSetup, events: u64) {
    let mut command = setup.subcommand(&["import", "-"]);
    let command = command.stdin(Stdio::piped()).stdout(Stdio::null());
    let mut child = command.spawn().unwrap();
    let mut input = BufWriter::with_capacity(1 << 20, child.stdin.take().unwrap());
    let year = SignedDuration::from_hours(365 * 24);
    let start = Timestamp::now() - year;
    for n in 0..events {
        let event = if n < ACCOUNTS {
            r#""AccountOpened","data":{"owner":"ada","currency":"EUR"}"#
        } else {
            r#""MoneyDeposited","data":{"amount_cents":1}"#
        };
        let (account, time) = (n % ACCOUNTS, start + year.mul_f64(n as f64 / events as f64));
        writeln!(
            input,
            r#"{{"specversion":"1.0","source":"account/a-{account}","time":"{time:.6}","causationid":"{n:032}","type":{event}}}"#
        )
        .unwrap();
    }
    drop(input);
    assert!(child.wait().unwrap().success());
}

/// Restores from the directory and from the store in turn, and reports the median ratio of their rates.
fn compare(what: &str, site: &BackupSite, events: u64, rounds: u64) {
    let store = TestStore::serve(&site.store);
    store.set_latency(LATENCY);
    let setup = store.reached_by(under_test(site.plain("restored")));
    let rate = |url: &str| {
        let began = Instant::now();
        let said = restore(&setup, url, &["--json"]).ok();
        let took = began.elapsed();
        let restored: Value = serde_json::from_str(&said).unwrap();
        assert_eq!(restored["events"], events);
        fs::remove_dir_all(&setup.data_dir).unwrap();
        events as f64 / took.as_secs_f64()
    };
    let mut pairs: Vec<(f64, f64)> = (0..rounds)
        .map(|_| (rate(&site.url), rate(&store.url())))
        .collect();
    pairs.sort_by(|a, b| (a.1 / a.0).total_cmp(&(b.1 / b.0)));
    let ratios: Vec<f64> = pairs.iter().map(|(local, far)| far / local).collect();
    let (local, far) = pairs[pairs.len() / 2];
    measured(
        &format!("restore of {events} events in {what}, at {LATENCY:?} to a directory"),
        format!(
            "{:.2} of {ratios:.2?}: {far:.0} to {local:.0} events/s",
            far / local
        ),
    );
}

#[test]
#[ignore = "a measurement: PHALANX_BINARY=<optimised node> PHALANX_SEGMENTS=250000 PHALANX_SEGMENT_EVENTS=4 PHALANX_ROUNDS=3"]
fn a_simulated_year_is_restored_from_a_distant_store() {
    let segments = number_from_env("PHALANX_SEGMENTS", 250_000);
    let events_each = number_from_env("PHALANX_SEGMENT_EVENTS", 4);
    let events = segments * events_each;
    let site = BackupSite::new();
    let setup = under_test(site.node("a"));
    import(&setup, events);
    let node = setup.start();
    let url = format!("http://{}", node.address);
    phalanx(&["backup", "point", "all", "--url", &url]).ok();
    drop(node);
    let timeline = files(&site.store).into_iter().find(|it| it.is_dir());
    let timeline = timeline.unwrap();
    let shards = (0..SHARDS).map(|shard| timeline.join(format!("shard-{shard}")));
    let shards: Vec<PathBuf> = shards.collect();
    for shard in &shards {
        cut_up(shard, usize::try_from(events_each).unwrap());
    }
    let count = |kind: &str| -> usize { shards.iter().map(|it| objects(it, kind).len()).sum() };

    // First with unmerged segments, as release 0.2.0 leaves them.
    let written = count("segment");
    compare(&format!("{written} segments"), &site, events, 1);

    let (node, began) = (setup.set("BACKUP__INTERVAL_S", 1).start(), Instant::now());
    let patience = Duration::from_secs(120) + Duration::from_millis(10 * segments);
    wait::until("the segments are merged", patience, || {
        wait::let_pass(Duration::from_secs(1));
        let is_merged = |shard: &PathBuf| objects(shard, "segment").len() <= 256;
        shards.iter().all(is_merged).then_some(())
    });
    let took = format!("{:.1?}", began.elapsed());
    measured(&format!("merge of {written} segments"), took);
    drop(node);
    let what = format!("{} packs and {} segments", count("pack"), count("segment"));
    compare(&what, &site, events, number_from_env("PHALANX_ROUNDS", 3));
}
