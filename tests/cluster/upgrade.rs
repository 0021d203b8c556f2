//! This build beside the last release, whose binary `PHALANX_OLDER` names. `make upgrade` and `make test-full` set it.

mod faults;
mod inheritance;

use std::path::Path;
use std::time::Instant;

use harness::backup::balance;
use harness::cluster::Cluster;
use harness::erasure::PERSON;
use harness::http::Request;
use harness::load::{Load, assert_unharmed, assert_went_on, audit, patient, summary};
use harness::standby::Site;
use harness::{build, client, erasure, measured, skipped, temp_dir};
use serde_json::{Value, json};

const MODULE: &str = r#"export default { api: 3, aggregates: { lamp: {
  initial: { isOn: false },
  commands: {
    Switch: { decide: () => [{ type: "Switched" }] },
    Break: { decide: () => { throw new Error("the bulb is gone"); } },
  },
  events: { Switched: { evolve: ({ isOn }) => ({ isOn: !isOn }) } },
} } };"#;

/// `None` skips the test. Private, because `make upgrade` and `tests/fast-tier.txt` select such tests by this module.
fn last_release(test: &str) -> Option<String> {
    let binary = build::named_by("PHALANX_OLDER");
    if binary.is_none() {
        skipped(test, "needs the last release, which `make upgrade` builds");
    }
    binary
}

#[test]
fn a_cluster_rolls_forward_under_load_and_back_before_its_last_member() {
    let Some(older) = last_release("the rolling upgrade") else {
        return;
    };
    let (older, newer) = (older.as_str(), build::binary());
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |it| patient(it).built_as(older));
    let opened = cluster.open_accounts(12);
    let accounts = Vec::from_iter(opened.into_iter().map(|(id, _)| id));
    let load = Load::start(6, &cluster.addresses(), &accounts);
    let began = Instant::now();

    let mut stored = Vec::new();
    let back = [(1, newer), (2, newer), (2, older), (1, older)];
    let forward = [(1, newer), (2, newer), (3, newer)];
    for (step, (node, binary)) in back.into_iter().chain(forward).enumerate() {
        // Whichever release stores a command and whichever gets its retry, it is a replay.
        for number in 0..12 {
            let open = client::open(&format!("retried-{step}-{number}"));
            stored.push((cluster.store_at(number % 3 + 1, &open).body, open));
        }
        let replay_all = |cluster: &Cluster, at| {
            for (reply, open) in &stored {
                assert_eq!(&cluster.store_at(at, open).body, reply, "{open:?}");
            }
        };
        load.progress(100);
        cluster.stop(node);
        replay_all(&cluster, node % 3 + 1);
        let setup = &mut cluster.setups[usize::try_from(node - 1).unwrap()];
        *setup = setup.clone().built_as(binary);
        cluster.start(node);
        cluster.wait_ready(node);
        replay_all(&cluster, node);
    }
    load.goes_on();
    let replaced = Instant::now();
    let deposits = load.stop_after(300);
    measured("rolling upgrade", summary(&deposits));
    assert_unharmed(&deposits, 300);
    assert_went_on(&deposits, began, replaced);
    audit(cluster.anywhere(), &deposits);
}

#[test]
fn the_next_purge_removes_the_hash_that_a_purge_of_the_last_release_has_left() {
    let Some(older) = last_release("a purge of the last release") else {
        return;
    };
    let directory = temp_dir();
    let backup = directory.path().join("backup");
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        erasure::keeping_copies(patient(setup), &backup).built_as(&older)
    });
    let mut http = cluster.anywhere();
    erasure::plant(&mut http);
    erasure::erase_and_start_purge(&mut http, &PERSON);
    erasure::wait_for_only(&mut http, &PERSON, &[]);
    let has_hash = |path: &Path| !erasure::places(path, &erasure::planted_hash()).is_empty();
    assert!(has_hash(&backup) && cluster.setups.iter().all(|it| has_hash(&it.data_dir)));

    for node in 1..=3 {
        cluster.restart_with(node, |setup| setup.built_as(build::binary()));
        cluster.wait_ready(node);
    }
    let mut http = cluster.anywhere();
    // Nobody asks for this purge.
    erasure::wait_for_only(&mut http, &PERSON, &[]);
    erasure::assert_purged(directory.path());
    erasure::assert_erased(&mut http);
}

/// Stores an erased account, a large order and a module.
fn plant(site: &Site) {
    let module = Request::new("PUT", "/v1/modules/lamps").header("Content-Type", "text/javascript");
    // Until the last member is upgraded, only the last release takes new source.
    site.cluster.store_at(2, &module.body(MODULE));
    for request in [
        client::open("a"),
        client::open("gone"),
        Request::command("account", "gone", "CloseAccount", "{}"),
        erasure::erase_request("account/gone"),
        client::command("order", "large", "CreateOrder", &json!({"customer": "ada"})),
    ] {
        site.ok(&request);
    }
    for n in 0..5 {
        let product = n.to_string().repeat(900_000);
        let item = json!({"product": product, "quantity": 1, "unit_price_cents": 1});
        site.ok(&client::command("order", "large", "AddItem", &item).key(&format!("item-{n}")));
    }
}

