//! Opposed transfers on three nodes whose leaders are killed: each is applied once or not at all, and every answer of
//! a view has the same total.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use harness::client::{self, Entry};
use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::views::{check_accounts, histories};
use harness::{measured, number_from_env, seeded, temp_dir, wait};
use rand::RngExt as _;
use serde_json::{Value, json};

const PARTITIONS: [&str; 3] = ["north", "south", "west"];
/// Accounts per partition.
const ACCOUNTS: usize = 3;
const FUNDS_CENTS: i64 = 1_000_000_000_000;
const PARTITION_CENTS: i64 = FUNDS_CENTS * ACCOUNTS as i64;
const TOTAL_CENTS: i64 = PARTITION_CENTS * PARTITIONS.len() as i64;
/// The pause between requests of one client.
const PAUSE: Duration = Duration::from_millis(15);

/// One transfer; its amount is unique, and identifies its events.
#[derive(Debug)]
struct Transfer {
    from: String,
    to: String,
    cents: i64,
    outcome: Outcome,
}

#[derive(Debug, PartialEq)]
enum Outcome {
    /// Holds the reply.
    Applied(Value),
    NotApplied,
    Unknown,
}

/// What the threads share.
#[derive(Default)]
struct Progress {
    started: AtomicUsize,
    /// Acknowledged transfers, by partition.
    applied: [AtomicUsize; PARTITIONS.len()],
    /// By node: answers of the view `accounts` that differed from the one before.
    changes: [AtomicUsize; 3],
    stop: AtomicBool,
}

/// Stops the threads, also when the test fails.
struct StopOnDrop<'a>(&'a Progress);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.stop.store(true, Ordering::SeqCst);
    }
}

impl Progress {
    /// Waits until every partition has taken more transfers, and every node's view has shown some.
    fn wait_for_more(&self) {
        let counts = || {
            let counters = self.applied.iter().chain(&self.changes);
            counters.map(|counter| counter.load(Ordering::SeqCst))
        };
        let goals: Vec<usize> = counts().map(|count| count + 10).collect();
        wait::until("transfers are applied and shown everywhere", SOON, || {
            let is_reached = counts().zip(&goals).all(|(count, goal)| count >= *goal);
            is_reached.then_some(())
        });
    }
}

impl Transfer {
    /// The sample transaction for odd amounts, and the same as a list for even ones.
    fn request(&self) -> Request {
        let (from, to, cents) = (&self.from, &self.to, self.cents);
        let request = if cents % 2 == 1 {
            let body = json!({"from": from, "to": to, "amount_cents": cents});
            Request::post("/v1/transactions/MoveMoney", body.to_string())
        } else {
            let body = json!({"amount_cents": cents});
            list(&[item(from, "Withdraw", &body), item(to, "Deposit", &body)])
        };
        request.key(&format!("transfer-{cents}"))
    }
}

fn account(partition: usize, number: usize) -> String {
    format!("{}!a-{}", PARTITIONS[partition], number % ACCOUNTS)
}

fn item(id: &str, command: &str, body: &Value) -> Value {
    json!({"aggregate_type": "account", "aggregate_id": id, "command": command, "body": body})
}

fn list(items: &[Value]) -> Request {
    Request::post("/v1/transactions", json!({"commands": items}).to_string())
}

/// Opens and funds a partition's accounts in one transaction; returns its position.
fn open(http: &mut Client, partition: usize) -> String {
    let (owner, funds) = (
        json!({"owner": "Ada", "currency": "EUR"}),
        json!({"amount_cents": FUNDS_CENTS}),
    );
    let items: Vec<Value> = (0..ACCOUNTS)
        .map(|number| account(partition, number))
        .flat_map(|id| {
            [
                item(&id, "OpenAccount", &owner),
                item(&id, "Deposit", &funds),
            ]
        })
        .collect();
    let reply = client::expect_success(http, &list(&items).key("open")).json();
    reply["position"].as_str().expect("a position").to_owned()
}

/// The value of `after` for positions that are in the order of their commits.
fn last_of_each_shard(positions: &[String]) -> String {
    let mut last = BTreeMap::new();
    for position in positions {
        let (shard, _) = position.split_once(':').expect("shard:number");
        last.insert(shard, position.as_str());
    }
    last.into_values().collect::<Vec<_>>().join(",")
}

