//! Views whose rows combine several aggregates are reproduced by a rebuild, a purge and an import.

use std::fs;

use harness::backup::{Ran, file_url, point, restore};
use harness::node::NodeSetup;
use harness::temp_dir;
use serde_json::{Value, json};

use super::bills::{
    attempt_all, billing, bills, charge, charge_many, in_store, letters, on_both_stores, purge,
    rebuild, rows,
};
use super::{Modules as _, each, item, text, transaction};

/// A view that copies a person's name into each bill's row, and fails if the person is missing.
const NAMED: &str = "m.views.named = {key: 'id', columns: {id: 'text', name: 'text'}, on: {
    person: {Named: ({name}, {id}, rows) => rows.put({id, name})},
    bill: {Charged: ({person}, {id}, rows) => rows.put({id, name: rows.get(person).name})},
}};";

#[test]
fn a_skip_outlasts_a_purge_a_rebuild_and_a_restart() {
    on_both_stores(|store| {
        let mut site = billing(store, "");
        for (bill, amount) in [("a", 10), ("a", 13), ("a", 500), ("other", 1)] {
            charge(&site, bill, "ada", amount);
        }
        assert_eq!(rows(&site, "bill_totals")[0]["total"], 10);
        let before = site.get("/v1/views/bill_totals?id=a");
        attempt_all(&site, "bill_totals", "skip");
        let wanted = [json!({"id": "a", "total": 510})];
        // Wait for this dead letter, or the purge would report having caused it.
        assert_eq!(letters(&site, "person_totals")[0]["aggregate_id"], "a");
        purge(&site, "bill/other").ok();
        assert_eq!(rows(&site, "bill_totals"), wanted);
        site.kill_and_restart();
        rebuild(&site, "bill_totals");
        assert_eq!(rows(&site, "bill_totals"), wanted);

        let counted = |view| site.get(&format!("/v1/views/{view}"))["lag"]["dead_letters"].take();
        assert_eq!(before["lag"]["dead_letters"], 1);
        assert_eq!(counted("bill_totals"), 0);
        // The skip does not apply to other views.
        assert_eq!(rows(&site, "person_totals")[0]["total"], 10);
        assert_eq!(counted("person_totals"), 1);
    });
}

#[test]
fn new_handlers_get_the_dead_letters_and_the_skipped_events() {
    on_both_stores(|store| {
        let site = billing(store, "");
        for amount in [10, 13, 500] {
            charge(&site, "a", "ada", amount);
        }
        attempt_all(&site, "bill_totals", "skip");
        site.deploy("bills", &bills("checked = (amount) => amount;"));
        site.wait_for("/v1/views/bill_totals/a", "/total", json!(523));
        site.wait_for("/v1/views/person_totals/ada", "/total", json!(523));
    });
}

#[test]
fn a_purge_leaves_the_newest_bill_of_each_person() {
    on_both_stores(|store| {
        let site = billing(store, "");
        charge(&site, "other", "nobody", 1);
        for n in 0..80 {
            charge(&site, &format!("b{n}"), &format!("p{}", n % 10), 1);
        }
        purge(&site, "bill/other").ok();
        let newest = |n| json!({"id": format!("p{n}"), "bill": format!("b7{n}")});
        let wanted: Vec<_> = (0..10).map(newest).collect();
        assert_eq!(rows(&site, "newest_bills"), wanted);
    });
}

#[test]
fn a_purge_names_the_dead_letters_that_it_makes() {
    on_both_stores(|store| {
        let site = billing(store, NAMED);
        for person in ["ada", "bob"] {
            site.run(&format!("person/{person}"), "Name", json!({"name": person}));
        }
        assert_eq!(rows(&site, "named").len(), 2);
        charge(&site, "first", "ada", 1);
        // This bill's dead letters predate the purge.
        charge(&site, "unlucky", "bob", 13);
        for view in ["bill_totals", "person_totals"] {
            assert_eq!(letters(&site, view)[0]["aggregate_id"], "unlucky");
        }

        let purged = purge(&site, "person/ada");
        purged.fails(3, "named: event 1 of bill/first");
        assert!(!format!("{purged:?}").contains("unlucky"), "{purged:?}");
        purge(&site, "bill/first").ok();
        assert_eq!(letters(&site, "named"), json!([]));
    });
}

#[test]
fn an_import_keeps_the_order_of_events_with_equal_times() {
    on_both_stores(|store| {
        let directory = temp_dir();
        let event = |source: String, kind: &str, data: Value| {
            let time = "2024-03-01T00:00:00Z";
            json!({"specversion": "1.0", "id": "1", "source": source, "type": kind, "time": time, "data": data})
        };
        let pair = |n| {
            let (person, name) = (format!("p{n}"), json!({"name": format!("Name {n}")}));
            let charge = json!({"person": person, "amount": 1});
            let named = event(format!("/person/{person}"), "Named", name);
            format!(
                "{named}\n{}\n",
                event(format!("/bill/b{n}"), "Charged", charge)
            )
        };
        let path = |name: &str| directory.path().join(name).display().to_string();
        fs::write(path("events"), (0..40).map(pair).collect::<String>()).unwrap();
        fs::write(path("bills.js"), bills(NAMED)).unwrap();
        let setup = in_store(NodeSetup::new(directory.path()), store);
        let import = ["import", &path("events"), "--module", &path("bills.js")];
        Ran::of(setup.subcommand(&import)).ok();

        let node = setup.start();
        node.wait_for("/v1/projections/named", "/whole", json!(true));
        let page = node.get("/v1/views/named?limit=100");
        assert_eq!(page["rows"].as_array().unwrap().len(), 80, "{page}");
        for row in page["rows"].as_array().unwrap() {
            assert_eq!(row["name"], format!("Name {}", &text(&row["id"])[1..]));
        }
    });
}

