//! What the tests of subscriptions share: settings, requests and checks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use harness::http::{Client, Request, Response};
use harness::node::{Node, NodeSetup};
use harness::{client, repository, temp_dir, tools, wait};
use serde_json::{Value, json};
use tempfile::TempDir;

pub(super) const SOON: Duration = Duration::from_secs(90);
pub(super) const SECRETS: [&str; 2] = [
    "whsec_dGhlIG5ldyBzZWNyZXQgb2YgdGhlc2UgdGVzdHM=",
    "whsec_YW4gb2xkIHNlY3JldCBvZiB0aGVzZSB0ZXN0cw==",
];

/// Settings for a webhook sink. The second secret file has a BOM and CRLF.
pub(super) fn webhook(directory: &Path, name: &str, address: SocketAddr) -> String {
    let (new, old) = (directory.join("new.key"), directory.join("old.key"));
    fs::write(&new, SECRETS[0]).unwrap();
    fs::write(&old, format!("\u{feff}{}\r\n", SECRETS[1])).unwrap();
    format!(
        "[sinks.{name}]\nkind = \"webhook\"\nurl = \"http://{address}/hook\"\n\
         secret_files = [{new:?}, {old:?}]\n"
    )
}

/// A node and a client, with helpers for the subscription `s`.
pub(super) struct Publisher {
    pub(super) node: Node,
    pub(super) setup: NodeSetup,
    pub(super) http: Client,
    pub(super) directory: TempDir,
}

impl Publisher {
    /// Starts a node. `sinks` gets its directory, and returns the sink settings.
    pub(super) fn start(sinks: impl FnOnce(&Path) -> String) -> Self {
        Self::with(|setup, directory| setup.with_config(&sinks(directory)))
    }

    /// Starts a node configured by `change`, which also gets its directory.
    pub(super) fn with(change: impl FnOnce(NodeSetup, &Path) -> NodeSetup) -> Self {
        let directory = temp_dir();
        let setup = change(NodeSetup::new(directory.path()), directory.path());
        let node = setup.start();
        Self {
            http: node.client(),
            node,
            setup,
            directory,
        }
    }

    /// A node whose subscription `s` delivers payments to this address.
    pub(super) fn subscribed(address: SocketAddr) -> Self {
        let mut site = Self::start(|directory| webhook(directory, "hook", address));
        subscribe(&mut site.http, "s", Some("hook"));
        site
    }

    pub(super) fn crash(&mut self) {
        self.node.kill();
        self.start_again();
    }

    pub(super) fn start_again(&mut self) {
        self.node = self.setup.start();
        self.http = self.node.client();
    }

    /// Opens an account if need be, and pays each amount in.
    pub(super) fn deposit(&mut self, account: &str, amounts: impl IntoIterator<Item = i64>) {
        client::expect_success(&mut self.http, &client::open(account));
        for amount in amounts {
            client::expect_success(&mut self.http, &client::deposit(account, amount));
        }
    }

    /// Posts to a path below `/v1/subscriptions/s/`.
    pub(super) fn post(&mut self, action: &str, body: Value) -> Response {
        let target = format!("/v1/subscriptions/s/{action}");
        self.http.send(&Request::post(&target, body.to_string()))
    }

    pub(super) fn act(&mut self, action: &str, body: Value) -> Value {
        let response = self.post(action, body);
        assert_eq!(response.status, 200, "{action}: {}", response.text());
        response.json()
    }

    pub(super) fn wait_status(&mut self, holds: impl Fn(&Value) -> bool) -> Value {
        wait_status(&mut self.http, "s", holds)
    }

    pub(super) fn letters(&mut self) -> Vec<Value> {
        let request = Request::get("/v1/subscriptions/s/dead-letters");
        let letters = self.http.send(&request).json();
        letters["dead_letters"].as_array().unwrap().clone()
    }

    pub(super) fn resolve(&mut self, letter: &Value, action: &str) {
        let id = letter["id"].as_str().unwrap();
        self.act(&format!("dead-letters/{id}/{action}"), json!({}));
    }
}

pub(super) fn put(name: &str, body: &Value) -> Request {
    Request::new("PUT", &format!("/v1/subscriptions/{name}"))
        .header("Content-Type", "application/json")
        .body(body.to_string())
}

