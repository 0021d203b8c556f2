//! Injects faults while clients use the cluster.

use std::sync::atomic::Ordering;
use std::time::Duration;

use phalanx_net::NodeId;
use tokio::time::Instant;

use crate::node::DISK_US;
use crate::plots;
use crate::world::World;

const FORTY_DAYS_S: i64 = 40 * 86_400;

/// Counts of the injected faults.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct FaultCounts {
    pub(crate) crashes: u32,
    pub(crate) cuts: u32,
    pub(crate) pauses: u32,
    pub(crate) slow_disks: u32,
    pub(crate) full_disks: u32,
    pub(crate) clock_steps: u32,
    pub(crate) joins_when_full: u32,
    pub(crate) damages: u32,
    pub(crate) moves: u32,
    pub(crate) changes: u32,
    pub(crate) plots: u32,
}

/// The scheduled end of a fault.
enum Recovery {
    Mend,
    Continue(usize),
    Start(usize),
    FastDisk(usize),
    Space(usize),
}

/// Injects random faults for a while. Some are still active on return.
pub(crate) async fn make(world: &mut World) -> FaultCounts {
    let mut injected = FaultCounts::default();
    // Let there be leaders first.
    tokio::time::sleep(Duration::from_secs(2)).await;
    step_clock(world, &mut injected, &[-FORTY_DAYS_S, 0]);
    let end = Instant::now() + world.rng.millis(6_000, 16_000);
    let tempo = *world.rng.pick(&[300, 900, 2_500]);
    let plots = *world.rng.pick(&[0.0, 0.1, 1.0]);
    let mut later: Vec<(Instant, Recovery)> = Vec::new();
    let mut next = Instant::now();
    while Instant::now() < end {
        let due = later.iter().map(|(at, _)| *at).min().unwrap_or(next);
        tokio::time::sleep_until(due.min(next)).await;
        let now = Instant::now();
        while let Some(at) = later.iter().position(|(due, _)| *due <= now) {
            let (_, what) = later.remove(at);
            undo(world, what).await;
        }
        if now < next {
            continue;
        }
        if world.rng.happens(0.3) {
            step_clock(world, &mut injected, &[0, 600, FORTY_DAYS_S]);
        }
        if world.rng.happens(plots) {
            // A scripted scenario needs a healthy cluster, so end all faults first.
            for (_, what) in std::mem::take(&mut later) {
                undo(world, what).await;
            }
            injected.plots += u32::from(plots::unfold(world, &mut injected.damages).await);
            next = Instant::now() + world.rng.millis(20, tempo);
            continue;
        }
        next = now + world.rng.millis(20, tempo);
        let until = now + world.rng.millis(50, 3_000);
        harm(world, &mut injected, until, &mut later);
    }
    injected
}

/// Gives the faulty clock one of these errors.
fn step_clock(world: &World, injected: &mut FaultCounts, errors_s: &[i64]) {
    let (node, error_us) = (world.clock.faulty, world.rng.pick(errors_s) * 1_000_000);
    if world.clock.error_us.swap(error_us, Ordering::Relaxed) != error_us {
        injected.clock_steps += 1;
        world
            .trace
            .note(&format!("the clock of node {node} is off by {error_us} us"));
    }
}

/// Lets a newcomer that is still waiting join while the disks of all members are full.
pub(crate) async fn join_when_full(world: &mut World, injected: &mut FaultCounts) {
    let Some(newcomer) = world.newcomer.filter(|_| world.changes_asked == 0) else {
        return;
    };
    world.changes_asked += 1;
    injected.joins_when_full += 1;
    world
        .nodes
        .iter()
        .for_each(|it| it.fill_disk(it.id != newcomer));
    // Simulated time: the seed decides whether the members already know that their peers are full.
    tokio::time::sleep(world.rng.millis(200, 3_000)).await;
    let core = world.nodes[0].core().unwrap();
    let address = format!("node-{newcomer}:7080");
    if let Err(error) = core.steward.add_node(&core.router, newcomer, address).await {
        world
            .trace
            .violated(format!("no join with full disks: {error}"));
    }
    world.arrive().await;
    world.mend().await;
    world.settle().await;
}

