//! Tokens, roles, limits, the audit trail and HTTPS.

mod audit;
mod cli;
mod cluster;
mod erasure;
mod fairness;
mod filtered;
mod grants;
mod hidden_rows;
mod holders;
mod https;
mod indirect;
mod jwt;
mod live;
mod oracle;
mod parked;
pub(crate) mod providers;
mod raw_events;
mod reads;
mod reports;
mod roles;
mod searches;
mod standby;
mod sweep;
mod tenants;
mod tickets;
mod tokens;
mod two_teams;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use harness::http::{Request, Response};
use harness::node::{Node, NodeSetup};
use harness::{client, temp_dir};

const SOON: Duration = Duration::from_secs(60);

const ROLES: &str = r#"
schedule = true
[roles.admin]
allow = ["*"]
[roles.nothing]
allow = []
[roles.operator]
allow = ["operate"]
[roles.teller]
allow = ["command:account/*/Deposit", "read:account/*", "view:accounts"]
[roles.customer]
allow = ["command:account/{subject}/*", "read:account/{subject}", "view:accounts?id={subject}"]
[roles.owner]
allow = ["view:accounts?owner={subject}"]
[roles.auditor]
allow = ["history:account/*", "events:account", "metrics"]
[roles.consumer]
allow = ["subscription:billing"]
[roles.slow]
allow = ["command:account/*/Deposit"]
rate_limit_per_second = 1
"#;

/// Principals and their roles.
const CALLERS: [(&str, &str); 13] = [
    ("root", "admin"),
    ("nobody", "nothing"),
    ("ops", "operator"),
    ("till-1", "teller"),
    ("till-2", "teller"),
    ("ada", "customer"),
    ("*", "customer"),
    ("a&b=c d+", "owner"),
    ("grace", "owner"),
    ("audit", "auditor"),
    ("billing", "consumer"),
    ("slow-1", "slow"),
    ("slow-2", "slow"),
];

fn sha256(text: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    digest.as_ref().iter().map(|b| format!("{b:02x}")).collect()
}

fn token(principal: &str) -> String {
    format!("secret-{}", sha256(principal))
}

/// The policy's `[[tokens]]` entry for a principal's [`token`].
fn block(principal: &str, role: &str) -> String {
    let hash = sha256(&token(principal));
    format!("[[tokens]]\nname = \"{principal}\"\nsha256 = \"{hash}\"\nroles = [\"{role}\"]\n")
}

fn policy() -> String {
    let blocks = CALLERS.map(|(principal, role)| block(principal, role));
    format!("{ROLES}{}", blocks.concat())
}

fn write_policy(directory: &Path) -> PathBuf {
    let file = directory.join("policy.toml");
    fs::write(&file, policy()).unwrap();
    file
}

fn by(principal: &str, request: Request) -> Request {
    request.bearer(&token(principal))
}

fn open_account(id: &str, owner: &str) -> Request {
    by("root", client::open_for(id, owner))
}

/// A node with an access policy, by default [`policy`].
struct Secured {
    node: Node,
    setup: NodeSetup,
    policy: PathBuf,
    _directory: tempfile::TempDir,
}

impl Secured {
    fn new() -> Self {
        Self::with(|setup| setup)
    }

    fn with(change: impl FnOnce(NodeSetup) -> NodeSetup) -> Self {
        Self::with_policy(&policy(), change)
    }

    fn with_policy(text: &str, change: impl FnOnce(NodeSetup) -> NodeSetup) -> Self {
        let directory = temp_dir();
        let policy = directory.path().join("policy.toml");
        fs::write(&policy, text).unwrap();
        let setup = NodeSetup::new(directory.path()).set("AUTH__POLICY_FILE", policy.display());
        let setup = change(setup);
        Self {
            node: setup.start(),
            setup,
            policy,
            _directory: directory,
        }
    }

    fn send(&self, principal: &str, request: Request) -> Response {
        self.node.send(&by(principal, request))
    }

    fn send_once(&self, principal: &str, request: Request) -> Response {
        self.node.send_once(&by(principal, request))
    }

    fn get(&self, principal: &str, target: &str) -> Response {
        self.send(principal, Request::get(target))
    }

    fn get_once(&self, principal: &str, target: &str) -> Response {
        self.send_once(principal, Request::get(target))
    }

    /// Opens an account and waits until the view shows it.
    fn open(&self, id: &str, owner: &str) {
        let position = client::store(&mut self.node.client(), &open_account(id, owner));
        let row = format!("/v1/views/accounts/{id}?after={position}&wait=5s");
        client::expect_success(&mut self.node.client(), &by("root", Request::get(&row)));
    }

    fn metrics(&self) -> String {
        self.get("root", "/metrics").text()
    }
}

/// The ids of a page of accounts.
fn ids(page: &Response) -> Vec<String> {
    assert_eq!(page.status, 200, "{}", page.text());
    let rows = page.json()["rows"].as_array().unwrap().clone();
    let id = |row: &serde_json::Value| row["id"].as_str().unwrap().to_owned();
    rows.iter().map(id).collect()
}

#[test]
fn a_node_with_an_empty_policy_variable_does_not_start() {
    let directory = temp_dir();
    let policy = write_policy(directory.path());
    let mut node = NodeSetup::new(directory.path())
        .with_config(&format!("[auth]\npolicy_file = {policy:?}\n"))
        .set("AUTH__POLICY_FILE", "")
        .spawn();
    let status = node.wait_end(SOON).expect("the node ends");
    assert_eq!(status.code(), Some(2));
    let cause = "PHALANX__AUTH__POLICY_FILE: `auth.policy_file` is empty";
    assert!(node.log().contains(cause), "{}", node.log());
}
