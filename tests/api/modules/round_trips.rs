//! The number of engine calls per command.

use harness::http::Request;
use harness::node::NodeSetup;
use serde_json::json;

use super::bills::send_all;
use super::engines::kill_engines;
use super::{Modules as _, assert_refused, each, item, post, subscribe, tally, text, two_shards};
use crate::cases::Fixture;

/// The cache of an engine with 8 MiB holds fewer than twenty of these states.
const LARGE: &str = "t.initial.text = 'x'.repeat(110000);
    t.events.Added.evolve = (state, {amount}) => ({...state, total: state.total + amount});
    t.commands.Check = {schema: {type: 'object'}, decide: (state, {total}) => state.total === total ? [] : null};";

fn one_engine(setup: NodeSetup) -> NodeSetup {
    harness::load::patient(two_shards(setup))
        .set("MODULES__ENGINES", 1)
        // Commands wait for neighbours that use up their CPU limit, which takes long on a busy machine.
        .set("HTTP__REQUEST_TIMEOUT_MS", 25_000)
        .set("MODULES__HEAP_BYTES", 8 << 20)
}

/// A node whose engine runs nothing but commands.
fn serving(statements: &str) -> Fixture {
    let site = Fixture::with(one_engine);
    site.deploy(
        "tally",
        &tally("tally", &format!("m.views = {{}}; {statements}")),
    );
    site
}

pub(super) fn calls_of(site: &Fixture, work: impl FnOnce()) -> f64 {
    // The counter appears with the first call.
    let calls = || {
        site.node
            .metric("phalanx_module_calls_total")
            .unwrap_or(0.0)
    };
    let before = calls();
    work();
    calls() - before
}

#[test]
fn a_command_for_an_evicted_state_takes_one_call() {
    let site = serving(LARGE);
    // The cache holds fewer than 30 states, so each is evicted before its next command.
    let round = |name: &str, body: serde_json::Value| -> Vec<f64> {
        let run = |id| drop(site.run(&format!("tally/{id}"), name, body.clone()));
        (0..30).map(|id| calls_of(&site, || run(id))).collect()
    };
    round("Add", json!({"amount": 1}));
    round("Add", json!({"amount": 2}));
    // An engine preempted during replay needs extra calls, so require only one single-call command.
    let calls = round("Add", json!({"amount": 4}));
    assert!(calls.contains(&1.0), "{calls:?}");
    round("Check", json!({"total": 7}));
    // A call carries at most eight unapplied events, so ten commands force an extra replay call per state.
    let calls = calls_of(&site, || {
        for turn in 0..300 {
            site.add(&format!("tally/{}", turn % 30), 0);
        }
    });
    assert!(calls >= 330.0, "{calls} calls");
    site.add("tally/29", 8);
    assert_eq!(site.state("tally/29")["total"], 15);
}

#[test]
fn events_that_fold_slowly_or_beyond_a_commands_limits_fail_no_later_command() {
    // `work` runs only during replay in a restarted engine.
    for work in [
        "for (let turn = 0; turn < 1e6; turn++);",
        "new ArrayBuffer(12 << 20);",
    ] {
        let site = serving(&format!(
            "{LARGE} let hasDecided = false;
            const [{{decide}}, {{evolve}}] = [t.commands.Add, t.events.Added];
            t.commands.Add.decide = (...all) => {{ hasDecided = true; return decide(...all); }};
            t.events.Added.evolve = (...all) => {{ if (!hasDecided) {work} return evolve(...all); }};"
        ));
        for amount in [1, 2, 4] {
            site.add("tally/a", amount);
        }
        kill_engines(&site.node);
        site.run("tally/a", "Check", json!({"total": 7}));
    }
}

#[test]
fn commands_that_wait_together_share_calls_and_keep_their_own_states_and_times() {
    // A small state that is sent with each command, and a large one that the engine caches.
    for length in [0, 5000] {
        let site = serving(&format!(
            "{LARGE} t.initial.text = 'x'.repeat({length}); t.events.Added.schema = {{type: 'object'}};
            t.commands.Add.decide = (_, body, {{now}}) => [{{type: 'Added', data: {{...body, now}}}}];"
        ));
        let add = |id| item(&format!("tally/{id}"), "Add", json!({"amount": id}));
        let items: Vec<_> = (0..40).map(add).collect();
        send_all(&site, &items);
        let calls = calls_of(&site, || (0..10).for_each(|_| send_all(&site, &items)));
        assert!((1.0..400.0).contains(&calls), "{calls} calls");
        for id in 0..40 {
            let aggregate = format!("tally/{id}");
            assert_eq!(site.state(&aggregate)["total"], 11 * id);
            for event in site.history(&aggregate).as_array().unwrap() {
                let time: jiff::Timestamp = text(&event["time"]).parse().unwrap();
                assert_eq!(event["data"]["now"], time.as_millisecond());
            }
        }
    }
}

