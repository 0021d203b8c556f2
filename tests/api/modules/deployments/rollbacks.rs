//! Going back to an earlier version.

use std::time::Instant;

use harness::backup::Ran;
use harness::erasure::erase_request;
use harness::http::Request;
use harness::wait;
use serde_json::{Value, json};

use super::{
    LONG, add_to_many, assert_refused, finished_check, repeat, wait_for_total, with_helpers,
    without_sample,
};
use crate::cases::assert_problem;
use crate::modules::refusals::RAISE_ADDED;
use crate::modules::{
    Modules as _, activate, activate_with_loss, command, put, reasons, serving, tally,
};

const CLEAR: &str = "t.events.Cleared = {evolve: () => ({total: 0})}; t.commands.Clear = {decide: () => [{type: 'Cleared'}]};";

#[test]
fn refold_takes_back_a_wrong_evolve() {
    let mut site = serving(&[]);
    let version = |edit: &str| {
        with_helpers(
            "tally",
            &format!("delete view.on; view.from = 'tally'; {edit}"),
        )
    };
    site.deploy("tally", &version(""));
    site.deploy("tally", &version("weigh = it => -it;"));
    let streams = [("short", 300), ("long", LONG)];
    for (id, events) in streams {
        repeat(&site, &format!("tally/{id}"), 1, events);
        wait_for_total(&site, &format!("tally_totals/{id}"), -events);
    }
    assert_refused(&site, &activate("tally", 1), "replay-diverged", "--refold");
    Ran::asking(
        site.node.address,
        &["modules", "activate", "tally", "1", "--refold"],
    )
    .ok();
    for (id, events) in streams.into_iter().rev() {
        assert_eq!(site.state(&format!("tally/{id}"))["total"], events);
        wait_for_total(&site, &format!("tally_totals/{id}"), events);
    }
    finished_check(&site, "tally");
    site.deploy("tally", &version("// again"));
    assert_eq!(finished_check(&site, "tally")["differing"], 0);

    let doubled = version("weigh = it => 2 * it;");
    assert_refused(
        &site,
        &put("tally", &*doubled),
        "replay-diverged",
        "--refold",
    );
    site.deploy("tally?refold=true", &doubled);
    assert_eq!(site.state("tally/long")["total"], 2 * LONG);
    site.node.stop();
    let mut verify = std::process::Command::new(harness::node::binary());
    verify
        .args(["verify", "--data-dir"])
        .arg(&site.setup.data_dir);
    Ran::of(verify).ok();
}

#[test]
fn a_rollback_crosses_a_type_an_event_or_a_version_until_one_is_stored() {
    let site = without_sample();
    for (name, edit, aggregate, storing, body) in [
        (
            "kind",
            "m.aggregates.extra = t;",
            "extra/a",
            "Add",
            json!({"amount": 1}),
        ),
        ("named", CLEAR, "named/a", "Clear", json!({})),
        (
            "raised",
            RAISE_ADDED,
            "raised/a",
            "Add",
            json!({"amount": 1}),
        ),
    ] {
        site.deploy(name, &tally(name, ""));
        site.add(&format!("{name}/a"), 1);
        site.deploy(name, &tally(name, edit));
        site.ok(&activate(name, 1));
        assert_eq!(
            site.row(
                &format!("{name}_totals/a"),
                &site.add(&format!("{name}/a"), 1)
            )["total"],
            2
        );
        site.ok(&activate(name, 2));
        // Neither a dry run nor a refused rollback blocks later commands.
        site.deploy(&format!("{name}?dry_run=true"), &tally(name, ""));
        let forced = put(
            &format!("{name}?accept_loss=true&refold=true"),
            tally(name, ""),
        );
        for rollback in [activate(name, 1), forced] {
            let stored = site.send_once(&command(aggregate, storing, body.clone()));
            assert!(stored.status < 300, "{name}: {}", stored.text());
            assert_refused(&site, &rollback, "event-unreadable", "");
        }
    }
}

