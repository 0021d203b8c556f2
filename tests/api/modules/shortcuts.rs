//! Work that shares a round trip to an engine has the results and the failures that it would have alone.

use harness::http::Request;
use harness::number_from_env;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::bills::send_all;
use super::round_trips::calls_of;
use super::{Modules as _, command, each, fixture, item, patched, post};
use crate::cases::Fixture;

const WITHOUT_VIEWS: &str = "m.views = {};";

fn serving(statements: &str) -> Fixture {
    let site = Fixture::with(|setup| {
        harness::load::patient(setup)
            .set("CLUSTER__SHARDS", 1)
            .set("MODULES__ENGINES", 1)
    });
    site.deploy("boxes", &patched(&fixture("shortcuts"), statements));
    site
}

fn send(commands: Value) -> Request {
    post("/v1/transactions/Send", json!({"commands": commands}))
}

fn generated_body(random: &mut StdRng) -> Value {
    let mut body = json!({"amount": random.random_range(1..100)});
    let hows = [
        "twice", "twice", "none", "reject", "throw", "loop", "allocate",
    ];
    let amounts = [
        json!(1),
        json!(2),
        json!("x"),
        json!("throws"),
        json!("loops"),
    ];
    match random.random_range(0..12) {
        0..3 => body["how"] = json!(hows.choose(random)),
        3 => body["amount"] = json!(amounts.choose(random)),
        4 | 5 => body["later"] = json!({"amount": amounts.choose(random)}),
        _ => {}
    }
    body
}

/// A transaction over large states decides each command in a call of its own.
#[test]
fn a_transaction_has_the_same_answer_in_one_call_as_in_many() {
    let padded = format!("{WITHOUT_VIEWS} m.aggregates.box.initial.padding = 'x'.repeat(2000);");
    let sites = [serving(WITHOUT_VIEWS), serving(&padded)];
    let seed = number_from_env("PHALANX_SEED", rand::random());
    let mut random = StdRng::seed_from_u64(seed);
    let mut statuses = Vec::new();
    for _ in 0..80 {
        let mut commands = Vec::new();
        for _ in 0..random.random_range(1..=4) {
            let id = ["a", "b", "c"].choose(&mut random);
            commands.push(json!({"id": id, "body": generated_body(&mut random)}));
        }
        let request = send(json!(commands)).header("Prefer", "return=representation");
        let [together, alone] = sites.each_ref().map(|site| {
            let response = site.answer(&request);
            let mut answer = response.json();
            for varying in ["trace_id", "position"] {
                answer.as_object_mut().unwrap().remove(varying);
            }
            (response.status, answer)
        });
        assert_eq!(together, alone, "PHALANX_SEED={seed}: {commands:?}");
        statuses.push(alone.0);
    }
    assert!(
        statuses.contains(&200) && statuses.contains(&500),
        "{statuses:?}"
    );
    for id in ["box/a", "box/b", "box/c"] {
        let [together, alone] = sites.each_ref().map(|it| each(&it.history(id), "data"));
        assert_eq!(together, alone, "PHALANX_SEED={seed}");
    }
}

#[test]
fn a_transactions_own_failure_is_not_run_again() {
    let site = serving(WITHOUT_VIEWS);
    let body = json!({"how": "throw", "commands": [{"id": "a", "body": {"amount": 1}}]});
    assert_eq!(
        site.answer(&post("/v1/transactions/Send", body)).status,
        500
    );
    assert_eq!(site.node.metric("phalanx_module_failures_total"), Some(1.0));
}

/// An engine that is preempted leaves the rest to further calls, so this looks at the cheapest request.
fn fewest_calls(site: &Fixture, request: &Request) -> f64 {
    let calls = (0..20).map(|_| calls_of(site, || drop(site.ok(request))));
    calls.fold(f64::MAX, f64::min)
}

#[test]
fn commands_of_a_transaction_and_bodies_of_effects_take_no_calls_of_their_own() {
    let site = serving(WITHOUT_VIEWS);
    let body = json!({"amount": 1, "later": {"amount": 2}});
    assert_eq!(
        fewest_calls(&site, &command("box/a", "Do", body.clone())),
        1.0
    );
    let to = |id: &str| json!({"id": id, "body": body});
    let one = fewest_calls(&site, &send(json!([to("a")])));
    assert_eq!(
        fewest_calls(&site, &send(json!([to("a"), to("b"), to("a")]))),
        one
    );

    let invalid = json!({"amount": 1, "later": {"amount": "x"}});
    let refused = site.answer(&command("box/a", "Do", invalid));
    assert!(
        refused.text().contains("`Do` for `box` at /amount"),
        "{}",
        refused.text()
    );
}

#[test]
fn a_view_folds_many_aggregates_in_one_call_and_parks_only_those_that_fail() {
    let site = serving("");
    let operate =
        |action: &str| site.ok(&post(&format!("/v1/projections/boxes/{action}"), json!({})));
    let failing = [(40, "throw"), (41, "loop"), (170, "allocate")];
    let body = |id: usize| match failing.iter().find(|it| it.0 == id) {
        Some((_, how)) => json!({"amount": id, "inReplay": how}),
        None => json!({"amount": id}),
    };
    operate("pause");
    for ids in [0..100, 100..200, 200..300] {
        send_all(
            &site,
            &Vec::from_iter(ids.map(|id| item(&format!("box/{id}"), "Do", body(id)))),
        );
    }
    let last = site.run("box/0", "Do", json!({"amount": 0}));
    let calls = calls_of(&site, || {
        operate("resume");
        site.row("boxes/0", &last);
    });
    assert!(calls < 150.0, "{calls} calls");

    let rows = site.get("/v1/views/boxes?limit=1000");
    let rows = rows["rows"].as_array().unwrap();
    assert!(
        rows.iter()
            .all(|it| it["id"].as_str() == Some(&it["total"].to_string())),
        "{rows:?}"
    );
    assert_eq!(rows.len(), 297);
    let parked = site.get("/v1/projections/boxes/dead-letters");
    let mut parked = each(&parked["dead_letters"], "aggregate_id");
    parked.as_array_mut().unwrap().sort_by_key(Value::to_string);
    assert_eq!(parked, json!(["170", "40", "41"]));
}
