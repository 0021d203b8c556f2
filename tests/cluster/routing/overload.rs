//! More requests than three nodes admit.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use harness::client;
use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Connection, Request};
use harness::{measured, temp_dir, wait};
use serde_json::json;

use crate::routing::ready;

const CLIENTS: i64 = 48;
/// The minimum number of answers of each kind.
const ENOUGH: usize = 50;
const WITHIN: Duration = Duration::from_secs(120);

/// Every permit is released, even if the request was forwarded and then refused.
#[test]
fn a_crowd_is_refused_and_leaves_nothing_behind() {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| {
        setup
            .set("ACTORS__MAX_IN_FLIGHT", 6)
            .set("ACTORS__MAX_IN_FLIGHT_PER_SHARD", 4)
            .set("ACTORS__MAX_IN_FLIGHT_PER_AGGREGATE", 2)
    });
    let cluster = ready(cluster);
    let accounts = cluster.open_accounts(8);
    let (stored, refused) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let until = Instant::now() + WITHIN;
    let is_enough = || {
        let enough = |count: &AtomicUsize| count.load(Ordering::Relaxed) >= ENOUGH;
        enough(&stored) && enough(&refused) || Instant::now() > until
    };
    let told: Vec<(u16, String, i64)> = std::thread::scope(|scope| {
        let clients: Vec<_> = (1..=CLIENTS)
            .map(|number| {
                let (cluster, accounts) = (&cluster, &accounts);
                let (stored, refused, is_enough) = (&stored, &refused, &is_enough);
                scope.spawn(move || {
                    let mut http = Client::new(cluster.address(number as u64 % 3 + 1));
                    let mut told = Vec::new();
                    while !is_enough() {
                        let amount = number * 1_000_000 + told.len() as i64;
                        let (id, _) = &accounts[told.len() % accounts.len()];
                        let answer = http.send_once(&client::deposit(id, amount));
                        let again = answer.header("Retry-After").is_some();
                        assert_eq!(answer.status == 503, again, "{}", answer.text());
                        match answer.status {
                            200 => stored.fetch_add(1, Ordering::Relaxed),
                            _ => refused.fetch_add(1, Ordering::Relaxed),
                        };
                        told.push((answer.status, id.clone(), amount));
                    }
                    told
                })
            })
            .collect();
        let ended = clients.into_iter().map(std::thread::ScopedJoinHandle::join);
        ended
            .flat_map(|told| told.expect("a client ends"))
            .collect()
    });
    let mut statuses: BTreeMap<u16, usize> = BTreeMap::new();
    for (status, ..) in &told {
        *statuses.entry(*status).or_default() += 1;
    }
    measured("a crowd before three nodes", format!("{statuses:?}"));
    let count = |status| statuses.get(&status).copied().unwrap_or_default();
    assert!(count(200) >= ENOUGH && count(503) > 0, "{statuses:?}");
    assert_eq!(
        count(200) + count(503) + count(504),
        told.len(),
        "{statuses:?}"
    );
    let mut http = cluster.anywhere();
    for (id, _) in &accounts {
        let history = client::history(&mut http, id).expect("a history");
        let stored = client::deposits(&history);
        for (status, _, amount) in told.iter().filter(|(_, of, _)| of == id) {
            let times = stored.get(amount).map_or(0, Vec::len);
            match status {
                200 => assert_eq!(times, 1, "{id} {amount}"),
                503 => assert_eq!(times, 0, "{id} {amount}"),
                _ => assert!(times <= 1, "{id} {amount}"),
            }
        }
    }
    wait::until("nothing is in flight", SOON, || {
        let rests = |node| {
            let metrics = Client::new(cluster.address(node)).get("/metrics").text();
            metrics
                .lines()
                .any(|line| line == "phalanx_requests_in_flight 0")
        };
        (1..=3).all(rests).then_some(())
    });
}

