//! The ledger test: a seed draws records of every shape, and what an operator does to the broker while the source lags
//! or runs. With the broker's own client as the reference, it checks that:
//!
//! 1. every record that the reference can read is applied once and in order, rejected, filtered, ignored or parked, as
//!    its shape predicts, and no aborted record is;
//! 2. records that retention took unread have stopped the source, and nothing else has;
//! 3. a source that is `running` with a lag of 0 has accounted for every record before its offsets, and those reach
//!    the broker's ends;
//! 4. a parked record that is retried after a deployment keeps its place among the records of its account, or among
//!    those with its key if its mapping had failed;
//! 5. the sink has delivered every deposit to the right cluster, in order for each account, and does so again after a
//!    seek to the start.
//!
//! The seeds of a run share the broker, the node and the sink, and each has its own topic and source. So whatever
//! affects them all happens in the fixed order of [`ROUNDS`], and a seed that runs alone meets the same.
//!
//! `PHALANX_LEDGER_SEEDS` (default 30) says how many seeds run, and `PHALANX_SEED` where they begin.

mod book;
mod broker;
mod door;
mod records;
mod reference;
mod seed;

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use harness::contracts::with_account;
use harness::http::Request;
use harness::{client, inbox, measured, number_from_env, report, wait};
use serde_json::{Value, json};

use self::broker::Broker;
use self::records::Inbox;
use self::reference::Reference;
use self::seed::Seed;
use super::support::{Publisher, SOON, amounts, is_caught_up, subscribe};

/// The account that gets deposits over HTTP, so that the sink has work while the broker is away.
const TILL: &str = "till";
const QUOTA_BYTES_PER_SEED: usize = 10_000;
/// Long enough for the sink and the sources to look for their broker more than once.
const STRANGER_TIME: Duration = Duration::from_millis(2500);

/// What happens to all seeds at once, in the middle of a round.
#[derive(Debug, Clone, Copy)]
enum Upheaval {
    Quota,
    KillNode,
    RestartBroker,
    /// The broker restarts at a new address, and another cluster gets the old one.
    MoveBroker,
}

const ROUNDS: [Upheaval; 4] = [
    Upheaval::Quota,
    Upheaval::KillNode,
    Upheaval::RestartBroker,
    Upheaval::MoveBroker,
];

/// The seeds that still run, and why the others have failed.
struct Seeds {
    running: Vec<Seed>,
    failures: Vec<String>,
}

impl Seeds {
    /// Runs a step of all seeds concurrently. One that fails drops out, and the others go on.
    fn step(&mut self, step: impl Fn(&mut Seed) + Sync) {
        let results = thread::scope(|scope| {
            let threads = self.running.iter_mut().map(|it| scope.spawn(|| step(it)));
            let threads = Vec::from_iter(threads);
            Vec::from_iter(threads.into_iter().map(thread::ScopedJoinHandle::join))
        });
        for (seed, result) in std::mem::take(&mut self.running).into_iter().zip(results) {
            match result {
                Ok(()) => self.running.push(seed),
                Err(panic) => {
                    let cause = panic.downcast_ref::<String>();
                    let cause = cause.map_or("see its panic above", String::as_str);
                    self.failures.push(seed.describe_failure(cause));
                }
            }
        }
    }
}

/// Deploys inboxes that fail for the faulty records of `round`, and no longer for those of earlier rounds.
fn deploy_inboxes(site: &mut Publisher, seeds: &mut Seeds, round: usize) {
    let put = |name: &str, code: &str| {
        Request::new("PUT", &format!("/v1/modules/{name}"))
            .header("Content-Type", "text/javascript")
            .body(with_account(code).replace("ROUND = 0", &format!("ROUND = {round}")))
    };
    let inboxes = put("inboxes", include_str!("ledger/inboxes.js"));
    client::expect_success(&mut site.http, &inboxes);
    // A node that refuses `decode` fails only the seeds that need it.
    let decoder = put("decoder", include_str!("ledger/decoder.js"));
    let answer = site.http.send(&decoder);
    seeds.step(|seed| {
        let is_served = seed.inbox() != Inbox::Decoded || answer.status < 300;
        assert!(is_served, "no inbox with `decode`: {}", answer.text());
    });
}

fn upheave(upheaval: Upheaval, broker: &mut Broker, site: &mut Publisher, seeds: usize) {
    match upheaval {
        Upheaval::Quota => broker.set_quota(Some(QUOTA_BYTES_PER_SEED * seeds)),
        Upheaval::KillNode => site.crash(),
        Upheaval::RestartBroker => {
            broker.stop();
            site.deposit(TILL, 1..=5);
            broker.start();
        }
        Upheaval::MoveBroker => {
            broker.stop_and_pass_address_on();
            site.deposit(TILL, 6..=10);
            site.node.let_run(STRANGER_TIME);
            broker.start_at_new_address();
        }
    }
}