/// Sends transfers around a ring of accounts. Clients with and without `retries` go in opposite directions.
fn send_transfers(
    nodes: &[SocketAddr],
    partition: usize,
    retries: bool,
    progress: &Progress,
) -> Vec<Transfer> {
    let patience = Duration::from_secs(5);
    let mut anywhere = Client::anywhere(nodes).patient_for(patience);
    let single = |node: &SocketAddr| Client::new(*node).patient_for(patience);
    let mut singles: Vec<Client> = nodes.iter().map(single).collect();
    let mut transfers = Vec::new();
    while !progress.stop.load(Ordering::SeqCst) {
        let n = progress.started.fetch_add(1, Ordering::SeqCst);
        let step = if retries { 1 } else { ACCOUNTS - 1 };
        // These fail at their deposit, after their withdrawal was decided.
        let is_doomed = n % 7 == 3;
        let mut transfer = Transfer {
            from: account(partition, n),
            to: match is_doomed {
                true => format!("{}!nobody", PARTITIONS[partition]),
                false => account(partition, n + step),
            },
            cents: n as i64 + 1,
            outcome: Outcome::Unknown,
        };
        let request = transfer.request();
        let answer = match retries {
            true => Some(anywhere.send(&request)),
            false => singles[transfers.len() % nodes.len()]
                .try_send(&request)
                .ok(),
        };
        transfer.outcome = answer.map_or(Outcome::Unknown, |answer| match answer.status {
            200 if !is_doomed => {
                progress.applied[partition].fetch_add(1, Ordering::SeqCst);
                Outcome::Applied(answer.json())
            }
            422 if is_doomed => {
                assert_eq!(answer.json()["index"], 1, "{}", answer.text());
                Outcome::NotApplied
            }
            503 if !retries => Outcome::NotApplied,
            504 if !retries => Outcome::Unknown,
            status => panic!("{transfer:?}: {status} {}", answer.text()),
        });
        transfers.push(transfer);
        wait::let_pass(PAUSE);
    }
    transfers
}

/// Asks one node's views, which must have the positions `opened`, and checks every total. Returns how many it checked.
fn watch_views(node: SocketAddr, opened: &str, changes: &AtomicUsize, stop: &AtomicBool) -> usize {
    let mut http = Client::new(node).patient_for(Duration::from_secs(5));
    let mut rows_of = |view: &str| {
        let target = format!("/v1/views/{view}?limit=100&after={opened}&wait=1s");
        let answer = http.try_send(&Request::get(&target)).ok()?;
        match answer.status {
            200 => Some(answer.json()["rows"].take()),
            503 | 504 => None,
            status => panic!("{target}: {status} {}", answer.text()),
        }
    };
    let (mut last, mut checked) = (Value::Null, 0);
    while !stop.load(Ordering::SeqCst) {
        if let Some(rows) = rows_of("accounts") {
            let mut sums = BTreeMap::new();
            for row in rows.as_array().expect("rows") {
                let id = row["id"].as_str().expect("an id");
                let (partition, _) = id.split_once('!').expect("a partition");
                let cents = row["balance_cents"].as_i64().expect("a balance");
                *sums.entry(partition).or_insert(0_i64) += cents;
            }
            let expected = BTreeMap::from(PARTITIONS.map(|name| (name, PARTITION_CENTS)));
            assert_eq!(sums, expected, "{node} answered {rows}");
            changes.fetch_add(usize::from(rows != last), Ordering::SeqCst);
            (last, checked) = (rows, checked + 1);
        }
        if let Some(rows) = rows_of("account_totals") {
            assert_eq!(rows[0]["balance_cents"], TOTAL_CENTS, "{node}");
            checked += 1;
        }
        wait::let_pass(PAUSE);
    }
    checked
}

