//! Standbys and their sources, through the HTTP API and the command line.

mod postmortem;
mod site;
pub mod traffic;

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use serde_json::{Value, json};

pub use self::postmortem::Postmortem;
pub use self::site::Site;
use crate::backup::{Ran, file_url};
use crate::cases::assert_problem;
use crate::cluster::{Cluster, SOON};
use crate::http::{Request, Response};
use crate::node::{Node, NodeSetup, was_killed};
use crate::{admission, wait};

/// One node or three that are not started yet, with a backup in `backup/` below this directory.
pub fn backed_up(directory: &Path, nodes: usize, shards: u64) -> Cluster {
    // The test runs a second cluster too.
    admission::reserve(2 * nodes);
    let store = directory.join("backup");
    fs::create_dir_all(&store).expect("a directory can be made");
    let mut cluster = match nodes {
        1 => Cluster {
            setups: vec![NodeSetup::new(directory)],
            nodes: vec![None],
        },
        3 => Cluster::new(directory),
        _ => panic!("expected 1 or 3 nodes, not {nodes}"),
    };
    cluster.set_up(|setup| {
        setup
            .set("CLUSTER__SHARDS", shards)
            .set("BACKUP__URL", file_url(&store))
            .set("BACKUP__INTERVAL_S", 1)
    });
    cluster
}

/// Makes a node a standby of the backup at this URL.
pub fn follow(setup: NodeSetup, url: &str) -> NodeSetup {
    setup
        .set("STANDBY__FROM", url)
        .set("STANDBY__POLL_INTERVAL_MS", 50)
}

pub fn seal_request(standby_timeline: u64) -> Request {
    let body = json!({"standby": standby_timeline});
    Request::post("/v1/cluster/seal", body.to_string())
}

pub fn unseal_request() -> Request {
    Request::new("POST", "/v1/cluster/unseal")
}

pub fn promote_request(seal: u64) -> Request {
    Request::post("/v1/standby/promote", json!({"seal": seal}).to_string())
}

/// Runs `phalanx standby promote --json --source` once.
pub fn promote(standby: SocketAddr, source: SocketAddr) -> Ran {
    let source = format!("http://{source}");
    let arguments = [
        "standby",
        "promote",
        "--json",
        "--source",
        &source,
        "--timeout",
        "60s",
    ];
    Ran::asking(standby, &arguments)
}

/// Whether `promote --json` was refused because the standby has a blocker, such as a view that is still building.
pub fn was_blocked(ran: &Ran) -> bool {
    ran.code == Some(1) && ran.out.contains("standby-not-ready")
}

/// Whether a standby's status says that it can take over.
pub fn is_ready(status: &Value) -> bool {
    status["state"] == "following" && status["blockers"] == json!([])
}

#[track_caller]
pub fn assert_refused(response: &Response, rejection: &str) {
    assert_problem(response, 409, "switch-refused");
    assert_eq!(
        response.json()["rejection"],
        rejection,
        "{}",
        response.text()
    );
}

/// Waits until `GET /v1/standby` satisfies `is_wanted`, and returns it.
#[track_caller]
pub fn status_when(cluster: &Cluster, is_wanted: impl Fn(&Value) -> bool) -> Value {
    let (mut http, mut last) = (cluster.anywhere(), Value::Null);
    let found = wait::poll(SOON, || {
        let response = http.try_send(&Request::get("/v1/standby")).ok()?;
        last = response.json();
        (response.status == 200 && is_wanted(&last)).then_some(())
    });
    assert!(found.is_some(), "the status stays {last}");
    last
}

/// Kills a node if it runs, and starts it with this value of `FAILPOINTS`, which later starts keep.
pub fn restart_with(cluster: &mut Cluster, node: u64, failpoints: &str) {
    let at = node as usize - 1;
    cluster.nodes[at] = None;
    cluster.setups[at] = cluster.setups[at]
        .clone()
        .variable("FAILPOINTS", failpoints);
    cluster.start(node);
}

/// A node that has died at a crash point.
///
/// # Panics
/// If it has ended in any other way.
pub fn crashed_node(cluster: &mut Cluster) -> Option<u64> {
    for (id, node) in (1_u64..).zip(&mut cluster.nodes) {
        if let Some(status) = node.as_mut().and_then(Node::status) {
            assert!(
                was_killed(status),
                "node {id} has ended by itself: {status}"
            );
            return Some(id);
        }
    }
    None
}
