//! Measures how fast a standby copies, and how long a planned switch holds up a command. The source has one shard and
//! the standby eight. `PHALANX_NODES` (3, or 1) is the size of a cluster.

use std::process::Command;
use std::time::{Duration, Instant};

use harness::backup::Ran;
use harness::http::Request;
use harness::node::{NodeSetup, binary};
use harness::standby::traffic::Traffic;
use harness::standby::{Site, is_ready};
use harness::{client, measured, number_from_env, wait};
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::Value;

use crate::backup::measurements::{ACCOUNTS, import};

const SHARDS: u64 = 8;
const FILLED_WITHIN: Duration = Duration::from_secs(1800);
/// Commands to send before the switch, and again after it.
const COMMANDS: usize = 10_000;

fn events() -> u64 {
    number_from_env("PHALANX_EVENTS", 1_000_000).max(ACCOUNTS)
}

fn nodes() -> usize {
    number_from_env("PHALANX_NODES", 3) as usize
}

/// Undoes the harness's short intervals and long timers.
fn as_in_production(setup: NodeSetup) -> NodeSetup {
    setup.production_timers().set("BACKUP__INTERVAL_S", 10)
}

fn standby_of(source: &Site) -> Site {
    let standby = Site::new(nodes(), SHARDS).standby_of(source);
    standby.with(|setup| as_in_production(setup).set("STANDBY__POLL_INTERVAL_MS", 1000))
}

fn wait_until(site: &Site, target: &str, holds: impl Fn(&Value) -> bool) {
    wait::until(target, FILLED_WITHIN, || {
        let status = site.get(target);
        assert_ne!(status["state"], "failing", "{status}");
        holds(&status).then_some(())
    });
}

/// Imports the events into the first node, lets the others join, and waits for the backup.
fn fill(source: &mut Site) {
    import(&source.cluster.setups[0], events());
    source.cluster.start(1);
    source.cluster.wait_ready(1);
    for at in 1..source.cluster.setups.len() {
        let setup = source.cluster.setups[at].clone();
        source.cluster.setups[at] = setup.set("CLUSTER__BOOTSTRAP", false);
        source.cluster.start(at as u64 + 1);
        source.cluster.admit(at as u64 + 1);
        wait_until(source, "/v1/cluster", |it| it["pending_moves"] == 0);
    }
    let position = client::store(&mut source.http(), &client::deposit("a-0", 1).key("last"));
    let (_, last) = crate::backup::split(&position);
    wait_until(source, "/v1/backup", |it| {
        it["shards"][0]["stored"].as_u64() >= Some(last)
    });
}

fn deposit(key: &str, random: &mut StdRng) -> Request {
    client::deposit(&format!("a-{}", random.random_range(0..ACCOUNTS)), 1).key(key)
}

#[test]
#[ignore = "a measurement: PHALANX_BINARY=<optimised node> PHALANX_EVENTS=1000000 PHALANX_CLIENTS=16"]
fn the_longest_command_across_a_switch() {
    let mut source = Site::new(nodes(), 1).with(as_in_production);
    fill(&mut source);
    let mut standby = standby_of(&source);
    standby.restart();
    wait_until(&standby, "/v1/standby", is_ready);
    source.cluster.wait_settled();

    let clients = number_from_env("PHALANX_CLIENTS", 16) as usize;
    // Throttle clients: both clusters share this machine, and a saturated standby never catches up.
    let (pause, began) = (Duration::from_millis(10), Instant::now());
    let mut traffic = Traffic::start(&source.cluster, &standby.cluster, clients, pause, deposit);
    traffic.progress(COMMANDS);
    let rate = COMMANDS as f64 / began.elapsed().as_secs_f64();
    standby.take_over_from(&source);
    traffic.progress(COMMANDS);
    let longest = traffic.finish().iter().map(|it| it.took).max().unwrap();
    measured(
        &format!(
            "longest command across a switch at {} events and {rate:.0} commands/s",
            events()
        ),
        format!("{longest:.2?}"),
    );
}

#[test]
#[ignore = "a measurement: PHALANX_BINARY=<optimised node> PHALANX_EVENTS=1000000"]
fn the_speed_of_a_standby_and_of_a_cluster_of_its_size() {
    let without_views = |setup: NodeSetup| setup.set("PROJECTIONS__ENABLED", false);
    let mut source = Site::new(1, 1).with(without_views);
    fill(&mut source);
    source.kill();
    let mut standby = standby_of(&source).with(without_views);
    let began = Instant::now();
    standby.restart();
    wait_until(&standby, "/v1/standby", |it| it["state"] == "following");
    let rate = events() as f64 / began.elapsed().as_secs_f64();
    measured(
        &format!(
            "a standby's copy of {} events, including its start",
            events()
        ),
        format!("{rate:.0} events/s"),
    );
    drop(standby);

    let plain = Site::new(nodes(), SHARDS).with(without_views);
    let plain = plain
        .with(|setup| as_in_production(setup).set("BACKUP__URL", ""))
        .serving();
    for clients in ["64", "512"] {
        let mut bench = Command::new(binary());
        bench.args([
            "bench",
            "--json",
            "--quiet",
            "--route",
            "leader",
            "--withdrawals",
            "0",
        ]);
        bench.args(["--clients", clients, "--prefix", &format!("c{clients}-")]);
        bench.args(
            plain
                .cluster
                .addresses()
                .iter()
                .map(|it| format!("http://{it}")),
        );
        let report: Value = serde_json::from_str(&Ran::of(bench).ok()).unwrap();
        let rate = report["commands"]["per_second"].as_f64().unwrap();
        measured(
            &format!("a cluster of that size with {clients} clients"),
            format!("{rate:.0} events/s"),
        );
    }
}
