//! The state of a cluster's backup when members differ, and when all of them stop.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use harness::backup::{Ran, balance, file_url, point, restore, state, status_when};
use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::store::{Cloud, TestStore};
use harness::{client, load, temp_dir, wait};
use serde_json::json;

#[test]
fn a_leader_without_a_backup_url_counts_as_lag_and_as_failing() {
    let directory = temp_dir();
    let url = file_url(&directory.path().join("store"));
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        load::patient(setup)
            .set("BACKUP__URL", &url)
            .set("BACKUP__INTERVAL_S", 1)
    });
    let mut http = Client::new(cluster.address(1));
    let position = client::store(&mut http, &client::open("a-1"));
    let shard: usize = position.split(':').next().unwrap().parse().unwrap();
    point(&mut http, "opened");

    cluster.kill(3);
    cluster.setups[2] = cluster.setups[2].clone().set("BACKUP__URL", "");
    cluster.start(3);
    cluster.wait_ready(3);
    cluster.transfer(shard, 3);
    for amount in 1..=5 {
        client::store(
            &mut http,
            &client::deposit("a-1", amount).key(&amount.to_string()),
        );
    }
    let status = status_when(&mut http, |status| {
        let row = &status["shards"][shard];
        row["leader"] == 3 && row["committed"].as_u64() >= Some(6)
    });
    assert_eq!(status["state"], "failing");
    // The cluster may have added an event of its own to this shard since the point.
    let row = &status["shards"][shard];
    let unsaved = row["committed"].as_u64().unwrap() - row["stored"].as_u64().unwrap();
    assert!(unsaved >= 5 && row["lag"]["events"] == unsaved, "{status}");
    let refused = http.send_once(&Request::post("/v1/backup/points", r#"{"name":"x"}"#));
    assert!(refused.text().contains("has another backup.url, or none"));
    wait::until("another member's metric shows it", SOON, || {
        let failing = cluster.node(1).metric("phalanx_backup_failing_shards");
        failing.filter(|shards| *shards > 0.0)
    });
}

#[test]
fn a_member_that_has_never_led_begins_no_backup_in_place_of_a_lost_one() {
    let directory = temp_dir();
    let (store, away) = (
        directory.path().join("store"),
        directory.path().join("away"),
    );
    let cluster = Cluster::started_with(directory.path(), |setup| {
        load::patient(setup)
            .set("CLUSTER__SHARDS", 1)
            .set("BACKUP__URL", file_url(&store))
            .set("BACKUP__INTERVAL_S", 3600)
    });
    let mut http = cluster.anywhere();
    client::store(&mut http, &client::open("a-1"));
    point(&mut http, "opened");
    fs::rename(store.join("timeline-0"), &away).unwrap();
    fs::write(store.join("NOT-MOUNTED"), "").unwrap();

    let leader = status_when(&mut http, |_| true)["shards"][0]["leader"].as_u64();
    let next = leader.unwrap() % 3 + 1;
    cluster.transfer(0, next);
    let status = status_when(&mut http, |status| {
        let row = &status["shards"][0];
        row["leader"] == next && !(row["stored"].is_null() && row["error"].is_null())
    });
    assert!(status.to_string().contains("has vanished"), "{status}");
    assert!(!store.join("timeline-0").exists());

    fs::rename(away, store.join("timeline-0")).unwrap();
    point(&mut http, "back");
}

harness::on_each_cloud!(members_with_one_url_and_a_store_each_fail_until_they_share_one);
fn members_with_one_url_and_a_store_each_fail_until_they_share_one(cloud: Cloud) {
    let directory = temp_dir();
    let stores =
        ["a", "b", "c"].map(|name| TestStore::serve_as(cloud, &directory.path().join(name)));
    let mut cluster = Cluster::new(directory.path());
    for (setup, store) in cluster.setups.iter_mut().zip(&stores) {
        *setup = store
            .reached_by(load::patient(setup.clone()))
            .set("BACKUP__URL", store.url())
            .set("BACKUP__INTERVAL_S", 1);
    }
    cluster.start_all();
    let mut http = Client::new(cluster.address(1));
    client::store(&mut http, &client::open("a-1"));
    client::store(&mut http, &client::deposit("a-1", 5).key("fund"));
    for node in 1..=3 {
        status_when(&mut Client::new(cluster.address(node)), |status| {
            status["state"] == "failing" && status.to_string().contains("not shared by all members")
        });
    }
    let refused = http.send_once(&Request::post("/v1/backup/points", r#"{"name":"x"}"#));
    assert!(matches!(refused.status, 503 | 504), "{}", refused.text());

    cluster.set_up(|setup| stores[0].reached_by(setup));
    for node in [2, 3] {
        cluster.kill(node);
        cluster.start(node);
        cluster.wait_ready(node);
    }
    let mut http = Client::new(cluster.address(1));
    // Node 1 has begun no backup in its store if another member was first.
    client::expect_success(&mut http, &Request::new("POST", "/v1/backup/begin"));
    point(&mut http, "shared");
    status_when(&mut http, |status| status["state"] == "running");
    let home = temp_dir();
    let setup = stores[0].reached_by(NodeSetup::new(home.path()));
    let arguments = ["--point", "shared", "--shards", "4"];
    restore(&setup, &stores[0].url(), &arguments).ok();
    assert_eq!(balance(&mut setup.start().client(), "a-1"), 5);
}

#[test]
fn a_full_copy_under_the_same_url_fails_the_backup_and_holds_the_purge() {
    let directory = temp_dir();
    let path = |name: &str| directory.path().join(name);
    fs::create_dir(path("shared")).unwrap();
    let mut cluster = Cluster::new(directory.path());
    for (setup, home) in cluster.setups.iter_mut().zip(["a", "b", "c"].map(path)) {
        fs::create_dir(&home).unwrap();
        symlink(path("shared"), home.join("store")).unwrap();
        *setup = load::patient(setup.clone())
            .set("BACKUP__URL", "file:///proc/self/cwd/store")
            // No regular check comes before the purge.
            .set("BACKUP__INTERVAL_S", 3600)
            .set("CLUSTER__SHARDS", 1)
            .wrapped_by(&["env", "-C", home.to_str().unwrap()]);
    }
    let give_node_2 = |folder: &str| {
        symlink(path(folder), path("link")).unwrap();
        fs::rename(path("link"), path("b/store")).unwrap();
    };
    let stray = |folder: &str| {
        wait::until("the backup is copied", SOON, || {
            let mut copy = Command::new("cp");
            copy.arg("-rT").args([path("shared"), path(folder)]);
            (Ran::of(copy).code == Some(0)).then_some(())
        });
        give_node_2(folder);
    };
    cluster.start_all();
    cluster.transfer(0, 1);
    let mut http = Client::new(cluster.address(1));
    let ada = "/v1/aggregates/customer/ada";
    let body = r#"{"name":"Ada","email":"ada@example.com"}"#;
    let register = Request::command("customer", "ada", "RegisterCustomer", body);
    client::store(&mut http, &register.key("register"));
    wait::until("Ada is registered", SOON, || {
        (state(&mut http, "customer", "ada")?["status"] == "registered").then_some(())
    });
    client::expect_success(
        &mut http,
        &Request::new("POST", &format!("{ada}/erase?wait=9s")),
    );
    point(&mut http, "erased");
    let erasure = Request::get(&format!("{ada}/erasure"));
    let is_purged = || cluster.send(1, &erasure).json()["waiting_for"] == json!([]);
    let is_noticed =
        |status: &serde_json::Value| status.to_string().contains("not shared by all members");

    stray("before-purge");
    http.send(&Request::new("POST", "/v1/erasures/purge"));
    status_when(&mut http, |status| {
        assert!(!is_purged(), "the stray copy still has Ada");
        is_noticed(status) && path("shared/timeline-0/shard-0/purged").exists()
    });
    give_node_2("shared");
    point(&mut http, "shared");
    wait::until("the purge completes", SOON, || is_purged().then_some(()));

    cluster.set_up(|setup| setup.set("BACKUP__INTERVAL_S", 1));
    (1..=3).for_each(|node| cluster.kill(node));
    cluster.start_all();
    cluster.transfer(0, 1);
    point(&mut http, "idle");
    stray("idle");
    let status = status_when(&mut http, is_noticed);
    assert!(status.to_string().contains("delete the backup files"));
}

#[test]
fn members_that_stop_together_complete_the_backup() {
    let directory = temp_dir();
    let url = file_url(&directory.path().join("store"));
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        load::patient(setup)
            .set("BACKUP__URL", &url)
            .set("BACKUP__INTERVAL_S", 3600)
    });
    let mut http = cluster.anywhere();
    let ids: Vec<String> = (0..12).map(|n| format!("a-{n}")).collect();
    for id in &ids {
        client::store(&mut http, &client::open(id));
        client::store(&mut http, &client::deposit(id, 5).key("fund"));
    }
    for node in cluster.nodes.iter_mut().flatten() {
        node.terminate();
    }
    for node in cluster.nodes.iter_mut().flatten() {
        let ended = node.wait_end(SOON);
        let log = node.log();
        assert!(ended.is_some() && !log.contains("backup lacks"), "{log}");
    }

    let home = temp_dir();
    let setup = NodeSetup::new(home.path());
    restore(&setup, &url, &["--shards", "4"]).ok();
    let restored = setup.start();
    for id in &ids {
        assert_eq!(balance(&mut restored.client(), id), 5);
    }
}

#[test]
fn a_member_that_has_lost_its_quorum_completes_the_backup_when_it_stops() {
    let directory = temp_dir();
    let url = file_url(&directory.path().join("store"));
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        setup
            .set("BACKUP__URL", &url)
            .set("BACKUP__INTERVAL_S", 3600)
    });
    let mut http = Client::new(cluster.address(1));
    let position = client::store(&mut http, &client::open("a-1"));
    cluster.transfer(position.split(':').next().unwrap().parse().unwrap(), 1);
    point(&mut http, "opened");
    client::store(&mut http, &client::deposit("a-1", 5).key("last"));
    cluster.kill(2);
    cluster.kill(3);
    wait::until("the survivor leads nothing", SOON, || {
        (cluster.node(1).metric("phalanx_shards_led") == Some(0.0)).then_some(())
    });
    cluster.nodes[0].as_mut().unwrap().stop();

    let home = temp_dir();
    let setup = NodeSetup::new(home.path());
    restore(&setup, &url, &["--shards", "4"]).ok();
    assert_eq!(balance(&mut setup.start().client(), "a-1"), 5);
}