/// Returns what is wrong with the sink's messages.
fn audit_sink(broker: &Broker, site: &mut Publisher, accounts: &[String]) -> Vec<String> {
    let status = site.wait_status(is_caught_up);
    let mut faults = Vec::new();
    if status["parked"] != 0 {
        faults.push(format!("it has parked messages: {status}"));
    }
    for topic in broker.topics_of_stranger() {
        faults.push(format!("another cluster got the topic {topic}"));
    }
    let messages = broker.sink_messages();
    let events: Vec<Value> = messages.iter().map(|it| it.parse().unwrap()).collect();
    let arrived: BTreeMap<String, Vec<i64>> = amounts(&events);
    for account in accounts {
        let stored = inbox::amounts(&mut site.http, account);
        let arrived = arrived.get(account).cloned().unwrap_or_default();
        if arrived != stored {
            faults.push(format!("{account} has {stored:?}, but it got {arrived:?}"));
        }
    }
    faults
}

/// Seeks the sink to the start, and returns the fault if some messages do not arrive again.
fn audit_seek(broker: &Broker, site: &mut Publisher) -> Option<String> {
    let arrivals = || {
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for message in broker.sink_messages() {
            let event: Value = message.parse().unwrap();
            *counts.entry(event["id"].to_string()).or_default() += 1;
        }
        counts
    };
    let before = arrivals();
    site.act("seek", json!({"to": "start"}));
    let mut missing = before.len();
    wait::poll(SOON, || {
        site.wait_status(is_caught_up);
        let after = arrivals();
        missing = before
            .iter()
            .filter(|(id, count)| after[*id] == **count)
            .count();
        (missing == 0).then_some(())
    });
    (missing > 0).then(|| {
        format!(
            "after a seek, {missing} of {} messages have not arrived again",
            before.len()
        )
    })
}

fn run(mut broker: Broker) {
    let first = number_from_env("PHALANX_SEED", number_from_env("PHALANX_FIRST_SEED", 1));
    let count = number_from_env("PHALANX_LEDGER_SEEDS", 30);
    let whole_run = format!("PHALANX_SEED={first} PHALANX_LEDGER_SEEDS={count}");
    let reference: &Reference = &broker.reference.clone();
    report(&format!(
        "SEED: the ledger of {:?}: {whole_run}",
        reference.kind
    ));

    let plans = Vec::from_iter((first..first + count).map(|it| seed::Plan::create(it, reference)));
    let sources = plans.iter().map(|it| it.source(&broker.connection_keys()));
    let sections = broker.sink() + &String::from_iter(sources);
    let mut site = Publisher::start(|_| sections);
    subscribe(&mut site.http, "s", Some("out"));
    site.deposit(TILL, []);
    let seeds = plans.into_iter();
    let seeds = seeds.map(|it| Seed::new(it, reference.clone(), site.node.client()));
    let mut seeds = Seeds {
        running: seeds.collect(),
        failures: Vec::new(),
    };
    deploy_inboxes(&mut site, &mut seeds, 0);
    seeds.step(Seed::begin);

    for (round, upheaval) in ROUNDS.into_iter().enumerate() {
        seeds.step(Seed::act);
        upheave(upheaval, &mut broker, &mut site, seeds.running.len().max(1));
        seeds.step(|seed| {
            seed.note(upheaval);
            seed.act();
            seed.catch_up();
        });
        deploy_inboxes(&mut site, &mut seeds, round + 1);
        seeds.step(Seed::settle);
        if matches!(upheaval, Upheaval::Quota) {
            broker.set_quota(None);
        }
    }

    let mut accounts = vec![TILL.to_owned()];
    accounts.extend(seeds.running.iter().flat_map(Seed::accounts));
    let mut tally = BTreeMap::new();
    for word in seeds.running.iter().flat_map(Seed::outcomes) {
        *tally.entry(word).or_insert(0_u32) += 1;
    }
    let what = format!("records in the ledger of {:?}", reference.kind);
    measured(&what, format!("{tally:?}"));
    // Print these first, because a sink that never catches up ends the test.
    for failure in &seeds.failures {
        report(failure);
    }
    let mut faults = audit_sink(&broker, &mut site, &accounts);
    faults.extend(audit_seek(&broker, &mut site));
    assert!(
        seeds.failures.is_empty() && faults.is_empty(),
        "{} of {count} seeds have failed, and the sink has {} faults; repeat all with {whole_run}\n{}",
        seeds.failures.len(),
        faults.len(),
        faults.join("\n"),
    );
}

#[test]
fn every_record_of_kafka_is_accounted_for() {
    if let Some(broker) = Broker::kafka("the ledger of Kafka") {
        run(broker);
    }
}

#[test]
fn every_record_of_nats_is_accounted_for() {
    if let Some(broker) = Broker::nats("the ledger of NATS") {
        run(broker);
    }
}
