//! Sources, against real brokers and their own clients. Each test has the source `bank`, whose messages are deposits.

pub(crate) mod bus;
mod decoding;
mod failover;
mod faults;
mod kafka;
mod nats;
mod operating;
mod order;
mod parking;
mod restored;
mod scenarios;
mod seeking;
mod vocabulary;

use std::ops::RangeInclusive;

use harness::contracts::with_account;
use harness::http::{Client, Request};
use harness::inbox::{amounts, event};
use harness::standby::Site;
use harness::{client, wait};
use serde_json::{Value, json};

use super::support::SOON;

/// Has the inboxes `plain` and `events`. The node's own inbox is `payments`.
const MODULE: &str = include_str!("sources/inboxes.js");
/// The number of accounts that [`spread`] pays into.
const ACCOUNTS: i64 = 8;

fn message(key: &str, body: impl ToString) -> Value {
    json!({"key": key, "body": body.to_string()})
}

/// A CloudEvent whose id is its amount.
fn payment(account: &str, amount: i64) -> Value {
    let data = json!({"account": account, "amount_cents": amount});
    event(&amount.to_string(), "payment.received", data)
}

/// A message with a CloudEvent in structured mode.
pub(super) fn structured(account: &str, amount: i64) -> Value {
    let mut message = message(account, payment(account, amount));
    message["headers"] = json!({"content-type": "application/cloudevents+json; charset=UTF-8"});
    message
}

/// A message for the inbox `plain`. It has no id.
fn plain(account: &str, amount: i64) -> Value {
    message(account, json!({"account": account, "cents": amount}))
}

/// A message that the inbox `plain` can map only after [`Sources::deploy_fix`]. Its key is that of no [`plain`] message,
/// so it holds none back.
fn unmappable(account: &str, amount: i64) -> Value {
    message(
        "unmappable",
        json!({"account": account, "cents": amount.to_string()}),
    )
}

fn account_for(amount: i64) -> String {
    format!("a-{}", amount % ACCOUNTS)
}

/// Messages that pay these amounts into the accounts in turn.
fn spread(encode: fn(&str, i64) -> Value, amounts: RangeInclusive<i64>) -> Vec<Value> {
    amounts.map(|it| encode(&account_for(it), it)).collect()
}

pub(super) fn post(action: &str) -> Request {
    Request::new("POST", &format!("/v1/sources/bank/{action}"))
}

#[track_caller]
pub(super) fn wait_source(http: &mut Client, holds: impl Fn(&Value) -> bool) -> Value {
    let mut status = Value::Null;
    let reached = wait::poll(SOON, || {
        status = http.get("/v1/sources/bank").json();
        holds(&status).then_some(())
    });
    assert!(reached.is_some(), "the status stays {status}");
    status
}

/// `series` is a metric's name with its labels.
pub(super) fn metric(http: &mut Client, series: &str) -> Option<f64> {
    let text = http.get("/metrics").text();
    let value = text.lines().find_map(|line| line.strip_prefix(series))?;
    value.trim().parse().ok()
}

/// Nodes with these sections, which are not started yet.
fn configured(nodes: usize, shards: u64, sections: &str) -> Site {
    Site::new(nodes, shards).with(|setup| setup.with_config(sections))
}

/// Starts the nodes, opens the account `a` and those of [`spread`], and deploys the module.
fn prepared(site: Site) -> Site {
    let site = site.serving();
    site.ok(&client::open("a"));
    for number in 0..ACCOUNTS {
        site.ok(&client::open(&account_for(number)));
    }
    site.deploy(MODULE);
    site
}

/// A [`prepared`] node whose source has reached the end of its topic.
fn reading(sections: &str) -> Site {
    let site = prepared(configured(1, 2, sections));
    site.wait_caught_up();
    site
}

/// Operates and observes the source `bank`.
trait Sources {
    /// A client of any node that runs.
    fn any_node(&self) -> Client;

