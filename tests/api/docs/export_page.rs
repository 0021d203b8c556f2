//! `docs/export.md`: its recipe takes a node's export into DuckDB and on to Parquet.

use std::fs::{self, File};
use std::process::Command;

use harness::http::{Client, Request};
use harness::{node, temp_dir, tools};

use crate::cases::Fixture;

const PAGE: &str = include_str!("../../../docs/export.md");

/// Runs after the recipe. 2^53 + 1 detects a conversion to float.
const CHECKS: &str = r#"
import datetime, json
exported = [json.loads(line) for line in open("events.ndjson", encoding="utf-8")]
stored = db.sql("select id, sequence, time, data from 'events.parquet'").fetchall()
assert len(stored) == 3, stored
for event, (name, sequence, time, data) in zip(exported, stored, strict=True):
    assert (name, sequence, json.loads(data)) == (event["id"], int(event["sequence"]), event["data"])
    assert time.replace(tzinfo=datetime.UTC) == datetime.datetime.fromisoformat(event["time"])
assert sum(cents for _, cents in deposits.fetchall()) == 2**53 + 1 + 500, deposits
"#;

#[test]
fn the_recipe_writes_every_event_to_parquet() {
    let Some(bin) = tools::python("the DuckDB recipe") else {
        return;
    };
    let fixture = Fixture::new();
    let mut client = Client::new(fixture.setup.address);
    let commands = [
        ("OpenAccount", r#"{"owner":"José","currency":"EUR"}"#),
        ("Deposit", r#"{"amount_cents":500}"#),
        ("Deposit", r#"{"amount_cents":9007199254740993}"#),
    ];
    for (index, (command, body)) in commands.into_iter().enumerate() {
        let request = Request::command("account", "a-1", command, body).key(&format!("k-{index}"));
        let response = client.send(&request);
        assert!(response.status < 300, "{}", response.text());
    }

    let directory = temp_dir();
    let url = format!("http://{}", fixture.setup.address);
    let exported = Command::new(node::binary())
        .args(["export", "--url", &url])
        .stdout(File::create(directory.path().join("events.ndjson")).unwrap())
        .output()
        .unwrap();
    assert!(exported.status.success(), "{exported:?}");

    let (_, rest) = PAGE.split_once("```python\n").unwrap();
    let (recipe, _) = rest.split_once("```").unwrap();
    fs::write(
        directory.path().join("recipe.py"),
        [recipe, CHECKS].concat(),
    )
    .unwrap();
    let mut python = Command::new(bin.join("python"));
    // The local time zone must not affect the timestamps.
    python.env("TZ", "Asia/Tokyo").current_dir(directory.path());
    tools::run(python.arg("recipe.py"));
}
