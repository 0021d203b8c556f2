//! Named view stores on one node: moving views, outages, and purging unused stores.

use std::fs;

use harness::cluster::SOON;
use harness::erasure::{MARKER, erase_and_start_purge, places, wait_for_only, wait_found};
use harness::http::Request;
use harness::postgres::Postgres;
use harness::wait;
use serde_json::{Value, json};

use super::bills::{bills, charge, in_store};
use super::{Modules as _, each, put, two_shards};
use crate::cases::{Fixture, assert_problem};

const IN_REPORTS: &str = "m.views.person_totals.store = 'reports';";
const STATUS: &str = "/v1/projections/person_totals";

fn or_skip<T>(server: Result<T, String>) -> Option<T> {
    server
        .map_err(|why| harness::skipped("named stores in PostgreSQL", &why))
        .ok()
}

/// Charges 1, and reads the sum that includes it.
fn next_total(site: &Fixture) -> Value {
    let reply = charge(site, "b", "ada", 1);
    site.row("person_totals/ada", &reply)["total"].take()
}

/// Charges the bill `secret`, which puts `MARKER` into `person_totals`.
fn plant(site: &Fixture) {
    charge(site, "secret", MARKER, 1);
    site.wait_for("/v1/views/person_totals", "/rows/0/id", json!(MARKER));
}

fn purge(site: &Fixture) {
    erase_and_start_purge(&mut site.node.client(), &["bill/secret"]);
    wait_for_only(&mut site.node.client(), &["bill/secret"], &[]);
}

fn holds_marker(server: &Postgres, database: &str) -> bool {
    let dump = "SELECT schema_to_xml('phalanx', false, false, '')";
    server.sql(database, dump).contains(MARKER)
}

#[test]
fn a_view_answers_from_its_old_store_until_the_new_one_is_whole() {
    let mut site = Fixture::with(two_shards);
    let refused = site.answer(&put(
        "bills",
        bills("m.views.person_totals.store = '../x';"),
    ));
    assert!(
        refused.text().contains("store must be a letter"),
        "{}",
        refused.text()
    );
    site.deploy("bills", &bills(""));
    assert_eq!(next_total(&site), 1);

    // The new store cannot be opened.
    let file = site.setup.data_dir.join("views-reports.sqlite");
    fs::create_dir(&file).unwrap();
    let with_new = format!("{IN_REPORTS} m.views.added = m.views.person_totals;");
    site.deploy("bills", &bills(&with_new));
    assert_eq!(next_total(&site), 2);
    site.kill_and_restart();
    assert_eq!(next_total(&site), 3);
    let status = site.get(STATUS);
    assert_eq!(
        [&status["store"], &status["moving_to"]],
        ["default", "reports"]
    );
    assert_problem(
        &site.send_once(&Request::get("/v1/views/added")),
        503,
        "not-ready",
    );
    assert_eq!(
        each(&site.get("/v1/projections")["unavailable"], "name"),
        json!(["added"])
    );
    wait::until("each store has its gauge", SOON, || {
        let metrics = site.node.send(&Request::get("/metrics")).text();
        let has = |rest: &str| metrics.contains(&format!("phalanx_projection_store_up{rest}"));
        (has(" 1") && has("{store=\"reports\"} 0")).then_some(())
    });

    fs::remove_dir(&file).unwrap();
    wait::until_closely("the view has moved", SOON, || {
        let has_moved = site.get(STATUS)["store"] == "reports";
        let row = site.send_once(&Request::get("/v1/views/person_totals/ada"));
        assert_eq!(row.json()["total"], 3, "{}", row.text());
        has_moved.then_some(())
    });
    assert_eq!(next_total(&site), 4);
    let listed = site.get("/v1/projections");
    assert_eq!(
        each(&listed["stores"], "name"),
        json!(["default", "reports"])
    );
    let projections = listed["projections"].as_array().unwrap().iter();
    assert_eq!(
        projections
            .filter(|it| it["name"] == "person_totals")
            .count(),
        1
    );
}

