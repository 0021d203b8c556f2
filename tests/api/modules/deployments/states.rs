//! States under an `evolve` that changed without a new `stateVersion`, and the background check that finds them.

use harness::backup::Ran;
use harness::sse::Stream;
use serde_json::json;

use super::{
    LONG, add_to_many, assert_refused, check, finished_check, repeat, until_overlapping,
    wait_for_total, with_helpers, without_sample,
};
use crate::cases::Fixture;
use crate::modules::{Modules as _, put, reasons, two_shards};

const HALVE_TENS: &str = "weigh = it => it === 10 ? 5 : it;";
const UNVERIFIED: &str = "phalanx_unverified_aggregates";

#[test]
fn a_helper_that_matters_only_for_the_last_of_many_aggregates_leaves_no_mixture() {
    for sample in [1000, 0] {
        let site = Fixture::with(|setup| two_shards(setup).set("MODULES__VERIFY_SAMPLE", sample));
        site.deploy("tally", &with_helpers("tally", ""));
        add_to_many(&site, "tally", 1199);
        repeat(&site, "tally/last", 10, 300);
        let answer = site.answer(&put("tally", with_helpers("tally", HALVE_TENS)));
        if answer.status == 409 && sample > 0 {
            assert_eq!(reasons(&answer), ["replay-diverged"]);
            assert_eq!(site.state("tally/last")["total"], 3000);
            continue;
        }
        // Using the stale snapshot at event 256 would give 2780.
        assert_eq!(site.state("tally/last")["total"], 1500, "{}", answer.text());
        let check = finished_check(&site, "tally");
        assert_eq!(
            [&check["percent"], &check["aggregates"], &check["differing"]],
            [100, 1200, 1]
        );
        assert!(
            check["findings"][0].to_string().contains("tally/last"),
            "{check}"
        );
        assert!(site.node.metric("phalanx_state_differences_total") >= Some(1.0));
        let shown = Ran::asking(site.node.address, &["modules", "show", "tally"]).ok();
        assert!(shown.contains("tally/last"), "{shown}");
        assert_eq!(site.get("/v1/modules")["modules"][0].get("check"), None);
    }
}

#[test]
fn the_sample_has_the_newest_aggregate() {
    let site = Fixture::with(|setup| two_shards(setup).set("MODULES__VERIFY_SAMPLE", 8));
    site.deploy("tally", &with_helpers("tally", ""));
    add_to_many(&site, "tally", 300);
    site.add("tally/015x", 10);
    let halved = put("tally", with_helpers("tally", HALVE_TENS));
    assert_refused(&site, &halved, "replay-diverged", "015x");
}

#[test]
fn a_check_counts_every_difference_names_twenty_and_outlasts_a_restart() {
    let mut site = without_sample();
    site.deploy("tally", &with_helpers("tally", ""));
    add_to_many(&site, "tally", 50);
    let reply = site.deploy("tally", &with_helpers("tally", "weigh = it => 2 * it;"));
    assert_eq!(reply["sampled"], 0);
    for _ in 0..2 {
        let check = finished_check(&site, "tally");
        assert_eq!(check["differing"], 50, "{check}");
        assert_eq!(check["findings"].as_array().unwrap().len(), 20);
        site.deploy("other", &with_helpers("other", ""));
        site.kill_and_restart();
    }
}

#[test]
fn a_resident_long_stream_is_unverified_until_it_reloads_the_replayed_state() {
    let mut site = without_sample();
    until_overlapping(|name| {
        let id = format!("{name}/long");
        site.deploy(name, &with_helpers(name, ""));
        repeat(&site, &id, 10, LONG);
        site.deploy(name, &with_helpers(name, HALVE_TENS));
        site.add(&id, 1);
        let unverified = site.node.metric(UNVERIFIED);
        let was_mixed = site.state(&id)["total"] != 5 * LONG + 1;
        // Sample again: until the new snapshot is on disk, the read itself can mark the stream unverified.
        let unverified = [unverified, site.node.metric(UNVERIFIED)];
        assert!(
            !was_mixed || unverified.contains(&Some(1.0)),
            "{unverified:?}"
        );
        // Trigger the next snapshot, which must not count as verified.
        repeat(&site, &id, 1, 299);

        finished_check(&site, name);
        for more in 1..=2 {
            let reply = site.run(&id, "Add?state=true", json!({"amount": 1}));
            assert_eq!(reply["state"]["total"], 5 * LONG + 300 + more);
            let past = site.get(&format!("/v1/aggregates/{id}?at_sequence={LONG}"));
            assert_eq!(past["state"]["total"], 5 * LONG);
            assert_eq!(site.node.metric(UNVERIFIED), Some(0.0));
            site.stop_and_restart();
        }
        was_mixed
    });
}

#[test]
fn a_crash_after_the_check_does_not_bring_back_a_state_of_the_old_code() {
    const EVENTS: i64 = 8 * LONG;
    let mut site = without_sample();
    site.deploy("tally", &with_helpers("tally", "delete m.views;"));
    repeat(&site, "tally/long", 10, EVENTS);
    // A clean stop flushes the old code's snapshot to disk. The crash below loses the one that replaces it.
    site.stop_and_restart();
    let halved = format!("delete m.views; {HALVE_TENS}");
    site.deploy("tally", &with_helpers("tally", &halved));
    finished_check(&site, "tally");
    site.kill_and_restart();
    assert_eq!(site.state("tally/long")["total"], 5 * EVENTS);
}

/// Changes the helpers of `evolve` and the view, then interrupts the resulting background check.
fn check_outlasts(interrupt: fn(&mut Fixture, &str, &str)) {
    let mut site = without_sample();
    until_overlapping(|name| {
        let (id, row) = (format!("{name}/long"), format!("{name}_totals/long"));
        site.deploy(name, &with_helpers(name, ""));
        add_to_many(&site, name, 200);
        site.row(&row, &repeat(&site, &id, 10, LONG));
        let edited = with_helpers(name, &format!("{HALVE_TENS} scale = weigh;"));
        site.deploy(name, &edited);
        let was_running = check(&site, name)["state"] != "done";
        interrupt(&mut site, name, &edited);
        let check = finished_check(&site, name);
        assert_eq!(site.state(&id)["total"], 5 * LONG, "{check}");
        wait_for_total(&site, &row, 5 * LONG);
        was_running
    });
}

#[test]
fn a_check_outlasts_a_kill() {
    check_outlasts(|site, _, _| site.kill_and_restart());
}

#[test]
fn a_check_outlasts_a_deployment_that_changes_nothing_more() {
    check_outlasts(|site, name, source| drop(site.deploy(name, &format!("{source}// again"))));
}

#[test]
fn an_open_watch_gets_the_state_that_the_background_replay_gives() {
    let site = without_sample();
    site.deploy("tally", &with_helpers("tally", ""));
    repeat(&site, "tally/long", 1, LONG);
    let mut watch = Stream::open(site.setup.address, "/v1/aggregates/tally/long/watch", None);
    assert_eq!(watch.told().json()["state"]["total"], LONG);
    site.deploy("tally", &with_helpers("tally", "weigh = it => 2 * it;"));
    assert_eq!(watch.told().json()["state"]["total"], 2 * LONG);
}
