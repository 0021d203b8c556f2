//! Every node has the views, and a position from one node works at another, even while leaders
//! move.

use std::net::SocketAddr;

use harness::client;
use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::sse::Stream;
use harness::views::{check_accounts, histories};
use harness::{temp_dir, wait};

#[test]
fn every_node_answers_alike_and_a_position_holds_at_all_of_them() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), NodeSetup::production_timers);
    let (addresses, mut anywhere) = (cluster.addresses(), cluster.anywhere());
    let accounts: Vec<String> = (0..12).map(|n| format!("e-{n}")).collect();
    for id in &accounts {
        client::store(&mut anywhere, &client::open(id));
    }
    // Write through any node and read that position at each in turn, while one is killed.
    let mut balance = 0;
    for round in 0..90 {
        if round == 40 {
            cluster.kill(3);
        }
        if round == 60 {
            cluster.start(3);
        }
        let id = &accounts[round % accounts.len()];
        let key = format!("round {round}").replace(' ', "-");
        let position = client::store(&mut anywhere, &client::deposit(id, 1).key(&key));
        balance += 1;
        let alive = if (40..70).contains(&round) { 2 } else { 3 };
        let mut http = Client::new(addresses[round % alive]);
        let target = format!("/v1/views/accounts/{id}?after={position}&wait=9s");
        let row = client::expect_success(&mut http, &Request::get(&target)).json();
        let expected = round / accounts.len() + 1;
        assert_eq!(row["balance_cents"], expected, "{target}");
    }
    let expected = histories(&mut anywhere, &accounts);
    for address in &addresses {
        assert_eq!(
            check_accounts(&mut Client::new(*address), &expected),
            balance
        );
    }
}

/// A stream that has been opened at this node, as soon as it can be.
fn opened(address: SocketAddr, target: &str, last_id: Option<&str>) -> Stream {
    wait::until("a stream opens", SOON, || {
        let stream = Stream::try_open(address, target, last_id).ok()?;
        stream.head.starts_with("http/1.1 200").then_some(stream)
    })
}

/// The sequence numbers that this node streams after `seen`, up to `last`. Reconnects as needed.
fn watched(address: SocketAddr, target: &str, mut seen: u64, last: u64) -> Vec<u64> {
    let mut numbers = Vec::new();
    while seen < last {
        let mut stream = opened(address, target, Some(&seen.to_string()));
        while seen < last {
            let Some(message) = stream.try_message() else {
                break;
            };
            if message.data.is_empty() {
                continue;
            }
            assert_eq!(message.kind, "change", "{}", message.data);
            for event in message.json()["events"].as_array().expect("events") {
                numbers.push(event["sequence_number"].as_u64().expect("a number"));
            }
            seen = stream.last_sequence_number();
        }
    }
    numbers
}

#[test]
fn a_watch_at_any_node_misses_and_repeats_nothing_while_leaders_die() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), NodeSetup::production_timers);
    let (addresses, mut anywhere) = (cluster.addresses(), cluster.anywhere());
    client::store(&mut anywhere, &client::open("w-1"));
    let target = format!("{}/watch", client::account_target("w-1"));
    let deposits = 90;
    // Watch at nodes 1 and 2, while node 3 and then node 2 are killed.
    let (first, second) = std::thread::scope(|scope| {
        let [first, second] = [addresses[0], addresses[1]].map(|address| {
            let target = &target;
            scope.spawn(move || watched(address, target, 1, deposits + 1))
        });
        for round in 0..deposits {
            match round {
                20 => cluster.kill(3),
                40 => cluster.start(3),
                50 => cluster.wait_ready(3),
                60 => cluster.kill(2),
                75 => cluster.start(2),
                _ => {}
            }
            let key = format!("round-{round}");
            client::store(&mut anywhere, &client::deposit("w-1", 1).key(&key));
        }
        let no_panic = "no panic";
        (
            first.join().expect(no_panic),
            second.join().expect(no_panic),
        )
    });
    let expected: Vec<u64> = (2..=deposits + 1).collect();
    assert_eq!(first, expected);
    assert_eq!(second, expected);
}
