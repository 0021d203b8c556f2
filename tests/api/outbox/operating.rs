//! Extending a lease, and retrying or skipping all dead letters at once.

use std::process::Command;
use std::time::{Duration, Instant};

use harness::backup::Ran;
use harness::{node, wait};
use serde_json::{Value, json};

use super::support::{Publisher, SOON, amounts, is_caught_up, pulled};

/// Pulls until the status satisfies `holds`. Refuses the amount `refused`, and returns the other events.
fn work(site: &mut Publisher, refused: i64, holds: impl Fn(&Value) -> bool) -> Vec<Value> {
    let mut accepted = Vec::new();
    wait::until("the work is done", SOON, || {
        let batch = site.act("pull?wait=100ms&limit=1", json!({}));
        if let Some(event) = batch["events"].get(0) {
            let mut ack = json!({"ack_token": batch["ack_token"]});
            if event["data"]["amount_cents"] == refused {
                ack["refused"] = json!([event["id"]]);
            } else {
                accepted.push(event.clone());
            }
            site.act("ack", ack);
        }
        holds(&site.wait_status(|_| true)).then_some(())
    });
    accepted
}

/// Gives six accounts a dead letter (a deposit of 1) that blocks a deposit of 2.
fn with_dead_letters() -> Publisher {
    let mut site = pulled();
    for n in 0..6 {
        site.deposit(&format!("a-{n}"), [1, 2]);
    }
    let accepted = work(&mut site, 1, |status| status["parked"] == 6);
    assert!(accepted.is_empty(), "{accepted:?}");
    site
}

fn finish(site: &mut Publisher) -> Vec<Vec<i64>> {
    let events = work(site, 0, |it| it["parked"] == 0 && is_caught_up(it));
    amounts(&events).into_values().collect()
}

fn cli(site: &Publisher, arguments: &[&str]) -> Ran {
    let mut command = Command::new(node::binary());
    let url = format!("http://{}", site.node.address);
    command.arg("subscriptions").args(arguments);
    command.args(["--url", &url]);
    Ran::of(command)
}

#[test]
fn all_dead_letters_are_retried_at_once() {
    let mut site = with_dead_letters();
    assert_eq!(site.letters()[0]["provisional"], false);
    let started = site.act("dead-letters/retry", json!({}));
    let letters = started["dead_letters"].as_array().unwrap();
    let states: Vec<&Value> = letters.iter().map(|it| &it["state"]).collect();
    assert_eq!(states, ["retrying"; 6]);
    // A skip must not drop what is being retried.
    let none = json!({"dead_letters": []});
    assert_eq!(site.act("dead-letters/skip", json!({})), none);
    assert_eq!(finish(&mut site), [[1, 2]; 6]);
}

#[test]
fn all_dead_letters_are_skipped_from_the_command_line() {
    let mut site = with_dead_letters();
    cli(&site, &["skip", "s"]).fails(2, "required");
    cli(&site, &["skip", "t", "--all"]).fails(1, "unknown-subscription");
    let said = cli(&site, &["skip", "s", "--all"]).ok();
    assert!(said.starts_with("failed messages skipped: 6"), "{said}");
    assert_eq!(finish(&mut site), [[2]; 6]);
    let said = cli(&site, &["retry", "s", "--all"]).ok();
    assert_eq!(said, "no dead letters are waiting\n");
}

#[test]
fn a_slow_worker_keeps_its_batch_while_it_extends_the_lease() {
    let mut site = pulled();
    site.deposit("a", [1]);
    let lease = Duration::from_secs(2);
    let token = wait::until("a worker that does not stall", SOON, || {
        let mut renewed = Instant::now();
        let batch = site.act("pull?wait=20s&lease=2s", json!({}));
        let token = json!({"ack_token": batch["ack_token"].as_str()?});
        let end = Instant::now() + lease * 3 / 2;
        while Instant::now() < end {
            let other = site.act("pull?wait=100ms&lease=2s", json!({}));
            let sent = Instant::now();
            let extended = site.post("extend", token.clone());
            if renewed.elapsed() >= lease {
                return None;
            }
            assert_eq!(extended.json(), json!({"lease_ms": 2000}));
            assert_eq!(other["events"], json!([]));
            renewed = sent;
        }
        Some(token)
    });

    let again = site.act("pull?wait=60s&lease=600s", json!({}));
    assert_eq!(again["events"][0]["data"]["amount_cents"], 1);
    let current = json!({"ack_token": again["ack_token"]});
    site.act("extend", current.clone());
    site.act("ack", current.clone());
    let invented = ["x", "99.1"].map(|token| json!({"ack_token": token}));
    for stale in [token, current].into_iter().chain(invented) {
        assert_eq!(site.post("extend", stale).code(), "stale-ack-token");
    }
    assert_eq!(site.post("extend", json!({})).code(), "malformed-body");
}
