//! A leader whose wall clock jumps under load: a day ahead, then two days back, then right again.
//!
//! One node runs under `libfaketime`, which reads its offset from a file that the test replaces. The
//! monotonic clock is unaffected, as when an operator or NTP sets the time. Each jump must show in the
//! skew metric, so the test fails if the clock did not jump.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use harness::client;
use harness::clock::FakeClock;
use harness::cluster::SOON;
use harness::http::{Client, Request, Response};
use harness::load::{Deposit, Load, assert_unharmed, audit, patient, summary};
use harness::{measured, skipped, wait};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use super::net::NODES;
use super::probers::{Observation, ProbeResult, Probers, Report};
use super::testbed::{SHARDS, Testbed};

const TEST: &str = "clock jumps";
/// The node whose clock jumps.
const JUMPS: u64 = 1;
/// Who leads each shard: the node whose clock jumps leads two.
const LEADERS: [u64; SHARDS] = [JUMPS, JUMPS, 2, 3];
/// A shard that moves from `JUMPS` to `HEIR` while the clock is wrong.
const SHARD: usize = 0;
const HEIR: u64 = 2;
/// Longer than idempotency keys are kept.
const AHEAD: SignedDuration = SignedDuration::from_hours(25);
/// Two days before `AHEAD`. By a correct clock, an idempotency key with this timestamp expires in an
/// hour.
const BEHIND: SignedDuration = SignedDuration::from_hours(-23);
/// Probers watch only the shards that `JUMPS` leads at first.
const WATCHED_SHARDS: usize = 2;
const JUMPS_IN_ALL: usize = 3;
/// The allowed difference between event times and the test's clock.
const PRECISION: SignedDuration = SignedDuration::from_secs(60);
/// How long to watch after each jump: longer than a lease, an election and the probers' timeout.
const WATCHED: Duration = Duration::from_millis(2_700);
/// Clients with one retry.
const CLIENTS: i64 = 2;
const LEAST_DEPOSITS: usize = 30;
/// The minimum of writes per second, and of fresh reads per second, after a jump.
const LEAST_RATE: f64 = 4.0;

/// A cluster in which one node goes by this clock.
fn testbed_with(clock: &FakeClock, test: &str) -> Option<Testbed> {
    let testbed = Testbed::start_with(test, |node, setup| {
        // Leader balancing would look like lost leadership.
        let setup = patient(setup).set("CLUSTER__BALANCE_INTERVAL_MS", 0);
        match node {
            JUMPS => clock.given_to(setup),
            _ => setup,
        }
    })?;
    clock.clean_up_after(testbed.cluster.node(JUMPS));
    Some(testbed)
}

/// An account in `SHARD` with commands whose keys are used again after each jump.
struct RetryAccount {
    account: String,
    /// Key, amount and reply.
    used: Vec<(String, i64, Response)>,
    /// The time of the first deposit, for `as_of` reads.
    early: String,
    /// Accounts opened just after a jump, so that no earlier event affects their timestamps.
    opened: Vec<String>,
}

impl RetryAccount {
    fn create(testbed: &Testbed) -> Self {
        let account = open_in(testbed, SHARD, "witness");
        let mut witness = Self {
            account,
            used: Vec::new(),
            early: String::new(),
            opened: Vec::new(),
        };
        witness.pay(testbed, "before the jumps");
        witness.pay(testbed, "just before the jumps");
        let events = events(testbed, &witness.account);
        witness.early = events[1]["time"].as_str().expect("a time").to_owned();
        witness
    }

    fn pay(&mut self, testbed: &Testbed, when: &str) {
        let number = self.used.len() + 1;
        let amount = i64::try_from(number).expect("a small number");
        let key = format!("witness-{number}");
        let request = client::deposit(&self.account, amount).key(&key);
        let reply = testbed.cluster.store_at(JUMPS, &request);
        let sequence = reply.json()["sequence_number"].clone();
        assert_eq!(sequence, number + 1, "a new key {when}");
        self.used.push((key, amount, reply));
    }

