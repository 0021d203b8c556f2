//! A view's old rows, while the rebuild for a new version is running or was declined.

use harness::cluster::Cluster;
use harness::http::Request;
use harness::live::Live;
use harness::postgres::Postgres;
use harness::{skipped, temp_dir, wait};
use serde_json::{Value, json};

use super::bills::{in_store, on_both_stores, purge};
use super::{Modules, SOON, tally, two_shards};
use crate::cases::Fixture;

const STATUS: &str = "/v1/projections/tally_totals";
const ROWS: &str = "/v1/views/tally_totals";

/// A tally whose view handler runs `first`, then adds the amount times `factor`.
fn scaled(factor: i64, first: &str, change: &str) -> String {
    let row = format!("{{id, total: (rows.get(id)?.total ?? 0) + {factor} * data.amount}}");
    let handler = format!("(data, {{id}}, rows) => {{ {first} rows.put({row}); }}");
    tally(
        "tally",
        &format!("view.on.tally.Added = {handler}; {change}"),
    )
}

/// Spins until the CPU limit on each event of [`add_zeros`], so that a rebuild outlasts the test.
const STALLS: &str = "while (data.amount === 0);";

fn add_zeros(site: &impl Modules) {
    let replies = (0..400).map(|id| (id, site.add(&format!("tally/{id}"), 0)));
    for (id, reply) in replies.collect::<Vec<_>>() {
        site.row(&format!("tally_totals/{id}"), &reply);
    }
}

fn add(site: &impl Modules) -> Value {
    site.row("tally_totals/a", &site.add("tally/a", 1))["total"].take()
}

#[test]
fn outdated_rows_follow_under_their_own_code_and_never_pass_for_the_new_version() {
    on_both_stores(|store| {
        let mut site = Fixture::with(|setup| {
            in_store(two_shards(setup), store).set("MODULES__VERIFY_SAMPLE", 0)
        });
        site.deploy("tally", &scaled(1, "", ""));
        assert_eq!(add(&site), 1);
        add_zeros(&site);

        site.deploy("tally", &scaled(10, STALLS, "view.version = 2;"));
        assert_eq!(add(&site), 2);
        site.stop_and_restart();
        assert_eq!(add(&site), 3);
        site.deploy(
            "tally",
            &scaled(100, STALLS, "view.version = 3; view.indexes = [['total']];"),
        );
        assert_eq!(add(&site), 4);
        assert_eq!(site.get(ROWS)["lag"]["outdated"], true);
        let status = site.get(STATUS);
        assert_eq!(
            json!([
                status["state"],
                status["version"],
                status["rebuild"]["version"]
            ]),
            json!(["outdated", 1, 3])
        );
        assert_eq!(
            site.answer(&Request::get("/v1/views/tally_totals/none"))
                .status,
            404
        );

        site.deploy("tally", &scaled(1, "", ""));
        site.wait_for(STATUS, "/state", json!("running"));
        assert_eq!(add(&site), 5);
        assert_eq!(site.get(ROWS)["lag"]["outdated"], false);
    });
}

#[test]
fn outdated_rows_stand_still_at_an_event_that_their_code_lacks() {
    let site = Fixture::with(|setup| two_shards(setup).set("MODULES__VERIFY_SAMPLE", 0));
    site.deploy("tally", &scaled(1, "", ""));
    assert_eq!(add(&site), 1);
    add_zeros(&site);
    let upcast = "t.events.Added.version = 2; t.events.Added.upcast = {1: (old) => old};";
    site.deploy("tally", &scaled(10, STALLS, upcast));
    site.add("tally/a", 1);
    wait::until("the view has met the event", SOON, || {
        let status = site.get(STATUS);
        let mut shards = status["shards"].as_array()?.iter();
        shards.any(|it| it["failure"].is_string()).then_some(())
    });
    let page = site.get(&format!("{ROWS}?id=a"));
    assert_eq!(page["rows"][0]["total"], 1);
    assert_eq!(page["lag"]["dead_letters"], 0);
    assert!(page["lag"]["events"].as_u64() > Some(0), "{page}");
    let report = site.get(&format!("{ROWS}?group[select]=sum:total"));
    assert_eq!(report["lag"]["outdated"], true);
    assert!(report["lag"]["events"].as_u64() > Some(0), "{report}");

    site.deploy("tally", &scaled(10, "", upcast));
    site.wait_for(STATUS, "/state", json!("running"));
    assert_eq!(add(&site), 30);
}

