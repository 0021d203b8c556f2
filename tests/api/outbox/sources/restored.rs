//! No message is lost or applied twice after a restore, an import or a switch to a standby.

use std::fs;

use harness::backup::segments::objects;
use harness::backup::{Ran, point, restore};
use harness::inbox::amounts;
use harness::standby::Site;

use super::bus::Bus;
use super::{
    ACCOUNTS, Sources as _, account_for, configured, plain, post, prepared, reading, spread,
    structured, unmappable,
};

/// A node that has parked one message and applied 40, and has the restore point `before`. It backs up only for points.
fn backed_up(bus: &mut Bus) -> Site {
    let site = configured(1, 2, &bus.source("plain"));
    let site = prepared(site.with(|setup| setup.set("BACKUP__INTERVAL_S", 3600)));
    bus.send([unmappable("a", 1)]);
    bus.send(spread(plain, 1..=40));
    site.wait_spread(40);
    site.wait_parked(&["0-1"]);
    site.wait_caught_up();
    point(&mut site.http(), "before");
    site
}

/// The exit code 3 means that some events were left out.
#[track_caller]
fn assert_completed(ran: &Ran) {
    assert!(matches!(ran.code, Some(0 | 3)), "{ran:?}");
}

fn restored(from: &Site, bus: &Bus, shards: u64, target: &[&str]) -> Site {
    let (site, count) = (
        configured(1, shards, &bus.source("plain")),
        shards.to_string(),
    );
    let mut arguments = vec!["--shards", count.as_str()];
    arguments.extend_from_slice(target);
    assert_completed(&restore(
        &site.cluster.setups[0],
        &from.store_url(),
        &arguments,
    ));
    site.serving()
}

/// Asserts that the source is paused and lacks some of the 80 deposits, and that resuming it applies exactly those.
#[track_caller]
fn assert_resumes(site: &Site) {
    site.wait_source(|it| it["state"] == "paused" && it["lag"].as_u64() >= Some(1));
    let deposits = (0..ACCOUNTS).flat_map(|it| amounts(&mut site.http(), &account_for(it)));
    assert!((40..80).contains(&deposits.count()));
    site.act("resume");
    site.wait_caught_up();
    site.wait_spread(80);
    site.wait_parked(&["0-1"]);
    site.deploy_fix();
    site.act("parked/0-1/retry");
    site.wait_deposits("a", [1]);
}

#[test]
fn a_restore_to_a_point_is_paused_and_then_reads_the_later_messages() {
    let Some(mut bus) = Bus::nats("a restored source") else {
        return;
    };
    let mut old = backed_up(&mut bus);
    bus.send(spread(plain, 41..=80));
    old.wait_spread(80);
    point(&mut old.http(), "after");
    old.kill();
    for shards in [2, 4, 1] {
        assert_resumes(&restored(&old, &bus, shards, &["--point", "before"]));
    }
}

#[test]
fn offsets_go_back_if_the_backup_lacks_the_outcomes_of_one_shard() {
    let Some(mut bus) = Bus::nats("a source with an incomplete backup") else {
        return;
    };
    let mut old = backed_up(&mut bus);
    let mut standby = configured(1, 4, &bus.source("plain"))
        .standby_of(&old)
        .following();
    standby.kill();
    let folder = old.store().join("timeline-0/shard-1");
    let head = fs::read(folder.join("head")).unwrap();
    let kept = objects(&folder, "segment").len();
    bus.send(spread(plain, 41..=80));
    old.wait_spread(80);
    old.wait_caught_up();
    point(&mut old.http(), "after");
    old.kill();
    // Shard 0 keeps the newest offset, but shard 1 loses its deposits since `before`.
    for segment in &objects(&folder, "segment")[kept..] {
        fs::remove_file(segment).unwrap();
    }
    fs::write(folder.join("head"), head).unwrap();
    fs::remove_file(old.store().join("timeline-0/points/after")).unwrap();

    for shards in [2, 4] {
        assert_resumes(&restored(&old, &bus, shards, &[]));
    }
    let standby = standby.following();
    assert_completed(&standby.cli(&["standby", "promote", "--source-lost", "--timeout", "90s"]));
    standby.cluster.wait_settled();
    assert_resumes(&standby);
}

#[test]
fn a_standby_holds_its_source_and_continues_at_the_offset_after_a_switch() {
    let Some(mut bus) = Bus::nats("a source on a standby") else {
        return;
    };
    // A standby that applied `start` again would miss messages.
    let section = bus.source("plain") + "start = \"latest\"\n";
    let old = reading(&section);
    let standby = configured(1, 4, &section).standby_of(&old).following();
    bus.send([unmappable("a", 1)]);
    bus.send(spread(plain, 1..=40));
    old.wait_spread(40);
    standby.wait_source(|it| it["state"] == "held" && it["node"].is_null() && it["parked"] == 1);
    standby.assert_unavailable(&post("pause"), "standby");

    bus.send(spread(plain, 41..=1_000));
    old.seal_for(&standby);
    old.wait_state("held", "");
    bus.send(spread(plain, 1_001..=1_040));
    standby.take_over_from(&old);
    standby.wait_spread(1_040);
    standby.wait_caught_up();
    standby.wait_parked(&["0-1"]);
}

#[test]
fn an_imported_cluster_does_not_read_until_it_is_resumed() {
    let Some(mut bus) = Bus::nats("a source after an import") else {
        return;
    };
    let section = bus.source("payments") + "start = \"latest\"\n";
    let old = reading(&section);
    bus.send([structured("a", 1)]);
    old.wait_deposits("a", [1]);
    let file = old.directory().join("events.ndjson");
    fs::write(&file, old.cli(&["export", "--type", "account"]).ok()).unwrap();

    let site = configured(1, 2, &section);
    Ran::of(site.cluster.setups[0].subcommand(&["import", file.to_str().unwrap()])).ok();
    let site = site.serving();
    site.wait_state("paused", "may apply messages twice");
    site.act("resume");
    site.wait_caught_up();
    bus.send([structured("a", 2)]);
    site.wait_deposits("a", [1, 2]);
}