    /// Every used idempotency key must still replay, and an `as_of` read must be unchanged.
    fn assert_remembered(&self, testbed: &Testbed, when: &str) {
        let past = format!(
            "{}?as_of={}",
            client::account_target(&self.account),
            self.early
        );
        // One node per request is enough, because they all forward to the leader.
        let mut nodes = NODES.into_iter().cycle();
        let mut ask = |request: &Request| {
            let node = nodes.next().expect("they go round");
            testbed.cluster.store_at(node, request)
        };
        for (key, amount, reply) in &self.used {
            let again = ask(&client::deposit(&self.account, *amount).key(key));
            let replay = again.header("Idempotent-Replay");
            assert_eq!(replay, Some("true"), "{key} {when}");
            assert_eq!(again.body, reply.body, "{key} {when}");
        }
        for id in &self.opened {
            let again = ask(&client::open(id));
            let replay = again.header("Idempotent-Replay");
            assert_eq!(replay, Some("true"), "{id} {when}");
        }
        let then = ask(&Request::get(&past)).json();
        assert_eq!(then["sequence_number"], 2, "{when}: {then}");
        assert_eq!(then["state"]["balance_cents"], 1, "{when}: {then}");
    }
}

/// The observation period after a clock jump.
struct ObservedPeriod {
    when: &'static str,
    from: Instant,
    to: Instant,
    /// By how much an event's time was off.
    offset: SignedDuration,
    /// Whether the machine ran without stalls.
    calm: bool,
}

/// Opens an account in this shard.
fn open_in(testbed: &Testbed, shard: usize, name: &str) -> String {
    let id = client::id_in(shard as u64, "account", name);
    client::store(&mut testbed.cluster.anywhere(), &client::open(&id));
    id
}

/// An account's events, from the first to the last.
fn events(testbed: &Testbed, id: &str) -> Vec<Value> {
    let mut http: Client = testbed.cluster.anywhere();
    let mut target = format!("{}/events?limit=1000", client::account_target(id));
    let mut events = Vec::new();
    loop {
        let page = http.send(&Request::get(&target));
        assert_eq!(page.status, 200, "events of {id}: {}", page.text());
        let body = page.json();
        events.extend(body.as_array().expect("a list").iter().cloned());
        match client::next_page(&page) {
            Some(next) => target = next,
            None => return events,
        }
    }
}

fn time_of(event: &Value) -> Timestamp {
    let text = event["time"].as_str().expect("an event has a time");
    text.parse().expect("a time is RFC 3339")
}

/// Opens an account, whose first event carries the leader's time. Returns its id, and how far that time
/// is ahead of the test's clock.
fn offset_seen(testbed: &Testbed, shard: usize, name: &str) -> (String, SignedDuration) {
    let id = open_in(testbed, shard, name);
    let first = time_of(&events(testbed, &id)[0]);
    (id, first.duration_since(Timestamp::now()))
}

/// Who leads each shard and in which term, as each node sees it.
fn terms(testbed: &Testbed) -> Vec<(u64, u64, u64)> {
    let of_node = |node: u64| {
        let shards = wait::until("a node shows its shards", SOON, || testbed.shards(node));
        shards.into_iter().map(move |shard| {
            let number = |field: &str| shard[field].as_u64().unwrap_or_default();
            (node, number("leader"), number("term"))
        })
    };
    NODES.into_iter().flat_map(of_node).collect()
}

/// Moves each shard to its node in `LEADERS`.
fn place(testbed: &Testbed) {
    for (shard, leader) in LEADERS.into_iter().enumerate() {
        wait::until("a shard is led by whom it shall", SOON, || {
            let right = testbed.leaders()[shard] == leader;
            if !right {
                testbed.transfer(shard, leader);
            }
            right.then_some(())
        });
    }
}

