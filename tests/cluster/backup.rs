//! The drill: three nodes under transfers and kills lose all their disks, and are restored.

mod history;
mod service;
mod transfers;

use std::fs;
use std::path::Path;

use harness::backup::azurite::{Azurite, CONTAINER, WRONG_KEY};
use harness::backup::{
    Ran, balance, ended, file_url, point, restore, resume_effects, state, status_when,
};
use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::s3::{BUCKET, S3};
use harness::{client, load, ports, skipped, temp_dir, wait};
use jiff::Timestamp;
use serde_json::json;

use self::transfers::{ACCOUNTS, FUNDS, Transfers, account};

/// A restore target. It must include the first `acknowledged` transfers, and none from `started`
/// on.
struct Moment {
    target: [String; 2],
    acknowledged: usize,
    started: usize,
}

#[test]
fn a_cluster_is_restored_from_a_directory_and_grows_again() {
    let directory = temp_dir();
    let url = file_url(&directory.path().join("store"));
    let mut cluster = drill(directory.path(), &url, |setup| setup);

    // The other two come back under their old ids, with empty disks.
    for node in 2..=3 {
        let setup = &mut cluster.setups[node - 1];
        *setup = setup.clone().set("CLUSTER__BOOTSTRAP", false);
        cluster.start(node as u64);
        cluster.admit(node as u64);
    }
    wait::until("every shard has three voters", SOON, || {
        let shards = cluster.send(1, &Request::get("/v1/shards")).json();
        let is_whole =
            |shard: &serde_json::Value| shard["voters"].as_array().map(Vec::len) == Some(3);
        let moves = cluster.send(1, &Request::get("/v1/cluster")).json()["pending_moves"].take();
        (moves == 0 && shards["shards"].as_array()?.iter().all(is_whole)).then_some(())
    });
    let timeline = |node| {
        cluster
            .send(node, &Request::get("/livez"))
            .header("Phalanx-Timeline")
            .map(str::to_owned)
    };
    assert!(timeline(1).is_some() && timeline(1) == timeline(2) && timeline(1) == timeline(3));
    cluster.kill(1);
    let mut http = cluster.anywhere();
    client::store(&mut http, &client::deposit(&account(0), 1).key("grown"));
    point(&mut http, "grown");
    assert_eq!(total(&mut http), ACCOUNTS * FUNDS + 1);
    verify_own_timeline(&cluster.setups[1], &mut http);
}

#[test]
fn a_cluster_is_restored_from_s3() {
    let server = match S3::start(Path::new(env!("CARGO_TARGET_TMPDIR"))) {
        Ok(server) => server,
        Err(why) => return skipped("the drill on S3", &why.to_string()),
    };
    drill_and_rotate_keys(
        &format!("s3://{BUCKET}/drill"),
        |setup| server.reached_by(setup),
        |are_valid| server.set_keys_valid(are_valid),
        "wrong-secret",
    );
}

#[test]
fn azurite_restores_a_cluster() {
    let Some(server) = Azurite::start("the drill on Azure") else {
        return;
    };
    drill_and_rotate_keys(
        &format!("{CONTAINER}/drill"),
        |setup| server.reached_by(setup),
        |are_valid| server.set_keys_valid(are_valid),
        WRONG_KEY,
    );
}

fn drill_and_rotate_keys(
    url: &str,
    reach: impl Fn(NodeSetup) -> NodeSetup,
    set_keys_valid: impl Fn(bool),
    wrong_key: &str,
) {
    let directory = temp_dir();
    let cluster = drill(directory.path(), url, reach);

    let mut http = Client::new(cluster.address(1));
    set_keys_valid(false);
    let status = status_when(&mut http, |status| status["state"] == "failing");
    assert!(!status.to_string().contains(wrong_key), "{status}");
    set_keys_valid(true);
    point(&mut http, "rotated");
    verify_own_timeline(&cluster.setups[0], &mut http);
}

/// The timeline that was killed may end with effects whose causes were not copied yet.
fn verify_own_timeline(setup: &NodeSetup, http: &mut Client) {
    let timeline = status_when(http, |status| status["timeline"].is_u64())["timeline"].to_string();
    Ran::of(setup.subcommand(&["backup", "verify", "--timeline", &timeline])).ok();
    let all = Ran::of(setup.subcommand(&["backup", "verify"]));
    assert!(matches!(all.code, Some(0 | 3)), "{all:?}");
}

