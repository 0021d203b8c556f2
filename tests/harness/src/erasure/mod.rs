//! Stores a person's data under a marker text, erases and purges it, and searches files for what is left.

pub(crate) mod search;

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

pub use self::search::{Content, contents, places, places_with_both};
use crate::backup::{file_url, state};
use crate::http::{Client, Request};
use crate::node::NodeSetup;
use crate::{client, wait};

/// Stands for personal data. It is one word in lower case, so that a search index stores it unchanged.
pub const MARKER: &str = "quartz7731marker";
/// The aggregates in which [`plant`] stores it.
pub const PERSON: [&str; 2] = ["customer/ada", "account/ada"];
/// The name of a customer who is not erased.
const BYSTANDER: &str = "basalt4409bystander";

pub const PURGED_WITHIN: Duration = Duration::from_secs(180);
/// Each status request queries all members and the backup.
const STATUS_INTERVAL: Duration = Duration::from_millis(50);

/// A node that takes snapshots of the short streams of [`plant`], and has a backup in this directory.
pub fn keeping_copies(setup: NodeSetup, backup: &Path) -> NodeSetup {
    std::fs::create_dir_all(backup).expect("a directory can be made");
    setup
        .set("CLUSTER__SHARDS", 2)
        .set("ACTORS__SNAPSHOT_EVERY_EVENTS", 2)
        .set("BACKUP__URL", file_url(backup))
        .set("BACKUP__INTERVAL_S", 1)
}

/// Stores [`MARKER`] in the events and states of [`PERSON`], and in a scheduled command. Leaves both aggregates
/// erasable.
pub fn plant(http: &mut Client) {
    // Repeated, so that its block is worth compressing, and the end of a page cannot split every copy.
    let text = [MARKER; 8].join(" ");
    for (id, name, user) in [("ada", &*text, MARKER), ("bob", BYSTANDER, "bob")] {
        let body = json!({"name": name, "email": format!("{user}@example.com")});
        let register = Request::command("customer", id, "RegisterCustomer", body.to_string());
        client::store(http, &register.key("register"));
        wait::until("a customer is registered", PURGED_WITHIN, || {
            (state(http, "customer", id)?["status"] == "registered").then_some(())
        });
    }
    let deposit = json!({"amount_cents": 5, "reference": text});
    for (command, body) in [
        ("OpenAccount", json!({"owner": text, "currency": "EUR"})),
        ("Deposit", deposit.clone()),
        ("Withdraw", json!({"amount_cents": 5})),
        ("CloseAccount", json!({})),
    ] {
        let request = Request::command("account", "ada", command, body.to_string());
        client::store(http, &request.key(command));
    }
    let target = "/v1/aggregates/account/ada/commands/Deposit?delay=86400s";
    let scheduled = http.send(&Request::post(target, deposit.to_string()).key("later"));
    assert_eq!(scheduled.status, 202, "{}", scheduled.text());
}

/// The hash by which a value's claim is named, as text. A unique function's namespace is `TYPE/NAME`. The first digits
/// are left out, because a table does not repeat the prefix that a key shares with the one before it.
pub fn claim_hash(namespace: &str, value: &str) -> String {
    let length = (namespace.len() as u64).to_le_bytes();
    let input = [&length[..], namespace.as_bytes(), value.as_bytes()].concat();
    let mut text = String::new();
    for byte in &digest(&SHA256, &input).as_ref()[8..] {
        write!(text, "{byte:02x}").expect("a string can grow");
    }
    text
}

/// The [`claim_hash`] of the address that [`plant`] gives to [`PERSON`].
pub fn planted_hash() -> String {
    claim_hash("customer-email", &format!("{MARKER}@example.com"))
}

/// `aggregate` is `type/id`.
pub fn erase_request(aggregate: &str) -> Request {
    Request::new("POST", &format!("/v1/aggregates/{aggregate}/erase"))
}

pub fn purge_request() -> Request {
    Request::new("POST", "/v1/erasures/purge")
}

pub fn status_request(aggregate: &str) -> Request {
    Request::get(&format!("/v1/aggregates/{aggregate}/erasure"))
}

/// Erases these aggregates, and starts their purge.
pub fn erase_and_start_purge(http: &mut Client, aggregates: &[&str]) {
    for aggregate in aggregates {
        client::store(http, &erase_request(aggregate));
    }
    let answer = http.send(&purge_request());
    assert_eq!(answer.status, 202, "{}", answer.text());
}

/// Waits until each aggregate's purge is blocked by exactly `obstacles`, or has finished if there are none.
#[track_caller]
pub fn wait_for_only(http: &mut Client, aggregates: &[&str], obstacles: &[&str]) {
    let state = if obstacles.is_empty() {
        "purged"
    } else {
        "erased"
    };
    let wanted = json!({"state": state, "waiting_for": obstacles});
    for aggregate in aggregates {
        let mut last = Value::Null;
        let found = wait::poll(PURGED_WITHIN, || {
            wait::let_pass(STATUS_INTERVAL);
            last = http.try_send(&status_request(aggregate)).ok()?.json();
            (last == wanted).then_some(())
        });
        assert!(found.is_some(), "the status of {aggregate} stays {last}");
    }
}

/// Waits until the search finds [`MARKER`] below `path`, in a place whose name contains `kind`.
#[track_caller]
pub fn wait_found(path: &Path, kind: &str) {
    let mut last = Vec::new();
    let found = wait::poll(PURGED_WITHIN, || {
        last = places(path, MARKER);
        last.iter().any(|place| place.contains(kind)).then_some(())
    });
    assert!(
        found.is_some(),
        "the marker is in no {kind}, only in {last:?}"
    );
}

/// Asserts that no file below `path` holds [`MARKER`] or [`planted_hash`], while the other customer's name is still found.
#[track_caller]
pub fn assert_purged(path: &Path) {
    let left = places(path, MARKER);
    assert!(left.is_empty(), "the marker is left in {left:#?}");
    let left = places(path, &planted_hash());
    assert!(left.is_empty(), "the address's hash is left in {left:#?}");
    let kept = places(path, BYSTANDER);
    assert!(!kept.is_empty(), "{} has lost too much", path.display());
}

/// Asserts that [`PERSON`] is erased and the other customer is not.
#[track_caller]
pub fn assert_erased(http: &mut Client) {
    for aggregate in PERSON {
        let history = Request::get(&format!("/v1/aggregates/{aggregate}/events"));
        let answer = http.send(&history);
        assert_eq!(answer.status, 410, "{}", answer.text());
    }
    let other = state(http, "customer", "bob").expect("the other customer");
    assert_eq!(other["name"], BYSTANDER);
}