#[test]
fn a_purge_covers_every_file_and_deletes_abandoned_ones() {
    let mut site = Fixture::with(two_shards);
    site.deploy(
        "bills",
        &bills(&format!("{IN_REPORTS} m.views.newest_bills.store = 'old';")),
    );
    plant(&site);
    for file in ["views-reports.sqlite", "views-old.sqlite"] {
        wait_found(&site.setup.data_dir, file);
    }
    site.deploy(
        "bills",
        &bills(&format!("{IN_REPORTS} delete m.views.newest_bills;")),
    );
    site.stop_and_restart();
    purge(&site);
    assert_eq!(places(&site.setup.data_dir, MARKER), [""; 0]);
    assert!(!site.setup.data_dir.join("views-old.sqlite").exists());
    assert_eq!(next_total(&site), 1);
}

#[test]
fn a_purge_reaches_a_database_that_has_lost_its_last_view() {
    let Some(server) = or_skip(Postgres::shared()) else {
        return;
    };
    let database = server.database();
    let mut site = Fixture::with(|setup| {
        in_store(two_shards(setup), &server.url(&database)).set("MODULES__SAMPLES", false)
    });
    site.deploy("bills", &bills(""));
    plant(&site);
    site.deploy("bills", &bills("m.views = {};"));
    site.stop_and_restart();
    assert_eq!(site.get("/v1/projections")["projections"], json!([]));
    assert!(holds_marker(server, &database));
    purge(&site);
    assert!(!holds_marker(server, &database));
}

#[test]
fn a_purge_waits_for_a_database_that_has_left_the_settings() {
    let Some(server) = or_skip(Postgres::shared()) else {
        return;
    };
    let database = server.database();
    let mut site = Fixture::with(|setup| in_store(two_shards(setup), &server.url(&database)));
    site.deploy("bills", &bills(""));
    plant(&site);
    site.setup = in_store(site.setup.clone(), "sqlite");
    site.stop_and_restart();
    erase_and_start_purge(&mut site.node.client(), &["bill/secret"]);
    let file = format!("views-default.{database}.postgres");
    wait::until("the purge names the database", SOON, || {
        assert_eq!(
            site.get("/v1/aggregates/bill/secret/erasure")["state"],
            "erased"
        );
        let log = site.node.log();
        (log.contains(&file) && log.contains("the read models are purged")).then_some(())
    });
    assert_eq!(
        site.get("/v1/aggregates/bill/secret/erasure")["state"],
        "erased"
    );
    fs::remove_file(site.setup.data_dir.join(file)).unwrap();
    wait_for_only(&mut site.node.client(), &["bill/secret"], &[]);
}

#[test]
fn a_database_that_hangs_holds_up_no_deployment_and_no_other_store() {
    let Some(server) = or_skip(Postgres::start()) else {
        return;
    };
    let url = server.url(&server.database());
    let site = Fixture::with(|setup| two_shards(setup).set("STORES__REPORTS__URL", &url));
    site.deploy("bills", &bills(IN_REPORTS));
    assert_eq!(next_total(&site), 1);

    let frozen = server.freeze();
    let reply = charge(&site, "b", "ada", 1);
    let changes = "m.views.person_totals.version = 2; m.views.added = m.views.bill_totals;";
    site.deploy("bills", &bills(&format!("{IN_REPORTS} {changes}")));
    assert_eq!(site.row("added/b", &reply)["total"], 2);
    assert_eq!(site.answer(&Request::get("/readyz")).status, 200);
    assert_eq!(site.get(STATUS)["version"], 1);

    drop(frozen);
    site.wait_for(STATUS, "/version", json!(2));
    assert_eq!(next_total(&site), 3);
}