/// Returns the cluster with node 1 running alone, restored to the backup point `drill`.
fn drill(directory: &Path, url: &str, reach: impl Fn(NodeSetup) -> NodeSetup) -> Cluster {
    let mut cluster = Cluster::started_with(directory, |setup| {
        reach(load::patient(setup.production_timers()))
            .set("BACKUP__URL", url)
            .set("BACKUP__INTERVAL_S", 1)
    });
    let mut http = cluster.anywhere();
    for id in (0..ACCOUNTS).map(account) {
        client::store(&mut http, &client::open(&id));
        client::store(&mut http, &client::deposit(&id, FUNDS).key("fund"));
    }
    let transfers = Transfers::start(cluster.anywhere());
    let restart = |cluster: &mut Cluster, node| {
        transfers.progress(15);
        cluster.kill(node);
        transfers.progress(15);
        cluster.start(node);
        cluster.wait_ready(node);
    };
    restart(&mut cluster, 1);
    let (acknowledged, time) = (transfers.acknowledged(), Timestamp::now());
    let at_time = Moment {
        target: ["--to".to_owned(), time.to_string()],
        acknowledged,
        started: transfers.acknowledged() + 1,
    };
    restart(&mut cluster, 2);
    let acknowledged = transfers.acknowledged();
    point(&mut http, "drill");
    let at_point = Moment {
        target: ["--point".to_owned(), "drill".to_owned()],
        acknowledged,
        started: transfers.acknowledged() + 1,
    };
    transfers.progress(15);
    let all = transfers.stop();
    for node in 1..=3 {
        cluster.kill(node);
    }
    for moment in [at_time, at_point] {
        cluster.nodes[0] = None;
        for setup in cluster
            .setups
            .iter()
            .filter(|setup| setup.data_dir.exists())
        {
            fs::remove_dir_all(&setup.data_dir).expect("a data directory can be deleted");
        }
        restore(
            &cluster.setups[0],
            url,
            &[&moment.target[0], &moment.target[1]],
        )
        .ok();
        cluster.start(1);
        cluster.wait_ready(1);
        let mut http = Client::new(cluster.address(1));
        audit(&mut http, &moment, all);
        // A timeline that is abandoned before its first backup would not verify.
        point(&mut http, "audited");
    }
    cluster
}

fn total(http: &mut Client) -> i64 {
    (0..ACCOUNTS).map(|n| balance(http, &account(n))).sum()
}

fn audit(http: &mut Client, moment: &Moment, all: usize) {
    // Effects are paused, so this is exactly the restored state. Money may be in transit, but none
    // is created.
    let mut under_way = 0;
    for n in 0..all {
        let found = state(http, "transfer", &format!("t-{n}"));
        assert!(found.is_some() || n >= moment.acknowledged, "t-{n} is lost");
        assert!(found.is_none() || n < moment.started, "t-{n} came later");
        let open = found.filter(|state| {
            ["started", "debited", "refunding"]
                .iter()
                .any(|s| state["status"] == *s)
        });
        under_way += open.map_or(0, |state| {
            state["amount_cents"].as_i64().expect("an amount")
        });
    }
    let missing = ACCOUNTS * FUNDS - total(http);
    assert!(
        (0..=under_way).contains(&missing),
        "{missing} missing, {under_way} under way"
    );
    resume_effects(http);
    let completed = (0..all).filter_map(|n| ended(http, &format!("t-{n}")));
    assert!(completed.filter(|status| status == "completed").count() >= 10);
    assert_eq!(total(http), ACCOUNTS * FUNDS);
}

#[test]
fn a_restored_node_and_the_original_nodes_refuse_each_other() {
    let directory = temp_dir();
    let url = file_url(&directory.path().join("store"));
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        load::patient(setup).set("BACKUP__URL", &url)
    });
    let mut http = cluster.anywhere();
    client::store(&mut http, &client::open("a-1"));
    point(&mut http, "p");
    cluster.kill(1);

    // Restore with the id and peers of node 1, while nodes 2 and 3 keep running.
    let home = directory.path().join("restored");
    let members = [
        (1, ports::free_address()),
        (2, cluster.setups[1].cluster_address),
    ];
    let setup = NodeSetup::member(&home, 1, &members);
    restore(&setup, &url, &[]).ok();
    let restored = setup.start();
    let join = json!({"id": 2, "address": members[1].1.to_string()}).to_string();
    let mut there = restored.client();
    wait::until("the mistaken join is refused by the node", SOON, || {
        there.send_once(&Request::post("/v1/nodes", join.clone()));
        there
            .get("/v1/cluster")
            .text()
            .contains("timeline")
            .then_some(())
    });
    client::store(&mut there, &client::deposit("a-1", 1).key("restored"));
    client::store(&mut http, &client::deposit("a-1", 20).key("original"));
    assert_eq!(
        (balance(&mut there, "a-1"), balance(&mut http, "a-1")),
        (1, 20)
    );
}