#[test]
fn a_grouping_uses_the_old_rows_of_a_linked_view_during_its_rebuild() {
    let linking = "m.views.tallies = {
        from: 'tally', key: 'id', columns: {id: 'text'}, row: () => ({}),
        links: {totals: {column: 'id', view: 'tally_totals'}},
    };";
    let site = Fixture::with(|setup| two_shards(setup).set("MODULES__VERIFY_SAMPLE", 0));
    site.deploy("tally", &scaled(1, "", linking));
    add_zeros(&site);
    let reply = site.add("tally/a", 1);
    site.row("tally_totals/a", &reply);
    site.row("tallies/a", &reply);
    let change = format!(
        "{linking} view.version = 2; view.columns.note = {{type: 'text', nullable: true}};"
    );
    site.deploy("tally", &scaled(10, STALLS, &change));

    let report = site.get("/v1/views/tallies?group[select]=sum:totals.total");
    assert_eq!(report["groups"][0]["sum"]["totals.total"], 1);
    assert_eq!(report["lag"]["outdated"], true);
    let by_new_column = Request::get("/v1/views/tallies?group[by]=totals.note");
    assert_eq!(site.node.client().send_once(&by_new_column).status, 503);
}

#[test]
fn a_live_query_refuses_a_link_that_a_rebuild_has_yet_to_redirect() {
    let linking = |version: u32, target: &str| {
        format!(
            "m.views.first = {{from: 'tally', key: 'id', columns: {{id: 'text'}}, row: () => ({{}})}};
            m.views.second = {{...m.views.first}};
            view.version = {version}; view.links = {{other: {{column: 'id', view: '{target}'}}}};"
        )
    };
    let site = Fixture::with(|setup| two_shards(setup).set("MODULES__VERIFY_SAMPLE", 0));
    site.deploy("tally", &scaled(1, "", &linking(1, "first")));
    add_zeros(&site);
    let queries = json!({
        "groups": format!("{ROWS}?id=0&group[by]=other.id"),
        "page": format!("{ROWS}?id=0&page[with]=other"),
    });
    let mut live = Live::open(site.node.address, &queries);
    live.expect("groups", "/result/groups/0/by/other.id", "0");
    live.expect("page", "/result/rows/0/other/id", "0");

    site.deploy("tally", &scaled(1, STALLS, &linking(2, "second")));
    for name in ["groups", "page"] {
        live.expect(name, "/problem/status", 503);
        // A stream does not repeat a problem code, so only a new stream is sure to show the current cause.
        wait::until("the link is refused", SOON, || {
            let seen = Live::open(site.node.address, &queries).expect(name, "/problem/status", 503);
            let detail = seen["problem"]["detail"].as_str()?;
            detail.contains("link to the view `first`").then_some(())
        });
    }
}

#[test]
fn a_changed_helper_gives_no_mixture_before_the_check_has_found_it() {
    let site = Fixture::with(|setup| two_shards(setup).set("MODULES__VERIFY_SAMPLE", 0));
    let version = |factor: u32, spins: u32| {
        let helper = format!(
            "const scale = (amount) => {{ for (let i = 0; i < {spins}; i++); return {factor} * amount; }};"
        );
        scaled(1, "data = {amount: scale(data.amount)};", &helper)
    };
    site.deploy("tally", &version(1, 0));
    // These events delay the background check before it reaches the one whose result differs.
    for _ in 0..200 {
        site.add("tally/a", 0);
    }
    assert_eq!(add(&site), 1);
    assert_eq!(
        site.deploy("tally", &version(10, 200_000))["rebuilds"],
        json!([])
    );
    let total = add(&site);
    assert!(total == 2 || total == 20, "{total}");
    site.wait_for(&format!("{ROWS}/a"), "/total", json!(20));
}

#[test]
fn a_query_of_a_new_column_may_be_repeated_until_the_rows_have_it() {
    let site = Fixture::with(two_shards);
    site.deploy("tally", &scaled(1, "", ""));
    assert_eq!(add(&site), 1);
    site.ok(&Request::new("POST", &format!("{STATUS}/pause")));
    let extra = "view.columns.extra = {type: 'text', nullable: true}; view.indexes = [['extra']];";
    site.deploy("tally", &scaled(1, "", extra));
    let status = |column: &str| {
        let request = Request::get(&format!("/v1/views/tally_totals?{column}=x"));
        site.send_once(&request).status
    };
    assert_eq!((status("extra"), status("unknown")), (503, 400));
    site.ok(&Request::new("POST", &format!("{STATUS}/resume")));
    wait::until("the rows have the column", SOON, || {
        (status("extra") == 200).then_some(())
    });
}

