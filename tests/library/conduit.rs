//! Tests `examples/conduit`. It is compiled into this binary, which also runs as the nodes.

mod endpoints;
#[expect(
    unreachable_pub,
    dead_code,
    reason = "it is the root of a program, whose `main` is not called"
)]
#[path = "../../examples/conduit/src/main.rs"]
mod example;
mod failover;
mod feed;
mod hs256;

use std::cell::Cell;
use std::net::SocketAddr;

use harness::cluster::SOON;
use harness::http::{Client, Request, Response};
use harness::node::NodeSetup;
use harness::{repository, wait};
use serde_json::{Value, json};

use crate::program;

const SECRET: &str = "a-secret-of-more-than-thirty-two-bytes";
const PASSWORD: &str = "correct horse";

const MAIN: &str = "conduit::program";

#[test]
#[ignore = "not a test: the program that the tests of this module start"]
fn program() {
    if program::is_this_process() {
        hs256::install();
        program::run("conduit", example::node);
    }
}

fn as_conduit(setup: NodeSetup) -> NodeSetup {
    program::node(setup, MAIN).set("APP__JWT_SECRET", SECRET)
}

/// A front end behind a round-robin balancer: each request, and each retry, goes to the next node.
#[derive(Clone)]
struct ApiClient {
    addresses: Vec<SocketAddr>,
    next: Cell<usize>,
    token: Option<String>,
}

impl ApiClient {
    fn new(addresses: &[SocketAddr]) -> Self {
        Self {
            addresses: addresses.to_vec(),
            next: Cell::new(0),
            token: None,
        }
    }

    fn with_token(&self, token: &str) -> Self {
        Self {
            token: Some(token.to_owned()),
            ..self.clone()
        }
    }

    fn register(&self, name: &str) -> Self {
        let reply = self.call("POST", "/users", &registration(name), 201);
        self.with_token(text(&reply["user"]["token"]))
    }

    /// Returns the slug.
    fn publish(&self, title: &str, tags: &[&str]) -> String {
        let reply = self.call("POST", "/articles", &article(title, tags), 201);
        text(&reply["article"]["slug"]).to_owned()
    }

    /// Retries under `key` until a node gives a final answer. A null `body` is omitted.
    fn send(&self, method: &str, path: &str, body: &Value, key: &str) -> Response {
        let mut request = Request::new(method, &format!("/api{path}")).key(key);
        if !body.is_null() {
            let typed = request.header("Content-Type", "application/json");
            request = typed.body(body.to_string());
        }
        if let Some(token) = &self.token {
            request = request.header("Authorization", &format!("Token {token}"));
        }
        let mut last = String::new();
        let answer = wait::poll(SOON, || {
            let turn = self.next.replace(self.next.get() + 1);
            let address = self.addresses[turn % self.addresses.len()];
            let result = Client::new(address).try_send(&request);
            if !request.is_retried_after(&result) {
                return result.ok();
            }
            last = result.map_or_else(|error| error.to_string(), |answer| answer.text());
            None
        });
        answer.unwrap_or_else(|| panic!("{method} {path} gets no final answer: {last}"))
    }

    #[track_caller]
    fn call(&self, method: &str, path: &str, body: &Value, status: u16) -> Value {
        let answer = self.send(method, path, body, &uuid::Uuid::new_v4().to_string());
        assert_eq!(answer.status, status, "{method} {path}: {}", answer.text());
        if answer.body.is_empty() {
            return Value::Null;
        }
        answer.json()
    }

    #[track_caller]
    fn get(&self, path: &str) -> Value {
        self.call("GET", path, &Value::Null, 200)
    }

    /// The titles on a page, and the total.
    #[track_caller]
    fn titles(&self, path: &str) -> (Vec<String>, u64) {
        let page = self.get(path);
        let articles = page["articles"].as_array().expect("a list");
        let titles = articles.iter().map(|it| text(&it["title"]).to_owned());
        let total = page["articlesCount"].as_u64().expect("a count");
        (titles.collect(), total)
    }
}

#[track_caller]
fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

fn registration(name: &str) -> Value {
    let email = format!("{name}@example.com");
    json!({"user": {"username": name, "email": email, "password": PASSWORD}})
}

fn article(title: &str, tags: &[&str]) -> Value {
    json!({"article": {"title": title, "description": "About", "body": "Text", "tagList": tags}})
}

#[test]
fn the_example_has_under_800_lines_of_code() {
    let directory = repository().join("examples/conduit/src");
    let mut lines = 0;
    for file in directory.read_dir().expect("the example is there") {
        let source = std::fs::read_to_string(file.expect("an entry").path()).expect("text");
        let code = source.lines().map(str::trim);
        lines += code
            .filter(|line| !line.is_empty() && !line.starts_with("//"))
            .count();
    }
    assert!((1..800).contains(&lines), "{lines}: see its README");
}

#[test]
fn a_short_secret_stops_the_start() {
    let directory = harness::temp_dir();
    let setup = as_conduit(NodeSetup::new(directory.path()));
    let mut node = setup.set("APP__JWT_SECRET", "guessable").spawn();
    let status = node.wait_end(SOON).expect("it ends");
    assert!(!status.success());
    let log = node.log();
    assert!(log.contains("app.jwt_secret must have"), "{log}");
    assert!(!log.contains("guessable"), "{log}");
}