#[test]
fn a_database_refuses_a_second_store_under_another_url() {
    let Some(server) = or_skip(Postgres::shared()) else {
        return;
    };
    let url = server.url(&server.database());
    let mut site = Fixture::with(|setup| in_store(two_shards(setup), &url));
    site.deploy("bills", &bills(""));
    assert_eq!(next_total(&site), 1);
    let alias = url.replace("127.0.0.1", "localhost");
    site.setup = site.setup.clone().set("STORES__REPORTS__URL", alias);
    site.stop_and_restart();
    wait::until("the second store is refused", SOON, || {
        let standing = site.get("/v1/projections")["stores"][1]["standing"].to_string();
        standing.contains("/stores.reports").then_some(())
    });
    assert_eq!(next_total(&site), 2);
}

#[test]
fn a_purge_waits_for_a_database_whose_nodes_are_no_members() {
    let Some(server) = or_skip(Postgres::shared()) else {
        return;
    };
    let database = server.database();
    let url = server.url(&database);
    let mut site = Fixture::with(|setup| two_shards(setup).set("STORES__REPORTS__URL", &url));
    site.deploy("bills", &bills(IN_REPORTS));
    plant(&site);
    site.setup = site.setup.clone().set("STORES__REPORTS__NODES", 3);
    site.stop_and_restart();
    // As after a restore, the node knows the database only from its settings.
    let file = format!("views-reports.{database}.postgres");
    fs::remove_file(site.setup.data_dir.join(&file)).unwrap();
    erase_and_start_purge(&mut site.node.client(), &["bill/secret"]);
    wait::until("the purge names the database", SOON, || {
        let erasure = site.get("/v1/aggregates/bill/secret/erasure");
        assert_eq!(erasure["state"], "erased");
        site.node.log().contains(&file).then_some(())
    });
    assert!(holds_marker(server, &database));
    site.setup = site.setup.clone().set("STORES__REPORTS__NODES", 1);
    site.stop_and_restart();
    wait_for_only(&mut site.node.client(), &["bill/secret"], &[]);
    assert!(!holds_marker(server, &database));
}

#[test]
fn a_store_that_no_member_keeps_is_named() {
    let site = Fixture::with(|setup| {
        two_shards(setup)
            .set("STORES__REPORTS__URL", "postgres://u@127.0.0.1:1/unused")
            .set("STORES__REPORTS__NODES", 3)
    });
    site.deploy("bills", &bills(IN_REPORTS));
    let refusal = site
        .send_once(&Request::get("/v1/views/person_totals"))
        .text();
    assert!(
        refusal.contains("`stores.reports.nodes` = [3]"),
        "{refusal}"
    );
    let findings = site.get("/v1/doctor").to_string();
    assert!(
        findings.contains("has the store `reports` open"),
        "{findings}"
    );
    assert!(
        site.setup
            .data_dir
            .join("views-reports.unused.postgres")
            .exists()
    );
}

#[test]
fn a_move_is_announced_and_takes_the_sql_view_along() {
    let Some(server) = or_skip(Postgres::shared()) else {
        return;
    };
    let database = server.database();
    let site = Fixture::with(|setup| in_store(two_shards(setup), &server.url(&database)));
    let wait_for_sql_views = |count: &str| {
        let query = "SELECT count(*) FROM pg_views WHERE viewname = 'person_totals'";
        wait::until("the SQL view follows", SOON, || {
            (server.sql(&database, query).trim() == count).then_some(())
        });
    };
    site.deploy("bills", &bills(""));
    wait_for_sql_views("1");
    let plan = site
        .answer(&put("bills?dry_run=true", bills(IN_REPORTS)))
        .text();
    assert!(
        plan.contains("`person_totals` moves from the store `default` to `reports`"),
        "{plan}"
    );
    site.deploy("bills", &bills(IN_REPORTS));
    wait_for_sql_views("0");
    site.deploy("bills", &bills(""));
    wait_for_sql_views("1");
}