/// Every transfer has both of its events or neither, as its client was told, and there are no others.
fn check_histories(histories: &BTreeMap<String, Vec<Entry>>, transfers: &[Transfer]) {
    let mut stored: BTreeMap<i64, Vec<(&str, i64)>> = BTreeMap::new();
    for (id, entries) in histories {
        // Two events opened and funded it.
        for entry in &entries[2..] {
            let changes = stored.entry(entry.amount).or_default();
            changes.push((id.as_str(), entry.balance_change()));
        }
    }
    for transfer in transfers {
        let mut found = stored.remove(&transfer.cents).unwrap_or_default();
        found.sort_by_key(|(_, change)| *change);
        let whole = [
            (transfer.from.as_str(), -transfer.cents),
            (transfer.to.as_str(), transfer.cents),
        ];
        let fits = match transfer.outcome {
            Outcome::Applied(_) => found == whole,
            Outcome::NotApplied => found.is_empty(),
            Outcome::Unknown => found == whole || found.is_empty(),
        };
        assert!(fits, "{transfer:?} is stored as {found:?}");
    }
    assert!(stored.is_empty(), "nobody asked for {stored:?}");
}

#[test]
fn opposed_transfers_are_applied_once_or_not_at_all_and_views_keep_their_total_under_kills() {
    let kills = number_from_env("PHALANX_CLUSTER_KILLS", 10);
    let mut rng = seeded("transactions under kills");
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        // Small batches give a view many chances to commit inside a transaction.
        setup
            .production_timers()
            .set("PROJECTIONS__BATCH_BYTES", 4096)
    });
    let (nodes, mut http) = (cluster.addresses(), cluster.anywhere());
    let positions: Vec<String> = (0..PARTITIONS.len())
        .map(|partition| open(&mut http, partition))
        .collect();
    let (opened, progress) = (last_of_each_shard(&positions), Progress::default());

    let (transfers, answers) = std::thread::scope(|scope| {
        let (nodes, opened, progress) = (&nodes, &opened, &progress);
        let running = StopOnDrop(progress);
        let senders: Vec<_> = (0..PARTITIONS.len() * 2)
            .map(|n| scope.spawn(move || send_transfers(nodes, n / 2, n % 2 == 0, progress)))
            .collect();
        let watchers: Vec<_> = (nodes.iter().zip(&progress.changes))
            .map(|(node, changes)| {
                scope.spawn(move || watch_views(*node, opened, changes, &progress.stop))
            })
            .collect();
        for _ in 0..kills {
            progress.wait_for_more();
            let partition = rng.random_range(0..PARTITIONS.len());
            let id = account(partition, 0);
            let leader = cluster.served_by(&mut http, &id, &positions[partition]);
            cluster.kill(leader.node);
            wait::let_pass(Duration::from_millis(rng.random_range(0..2000)));
            cluster.start(leader.node);
            cluster.wait_ready(leader.node);
        }
        progress.wait_for_more();
        drop(running);
        let transfers: Vec<Transfer> = (senders.into_iter())
            .flat_map(|sender| sender.join().expect("every answer is an expected one"))
            .collect();
        let answers: usize = (watchers.into_iter())
            .map(|watcher| watcher.join().expect("every total is right"))
            .sum();
        (transfers, answers)
    });

    // Idempotency keys survive failovers. The histories, read afterwards, would show a duplicate.
    for transfer in transfers.iter().step_by(10) {
        if let Outcome::Applied(reply) = &transfer.outcome {
            let again = client::expect_success(&mut http, &transfer.request());
            assert_eq!(again.header("Idempotent-Replay"), Some("true"));
            assert_eq!(again.json(), *reply);
        }
    }
    let accounts: Vec<String> = (0..PARTITIONS.len() * ACCOUNTS)
        .map(|n| account(n / ACCOUNTS, n))
        .collect();
    let histories = histories(&mut http, &accounts);
    check_histories(&histories, &transfers);
    for node in nodes {
        let total = check_accounts(&mut Client::new(node), &histories);
        assert_eq!(total, TOTAL_CENTS);
    }
    let unknown = transfers.iter().filter(|it| it.outcome == Outcome::Unknown);
    measured(
        "transactions under kills",
        format!(
            "{kills} kills, {} transfers, {} of them unanswered, {answers} view answers",
            transfers.len(),
            unknown.count()
        ),
    );
}
