//! Empty nodes refuse to bootstrap if a history exists, and `recover` compares the surviving node with the
//! backup.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use harness::backup::{Ran, balance, file_url, point, restore, status_when};
use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::postgres::Postgres;
use harness::{client, load, ports, skipped, temp_dir, views, wait};

/// Three running nodes with a balance of 5, also in the backup at the returned URL.
fn funded(directory: &Path) -> (Cluster, String) {
    let url = file_url(&directory.join("store"));
    let cluster = Cluster::started_with(directory, |setup| {
        load::patient(setup).set("BACKUP__URL", &url)
    });
    let mut http = cluster.anywhere();
    client::store(&mut http, &client::open("a-1"));
    client::store(&mut http, &client::deposit("a-1", 5).key("fund"));
    point(&mut http, "funded");
    (cluster, url)
}

fn lose_volumes(cluster: &mut Cluster, nodes: &[u64]) {
    for node in nodes {
        cluster.kill(*node);
        let data_dir = &cluster.setups[*node as usize - 1].data_dir;
        fs::remove_dir_all(data_dir).expect("the directory can be removed");
    }
}

/// Waits until a node is unready for a reason with these words.
fn assert_refuses(cluster: &Cluster, node: u64, words: &str) {
    wait::until("the node refuses", SOON, || {
        let ready = cluster.send(node, &Request::get("/readyz?verbose"));
        assert_eq!(ready.status, 503, "node {node} has founded a cluster");
        ready.text().contains(words).then_some(())
    });
}

fn assert_others_join(cluster: &Cluster) {
    cluster.wait_ready(1);
    (2..=3).for_each(|node| cluster.admit(node));
    for node in 1..=3 {
        assert_eq!(balance(&mut Client::new(cluster.address(node)), "a-1"), 5);
    }
}

#[test]
fn emptied_nodes_refuse_and_join_the_one_that_is_restored_in_place() {
    let directory = temp_dir();
    let (mut cluster, url) = funded(directory.path());
    lose_volumes(&mut cluster, &[1, 2, 3]);
    (1..=3).for_each(|node| cluster.start(node));
    (1..=3).for_each(|node| assert_refuses(&cluster, node, "an earlier cluster's data"));

    // A founder that cannot see the backup does not override those that have seen it.
    cluster.kill(1);
    fs::remove_file(cluster.setups[0].data_dir.join(".founding-refused")).unwrap();
    cluster.nodes[0] = Some(cluster.setups[0].clone().set("BACKUP__URL", "").spawn());
    assert_refuses(&cluster, 1, "refuse to");

    cluster.kill(1);
    restore(&cluster.setups[0], &url, &[]).ok();
    cluster.start(1);
    assert_others_join(&cluster);
}

#[test]
fn empty_nodes_leave_the_view_database_to_the_restored_cluster() {
    let server = match Postgres::shared() {
        Ok(server) => server,
        Err(why) => return skipped("empty nodes beside a view database", &why),
    };
    let (directory, database) = (temp_dir(), server.database());
    let (mut cluster, url) = funded(directory.path());
    lose_volumes(&mut cluster, &[1, 2, 3]);
    cluster.set_up(|setup| setup.set("PROJECTIONS__STORE", server.url(&database)));
    (1..=3).for_each(|node| cluster.start(node));
    (1..=3).for_each(|node| assert_refuses(&cluster, node, "an earlier cluster's data"));
    // Before it claims a database, a node waits about two seconds for each shard that it cannot read.
    cluster.node(2).let_run(Duration::from_secs(15));
    let schemas = "SELECT count(*) FROM pg_namespace WHERE nspname = 'phalanx'";
    assert_eq!(server.sql(&database, schemas).trim(), "0");

    cluster.kill(1);
    restore(&cluster.setups[0], &url, &[]).ok();
    cluster.start(1);
    assert_others_join(&cluster);
    for node in 1..=3 {
        let mut http = Client::new(cluster.address(node));
        let present = views::present(&mut http);
        let rows = views::rows(&mut http, "accounts", &present);
        assert_eq!(rows[0]["balance_cents"], 5);
    }
}