/// Steps the clock, confirms the step, and checks that leaders and idempotency keys survive. Returns
/// `None` if a leader changed while the machine stalled, which is inconclusive.
fn jump(
    testbed: &Testbed,
    clock: &FakeClock,
    offset: SignedDuration,
    when: &'static str,
    witness: &mut RetryAccount,
) -> Option<ObservedPeriod> {
    let before = terms(testbed);
    let led = SHARD + usize::from(before[SHARD].1 != JUMPS);
    let from = Instant::now();
    clock.set(offset.as_secs());
    let (id, seen) = offset_seen(testbed, led, &when.replace(' ', "-"));
    assert!(seen.abs() < PRECISION, "an event is off by {seen:#}");
    clock.wait_skew(testbed.cluster.node(JUMPS));
    witness.opened.push(id);
    witness.pay(testbed, when);
    wait::let_pass(WATCHED);
    witness.assert_remembered(testbed, when);
    let to = Instant::now();
    let after = terms(testbed);
    let calm = testbed.stall_detector.held(from, to);
    if after != before {
        if !calm {
            skipped(TEST, "a leader was lost while the machine stood still");
            return None;
        }
        panic!(
            "{when} leaders changed: {before:?}, {after:?}\n{}",
            testbed.logs()
        );
    }
    Some(ObservedPeriod {
        when,
        from,
        to,
        offset: seen,
        calm,
    })
}

/// Runs all jumps, and moves a shard to a node with a correct clock. Returns the conclusive periods.
fn jumps(testbed: &Testbed, clock: &FakeClock, witness: &mut RetryAccount) -> Vec<ObservedPeriod> {
    let mut watched = Vec::new();
    for (offset, when) in [(AHEAD, "a day ahead"), (BEHIND, "two days back")] {
        match jump(testbed, clock, offset, when, witness) {
            Some(period) => watched.push(period),
            None => return watched,
        }
    }
    testbed.transfer(SHARD, HEIR);
    wait::until("the heir leads", SOON, || {
        (testbed.leaders()[SHARD] == HEIR).then_some(())
    });
    witness.pay(testbed, "at the heir");
    witness.assert_remembered(testbed, "at the heir");
    watched.extend(jump(
        testbed,
        clock,
        SignedDuration::ZERO,
        "right again",
        witness,
    ));
    watched
}

/// No account's time runs backwards, or into the future.
fn assert_times(testbed: &Testbed, accounts: &[String]) {
    for id in accounts {
        let mut times: Vec<Timestamp> = events(testbed, id).iter().map(time_of).collect();
        times.push(Timestamp::now() + PRECISION);
        assert!(times.is_sorted(), "{id}: {times:?}");
    }
}

/// After each jump, clients without retries must see no refusal, and throughput must reach `LEAST_RATE`.
fn assert_unnoticed(report: &Report, deposits: &[Deposit], watched: &[ObservedPeriod]) {
    for period in watched {
        // Requests that end later may be hit by the shard's move. A request that the jump blocks times
        // out within the period.
        let within = |at: Instant| (period.from..period.to).contains(&at);
        let all = report.seen.iter();
        let seen: Vec<&Observation> = all.filter(|s| within(s.began) && within(s.ended)).collect();
        let done = |writes: bool| {
            let of_kind = seen.iter().filter(|seen| seen.is_write() == writes);
            of_kind.filter(|seen| seen.is_done()).count()
        };
        let retrying = deposits.iter().filter(|d| within(d.began + d.took)).count();
        let per_second = |count: usize| count as f64 / (period.to - period.from).as_secs_f64();
        let (writes, reads) = (per_second(done(true) + retrying), per_second(done(false)));
        let mut harmed: BTreeMap<String, usize> = BTreeMap::new();
        for seen in seen.iter().filter(|seen| !seen.is_done()) {
            // Fresh reads with a justification are rate limited.
            if !matches!(&seen.said, ProbeResult::Refused { status: 429, .. }) {
                let which = format!("node {}, shard {}: {:?}", seen.node, seen.shard, seen.said);
                *harmed.entry(which).or_default() += 1;
            }
        }
        measured(
            &format!("{TEST}, {}", period.when),
            format!(
                "event times off by {:#}, {writes:.0} writes/s, {reads:.0} reads/s, not done: {harmed:?}",
                period.offset
            ),
        );
        let enough = writes >= LEAST_RATE && reads >= LEAST_RATE;
        if !(period.calm || harmed.is_empty() && enough) {
            skipped(TEST, "the machine stood still after a jump");
            continue;
        }
        assert!(harmed.is_empty(), "{}: {harmed:?}", period.when);
        assert!(
            enough,
            "{}: too little happened to mean anything",
            period.when
        );
    }
}