#[test]
fn a_what_if_or_a_difference_folds_many_events_in_one_call() {
    // Each command stores three events, which are numbered like their amounts.
    let site = serving(
        "t.commands.Add.decide = (_, __, {sequence}) => [1, 2, 3].map((n) => ({type: 'Added', data: {amount: sequence + n}}));
        t.events.Added.reconsider = (_, {amount}) => ({amount: 2 * amount});
        t.events.Added.evolve = ({total}, {amount}) => {
          if (total < 0 && amount === 2 * 800) throw new Error('overdrawn');
          return {total: total + amount};
        };",
    );
    for _ in 0..300 {
        site.add("tally/a", 0);
    }
    let what_if = |amount: i64| {
        let insert =
            |after| json!({"after_sequence": after, "type": "Added", "data": {"amount": amount}});
        let body = json!({"insert": [insert(4), insert(500), insert(900)]});
        site.answer(&post("/v1/aggregates/tally/a/what-if", body))
    };
    let calls = calls_of(&site, || {
        let (answer, total) = (what_if(7).json(), 900 * 901 / 2);
        assert_eq!(answer["actual"]["total"], total);
        let hypothetical = &answer["hypothetical"]["total"];
        assert_eq!(*hypothetical, 10 + 2 * (total - 10) + 3 * 7);
        let difference = site.get("/v1/aggregates/tally/a/diff?from=4&to=800");
        assert_eq!(difference["difference"][0]["value"], 800 * 801 / 2);
    });
    assert!(calls < 40.0, "{calls} calls");
    assert_refused(&what_if(-1_000_000), 422, "what-if-failed", "event 800 ");
}

#[test]
fn a_command_that_fails_or_ends_its_engine_fails_no_neighbour() {
    let site = serving("");
    site.deploy("faults", &super::fixture("faults"));
    let faults = ["Count", "Throw", "Loop", "Allocate", "Sort"];
    for fault in faults {
        let name = |id| if id == 10 { fault } else { "Count" };
        let items: Vec<_> = (0..20)
            .map(|id| item(&format!("faulty/{id}"), name(id), json!({})))
            .collect();
        let answer = site.ok(&post("/v1/commands", json!({"commands": items})));
        for id in 0..20 {
            let code = (name(id) != "Count").then_some("module-failed");
            assert_eq!(
                answer["results"][id]["body"]["code"],
                json!(code),
                "{answer}"
            );
        }
    }
    assert_eq!(site.state("faulty/9")["count"], faults.len());
}

#[test]
fn transactions_that_wait_together_share_calls_and_fail_alone() {
    let site = serving(
        "t.commands.Loop = {decide: () => { for (;;); }};
        m.transactions = {Give: {
          schema: {type: 'object'},
          participants: ({id}) => ['a', 'b'].map((side) => ({type: 'tally', id: `p!${side}${id}`})),
          decide: (_, {id, fault}) => {
            if (fault === 'Throw') throw new Error('its own fault');
            const add = (side, command) => ({send: 'tally', id: `p!${side}${id}`, command, body: command === 'Add' ? {amount: id} : {}});
            return [add('a', 'Add'), add('b', fault ?? 'Add')];
          },
        }};",
    );
    let send = |fault: Option<&str>| {
        let body = |id| json!({"id": id, "fault": fault.filter(|_| id == 10)});
        let items = Vec::from_iter((0..40).map(|id| json!({"name": "Give", "body": body(id)})));
        let answer = site.ok(&post("/v1/commands", json!({"transactions": items})));
        let status = |id| {
            if fault.is_some() && id == 10 {
                500
            } else {
                200
            }
        };
        let expected = Vec::from_iter((0..40).map(status));
        assert_eq!(
            each(&answer["results"], "status"),
            json!(expected),
            "{answer}"
        );
        answer["results"][10]["body"]["detail"].to_string()
    };
    send(None);
    let calls = Vec::from_iter((0..10).map(|_| calls_of(&site, || drop(send(None)))));
    assert!(calls.iter().any(|it| (1.0..40.0).contains(it)), "{calls:?}");
    assert!(send(Some("Throw")).contains("its own fault"));
    assert!(send(Some("Loop")).contains("tally.Loop"));
    for (id, times) in [(9, 13), (10, 11), (11, 13)] {
        for side in ["a", "b"] {
            assert_eq!(
                site.state(&format!("tally/p!{side}{id}"))["total"],
                id * times
            );
        }
    }
}

