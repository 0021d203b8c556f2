//! Measures command throughput with and without unique values. The order of the workloads is reversed every round.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use harness::client::{deposit, expect_success, open};
use harness::http::Request;
use harness::unique::set;
use harness::{measured, number_from_env};
use phalanx::domain::Account;
use phalanx::prelude::{NodeBuilder, TestNode};

use super::{fields, http, program};

/// Builds a request from a connection's id and its request counter.
type Load = fn(&str, u32) -> Request;

fn depositing(id: &str, _: u32) -> Request {
    deposit(id, 1)
}

fn keeping(id: &str, _: u32) -> Request {
    set(id, &fields(id, ""))
}

fn taking_new(id: &str, _: u32) -> Request {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    set(
        id,
        &fields(&format!("{}@x", NEXT.fetch_add(1, Ordering::Relaxed)), ""),
    )
}

/// Two users take turns with three addresses, so each gets the one that the other has just given up.
fn taking_over(id: &str, number: u32) -> Request {
    set(
        &format!("{id}-{}", number % 2),
        &fields(&format!("{id}-{}", number % 3), ""),
    )
}

/// Replies per second, with one connection for each id.
fn rate(node: &TestNode, ids: &[String], load: Load) -> f64 {
    let duration = Duration::from_secs(number_from_env("PHALANX_SECONDS", 3));
    let started = Instant::now();
    let replies: u32 = thread::scope(|scope| {
        let mut clients = Vec::new();
        for id in ids {
            let mut http = http(node);
            clients.push(scope.spawn(move || {
                let mut replies = 0_u32;
                // Finish the six-request cycle of `taking_over`, so that the next round can start at 0.
                while started.elapsed() < duration || !replies.is_multiple_of(6) {
                    expect_success(&mut http, &load(id, replies));
                    replies += 1;
                }
                replies
            }));
        }
        clients.into_iter().map(|it| it.join().unwrap()).sum()
    });
    f64::from(replies) / started.elapsed().as_secs_f64()
}

#[test]
#[ignore = "a measurement, for an optimised build: PHALANX_ROUNDS=7 PHALANX_SECONDS=3 PHALANX_CONNECTIONS=64 PHALANX_SHARDS=8"]
fn measure_commands_with_unique_values() {
    let shards = u32::try_from(number_from_env("PHALANX_SHARDS", 8)).unwrap();
    let start =
        |builder: NodeBuilder| TestNode::start_with(builder, |it| it.cluster.shards = shards);
    let (plain, unique) = (start(program::<false>()), start(program::<true>()));
    // A separate node, so that its claims do not slow down `plain` and `unique`.
    let changing = start(program::<true>().aggregate::<Account>());
    let ids =
        Vec::from_iter((0..number_from_env("PHALANX_CONNECTIONS", 64)).map(|it| it.to_string()));
    for id in &ids {
        expect_success(&mut http(&changing), &open(id));
    }
    let loads: [(&str, &TestNode, Load); 5] = [
        ("no functions", &plain, keeping),
        ("unchanged value", &unique, keeping),
        ("deposit", &changing, depositing),
        ("new value", &changing, taking_new),
        ("takeover", &changing, taking_over),
    ];
    let (mut order, mut rounds) = (Vec::from_iter(0..loads.len()), Vec::new());
    for _ in 0..number_from_env("PHALANX_ROUNDS", 7) {
        let mut rates = [0.0_f64; 5];
        for &index in &order {
            let (name, node, load) = loads[index];
            rates[index] = rate(node, &ids, load);
            measured("commands a second", format!("{name} {:.0}", rates[index]));
        }
        rounds.push(rates);
        order.reverse();
    }
    for (own, base) in [(1_usize, 0_usize), (3, 2), (4, 2)] {
        let mut ratios: Vec<f64> = rounds.iter().map(|it| it[own] / it[base]).collect();
        ratios.sort_by(f64::total_cmp);
        let what = format!("{} to {}, median", loads[own].0, loads[base].0);
        measured(&what, format!("{:.2}", ratios[ratios.len() / 2]));
    }
}
