//! Views reflect code changes even without a new `version`.

use harness::backup::Ran;
use harness::contracts::reading;
use harness::temp_dir;
use serde_json::{Value, json};

use super::{add_to_many, finished_check, repeat, wait_for_total, with_helpers, without_sample};
use crate::cases::Fixture;
use crate::modules::bills::{bills, build_of, charge, rebuild};
use crate::modules::{Modules as _, fixture, serving, subscribe, tally, text};

const HUNDREDFOLD: &str = "view.on.tally.Added = (data, {id}, rows) => rows.put({id, total: (rows.get(id)?.total ?? 0) + data.amount * 100});";
const READER: &str = "export default {api: 3, views: {
    states: {from: 'tally', key: 'id', columns: {id: 'text', total: 'integer'}},
    sums: {key: 'id', columns: {id: 'text', total: 'integer'}, on: {tally: {
      Added: (data, {id}, rows) => rows.put({id, total: (rows.get(id)?.total ?? 0) + data.amount}),
    }}},
}};";

#[test]
fn a_changed_handler_rebuilds_its_view() {
    let site = serving(&["tally"]);
    site.row("tally_totals/a", &site.add("tally/a", 5));
    for target in ["tally?dry_run=true", "tally"] {
        assert_eq!(site.get("/v1/views/tally_totals/a")["total"], 5);
        let reply = site.deploy(target, &tally("tally", HUNDREDFOLD));
        assert_eq!(reply["rebuilds"], json!(["tally_totals"]));
        assert_eq!(reply["warnings"], json!([]));
    }
    let added = site.add("tally/b", 5);
    let fresh = format!("/v1/views/tally_totals?after={}", text(&added["position"]));
    site.wait_for(&fresh, "/lag/outdated", json!(false));
    assert_eq!(site.row("tally_totals/b", &added)["total"], 500);
    wait_for_total(&site, "tally_totals/a", 500);
}

#[test]
fn a_deployment_warns_of_a_view_that_fails_on_stored_events() {
    let site = serving(&["tally"]);
    site.add("tally/a", 5);
    let states = |more: &str| {
        let view = format!(
            "{{from: 'tally', key: 'id', columns: {{id: 'text', total: 'integer'}}, {more}}}"
        );
        let source = format!("export default {{api: 3, views: {{states: {view}}}}};");
        reading(&source, "tally")
    };
    assert_eq!(site.deploy("reader", &states(""))["warnings"], json!([]));

    let wrong_type = states("row: (state, {id}) => ({id, total: 'many'})");
    let typo =
        "view.on.tally.Added = (data, {id}, rows) => rows.put({id, total: data.amout.cents});";
    let new_view = reading(&READER.replace("data.amount", "data.amout.cents"), "tally");
    for (target, source, view) in [
        ("reader?dry_run=true", wrong_type, "`states`"),
        ("reader?dry_run=true", new_view, "`sums`"),
        ("tally", tally("tally", typo), "`tally_totals`"),
    ] {
        let reply = site.deploy(target, &source);
        let warning = reply["warnings"][0].as_str().unwrap_or_default();
        assert!(
            warning.contains(view) && warning.contains("fails on event 1 of tally/a"),
            "{reply}"
        );
    }
    // The active version fails as well now, so the next deployment is not to blame.
    let still_failing = tally("tally", &typo.replace("cents", "euros"));
    assert_eq!(site.deploy("tally", &still_failing)["warnings"], json!([]));
}

