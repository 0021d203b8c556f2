//! A cold cache on a slow disk delays only the requests that need the disk.

use harness::cluster::Cluster;
use harness::http::{Client, Request};
use harness::sse::Stream;
use harness::{client, temp_dir};

/// Enough that loading them on the runtime's workers would block those for several election
/// timeouts.
const ACCOUNTS: usize = 120;

fn total(cluster: &Cluster, metric: &str) -> f64 {
    let of_node = |node| cluster.node(node).metric(metric).expect(metric);
    (1..=3).map(of_node).sum()
}

/// Its event fills a block of the log, so that no other account's read brings it into the cache.
fn open(id: &str) -> Request {
    client::open_for(id, &"o".repeat(9_000))
}

/// Reads a key, a stream and a past state, none of which is in memory.
fn use_account(http: &mut Client, id: &str) {
    let again = http.send(&open(id));
    assert_eq!(again.header("Idempotent-Replay"), Some("true"), "{id}");
    client::store(http, &client::deposit(id, 5).key("deposit"));
    assert_eq!(client::history(http, id).expect("a history").len(), 2);
    let past = Request::get(&format!("{}?at_sequence=1", client::account_target(id)));
    assert_eq!(http.send(&past).status, 200, "{id}");
}

#[test]
fn loading_many_aggregates_from_a_slow_disk_causes_no_election() {
    let directory = temp_dir();
    // The timeouts allow for a busy machine, but not for blocked workers.
    let mut cluster = Cluster::started_with(directory.path(), |setup| {
        setup
            .set("CLUSTER__SHARDS", 1)
            .set("RAFT__ELECTION_TIMEOUT_MIN_MS", 1_200)
            .set("RAFT__ELECTION_TIMEOUT_MAX_MS", 1_600)
    });
    let accounts = Vec::from_iter((0..ACCOUNTS).map(|n| format!("a-{n}")));
    for id in &accounts {
        client::store(&mut cluster.anywhere(), &open(id));
    }
    for node in 1..=3 {
        cluster.kill(node);
    }
    // Recovery flushes the memtables, so every old record is on disk only.
    cluster.set_up(|setup| setup.variable("FAILPOINTS", "journal::disk_read=sleep(60)"));
    cluster.start_all();
    client::store(&mut cluster.anywhere(), &client::open("first"));

    let elections = total(&cluster, "phalanx_elections_won_total");
    let pooled = total(&cluster, "phalanx_journal_pool_reads_total");
    std::thread::scope(|scope| {
        for id in &accounts {
            let mut http = Client::anywhere(&cluster.addresses());
            scope.spawn(move || use_account(&mut http, id));
        }
    });
    let mut events = Stream::open(cluster.address(2), "/v1/events", None);
    assert_eq!(events.event()["subject"], "a-0");
    let mut http = cluster.anywhere();
    for target in ["/v1/aggregates/account?limit=3", "/v1/export"] {
        let answer = http.send(&Request::get(target));
        assert_eq!(answer.status, 200, "{target}: {}", answer.text());
    }

    assert_eq!(total(&cluster, "phalanx_elections_won_total"), elections);
    assert_eq!(total(&cluster, "phalanx_journal_worker_reads_total"), 0.0);
    let pooled = total(&cluster, "phalanx_journal_pool_reads_total") - pooled;
    assert!(pooled >= ACCOUNTS as f64, "only {pooled} reads were cold");
}
