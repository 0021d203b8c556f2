//! Transfers and timers while nodes are killed and paused.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use harness::client;
use harness::cluster::Cluster;
use harness::http::Client;
use harness::node::NodeSetup;
use harness::{measured, number_from_env, seeded, temp_dir, wait};
use rand::RngExt as _;
use rustix::process::Signal;
use serde_json::json;

use super::{SETTLED_WITHIN, command, get, state};

const ACCOUNTS: usize = 6;
const OPENING_CENTS: i64 = 1000;
/// Longer than a lease and an election.
const PAUSE: Duration = Duration::from_millis(2500);

/// Transfer `n`: a few go to an account that is not open, and a few ask for too much.
fn transfer(n: usize) -> (usize, usize, i64) {
    let amount = if n % 11 == 3 {
        100_000
    } else {
        1 + (n % 40) as i64
    };
    (n % ACCOUNTS, (n * 5 + 1) % (ACCOUNTS + 1), amount)
}

/// Starts a transfer and schedules a deposit, again and again.
fn work(mut http: Client, next: &AtomicUsize, stop: &AtomicBool) {
    while !stop.load(Ordering::SeqCst) {
        let n = next.fetch_add(1, Ordering::SeqCst);
        let (from, to, amount) = transfer(n);
        let body = json!({"from": from.to_string(), "to": to.to_string(), "amount_cents": amount});
        let start = command("transfer", &n.to_string(), "StartTransfer", &body).key("start");
        assert_eq!(http.send(&start).status, 201);
        let delay = format!("Deposit?delay={}ms", n % 7 * 300);
        let later = command("account", "timers", &delay, &json!({"amount_cents": n + 1}));
        assert_eq!(http.send(&later.key(&n.to_string())).status, 202);
        wait::let_pass(Duration::from_millis(40));
    }
}

#[test]
fn money_is_conserved_and_every_timer_fires_once_under_kills_and_pauses() {
    let rounds = number_from_env("PHALANX_CLUSTER_KILLS", 10);
    let mut rng = seeded("effects under faults");
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), NodeSetup::production_timers);
    let mut http = cluster.anywhere();
    for id in (0..ACCOUNTS).map(|n| n.to_string()) {
        cluster.store_at(1, &client::open(&id));
        cluster.store_at(1, &client::deposit(&id, OPENING_CENTS).key("opening"));
    }
    cluster.store_at(1, &client::open("timers"));
    let (next, stop) = (AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            let (http, next, stop) = (cluster.anywhere(), &next, &stop);
            scope.spawn(move || work(http, next, stop));
        }
        let faults = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for round in 0..rounds {
                let goal = next.load(Ordering::SeqCst) + 20;
                wait::until("transfers are started", SETTLED_WITHIN, || {
                    (next.load(Ordering::SeqCst) >= goal).then_some(())
                });
                let victim = rng.random_range(1..=3);
                if round % 2 == 0 {
                    cluster.kill(victim);
                    wait::let_pass(Duration::from_millis(rng.random_range(0..2000)));
                    cluster.start(victim);
                } else {
                    // The node resumes as a deposed leader with deliveries in flight.
                    cluster.node(victim).freeze();
                    wait::let_pass(PAUSE);
                    cluster.node(victim).signal(Signal::CONT);
                }
                cluster.wait_ready(victim);
            }
        }));
        stop.store(true, Ordering::SeqCst);
        faults.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
    let count = next.into_inner();
    let mut expected = [OPENING_CENTS; ACCOUNTS];
    for n in 0..count {
        let status = wait::until("the transfer ends", SETTLED_WITHIN, || {
            let status = state(&mut http, "transfer", &n.to_string())["status"].take();
            Some(status).filter(|s| s == "completed" || s == "failed" || s == "refunded")
        });
        let (from, to, amount) = transfer(n);
        if status == "completed" {
            expected[from] -= amount;
            expected[to] += amount;
        }
    }
    wait::until("nothing is pending", SETTLED_WITHIN, || {
        let totals = get(&mut http, "/v1/effects?limit=1")["totals"].take();
        (totals == json!({"commands": 0, "timers": 0, "parked": 0, "rejected": 0})).then_some(())
    });
    for (id, cents) in expected.into_iter().enumerate() {
        assert_eq!(
            state(&mut http, "account", &id.to_string())["balance_cents"],
            cents
        );
    }
    let history = client::history(&mut http, "timers").expect("a history");
    let mut fired: Vec<i64> = history.iter().skip(1).map(|entry| entry.amount).collect();
    fired.sort_unstable();
    assert_eq!(fired, (1..=count as i64).collect::<Vec<_>>());
    measured(
        "effects under faults",
        format!("{count} transfers and timers, {rounds} faults"),
    );
}