#[test]
fn a_restored_node_that_starts_after_two_empty_peers_ends_as_the_one_cluster() {
    let directory = temp_dir();
    let (mut cluster, url) = funded(directory.path());
    lose_volumes(&mut cluster, &[1, 2, 3]);
    restore(&cluster.setups[0], &url, &[]).ok();
    (2..=3).for_each(|node| cluster.start(node));
    (2..=3).for_each(|node| assert_refuses(&cluster, node, "an earlier cluster's data"));
    cluster.start(1);
    assert_others_join(&cluster);
}

#[test]
fn a_drill_writes_no_backup_after_joins_restarts_and_a_recovery() {
    let directory = temp_dir();
    let (mut cluster, url) = funded(directory.path());
    lose_volumes(&mut cluster, &[1, 2, 3]);
    restore(&cluster.setups[0], &url, &["--drill"]).ok();
    (1..=3).for_each(|node| cluster.start(node));
    assert_others_join(&cluster);
    let assert_drill = |cluster: &Cluster, key: &str| {
        let mut http = Client::new(cluster.address(2));
        client::store(&mut http, &client::deposit("a-1", 1).key(key));
        status_when(&mut http, |it| it["state"] == "off" && it["drill"] == true);
        Ran::asking(cluster.address(2), &["backup", "point", "x"]).fails(1, "writes no backup");
        let timelines = fs::read_dir(directory.path().join("store")).unwrap();
        assert_eq!(timelines.count(), 1);
    };
    cluster.transfer(0, 2);
    assert_drill(&cluster, "joined");

    (1..=3).for_each(|node| cluster.kill(node));
    let other = cluster.setups[0].data_dir.to_str().unwrap();
    Ran::of(cluster.setups[1].subcommand(&["recover", "--from", other, "--yes"])).ok();
    cluster.start(2);
    cluster.wait_ready(2);
    assert_drill(&cluster, "recovered");
}

#[test]
fn without_a_backup_url_a_late_restored_node_does_not_serve_beside_its_peers() {
    let directory = temp_dir();
    let (mut cluster, url) = funded(directory.path());
    lose_volumes(&mut cluster, &[1, 2, 3]);
    cluster.set_up(|setup| setup.set("BACKUP__URL", ""));
    restore(&cluster.setups[0], &url, &[]).ok();
    (2..=3).for_each(|node| cluster.start(node));
    (2..=3).for_each(|node| cluster.wait_ready(node));
    let mut restored = cluster.setups[0].spawn();
    let code = restored.wait_end(SOON).and_then(|status| status.code());
    let log = restored.log();
    assert!(
        code == Some(1) && log.contains("each hold a cluster of their own"),
        "{log}"
    );
}

#[test]
fn empty_nodes_remember_that_a_peer_has_a_history() {
    let directory = temp_dir();
    let (mut cluster, url) = funded(directory.path());
    cluster.set_up(|setup| setup.set("BACKUP__URL", ""));
    let assert_remembered = |cluster: &mut Cluster, refusal: &str| {
        lose_volumes(cluster, &[2, 3]);
        (2..=3).for_each(|node| cluster.start(node));
        (2..=3).for_each(|node| cluster.wait_log(node, refusal));
        wait::until("both have noted it", SOON, || {
            let noted = |at: usize| {
                cluster.setups[at]
                    .data_dir
                    .join(".founding-refused")
                    .exists()
            };
            (noted(1) && noted(2)).then_some(())
        });
        (1..=3).for_each(|node| cluster.kill(node));
        (2..=3).for_each(|node| cluster.start(node));
        (2..=3).for_each(|node| assert_refuses(cluster, node, "last reported that a cluster"));
    };
    // Node 1 remembers the previous data directories of nodes 2 and 3.
    assert_remembered(&mut cluster, "emptied");

    // Node 1 is restored, and does not know them.
    fs::remove_dir_all(&cluster.setups[0].data_dir).unwrap();
    restore(&cluster.setups[0], &url, &[]).ok();
    cluster.start(1);
    cluster.wait_ready(1);
    assert_remembered(&mut cluster, "rejected this node as unknown");
    cluster.start(1);
    assert_others_join(&cluster);
}

