//! JavaScript modules on one node. Multi-node tests are in `tests/cluster`.
//!
//! The modules under test are those of `modules/examples` and of `js` beside this file.

pub(crate) mod access;
mod backup;
mod bills;
mod calls;
mod checks;
mod cluster_plan;
mod commands;
mod contexts;
mod cron;
mod crowds;
mod deployments;
mod doctor;
mod effects;
mod engines;
mod erased_claims;
mod erasure;
mod evolution;
mod failures;
mod followers;
mod frozen;
mod growth;
mod inboxes;
mod isolation;
mod large;
mod large_views;
mod live;
mod logs;
mod many_rows;
mod measurements;
mod metadata;
mod outages;
mod outdated;
mod parity;
mod presentation;
mod publications;
mod quickjs;
mod quoted_errors;
mod random;
mod reads;
mod refusals;
mod rejected_effects;
mod repeats;
mod replay_limits;
mod restored_effects;
mod round_trips;
mod routes;
mod rules;
pub(crate) mod runtimes;
mod scopes;
mod second_api;
mod sent_transactions;
mod shared_rows;
mod shortcuts;
mod state_limit;
mod stored_events;
mod stores;
mod tables;
mod third_api;
mod transactions;
mod unique_status;
mod views;
mod warnings;
mod withheld;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use harness::client::expect_success;
use harness::http::{Request, Response};
use harness::node::NodeSetup;
use harness::{contracts, repository, wait};
use serde_json::{Value, json};

use crate::cases::Fixture;

const SOON: Duration = Duration::from_secs(60);

fn example_path(name: &str) -> PathBuf {
    repository().join(format!("modules/examples/{name}.js"))
}

fn example(name: &str) -> String {
    fs::read_to_string(example_path(name)).unwrap()
}

fn fixture(name: &str) -> String {
    let folder = repository().join("tests/api/modules/js");
    fs::read_to_string(folder.join(format!("{name}.js"))).unwrap()
}

/// `script.js` and `each.js` as one module.
fn scripts() -> String {
    contracts::merged(&fixture("script"), &fixture("each"))
}

/// Appends `statements`, which can change the module's default export, `m`. Preserves line numbers.
fn patched(source: &str, statements: &str) -> String {
    let source = source.replacen("export default", "const m =", 1);
    format!("{source}\n{statements}\nexport default m;\n")
}

/// The first `language` code block of a page in `docs`.
fn documented(page: &str, language: &str) -> String {
    let page = fs::read_to_string(repository().join("docs").join(page)).unwrap();
    let (_, rest) = page.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0.to_owned()
}

/// The first module of a page in `docs`, [`patched`] and bundled. `None` skips the test.
fn documented_module(page: &str, statements: &str) -> Option<String> {
    harness::sdk::bundled(page, &patched(&documented(page, "ts"), statements))
}

#[track_caller]
fn assert_refused(response: &Response, status: u16, code: &str, words: &str) {
    crate::cases::assert_problem(response, status, code);
    assert!(response.text().contains(words), "{}", response.text());
}

/// `tally.js`, renamed and patched by `statements`, which can use `t` (the aggregate), `view` and `feed`.
fn tally(name: &str, statements: &str) -> String {
    let parts = "const t = m.aggregates.tally, view = m.views.tally_totals, feed = m.publications.tally_feed;";
    patched(&fixture("tally"), &format!("{parts}\n{statements}")).replace("tally", name)
}

/// Finds `// line: MARK` in a fixture, and returns its location as `NAME.js:LINE:`.
fn place(name: &str, mark: &str) -> String {
    let comment = format!("// line: {mark}");
    let index = fixture(name).lines().position(|it| it.ends_with(&comment));
    format!("{name}.js:{}:", index.unwrap() + 1)
}

/// `name` may end in a query string.
fn put(name: &str, source: impl Into<Vec<u8>>) -> Request {
    Request::new("PUT", &format!("/v1/modules/{name}"))
        .header("Content-Type", "text/javascript")
        .body(source)
}

fn activate(name: &str, version: u64) -> Request {
    post(
        &format!("/v1/modules/{name}/activate"),
        json!({"version": version}),
    )
}

/// Activates a version with `--accept-loss`.
fn activate_with_loss(name: &str, version: u64) -> Request {
    let target = format!("/v1/modules/{name}/activate?accept_loss=true");
    post(&target, json!({"version": version}))
}

fn post(target: &str, body: Value) -> Request {
    Request::post(target, body.to_string())
}

/// `aggregate` is `type/id`, and `name` may end in a query.
fn command(aggregate: &str, name: &str, body: Value) -> Request {
    post(&format!("/v1/aggregates/{aggregate}/commands/{name}"), body)
}

/// An item of a batch or of a transaction.
fn item(aggregate: &str, name: &str, body: Value) -> Value {
    let (kind, id) = aggregate.split_once('/').unwrap();
    json!({"aggregate_type": kind, "aggregate_id": id, "command": name, "body": body})
}

fn transaction(items: &[Value]) -> Request {
    post("/v1/transactions", json!({"commands": items}))
}

fn subscribe(name: &str, publication: &str) -> Request {
    let body = json!({"publication": publication, "start": "start"});
    Request::new("PUT", &format!("/v1/subscriptions/{name}"))
        .header("Content-Type", "application/json")
        .body(body.to_string())
}

