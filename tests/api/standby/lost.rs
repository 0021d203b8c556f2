//! `phalanx standby promote --source-lost`.

use std::fs;

use harness::backup::segments::objects;
use harness::backup::{Ran, ended, point, resume_effects, transfer};
use harness::cases::assert_problem;
use harness::client::{self, id_in};
use harness::erasure::{
    PERSON, assert_erased, assert_purged, erase_and_start_purge, erase_request, plant,
    wait_for_only,
};
use harness::http::Request;
use harness::standby::{Site, assert_refused, unseal_request};
use harness::store::{Cloud, Fault, TestStore};

use super::{assert_replays, balance, fund, shipping_on_request};

const ROW: &str = "/v1/views/accounts/a";

#[track_caller]
fn promote_alone(standby: &Site, exit_code: i32) -> Ran {
    let ran = standby.cli(&["standby", "promote", "--source-lost", "--timeout", "90s"]);
    assert_eq!(ran.code, Some(exit_code), "{ran:?}");
    standby.cluster.wait_settled();
    ran
}

/// Runs `work`, kills the source, and returns its standby. The backup lacks `work`'s writes to `shard`.
fn lose(source: &mut Site, shard: u64, standby_shards: u64, work: impl FnOnce(&Site)) -> Site {
    point(&mut source.http(), "before");
    let mut standby = source.standby(standby_shards);
    standby.kill();
    let folder = source.store().join(format!("timeline-0/shard-{shard}"));
    let head = fs::read(folder.join("head")).unwrap();
    let kept = objects(&folder, "segment").len();
    work(source);
    point(&mut source.http(), "after");
    source.kill();
    for segment in &objects(&folder, "segment")[kept..] {
        fs::remove_file(segment).unwrap();
    }
    fs::write(folder.join("head"), head).unwrap();
    fs::remove_file(source.store().join("timeline-0/points/after")).unwrap();
    standby.following()
}

#[test]
fn a_standby_replaces_a_lost_source_which_seals_itself_when_it_returns() {
    let mut source = Site::source(1);
    let position = fund(&source, "a", 5);
    let standby = source.standby(2);
    standby.wait_for(ROW, "/balance_cents", 5);
    source.kill();
    let first = promote_alone(&standby, 0).out;
    for words in ["up to at least 20", "erase them here too", "has paused"] {
        assert!(first.contains(words), "{first}");
    }
    let again = promote_alone(&standby, 0).out;
    assert!(!again.contains("has paused"), "{again}");
    assert_eq!(standby.get("/v1/standby")["source_lost"], true);
    assert_eq!(standby.get("/v1/effects")["paused"], true);
    assert_replays(&standby, &client::deposit("a", 5).key("fund"));
    standby.ok(&client::deposit("a", 2));
    assert_eq!(balance(&standby, "a"), 7);
    // The standby cannot know what the source has acknowledged.
    for request in [
        Request::get(&format!("{ROW}?after={position}")),
        client::deposit("a", 1).header("Phalanx-Timeline", "0"),
    ] {
        assert_problem(&standby.send(&request), 409, "position-unknown");
    }

    source.restart();
    source.wait_for(ROW, "/code", "sealed");
    source.assert_unavailable(&client::deposit("a", 1), "sealed");
    assert_refused(&source.send(&unseal_request()), "has-successor");
}

#[test]
fn events_wait_for_a_missing_cause_and_are_left_out_at_the_promotion() {
    let mut source = shipping_on_request(4);
    let accounts = [(1, "payer"), (2, "payee"), (2, "other")]
        .map(|(shard, name)| id_in(shard, "account", name));
    let [payer, payee, bystander] = &accounts;
    let id = id_in(2, "transfer", "t");
    for account in &accounts {
        fund(&source, account, 100);
    }
    let mut standby = lose(&mut source, 1, 8, |source| {
        source.ok(&transfer(&id, payer, payee, 5));
        assert_eq!(ended(&mut source.http(), &id).unwrap(), "completed");
        source.ok(&client::deposit(payee, 1000));
        source.ok(&client::deposit(bystander, 3));
    });
    standby.wait_for(
        &format!("/v1/aggregates/transfer/{id}/events"),
        "/0/command",
        "StartTransfer",
    );
    assert_eq!(balance(&standby, payee), 100);

    promote_alone(&standby, 3).fails(3, "4 events with a dependency on");
    let balances = || accounts.each_ref().map(|id| balance(&standby, id));
    assert_eq!(balances(), [100, 100, 103]);
    resume_effects(&mut standby.http());
    assert_eq!(ended(&mut standby.http(), &id).unwrap(), "completed");
    assert_eq!(balances(), [95, 105, 103]);
    standby.stop_and_verify();
}

#[test]
fn an_erasure_holds_although_its_tombstone_is_lost() {
    let mut source = shipping_on_request(1);
    plant(&mut source.http());
    let mut standby = lose(&mut source, 0, 2, |source| {
        for aggregate in PERSON {
            source.ok(&erase_request(aggregate));
        }
    });
    promote_alone(&standby, 3).fails(3, "customer/ada");
    assert_erased(&mut standby.http());
    resume_effects(&mut standby.http());
    erase_and_start_purge(&mut standby.http(), &[]);
    wait_for_only(&mut standby.http(), &PERSON, &[]);
    assert_purged(standby.directory());
    standby.stop_and_verify();
}

harness::on_each_cloud!(a_hanging_store_does_not_stop_the_promotion_and_learns_of_it_later);
fn a_hanging_store_does_not_stop_the_promotion_and_learns_of_it_later(cloud: Cloud) {
    let directory = harness::temp_dir();
    let healthy = TestStore::serve_as(cloud, &directory.path().join("store"));
    let source = Site::new(1, 1)
        .with(|setup| healthy.reached_by(setup).set("BACKUP__URL", healthy.url()))
        .serving();
    fund(&source, "a", 5);
    let store = healthy.second_endpoint();
    let standby = Site::new(1, 2).standby_of(&source);
    let standby = standby.with(|setup| store.followed_by(setup)).following();
    standby.wait_for(ROW, "/balance_cents", 5);
    store.set_fault(Some(Fault::Hang));
    standby.status_when(|it| it["lag_seconds"].as_f64() > Some(2.0));
    let bounded = Request::get(ROW).header("Phalanx-Max-Lag", "1s");
    assert_problem(&standby.http().send_once(&bounded), 504, "view-behind");

    promote_alone(&standby, 3).fails(3, "its backup was unreachable");
    standby.ok(&client::deposit("a", 2));
    assert_eq!(balance(&standby, "a"), 7);
    standby.ok(&bounded);
    store.set_fault(None);
    source.wait_for(ROW, "/code", "sealed");
}
