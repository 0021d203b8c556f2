//! Every node repeats some commands in a fresh instance, and so finds code that is not pure.

use harness::backup::Ran;
use harness::doctor::{assert_says, wait_findings};
use serde_json::{Value, json};

use super::runtimes::stored_tally;
use super::{Modules as _, assert_refused, command, tally};
use crate::cases::Fixture;

/// `Pay` keeps the card of an earlier command in `DEFAULTS`.
const PAYING: &str = "const DEFAULTS = {card: ''};
    const schema = {properties: {card: {type: 'string'}}};
    t.commands.Pay = {schema, decide: (_, body) => [{type: 'Paid', data: Object.assign(DEFAULTS, body)}]};
    t.events.Paid = {schema, evolve: (it, data) => ({...it, ...data})};";
/// Makes each state so large that an engine caches it.
const LARGE: &str = "t.initial = {total: 0, padding: 'x'.repeat(4000)};
    t.events.Added.evolve = (it, data) => ({...it, total: it.total + data.amount});";

fn with_one_engine(statements: &str) -> Fixture {
    let site = Fixture::with(|setup| setup.set("CLUSTER__SHARDS", 1).set("MODULES__ENGINES", 1));
    site.deploy("tally", &tally("tally", statements));
    site
}

#[track_caller]
fn assert_differs(site: &Fixture, aggregate: &str, name: &str, body: Value) {
    let failed = site.answer(&command(aggregate, name, body));
    assert_refused(&failed, 500, "module-failed", "freshly loaded module");
}

#[test]
fn a_value_of_another_command_is_never_stored_and_the_doctor_names_the_module() {
    for size in ["", LARGE] {
        let site = with_one_engine(&format!("{PAYING} {size}"));
        // Each command has its own first repeats.
        for _ in 0..10 {
            site.add("tally/bo", 1);
        }
        site.run("tally/ada", "Pay", json!({"card": "4242"}));
        assert_differs(&site, "tally/bo", "Pay", json!({}));

        // From now on no call escapes.
        for _ in 0..10 {
            site.run("tally/ada", "Pay", json!({"card": "4242"}));
        }
        assert_differs(&site, "tally/bo", "Pay", json!({}));
        assert_eq!(site.state("tally/bo").get("card"), None);

        let doctor = || {
            let ignored = "no-allowed-hosts,no-auth,no-backup";
            Ran::asking(
                site.node.address,
                &["doctor", "--json", "--ignore", ignored],
            )
        };
        assert_says(&wait_findings(doctor, &["module-impure"])[0], "`tally`");
        let pure = PAYING.replace("assign(DEFAULTS", "assign({}, DEFAULTS");
        site.deploy("tally", &tally("tally", &format!("{pure} {size}")));
        wait_findings(doctor, &[]);
    }
}

#[test]
fn a_time_from_the_top_level_is_never_stored() {
    let stamping = "const loadedAt = Date.now();
        t.commands.Stamp = {decide: () => [{type: 'Added', data: {amount: loadedAt}}]};";
    for site in [
        with_one_engine(stamping),
        stored_tally(&format!("{stamping} m.api = 2;")),
    ] {
        assert_differs(&site, "tally/a", "Stamp", json!({}));
        site.add("tally/a", 1);
    }
}

#[test]
fn a_counter_in_evolve_is_found_in_a_cached_state() {
    let counting = "let count = 0; t.events.Added.evolve = (it) => ({...it, total: ++count});";
    let site = with_one_engine(&format!("{LARGE} {counting}"));
    assert_differs(&site, "tally/a", "Add", json!({"amount": 1}));
}

#[test]
fn the_sample_finds_what_the_first_repeats_miss() {
    // `Work` takes about as long as a repeat, so the sample comes after some hundred calls.
    let late = "let calls = 0;
        t.commands.Work = {decide() {
          for (let turn = 0; turn < 200_000; turn++);
          return ++calls > 10 ? [{type: 'Added', data: {amount: 1}}] : [];
        }};";
    let site = with_one_engine(late);
    let failed = harness::wait::until_closely("a repeat differs", 5 * super::SOON, || {
        Some(site.answer(&command("tally/a", "Work", json!({})))).filter(|it| it.status == 500)
    });
    assert_refused(&failed, 500, "module-failed", "freshly loaded module");
    assert!(site.state("tally/a")["total"].as_u64() > Some(0));
}

#[test]
fn a_repeat_that_cannot_run_is_no_difference() {
    let site = with_one_engine("if (Date.now() > 0) throw new Error('only loads at 0');");
    site.add("tally/a", 1);
}
