//! Seals and unseals: exactly one of the two clusters ends up serving.

use std::thread;
use std::time::Duration;

use harness::backup::{Ran, point, restore};
use harness::http::Request;
use harness::standby::{
    Site, assert_refused, promote, promote_request, seal_request, unseal_request,
};
use harness::unique::{USERS, deployment};
use harness::{client, wait};

use super::{balance, fund};

#[track_caller]
fn assert_sealed(site: &Site) {
    for request in [
        client::deposit("a", 1000),
        client::fresh("a"),
        Request::get("/v1/views/accounts/a"),
        Request::get("/v1/aggregates/account/a/events"),
        deployment(USERS),
    ] {
        site.assert_unavailable(&request, "sealed");
    }
    assert_eq!(site.http().get("/readyz").status, 503);
}

#[test]
fn a_seal_outlasts_a_restart_and_an_unseal_makes_its_number_void() {
    let mut source = Site::source(2);
    fund(&source, "a", 5);
    let standby = source.standby(2);
    for _ in 0..2 {
        assert_eq!(source.seal_for(&standby), 1);
    }
    source.wait_for("/v1/views/accounts/a", "/code", "sealed");
    assert_sealed(&source);
    source.wait_finding("cluster-sealed");
    source.kill();
    Ran::of(source.cluster.setups[0].subcommand(&["recover", "--yes"])).fails(1, "is sealed");
    source.restart();
    assert_sealed(&source);

    source.status_when(|it| it["seal"] == 1);
    for _ in 0..2 {
        source.cli(&["cluster", "unseal"]).ok();
    }
    source.ok(&client::deposit("a", 2));
    assert_refused(&standby.send(&promote_request(1)), "unsealed");
    standby.assert_unavailable(&client::deposit("a", 1000), "standby");

    standby.take_over_from(&source);
    assert_eq!(balance(&standby, "a"), 7);
    assert_refused(&source.send(&unseal_request()), "has-successor");
    let successor = standby.timeline();
    source.status_when(|it| it["seal"] == 2 && it["successor"] == successor);
    assert_sealed(&source);
}

#[test]
fn of_an_unseal_and_a_promotion_at_once_exactly_one_succeeds() {
    let source = Site::source(2);
    source.ok(&client::open("a"));
    let standby = source.standby(4);
    // Delay the unseal more each round, until the promotion wins the race.
    for round in 1..=16_u64 {
        source.ok(&client::deposit("a", 1));
        assert_eq!(source.seal_for(&standby), round);
        let mut http = standby.http();
        let promoting = thread::spawn(move || http.send(&promote_request(round)));
        wait::let_pass(Duration::from_millis((1_u64 << round) - 2));
        let unsealed = source.send(&unseal_request());
        let promoted = promoting.join().unwrap();
        if promoted.status == 200 {
            assert_refused(&unsealed, "has-successor");
            source.assert_unavailable(&client::deposit("a", 1000), "sealed");
            standby.ok(&client::deposit("a", 100));
            assert_eq!(balance(&standby, "a"), 100 + round as i64);
            return;
        }
        assert_refused(&promoted, "unsealed");
        assert_eq!(unsealed.status, 200, "{}", unsealed.text());
        standby.assert_unavailable(&client::deposit("a", 1000), "standby");
    }
    panic!("no promotion has won");
}

#[test]
fn a_switch_between_the_wrong_clusters_is_refused_and_seals_nothing() {
    let source = Site::source(1);
    let standby = source.standby(1);
    let stranger = Site::new(1, 1)
        .with(|setup| setup.set("BACKUP__URL", ""))
        .serving();
    let timeline = standby.timeline();
    assert_refused(&stranger.send(&seal_request(timeline)), "backup-off");
    assert_refused(&source.send(&seal_request(timeline + 1)), "unknown-standby");
    assert_refused(&source.send(&promote_request(1)), "not-a-standby");
    for (to, from) in [
        (&source, &standby),
        (&standby, &stranger),
        (&standby, &standby),
    ] {
        let ran = promote(to.address(), from.address());
        assert_eq!(ran.code, Some(1), "{ran:?}");
    }
    standby.cli(&["standby", "promote"]).fails(2, "--source");
    for body in ["{}", r#"{"seal": 1, "source_lost": true}"#] {
        let refused = standby.send(&Request::post("/v1/standby/promote", body));
        assert_eq!(refused.status, 400, "{}", refused.text());
    }
    for site in [&source, &stranger] {
        site.ok(&client::open("a"));
    }
    standby.assert_unavailable(&client::open("a"), "standby");
}

#[test]
fn restores_of_a_sealed_and_of_a_promoted_cluster_serve() {
    let mut source = Site::source(1);
    fund(&source, "a", 5);
    let before = jiff::Timestamp::now().to_string();
    let mut standby = source.standby(2);
    standby.take_over_from(&source);
    standby.ok(&client::deposit("a", 2));
    point(&mut standby.http(), "promoted");
    source.stop_and_verify();
    standby.stop_and_verify();

    // Only the old backup has the time before the switch, and says where the rest is.
    let (earlier, to) = (Site::new(1, 1), ["--to", &before, "--shards", "1"]);
    restore(&earlier.cluster.setups[0], &standby.store_url(), &to).fails(1, "nothing was restored");
    let restored = restore(&earlier.cluster.setups[0], &source.store_url(), &to);
    restored.fails(0, "has taken over");
    assert_eq!(balance(&earlier.serving(), "a"), 5);

    for (site, own_shards, total) in [(&source, 1, 5), (&standby, 2, 7)] {
        Ran::of(site.cluster.setups[0].subcommand(&["backup", "verify"])).ok();
        for shards in [own_shards, 3_u64] {
            let (restored, count) = (Site::new(1, shards), shards.to_string());
            restore(
                &restored.cluster.setups[0],
                &site.store_url(),
                &["--shards", &count],
            )
            .ok();
            let mut restored = restored.serving();
            restored.ok(&client::deposit("a", 100));
            assert_eq!(balance(&restored, "a"), total + 100);
            restored.status_when(|it| it["state"] == "off" && it["seal"].is_null());
            restored.stop_and_verify();
        }
    }
}
