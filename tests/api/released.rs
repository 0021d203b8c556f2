//! Data from earlier releases stays readable. Each `tests/fixtures/format-<n>` holds a release's data
//! directory and responses. From format 2 on it also holds a backup and unfinished work.
//!
//! The data opens and restores with settings that name neither its shard count nor the samples.

mod clusters;
mod erasure;
mod format_3;
mod format_4;
mod format_5;
mod format_6;
mod recording;
mod requests;
mod unfinished;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use harness::backup::{self, Ran};
use harness::client::{self, expect_success};
use harness::http::{Request, Response};
use harness::node::{Node, NodeSetup, binary};
use harness::{repository, temp_dir, wait};
use serde_json::{Value, json};
use tempfile::TempDir;

use self::recording::Recording;

const FORMATS_WITH_WORK: [&str; 5] = ["2", "3", "4", "5", "6"];

const AGGREGATES: [(&str, &str); 5] = [
    ("account", "a-1"),
    ("account", "a-2"),
    ("order", "o-1"),
    ("prescription", "p-1"),
    ("workshop_day", "north@2026-11-21"),
];

/// Append only: each fixture records the rows of a prefix of this list.
const VIEWS: [&str; 12] = [
    "accounts",
    "account_totals",
    "orders",
    "prescriptions",
    "maintenance_jobs",
    "transfers",
    "standing_orders",
    "customers",
    "wallets",
    "owners",
    "meters",
    "readings",
];

