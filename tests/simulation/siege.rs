//! Checks availability under faults that persist.
//!
//! A run's other faults end before progress is checked. Here links stay cut and nodes stay down. If a
//! majority of a shard's voters is connected, each of them must accept commands. An isolated node must refuse
//! requests.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_actors::request::{Answer, FailureKind};
use phalanx_cluster::membership::members::Members;
use phalanx_net::NodeId;
use tokio::time::{Instant, sleep, timeout};

use crate::clients::{Action, Behaviour, Outcome};
use crate::world::World;

/// The longest outage allowed for a connected majority. Several elections may end in a tie.
const BACK_WITHIN: Duration = Duration::from_secs(6);
/// How long a node that reaches nobody may keep a read waiting.
const REFUSED_WITHIN: Duration = Duration::from_secs(1);
/// Time for a join, and for everybody to hear of it.
const JOIN: Duration = Duration::from_secs(8);

/// Injects faults into a healthy cluster and leaves them active. Returns the longest write outage of a
/// connected majority.
pub(crate) async fn lay(world: &mut World) -> Duration {
    world.trace.note("a siege begins");
    world.network.besiege();
    let members = members(world);
    let drained = *world.rng.pick(&members);
    if world.rng.happens(0.3) {
        world.trace.note(&format!("node {drained} is drained"));
        let core = world.nodes[world.place(drained)].core().unwrap();
        core.steward.drain_this().await;
    }
    world.context.closing.store(false, Ordering::SeqCst);
    for _ in 0..3 {
        world.send_client(Behaviour::usual(world.context.streams.len()));
    }
    sleep(world.rng.millis(100, 600)).await;
    let voters = match world.newcomer.filter(|_| world.changes_asked == 0) {
        Some(newcomer) => miss_a_join(world, &members, newcomer).await,
        None => cut_anyhow(world, &members).await,
    };
    world.update_endpoints();
    let mut writes = Vec::new();
    let mut reads = Vec::new();
    for (shard, voters) in (0..).zip(&voters) {
        let mut streams = world.context.streams.iter();
        let Some(at) = streams.position(|stream| stream.shard(world.shards) == shard) else {
            continue;
        };
        for node in majority(world, voters) {
            writes.push(outage(world, node, at));
        }
        let alone = voters.iter().filter(|node| is_alone(world, **node));
        reads.extend(alone.map(|node| (*node, at)));
    }
    let reads = reads.into_iter().map(|(node, at)| refuses(world, node, at));
    let (outages, _) = tokio::join!(join_all(writes), join_all(reads));
    for (shard, voters) in (0..).zip(&voters) {
        knows_leader(world, shard, &majority(world, voters)).await;
    }
    outages.into_iter().max().unwrap_or_default()
}

/// The members, according to the leader of the shard that stores the membership.
fn members(world: &World) -> Vec<NodeId> {
    let led = world.led(Members::stream().unwrap().shard(world.shards));
    world.nodes[led.map_or(0, |(leader, _)| world.place(leader))].members()
}

/// The voters of each shard. Empty for a shard that has no leader or is changing its voters.
fn voters(world: &World) -> Vec<Vec<NodeId>> {
    let of = |shard| world.led(shard).filter(|(_, led)| !led.changing);
    let all = (0..world.shards).map(of);
    all.map(|led| led.map(|(_, led)| led.voters).unwrap_or_default())
        .collect()
}

/// Cuts random links and may crash a node. Sometimes partitions the cluster first, so that logs and terms
/// differ.
async fn cut_anyhow(world: &mut World, members: &[NodeId]) -> Vec<Vec<NodeId>> {
    let voters = voters(world);
    if world.rng.happens(0.4) {
        cut_some(world, members);
        sleep(world.rng.millis(200, 2_500)).await;
        world.trace.note("the network is whole");
        world.network.mend();
    }
    cut_some(world, members);
    if world.rng.happens(0.3) {
        let at = world.place(*world.rng.pick(members));
        world.nodes[at].crash();
    }
    voters
}

fn cut_some(world: &World, members: &[NodeId]) {
    let most_hurt = *world.rng.pick(members);
    for a in members {
        for b in members.iter().filter(|b| a < *b) {
            let is_near = [*a, *b].contains(&most_hurt);
            if world.rng.happens(if is_near { 0.75 } else { 0.15 }) {
                world.trace.note(&format!("nodes {a} and {b} are parted"));
                world.network.cut(*a, *b);
                world.network.cut(*b, *a);
            }
        }
    }
}

