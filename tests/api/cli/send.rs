//! `phalanx entity send --all`: one command for each aggregate of a type.

use std::process::Command;

use harness::backup::Ran;
use harness::client::{self, expect_success};
use harness::http::Request;
use harness::node::binary;
use harness::temp_dir;
use serde_json::{Value, json};

use crate::cases::{Fixture, assert_problem};
use crate::modules::access::policy_of;

const FIVE: &str = r#"{"amount_cents": 5}"#;

/// Sends a request as `root`, which a node without a policy ignores.
fn as_root(site: &Fixture, request: Request) -> Value {
    let request = request.header("Authorization", "Bearer root");
    expect_success(&mut site.node.client(), &request).json()
}

/// Opens the accounts `PREFIX0`, `PREFIX1` and so on.
fn open(site: &Fixture, prefix: &str, count: usize) {
    let items = Vec::from_iter((0..count).map(|number| {
        json!({"aggregate_type": "account", "aggregate_id": format!("{prefix}{number}"),
            "command": "OpenAccount", "body": {"owner": "ada", "currency": "EUR"}})
    }));
    for items in items.chunks(50) {
        let batch = json!({"commands": items}).to_string();
        let answer = as_root(site, Request::post("/v1/commands", batch));
        let results = answer["results"].as_array().unwrap();
        assert!(results.iter().all(|it| it["status"] == 201), "{answer}");
    }
}

fn balance(site: &Fixture, id: &str) -> Value {
    let read = Request::get(&format!("/v1/aggregates/account/{id}"));
    as_root(site, read.header("Phalanx-Justification", "operator"))["state"]["balance_cents"].take()
}

fn send_as(site: &Fixture, token: &str, words: &[&str]) -> Ran {
    let mut command = Command::new(binary());
    command
        .args(["entity", "send", "--all", "account"])
        .args(words)
        .args(["--url", &format!("http://{}", site.node.address)])
        .env("PHALANX_TOKEN", token);
    Ran::of(command)
}

/// The number of ids for each outcome. Expects this exit code.
#[track_caller]
fn counts(site: &Fixture, token: &str, words: &[&str], code: i32) -> Value {
    let ran = send_as(site, token, &[words, &["--json"]].concat());
    assert_eq!(ran.code, Some(code), "{ran:?}");
    let outcomes: Value = serde_json::from_str(&ran.out).unwrap();
    let outcomes = outcomes.as_object().unwrap().iter();
    outcomes
        .map(|(name, ids)| (name.as_str(), ids.as_array().unwrap().len()))
        .collect()
}

#[test]
fn each_aggregate_gets_the_command_once_however_often_it_is_sent() {
    // More accounts than one page lists, and a limit that only small batches fit.
    let site = Fixture::with(|setup| setup.set("HTTP__MAX_BODY_BYTES", 16 << 10));
    open(&site, "a-", 1010);
    open(&site, "b-", 2);
    let deposit = |more: &[&str]| {
        let words = [&["Deposit", FIVE, "--key", "welcome"], more].concat();
        counts(&site, "root", &words, 0)
    };
    assert_eq!(
        deposit(&["--prefix", "b-", "--dry-run"]),
        json!({"accepted": 2})
    );
    assert_eq!(balance(&site, "b-0"), 0);
    assert_eq!(deposit(&["--prefix", "b-"]), json!({"accepted": 2}));
    assert_eq!(balance(&site, "a-0"), 0);

    // A command that timed out on a busy machine is counted as accepted earlier.
    let all = deposit(&[]);
    let [now, earlier] = ["accepted", "accepted earlier"].map(|it| all[it].as_u64().unwrap());
    assert!(now + earlier == 1012 && earlier >= 2, "{all}");
    for id in ["a-0", "a-1009", "a-999", "b-1"] {
        assert_eq!(balance(&site, id), 5, "{id}");
    }
    let again = deposit(&["--prefix", "a-99", "--dry-run"]);
    assert_eq!(again, json!({"accepted earlier": 11}));
}

