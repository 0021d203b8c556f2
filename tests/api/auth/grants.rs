//! Patterns, claims and conditions in permissions, and the manual's roles.

mod conditions;
mod converted;
mod patterns;
mod transactions;
mod warnings;

use harness::http::Request;
use serde_json::json;

use super::{Secured, block};

const MANUAL: &str = concat!(
    include_str!("../../../docs/security.md"),
    include_str!("../../../docs/security/tenants.md")
);

/// The first TOML block below a heading of the manual.
fn example(heading: &str) -> &'static str {
    let (_, section) = MANUAL.split_once(&format!("\n## {heading}\n")).unwrap();
    let (_, rest) = section.split_once("```toml\n").unwrap();
    rest.split_once("```").unwrap().0
}

/// Adds the administrator `root` to a policy, and lets all roles schedule.
fn with_root(policy: &str) -> String {
    let root = block("root", "admin");
    format!("schedule = true\n{policy}\n[roles.admin]\nallow = [\"*\"]\n{root}")
}

fn start_with(policy: &str, settings: &str) -> Secured {
    Secured::with_policy(&with_root(policy), |setup| setup.with_config(settings))
}

fn start(policy: &str) -> Secured {
    start_with(policy, "")
}

/// `query` is empty, or begins with `?`.
fn start_transfer(id: &str, query: &str, body: impl Into<Vec<u8>>) -> Request {
    let target = format!("/v1/aggregates/transfer/{id}/commands/StartTransfer{query}");
    Request::post(&target, body)
}

fn payment(from: &str, to: &str) -> String {
    json!({"from": from, "to": to, "amount_cents": 1}).to_string()
}
