//! `phalanx erase` and `phalanx purge`, as the manual describes them.

use std::process::Command;

use harness::backup::Ran;
use harness::client::{self, expect_success};
use harness::erasure::{assert_purged, plant, wait_found};
use harness::http::Request;
use harness::node::binary;
use serde_json::{Value, json};

use crate::cases::Fixture;

fn run(fixture: &Fixture, line: &str) -> Ran {
    let mut command = Command::new(binary());
    command.args(line.split(' '));
    command.args(["--url", &format!("http://{}", fixture.node.address)]);
    Ran::of(command)
}

#[test]
fn the_exit_codes_follow_a_person_from_the_erasure_to_the_end_of_the_purge() {
    let fixture = Fixture::new();
    let phalanx = |line: &str| run(&fixture, line);
    let says = |line: &str, words: &str| {
        let text = phalanx(line).ok();
        assert!(text.contains(words), "{line}: {text}");
    };
    plant(&mut fixture.node.client());
    wait_found(&fixture.setup.data_dir, ".log");
    says("purge", "no erased aggregate was waiting");
    says("erase customer/ada --dry-run", "nothing was stored");
    phalanx("erase customer/ada --status").fails(1, "not-erased");

    says("erase customer/ada", "customer/ada is erased");
    says("erase customer/ada", "customer/ada is erased");
    says("erase account/ada --json", r#""aggregate_id":"ada""#);
    phalanx("entity history customer/ada").fails(3, "--status");
    phalanx("erase customer/ada --status").fails(3, "waiting for purge");
    phalanx("erase customer/ada --status --json").fails(3, r#""state":"erased""#);
    phalanx("purge --status").fails(3, "left for the next purge: 2 aggregates");

    let purged = phalanx("purge --wait");
    assert!(purged.err.contains("of 4 shards are purged"), "{purged:?}");
    assert_eq!(purged.ok(), "the purge is complete\n");
    assert_purged(&fixture.setup.data_dir);
    says("erase account/ada --status", "account/ada is purged");
    let progress: Value = serde_json::from_str(&phalanx("purge --status --json").ok()).unwrap();
    assert_eq!(progress["waiting_for"], json!([]));
}

#[test]
fn a_refusal_or_a_wrong_argument_erases_nothing_and_says_why() {
    let fixture = Fixture::new();
    let mut http = fixture.node.client();
    expect_success(&mut http, &client::open("a"));
    for (line, code, words) in [
        ("erase account/a", 1, "the account is open"),
        ("erase account/a --dry-run", 1, "erasure-refused"),
        ("erase account/b", 1, "aggregate-not-found"),
        ("erase account/a --delay soon", 2, "such as 500ms"),
        ("erase account/b --delay 60", 1, "aggregate-not-found"),
        ("erase account", 2, "TYPE/ID"),
        (
            "erase account/a --dry-run --delay 1d",
            2,
            "cannot be used with",
        ),
        (
            "erase account/a --status --at 2100-01-01T00:00:00Z",
            2,
            "cannot be used with",
        ),
        ("purge --wait --status", 2, "cannot be used with"),
    ] {
        run(&fixture, line).fails(code, words);
    }

    let text = run(&fixture, "erase account/a --at 2100-01-01T01:00:00+01:00").ok();
    assert!(
        text.contains("will be erased at 2100-01-01T00:00:00"),
        "{text}"
    );
    let schedules = http.send(&Request::get("/v1/scheduled")).json();
    let id = schedules["schedules"][0]["schedule_id"].as_str().unwrap();
    assert!(text.contains(id), "{text}");
    expect_success(&mut http, &client::deposit("a", 1));
}
