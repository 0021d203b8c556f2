//! The shard count, the samples and the need for a policy are facts of a cluster. Its directories remember them, and
//! joining nodes, standbys and restores inherit them.

use std::fs;
use std::path::{Path, PathBuf};

use harness::authority::{Authority, CertificateSpec};
use harness::backup::{self, Ran, balance};
use harness::cases::assert_problem;
use harness::cluster::{Cluster, SOON, tls};
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::standby::Site;
use harness::{build, client, temp_dir, wait};

/// A module that takes the name of a sample.
const ORDERS: &str = r#"export default { api: 3, aggregates: { order: {
  initial: { count: 0 },
  commands: { Add: { decide: () => [{ type: "Added" }] } },
  events: { Added: { evolve: ({ count }) => ({ count: count + 1 }) } },
} } };"#;

pub(crate) fn deploy_orders(http: &mut Client) {
    let deploy =
        Request::new("PUT", "/v1/modules/orders").header("Content-Type", "text/javascript");
    client::expect_success(http, &deploy.body(ORDERS));
    add_order(http, "first");
}

fn add_order(http: &mut Client, key: &str) {
    client::expect_success(http, &Request::command("order", "o", "Add", "{}").key(key));
}

/// A node's shard count, and whether it has the samples.
pub(crate) fn facts(http: &mut Client) -> (u64, bool) {
    let shards = client::get(http, "/v1/cluster")["shards"].as_u64();
    let types = client::get(http, "/v1/types").to_string();
    (shards.expect("a number"), types.contains("OpenAccount"))
}

#[test]
fn a_new_node_has_one_shard_and_leaves_the_names_of_the_samples_free() {
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path()).inheriting();
    let mut node = setup.start();
    deploy_orders(&mut node.client());
    assert_eq!(facts(&mut node.client()), (1, false));
    node.stop();
    add_order(&mut setup.start().client(), "second");
}

#[test]
fn a_directory_remembers_what_its_settings_once_said() {
    let directory = temp_dir();
    let setup = NodeSetup::new(directory.path()).inheriting();
    let named = setup.clone().set("CLUSTER__SHARDS", 3);
    named.set("MODULES__SAMPLES", true).start().stop();
    let mut node = setup.start();
    assert_eq!(facts(&mut node.client()), (3, true));

    let check = |setup: &NodeSetup| Ran::of(setup.subcommand(&["check-config", "--quiet"]));
    check(&setup).ok();
    check(&setup.clone().set("CLUSTER__SHARDS", 2)).fails(2, "cluster.shards = 3");

    node.stop();
    setup.clone().set("MODULES__SAMPLES", false).start().stop();
    assert_eq!(facts(&mut setup.start().client()), (3, false));
}

#[test]
fn a_joining_node_waits_for_a_member_and_takes_its_facts() {
    let (directory, ca) = (temp_dir(), Authority::new("ca"));
    let mut cluster = tls::members(directory.path(), &ca);
    cluster.start_all();
    cluster.store_at(1, &client::open("a"));
    cluster.stop(1);
    let files = ca.issue(&directory.path().join("tls-4"), &CertificateSpec::node(4));
    let id = cluster.start_newcomer(directory.path(), |it| it.inheriting().using(&files));
    cluster.wait_log(id, "waiting for a member");
    cluster.stop(id);
    cluster.start(id);
    cluster.start(1);
    cluster.wait_ready(1);
    cluster.admit(id);
    assert_eq!(facts(&mut cluster.client(id)), (4, true));
    cluster.store_at(id, &client::deposit("a", 1));
}

#[test]
fn a_standby_and_a_restore_take_the_facts_of_their_source() {
    for has_samples in [true, false] {
        let source = Site::new(1, 2).with(|it| it.set("MODULES__SAMPLES", has_samples));
        let source = source.serving();
        backup::point(&mut source.http(), "begun");
        let standby = Site::new(1, 1).with(NodeSetup::inheriting);
        let standby = standby.standby_of(&source).following();
        assert_eq!(facts(&mut standby.http()), (2, has_samples));

        let directory = temp_dir();
        let restored = NodeSetup::new(directory.path()).inheriting();
        backup::restore(&restored, &source.store_url(), &[]).ok();
        assert_eq!(facts(&mut restored.start().client()), (2, has_samples));
    }
}

/// A policy file, and the token of an administrator.
pub(crate) struct Policy {
    file: PathBuf,
    token: String,
}

impl Policy {
    pub(crate) fn new(directory: &Path) -> Self {
        let file = directory.join("policy.toml");
        fs::write(&file, "[roles.admin]\nallow = [\"*\"]\n").expect("a file can be written");
        let mut new = std::process::Command::new(build::binary());
        new.args([
            "token", "new", "--name", "ada", "--role", "admin", "--policy",
        ]);
        new.arg(&file);
        let token = Ran::of(new).ok().trim().to_owned();
        Self { file, token }
    }

