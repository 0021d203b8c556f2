//! `docs/tour.md`: its commands, run in their order against a fresh node, do what it says.

use std::process::Command;
use std::time::Duration;

use harness::{skipped, wait};
use serde_json::Value;

use crate::cases::Fixture;
use crate::docs::history_page::has_curl_with_json;

const PAGE: &str = include_str!("../../../docs/tour.md");

/// The longest wait for a view to show a write.
const LAG: Duration = Duration::from_secs(60);

/// What each command prints, in the order of the tour.
const SHOWN: [&str; 16] = [
    r#""events":[{"type":"AccountOpened","sequence_number":1}]"#,
    r#""events":[{"type":"MoneyDeposited","sequence_number":2}]"#,
    "idempotent-replay: true",
    r#""rejection":"insufficient-funds""#,
    r#""balance_cents":15000"#,
    r#""position":"0:2""#,
    r#"{"rows":[{"id":"a-1""#,
    r#""sequence_number":2"#,
    r#""id":"account/a-1/2""#,
    "event: state",
    "event: reset",
    r#"[{"specversion":"1.0""#,
    r#""balance_cents":0"#,
    r#""aggregate_id":"a-2""#,
    r#"{"type":"TransferCompleted"}],"rejections":[]"#,
    r#""status":"completed""#,
];

fn block<'a>(text: &'a str, language: &str) -> &'a str {
    let (_, rest) = text
        .split_once(&format!("```{language}\n"))
        .expect("a block");
    rest.split("\n```").next().expect("its end")
}

/// Each command as a script against `address`, with its expected output.
pub(crate) fn steps(address: &str) -> Vec<(String, &'static str)> {
    let script = block(PAGE, "sh").replace("127.0.0.1:8080", address);
    let (base, commands) = script.split_once('\n').expect("a variable comes first");
    let scripts: Vec<String> = commands
        .lines()
        .filter(|line| line.starts_with("curl "))
        .map(|command| command.replace("curl -N", "curl --max-time 0.5 -N"))
        .map(|command| format!("{base}\n{command}"))
        .collect();
    assert_eq!(scripts.len(), SHOWN.len());
    scripts.into_iter().zip(SHOWN).collect()
}

/// Returns a command's output. Streams end by timeout.
fn run(script: &str) -> String {
    let output = Command::new("bash")
        .args(["-euo", "pipefail", "-c", script])
        .output()
        .expect("bash starts");
    let out_of_time = script.contains("--max-time") && output.status.code() == Some(28);
    assert!(
        output.status.success() || out_of_time,
        "{script}\n{output:?}"
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn the_tour_does_what_it_says() {
    if !has_curl_with_json() {
        skipped("the tour", "no curl of 7.82 or newer");
        return;
    }
    // Use the shard count of `config/node.toml`, so that positions match the page.
    let fixture = Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 1));
    let address = fixture.setup.address.to_string();
    let mut deposited = Value::Null;
    for (script, expected) in steps(&address) {
        // Retry views, which lag, and streams, which may time out too early.
        let may_lag = script.contains("/v1/views/") || script.contains("--max-time");
        let mut shown = String::new();
        wait::poll(LAG, || {
            shown = run(&script);
            (!may_lag || shown.contains(expected)).then_some(())
        });
        assert!(shown.contains(expected), "{script}\n{shown}");
        if expected == SHOWN[1] {
            deposited = serde_json::from_str(&shown).expect("JSON");
        }
    }

    let expected: Value = serde_json::from_str(block(PAGE, "json")).expect("JSON");
    assert_eq!(deposited, expected);
}