/// Requests in each form that crosses nodes and with each kind of failure, and a text that their answers contain.
fn requests() -> Vec<(Request, &'static str)> {
    let item = |kind: &str, id: &str, name: &str, body: Value| json!({"aggregate_type": kind, "aggregate_id": id, "command": name, "body": body});
    let pay = |id: &str, name: &str, cents: u32| {
        item("account", id, name, json!({"amount_cents": cents}))
    };
    let lasting = |key: &str, mut item: Value| {
        item["idempotency_key"] = key.into();
        Request::post(
            "/v1/commands",
            json!({"keys": "lasting", "commands": [item]}).to_string(),
        )
    };
    let transaction = |key: &str, second: Value| {
        let commands = json!({"commands": [pay("a", "Deposit", 1), second]});
        Request::post("/v1/transactions", commands.to_string()).key(key)
    };
    let broken = item("lamp", "l", "Break", json!({}));
    let read = |target: &str| Request::get(target).header("Phalanx-Justification", "operator");
    let deposit = |query: &str| {
        let target = format!("/v1/aggregates/account/a/commands/Deposit?{query}");
        Request::post(&target, r#"{"amount_cents": 1}"#)
    };
    let occurred = client::deposit("a", 5).header("Phalanx-Occurred-At", "2026-11-21T08:30:00Z");
    vec![
        (
            occurred.key("k").header("Prefer", "return=representation"),
            "amount_cents",
        ),
        (lasting("lasting", pay("a", "Deposit", 2)), "MoneyDeposited"),
        (
            lasting("refused", pay("a", "Withdraw", 999)),
            "insufficient-funds",
        ),
        (
            lasting("erased", pay("gone", "Deposit", 2)),
            "aggregate-erased",
        ),
        (
            transaction("both", item("lamp", "l", "Switch", json!({}))),
            "Switched",
        ),
        (transaction("broken", broken), "module-failed"),
        (
            transaction("erased", pay("gone", "Deposit", 1)),
            "aggregate-erased",
        ),
        (deposit("at=2199-01-01T00:00:00Z").key("later"), "2199"),
        (deposit("dry_run=true"), "MoneyDeposited"),
        (client::deposit("a", 6).key("k"), "idempotency-key"),
        (
            client::deposit("a", 7).header("If-Match", "\"1\""),
            "current_sequence_number",
        ),
        (client::overdraw("a"), "insufficient-funds"),
        (
            Request::command("account", "a", "Deposit", r#"{"amount_cents": "x"}"#),
            "/amount_cents",
        ),
        (
            Request::command("lamp", "l", "Break", "{}"),
            "module-failed",
        ),
        (client::deposit("gone", 1), "aggregate-erased"),
        (read("/v1/aggregates/account/gone"), "aggregate-erased"),
        (
            read("/v1/aggregates/account/gone/events"),
            "aggregate-erased",
        ),
        (read("/v1/aggregates/account/a"), "balance_cents"),
        (read("/v1/aggregates/account/a/events"), "occurredat"),
        (
            read("/v1/aggregates/order/large?at_sequence=6"),
            "state-too-large",
        ),
    ]
}

/// The status and the body, without what differs between requests or leaders.
fn answer(cluster: &Cluster, node: u64, request: &Request) -> Value {
    fn strip(value: &mut Value) {
        match value {
            Value::Object(members) => {
                members.retain(|name, _| !["trace_id", "served_by"].contains(&name.as_str()));
                members.values_mut().for_each(strip);
            }
            Value::Array(items) => items.iter_mut().for_each(strip),
            _ => {}
        }
    }
    let response = cluster.send(node, request);
    let mut body = response.json();
    strip(&mut body);
    json!([response.status, body])
}

#[test]
fn either_release_answers_for_the_other_and_a_standby_takes_over_from_both() {
    const OLDER: u64 = 2;
    let Some(older) = last_release("answers between releases") else {
        return;
    };
    let limited = |site: Site| {
        site.with(|setup| {
            patient(setup)
                .set("TRANSPORT__MAX_MESSAGE_BYTES", 4 << 20)
                .set("RAFT__MAX_BATCH_BYTES", 1 << 20)
        })
    };
    let mut source = limited(Site::new(3, 1));
    source.cluster.setups[1] = source.cluster.setups[1].clone().built_as(&older);
    let source = source.serving();
    let cluster = &source.cluster;
    plant(&source);

    // The first round stores the keyed commands through the new release, and later ones replay them.
    cluster.transfer(0, OLDER);
    let requests = requests();
    for (request, _) in &requests {
        cluster.send(1, request);
    }
    let ask_all = |node| Vec::from_iter(requests.iter().map(|(it, _)| answer(cluster, node, it)));
    let released = ask_all(OLDER);
    for ((request, words), answer) in requests.iter().zip(&released) {
        assert!(answer.to_string().contains(words), "{request:?}: {answer}");
    }
    for (leader, asked) in [(OLDER, 1), (1, OLDER), (1, 3), (1, 1)] {
        cluster.transfer(0, leader);
        for (answer, released) in ask_all(asked).iter().zip(&released) {
            assert_eq!(answer, released, "node {asked} asked leader {leader}");
        }
    }

    let standby = limited(Site::new(1, 1)).standby_of(&source).following();
    for (leader, asked) in [(OLDER, 1), (1, OLDER)] {
        cluster.transfer(0, leader);
        source.seal_for(&standby);
        let refused = cluster.send_once(asked, &client::deposit("a", 1));
        assert_eq!(refused.code(), "sealed", "{}", refused.text());
        source.cli(&["cluster", "unseal"]).ok();
    }
    cluster.transfer(0, OLDER);
    standby.take_over_from(&source);
    assert_eq!(balance(&mut standby.http(), "a"), 8);
}
