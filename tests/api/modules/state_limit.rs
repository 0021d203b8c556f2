//! `modules.max_state_bytes` refuses a state's growth before that state can do harm.

use harness::http::Response;
use harness::number_from_env;
use serde_json::json;

use super::engines::kill_engines;
use super::{Modules as _, assert_refused, command, tally, text};
use crate::cases::Fixture;

/// Kinds of state: how `it` starts, and what it is after `amount` more entries, which are numbered from `total` on.
const KINDS: [(&str, &str); 9] = [
    ("''", "it + 'x'.repeat(amount * 16)"),
    // In JSON, each of these characters takes six, and the first one doubles the heap that all of them take.
    ("'€'", r"it + '\x01'.repeat(amount * 16)"),
    ("[]", r"[...it, ...list((n) => `€${n}`.padEnd(500, '\n'))]"),
    (
        "['€']",
        "[...it, ...list((n) => -1.2345678901234567e-100 * n)]",
    ),
    ("[]", "[...it, ...list(() => ({}))]"),
    (
        "[]",
        "[...it.map((old) => ({...old})), ...list((id) => ({id, tags: [id]}))]",
    ),
    ("[]", "[...it, ...list((n) => ({[`k${n}`]: n}))]"),
    (
        "{}",
        "{...it, ...Object.fromEntries(list((n) => [`k${n}`, n]))}",
    ),
    // Until it is serialized, this takes hardly any heap.
    (
        "[]",
        "[...it, ...Array(amount).fill(it[0] ?? {text: 'x'.repeat(500)})]",
    ),
];

/// A tally whose `Add` grows the state. `Remind` empties it.
fn growing(name: &str, (initial, grown): (&str, &str)) -> String {
    let statements = format!(
        "m.views = {{}}; t.initial.it = {initial};
        t.events.Added.evolve = ({{total, it}}, {{amount}}) => {{
          const list = (item) => Array.from({{length: amount}}, (_, n) => item(total + n));
          return {{total: total + amount, it: {grown}}};
        }};
        t.events.ReminderSet = {{evolve: () => ({{total: 0, it: {initial}}})}};"
    );
    tally(name, &statements)
}

fn with_heap(bytes: u64) -> Fixture {
    Fixture::with(|setup| {
        (harness::load::patient(setup).set("CLUSTER__SHARDS", 1))
            .set("MODULES__HEAP_BYTES", bytes)
            .set("MODULES__CPU_LIMIT_MS", 10_000)
            .set("MODULES__ENGINES", 1)
    })
}

fn add(site: &Fixture, aggregate: &str, amount: u64) -> Response {
    site.answer(&command(aggregate, "Add", json!({"amount": amount})))
}

#[track_caller]
fn assert_too_large(response: &Response) {
    assert_refused(response, 500, "module-failed", "modules.max_state_bytes");
}

#[test]
fn the_largest_state_of_each_kind_replays_and_shrinks_within_the_heap() {
    let heap = number_from_env("PHALANX_HEAP_BYTES", 8 << 20);
    let mut site = with_heap(heap);
    let mut totals = Vec::new();
    for (index, kind) in KINDS.into_iter().enumerate() {
        let (name, aggregate) = (format!("kind{index}"), format!("kind{index}/a"));
        site.deploy(&name, &growing(&name, kind));
        let mut total = 0;
        // Smaller and smaller steps end within one entry of the limit.
        for amount in (0..=(heap >> 12).ilog2()).rev().map(|it| 1 << it) {
            let refused = loop {
                match add(&site, &aggregate, amount) {
                    accepted if accepted.status < 300 => total += amount,
                    refused => break refused,
                }
            };
            assert_too_large(&refused);
        }
        assert!(total > 500, "{kind:?}: {total}");
        totals.push((aggregate, total));
    }
    site.kill_and_restart();
    for (aggregate, total) in totals {
        assert_eq!(site.state(&aggregate)["total"], total);
        // A state that comes from JSON weighs what it did when `evolve` made it.
        assert_too_large(&add(&site, &aggregate, 1));
        site.add(&aggregate, 0);
        kill_engines(&site.node);
        site.run(&aggregate, "Remind", json!({}));
        site.add(&aggregate, 1);
        assert_eq!(site.state(&aggregate)["total"], 1);
    }
}

#[test]
fn a_state_above_the_limit_is_read_and_shrinks_but_does_not_grow() {
    let mut site = with_heap(128 << 20);
    let resized = "Array.from({length: total + amount}, () => 'é😀')";
    site.deploy("tally", &growing("tally", ("[]", resized)));
    site.add("tally/a", 100);
    site.setup = site.setup.clone().set("MODULES__MAX_STATE_BYTES", 1000);
    site.kill_and_restart();

    assert_eq!(site.state("tally/a")["total"], 100);
    assert_too_large(&add(&site, "tally/a", 1));
    site.add("tally/a", 0);
    site.add("tally/a", -50);
    assert_too_large(&add(&site, "tally/a", 1));
    site.add("tally/a", -50);
    site.add("tally/a", 9);
    // `modules/sdk/test/weight.test.ts` expects the same of the test kit.
    let problem = add(&site, "tally/a", 1).json();
    for words in ["grow to 1066 bytes, but the limit is 1000", "split it"] {
        assert!(text(&problem["detail"]).contains(words), "{problem}");
    }
    assert_eq!(site.state("tally/a")["total"], 9);
}

#[test]
fn no_event_of_a_command_may_pass_the_limit() {
    let site = with_heap(8 << 20);
    let statements = "t.commands.Add.decide = (_, data) => [{type: 'Added', data}, {type: 'Added', data: {amount: 0}}];
        t.events.Added.evolve = (_, {amount}) => ({total: amount, all: Array(amount).fill('x'.repeat(1000))});";
    site.deploy("tally", &tally("tally", statements));
    site.add("tally/a", 10);
    assert_too_large(&add(&site, "tally/a", 10_000));
}

#[test]
fn a_caller_who_may_not_see_a_failure_learns_the_limit_but_not_the_size() {
    let site = Fixture::with(|setup| setup.set("MODULES__MAX_STATE_BYTES", 1000));
    // With `present`, nobody gets the text of a failure.
    let statements = "t.presented = {}; t.present = ({total}) => ({total}); t.initial.text = '';
        t.events.Added.evolve = (_, {amount}) => ({total: amount, text: 'x'.repeat(amount)});";
    site.deploy("tally", &tally("tally", statements));
    let refused = add(&site, "tally/a", 1000);
    assert_too_large(&refused);
    let problem = refused.json();
    let detail = text(&problem["detail"]);
    for words in ["too large", "Shrink", "split it", "modules logs tally"] {
        assert!(detail.contains(words), "{detail}");
    }
    let digits = String::from_iter(detail.chars().filter(char::is_ascii_digit));
    assert_eq!(digits, "1000");
}
