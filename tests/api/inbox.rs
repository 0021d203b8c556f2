//! Inboxes: the forms of an event, repeats, tokens and signatures, and two clusters.

mod access;
mod clusters;
mod forms;
mod repeats;
mod retryable;

use std::fs;
use std::path::Path;
use std::time::Duration;

use harness::http::{Client, Request};
use harness::inbox::{amounts, event, outcomes};
use serde_json::{Value, json};

const SOON: Duration = Duration::from_secs(120);
const PAGE: &str = include_str!("../../docs/inbox.md");
const INBOX: &str = "/v1/inbox/payments";
const SECRET: &str = "whsec_dGhlIHNlY3JldCBvZiB0aGUgaW5ib3ggdGVzdHM=";

/// The manual page's code blocks in `language`.
fn blocks(language: &str) -> Vec<&'static str> {
    let fenced = PAGE.split("\n```").skip(1).step_by(2);
    let blocks = fenced.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'));
    blocks.collect()
}

/// The page's TOML block at index `place`, with [`SECRET`] in its key file.
fn section(place: usize, directory: &Path) -> String {
    let file = directory.join("payments.key");
    fs::write(&file, format!("{SECRET}\n")).unwrap();
    blocks("toml")[place].replace("payments.key", file.to_str().unwrap()) + "\n"
}

fn payment(id: &str, account: &str, amount_cents: i64) -> Value {
    let data = json!({"account": account, "amount_cents": amount_cents});
    event(id, "payment.received", data)
}

fn typed(media_type: &str, body: impl Into<Vec<u8>>) -> Request {
    let request = Request::new("POST", INBOX).header("Content-Type", media_type);
    request.body(body)
}

/// A structured-mode CloudEvents request for one event or a batch.
fn structured(events: &Value) -> Request {
    match events {
        Value::Array(_) => typed("application/cloudevents-batch+json", events.to_string()),
        _ => typed("application/cloudevents+json", events.to_string()),
    }
}

fn binary(event: &Value) -> Request {
    let mut request = typed("application/json", event["data"].to_string());
    for (name, value) in event.as_object().unwrap() {
        if name != "data" {
            request = request.header(&format!("ce-{name}"), value.as_str().unwrap());
        }
    }
    request
}

/// A counter of the inbox `payments`: `events` or `commands`.
fn counted(http: &mut Client, what: &str, outcome: &str) -> usize {
    let series = format!("phalanx_inbox_{what}_total{{inbox=\"payments\",outcome=\"{outcome}\"}} ");
    let metrics = http.get("/metrics").text();
    let value = metrics.lines().find_map(|line| line.strip_prefix(&series));
    value.unwrap().parse().unwrap()
}