#[test]
fn kept_rows_are_reported_until_a_rebuild_and_are_not_rebuilt_for_a_skip() {
    on_both_stores(|store| {
        let mut site = Fixture::with(|setup| in_store(two_shards(setup), store));
        let fails = "if (data.amount < 0) throw new Error('negative');";
        site.deploy("tally", &scaled(1, fails, ""));
        assert_eq!(add(&site), 1);
        site.add("tally/skipped", -1);
        site.wait_for(STATUS, "/dead_letters", json!(1));
        site.ok(&Request::new(
            "POST",
            &format!("{STATUS}/dead-letters/skip"),
        ));
        site.add("tally/retried", -1);
        site.wait_for(STATUS, "/dead_letters", json!(1));
        assert_eq!(site.get(STATUS).get("kept_rows"), None);

        site.deploy("tally?keep_rows=true", &scaled(10, "", ""));
        site.wait_for(STATUS, "/dead_letters", json!(0));
        assert_eq!(add(&site), 11);
        site.stop_and_restart();
        assert_eq!(add(&site), 21);
        site.wait_for(STATUS, "/state", json!("running"));
        assert_eq!(site.get(STATUS)["kept_rows"], true);

        site.ok(&Request::new("POST", &format!("{STATUS}/rebuild")));
        site.wait_for("/v1/views/tally_totals/a", "/total", json!(30));
        assert_eq!(site.get(STATUS).get("kept_rows"), None);
    });
}

#[test]
fn a_purge_does_not_copy_outdated_rows() {
    on_both_stores(|store| {
        let site = Fixture::with(|setup| in_store(two_shards(setup), store));
        let scoped = "view.scope = 'aggregate'; t.erase = () => [];";
        site.deploy("tally", &scaled(1, "", scoped));
        site.row("tally_totals/b", &site.add("tally/b", 1));
        assert_eq!(add(&site), 1);
        site.ok(&Request::new("POST", &format!("{STATUS}/pause")));
        site.deploy("tally", &scaled(10, "", scoped));
        purge(&site, "tally/b").ok();
        assert_eq!(
            site.get("/v1/views/tally_totals")["rows"],
            json!([{"id": "a", "total": 10}])
        );
    });
}

#[test]
fn standby_nodes_serve_and_report_old_rows_and_abandoned_builds_are_dropped() {
    let server = match Postgres::shared() {
        Ok(server) => server,
        Err(why) => return skipped("outdated rows at standby nodes", &why),
    };
    let (directory, database) = (temp_dir(), server.database());
    let cluster = Cluster::started_with(directory.path(), |setup| {
        in_store(setup, &server.url(&database)).set("MODULES__VERIFY_SAMPLE", 0)
    });
    let nodes = [1, 2, 3].map(|id| cluster.node(id));
    let wait_for = |pointer, wanted: Value| {
        for node in nodes {
            node.wait_for(STATUS, pointer, wanted.clone());
        }
    };
    nodes[0].deploy("tally", &scaled(1, "", ""));
    wait_for("/whole", json!(true));
    add_zeros(nodes[0]);
    nodes[0].deploy("tally?keep_rows=true", &scaled(2, "", ""));
    wait_for("/kept_rows", json!(true));
    for version in 2..=5 {
        nodes[0].deploy(
            "tally",
            &scaled(10, STALLS, &format!("view.version = {version};")),
        );
    }
    wait_for("/rebuild/version", json!(5));
    assert_eq!(nodes.map(add), [2, 4, 6]);
    wait_for("/state", json!("outdated"));
    let tables = "SELECT count(*) FROM pg_tables WHERE tablename LIKE '%tally_totals'";
    wait::until("two builds are left", SOON, || {
        (server.sql(&database, tables).trim() == "2").then_some(())
    });
    nodes[0].deploy("tally", &scaled(100, "", ""));
    wait_for("/state", json!("running"));
    assert_eq!(nodes.map(add), [400, 500, 600]);
}
