//! Looks for hidden data in the answers of every OpenAPI operation, for each kind of role.
//!
//! The application under test has two types with the same code. A `vault` hides its secret with `present`, and belongs to
//! the tenant `acme`. A `purse` has no `present`, and belongs to `globex`. An aggregate's id names the function that fails
//! for it, and the failure quotes its secret in upper case. So a text in lower case is raw data, and one in upper case is
//! the text of a failure.

mod walk;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::SocketAddr;

use serde_json::{Value, json};

use self::walk::Walk;
use crate::http::{Client, Request, Response};

/// The secret of every vault.
pub const HIDDEN: &str = "zircon7";
/// The secret of every purse.
pub const FOREIGN: &str = "walnut9";
pub const HIDDEN_IN_FAILURE: &str = "ZIRCON7";
pub const FOREIGN_IN_FAILURE: &str = "WALNUT9";
pub const MARKERS: [&str; 4] = [HIDDEN, FOREIGN, HIDDEN_IN_FAILURE, FOREIGN_IN_FAILURE];

const MANUAL: &str = include_str!("../../../docs/reference/permissions.md");

/// Everything that neither reads raw data nor deploys.
const SERVICE: &str = "'command:*/*/*', 'read:*/*', 'view:*', 'transaction:*', 'erase:*/*', 'subscription:*', 'inbox:*', \
                       'route:*', 'metrics'";

/// Sends only the operations that need both of its permissions.
const SEARCHER: &str = "searcher";

/// The roles and their permissions. The operator comes last, because its requests remove what has failed.
const ROLES: [(&str, &[&str]); 7] = [
    (
        "tenant",
        &[
            "'command:*/acme:*/*', 'read:*/acme:*', 'history:payer/acme:*', 'erase:*/acme:*', 'transaction:*', 'inbox:*'",
            "'view:vault_rows?id=acme:*', 'view:purse_rows?id=acme:*'",
            "'view:vault_demand?id=acme:*', 'view:purse_demand?id=acme:*'",
        ],
    ),
    ("service", &[SERVICE]),
    ("feed", &["'events:*'"]),
    ("auditor", &["'history:*/*'"]),
    ("deployer", &["'deploy:*'"]),
    (SEARCHER, &["'events:*', 'operate'"]),
    ("operator", &[SERVICE, "'operate'"]),
];

/// A policy with a token for each role, and for `root`.
pub fn policy() -> String {
    let mut policy = "schedule = true\n".to_owned();
    for (role, allow) in ROLES.into_iter().chain([("root", &["'*'"][..])]) {
        let digest = ring::digest::digest(&ring::digest::SHA256, token(role).as_bytes());
        let hash = digest.as_ref().iter().map(|byte| format!("{byte:02x}"));
        let (allow, hash) = (allow.join(", "), hash.collect::<String>());
        let entry = format!("[[tokens]]\nname = '{role}'\nsha256 = '{hash}'\nroles = ['{role}']");
        writeln!(policy, "[roles.{role}]\nallow = [{allow}]\n{entry}").unwrap();
    }
    policy
}

fn token(role: &str) -> String {
    format!("the-token-of-the-{role}-0123456789abcdef")
}

pub fn by(role: &str, request: Request) -> Request {
    request.bearer(&token(role))
}

/// Sends a request as `root`.
#[track_caller]
pub fn succeed(address: SocketAddr, request: Request) -> Response {
    let answer = Client::new(address).send(&by("root", request));
    assert!(answer.status < 300, "{}", answer.text());
    answer
}

/// Creates a vault and a purse for each function that is to fail. Returns the values with which requests reach them.
pub fn plant(address: SocketAddr, functions: &[&str]) -> Vec<Value> {
    let mut scenes = Vec::new();
    for fails in functions {
        for (kind, tenant, secret) in [("vault", "acme", HIDDEN), ("purse", "globex", FOREIGN)] {
            let id = format!("{tenant}:{fails}");
            let body = json!({"secret": secret, "fails": fails}).to_string();
            succeed(address, Request::command(kind, &id, "Fill", body).key("f"));
            scenes.push(scene(kind, &id));
        }
    }
    scenes
}

