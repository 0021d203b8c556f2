//! Measures the command overhead of a tenant's JWT and a body condition. An unsecured and a secured node
//! get the same requests in turn; the order changes each round.

use std::fs;

use harness::http::Request;
use harness::node::{Node, NodeSetup};
use harness::{measured, number_from_env, temp_dir};
use serde_json::{Value, json};

use super::cluster::Auth;
use crate::auth::cli::{outcome, phalanx};
use crate::cases::assert_problem;

const ROLE: &str = r#"
[roles.tenant]
allow = [
  "command:account/{claim:tenant}:*/OpenAccount?owner={claim:tenant}",
  "command:account/{claim:tenant}:*/Deposit?reference={claim:tenant}:*",
]
"#;
const OPEN_ACCOUNT: &str = r#"{"owner":"acme","currency":"EUR"}"#;
const DEPOSIT: &str = r#"{"amount_cents":{amount},"reference":"acme:invoice"}"#;

#[test]
#[ignore = "a measurement: PHALANX_BINARY=<optimised node> PHALANX_ROUNDS=7 PHALANX_SECONDS=3"]
fn measure_the_cost_of_a_tenants_jwt() {
    let directory = temp_dir();
    let auth = Auth::new(directory.path(), ROLE);
    let token = auth.token("ada", "acme");
    let [open, secured] = ["open", "secured"].map(|name| {
        let own = directory.path().join(name);
        fs::create_dir(&own).unwrap();
        NodeSetup::new(&own)
    });
    let (open, secured) = (open.start(), auth.apply(secured).start());

    // The condition is in force.
    let foreign = json!({"amount_cents": 1, "reference": "globex:invoice"}).to_string();
    let foreign = Request::command("account", "acme:1", "Deposit", foreign);
    assert_problem(&secured.send(&foreign.bearer(&token)), 403, "forbidden");

    let duration = format!("{}s", number_from_env("PHALANX_SECONDS", 3));
    let rate = |node: &Node, token: &str| {
        let mut bench = phalanx(directory.path());
        bench.args(["bench", &format!("http://{}", node.address)]);
        bench.args(["--prefix", "acme:", "--aggregates", "1000"]);
        bench.args([
            "--setup-command",
            "OpenAccount",
            "--setup-body",
            OPEN_ACCOUNT,
        ]);
        bench.args(["--command", "Deposit", "--body", DEPOSIT]);
        bench.args([
            "--duration",
            &duration,
            "--warmup",
            "1s",
            "--json",
            "--quiet",
        ]);
        // Any answer but a success fails the run.
        let (code, report, said) = outcome(bench.env("PHALANX_TOKEN", token));
        assert_eq!(code, 0, "{said}");
        let report: Value = serde_json::from_str(&report).unwrap();
        report["commands"]["per_second"].as_f64().unwrap()
    };
    let mut ratios = Vec::new();
    for round in 0..number_from_env("PHALANX_ROUNDS", 7) {
        let (plain, checked) = if round.is_multiple_of(2) {
            (rate(&open, ""), rate(&secured, &token))
        } else {
            let checked = rate(&secured, &token);
            (rate(&open, ""), checked)
        };
        ratios.push(checked / plain);
    }
    ratios.sort_by(f64::total_cmp);
    let median = ratios[ratios.len() / 2];
    measured(
        "median share of the open rate with a tenant's JWT and a body condition (aim 0.90)",
        format!("{median:.2}, from {ratios:.2?}"),
    );
}