fn harm(
    world: &mut World,
    injected: &mut FaultCounts,
    until: Instant,
    later: &mut Vec<(Instant, Recovery)>,
) {
    let last = world.nodes.len() as u64 - 1;
    let at = usize::try_from(world.rng.between(0, last)).unwrap();
    match world.rng.between(0, 99) {
        0..=29 => {
            if world.nodes[at].is_up() {
                injected.crashes += 1;
                world.nodes[at].crash();
                world.update_endpoints();
                later.push((until, Recovery::Start(at)));
            }
        }
        30..=41 if world.damages => {
            let shard = u32::try_from(world.rng.between(0, u64::from(world.shards) - 1)).unwrap();
            injected.damages += u32::from(world.damage(at, shard));
        }
        30..=64 => {
            injected.cuts += 1;
            cut(world);
            later.push((until, Recovery::Mend));
        }
        65..=79 => {
            injected.pauses += 1;
            let node = world.nodes[at].id;
            world
                .trace
                .note(&format!("node {node} is cut off for a while"));
            world.network.set_paused(node, true);
            later.push((until, Recovery::Continue(at)));
        }
        80..=84 => {
            injected.full_disks += 1;
            world.nodes[at].fill_disk(true);
            later.push((until, Recovery::Space(at)));
        }
        85..=89 => {
            injected.slow_disks += 1;
            world
                .trace
                .note(&format!("slow disk on {}", world.nodes[at].id));
            *world.nodes[at].disk_us.lock() = (20_000, 900_000);
            later.push((until, Recovery::FastDisk(at)));
        }
        90..=94 => {
            injected.moves += 1;
            move_leader(world, at);
        }
        _ => change_members(world, injected, at),
    }
}

/// In a run with a newcomer, the first call adds it and the second removes a node.
fn change_members(world: &mut World, injected: &mut FaultCounts, at: usize) {
    let (Some(core), Some(newcomer)) = (world.nodes[at].core(), world.newcomer) else {
        return;
    };
    let (steward, router) = (std::sync::Arc::clone(&core.steward), core.router.clone());
    let trace = std::sync::Arc::clone(&world.trace);
    let asked = world.nodes[at].id;
    let ids: Vec<NodeId> = world.nodes.iter().map(|node| node.id).collect();
    match world.changes_asked {
        0 => {
            tokio::spawn(async move {
                let address = format!("node-{newcomer}:7080");
                let noted = steward.add_node(&router, newcomer, address).await.is_ok();
                trace.note(&format!(
                    "node {asked} was asked to add node {newcomer}: {noted}"
                ));
            });
        }
        // Damage cannot be tolerated with only two replicas left.
        1 if world.damages && world.nodes[at].members().len() <= 3 => return,
        1 => {
            let leaves = *world.rng.pick(&ids);
            world.register.note_leaving(leaves);
            tokio::spawn(async move {
                let noted = steward.remove_node(&router, leaves).await.is_ok();
                trace.note(&format!(
                    "node {asked} was asked to remove node {leaves}: {noted}"
                ));
            });
        }
        _ => return,
    }
    injected.changes += 1;
    world.changes_asked += 1;
}

async fn undo(world: &mut World, what: Recovery) {
    match what {
        Recovery::Mend => {
            world.trace.note("the network is whole");
            world.network.mend();
        }
        Recovery::Continue(at) => world.network.set_paused(world.nodes[at].id, false),
        Recovery::Space(at) => world.nodes[at].fill_disk(false),
        Recovery::FastDisk(at) => *world.nodes[at].disk_us.lock() = DISK_US,
        Recovery::Start(at) => {
            world.nodes[at].start().await;
            world.update_endpoints();
        }
    }
}

/// Adds a network partition of a random shape to the existing ones.
fn cut(world: &World) {
    let ids: Vec<NodeId> = world.nodes.iter().map(|node| node.id).collect();
    let both = |a: NodeId, b: NodeId| {
        world.network.cut(a, b);
        world.network.cut(b, a);
    };
    let one = *world.rng.pick(&ids);
    let others: Vec<NodeId> = ids.iter().copied().filter(|id| *id != one).collect();
    let other = *world.rng.pick(&others);
    let shape = world.rng.between(0, 5);
    world
        .trace
        .note(&format!("a cut of shape {shape} at {one} and {other}"));
    match shape {
        // One node alone.
        0 => others.iter().for_each(|id| both(one, *id)),
        // One node can only receive, or only send.
        1 => others.iter().for_each(|id| world.network.cut(one, *id)),
        2 => others.iter().for_each(|id| world.network.cut(*id, one)),
        // One link is cut, in both directions or in one.
        3 => both(one, other),
        4 => world.network.cut(one, other),
        // Two halves with one node that talks to both.
        _ => {
            let (left, right) = others.split_at(others.len() / 2);
            for a in left {
                right.iter().for_each(|b| both(*a, *b));
            }
        }
    }
}

/// Asks one node to hand all that it leads to others, or one shard to a certain node.
fn move_leader(world: &World, at: usize) {
    let Some(core) = world.nodes[at].core() else {
        return;
    };
    let steward = std::sync::Arc::clone(&core.steward);
    let shard = u32::try_from(world.rng.between(0, core.shards.len() as u64 - 1)).unwrap();
    let ids: Vec<NodeId> = world.nodes.iter().map(|node| node.id).collect();
    let to = *world.rng.pick(&ids);
    let trace = std::sync::Arc::clone(&world.trace);
    let asked = world.nodes[at].id;
    tokio::spawn(async move {
        let moved = steward.transfer(shard, to).await;
        let moved = moved.is_ok();
        trace.note(&format!(
            "node {asked} was asked to move shard {shard} to {to}: {moved}"
        ));
    });
}