    #[track_caller]
    fn deploy(&self, code: &str) {
        self.deploy_as_is(&with_account(code));
    }

    #[track_caller]
    fn deploy_as_is(&self, code: &str) {
        let request =
            Request::new("PUT", "/v1/modules/bank").header("Content-Type", "text/javascript");
        client::expect_success(&mut self.any_node(), &request.body(code));
    }

    #[track_caller]
    fn deploy_fix(&self) {
        self.deploy(&MODULE.replace("acceptsText = false", "acceptsText = true"));
    }

    #[track_caller]
    fn act(&self, action: &str) -> Value {
        client::expect_success(&mut self.any_node(), &post(action)).json()
    }

    #[track_caller]
    fn wait_source(&self, holds: impl Fn(&Value) -> bool) -> Value {
        wait_source(&mut self.any_node(), holds)
    }

    /// The status may be ahead of the stored state. Resuming a running source stores it, and changes nothing else.
    #[track_caller]
    fn store_progress(&self) {
        self.act("resume");
    }

    /// Waits for this state, with a reason that contains `words`.
    #[track_caller]
    fn wait_state(&self, state: &str, words: &str) -> Value {
        self.wait_source(|it| {
            it["state"] == state && it["reason"].as_str().unwrap_or("").contains(words)
        })
    }

    /// The lag may not include the newest messages yet, so wait for their deposits first.
    #[track_caller]
    fn wait_caught_up(&self) -> Value {
        self.wait_source(|it| it["state"] == "running" && it["lag"] == 0)
    }

    /// Waits until the account has enough deposits, and asserts that they are exactly these.
    #[track_caller]
    fn wait_deposits(&self, account: &str, expected: impl IntoIterator<Item = i64>) {
        let (expected, mut found) = (Vec::from_iter(expected), Vec::new());
        let mut http = self.any_node();
        wait::poll(SOON, || {
            found = amounts(&mut http, account);
            (found.len() >= expected.len()).then_some(())
        });
        assert_eq!(found, expected, "{account}: {}", self.wait_source(|_| true));
    }

    /// Waits for the deposits of [`spread`], from 1 to `last`.
    #[track_caller]
    fn wait_spread(&self, last: i64) {
        for first in 1..=ACCOUNTS {
            self.wait_deposits(
                &account_for(first),
                (first..=last).step_by(ACCOUNTS as usize),
            );
        }
    }

    /// Waits until enough messages are parked, asserts that they have these ids, and returns them.
    #[track_caller]
    fn wait_parked(&self, ids: &[&str]) -> Vec<Value> {
        self.wait_source(|it| it["parked"] == ids.len());
        let answer = self.any_node().get("/v1/sources/bank/parked").json();
        let parked = answer["parked"].as_array().unwrap();
        let found = Vec::from_iter(parked.iter().map(|it| it["id"].as_str().unwrap()));
        assert_eq!(found, ids);
        parked.clone()
    }

    /// Waits for a value of `phalanx_source_NAME` on a single node.
    #[track_caller]
    fn wait_gauge(&self, name: &str, value: u32) {
        self.wait_metric(&format!("phalanx_source_{name}{{source=\"bank\"}}"), value);
    }

    /// Waits until a single node has counted this many messages with this outcome.
    #[track_caller]
    fn wait_counted(&self, outcome: &str, count: u32) {
        let labels = format!("source=\"bank\",outcome=\"{outcome}\"");
        self.wait_metric(&format!("phalanx_source_messages_total{{{labels}}}"), count);
    }

    #[track_caller]
    fn wait_metric(&self, series: &str, value: u32) {
        let (mut http, mut found) = (self.any_node(), None);
        let expected = Some(f64::from(value));
        wait::poll(SOON, || {
            found = metric(&mut http, series);
            (found == expected).then_some(())
        });
        assert_eq!(found, expected, "{series}");
    }
}

impl Sources for Site {
    fn any_node(&self) -> Client {
        Client::anywhere(&self.cluster.addresses())
    }
}