#[test]
fn an_upcaster_that_corrects_one_event_reaches_the_state_and_every_modules_views() {
    let upcasting = |body: &str, more: &str| {
        let event = format!("{{version: 2, upcast: {{1: (data, meta) => {body}}}}}");
        with_helpers(
            "tally",
            &format!("Object.assign(t.events.Added, {event}); {more}"),
        )
    };
    let corrected = "meta.id === 'a' && meta.sequence === 21 ? {amount: 1099} : data";
    let by_helper = |body| {
        upcasting(
            "fix(data, meta)",
            &format!("const fix = (data, meta) => {body};"),
        )
    };
    for (before, after) in [
        (upcasting("data", ""), upcasting(corrected, "")),
        (by_helper("data"), by_helper(corrected)),
    ] {
        let site = without_sample();
        site.deploy("tally", &with_helpers("tally", ""));
        repeat(&site, "tally/a", 5, 20);
        site.add("tally/a", 100_000);
        site.deploy("tally", &before);
        site.deploy("reader", &reading(READER, "tally"));
        for (source, total) in [(before, 100_100), (after, 1199)] {
            site.deploy("tally", &source);
            assert_eq!(site.state("tally/a")["total"], total);
            for row in ["tally_totals/a", "states/a", "sums/a"] {
                wait_for_total(&site, row, total);
            }
        }
    }
}

#[test]
fn a_changed_helper_rebuilds_only_the_scoped_views_that_it_affects() {
    let site = without_sample();
    let scoped = |edit: &str| with_helpers("tally", &format!("view.scope = 'aggregate'; {edit}"));
    site.deploy("tally", &scoped(""));
    site.deploy("reader", &reading(READER, "tally"));
    repeat(&site, "tally/a", 1, 300);
    let reply = site.add("tally/a", 10);
    for row in ["tally_totals/a", "states/a", "sums/a"] {
        site.row(row, &reply);
    }
    let unaffected = build_of(&site, "sums");
    site.deploy("tally", &scoped("scale = it => it % 10;"));
    assert_eq!(
        finished_check(&site, "tally")["views"],
        json!(["tally_totals"])
    );
    wait_for_total(&site, "tally_totals/a", 300);
    site.deploy("tally", &scoped("weigh = scale = it => it % 10;"));
    wait_for_total(&site, "states/a", 300);
    assert_eq!(build_of(&site, "sums"), unaffected);
}

#[test]
fn a_helper_that_matters_only_for_a_total_over_all_shards_rebuilds_it() {
    let site = serving(&[]);
    let capped = |cap: u32| {
        let handler = "(data, _, rows) => rows.put({id: 'all', total: cap((rows.get('all')?.total ?? 0) + data.amount)})";
        tally(
            "tally",
            &format!("const cap = it => Math.min(it, {cap}); view.on.tally.Added = {handler};"),
        )
    };
    site.deploy("tally", &capped(1000));
    add_to_many(&site, "tally", 300);
    wait_for_total(&site, "tally_totals/all", 300);
    site.deploy("tally", &capped(299));
    wait_for_total(&site, "tally_totals/all", 299);
}

#[test]
fn a_helper_that_matters_only_for_a_join_of_two_types_rebuilds_it() {
    let joining = |label: &str| {
        let source = format!(
            "const label = name => {label};
            export default {{api: 3, views: {{labels: {{key: 'id', columns: {{id: 'text', name: 'text'}}, keepsErased: true, on: {{
              person: {{Named: ({{name}}, {{id}}, rows) => rows.put({{id, name}})}},
              bill: {{Charged: ({{person}}, {{id}}, rows) => {{
                const known = rows.get(person);
                if (known) rows.put({{id, name: label(known.name)}});
              }}}},
            }}}}}}}};"
        );
        reading(&source, "bills")
    };
    let site = Fixture::new();
    site.deploy("bills", &bills(""));
    site.deploy("joins", &joining("name"));
    // A shard-by-shard rebuild would see the bill before its person.
    let [person, bill] =
        [(3, "person"), (0, "bill")].map(|(shard, kind)| harness::client::id_in(shard, kind, kind));
    let named = site.run(&format!("person/{person}"), "Name", json!({"name": "Ada"}));
    site.row(&format!("labels/{person}"), &named);
    let row = format!("labels/{bill}");
    assert_eq!(
        site.row(&row, &charge(&site, &bill, &person, 1))["name"],
        "Ada"
    );
    site.deploy("joins", &joining("name.toUpperCase()"));
    site.wait_for(&format!("/v1/views/{row}"), "/name", json!("ADA"));
}

