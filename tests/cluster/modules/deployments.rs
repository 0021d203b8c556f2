//! Deployments while all members run.

use std::collections::BTreeSet;

use harness::http::{Client, Connection, Request};
use harness::load::{Load, assert_unharmed, audit};
use harness::node::NodeSetup;
use harness::temp_dir;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{assert_decided_by, deploy, get, put, source, tally, three};

#[test]
fn after_each_success_every_node_decides_by_that_version_also_among_concurrent_ones() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    cluster.start_all();
    for at in 1..=3 {
        assert_eq!(
            deploy(&cluster, at, "tally", &tally("tally", at, ""))["version"],
            at
        );
        for node in 1..=3 {
            let known = cluster.store_at(node, &Request::get("/v1/modules/tally"));
            assert_eq!(known.json()["version"], at, "node {node}: {}", known.text());
            assert_decided_by(&cluster, node, "tally", at);
        }
    }
    cluster.store_at(
        2,
        &Request::post("/v1/modules/tally/activate", r#"{"version": 1}"#),
    );
    assert_decided_by(&cluster, 3, "tally", 1);

    // Each node deploys a version of `tally`, a module of its own, and one that wants the type `contested`.
    let cluster = &cluster;
    let outcomes = std::thread::scope(|scope| {
        let deployers = [1, 2, 3].map(|node| {
            scope.spawn(move || {
                let version =
                    deploy(cluster, node, "tally", &tally("tally", 10 * node, ""))["version"]
                        .as_u64();
                let own = format!("own{node}");
                deploy(cluster, node, &own, &tally(&own, node, ""));
                let contest = put(&format!("rival{node}"), &tally("contested", node, ""));
                let answer = cluster.send(node, &contest);
                (node, version.expect("a version"), answer)
            })
        });
        deployers.map(|deployer| deployer.join().expect("it has deployed"))
    });
    let versions: BTreeSet<u64> = outcomes.iter().map(|(_, version, _)| *version).collect();
    assert_eq!(versions, BTreeSet::from([4, 5, 6]));
    let (winners, losers): (Vec<_>, Vec<_>) = outcomes
        .iter()
        .partition(|(_, _, answer)| answer.status < 300);
    assert_eq!(winners.len(), 1, "{outcomes:?}");
    for (_, _, answer) in losers {
        assert_eq!(
            answer.json()["reasons"][0]["code"],
            "name-taken",
            "{}",
            answer.text()
        );
    }
    let active = get(cluster, 1, "/v1/modules/tally")["version"].take();
    let (last, ..) = outcomes
        .iter()
        .find(|(_, version, _)| active == *version)
        .expect("one of them is active");
    for node in 1..=3 {
        assert_decided_by(cluster, node, "tally", 10 * last);
        assert_decided_by(cluster, node % 3 + 1, &format!("own{node}"), node);
        assert_decided_by(cluster, node, "contested", winners[0].0);
        assert_eq!(
            get(cluster, node, "/v1/modules"),
            get(cluster, 1, "/v1/modules")
        );
    }
}

#[test]
fn no_command_fails_during_deployments_under_load() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    cluster.set_up(|setup| setup.balancing().set("MODULES__SAMPLES", false));
    cluster.start_all();
    let account = source("modules/examples/account.js");
    deploy(&cluster, 1, "account", &account);
    let opened = cluster.open_accounts(6);
    cluster.wait_spread(&opened);
    let accounts: Vec<String> = opened.into_iter().map(|(id, _)| id).collect();

    let clients = harness::number_from_env("PHALANX_DEPLOY_CLIENTS", 4);
    let load = Load::start(
        i64::try_from(clients).unwrap(),
        &cluster.addresses(),
        &accounts,
    );
    let changes = [
        "aggregate.description = 'The same.';",
        "aggregate.stateVersion = 2;",
        "accounts.version = 2;",
        "Object.assign(aggregate.events.MoneyDeposited, {version: 3, upcast: {1: it => it, 2: it => it}});",
    ];
    for (count, node) in (1..=changes.len()).zip([1, 2, 3, 1]) {
        load.progress(30);
        deploy(
            &cluster,
            node,
            "account",
            &(account.clone() + &changes[..count].concat()),
        );
    }
    load.progress(30);
    let deposits = load.stop();
    assert_unharmed(&deposits, 150);
    let retried: Vec<_> = deposits.iter().filter(|it| it.retried).collect();
    assert!(
        retried.is_empty(),
        "their first attempt failed: {retried:?}"
    );
    audit(cluster.anywhere(), &deposits);

    let histories = harness::views::histories(&mut cluster.anywhere(), &accounts);
    let ends = harness::views::ends(&histories);
    let sum: i64 = deposits.iter().map(|it| it.amount).sum();
    for address in cluster.addresses() {
        for view in ["accounts", "account_totals"] {
            let rows = harness::views::rows(&mut Client::new(address), view, &ends);
            let balances = rows.iter().filter_map(|row| row["balance_cents"].as_i64());
            assert_eq!(balances.sum::<i64>(), sum, "{view} at {address}");
        }
    }
}