/// While there is no leader nothing is answered, and requests gather at the node where they came in.
#[test]
fn a_hot_aggregate_leaves_room_for_others_while_its_shard_has_no_leader() {
    const OF_SHARD: usize = 12;
    const OF_AGGREGATE: usize = 2;
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        let patience = SOON.as_millis();
        setup
            .production_timers()
            .set("CLUSTER__SHARDS", 1)
            .set("CLUSTER__LEADER_WAIT_MS", patience)
            .set("CLUSTER__ISOLATED_WAIT_MS", patience)
            .set("HTTP__REQUEST_TIMEOUT_MS", patience)
            .set("ACTORS__MAX_IN_FLIGHT_PER_SHARD", OF_SHARD)
            .set("ACTORS__MAX_IN_FLIGHT_PER_AGGREGATE", OF_AGGREGATE)
    });
    let accounts = cluster.open_accounts(2);
    cluster.drain(1, 1);
    cluster.kill(2);
    cluster.kill(3);
    let address = cluster.address(1);
    let deposit = |account: usize| {
        let mut connection = Connection::open(address).expect("it listens");
        let request = client::deposit(&accounts[account].0, 1).to_bytes(address);
        connection.write(&request).expect("it reads");
        connection
    };
    let wait_in_flight = |least: usize| {
        wait::until("requests wait for a leader", SOON, || {
            let metrics = Client::new(address).get("/metrics").text();
            let mut lines = metrics.lines();
            let count = lines.find_map(|line| line.strip_prefix("phalanx_requests_in_flight "))?;
            (count.parse::<usize>().ok()? >= least).then_some(())
        });
    };
    let hot: Vec<Connection> = (0..2 * OF_AGGREGATE).map(|_| deposit(0)).collect();
    wait_in_flight(hot.len());
    // Enough to take the rest of the shard's permits.
    for _ in 0..OF_SHARD {
        let answer = deposit(0).read_response(false).expect("an answer");
        assert_eq!(answer.code(), "overloaded", "{}", answer.text());
    }
    let mut cold = deposit(1);
    wait_in_flight(hot.len() + 1);
    cluster.start(2);
    cold.set_read_timeout(SOON).expect("a timeout");
    let answer = cold.read_response(false).expect("an answer");
    assert_eq!(answer.status, 200, "{}", answer.text());
}

/// Each read copies the state, faster than a connection can send it.
#[test]
fn readers_of_a_large_state_do_not_fill_its_leaders_memory() {
    read_large_state("readers", |position| format!("?after={position}"));
}

#[test]
fn nor_do_those_who_compare_it() {
    read_large_state("comparisons", |_| "/diff?from=1&to=1".to_owned());
}

/// `asking` is what follows the path of the aggregate, given the position of its event.
fn read_large_state(what: &str, asking: fn(&str) -> String) {
    const READERS: u64 = 600;
    const STATE_BYTES: usize = 1_000_000;
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| {
        harness::load::patient(setup).set("ACTORS__MAX_IN_FLIGHT_BYTES", 8 * STATE_BYTES)
    });
    let cluster = ready(cluster);
    let body = json!({"customer": "c".repeat(STATE_BYTES)}).to_string();
    let created = cluster.store_at(
        1,
        &Request::command("order", "large", "CreateOrder", body).key("once"),
    );
    let position = created.header("Phalanx-Position").expect("a position");
    let get = |rest: String| Request::get(&format!("/v1/aggregates/order/large{rest}"));
    let (fresh, read) = (get(format!("?after={position}")), get(asking(position)));
    let leader = cluster.store_at(1, &fresh).json()["served_by"]["node"]
        .as_u64()
        .expect("a node");
    let (node, other) = (cluster.node(leader), cluster.address(leader % 3 + 1));
    let before = node.anonymous_bytes();
    let mut readers: Vec<Connection> = (0..READERS)
        .map(|_| Connection::open(other).expect("it listens"))
        .collect();
    for reader in &mut readers {
        reader.write(&read.to_bytes(other)).expect("it reads");
    }
    let mut grown = 0;
    for mut reader in readers {
        let answer = reader.read_response(false).expect("an answer");
        assert!(matches!(answer.status, 200 | 503), "{}", answer.text());
        grown = grown.max(node.anonymous_bytes().saturating_sub(before));
    }
    measured(
        &format!("memory for {what} of a large state"),
        format!("{} MB", grown / 1_000_000),
    );
    assert!(grown < READERS * STATE_BYTES as u64 / 5, "{grown}");
    // The memory budget was released.
    cluster.store_at(leader, &read);
}
