//! What a release stored can be erased and purged: from its tables, blob files, logs, views and backup.

use std::path::Path;

use harness::backup::{self, Ran};
use harness::client::{self, expect_success};
use harness::erasure::{erase_and_start_purge, places, wait_for_only};
use harness::http::{Client, Request};

use super::{assert_whole, setup, stop_and_verify, unpack};

/// The prescription's dosage, the owner and currency of the closed account as an event stores them, and a key of each.
const TEXTS: [&str; 4] = ["daily", "bo\u{3}USD", "key-8", "key-12"];
const ERASED: [&str; 2] = ["prescription/p-1", "account/a-2"];
const KEPT: [&str; 3] = ["account/a-1", "order/o-1", "workshop_day/north@2026-11-21"];

/// Files that contain `text`, except RocksDB's diagnostics, where an option name contains `daily`.
fn data_with(directory: &Path, text: &str) -> Vec<String> {
    let mut found = places(directory, text);
    found.retain(|place| !place.contains("/db/LOG") && !place.contains("/db/OPTIONS"));
    found
}

fn history(http: &mut Client, aggregate: &str) -> (u16, String) {
    let request = Request::get(&format!("/v1/aggregates/{aggregate}/events"));
    let answer = http.send(&request);
    (answer.status, answer.text())
}

/// Erases `ERASED` and `more`. `commands` run first, to make `more` erasable.
fn purge_from(
    format: &str,
    archives: &[&str],
    commands: &[Request],
    more: &[&str],
    more_texts: &[&str],
) {
    let (directory, answers) = unpack(format, archives);
    let (erased, texts) = (
        [&ERASED[..], more].concat(),
        [&TEXTS[..], more_texts].concat(),
    );
    for text in &texts {
        assert!(!data_with(directory.path(), text).is_empty(), "{text}");
    }
    let url = backup::file_url(&directory.path().join("backup"));
    let setup = setup(directory.path()).set("BACKUP__URL", &url);
    let node = setup.start();
    assert_whole(&node, &answers);
    let http = &mut node.client();
    let cancel = r#"{"reason":"allergy"}"#;
    let cancel = Request::command("prescription", "p-1", "CancelPrescription", cancel);
    for command in commands.iter().chain([&cancel]) {
        expect_success(http, command);
    }
    backup::point(http, "before");
    let before = KEPT.map(|aggregate| history(http, aggregate));
    assert!(
        before.iter().all(|(status, _)| *status == 200),
        "{before:?}"
    );

    erase_and_start_purge(http, &erased);
    wait_for_only(http, &erased, &[]);
    for text in &texts {
        let left = data_with(directory.path(), text);
        assert!(left.is_empty(), "{text} is left in {left:#?}");
    }
    assert!(!data_with(&setup.data_dir, "café").is_empty());
    for aggregate in &erased {
        assert_eq!(history(http, aggregate).0, 410, "{aggregate}");
    }
    assert_eq!(KEPT.map(|aggregate| history(http, aggregate)), before);
    expect_success(http, &client::deposit("a-1", 1));
    backup::point(http, "after");
    stop_and_verify(node, &setup);
    Ran::of(setup.subcommand(&["backup", "verify"])).ok();
}

#[test]
fn what_the_first_release_stored_can_be_erased() {
    purge_from("1", &["data"], &[], &[], &[]);
}

/// The last of `texts` is in `saver`'s schedules, which are on different shards from `saver`.
#[test]
fn what_release_0_2_0_stored_and_backed_up_can_be_erased_with_its_schedules() {
    let commands = [
        Request::command("account", "saver", "Withdraw", r#"{"amount_cents":992}"#),
        Request::command("account", "saver", "CloseAccount", "{}"),
    ];
    let more = ["customer/first", "account/saver"];
    let texts = ["free@example.com", "owner of saver", r#""amount_cents":7"#];
    purge_from("2", &["data", "backup"], &commands, &more, &texts);
}

#[test]
fn the_search_finds_a_text_that_only_a_decompressed_block_shows() {
    let (directory, _) = unpack("2", &["data"]);
    let snapshots = directory.path().join("data/db/000012.sst");
    let decompressed = format!("{} (decompressed)", snapshots.display());
    assert_eq!(places(&snapshots, "owner of payer"), [decompressed]);
    assert!(places(&snapshots, "owner of another").is_empty());
}