#[test]
fn a_clock_that_jumps_costs_no_leader_no_request_and_no_key() {
    let _alone = crate::exclusive();
    let Some(clock) = FakeClock::create(TEST) else {
        return;
    };
    let Some(testbed) = testbed_with(&clock, TEST) else {
        return;
    };
    place(&testbed);
    let accounts: Vec<String> = (0..SHARDS)
        .map(|shard| open_in(&testbed, shard, &format!("client-{shard}")))
        .collect();
    let (_, right) = offset_seen(&testbed, SHARD, "right");
    assert!(right.abs() < PRECISION, "the clock is off by {right:#}");
    let mut witness = RetryAccount::create(&testbed);
    let addresses = testbed.cluster.addresses();
    let nodes: Vec<(u64, SocketAddr)> = NODES.into_iter().zip(addresses.clone()).collect();
    let probers = Probers::start(&nodes, &testbed.posts[..WATCHED_SHARDS]);
    let clients = Load::start(CLIENTS, &addresses, &accounts);
    wait::let_pass(Duration::from_millis(500));

    let watched = jumps(&testbed, &clock, &mut witness);

    let deposits = clients.stop_after(LEAST_DEPOSITS);
    let report = probers.stop();
    measured(
        TEST,
        format!("{}; {}", summary(&deposits), report.summary()),
    );
    assert_unharmed(&deposits, LEAST_DEPOSITS);
    audit(testbed.cluster.anywhere(), &deposits);
    report.audit(&mut testbed.cluster.anywhere());
    assert_unnoticed(&report, &deposits, &watched);
    if watched.len() == JUMPS_IN_ALL {
        let all = [accounts, testbed.posts.clone(), vec![witness.account]].concat();
        assert_times(&testbed, &all);
    }
}

#[test]
fn a_key_is_kept_between_leaders_whose_clocks_are_days_apart_from_the_start() {
    let _alone = crate::exclusive();
    for (offset, first, second) in [(AHEAD * 2, HEIR, JUMPS), (-AHEAD * 2, JUMPS, HEIR)] {
        let Some(clock) = FakeClock::create(TEST) else {
            return;
        };
        clock.set(offset.as_secs());
        let Some(testbed) = testbed_with(&clock, "clocks that differ") else {
            return;
        };
        testbed
            .cluster
            .wait_log(HEIR, "the clocks of this node and a peer differ");
        testbed.transfer(SHARD, first);
        let witness = RetryAccount::create(&testbed);
        if first == JUMPS {
            // No idempotency key was retried while the clock was behind.
            clock.set(0);
            // Wait for pings to spread the new time; there is nothing to poll.
            wait::let_pass(Duration::from_secs(1));
        }
        testbed.transfer(SHARD, second);
        witness.assert_remembered(&testbed, &format!("with a clock that is off by {offset:#}"));
    }
}

#[test]
fn a_key_from_a_dead_leader_whose_clock_was_behind_outlives_a_restart_of_the_others() {
    let _alone = crate::exclusive();
    let Some(clock) = FakeClock::create(TEST) else {
        return;
    };
    clock.set(-AHEAD.as_secs() * 2);
    let Some(mut testbed) = testbed_with(&clock, "a slow clock that is gone") else {
        return;
    };
    testbed.transfer(SHARD, JUMPS);
    let witness = RetryAccount::create(&testbed);
    clock.wait_skew(testbed.cluster.node(JUMPS));
    for node in NODES {
        testbed.cluster.kill(node);
    }
    for node in Testbed::others(JUMPS) {
        testbed.cluster.start(node);
    }
    testbed.cluster.wait_ready(HEIR);
    // Wait for the two nodes to exchange pings; there is nothing to poll.
    wait::let_pass(Duration::from_secs(1));
    for (key, amount, reply) in &witness.used {
        let retry = client::deposit(&witness.account, *amount).key(key);
        let again = testbed.cluster.store_at(HEIR, &retry);
        assert_eq!(again.text(), reply.text(), "{key}");
    }
}