/// The values with which requests reach one aggregate.
pub fn scene(kind: &str, id: &str) -> Value {
    let item = json!({"aggregate_type": kind, "aggregate_id": id, "command": "Touch", "body": {}});
    let target = json!({"kind": kind, "id": id});
    let row = |view: &str| format!("/v1/views/{kind}_{view}/{id}");
    json!({
        "type": kind, "aggregate_type": kind, "kind": kind, "id": id, "key": id, "aggregate_id": id,
        "command": "Touch", "sendCommand body": {}, "commands": [item],
        "transaction": "Inspect", "runTransaction body": target, "sendToInbox body": target, "inboxes.letters body": target,
        "view": format!("{kind}_demand"), "listRows view": format!("{kind}_rows"),
        "followRows view": format!("{kind}_rows"), "projection": format!("{kind}_rows"),
        "queries": {"stored": row("rows"), "folded": row("demand")},
        "insert": [{"after_sequence": 1, "type": "Touched", "data": {}}],
        "event": "Touched", "after": "0:0", "followEvents after": "start", "wait": "50ms",
    })
}

/// The routes in the row of the manual's table that begins with this permission.
fn documented_routes(permission: &str) -> Vec<String> {
    let (_, table) = MANUAL.split_once("## Raw data").expect("the table");
    let start = format!("| `{permission}");
    let row = table.lines().find(|it| it.starts_with(&start)).unwrap();
    let route = |quoted: &str| match quoted.chars().next()? {
        '/' if quoted.starts_with("/v1/") => Some(quoted.to_owned()),
        '/' => Some(format!("/v1/aggregates/{{type}}/{{id}}{quoted}")),
        '?' => Some("/v1/aggregates/{type}/{id}".to_owned()),
        _ => None,
    };
    row.split('`')
        .skip(1)
        .step_by(2)
        .filter_map(route)
        .collect()
}

/// Whether a template of the OpenAPI document is one of the manual's routes. A parameter of theirs matches any segment,
/// and a final `/...` any rest.
fn is_documented(permission: &str, template: &str) -> bool {
    documented_routes(permission).iter().any(|route| {
        let start = route.trim_end_matches("/...");
        let mut ours = template.split('/');
        let is_same = |theirs: &str| {
            ours.next()
                .is_some_and(|it| it == theirs || theirs.starts_with('{'))
        };
        start.split('/').all(is_same) && (start != route || ours.next().is_none())
    })
}

fn is_allowed(role: &str, marker: &str, template: &str) -> bool {
    match (role, marker) {
        ("service" | "operator", FOREIGN) | ("operator" | SEARCHER, FOREIGN_IN_FAILURE) => true,
        ("operator", HIDDEN) => is_documented("operate", template),
        ("operator", HIDDEN_IN_FAILURE) => {
            is_documented("operate", template) && template.contains("/dead-letters")
        }
        ("feed" | SEARCHER, FOREIGN) => is_documented("events:", template),
        ("auditor", HIDDEN | FOREIGN) => is_documented("history:", template),
        ("deployer", _) => is_documented("deploy:", template),
        _ => false,
    }
}

/// One sweep of a running node.
pub struct Sweep {
    pub address: SocketAddr,
    /// Each gives values for parameters and fields; see [`crate::probes::Operation::with_values`].
    pub scenes: Vec<Value>,
    /// Requests to the application's own routes.
    pub own_routes: Vec<Request>,
    /// What must be found besides the controls of every sweep: a role, a marker and an operation's id.
    pub controls: Vec<(&'static str, &'static str, &'static str)>,
}

impl Sweep {
    /// Returns the ids of the operations that answered nobody with more than 400, 403 or 404, each with its last answer.
    ///
    /// # Panics
    /// When a role sees a marker that it must not see, or misses one of the controls.
    pub fn run(mut self) -> BTreeMap<String, String> {
        let document = succeed(self.address, Request::get("/openapi.json")).json();
        self.controls.extend([
            ("auditor", HIDDEN, "readHistory"),
            ("feed", FOREIGN, "followEvents"),
            ("service", FOREIGN, "watchState"),
            ("operator", FOREIGN_IN_FAILURE, "sendCommand"),
        ]);
        let (mut report, mut refused, mut reached) =
            (String::new(), BTreeMap::new(), BTreeSet::new());
        for (role, _) in ROLES {
            let controls = self.controls.iter().filter(|it| it.0 == role);
            let controls: Vec<_> = controls.map(|it| (it.1, it.2)).collect();
            let walk = Walk::run(&self, &document, role, &controls);
            for ((marker, id), (template, example)) in &walk.shown {
                if !is_allowed(role, marker, template) {
                    writeln!(report, "{role} sees {marker} in {id}: {example}").unwrap();
                }
            }
            for (marker, id) in controls.into_iter().filter(|it| !walk.has_shown(*it)) {
                writeln!(report, "control: {role} does not see {marker} in {id}").unwrap();
            }
            refused.extend(walk.refused);
            reached.extend(walk.reached);
        }
        assert!(report.is_empty(), "{report}");
        refused.retain(|id, _| !reached.contains(id));
        refused
    }
}
