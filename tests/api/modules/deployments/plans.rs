//! A deployment shows which states and views it changes.

use harness::backup::Ran;
use serde_json::json;

use super::{LONG, add_to_many, assert_refused, finished_check, repeat, with_helpers};
use crate::cases::Fixture;
use crate::modules::{Modules as _, each, put, reasons, serving, tally};

const COUNTING: &str = "t.initial = {total: 0, count: 0};
    t.events.Added.evolve = (it, data) => ({total: it.total + weigh(data.amount), count: it.count + 1});";
const NEGATED: &str = "weigh = it => -it;";

#[test]
fn a_field_that_is_only_added_needs_no_refold() {
    let site = serving(&[]);
    site.deploy("tally", &with_helpers("tally", ""));
    repeat(&site, "tally/long", 1, LONG);
    let reply = site.deploy("tally", &with_helpers("tally", COUNTING));
    let fields = &reply["plan"]["states"][0]["fields"];
    assert_eq!(each(fields, "path"), json!(["/count"]));
    assert_eq!(fields[0]["change"], "added");
    assert_eq!(site.state("tally/long")["count"], LONG);
    assert_eq!(finished_check(&site, "tally")["findings"], json!([]));
}

#[test]
fn an_added_field_hides_no_change_outside_the_sample() {
    let site = Fixture::with(|setup| {
        setup
            .set("CLUSTER__SHARDS", 1)
            .set("MODULES__VERIFY_SAMPLE", 1)
    });
    site.deploy("tally", &with_helpers("tally", ""));
    site.add("tally/rare", 10);
    site.add("tally/newest", 1);
    site.deploy(
        "tally",
        &with_helpers("tally", &format!("{COUNTING} weigh = it => it % 10;")),
    );
    let findings = finished_check(&site, "tally")["findings"].to_string();
    assert!(
        findings.contains("tally/rare") && !findings.contains("tally/newest"),
        "{findings}"
    );
}

#[test]
fn a_field_that_is_no_longer_cleared_is_not_an_addition() {
    let site = serving(&[]);
    let version = |cleared: &str| {
        tally(
            "tally",
            &format!(
                "t.events.Added.evolve = (it, data) => data.amount ? {{...it, held: true}} : {cleared};"
            ),
        )
    };
    site.deploy("tally", &version("{total: 0}"));
    site.add("tally/a", 1);
    site.add("tally/a", 0);
    assert_refused(
        &site,
        &put("tally", version("it")),
        "replay-diverged",
        "`/held`",
    );
}

#[test]
fn a_refusal_and_a_dry_run_show_each_changed_field_once_with_both_values() {
    let site = serving(&[]);
    site.deploy("tally", &with_helpers("tally", ""));
    add_to_many(&site, "tally", 8);
    let edited = with_helpers("tally", &[COUNTING, NEGATED].concat());
    let refused = site.answer(&put("tally", &*edited));
    assert_eq!(reasons(&refused), ["replay-diverged"]);
    for answer in [
        refused.json(),
        site.deploy("tally?dry_run=true&refold=true", &edited),
    ] {
        let states = &answer["plan"]["states"][0];
        assert_eq!(each(&states["fields"], "path"), json!(["/total", "/count"]));
        let total = &states["fields"][0];
        assert_eq!(total["aggregates"], states["compared"]);
        assert_eq!(total["example"]["before"], "1");
        assert_eq!(total["example"]["after"], "-1");
    }
}

#[test]
fn the_check_of_a_refold_counts_by_field_and_stores_no_values() {
    let site = serving(&[]);
    let keyed = "t.events.Added.evolve = (it, {amount}) => ({total: weigh(amount), by: {['user' + amount]: weigh(amount)}});";
    site.deploy("tally", &with_helpers("tally", keyed));
    add_to_many(&site, "tally", 3);
    site.run("tally/same", "Remind", json!({}));
    site.deploy(
        "tally?refold=true",
        &with_helpers("tally", &[keyed, NEGATED].concat()),
    );
    let check = finished_check(&site, "tally");
    assert_eq!(check["differing"], 3);
    assert_eq!(check["findings"], json!([]));
    let fields =
        ["/by/*", "/total"].map(|path| json!({"path": path, "change": "changed", "aggregates": 3}));
    assert_eq!(
        check["states"],
        json!([{"aggregate_type": "tally", "compared": 4, "changed": 3, "fields": fields}])
    );
    let shown = Ran::asking(site.node.address, &["modules", "show", "tally"]).ok();
    assert!(shown.contains("/total changes in 3"), "{shown}");
}

#[test]
fn a_plan_counts_the_events_of_a_rebuild_and_says_where_old_rows_stop() {
    let site = serving(&["tally"]);
    add_to_many(&site, "tally", 5);
    let edited = tally(
        "tally",
        "view.version = 2; t.events.Cleared = {evolve: it => it};",
    );
    assert_eq!(
        site.deploy("tally?dry_run=true", &edited)["plan"]["views"],
        json!([{"name": "tally_totals", "module": "tally", "events": 5, "estimated": false, "stops_at": ["tally/Cleared"]}])
    );
}

#[test]
fn refold_rebuilds_the_views_that_its_refusal_has_named() {
    let site = serving(&[]);
    let views = "m.aggregates.other = {...t, events: {...t.events, Added: {...t.events.Added, evolve: it => it}}};
        const of = (from) => ({from, columns: {total: 'integer'}});
        m.views = {changed: of('tally'), first: of('other'), second: of('other'), third: of('other')};";
    site.deploy("tally", &with_helpers("tally", views));
    site.add("tally/a", 1);
    site.add("other/a", 1);
    let edited = with_helpers("tally", &[views, NEGATED].concat());
    let refused = site.answer(&put("tally", &*edited)).json();
    assert_eq!(each(&refused["plan"]["views"], "name"), json!(["changed"]));
    let deployed = site.deploy("tally?refold=true", &edited);
    assert_eq!(deployed["plan"], refused["plan"]);
    assert_eq!(finished_check(&site, "tally")["views"], json!([]));
    super::wait_for_total(&site, "changed/a", -1);
}
