//! A single node as the standby of another, and the switch to it. Three-node tests are in `tests/cluster`.

mod carried_over;
mod checks;
mod clients;
mod crashes;
mod drill;
mod erasure;
mod following;
mod lost;
mod objections;
mod retirement;
mod seals;
mod shared_rows;

use harness::client;
use harness::http::Request;
use harness::standby::Site;
use serde_json::json;

/// Opens an account with a balance, and returns the position of the deposit.
#[track_caller]
fn fund(site: &Site, id: &str, amount_cents: i64) -> String {
    site.ok(&client::open(id));
    client::store(
        &mut site.http(),
        &client::deposit(id, amount_cents).key("fund"),
    )
}

/// Computed from the history, which a standby also serves.
fn balance(site: &Site, id: &str) -> i64 {
    harness::backup::balance(&mut site.http(), id)
}

fn move_money(from: &str, to: &str, amount_cents: i64) -> Request {
    let body = json!({"from": from, "to": to, "amount_cents": amount_cents});
    Request::post("/v1/transactions/MoveMoney", body.to_string()).key(&format!("m-{amount_cents}"))
}

fn post(target: &str) -> Request {
    Request::new("POST", target)
}

#[track_caller]
fn assert_replays(site: &Site, request: &Request) {
    let again = site.ok(request);
    assert_eq!(
        again.header("Idempotent-Replay"),
        Some("true"),
        "{}",
        again.text()
    );
}

/// A source that backs up only for restore points and seals, so that the test decides where segments end.
fn shipping_on_request(shards: u64) -> Site {
    Site::new(1, shards)
        .with(|setup| setup.set("BACKUP__INTERVAL_S", 3600))
        .serving()
}