#[test]
fn present_and_a_transaction_take_a_large_state_from_the_engine() {
    // A state that is sent again is another object.
    let site = serving(&format!(
        "{LARGE} t.initial.seats = []; let last;
        const note = ({{seats}}, who) => {{ if (seats === last) console.log(`kept for ${{who}}`); last = seats; }};
        t.present = (state) => {{ note(state, 'present'); return {{total: state.total}}; }};
        t.presented = {{}};
        m.transactions = {{Count: {{
          participants: () => ['p!a', 'p!b'].map((id) => ({{type: 'tally', id}})),
          decide: ([a, b]) => {{
            note(a, 'Count');
            return [{{send: 'tally', id: 'p!a', command: 'Add', body: {{amount: b.total}}}}];
          }},
        }}}};"
    ));
    let count = || drop(site.ok(&post("/v1/transactions/Count", json!({}))));
    site.add("tally/p!a", 1);
    site.add("tally/p!b", 10);
    for total in [11, 21] {
        count();
        assert_eq!(site.state("tally/p!a"), json!({"total": total}));
    }
    harness::wait::until("both find the state in the engine", super::SOON, || {
        let logs = site.get("/v1/modules/tally/logs").to_string();
        (logs.contains("kept for present") && logs.contains("kept for Count")).then_some(())
    });

    kill_engines(&site.node);
    assert_eq!(site.state("tally/p!b")["total"], 10);
    count();
    assert_eq!(site.state("tally/p!a")["total"], 31);
}

#[test]
fn present_gets_a_large_state_once_for_all_reads_and_callers() {
    let site = Fixture::with(|setup| {
        (harness::load::patient(setup).set("MODULES__ENGINES", 1))
            .set("HTTP__PRINCIPAL_HEADER", "X-User")
    });
    // The first event makes the state large, so its command leaves nothing in the engine.
    let statements = "m.views = {}; t.initial.text = ''; t.presented = {};
        t.events.Added.evolve = ({total}, {amount}) => ({total: total + amount, text: 'x'.repeat(110000)});
        t.present = ({total}, caller) => ({total, reader: caller.principal});";
    site.deploy("tally", &tally("tally", statements));
    let calls_of_reads = |total: i64| {
        ["ada", "bob", "eve", "ada"].map(|user| {
            let read = Request::get("/v1/aggregates/tally/a").header("X-User", user);
            let read = read.header("Phalanx-Justification", "operator");
            let expected = json!({"total": total, "reader": user});
            calls_of(&site, || assert_eq!(site.ok(&read)["state"], expected)) as u64
        })
    };
    site.add("tally/a", 1);
    // One call stores the state, and `present` then gets only its token.
    assert_eq!(calls_of_reads(1), [2, 1, 1, 1]);
    site.add("tally/a", 2);
    assert_eq!(calls_of_reads(3)[1..], [1, 1, 1]);
    kill_engines(&site.node);
    assert_eq!(calls_of_reads(3), [2, 2, 1, 1]);
    site.add("tally/a", 4);
    assert_eq!(calls_of_reads(7)[1..], [1, 1, 1]);
}

#[test]
fn a_publication_takes_a_large_state_from_its_engine() {
    // A state that is sent with the call is not frozen. The amount 0 makes the mapping change its state, and 2 makes
    // two events.
    let mapping =
        "t.commands.Add.decide = (_, data) => Array(data.amount || 1).fill({type: 'Added', data});
        feed.withState = true; feed.events.added = {type: 'object'};
        feed.on.tally.Added = ({amount}, _meta, state) => {
          if (amount === 0) state.total += 100;
          return {type: 'added', data: {total: state.total, sent: !Object.isFrozen(state)}};
        };";
    // A fold that outlasts the CPU limit by the wall clock is repeated outside the cache.
    let site = Fixture::with(|setup| one_engine(setup).set("MODULES__CPU_LIMIT_MS", 10_000));
    site.deploy(
        "tally",
        &tally("tally", &format!("m.views = {{}}; {LARGE} {mapping}")),
    );
    site.ok(&subscribe("worker", "tally_feed"));
    let publish = |amount: i64, expected: &[(i64, bool)]| {
        site.add("tally/a", amount);
        let events = site.pull("worker", expected.len());
        let data = |&(total, sent): &(i64, bool)| json!({"total": total, "sent": sent});
        assert_eq!(
            each(&events, "data"),
            json!(Vec::from_iter(expected.iter().map(data)))
        );
    };
    for total in 1..=5 {
        publish(1, &[(total, false)]);
    }
    publish(0, &[(105, true)]);
    publish(1, &[(6, false)]);
    publish(2, &[(8, true), (10, false)]);
    kill_engines(&site.node);
    publish(1, &[(11, false)]);
}
