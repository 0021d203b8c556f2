//! `phalanx bench --transfers` against a node: what it reports is what the node stored.

use std::process::Command;

use harness::cases::Fixture;
use harness::client;
use harness::node::binary;
use harness::views::{check_accounts, histories};
use serde_json::{Value, json};

const ACCOUNTS: usize = 5;

#[test]
fn every_reported_transfer_is_in_the_history_of_the_hot_account() {
    let fixture = Fixture::new();
    let node = &fixture.node;
    let output = Command::new(binary())
        .args(["bench", &format!("http://{}", node.address)])
        .args(["--transfers", "hot", "--aggregates", &ACCOUNTS.to_string()])
        .args(["--clients", "4", "--duration", "300ms", "--warmup", "0s"])
        .args(["--keys", "client", "--timeout", "60s", "--json", "--quiet"])
        .output()
        .expect("the binary can be started");
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).expect("a report");
    assert_eq!(report["rejections"], json!({}), "{report}");

    let accounts: Vec<String> = (0..ACCOUNTS).map(|n| format!("bench-!{n:08}")).collect();
    let histories = histories(&mut node.client(), &accounts);
    let hot = &histories[&accounts[0]];
    // Two events opened and funded it.
    assert_eq!(report["commands"]["count"], hot.len() - 2, "{report}");
    let total = check_accounts(&mut node.client(), &histories);
    assert_eq!(total, client::balances(hot)[2] * ACCOUNTS as i64);
}