#[test]
fn looping_commands_cause_no_election() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    // Each loop outlasts a leader's lease, and there are more of them than the node has threads.
    cluster.set_up(|setup| {
        setup
            .production_timers()
            .set("CLUSTER__SHARDS", 1)
            .set("MODULES__CPU_LIMIT_MS", 1000)
            .set("MODULES__ENGINES", 3)
            .set("HTTP__REQUEST_TIMEOUT_MS", 18_000)
            .variable("TOKIO_WORKER_THREADS", "2")
    });
    cluster.start_all();
    deploy(
        &cluster,
        1,
        "faults",
        &source("tests/api/modules/js/faults.js"),
    );
    let cluster = &cluster;
    let terms =
        || [1, 2, 3].map(|node| get(cluster, node, "/v1/shards")["shards"][0]["term"].take());
    let failures = || -> f64 {
        let of_node = |id| cluster.node(id).metric("phalanx_module_failures_total");
        (1..=3).filter_map(of_node).sum()
    };
    let round = || {
        let (before, failed) = (terms(), failures());
        let codes = std::thread::scope(|scope| {
            let loops = [(1, "Loop"), (2, "Loop"), (3, "Sort")].map(|(node, name)| {
                let request = Request::command("faulty", &node.to_string(), name, "{}");
                scope.spawn(move || cluster.send_once(node, &request).code())
            });
            loops.map(|it| it.join().expect("it is answered"))
        });
        // The limit counts CPU time, so on a busy machine a loop can outlast its request.
        let mut unexpected = codes.to_vec();
        unexpected.retain(|it| it != "module-failed" && it != "outcome-unknown");
        let ended = harness::wait::poll(harness::cluster::SOON, || {
            (failures() >= failed + 3.0).then_some(())
        });
        json!({"is_calm": terms() == before, "have_failed": ended.is_some(), "unexpected": unexpected})
    };
    // A busy machine may cause an election too, but not in every round.
    let expected = json!({"is_calm": true, "have_failed": true, "unexpected": []});
    let mut rounds: Vec<Value> = Vec::new();
    while rounds.last() != Some(&expected) {
        assert!(rounds.len() < 3, "{rounds:?}\n{}", cluster.logs());
        rounds.push(round());
    }
    let count = Request::command("faulty", "1", "Count", "{}").key("count");
    assert_eq!(cluster.store_at(1, &count).json()["sequence_number"], 1);
}

#[test]
fn a_put_that_hung_at_a_stopped_node_does_not_revive_a_withdrawn_version() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    cluster.set_up(NodeSetup::production_timers);
    cluster.start_all();
    deploy(&cluster, 3, "tally", &tally("tally", 1, ""));
    let (second, address) = (put("tally", &tally("tally", 2, "")), cluster.address(3));
    cluster.node(3).freeze();
    let mut hanging = Connection::open(address).expect("the kernel accepts it");
    hanging
        .write(&second.to_bytes(address))
        .expect("the kernel buffers it");
    cluster.store_at(1, &second);
    cluster.store_at(
        1,
        &Request::post("/v1/modules/tally/activate", r#"{"version": 1}"#),
    );

    cluster.node(3).signal(Signal::CONT);
    let answer = hanging.read_response(false).expect("it is answered");
    let is_superseded = answer.status == 409 && answer.json()["reasons"][0]["code"] == "superseded";
    // The node may find no leader in time.
    assert!(is_superseded || answer.status == 503, "{}", answer.text());
    for node in 1..=3 {
        assert_decided_by(&cluster, node, "tally", 1);
    }
    // Unlike the stale request, a new one does deploy that version.
    cluster.store_at(1, &second);
    assert_decided_by(&cluster, 3, "tally", 2);
}

#[test]
fn every_node_shows_a_repaired_event_in_both_forms() {
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    cluster.start_all();
    deploy(&cluster, 1, "tally", &tally("tally", 900, ""));
    assert_decided_by(&cluster, 1, "tally", 900);
    let read = Request::get("/v1/aggregates/tally/a");
    cluster.wait_newest_format(&read.header("Phalanx-Justification", "operator"));
    let repair = "const t = m.aggregates.tally;
        t.stateVersion = 2;
        Object.assign(t.events.Added, {version: 2, upcast: {1: it => ({amount: it.amount / 100})}});";
    deploy(&cluster, 1, "tally", &tally("tally", 9, repair));
    for node in 1..=3 {
        let upcast = get(&cluster, node, "/v1/aggregates/tally/a/events");
        assert_eq!(upcast[0]["data"], json!({"amount": 9}), "node {node}");
        assert_eq!(upcast[0]["storedversion"], "1", "node {node}");
        let stored = get(&cluster, node, "/v1/aggregates/tally/a/events?stored=true");
        assert_eq!(stored[0]["data"], json!({"amount": 900}), "node {node}");
    }
}

#[test]
fn new_source_waits_until_every_member_knows_its_runtime() {
    if harness::build::lacks_failpoints("a deployment behind the format gate") {
        return;
    }
    let directory = temp_dir();
    let mut cluster = three(directory.path());
    let upgraded = cluster.setups[2].clone();
    cluster.setups[2] =
        (upgraded.clone()).variable("FAILPOINTS", "cluster::protocol=return(11-11)");
    cluster.start_all();
    cluster.wait_settled();
    let source = tally("tally", 1, "");
    let refused = cluster.send_once(1, &put("tally", &source));
    assert_eq!(refused.status, 503, "{}", refused.text());
    assert!(
        refused.text().contains("upgrade the other members"),
        "{}",
        refused.text()
    );
    // Nor is a leader that may be old asked for stored events.
    let stored = Request::get("/v1/aggregates/account/a/events?stored=true");
    let refused = cluster.send_once(1, &stored).text();
    assert!(refused.contains("upgrade the other members"), "{refused}");

    cluster.stop(3);
    cluster.setups[2] = upgraded;
    cluster.start(3);
    cluster.wait_settled();
    assert_eq!(deploy(&cluster, 1, "tally", &source)["version"], 1);
    assert_decided_by(&cluster, 3, "tally", 1);
}
