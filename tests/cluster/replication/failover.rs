//! Kill -9 of leaders under load.

use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::audit::audit_by;
use harness::client;
use harness::cluster::{Cluster, SOON};
use harness::http::Client;
use harness::node::NodeSetup;
use harness::workload::Workload;
use harness::{measured, number_from_env, seeded, temp_dir, wait};
use rand::RngExt as _;

const WRITERS: i64 = 8;
const ACCOUNTS: usize = 16;
/// The guarantee of 2 s is checked in `tests/faults/network`. This limit allows for a busy or stalled machine.
const WRITABLE_WITHIN: Duration = Duration::from_secs(30);
const DEPOSITS_BEFORE_A_KILL: u64 = 60;

/// The node that is asked has not heard of the commit, and its first attempt goes to a leader that never answers.
#[test]
fn a_retry_in_the_moment_of_a_failover_is_called_a_replay() {
    let directory = temp_dir();
    let cluster = Cluster::started_with(directory.path(), NodeSetup::production_timers);
    let (id, position) = &cluster.open_accounts(1)[0];
    let leader = cluster
        .served_by(&mut cluster.anywhere(), id, position)
        .node;
    let other = leader % 3 + 1;
    cluster.store_at(other, &client::deposit(id, 1).key("connected"));
    let deposit = client::deposit(id, 5).key("twice");
    let first = cluster.store_at(leader, &deposit);
    cluster.node(leader).freeze();
    let again = cluster.store_at(other, &deposit);
    assert_eq!(again.text(), first.text());
    assert_eq!(again.header("Idempotent-Replay"), Some("true"));
}

#[test]
fn killed_leaders_lose_nothing_and_are_replaced_soon() {
    let kills = number_from_env("PHALANX_CLUSTER_KILLS", 6);
    let mut rng = seeded("cluster kills");
    let directory = temp_dir();
    let mut cluster = Cluster::started_with(directory.path(), NodeSetup::production_timers);
    let opened = cluster.open_accounts(ACCOUNTS);
    let accounts: Arc<[String]> = opened.iter().map(|(id, _)| id.clone()).collect();
    let mut writers = Workload::start_anywhere(WRITERS, &cluster.addresses(), &accounts, &mut rng);
    let mut gaps = Vec::new();
    for kill in 0..kills {
        writers.progress(DEPOSITS_BEFORE_A_KILL);
        let (id, position) = &opened[rng.random_range(0..ACCOUNTS)];
        let victim = cluster
            .served_by(&mut cluster.anywhere(), id, position)
            .node;
        wait::let_pass(Duration::from_millis(rng.random_range(100..600)));
        cluster.kill(victim);
        gaps.push(writable_after(&cluster, victim, id, kill));
        cluster.start(victim);
        cluster.wait_ready(victim);
        writers.check();
    }
    let reply_logs = writers.stop();
    let checked = audit_by(cluster.anywhere(), &accounts, &reply_logs);
    gaps.sort_unstable();
    let (least, most) = (gaps[0], gaps[gaps.len() - 1]);
    let median = gaps[gaps.len() / 2];
    measured(
        "cluster kills",
        format!("{kills}, writable after {least:?} / {median:?} / {most:?} (least, median, most)"),
    );
    measured("cluster kills, audit", format!("{checked:?}"));
    assert!(most < WRITABLE_WITHIN, "{gaps:?}");
    assert!(
        checked.acks > 50 * usize::try_from(kills).expect("fits"),
        "too little happened: {checked:?}"
    );
}

/// The time until the other two store a command for a shard whose leader has just been killed.
fn writable_after(cluster: &Cluster, victim: u64, id: &str, kill: u64) -> Duration {
    let died = Instant::now();
    let others: Vec<_> = (1..=3)
        .filter(|node| *node != victim)
        .map(|node| cluster.address(node))
        .collect();
    let mut http = Client::anywhere(&others).patient_for(Duration::from_secs(2));
    // Rejecting an overdraft also needs a leader, and moves no money.
    let request = client::overdraw(id).key(&format!("probe-{kill}"));
    wait::until("the shard is writable again", SOON, || {
        let response = http.try_send(&request).ok()?;
        (response.status == 422).then_some(())
    });
    died.elapsed()
}