#[test]
fn a_comment_rebuilds_nothing() {
    let site = serving(&["bills", "owned"]);
    // The amount 13 causes dead letters, whose line numbers the added comment shifts.
    for amount in 1..=20 {
        charge(&site, &format!("b{}", amount % 7), "ada", amount);
    }
    let builds = || {
        [
            "bill_totals",
            "person_totals",
            "newest_bills",
            "bill_states",
            "bill_lines",
            "open_bills",
        ]
        .map(|view| {
            let target = format!("/v1/projections/{view}");
            site.wait_for(&target, "/whole", json!(true));
            site.wait_for(&target, "/state", json!("running"));
            build_of(&site, view)
        })
    };
    let before = builds();
    for name in ["bills", "owned"] {
        let reply = site.deploy(name, &format!("// A comment.\n{}", fixture(name)));
        let check = finished_check(&site, name);
        let found = json!([
            reply["rebuilds"],
            check["views"],
            check["findings"],
            check["differing"]
        ]);
        assert_eq!(found, json!([[], [], [], 0]));
    }
    assert_eq!(builds(), before);
}

#[test]
fn kept_rows_are_marked_until_the_next_rebuild() {
    let (mut site, directory) = (without_sample(), temp_dir());
    for (name, edit) in [
        ("handler", HUNDREDFOLD),
        ("helper", "scale = it => it * 100;"),
    ] {
        let (id, view) = (format!("{name}/a"), format!("{name}_totals"));
        let row = format!("{view}/a");
        let mark = |site: &Fixture| {
            site.get(&format!("/v1/projections/{view}"))
                .get("kept_rows")
                .cloned()
        };
        site.deploy(name, &with_helpers(name, ""));
        site.row(&row, &site.add(&id, 5));
        assert_eq!(mark(&site), None);

        let file = directory.path().join(format!("{name}.js"));
        std::fs::write(&file, with_helpers(name, edit)).unwrap();
        Ran::asking(
            site.node.address,
            &["deploy", file.to_str().unwrap(), "--keep-rows"],
        )
        .ok();
        finished_check(&site, name);
        site.deploy(name, &with_helpers(name, &format!("{edit} // again")));
        finished_check(&site, name);
        site.kill_and_restart();
        assert_eq!(site.row(&row, &site.add(&id, 5))["total"], 505, "{name}");
        assert_eq!(mark(&site), Some(Value::Bool(true)), "{name}");

        rebuild(&site, &view);
        wait_for_total(&site, &row, 1000);
        assert_eq!(mark(&site), None, "{name}");
    }
}

#[test]
fn a_view_of_a_state_keeps_no_rows() {
    let site = serving(&[]);
    site.deploy("tally", &with_helpers("tally", ""));
    site.deploy("reader", &reading(READER, "tally"));
    site.row("states/a", &site.add("tally/a", 5));
    let hundredfold = with_helpers("tally", "weigh = it => it * 100;");
    site.deploy("tally?refold=true&keep_rows=true", &hundredfold);
    site.add("tally/a", 1);
    wait_for_total(&site, "states/a", 600);
    assert_eq!(site.get("/v1/projections/states").get("kept_rows"), None);
}

#[test]
fn no_message_has_a_state_from_the_snapshot_of_former_code() {
    const TOTALS: &str = "feed.withState = true;
        feed.on.tally.Added = ({amount}, _, {total}) => amount === 7 ? {type: 'added', data: {amount: total}} : null;";
    let site = without_sample();
    site.deploy("tally", &with_helpers("tally", TOTALS));
    site.ok(&subscribe("worker", "tally_feed"));
    // The background check comes to the long stream last.
    add_to_many(&site, "tally", 2000);
    repeat(&site, "tally/z", 2, 2000);
    site.add("tally/z", 7);
    assert_eq!(site.pull("worker", 1)[0]["data"]["amount"], 4007);
    let changed = format!("{TOTALS} weigh = it => it === 2 ? 3 : it;");
    site.deploy("tally", &with_helpers("tally", &changed));
    site.add("tally/z", 7);
    assert_eq!(site.pull("worker", 1)[0]["data"]["amount"], 6014);
}
