//! A module's views: their columns, dead letters and rebuilds.

use std::sync::atomic::{AtomicBool, Ordering};

use harness::http::Request;
use harness::sse::Stream;
use harness::wait;
use serde_json::{Value, json};

use super::{Modules as _, SOON, activate, each, fixture, fund, place, serving, tally, text};
use crate::cases::assert_problem;

/// A row of `things`, as its handler puts it.
pub(super) fn thing(id: &str, name: &str) -> Value {
    json!({
        "id": id, "name": name, "amount": 9_007_199_254_740_991_i64, "is_new": true, "seen": 1_000_000_000_123_i64,
        "ratio": 0.1, "tags": ["a", "ü"], "extra": {"deep": [1, null, 0.5]}, "secret": "s",
    })
}

fn with(mut row: Value, column: &str, value: Value) -> Value {
    row[column] = value;
    row
}

#[test]
fn every_column_type_is_stored_read_back_and_queried() {
    let mut site = serving(&["script", "readers"]);
    let other = json!({
        "id": "b", "name": "Grace Hopper", "amount": -1, "is_new": false, "seen": 0, "ratio": 2, "tags": [],
        "extra": "text", "remark": "r", "secret": "s",
    });
    for row in [thing("a", "Ada Lovelace"), other, thing("gone", "")] {
        site.run("script/s", "Store", json!({"put": row}));
    }
    let noted = site.run("script/s", "Note", json!({"text": ""}));
    assert_eq!(site.row("note_counts/s", &noted)["notes"], 1);
    // Restart, so that handlers read their rows from the database.
    site.stop_and_restart();
    site.run(
        "script/s",
        "Store",
        json!({"copy": "a", "to": "copy", "remove": "gone"}),
    );
    let noted = site.run("script/s", "Note", json!({"text": ""}));

    let shown = json!({
        "id": "a", "name": "Ada Lovelace", "amount": 9_007_199_254_740_991_i64, "is_new": true,
        "seen": "2001-09-09T01:46:40.123Z", "ratio": 0.1, "tags": ["a", "ü"], "extra": {"deep": [1, null, 0.5]},
        "remark": null,
    });
    assert_eq!(site.row("things/a", &noted), shown);
    assert_eq!(
        site.row("things/copy", &noted),
        with(shown, "id", json!("copy"))
    );
    let queries = [
        ("", json!(["a", "b", "copy"])),
        ("name[search]=hopper", json!(["b"])),
        ("amount[lt]=0", json!(["b"])),
        ("is_new=true&ratio[lt]=0.2", json!(["a", "copy"])),
        ("seen[lt]=2000-01-01T00:00:00Z", json!(["b"])),
        ("tags[has]=%C3%BC", json!(["a", "copy"])),
        ("remark[is]=notnull", json!(["b"])),
        ("sort=-ratio&limit=1", json!(["b"])),
    ];
    for (query, ids) in queries {
        assert_eq!(
            each(
                &site.get(&format!("/v1/views/things?{query}"))["rows"],
                "id"
            ),
            ids,
            "{query}"
        );
    }
    assert_problem(
        &site.answer(&Request::get("/v1/views/things?secret=s")),
        400,
        "invalid-query",
    );

    // This view's handler catches the exception that `rows.get` throws for an unloaded row.
    let counted = site.row("note_counts/s", &noted);
    assert_eq!(
        (&counted["notes"], &counted["sequence"]),
        (&json!(2), &json!(6))
    );
    let millisecond = |time: &Value| {
        text(time)
            .parse::<jiff::Timestamp>()
            .unwrap()
            .as_millisecond()
    };
    assert_eq!(
        millisecond(&counted["time"]),
        millisecond(&site.history("script/s")[5]["time"])
    );
    assert_eq!(
        site.row("deposits/7", &fund(&site, "a", 7)),
        json!({"cents": 7, "account": "a"})
    );
}

