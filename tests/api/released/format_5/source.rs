//! The fixture `format-5-source`: a node that has read part of a JetStream stream. It includes the broker's files,
//! because a source recognizes its stream and its last message by their times. The tests need `nats-server`.
//!
//! | offset | pays into | state |
//! |---|---|---|
//! | 1 | `a` | applied |
//! | 2 | `parked` | parked |
//! | 3 | `late` | waits for the account, so this is the stored offset |
//! | 4 | `a` | applied, and will be read again |
//! | 5 | `a` | unread |

use std::fs;
use std::path::Path;

use harness::backup::{self, file_url};
use harness::client::{self, expect_success};
use harness::cluster::SOON;
use harness::http::{Client, Request};
use harness::inbox::amounts;
use harness::node::NodeSetup;
use harness::wait;
use serde_json::{Value, json};

use crate::outbox::brokers::Nats;
use crate::released::recording::{Recording, released};
use crate::released::requests::{deploy, get};
use crate::released::{assert_keeps, at, setup, stop_and_verify, unpack};

const SOURCE: &str = "/v1/sources/bank";
const PARKED: &str = "/v1/sources/bank/parked";
/// The messages have no ids, so their places in the broker identify them.
const BANK: &str = r#"export default { api: 2, inboxes: { deposits: {
  id: () => undefined,
  map: ({ id, body }) => [{ send: "account", id, command: "Deposit", body, retryable: ["account-not-open"] }],
} } };"#;

/// With `latest`, a node that has lost the offsets skips the unread message.
fn reading(directory: &Path, nats: &Nats, retry_for_s: u32) -> NodeSetup {
    let address = nats.server.address;
    setup(directory).with_config(&format!(
        "[sources.bank]\nkind = 'nats'\nservers = ['nats://{address}']\nstream = 'payments'\n\
         inbox = 'deposits'\nstart = 'latest'\nretry_for_s = {retry_for_s}\n"
    ))
}

/// Each amount is its message's offset.
fn pay(nats: &Nats, account: &str, amount_cents: i64) {
    nats.publish(&json!({"id": account, "body": {"amount_cents": amount_cents}}));
}

fn act(http: &mut Client, action: &str) {
    expect_success(http, &Request::new("POST", &format!("{SOURCE}/{action}")));
}

#[track_caller]
fn wait_at(http: &mut Client, state: &str, offset: u64) {
    let mut status = Value::Null;
    let reached = wait::poll(SOON, || {
        status = http.get(SOURCE).json();
        (status["state"] == state && status["partitions"][0]["offset"] == offset).then_some(())
    });
    assert!(reached.is_some(), "the status stays {status}");
}

fn answers(http: &mut Client) -> Value {
    json!({PARKED: get(http, PARKED), "deposits": amounts(http, "a")})
}

#[test]
#[ignore = "records a fixture: PHALANX_OLDER=<binary> PHALANX_FORMAT=<n>, needs faketime and nats-server"]
fn record_a_fixture() {
    let recording = Recording::new("-source");
    let mut nats = Nats::plain("recording a source").expect("a broker");
    let store = recording.path().join("backup");
    fs::create_dir(&store).unwrap();
    let start = |time: &str, retry_for_s: u32| {
        let setup = released(reading(recording.path(), &nats, retry_for_s));
        at(&setup, time)
            .set("BACKUP__URL", file_url(&store))
            .start()
    };

    let mut node = start("2010-01-01 00:00:00", 0);
    let http = &mut node.client();
    deploy(http, "bank", BANK);
    expect_success(http, &client::open("a"));
    wait_at(http, "running", 1);
    pay(&nats, "a", 1);
    pay(&nats, "parked", 2);
    wait_at(http, "running", 3);
    // Resuming a running source stores its progress.
    act(http, "resume");
    node.stop();

    let mut node = start("2010-01-01 01:00:00", 3600);
    let http = &mut node.client();
    pay(&nats, "late", 3);
    pay(&nats, "a", 4);
    wait::until("the later message is applied", SOON, || {
        (amounts(http, "a") == [1, 4]).then_some(())
    });
    wait_at(http, "waiting", 3);
    act(http, "resume");
    backup::point(http, "recorded");
    recording.save_answers(&answers(http));
    node.stop();

    pay(&nats, "a", 5);
    nats.server.kill();
    recording.save_archives(&["data", "backup"]);
    recording.save_archive("jetstream", nats.server.directory.path());
}

/// A stopped broker that has the files which were unpacked into `directory`. `None` skips the test.
fn recorded_broker(test: &str, directory: &Path) -> Option<Nats> {
    let mut nats = Nats::plain(test)?;
    nats.server.kill();
    let files = nats.server.directory.path().join("jetstream");
    fs::remove_dir_all(&files).unwrap();
    fs::rename(directory.join("jetstream"), files).unwrap();
    Some(nats)
}

/// Call before the source can read.
fn assert_recorded(http: &mut Client, recorded: &Value) {
    assert_eq!(recorded["deposits"], json!([1, 4]));
    assert_eq!(recorded[PARKED]["parked"][0]["offset"], 2);
    assert_keeps(&answers(http), recorded, "source");
}

/// Asserts that each message is applied exactly once.
fn assert_continues(http: &mut Client, nats: &Nats) {
    wait_at(http, "waiting", 3);
    expect_success(http, &client::open("late"));
    pay(nats, "a", 6);
    wait_at(http, "running", 7);
    assert_eq!(amounts(http, "a"), [1, 4, 5, 6]);
    assert_eq!(amounts(http, "late"), [3]);

    expect_success(http, &client::open("parked"));
    act(http, "parked/0-2/retry");
    assert_eq!(amounts(http, "parked"), [2]);
    assert_eq!(get(http, PARKED)["parked"], json!([]));
}

#[test]
fn a_data_directory_continues_at_its_offset() {
    let (directory, recorded) = unpack("5-source", &["data", "jetstream"]);
    let Some(mut nats) = recorded_broker("a released source", directory.path()) else {
        return;
    };
    let setup = reading(directory.path(), &nats, 3600);
    let node = setup.start();
    let http = &mut node.client();
    wait_at(http, "failing", 3);
    assert_recorded(http, &recorded);

    nats.server.start();
    assert_continues(http, &nats);
    stop_and_verify(node, &setup);
}

#[test]
fn a_restored_backup_is_paused_and_then_continues_at_its_offset() {
    let (directory, recorded) = unpack("5-source", &["backup", "jetstream"]);
    let Some(mut nats) = recorded_broker("a released source's backup", directory.path()) else {
        return;
    };
    nats.server.start();
    let setup = reading(directory.path(), &nats, 3600);
    let url = file_url(&directory.path().join("backup"));
    backup::restore(&setup, &url, &["--point", "recorded"]).ok();
    let node = setup.start();
    let http = &mut node.client();
    wait_at(http, "paused", 3);
    assert_recorded(http, &recorded);

    act(http, "resume");
    assert_continues(http, &nats);
    stop_and_verify(node, &setup);
}