#[test]
fn unused_lone_nodes_that_share_a_backup_form_a_cluster_with_a_backup() {
    let directory = temp_dir();
    let url = file_url(&directory.path().join("store"));
    let all: Vec<(u64, SocketAddr)> = (1..=3).map(|id| (id, ports::free_address())).collect();
    let setup = |id, members: &[_]| {
        load::patient(NodeSetup::member(directory.path(), id, members)).set("BACKUP__URL", &url)
    };
    let after_running_alone = |&(id, address): &(u64, SocketAddr)| {
        let mut alone = setup(id, &[(id, address)]).start();
        wait::until("the event shapes are in the log", SOON, || {
            alone.log().contains("event shapes").then_some(())
        });
        point(&mut alone.client(), &format!("alone-{id}"));
        alone.stop();
        setup(id, &all)
    };
    let mut cluster = Cluster {
        setups: all.iter().map(after_running_alone).collect(),
        nodes: vec![None, None, None],
    };
    cluster.start_all();
    let ids: Vec<String> = (cluster.open_accounts(12).into_iter())
        .map(|(id, _)| id)
        .collect();
    for node in 1..=3 {
        let mut http = Client::new(cluster.address(node));
        let histories = views::histories(&mut http, &ids);
        views::check_accounts(&mut http, &histories);
    }
    point(&mut cluster.anywhere(), "together");
    let said = Ran::of(cluster.setups[0].subcommand(&["backup", "verify"])).ok();
    assert!(said.contains("12 events"), "{said}");
}

/// For each shard of a recovery's table, how far the backup is ahead. Checks the shard's label against that.
fn events_behind(table: &str) -> Vec<u64> {
    let offset = |position: &str| -> u64 {
        let (_, offset) = position.split_once(':').expect("a position");
        offset.parse().expect("a number")
    };
    let rows = table.lines().skip(1).take_while(|row| !row.is_empty());
    rows.map(|row| {
        let cells: Vec<&str> = row.split_whitespace().collect();
        let lacking = offset(cells[5]).saturating_sub(offset(cells[3]));
        assert_eq!(cells[2] == "behind", lacking > 0, "{table}");
        lacking
    })
    .collect()
}

#[test]
fn recover_compares_the_survivor_with_the_backup() {
    let directory = temp_dir();
    let (mut cluster, _) = funded(directory.path());
    cluster.wait_same_logs();
    cluster.kill(1);
    let mut http = cluster.anywhere();
    for n in 0..20 {
        client::store(
            &mut http,
            &client::deposit("a-1", 1).key(&format!("late-{n}")),
        );
    }
    point(&mut http, "late");
    (2..=3).for_each(|node| cluster.kill(node));
    let survivor = &cluster.setups[0];
    let recover = |setup: &NodeSetup, more: &[&str]| {
        Ran::of(setup.subcommand(&[&["recover"], more].concat()))
    };

    let refused = recover(survivor, &["--yes"]);
    refused.fails(1, "phalanx restore");
    // A young cluster also writes events of its own, in any shard.
    let lacking = events_behind(&refused.out);
    assert!(lacking.iter().any(|events| *events >= 20), "{refused:?}");
    let sum: u64 = lacking.iter().sum();
    let words = format!("The backup holds {sum} events that these replicas lack");
    refused.fails(1, &words);

    let other = cluster.setups[1].data_dir.to_str().unwrap();
    let plan = recover(survivor, &["--from", other]);
    plan.fails(1, "The backup holds no events that these replicas lack");
    plan.fails(1, "repeat with --yes");

    let away = file_url(&directory.path().join("unmounted"));
    let blind = recover(&survivor.clone().set("BACKUP__URL", away), &["--yes"]);
    blind.fails(1, "were not compared with the backup");
    assert!(!blind.out.contains("current"), "{blind:?}");

    recover(survivor, &["--yes", "--accept-stale"]).ok();
    cluster.start(1);
    cluster.wait_ready(1);
    // The new timeline's backup begins by itself.
    point(&mut Client::new(cluster.address(1)), "recovered");
    assert_eq!(balance(&mut Client::new(cluster.address(1)), "a-1"), 5);
}