#[test]
fn a_failing_handler_makes_a_dead_letter_that_is_retried_after_a_fix() {
    let site = serving(&["script", "readers"]);
    let put = |column, value| json!({"put": with(thing("x", ""), column, value)});
    let thrown = place("readers", "view");
    let table = [
        (json!({"fail": true}), &*thrown),
        (put("amount", json!("1")), "amount"),
        (put("amount", json!(0.5)), "amount"),
        (put("name", json!(null)), "name"),
        (put("seen", json!(true)), "seen"),
        (put("tags", json!([1])), "tags"),
        (put("unheard", json!(1)), "unheard"),
        (json!({"put": {"id": "x"}}), "name"),
        (
            json!({"remove": 5}),
            "`id` of table `things`: it must be a string",
        ),
        (json!({"put": thing("x", ""), "reads": 251}), "250"),
    ];
    for (index, (data, _)) in table.iter().enumerate() {
        site.run(&format!("script/{index}"), "Store", data.clone());
    }
    let held_back = site.run("script/0", "Store", json!({"put": thing("later", "")}));
    let passed = site.run(
        "script/ok",
        "Store",
        json!({"put": thing("ok", ""), "reads": 250}),
    );
    site.row("things/ok", &passed);
    site.wait_for(
        "/v1/projections/things",
        "/dead_letters",
        json!(table.len()),
    );
    let letters = site.get("/v1/projections/things/dead-letters")["dead_letters"].take();
    for letter in letters.as_array().unwrap() {
        let (_, words) = table[text(&letter["aggregate_id"]).parse::<usize>().unwrap()];
        assert!(
            text(&letter["reason"]).contains(words),
            "no {words:?} in {letter}"
        );
    }
    assert_eq!(
        each(&site.get("/v1/views/things")["rows"], "id"),
        json!(["ok"])
    );

    site.deploy(
        "readers?keep_rows=true",
        &fixture("readers").replace("if (data.fail)", "if (data.never)"),
    );
    let retried = site.ok(&Request::new(
        "POST",
        "/v1/projections/things/dead-letters/retry",
    ));
    assert_eq!(retried["failed"], table.len() - 1, "{retried}");
    site.row("things/later", &held_back);
}

/// A tally whose view multiplies amounts by `factor`, further patched by `change`.
fn scaled(factor: i64, change: &str) -> String {
    let row = format!("{{id, total: (rows.get(id)?.total ?? 0) + {factor} * data.amount}}");
    tally(
        "tally",
        &format!("view.on.tally.Added = (data, {{id}}, rows) => rows.put({row}); {change}"),
    )
}

#[test]
fn a_changed_definition_rebuilds_a_view_while_queries_and_change_streams_go_on() {
    let mut site = serving(&["tally"]);
    site.row("accounts/a", &fund(&site, "a", 1));
    site.row("tally_totals/a", &site.add("tally/a", 1));
    let mut changes = Stream::open(site.node.address, "/v1/views/tally_totals/changes", None);
    assert_eq!(changes.told().kind, "reset");

    let column = "view.columns.extra = {type: 'text', nullable: true};";
    // Each request, and the factor of the rebuilt rows.
    let steps = [
        (super::put("tally", scaled(10, "view.version = 2;")), 10),
        (
            super::put("tally", scaled(20, &format!("view.version = 2; {column}"))),
            20,
        ),
        (
            super::put(
                "tally",
                scaled(
                    30,
                    &format!("view.version = 2; {column} view.indexes = [['total']];"),
                ),
            ),
            30,
        ),
        (activate("tally", 2), 10),
        (activate("tally", 1), 1),
    ];
    let (is_done, mut sum) = (AtomicBool::new(false), 1);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            wait::until_closely("the deployments are over", SOON, || {
                for row in ["accounts/a", "tally_totals/a"] {
                    let answer = site.send_once(&Request::get(&format!("/v1/views/{row}?wait=9s")));
                    assert_eq!(answer.status, 200, "{row}: {}", answer.text());
                }
                is_done.load(Ordering::Relaxed).then_some(())
            });
        });
        for (request, factor) in &steps {
            site.ok(request);
            sum += 1;
            site.row("tally_totals/a", &site.add("tally/a", 1));
            site.wait_for("/v1/views/tally_totals/a", "/total", json!(sum * factor));
            while changes.told().kind != "reset" {}
        }
        is_done.store(true, Ordering::Relaxed);
    });
    site.add("tally/b", 1);
    while !changes.told().data.contains("\"b\"") {}

    site.deploy("tally?keep_rows=true", &scaled(100, ""));
    let added = site.add("tally/a", 1);
    assert_eq!(site.row("tally_totals/a", &added)["total"], sum + 100);
    site.stop_and_restart();
    assert_eq!(site.row("tally_totals/a", &added)["total"], sum + 100);

    // A reactivated view includes the events stored while it was removed.
    site.deploy("tally", &tally("tally", "delete m.views;"));
    let added = site.add("tally/a", 1);
    site.ok(&activate("tally", 2));
    assert_eq!(site.row("tally_totals/a", &added)["total"], (sum + 2) * 10);
}
