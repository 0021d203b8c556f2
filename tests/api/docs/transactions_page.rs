//! `docs/transactions.md`: its commands, run in their order against a node, give what the page shows.

use std::process::Command;

use harness::{client, skipped};
use serde_json::Value;

use crate::cases::Fixture;
use crate::docs::history_page::has_curl_with_json;
use crate::transactions::{condition, list};

const PAGE: &str = include_str!("../../../docs/transactions.md");

/// Whether `found` matches `shown`, which may omit fields.
fn shows(found: &Value, shown: &Value) -> bool {
    match (found, shown) {
        (_, Value::Object(members)) => members.iter().all(|(name, v)| shows(&found[name], v)),
        (Value::Array(found), Value::Array(shown)) => {
            found.len() == shown.len() && found.iter().zip(shown).all(|(a, b)| shows(a, b))
        }
        _ => found == shown,
    }
}

#[test]
fn the_commands_of_the_page_give_what_it_shows() {
    if !has_curl_with_json() {
        skipped("the page about transactions", "no curl of 7.82 or newer");
        return;
    }
    let fixture = Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 8));
    let address = fixture.setup.address.to_string();
    let run = |script: &str| {
        let script = script.replace("127.0.0.1:8080", &address);
        let output = Command::new("bash")
            .args(["-euo", "pipefail", "-c", &script])
            .output()
            .expect("bash starts");
        assert!(output.status.success(), "{script}\n{output:?}");
        String::from_utf8(output.stdout).expect("UTF-8")
    };
    // Retry a no-op transaction until the node's storage format supports transactions.
    let probe = list("", &[condition("p!a", 0)]);
    client::expect_success(&mut fixture.node.client(), &probe);
    let (mut printed, mut compared) = (String::new(), 0);
    for block in PAGE.split("\n```").skip(1).step_by(2) {
        match block.split_once('\n').expect("a language") {
            ("sh", script) => printed = run(script),
            ("json", text) => {
                let shown: Value = serde_json::from_str(text).expect("JSON");
                let found: Value = serde_json::from_str(&printed).expect("JSON");
                assert!(shows(&found, &shown), "{found}\n{shown}");
                compared += 1;
            }
            ("js" | "ts" | "toml", _) => {}
            (other, _) => panic!("a block of {other}"),
        }
    }
    assert_eq!(compared, 2);
}