/// One member is down while a node joins, and comes back when another one has gone.
async fn miss_a_join(world: &mut World, members: &[NodeId], newcomer: NodeId) -> Vec<Vec<NodeId>> {
    let mut places: Vec<usize> = members.iter().map(|node| world.place(*node)).collect();
    places.rotate_left(*world.rng.pick(&[0, 1, 2]));
    let (sleeper, gone) = (places[0], *world.rng.pick(&places[1..]));
    world.nodes[sleeper].crash();
    world.update_endpoints();
    let core = world.nodes[gone].core().unwrap();
    let address = format!("node-{newcomer}:7080");
    let added = core.steward.add_node(&core.router, newcomer, address).await;
    world.trace.note(&format!("a node joins: {added:?}"));
    sleep(JOIN).await;
    let voters = voters(world);
    world.nodes[gone].crash();
    world.nodes[sleeper].start().await;
    voters
}

fn are_linked(world: &World, a: NodeId, b: NodeId) -> bool {
    let is_up = |node| world.nodes[world.place(node)].is_up();
    is_up(a) && is_up(b) && !world.network.is_cut(a, b)
}

fn is_alone(world: &World, node: NodeId) -> bool {
    let linked = |other: &NodeId| are_linked(world, node, *other);
    let members = world.nodes[world.place(node)].members();
    members.into_iter().filter(linked).eq([node])
}

/// A fully connected majority of the voters; empty if there is none.
fn majority(world: &World, voters: &[NodeId]) -> Vec<NodeId> {
    let subset = |bits: u32| -> Vec<NodeId> {
        let chosen = (0..voters.len()).filter(|at| bits >> at & 1 == 1);
        chosen.map(|at| voters[at]).collect()
    };
    let will_do = |nodes: &Vec<NodeId>| {
        let reaches_all = |a: &NodeId| nodes.iter().all(|b| are_linked(world, *a, *b));
        nodes.len() * 2 > voters.len() && nodes.iter().all(reaches_all)
    };
    let mut subsets = (0..1 << voters.len()).rev().map(subset);
    subsets.find(will_do).unwrap_or_default()
}

/// How long it takes until a node has stored a command for an aggregate.
fn outage(world: &mut World, node: NodeId, at: usize) -> impl Future<Output = Duration> + use<> {
    let mut client = world.client(Behaviour {
        node: Some(node),
        variation_rate: 0.0,
        ..Behaviour::usual(0)
    });
    async move {
        let began = Instant::now();
        let is_stored = |outcome| matches!(outcome, Outcome::Accepted { .. });
        while !is_stored(client.ask(at, Action::Deposit(1), 1).await) {
            if began.elapsed() > BACK_WITHIN {
                let stream = client.context.streams[at].id();
                let what = format!("{stream} takes no commands at node {node}, one of a majority");
                client.context.trace.violated(what);
                break;
            }
        }
        began.elapsed()
    }
}

/// Each of these nodes must learn who leads the shard, even if it cannot reach that leader.
async fn knows_leader(world: &World, shard: u32, nodes: &[NodeId]) {
    let knows = |node: &NodeId| {
        let core = world.nodes[world.place(*node)].core().unwrap();
        let named = core.steward.known_shards()[shard as usize].leader;
        world
            .led(shard)
            .is_some_and(|(leader, _)| named == Some(leader))
    };
    let began = Instant::now();
    while !nodes.iter().all(knows) {
        if began.elapsed() > BACK_WITHIN {
            let what = format!("not all of {nodes:?} know who leads shard {shard}");
            return world.trace.violated(what);
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Reads at a node that reaches nobody, until it refuses: its lease may cover the first ones.
async fn refuses(world: &World, node: NodeId, at: usize) {
    let endpoint = world.nodes[world.place(node)].endpoint().unwrap();
    let began = Instant::now();
    loop {
        let read = endpoint
            .router
            .read_fresh(&world.context.streams[at], BACK_WITHIN);
        match timeout(REFUSED_WITHIN, read).await {
            Ok((Err(failure), _)) if failure.kind == FailureKind::NoLeader => return,
            Ok((Ok(Answer::State(_)), _)) if began.elapsed() < REFUSED_WITHIN => {
                sleep(Duration::from_millis(50)).await;
            }
            other => {
                let what = format!("node {node} reaches nobody and does not say so: {other:?}");
                return world.trace.violated(what);
            }
        }
    }
}