#[test]
fn the_events_show_the_metadata() {
    let site = Fixture::new();
    open(&site, "a-", 1);
    let deposit = ["Deposit", FIVE, "--key", "k", "--metadata", "reason=a=b, c"];
    let with = |pair: &'static str| [&deposit[..], &["--metadata", pair]].concat();
    send_as(&site, "root", &with("ticket")).fails(2, "expected KEY=VALUE");
    send_as(&site, "root", &with("reason=d")).fails(2, "`reason` twice");
    counts(&site, "root", &with("ticket=7"), 0);
    let history = as_root(&site, Request::get("/v1/aggregates/account/a-0/events"));
    assert_eq!(history[1]["metareason"], "a=b, c");
    assert_eq!(history[1]["metaticket"], "7");
}

#[test]
fn rejections_failures_and_wrong_requests_have_their_exit_codes() {
    let site = Fixture::new();
    open(&site, "a-", 3);
    as_root(&site, client::deposit("a-0", 5));
    let withdraw = ["Withdraw", FIVE, "--key", "fee"];
    let dry = counts(&site, "root", &[&withdraw[..], &["--dry-run"]].concat(), 3);
    assert_eq!(
        dry,
        json!({"accepted": 1, "rejected: insufficient-funds": 2})
    );

    // The dry run has stored no rejection, but the real one does.
    as_root(&site, client::deposit("a-1", 5));
    send_as(&site, "root", &withdraw).fails(3, "\nrejected: insufficient-funds  1           a-2\n");
    as_root(&site, client::deposit("a-2", 5));
    let again = counts(&site, "root", &withdraw, 3);
    assert_eq!(
        again,
        json!({"accepted earlier": 2, "rejected: insufficient-funds": 1})
    );

    let reused = counts(&site, "root", &["Deposit", FIVE, "--key", "fee"], 1);
    assert_eq!(reused, json!({"failed: idempotency-key-reused": 3}));
    send_as(&site, "root", &["Deposit", FIVE, "--key", "fee"]).fails(1, "another caller");
    let unknown = counts(&site, "root", &["Depose", "--key", "new"], 2);
    assert_eq!(unknown, json!({"unfinished": 3}));
    let cases: [(&[&str], i32, &str); 5] = [
        (&["Deposit", "--key", "new"], 2, "amount_cents"),
        (&["Deposit", "{", "--key", "new"], 2, "BODY is not JSON"),
        (&["Deposit", FIVE, "--key", "two words"], 2, "visible ASCII"),
        (&["Deposit", FIVE], 2, "--key"),
        (
            &["Deposit", FIVE, "--key", "new", "--prefix", "z"],
            3,
            "no aggregate",
        ),
    ];
    for (words, code, said) in cases {
        send_as(&site, "root", words).fails(code, said);
    }
    assert_eq!(balance(&site, "a-0"), 0);

    let transactions = Request::post("/v1/commands?dry_run=true", r#"{"transactions": []}"#);
    assert_problem(&site.send(&transactions), 400, "invalid-query");
}

#[test]
fn a_token_that_reaches_only_some_aggregates_never_ends_with_success() {
    let directory = temp_dir();
    let file = directory.path().join("policy.toml");
    let callers = [
        ("root", r#""*""#),
        ("tenant", r#""history:account/a-*", "command:account/*/*""#),
        ("clerk", r#""history:account/*", "command:account/b-*/*""#),
    ];
    std::fs::write(&file, policy_of(&callers)).unwrap();
    let site = Fixture::with(|setup| setup.set("AUTH__POLICY_FILE", file.display()));
    open(&site, "a-", 2);
    open(&site, "b-", 1);
    let deposit = ["Deposit", FIVE, "--key", "welcome"];
    send_as(&site, "tenant", &deposit).fails(2, "`history:account/*`");
    assert_eq!(balance(&site, "a-0"), 0);
    let own = counts(
        &site,
        "tenant",
        &[&deposit[..], &["--prefix", "a-"]].concat(),
        0,
    );
    assert_eq!(own, json!({"accepted": 2}));
    let some = counts(&site, "clerk", &deposit, 1);
    assert_eq!(some, json!({"accepted": 1, "failed: forbidden": 2}));
}