#[test]
fn an_import_counts_undated_events_that_lose_their_place_and_its_remedy_works() {
    const TIME: Option<&str> = Some("2024-03-01T00:00:00Z");
    let directory = temp_dir();
    let line = |source: String, kind: &str, time: Option<&str>, data: Value| {
        let event = json!({"specversion": "1.0", "source": source, "type": kind, "time": time, "data": data});
        format!("{event}\n")
    };
    let people = |time: Option<&str>| -> String {
        let named = |n: u32| {
            line(
                format!("/person/p{n}"),
                "Named",
                time,
                json!({"name": "Ada"}),
            )
        };
        (0..24).map(named).collect()
    };
    let charged = |n: u32| {
        let data = json!({"person": format!("p{n}"), "amount": 1});
        line(format!("/bill/b{n}"), "Charged", TIME, data)
    };
    let charges: String = (0..24).map(charged).collect();
    let import = |name: &str, events: String| {
        let home = directory.path().join(name);
        let path = |file: &str| home.join(file).display().to_string();
        fs::create_dir(&home).unwrap();
        fs::write(path("events"), events).unwrap();
        fs::write(path("bills.js"), bills(NAMED)).unwrap();
        let setup = NodeSetup::new(&home);
        let arguments = ["import", &path("events"), "--module", &path("bills.js")];
        let said = Ran::of(setup.subcommand(&arguments)).ok();
        (said, setup)
    };

    // Undated events at the end of the file are not reordered.
    let (said, _) = import("undated", people(None) + &charges + &people(None));
    for words in [
        "48 events have no `time`",
        "24 of them precede",
        "give each undated event a `time`",
    ] {
        assert!(said.contains(words), "{said}");
    }
    assert!(!said.contains("sort the file"), "{said}");

    let (said, setup) = import("dated", people(TIME) + &charges);
    assert!(!said.contains("rows are shared"), "{said}");
    let node = setup.start();
    node.wait_for("/v1/projections/named", "/whole", json!(true));
    let page = node.get("/v1/views/named?name=Ada");
    assert_eq!(page["rows"].as_array().unwrap().len(), 48, "{page}");
}

#[test]
fn a_restore_with_other_shards_keeps_the_order_of_transactions_or_says_that_it_cannot() {
    let directory = temp_dir();
    let url = file_url(&directory.path().join("backup"));
    let setup = |shards: u32| {
        let home = directory.path().join(shards.to_string());
        fs::create_dir(&home).unwrap();
        NodeSetup::new(&home).set("CLUSTER__SHARDS", shards)
    };
    let mut node = setup(1).set("BACKUP__URL", &url).start();
    node.deploy("bills", &bills(NAMED));
    for n in 0..20 {
        let charge = json!({"person": format!("p{n}"), "amount": 1});
        node.ok(&transaction(&[
            item(&format!("person/p{n}"), "Name", json!({"name": "Ada"})),
            item(&format!("bill/b{n}"), "Charge", charge),
        ])
        .key(&n.to_string()));
    }
    point(&mut node.client(), "end");
    node.stop();

    let setup = setup(4);
    let restored = restore(&setup, &url, &["--shards", "4"]);
    let node = setup.start();
    node.wait_for("/v1/projections/named", "/whole", json!(true));
    let failed = node.get("/v1/projections/named")["dead_letters"].take();
    assert_ne!(failed, 0);
    let said = "Events reordered: ";
    let (_, count) = restored.err.split_once(said).expect(&restored.err);
    assert!(
        count.starts_with(&format!("{failed}.")),
        "{failed} {restored:?}"
    );
}

#[test]
fn descending_pages_order_ties_by_key() {
    on_both_stores(|store| {
        let site = billing(store, "");
        charge_many(&site, 50);
        for n in (0..50).step_by(3).chain((0..50).step_by(10)) {
            charge(&site, &format!("b{n}"), "ada", 1);
        }
        let mut wanted = rows(&site, "bill_totals");
        wanted.sort_by_key(|row| -row["total"].as_i64().unwrap());
        for limit in [1, 4, 17, 100] {
            let (mut found, mut cursor) = (Vec::new(), Some(String::new()));
            while let Some(from) = cursor {
                let page = site.get(&format!(
                    "/v1/views/bill_totals?sort=-total&limit={limit}{from}"
                ));
                found.extend_from_slice(page["rows"].as_array().unwrap());
                cursor = page["next_cursor"]
                    .as_str()
                    .map(|it| format!("&cursor={it}"));
            }
            assert_eq!(
                each(&json!(found), "id"),
                each(&json!(wanted), "id"),
                "{limit}"
            );
        }
    });
}
