//! A module's `erase`, its cascades, `onErased`, and the purge.

use harness::erasure::{
    MARKER, erase_and_start_purge, erase_request, keeping_copies, places, wait_for_only, wait_found,
};
use harness::http::Request;
use harness::temp_dir;
use serde_json::{Value, json};

use super::effects::{set_off, with_replies};
use super::{Modules as _, command, each, fixture, patched, serving, subscribe};
use crate::cases::{Fixture, assert_problem};

fn wait_erased(site: &Fixture, aggregate: &str) {
    site.wait_for(
        &format!("/v1/aggregates/{aggregate}/events"),
        "/code",
        json!("aggregate-erased"),
    );
}

#[test]
fn erase_refuses_or_cascades_and_effects_erase_now_or_later() {
    let site = serving(&["tally"]);
    site.deploy(
        "script",
        &site.importing(&fixture("script"), "rust", &["customer"]),
    );
    let plan = |id: &str, outcome: Value| {
        site.run(
            &format!("script/{id}"),
            "PlanErasure",
            json!({"outcome": outcome}),
        )
    };
    site.add("tally/a", 1);
    assert_problem(
        &site.answer(&erase_request("tally/a")),
        409,
        "erasure-refused",
    );
    plan("kept", json!({"rejection": "it is in use"}));
    let refused = site.answer(&erase_request("script/kept"));
    assert_problem(&refused, 409, "erasure-refused");
    assert!(
        refused.text().contains("it is in use"),
        "{}",
        refused.text()
    );
    plan("broken", json!("neither effects nor a rejection"));
    assert_problem(
        &site.answer(&erase_request("script/broken")),
        500,
        "module-failed",
    );
    assert_eq!(site.state("script/broken")["notes"], json!([]));

    site.run(
        "customer/ada",
        "RegisterCustomer?wait=9s",
        json!({"name": "Ada", "email": "ada@example.com"}),
    );
    let claim = json!([with_replies(json!({"claim": "names", "value": "ada"}))]);
    set_off(&site, "parent", claim.clone());
    plan("child", json!([]));
    plan(
        "parent",
        json!([{"erase": "script", "id": "child"}, {"erase": "customer", "id": "ada"}, {"release": "names", "value": "ada"}]),
    );
    assert_eq!(
        site.ok(&Request::new(
            "POST",
            "/v1/aggregates/script/parent/erase?wait=9s"
        ))["settled"],
        true
    );
    for aggregate in ["script/parent", "script/child", "customer/ada"] {
        wait_erased(&site, aggregate);
    }
    assert_problem(
        &site.answer(&command("script/parent", "Ignore", json!({}))),
        410,
        "aggregate-erased",
    );

    plan("target", json!([]));
    set_off(&site, "a", claim);
    for effect in [
        json!({"erase": "script", "id": "target"}),
        json!({"erase": "script", "id": "kept"}),
        json!({"send": "script", "id": "target", "command": "Ignore"}),
    ] {
        set_off(&site, "a", json!([with_replies(effect)]));
    }
    assert_eq!(
        site.state("script/a")["notes"],
        json!([
            "done",
            "done",
            "rejected:erasure-refused",
            "rejected:aggregate-erased"
        ])
    );

    let timers = || site.get("/v1/effects")["totals"]["timers"].take();
    set_off(&site, "a", json!([{"eraseAt": 3_600_000}]));
    assert_eq!(timers(), 1);
    set_off(&site, "a", json!([{"eraseAt": null}]));
    assert_eq!(timers(), 0);
    site.run("script/a", "Run", json!({"effects": [{"eraseAt": 50}]}));
    wait_erased(&site, "script/a");
}

#[test]
fn readers_hear_of_an_erasure_and_a_purge_leaves_no_byte() {
    let backup = temp_dir();
    let mut site = Fixture::with(|setup| keeping_copies(setup, backup.path()));
    for name in ["script", "readers"] {
        site.deploy(name, &fixture(name));
    }
    let secret = [MARKER; 8].join(" ");
    for _ in 0..3 {
        site.run("script/ada", "Note", json!({"text": secret}));
    }
    // `things` has no `onErased`.
    let stored = site.run(
        "script/ada",
        "Store",
        json!({"put": super::views::thing("ada", &secret)}),
    );
    assert_eq!(site.row("things/ada", &stored)["name"], secret);
    assert_eq!(site.row("note_counts/ada", &stored)["notes"], 3);
    let other = site.run("script/bob", "Note", json!({"text": "bystander"}));
    site.stop_and_restart();
    wait_found(&site.setup.data_dir, "views.sqlite");
    wait_found(backup.path(), "segment");

    site.ok(&erase_request("script/ada"));
    site.wait_for("/v1/views/note_counts/ada", "/code", json!("row-not-found"));
    let mut http = site.node.client();
    erase_and_start_purge(&mut http, &["script/ada"]);
    wait_for_only(&mut http, &["script/ada"], &[]);
    for path in [&site.setup.data_dir, backup.path()] {
        assert_eq!(places(path, MARKER), [""; 0]);
    }

    site.kill_and_restart();
    assert_eq!(site.row("note_counts/bob", &other)["notes"], 1);
    assert_eq!(site.get("/v1/views/things")["rows"], json!([]));
    site.ok(&subscribe("all", "notes"));
    let mut told = each(&site.pull("all", 2), "data")
        .as_array()
        .unwrap()
        .clone();
    told.sort_by_key(|data| data["script"].to_string());
    assert_eq!(
        told,
        [
            json!({"script": "ada"}),
            json!({"script": "bob", "notes": ["bystander"]})
        ]
    );
    // The deployment's sample replay skips purged records.
    assert_eq!(
        site.deploy("script", &(fixture("script") + "\n"))["version"],
        2
    );
}

#[test]
fn a_cascade_erases_an_id_that_has_only_rejected_a_command_but_no_unused_one() {
    let site = serving(&["script"]);
    let refusal =
        json!({"send": "script", "id": "ada", "command": "Refuse", "body": {"name": MARKER}});
    set_off(&site, "a", json!([refusal]));
    for id in ["unused", "unused", "ada"] {
        set_off(
            &site,
            "a",
            json!([with_replies(json!({"erase": "script", "id": id}))]),
        );
    }
    let not_found = "rejected:aggregate-not-found";
    assert_eq!(
        site.state("script/a")["notes"],
        json!([not_found, not_found, "done"])
    );
    wait_erased(&site, "script/ada");
}

#[test]
fn a_cascade_may_have_more_effects_than_a_command() {
    let site = serving(&[]);
    let cascade = "m.aggregates.person.erase = () =>
        Array.from({length: 1001}, (_, n) => ({erase: 'bill', id: `b${n}`}));";
    site.deploy("bills", &patched(&fixture("bills"), cascade));
    site.run("person/ada", "Name", json!({"name": "Ada"}));
    let bills = ["bill/b0", "bill/b1000"];
    for bill in bills {
        site.run(bill, "Charge", json!({"person": "ada", "amount": 1}));
    }
    site.ok(&erase_request("person/ada"));
    for bill in bills {
        wait_erased(&site, bill);
    }
}