    pub(crate) fn apply(&self, setup: NodeSetup) -> NodeSetup {
        setup.set("AUTH__POLICY_FILE", self.file.display())
    }

    pub(crate) fn sign(&self, request: Request) -> Request {
        request.bearer(&self.token)
    }
}

/// Waits until a node says that it lacks a policy, and checks that it serves nothing. Until then it must show no
/// account either.
pub(crate) fn assert_closes(http: &mut Client) {
    wait::until("a node lacks a policy", SOON, || {
        let history = http.try_send(&Request::get("/v1/aggregates/account/a/events"));
        let history = history.ok()?;
        assert_ne!(history.status, 200, "{}", history.text());
        history.text().contains("auth.open").then_some(())
    });
    let targets = ["/v1/views/accounts", "/v1/events/search", "/v1/effects"];
    let writes = [client::deposit("a", 1), Request::post("/v1/nodes", "{}")];
    for request in targets.map(Request::get).iter().chain(&writes) {
        assert_problem(&http.send_once(request), 503, "not-ready");
    }
    let ready = http.send_once(&Request::get("/readyz?verbose"));
    assert!(ready.status == 503 && ready.text().contains("auth.policy_file"));
    assert_eq!(http.send_once(&Request::get("/livez")).status, 200);
}

#[test]
fn a_directory_that_has_served_under_a_policy_serves_without_one_only_if_that_is_meant() {
    let directory = temp_dir();
    let (setup, policy) = (
        NodeSetup::new(directory.path()),
        Policy::new(directory.path()),
    );
    let mut node = policy.apply(setup.clone()).start();
    client::expect_success(&mut node.client(), &policy.sign(client::open("a")));
    let checked = Ran::of(setup.subcommand(&["check-config", "--quiet"]));
    node.stop();

    let mut node = setup.spawn();
    assert_closes(&mut node.client());
    checked.fails(2, "auth.open = true");
    node.stop();
    let node = setup.set("AUTH__OPEN", true).start();
    assert_eq!(balance(&mut node.client(), "a"), 0);
}

#[test]
fn auth_is_turned_on_node_by_node_and_then_binds_a_joining_node() {
    let directory = temp_dir();
    let (mut cluster, policy) = (
        Cluster::started(directory.path()),
        Policy::new(directory.path()),
    );
    cluster.store_at(1, &client::open("a"));
    // Node 3 also restarts without a policy meanwhile, while node 2 is still in its first process.
    cluster.restart_with(1, |it| policy.apply(it));
    cluster.wait_ready(1);
    cluster.restart_with(3, |it| it);
    for next in [2, 3] {
        for node in 1..=3 {
            cluster.wait_ready(node);
            cluster.store_at(node, &policy.sign(client::deposit("a", 1)));
        }
        cluster.restart_with(next, |it| policy.apply(it));
    }
    (1..=3).for_each(|node| cluster.wait_ready(node));

    let id = cluster.start_newcomer(directory.path(), |it| it);
    let address = cluster.setups[3].cluster_address.to_string();
    let join = serde_json::json!({"id": id, "address": address});
    let join = policy.sign(Request::post("/v1/nodes", join.to_string()));
    wait::until("a node has joined", SOON, || {
        (cluster.send(1, &join).status == 200).then_some(())
    });
    assert_closes(&mut cluster.client(id));
    cluster.restart_with(id, |it| it);
    assert_closes(&mut cluster.client(id));
    cluster.restart_with(id, |it| policy.apply(it));
    cluster.wait_ready(id);
}

#[test]
fn an_initial_member_that_lacks_the_policy_of_the_others_serves_nothing() {
    let directory = temp_dir();
    let (mut cluster, policy) = (
        Cluster::new(directory.path()),
        Policy::new(directory.path()),
    );
    for setup in &mut cluster.setups[..2] {
        *setup = policy.apply(setup.clone());
    }
    (1..=3).for_each(|node| cluster.start(node));
    cluster.wait_ready(1);
    cluster.store_at(1, &policy.sign(client::open("a")));
    assert_closes(&mut cluster.client(3));
}

#[test]
fn a_standby_and_a_restore_need_a_policy_once_their_source_has_one() {
    let mut source = Site::source(1);
    let (early, policy) = (source.standby(1), Policy::new(source.directory()));
    source.cluster.restart_with(1, |it| policy.apply(it));
    source.cluster.wait_ready(1);
    assert_closes(&mut early.http());

    source.ok(&policy.sign(client::open("a")));
    source.ok(&policy.sign(Request::post("/v1/backup/points", r#"{"name": "p"}"#)));
    let late = Site::new(1, 1).with(|it| it.set("STANDBY__NAME", "late"));
    let mut late = late.standby_of(&source);
    late.restart();
    assert_closes(&mut late.http());

    let directory = temp_dir();
    let restored = NodeSetup::new(directory.path()).inheriting();
    backup::restore(&restored, &source.store_url(), &["--point", "p"]).ok();
    let node = restored.spawn();
    assert_closes(&mut node.client());
}