pub(super) fn subscribe(http: &mut Client, name: &str, sink: Option<&str>) {
    let request = put(name, &json!({"publication": "payments", "sink": sink}));
    let response = http.send(&request);
    assert!(matches!(response.status, 200 | 201), "{}", response.text());
}

pub(super) fn wait_status(http: &mut Client, name: &str, holds: impl Fn(&Value) -> bool) -> Value {
    let request = Request::get(&format!("/v1/subscriptions/{name}"));
    let mut status = Value::Null;
    let reached = wait::poll(SOON, || {
        status = http.send(&request).json();
        (status["unavailable_shards"] == json!([]) && holds(&status)).then_some(())
    });
    assert!(reached.is_some(), "the status stays {status}");
    status
}

/// Waits until `last_error` has these words, and returns it.
pub(super) fn wait_error(http: &mut Client, name: &str, words: &str) -> String {
    let error = |status: &Value| status["last_error"].as_str().unwrap_or("").to_owned();
    error(&wait_status(http, name, |it| error(it).contains(words)))
}

/// A directory in which the Node programs of `tests/clients` run; `None` skips the test.
pub(super) fn node_programs(test: &str) -> Option<TempDir> {
    let (modules, directory) = (tools::node_modules(test)?, temp_dir());
    tools::copy_programs(directory.path());
    std::os::unix::fs::symlink(modules, directory.path().join("node_modules")).unwrap();
    Some(directory)
}

pub(super) fn is_caught_up(status: &Value) -> bool {
    status["lag"]["events"] == 0
}

/// The amounts of each account in the order of their first arrival. Duplicates must be identical.
pub(super) fn amounts(events: &[Value]) -> BTreeMap<String, Vec<i64>> {
    let mut seen = BTreeMap::new();
    let mut amounts: BTreeMap<String, Vec<i64>> = BTreeMap::new();
    for event in events {
        match seen.insert(event["id"].as_str().unwrap(), event) {
            Some(earlier) => assert_eq!(earlier, event),
            None => {
                let account = amounts.entry(event["subject"].as_str().unwrap().to_owned());
                let amount = event["data"]["amount_cents"].as_i64().unwrap();
                account.or_default().push(amount);
            }
        }
    }
    amounts
}

/// Asserts that the events are the deposits of these accounts, in order and with their balances.
pub(super) fn assert_complete(http: &mut Client, accounts: &[String], events: &[Value]) {
    let arrived = amounts(events);
    let known: BTreeSet<&String> = accounts.iter().collect();
    assert!(arrived.keys().all(|account| known.contains(account)));
    for account in accounts {
        let history = client::history(http, account).unwrap();
        let stored: Vec<i64> = history.iter().skip(1).map(|entry| entry.amount).collect();
        assert_eq!(arrived.get(account).cloned().unwrap_or_default(), stored);
        let balances = client::balances(&history);
        for event in events.iter().filter(|event| event["subject"] == **account) {
            let sequence: usize = event["sequence"].as_str().unwrap().parse().unwrap();
            assert_eq!(event["data"]["balance_cents"], balances[sequence]);
            // The first event opens the account, and is not published.
            let previous = if sequence == 2 { 0 } else { sequence - 1 };
            assert_eq!(event["previoussequence"], format!("{previous:020}"));
        }
    }
}

/// Lets the CloudEvents SDK read the messages, and `standardwebhooks` check them with each secret.
pub(super) fn assert_libraries_read(test: &str, messages: &[Value], secrets: &[&str]) {
    let Some(bin) = tools::python(test) else {
        return;
    };
    let directory = temp_dir();
    let file = directory.path().join("messages.json");
    fs::write(&file, json!(messages).to_string()).unwrap();
    let program = repository().join("tests/clients/read_messages.py");
    let mut python = Command::new(bin.join("python"));
    tools::run(python.arg(program).arg(file).args(secrets));
}

/// A node with the pull subscription `s`.
pub(super) fn pulled() -> Publisher {
    let mut site = Publisher::start(|_| String::new());
    subscribe(&mut site.http, "s", None);
    site
}

pub(super) fn amount(event: &Value) -> i64 {
    event["data"]["amount_cents"].as_i64().unwrap()
}

pub(super) fn sorted_amounts(events: &[Value]) -> Vec<i64> {
    let mut amounts: Vec<i64> = events.iter().map(amount).collect();
    amounts.sort_unstable();
    amounts
}