/// The commands that the fixtures recorded. Never change them.
fn commands() -> Vec<Request> {
    let deposit = r#"{ "reference": "café", "amount_cents": 15000 }"#;
    let item = r#"{"product":"tea","quantity":2,"unit_price_cents":50}"#;
    let draft = r#"{"patient":"ada","prescriber":"bo","medication":"tea","dosage":"daily",
        "quantity":3,"refills_allowed":1}"#;
    let job = r#"{"job_id":"j-1","vehicle":"v-1","start":"2026-11-21T08:00:00Z",
        "end":"2026-11-21T09:00:00Z","description":"brakes"}"#;
    let commands = [
        (0, "OpenAccount", r#"{"owner":"ada","currency":"EUR"}"#),
        (0, "Deposit", deposit),
        (0, "CreditInterest", r#"{"rate_percent":"1.5"}"#),
        (2, "CreateOrder", r#"{"customer":"ada"}"#),
        (2, "AddItem", item),
        (2, "ApplyCoupon", r#"{"code":"ten","percent":10}"#),
        (2, "Pay", "{}"),
        (3, "DraftPrescription", draft),
        (3, "SignPrescription", "{}"),
        (4, "PlanMaintenanceJob", job),
        (0, "Withdraw", r#"{"amount_cents":25}"#),
        (0, "ReceivePremium", r#"{"amount_cents":7}"#),
        (1, "OpenAccount", r#"{"owner":"bo","currency":"USD"}"#),
        (1, "CloseAccount", "{}"),
        (2, "Ship", "{}"),
    ];
    let request = |(number, (aggregate, name, body)): (usize, (usize, &str, &str))| {
        let (kind, id) = AGGREGATES[aggregate];
        let request = Request::command(kind, id, name, body);
        match number % 2 {
            0 => request.key(&format!("key-{number}")),
            _ => request
                .key(&format!("\"key-{number}\""))
                .header("Prefer", "return=representation")
                .header("Phalanx-Occurred-At", "2026-11-21T08:30:00Z"),
        }
    };
    commands.into_iter().enumerate().map(request).collect()
}

fn setup(directory: &Path) -> NodeSetup {
    configured(NodeSetup::new(directory))
}

fn configured(setup: NodeSetup) -> NodeSetup {
    setup
        .set("ACTORS__SNAPSHOT_EVERY_EVENTS", 2)
        .set("HTTP__PUBLIC_URL", "https://phalanx.example")
}

/// The settings that a fixture with these answers was recorded with.
fn setup_for(directory: &Path, answers: &Value) -> NodeSetup {
    match answers.get("format_5") {
        Some(_) => format_5::bounded(setup(directory)),
        None => setup(directory),
    }
}

fn fixture(format: &str) -> PathBuf {
    repository().join(format!("tests/fixtures/format-{format}"))
}

fn reply(response: &Response) -> Value {
    json!({"status": response.status, "body": response.text()})
}

/// States and histories.
fn aggregates(node: &Node) -> Vec<Value> {
    let mut http = node.client();
    let read = AGGREGATES.iter().map(|(kind, id)| {
        let path = format!("/v1/aggregates/{kind}/{id}");
        let fresh = Request::get(&path).header("Phalanx-Justification", "operator");
        let mut fresh = expect_success(&mut http, &fresh).json();
        let mut events = expect_success(&mut http, &Request::get(&format!("{path}/events"))).json();
        for event in events.as_array_mut().expect("a list") {
            // The first release did not zero-pad `sequence`.
            let sequence = event["sequence"].as_str().map(str::parse::<u64>);
            event["sequence"] = json!(sequence.expect("a text").expect("a number"));
        }
        json!({"state": fresh["state"].take(), "position": fresh["position"].take(), "events": events})
    });
    read.collect()
}

/// The rows of the first `count` views, once they have caught up.
fn views(node: &Node, count: usize) -> Vec<Value> {
    let rows = |view: &&str| {
        wait::until("a view has caught up", Duration::from_secs(60), || {
            let page = node.send(&Request::get(&format!("/v1/views/{view}")));
            let mut page = Some(page).filter(|page| page.status == 200)?.json();
            (page["lag"]["events"] == 0).then(|| page["rows"].take())
        })
    };
    VIEWS[..count].iter().map(rows).collect()
}

fn tar(mode: &str, archive: &Path, directory: &Path, members: &[&str]) {
    let mut tar = Command::new("tar");
    tar.arg(mode).arg(archive).arg("-C").arg(directory);
    assert!(tar.args(members).status().expect("tar runs").success());
}

/// Unpacks these archives of a fixture into a new directory, and reads its answers.
fn unpack(format: &str, archives: &[&str]) -> (TempDir, Value) {
    let directory = temp_dir();
    for name in archives {
        let archive = fixture(format).join(format!("{name}.tar.gz"));
        tar("-xzf", &archive, directory.path(), &[name]);
    }
    let answers = std::fs::read(fixture(format).join("answers.json")).expect("the fixture");
    (directory, serde_json::from_slice(&answers).expect("JSON"))
}

/// Asserts that `answer` matches `recorded`, ignoring added fields.
#[track_caller]
fn assert_keeps(answer: &Value, recorded: &Value, path: &str) {
    match (answer, recorded) {
        (Value::Object(answer), Value::Object(recorded)) => {
            for (name, recorded) in recorded {
                let path = format!("{path}.{name}");
                let answer = answer.get(name).unwrap_or_else(|| panic!("no {path}"));
                assert_keeps(answer, recorded, &path);
            }
        }
        (Value::Array(answer), Value::Array(recorded)) if answer.len() == recorded.len() => {
            for (index, (answer, recorded)) in answer.iter().zip(recorded).enumerate() {
                assert_keeps(answer, recorded, &format!("{path}[{index}]"));
            }
        }
        _ => assert_eq!(answer, recorded, "{path}"),
    }
}

/// Checks the recorded states, histories and rows, that retries are deduplicated, and that new commands work.
fn assert_whole(node: &Node, answers: &Value) {
    assert_eq!(json!(aggregates(node)), answers["aggregates"]);
    let recorded_views = answers["views"].as_array().expect("a list").len();
    assert_eq!(json!(views(node, recorded_views)), answers["views"]);
    for (number, request) in commands().iter().enumerate() {
        let bare = format!("key-{number}");
        let spelled = |key: &str| request.clone().without("Idempotency-Key").key(key);
        for retry in [spelled(&bare), spelled(&format!("\"{bare}\""))] {
            let replay = node.send(&retry);
            assert_eq!(reply(&replay), answers["replies"][number]);
            assert_eq!(replay.header("Idempotent-Replay"), Some("true"));
        }
    }
    if let Some(recorded) = answers.get("format_3") {
        format_3::purge(&mut node.client());
        assert_keeps(&format_3::answers(&mut node.client()), recorded, "format_3");
    }
    let format_4 = answers.get("format_4");
    if let Some(recorded) = format_4 {
        assert_keeps(&format_4::answers(&mut node.client()), recorded, "format_4");
    }
    let format_5 = answers.get("format_5");
    if let Some(recorded) = format_5 {
        assert_keeps(&format_5::answers(&mut node.client()), recorded, "format_5");
    }
    if let Some(recorded) = answers.get("format_6") {
        assert_keeps(&format_6::answers(&mut node.client()), recorded, "format_6");
        format_6::finish(&mut node.client());
    }
    if let Some(recorded) = answers.get("unfinished") {
        let http = &mut node.client();
        assert_keeps(&unfinished::answers(http), recorded, "unfinished");
        let cron_timers = usize::from(format_4.is_some()) + usize::from(format_5.is_some());
        unfinished::finish(http, cron_timers);
    }
    if format_4.is_some() {
        format_4::finish(&mut node.client());
    }
    if format_5.is_some() {
        format_5::finish(&mut node.client());
    }
    let next = expect_success(&mut node.client(), &client::deposit("a-1", 1));
    assert_eq!(next.json()["sequence_number"], 6);
}

fn stop_and_verify(mut node: Node, setup: &NodeSetup) {
    node.stop();
    let mut verify = Command::new(binary());
    verify.args(["verify", "--data-dir"]).arg(&setup.data_dir);
    Ran::of(verify).ok();
}

#[test]
fn a_data_directory_of_format_1_opens_whole() {
    let (directory, answers) = unpack("1", &["data"]);
    let setup = setup(directory.path()).inheriting();
    let node = setup.start();

    assert_whole(&node, &answers);
    assert!(!node.log().contains("tables are missing"), "{}", node.log());
    stop_and_verify(node, &setup);
}

#[test]
fn a_later_data_directory_opens_whole_and_continues_its_work_and_its_backup() {
    for format in FORMATS_WITH_WORK {
        let (directory, answers) = unpack(format, &["data", "backup"]);
        let url = backup::file_url(&directory.path().join("backup"));
        let setup = setup_for(directory.path(), &answers).inheriting();
        let setup = setup.set("BACKUP__URL", &url);
        if answers.get("format_3").is_some() {
            format_3::assert_has_leftovers(&setup.data_dir);
            format_3::assert_has_leftovers(&directory.path().join("backup"));
        }
        let node = setup.start();

        assert_whole(&node, &answers);
        assert!(!node.log().contains("tables are missing"), "{}", node.log());
        if answers.get("format_3").is_some() {
            format_3::finish(&mut node.client(), directory.path());
        }
        backup::point(&mut node.client(), "continued");
        stop_and_verify(node, &setup);
        let verified = Ran::of(setup.subcommand(&["backup", "verify"])).ok();
        assert!(verified.contains("continued"), "{verified}");
    }
}

#[test]
fn a_released_backup_restores_whole_and_continues_its_work() {
    for format in FORMATS_WITH_WORK {
        let (directory, answers) = unpack(format, &["backup"]);
        let url = backup::file_url(&directory.path().join("backup"));
        let setup = setup_for(directory.path(), &answers).inheriting();
        backup::restore(&setup, &url, &["--point", "recorded"]).ok();
        if answers.get("format_3").is_some() {
            format_3::assert_has_leftovers(&setup.data_dir);
        }
        let node = setup.start();

        assert_whole(&node, &answers);
        if answers.get("format_3").is_some() {
            format_3::finish(&mut node.client(), &setup.data_dir);
        }
        stop_and_verify(node, &setup);
    }
}

/// The same node with a clock that starts at this time.
fn at(setup: &NodeSetup, time: &str) -> NodeSetup {
    setup
        .clone()
        .variable("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1")
        .variable("FAKETIME", &format!("@{time}"))
        .variable("DONT_FAKE_MONOTONIC", "1")
}

/// Half of the commands end up in RocksDB's tables and half in its log, as after a crash. They are sent in
/// the year 2100, so that their idempotency keys do not expire.
#[test]
#[ignore = "records a fixture: PHALANX_OLDER=<binary> PHALANX_FORMAT=<n>, needs faketime"]
fn record_a_fixture() {
    let recording = Recording::new("");
    let backup = recording.path().join("backup");
    std::fs::create_dir(&backup).expect("a directory can be made");
    let setup = recording::released(format_5::bounded(setup(recording.path())))
        .set("BACKUP__URL", backup::file_url(&backup));
    format_4::begin(&setup);
    format_5::begin(&setup);
    format_3::begin(&setup);
    unfinished::begin(&setup);
    let (mut node, mut replies) = (at(&setup, "2100-01-01 00:00:00").start(), Vec::new());
    for (number, request) in commands().iter().enumerate() {
        if number == 8 {
            node.stop();
            node = at(&setup, "2100-01-01 00:10:00").start();
        }
        replies.push(reply(&expect_success(&mut node.client(), request)));
    }
    format_3::end(&mut node.client());
    format_5::end(&mut node.client());
    format_6::record(&mut node.client());
    backup::point(&mut node.client(), "recorded");
    let answers = json!({
        "replies": replies,
        "aggregates": aggregates(&node),
        "views": views(&node, VIEWS.len()),
        "format_3": format_3::answers(&mut node.client()),
        "format_4": format_4::answers(&mut node.client()),
        "format_5": format_5::answers(&mut node.client()),
        "format_6": format_6::answers(&mut node.client()),
        "unfinished": unfinished::answers(&mut node.client()),
    });
    node.kill();
    // A killed process leaves libfaketime's shared memory behind.
    for name in ["faketime_shm_", "sem.faketime_sem_"] {
        drop(std::fs::remove_file(format!(
            "/dev/shm/{name}{}",
            node.process()
        )));
    }
    recording.save_archives(&["data", "backup"]);
    recording.save_answers(&answers);
}