#[test]
fn of_a_rollback_and_a_racing_command_that_stores_a_new_event_only_one_succeeds() {
    const ROUNDS: u32 = 12;
    let site = serving(&[]);
    for round in 0..ROUNDS {
        let name = &format!("round{round}");
        let id = &format!("{name}/0000");
        site.deploy(name, &tally(name, "delete m.views;"));
        add_to_many(&site, name, 20);
        let began = Instant::now();
        site.deploy(name, &tally(name, &format!("delete m.views; {CLEAR}")));
        // Each round sends its command at a later stage of the rollback.
        let delay = began.elapsed() * round / ROUNDS;
        let (rollback, clear) = std::thread::scope(|scope| {
            let clear = scope.spawn(|| {
                wait::let_pass(delay);
                site.answer(&command(id, "Clear", json!({})))
            });
            (site.answer(&activate(name, 1)), clear.join().unwrap())
        });
        if clear.status == 200 {
            // The rollback searches for the new event twice. The sample replay in between may hit it first.
            let reasons = reasons(&rollback);
            assert!(
                reasons == ["event-unreadable"] || reasons == ["replay-diverged"],
                "{reasons:?}"
            );
        } else {
            assert_eq!(rollback.status, 200, "{}", rollback.text());
            assert_problem(&clear, 404, "unknown-command");
        }
        assert_eq!(site.state(id)["total"], i64::from(clear.status != 200));
    }
    assert_eq!(site.node.metric("phalanx_quarantines_total"), Some(0.0));
}

#[test]
fn each_of_many_versions_can_be_read_and_activated() {
    const VERSIONS: u64 = 70;
    let mut site = serving(&[]);
    let source = |version: u64| {
        tally(
            "tally",
            &format!(
                "t.commands.Add.decide = () => [{{type: 'Added', data: {{amount: {version}}}}}];"
            ),
        )
    };
    for version in 1..=VERSIONS {
        assert_eq!(site.deploy("tally", &source(version))["version"], version);
    }
    site.ok(&activate("tally", 1));
    site.kill_and_restart();
    assert_eq!(
        site.get("/v1/modules/tally")["versions"],
        (1..=VERSIONS).collect::<Value>()
    );
    for version in [1, 32, 33, 64, 65, VERSIONS] {
        let stored = site.answer(&Request::get(&format!(
            "/v1/modules/tally/versions/{version}"
        )));
        assert_eq!(stored.text(), source(version));
        site.ok(&activate("tally", version));
        let reply = site.run(
            &format!("tally/{version}"),
            "Add?state=true",
            json!({"amount": 0}),
        );
        assert_eq!(reply["state"]["total"], version);
    }
    assert_eq!(site.deploy("tally", &source(2))["version"], 2);
    assert_eq!(site.deploy("tally", &source(0))["version"], VERSIONS + 1);
}

#[test]
fn what_a_withdrawn_version_has_stored_still_counts() {
    let site = serving(&[]);
    let union = |more: &str| format!("{{oneOf: [object({{by: {{const: 'cash'}}}}), {more}]}}");
    let card = |more: &str| union(&format!("object({{by: {{const: 'card'}}, {more}}})"));
    for (name, [first, withdrawn, misfit], value) in [
        (
            "field",
            ["null", "{type: 'string'}", "integer"].map(String::from),
            json!("4"),
        ),
        (
            "member",
            [union(""), card(""), card("fee: integer")],
            json!({"by": "card"}),
        ),
    ] {
        let with = |schema: &str| {
            tally(
                name,
                &format!(
                    "for (const it of [t.commands.Add, t.events.Added]) if ({schema}) it.schema.properties.x = {schema};"
                ),
            )
        };
        site.deploy(name, &with(&first));
        site.deploy(name, &with(&withdrawn));
        site.run(
            &format!("{name}/a"),
            "Add",
            json!({"amount": 1, "x": value}),
        );
        site.ok(&activate_with_loss(name, 1));
        assert_refused(&site, &put(name, with(&misfit)), "schema-changed", "`/x`");
        site.deploy(name, &with(&format!("{withdrawn} /* corrected */")));
    }
}

#[test]
fn a_shared_row_loses_what_a_withdrawn_version_made_of_an_erased_aggregate() {
    let site = serving(&[]);
    let sum = "t.erase = () => []; view.keepsErased = true;
        view.on.tally.Added = (data, _, rows) => rows.put({id: 'all', total: (rows.get('all')?.total ?? 0) + scale(data.amount)});";
    site.deploy("tally", &with_helpers("tally", sum));
    site.add("tally/kept", 10);
    site.deploy(
        "tally",
        &with_helpers("tally", &format!("{sum} scale = it => it == 3 ? 300 : it;")),
    );
    finished_check(&site, "tally");
    site.add("tally/gone", 3);
    wait_for_total(&site, "tally_totals/all", 310);
    site.ok(&erase_request("tally/gone"));
    site.ok(&activate("tally", 1));
    wait_for_total(&site, "tally_totals/all", 10);
}
