//! A member without replicas: it has the views and the events of all shards from the others, also
//! while leaders move and the members that it reads from die.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use harness::client;
use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::node::NodeSetup;
use harness::sse::Stream;
use harness::views::{check_accounts, histories};
use harness::{temp_dir, wait};
use serde_json::json;

const ASKS: u64 = 4;
const ROUNDS: usize = 150;

/// Sends the ids of events as they come from a node's stream, until nobody takes them.
fn follow(address: SocketAddr) -> mpsc::Receiver<String> {
    let (ids, taken) = mpsc::sync_channel(100_000);
    thread::spawn(move || {
        let mut last: Option<String> = None;
        loop {
            // A stream may be cut, and goes on where it was.
            let opened = Stream::try_open(address, "/v1/events?after=start", last.as_deref());
            let Ok(mut stream) = opened else {
                wait::let_pass(Duration::from_millis(50));
                continue;
            };
            while let Some(message) = stream.try_message() {
                last = Some(stream.last_id.clone()).filter(|id| !id.is_empty());
                if message.data.is_empty() {
                    continue;
                }
                let id = message.json()["id"].as_str().expect("an id").to_owned();
                if ids.send(id).is_err() {
                    return;
                }
            }
        }
    });
    taken
}

#[test]
fn a_node_without_copies_shows_every_event_once_while_its_sources_die() {
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), NodeSetup::production_timers);
    let mut anywhere = cluster.anywhere();
    cluster.start_newcomer(directory.path(), |setup| {
        setup
            .production_timers()
            .set("NODE__ROLES", "query,gateway")
    });
    cluster.admit(ASKS);
    let mut http = cluster.client(ASKS);
    let accounts: Vec<String> = (0..12).map(|n| format!("q-{n}")).collect();
    for id in &accounts {
        client::store(&mut anywhere, &client::open(id));
    }
    let ids = wait::until("the events can be read", SOON, || {
        let head = http.try_send(&Request::new("HEAD", "/v1/events")).ok()?;
        (head.status == 200).then(|| follow(cluster.address(ASKS)))
    });
    for round in 0..ROUNDS {
        match round {
            30 => cluster.kill(2),
            60 => cluster.start(2),
            100 => cluster.kill(1),
            130 => cluster.start(1),
            _ => {}
        }
        // The transfer may be refused.
        cluster.try_transfer(round % 8, round as u64 % 3 + 1);
        let id = &accounts[round % accounts.len()];
        let deposit = client::deposit(id, 1).key(&format!("round-{round}"));
        let position = client::store(&mut anywhere, &deposit);
        let target = format!("/v1/views/accounts/{id}?after={position}&wait=9s");
        let row = client::expect_success(&mut http, &Request::get(&target)).json();
        assert_eq!(row["balance_cents"], round / accounts.len() + 1, "{target}");
    }
    let mut last: BTreeMap<String, usize> = BTreeMap::new();
    let deadline = Instant::now() + SOON;
    for _ in 0..ROUNDS + accounts.len() {
        let left = deadline.saturating_duration_since(Instant::now());
        let id = ids.recv_timeout(left).expect("every event comes");
        let (stream, number) = id.rsplit_once('/').expect("type/id/number");
        let number: usize = number.parse().expect("a number");
        let before = last.insert(stream.to_owned(), number).unwrap_or_default();
        assert_eq!(
            number,
            before + 1,
            "{id} is skipped, repeated or out of order"
        );
    }
    let expected = histories(&mut anywhere, &accounts);
    for setup in &cluster.setups {
        check_accounts(&mut Client::new(setup.address), &expected);
    }
    let shards = http.get("/v1/shards").json();
    for shard in shards["shards"].as_array().expect("shards") {
        let named = |list: &str| {
            shard[list]
                .as_array()
                .is_some_and(|l| l.contains(&json!(ASKS)))
        };
        assert!(!named("voters") && !named("learners"), "{shard}");
    }
    wait::until("no moves are pending", SOON, || {
        let cluster = http.get("/v1/cluster").json();
        assert_eq!(cluster["members"][3]["roles"], json!(["query", "gateway"]));
        (cluster["pending_moves"] == 0).then_some(())
    });
    assert!(ids.try_recv().is_err(), "more events than there are");
}
