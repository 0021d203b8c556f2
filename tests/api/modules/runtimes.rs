//! A version keeps the runtime that it was deployed under, and new source gets the newest.

use std::fs;

use harness::backup::{self, Ran};
use harness::node::NodeSetup;
use serde_json::{Value, json};

use super::{Modules as _, assert_refused, post, put, reasons, serving, tally, text};
use crate::cases::Fixture;

/// An aggregate as `type/id`, and the name and data of its event.
pub(crate) type Event<'a> = (&'a str, &'a str, Value);

/// Imports `modules`, by name and source, with `events` as release 0.6.0 has exported them. A module so has the first
/// runtime if it has one of the events, or an `api` below 3.
pub(crate) fn import(
    setup: NodeSetup,
    modules: &[(&str, &str)],
    events: &[Event<'_>],
) -> NodeSetup {
    let lines = events
        .iter()
        .zip(1..)
        .map(|((aggregate, event, data), position)| {
            let (kind, _) = aggregate.split_once('/').unwrap();
            let event = json!({
                "specversion": "1.0",
                "source": format!("/v1/aggregates/{aggregate}"),
                "type": event,
                "dataschema": format!("/v1/types/{kind}/events/{event}/1"),
                "position": format!("0:{position}"),
                "data": data,
            });
            format!("{event}\n")
        });
    import_text(setup, modules, &lines.collect::<String>())
}

pub(super) fn import_text(setup: NodeSetup, modules: &[(&str, &str)], events: &str) -> NodeSetup {
    let directory = harness::temp_dir();
    let write = |name: &str, text: &str| {
        let file = directory.path().join(name);
        fs::write(&file, text).unwrap();
        file
    };
    let mut import = setup.subcommand(&["import"]);
    import.arg(write("events", events));
    for (name, source) in modules {
        import
            .arg("--module")
            .arg(write(&format!("{name}.js"), source));
    }
    Ran::of(import).ok();
    setup
}

/// A node with such an [`import`].
pub(crate) fn stored(name: &str, source: &str, events: &[Event<'_>]) -> Fixture {
    Fixture::with(|setup| import(setup, &[(name, source)], events))
}

/// [`stored`] for a tally, with 1 in `tally/first`.
pub(super) fn stored_tally(statements: &str) -> Fixture {
    let added = ("tally/first", "Added", json!({"amount": 1}));
    stored("tally", &tally("tally", statements), &[added])
}

/// The state shows powers, some of whose last digits the C library rounds otherwise than the second runtime.
const POWERS: &str = "t.events.Added.evolve = (it, data) => ({
    total: it.total + data.amount,
    powers: Array.from({length: 100}, (_, n) => (1.000728 ** n).toExponential(16)),
});";

fn has_first_runtime(site: &Fixture, aggregate: &str) -> bool {
    site.add(aggregate, 1);
    let powers = (0..100).map(|n| 1.000_728_f64.powf(f64::from(n)));
    let state = site.state(aggregate);
    let shown = state["powers"].as_array().unwrap().iter();
    shown.map(|it| text(it).parse::<f64>().unwrap()).eq(powers)
}

#[test]
fn new_source_needs_the_third_api() {
    let site = serving(&[]);
    for api in [1, 2] {
        let refused = site.answer(&put("tally", tally("tally", &format!("m.api = {api};"))));
        assert_refused(&refused, 422, "module-invalid", "write `api: 3`");
    }
}

#[test]
fn a_version_keeps_its_runtime_through_a_restart_and_a_rollback() {
    for api in [1, 2, 3] {
        let old = format!("{POWERS} m.api = {api};");
        let mut site = stored_tally(&old);
        assert!(has_first_runtime(&site, "tally/a"));
        assert_eq!(site.deploy("tally", &tally("tally", &old))["version"], 1);

        let new = tally("tally", POWERS);
        assert_eq!(
            reasons(&site.answer(&put("tally", &*new))),
            ["replay-diverged"]
        );
        site.deploy("tally?refold=true", &new);
        site.kill_and_restart();
        assert!(!has_first_runtime(&site, "tally/a"));

        site.ok(&post(
            "/v1/modules/tally/activate?refold=true",
            json!({"version": 1}),
        ));
        assert!(has_first_runtime(&site, "tally/a"));
    }
}

#[test]
fn a_version_keeps_its_runtime_through_an_export_and_a_restore() {
    let source = tally("tally", POWERS);
    let new = serving(&[]);
    new.deploy("tally", &source);
    for (site, is_first) in [(stored_tally(POWERS), true), (new, false)] {
        assert_eq!(has_first_runtime(&site, "tally/a"), is_first);
        let events = Ran::asking(site.node.address, &["export"]).ok();
        let store = harness::temp_dir();
        let url = backup::file_url(store.path());
        let imported = Fixture::with(|setup| {
            import_text(setup, &[("tally", &source)], &events).set("BACKUP__URL", &url)
        });
        assert_eq!(imported.state("tally/a"), site.state("tally/a"));

        backup::point(&mut imported.node.client(), "imported");
        let restored = Fixture::with(|setup| {
            backup::restore(&setup, &url, &["--point", "imported"]).ok();
            setup
        });
        assert_eq!(has_first_runtime(&restored, "tally/a"), is_first);
    }
}