/// One member of each object in an array.
#[track_caller]
fn each(list: &Value, member: &str) -> Value {
    let list = list.as_array().unwrap_or_else(|| panic!("no list: {list}"));
    list.iter().map(|it| it[member].clone()).collect()
}

#[track_caller]
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("no text: {value}"))
}

/// The reason codes of a 409 `module-incompatible`. Asserts that each has a detail.
#[track_caller]
fn reasons(response: &Response) -> Vec<String> {
    crate::cases::assert_problem(response, 409, "module-incompatible");
    let body = response.json();
    let code = |reason: &Value| {
        assert!(!text(&reason["detail"]).is_empty(), "{body}");
        text(&reason["code"]).to_owned()
    };
    body["reasons"]
        .as_array()
        .unwrap()
        .iter()
        .map(code)
        .collect()
}

/// Request helpers. All but `answer` expect success.
trait Modules {
    fn answer(&self, request: &Request) -> Response;

    #[track_caller]
    fn ok(&self, request: &Request) -> Value {
        let response = self.answer(request);
        assert!(
            (200..300).contains(&response.status),
            "{} {}",
            response.status,
            response.text()
        );
        response.json()
    }

    #[track_caller]
    fn get(&self, target: &str) -> Value {
        self.ok(&Request::get(target))
    }

    #[track_caller]
    fn deploy(&self, name: &str, source: &str) -> Value {
        self.ok(&put(name, source))
    }

    /// Adds these [`contracts::parts`] of `owner`'s contract to the imports of `source`.
    #[track_caller]
    fn importing(&self, source: &str, owner: &str, names: &[&str]) -> String {
        let contract = self.get(&format!("/v1/modules/{owner}/contract"));
        contracts::importing(source, &contracts::parts(&contract, names))
    }

    #[track_caller]
    fn run(&self, aggregate: &str, name: &str, body: Value) -> Value {
        self.ok(&command(aggregate, name, body))
    }

    /// Sends `Add` to a tally.
    #[track_caller]
    fn add(&self, aggregate: &str, amount: i64) -> Value {
        self.run(aggregate, "Add", json!({"amount": amount}))
    }

    /// Reads the aggregate's current state.
    #[track_caller]
    fn state(&self, aggregate: &str) -> Value {
        let read = Request::get(&format!("/v1/aggregates/{aggregate}"));
        self.ok(&read.header("Phalanx-Justification", "operator"))["state"].take()
    }

    #[track_caller]
    fn history(&self, aggregate: &str) -> Value {
        self.get(&format!("/v1/aggregates/{aggregate}/events?limit=1000"))
    }

    /// Reads `row` (`view/key`) once the view has reached the position in `reply`.
    #[track_caller]
    fn row(&self, row: &str, reply: &Value) -> Value {
        let position = text(&reply["position"]);
        let target = format!("/v1/views/{row}?after={position}&wait=9s");
        let mut row = self.get(&target);
        row.as_object_mut().unwrap().remove("lag");
        row
    }

    /// Waits until the answer to a GET has this value at a JSON pointer.
    #[track_caller]
    fn wait_for(&self, target: &str, pointer: &str, wanted: Value) {
        let mut last = Value::Null;
        let found = wait::poll(SOON, || {
            let request = Request::get(target).header("Phalanx-Justification", "operator");
            last = self.answer(&request).json();
            (last.pointer(pointer) == Some(&wanted)).then_some(())
        });
        assert!(found.is_some(), "no {wanted} at {pointer} of {last}");
    }

    /// Pulls and acknowledges until it has at least `count` events.
    #[track_caller]
    fn pull(&self, subscription: &str, count: usize) -> Value {
        let target = format!("/v1/subscriptions/{subscription}");
        let mut events = Vec::new();
        let pulled = wait::poll(SOON, || {
            let batch = self.ok(&Request::post(&format!("{target}/pull?wait=1s"), ""));
            if !batch["ack_token"].is_null() {
                events.extend(batch["events"].as_array().unwrap().iter().cloned());
                let token = json!({"ack_token": batch["ack_token"]});
                let acked = self.answer(&post(&format!("{target}/ack"), token));
                assert_eq!(acked.status, 200, "{}", acked.text());
            }
            (events.len() >= count).then_some(())
        });
        assert!(pulled.is_some(), "only {events:?}");
        events.into()
    }
}

impl Modules for harness::node::Node {
    fn answer(&self, request: &Request) -> Response {
        self.client().send(request)
    }
}

impl Modules for Fixture {
    fn answer(&self, request: &Request) -> Response {
        self.node.answer(request)
    }
}

fn two_shards(setup: NodeSetup) -> NodeSetup {
    setup.set("CLUSTER__SHARDS", 2)
}

/// A node with these fixtures deployed.
fn serving(fixtures: &[&str]) -> Fixture {
    let site = Fixture::with(two_shards);
    for name in fixtures {
        site.deploy(name, &fixture(name));
    }
    site
}

/// Opens and funds a Rust sample account. Returns the deposit's reply.
fn fund(site: &Fixture, id: &str, amount_cents: i64) -> Value {
    expect_success(&mut site.node.client(), &harness::client::open(id));
    site.ok(&harness::client::deposit(id, amount_cents))
}
