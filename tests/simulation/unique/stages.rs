//! Continues the `unique` workload through a deployment and a restore, after the other workloads have been
//! checked.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use harness::unique::history::{Operation, Outcome};
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::Journal as _;
use phalanx_cluster::unique::status;
use phalanx_journal::LogEntry;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::profile::{self, Build};
use super::{Client, SKIP_PASS, backup};
use crate::checks::read_log;
use crate::node::Node;
use crate::world::World;

const PASS_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) type Logs = BTreeMap<ShardId, Vec<LogEntry>>;

/// How many requests stored names after each stage's backfill pass.
#[derive(Debug)]
pub(crate) struct StageTally {
    pub(crate) deployed: usize,
    pub(crate) restored: usize,
}

pub(crate) async fn run(world: &mut World) -> StageTally {
    let clients = start_clients(world);
    sleep(Duration::from_secs(1)).await;
    Box::pin(deploy(world)).await;
    Box::pin(wait_for_pass(world)).await;
    // Each shard's backup must reach this far: a renamed function's claims record no dependency on values
    // released before its backfill pass.
    let earliest_ends = Vec::from_iter((0..world.shards).map(|shard| {
        let journals = world.nodes.iter().filter_map(Node::journal);
        journals.map(|it| it.indexed_position(shard)).max().unwrap()
    }));
    let deployed = Box::pin(finish(world, clients)).await;
    Box::pin(world.settle()).await;
    let logs = read_logs(world, |shard| world.copies(shard).next().unwrap());
    world
        .unique_history
        .lock()
        .check(&world.trace, &logs, &world.originals);

    let restored_logs = backup::restore(&world.rng, &logs, &earliest_ends);
    world
        .unique_history
        .lock()
        .rewind(&restored_logs, &world.originals);
    world.replace_cluster(restored_logs);
    Box::pin(world.mend()).await;
    let clients = start_clients(world);
    sleep(world.rng.millis(0, *world.rng.pick(&[30, 1_000]))).await;
    Box::pin(restart(world, &[0], world.nodes[0].build)).await;
    Box::pin(wait_for_pass(world)).await;
    let restored = Box::pin(finish(world, clients)).await;
    Box::pin(Client::new(world).probe()).await;
    // Lets the only replica apply what it has acknowledged.
    sleep(POLL_INTERVAL).await;
    let logs = read_logs(world, |_| &world.nodes[0]);
    world
        .unique_history
        .lock()
        .check(&world.trace, &logs, &world.originals);
    StageTally { deployed, restored }
}

async fn deploy(world: &mut World) {
    let all = Vec::from_iter(0..world.nodes.len());
    let (build, nodes_at_once) = if std::env::var_os(SKIP_PASS).is_some() {
        (profile::CHANGED_UNNOTICED, all.len())
    } else if world.rng.happens(0.5) {
        (profile::RENAMED, 1)
    } else {
        (profile::ADDED, 1)
    };
    world
        .trace
        .note(&format!("a deployment to {nodes_at_once} nodes at once"));
    for places in all.chunks(nodes_at_once) {
        Box::pin(restart(world, places, build)).await;
        sleep(world.rng.millis(100, 1_200)).await;
    }
    let victim = *world.rng.pick(&all);
    Box::pin(restart(world, &[victim], build)).await;
}

async fn restart(world: &mut World, places: &[usize], build: Build) {
    for &place in places {
        world.nodes[place].crash();
        world.nodes[place].build = build;
    }
    world.update_endpoints();
    sleep(world.rng.millis(50, 300)).await;
    Box::pin(world.mend()).await;
}

async fn wait_for_pass(world: &World) {
    let (endpoints, deadline) = (world.context.endpoints.all(), Instant::now() + PASS_TIMEOUT);
    while Instant::now() < deadline {
        let router = &world.rng.pick(&endpoints).router;
        let types = Box::pin(status(router, Duration::from_secs(1))).await;
        let types = types.unwrap_or_default();
        if types
            .iter()
            .any(|it| it.aggregate_type == profile::TYPE && it.takes_values)
        {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
    world.trace.violated("a pass does not end".to_owned());
}

fn start_clients(world: &World) -> [JoinHandle<()>; 2] {
    world.context.closing.store(false, Ordering::SeqCst);
    std::array::from_fn(|_| tokio::spawn(Client::new(world).run()))
}

/// Stops the clients after a while. Returns how many requests with names were stored meanwhile.
async fn finish(world: &World, clients: [JoinHandle<()>; 2]) -> usize {
    let before = world.unique_history.lock().operations.len();
    sleep(Duration::from_secs(3)).await;
    world.context.closing.store(true, Ordering::SeqCst);
    for client in clients {
        client.await.unwrap();
    }
    let counts = |it: &&Operation| it.outcome == Outcome::Stored && !it.writes[0].1.is_empty();
    world.unique_history.lock().operations[before..]
        .iter()
        .filter(counts)
        .count()
}

fn read_logs<'a>(world: &World, replica: impl Fn(ShardId) -> &'a Node) -> Logs {
    let read = |shard| read_log(replica(shard).journal().unwrap(), shard).unwrap();
    (0..world.shards)
        .map(|shard| (shard, read(shard)))
        .collect()
}
