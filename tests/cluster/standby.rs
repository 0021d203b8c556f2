//! Switches in which the source or the standby has three nodes. The oracle (`views::oracle::switch`) has three of each.

mod operator;

use std::fs;
use std::time::Duration;

use harness::backup::{Ran, point};
use harness::cluster::SOON;
use harness::http::Request;
use harness::standby::traffic::Traffic;
use harness::standby::{Site, follow, promote, unseal_request};
use harness::store::{Fault, TestStore};
use harness::{client, views, wait};
use rand::RngExt as _;
use rand::rngs::StdRng;

const ACCOUNTS: usize = 12;

fn deposit_a_cent(key: &str, random: &mut StdRng) -> Request {
    client::deposit(&format!("a-{}", random.random_range(0..ACCOUNTS)), 1).key(key)
}

#[test]
fn a_standby_goes_on_without_the_node_that_copied_and_takes_a_new_member() {
    let source = Site::source(1);
    let opened = source.cluster.open_accounts(ACCOUNTS);
    let accounts: Vec<String> = opened.into_iter().map(|(id, _)| id).collect();
    let mut standby = Site::new(3, 2).standby_of(&source).following();
    let pause = Duration::from_millis(50);
    let mut traffic = Traffic::start(&source.cluster, &standby.cluster, 2, pause, deposit_a_cent);
    // The leader of shard 0 does the copying.
    standby.cluster.transfer(0, 3);
    traffic.progress(20);
    standby.catch_up_with(&source);
    standby.cluster.kill(3);
    fs::remove_dir_all(&standby.cluster.setups[2].data_dir).expect("the data is deleted");
    traffic.progress(20);
    standby.catch_up_with(&source);
    standby.status_when(|it| it["blockers"].to_string().contains("node 3"));
    promote(standby.address(), source.address()).fails(1, "standby-not-ready");

    standby.cli(&["cluster", "leave", "--id", "3"]).ok();
    let own_store = standby.store_url();
    let id = standby.start_newcomer(|setup| {
        follow(setup, &source.store_url())
            .set("CLUSTER__SHARDS", 2)
            .set("BACKUP__URL", &own_store)
    });
    standby.cluster.add_member(id);
    traffic.progress(20);
    standby.take_over_from(&source);
    traffic.progress(20);

    let deposits = traffic.finish().len() as i64;
    for shard in 0..2 {
        standby.cluster.transfer(shard, id);
    }
    let mut http = standby.cluster.client(id);
    let histories = views::histories(&mut http, &accounts);
    assert_eq!(views::check_accounts(&mut http, &histories), deposits);
}

#[test]
fn a_node_without_a_quorum_confirms_no_unseal() {
    let mut source = Site::new(3, 1);
    source.cluster.start(1);
    let refused = wait::until("the node listens", SOON, || {
        source.http().try_send(&unseal_request()).ok()
    });
    assert_eq!((refused.status, &*refused.code()), (503, "no-leader"));
}

#[test]
fn recover_refuses_a_standby_and_a_source_that_has_a_successor() {
    let recover = |site: &mut Site| {
        site.kill();
        Ran::of(site.cluster.setups[0].subcommand(&["recover", "--accept-stale", "--yes"]))
    };
    let mut source = Site::new(3, 1).serving();
    let mut standby = source.standby(1);
    recover(&mut standby).fails(1, "belongs to a standby");
    let mut standby = standby.following();
    source.kill();
    standby.cli(&["standby", "promote", "--source-lost"]).ok();
    recover(&mut source).fails(1, "has taken over");
    recover(&mut standby).ok();
}

#[test]
fn a_promoted_cluster_restarts_and_grows_after_the_old_backup_is_deleted() {
    let mut source = Site::source(1);
    source.ok(&client::open("a"));
    let mut promoted = Site::new(3, 1).standby_of(&source).following();
    promoted.take_over_from(&source);
    point(&mut promoted.http(), "promoted");
    source.kill();
    fs::remove_dir_all(source.store()).expect("the backup is deleted");

    let own_store = promoted.store_url();
    let id = promoted.start_newcomer(|setup| {
        follow(setup, &source.store_url())
            .set("CLUSTER__SHARDS", 1)
            .set("BACKUP__URL", &own_store)
    });
    promoted.cluster.add_member(id);
    let deposit = client::deposit("a", 1).key("joined");
    client::expect_success(&mut promoted.cluster.client(id), &deposit);

    promoted.restart();
    promoted.ok(&client::deposit("a", 1).key("restarted"));
    promoted.status_when(|it| it["state"] == "promoted");
}

#[test]
fn without_the_store_a_member_rejoins_a_source_that_serves_and_none_starts_one() {
    let source = Site::new(3, 1);
    let store = TestStore::serve(&source.store());
    let mut source = source
        .with(|setup| store.reached_by(setup).set("BACKUP__URL", store.url()))
        .serving();
    source.ok(&client::open("a"));
    let _standby = source.standby(1);
    for setup in &source.cluster.setups {
        let mark = setup.data_dir.join("backup-standbys");
        wait::until("every member knows of the standby", SOON, || {
            mark.exists().then_some(())
        });
    }
    store.set_fault(Some(Fault::Unavailable));
    let deposit = |key: &str| client::deposit("a", 1).key(key);

    source.cluster.kill(1);
    source.cluster.start(1);
    source.cluster.wait_ready(1);
    source.cluster.transfer(0, 1);
    source.ok(&deposit("rejoined"));

    source.restart();
    source.status_when(|it| it["seal"] == 1);
    source.assert_unavailable(&deposit("told"), "sealed");
    source.cli(&["cluster", "unseal", "--standby-lost"]).ok();
    for node in 1..=3 {
        source.cluster.wait_ready(node);
        source.cluster.transfer(0, node);
        source.ok(&deposit(&format!("told-{node}")));
    }
}

#[test]
fn every_node_of_a_drill_asks_for_the_header() {
    let source = Site::source(1);
    source.ok(&client::open("a"));
    let mut drill = Site::new(3, 2).standby_of(&source).following();
    drill.catch_up_with(&source);
    drill.cli(&["standby", "promote", "--drill"]).ok();
    drill.restart();
    for node in 1..=3 {
        let mut http = drill.cluster.client(node);
        let deposit = client::deposit("a", 1).key(&format!("at-{node}"));
        client::expect_success(&mut http, &deposit.clone().header("Phalanx-Drill", "true"));
        assert_eq!(http.send_once(&deposit).code(), "standby");
        assert_eq!(http.send_once(&Request::get("/readyz")).status, 503);
    }
    source.status_when(|it| it["standbys"][0].is_null() && it["successor"].is_null());
}
