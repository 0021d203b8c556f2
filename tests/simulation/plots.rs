//! Plots: scripted fault sequences that random faults would hardly ever produce.
//!
//! Each targets a guarantee that depends on one line of the product. It starts and ends with a healthy
//! cluster. The nodes, durations and additional faults are random.

use std::collections::BTreeSet;
use std::time::Duration;

use phalanx_net::NodeId;
use phalanx_net::rpc::transport::{CallKind, Lane};
use tokio::time::Instant;

use crate::checks::Copy;
use crate::clients::Behaviour;
use crate::node::DISK_US;
use crate::world::World;

/// How long to wait for the shard to have a leader.
const LEADER_WAIT: Duration = Duration::from_secs(3);
/// How long to wait for a vote: longer than a lease and two elections.
const VOTE_WAIT: Duration = Duration::from_secs(4);
/// How long to wait for a damaged replica to be discarded.
const BLANK_WAIT: Duration = Duration::from_secs(6);

/// How long a replica may take to move.
const MOVE_WAIT: Duration = Duration::from_secs(8);

/// Clients that ask one node.
const CROWD: usize = 4;

/// The nodes' roles in a scenario on one shard.
struct Roles {
    shard: u32,
    streams: Vec<usize>,
    leader: NodeId,
    /// The leader's side of the partition. Forms a majority with `pivot`.
    left: Vec<NodeId>,
    /// The other side, which also forms a majority with `pivot`.
    right: Vec<NodeId>,
    pivot: NodeId,
}

/// Runs a random scenario. Returns `false` if the cluster's state does not allow one.
pub(crate) async fn unfold(world: &mut World, damages: &mut u32) -> bool {
    world.network.mend();
    let Some(roles) = set(world).await else {
        return false;
    };
    let mut number = *world.rng.pick(&[0, 0, 0, 0, 1, 1, 2, 2, 2, 3, 4, 4]);
    if world.damages && world.rng.happens(0.4) {
        number = *world.rng.pick(&[5, 5, 6]);
    }
    world.trace.note(&format!(
        "plot {number}: shard {}, {:?} | {} | {:?}",
        roles.shard, roles.left, roles.pivot, roles.right
    ));
    match number {
        0 => promise_forgotten(world, &roles).await,
        1 => vote_lost(world, &roles).await,
        2 => stragglers(world, &roles).await,
        3 => heir_is_behind(world, &roles).await,
        4 => copy_lost(world, &roles).await,
        5 => *damages += u32::from(copy_damaged(world, &roles).await),
        _ => *damages += u32::from(copy_moved(world, &roles).await),
    }
    world.network.release();
    world.network.mend();
    *world.nodes[world.place(roles.pivot)].disk_us.lock() = DISK_US;
    world.trace.note("the plot ends");
    true
}

/// Picks a shard and assigns the roles. `None` unless it has a leader and an odd number of voters, at
/// least three.
async fn set(world: &World) -> Option<Roles> {
    let rng = &world.rng;
    let all = (0..world.context.streams.len()).collect::<Vec<_>>();
    let shard = world.context.streams[*rng.pick(&all)].shard(world.shards);
    let of_shard = |at: &usize| world.context.streams[*at].shard(world.shards) == shard;
    let streams = all.into_iter().filter(of_shard).collect();
    let deadline = Instant::now() + LEADER_WAIT;
    let (leader, voters) = loop {
        if let Some(found) = leader_of(world, shard) {
            break found;
        }
        if Instant::now() > deadline {
            return None;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    let mut others: Vec<NodeId> = voters.iter().copied().filter(|id| *id != leader).collect();
    if others.len() < 2 || others.len() % 2 == 1 {
        return None;
    }
    let take = |others: &mut Vec<NodeId>| {
        let last = others.len() as u64 - 1;
        others.swap_remove(usize::try_from(rng.between(0, last)).unwrap())
    };
    let pivot = take(&mut others);
    let right: Vec<NodeId> = (0..voters.len() / 2).map(|_| take(&mut others)).collect();
    let all = world.nodes.iter().map(|node| node.id);
    let left = all
        .filter(|id| *id != pivot && !right.contains(id))
        .collect();
    Some(Roles {
        shard,
        streams,
        leader,
        left,
        right,
        pivot,
    })
}

/// Who serves a shard, and who votes in it.
fn leader_of(world: &World, shard: u32) -> Option<(NodeId, Vec<NodeId>)> {
    let (leader, led) = world.led(shard)?;
    Some((leader, led.voters))
}

/// Cuts all links between two sets of nodes.
fn part(world: &World, these: &[NodeId], those: &[NodeId]) {
    for (a, b) in these
        .iter()
        .flat_map(|a| those.iter().map(move |b| (*a, *b)))
    {
        world.network.cut(a, b);
        world.network.cut(b, a);
    }
}

/// Clients that ask one node for a while, for aggregates of one shard.
fn crowd(
    world: &mut World,
    roles: &Roles,
    (node, clients): (NodeId, usize),
    reads: u64,
    lasts: Duration,
) {
    for _ in 0..clients {
        world.send_client(Behaviour {
            node: Some(node),
            streams: roles.streams.clone(),
            reads,
            pause_ms: 20,
            attempts: 2,
            until: Some(Instant::now() + lasts),
            ..Behaviour::usual(0)
        });
    }
}

async fn rest(world: &World, from: u64, to: u64) {
    tokio::time::sleep(world.rng.millis(from, to)).await;
}

async fn start(world: &mut World, node: NodeId) {
    let at = world.place(node);
    world.nodes[at].start().await;
    world.update_endpoints();
}

/// `pivot` restarts, unnoticed by the leader, during a lease that it has granted. `right` keeps asking for
/// its vote; writes are paused so that their logs qualify. The leader still serves reads under that lease.
async fn promise_forgotten(world: &mut World, roles: &Roles) {
    world.context.quiet.lock().clone_from(&roles.streams);
    rest(world, 50, 300).await;
    part(world, &roles.left, &roles.right);
    rest(world, 900, 1_500).await;
    // A candidate repeats its pre-vote after half a second.
    let asked = world.network.when_answers(roles.pivot, CallKind::PreVote);
    let _silence = tokio::time::timeout(VOTE_WAIT, asked).await;
    rest(world, 100, 400).await;
    part(world, &roles.left, &[roles.pivot]);
    let at = world.place(roles.pivot);
    world.nodes[at].crash();
    world.update_endpoints();
    let down = *world.rng.pick(&[0, 0, 20, 100]);
    rest(world, 0, down).await;
    start(world, roles.pivot).await;
    let lasts = world.rng.millis(600, 1_000);
    crowd(world, roles, (roles.leader, CROWD), 100, lasts);
    let writes_at = *world.rng.pick(&roles.right);
    crowd(world, roles, (writes_at, CROWD), 10, lasts);
    crowd(world, roles, (roles.pivot, CROWD), 10, lasts);
    tokio::time::sleep(lasts).await;
    world.context.quiet.lock().clear();
}

/// `pivot` crashes just after sending a vote. After its restart it reaches first the old leader, which has
/// not seen the new term, and then the candidate.
async fn vote_lost(world: &mut World, roles: &Roles) {
    let at = world.place(roles.pivot);
    // A slow disk exposes a vote that is sent before it is synced.
    *world.nodes[at].disk_us.lock() = (50_000, 600_000);
    part(world, &roles.left, &roles.right);
    part(world, &roles.left, &[roles.pivot]);
    let voted = world.network.when_answers(roles.pivot, CallKind::Vote);
    let Ok(Ok(candidate)) = tokio::time::timeout(VOTE_WAIT, voted).await else {
        return;
    };
    world.trace.note(&format!(
        "node {} has voted for node {candidate}",
        roles.pivot
    ));
    world.nodes[at].crash_and_lose();
    *world.nodes[at].disk_us.lock() = DISK_US;
    world.update_endpoints();
    rest(world, 1, 60).await;
    world.network.mend();
    part(world, &roles.left, &roles.right);
    part(world, &roles.right, &[roles.pivot]);
    start(world, roles.pivot).await;
    let lasts = world.rng.millis(500, 1_500);
    crowd(world, roles, (roles.leader, CROWD), 20, lasts);
    crowd(world, roles, (candidate, CROWD), 20, lasts);
    tokio::time::sleep(lasts).await;
    world.network.mend();
    part(world, &roles.left, &roles.right);
    part(world, &roles.left, &[roles.pivot]);
    rest(world, 500, 1_500).await;
}

/// Forwarded commands are delayed while another node takes over and answers their retries. The originals
/// arrive once the first leader leads again.
async fn stragglers(world: &mut World, roles: &Roles) {
    let asks = *world.rng.pick(&[roles.pivot, roles.right[0]]);
    let heir = *world.rng.pick(&[roles.pivot, roles.right[0]]);
    world.network.hold(asks, roles.leader, Lane::Command);
    let lasts = world.rng.millis(800, 1_600);
    let end = Instant::now() + lasts;
    crowd(world, roles, (asks, CROWD * 2), 0, lasts);
    crowd(world, roles, (heir, CROWD), 10, lasts);
    rest(world, 30, 150).await;
    transfer(world, roles.shard, roles.leader, heir).await;
    rest(world, 50, 200).await;
    transfer(world, roles.shard, heir, roles.leader).await;
    if world.rng.happens(0.8) {
        rest(world, 20, 300).await;
    } else {
        tokio::time::sleep_until(end).await;
    }
    world.network.release();
    rest(world, 200, 600).await;
}

/// The next leader's disk is slow, so that it has much in its log that is not applied.
async fn heir_is_behind(world: &mut World, roles: &Roles) {
    let at = world.place(roles.pivot);
    *world.nodes[at].disk_us.lock() = (20_000, 300_000);
    let lasts = world.rng.millis(600, 1_500);
    crowd(world, roles, (roles.leader, CROWD), 20, lasts);
    crowd(world, roles, (roles.pivot, CROWD), 40, lasts * 2);
    tokio::time::sleep(lasts).await;
    if world.rng.happens(0.5) {
        transfer(world, roles.shard, roles.leader, roles.pivot).await;
        rest(world, 300, 900).await;
        return;
    }
    let leader = world.place(roles.leader);
    world.nodes[leader].crash();
    world.update_endpoints();
    rest(world, 500, 2_500).await;
    start(world, roles.leader).await;
}

/// Every commit needs `pivot`, whose disk is slow. It loses power and its unsynced writes while the leader
/// is cut off. The next leader can have only what `pivot` had synced.
async fn copy_lost(world: &mut World, roles: &Roles) {
    let at = world.place(roles.pivot);
    *world.nodes[at].disk_us.lock() = (20_000, 300_000);
    part(world, &roles.left, &roles.right);
    part(world, &roles.right, &[roles.pivot]);
    let lasts = world.rng.millis(300, 1_200);
    crowd(world, roles, (roles.leader, CROWD), 10, lasts);
    tokio::time::sleep(lasts).await;
    world.nodes[at].crash_and_lose();
    *world.nodes[at].disk_us.lock() = DISK_US;
    let leader_dies = world.rng.happens(0.5);
    if leader_dies {
        let leader = world.place(roles.leader);
        world.nodes[leader].crash();
    }
    world.update_endpoints();
    world.network.mend();
    part(world, &roles.left, &roles.right);
    part(world, &roles.left, &[roles.pivot]);
    rest(world, 1, 60).await;
    start(world, roles.pivot).await;
    others_elect(world, roles).await;
    if leader_dies {
        start(world, roles.leader).await;
    }
}

/// Waits for a leader outside `roles.left`, then sends clients to the other side.
async fn others_elect(world: &mut World, roles: &Roles) {
    let heir = *world.rng.pick(&roles.right);
    let deadline = Instant::now() + VOTE_WAIT;
    while leader_of(world, roles.shard).is_none_or(|(leader, _)| roles.left.contains(&leader)) {
        if Instant::now() > deadline {
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let lasts = world.rng.millis(300, 900);
    crowd(world, roles, (heir, CROWD), 50, lasts);
    crowd(world, roles, (roles.pivot, CROWD), 50, lasts);
    tokio::time::sleep(lasts).await;
}

/// Damages the replica of `pivot`, which every commit may need; the damage is found in one of several
/// ways. During the repair, `pivot` may crash, and is left with `right` to elect a leader.
async fn copy_damaged(world: &mut World, roles: &Roles) -> bool {
    let at = world.place(roles.pivot);
    if world.rng.happens(0.5) {
        part(world, &roles.left, &roles.right);
    }
    let lasts = world.rng.millis(100, 800);
    crowd(world, roles, (roles.leader, CROWD), 10, lasts);
    tokio::time::sleep(lasts).await;
    if !world.damage(at, roles.shard) {
        return false;
    }
    match world.rng.between(0, 3) {
        0 => transfer(world, roles.shard, roles.leader, roles.pivot).await,
        1 => {}
        // A restart detects most damage.
        _ => {
            world.nodes[at].crash();
            world.update_endpoints();
            rest(world, 1, 100).await;
            start(world, roles.pivot).await;
        }
    }
    crowd(world, roles, (roles.leader, CROWD), 30, lasts);
    crowd(world, roles, (roles.pivot, CROWD), 70, lasts);
    let healed = world.rng.happens(0.7);
    if healed {
        rest(world, 1, 1_000).await;
        world.network.mend();
    }
    let long = *world.rng.pick(&[300, 1_500, 5_000]);
    if healed && world.rng.happens(0.7) {
        let blank = world.damage_tracker.when_blank(roles.pivot, roles.shard);
        let _in_vain = tokio::time::timeout(BLANK_WAIT, blank).await;
        rest(world, 1, long / 10).await;
    } else {
        rest(world, 1, long).await;
    }
    let crashes = world.rng.happens(0.5);
    if crashes {
        world.nodes[at].crash();
        world.update_endpoints();
    }
    part(world, &roles.left, &roles.right);
    part(world, &roles.left, &[roles.pivot]);
    if crashes {
        rest(world, 1, 100).await;
        start(world, roles.pivot).await;
    }
    others_elect(world, roles).await;
    true
}

/// The replica of `pivot` moves away, with its own acknowledgement, while `right` is cut off. The leftover
/// data is damaged and discarded. Then `right`, unaware of the move, asks `pivot` for its vote.
async fn copy_moved(world: &mut World, roles: &Roles) -> bool {
    let Some((leader, led)) = world.led(roles.shard) else {
        return false;
    };
    let members = world.nodes[world.place(leader)].members();
    let is_spare = |id: &NodeId| !led.voters.contains(id) && roles.left.contains(id);
    let Some(spare) = members.into_iter().find(is_spare) else {
        return copy_damaged(world, roles).await;
    };
    part(world, &roles.left, &roles.right);
    part(world, &roles.right, &[roles.pivot]);
    let stays = led.voters.into_iter().filter(|id| *id != roles.pivot);
    let goal: BTreeSet<NodeId> = stays.chain([spare]).collect();
    if !move_copies(world, roles, &goal).await {
        return false;
    }
    let lasts = world.rng.millis(100, 800);
    crowd(world, roles, (leader, CROWD), 10, lasts);
    tokio::time::sleep(lasts).await;
    let at = world.place(roles.pivot);
    if !world.damage(at, roles.shard) {
        return false;
    }
    world.nodes[at].crash();
    world.update_endpoints();
    rest(world, 1, 100).await;
    start(world, roles.pivot).await;
    if let Some(journal) = world.nodes[at].journal() {
        // Nothing else reads a removed replica, so the damage would go unnoticed.
        let _damage = Copy::read(journal, roles.shard);
    }
    let blank = world.damage_tracker.when_blank(roles.pivot, roles.shard);
    let _in_vain = tokio::time::timeout(BLANK_WAIT, blank).await;
    rest(world, 1, 500).await;
    world.network.mend();
    part(world, &roles.left, &roles.right);
    part(world, &roles.left, &[roles.pivot]);
    others_elect(world, roles).await;
    true
}

/// Has the shard's leader change its voters to `goal`. Returns whether it did in time.
async fn move_copies(world: &World, roles: &Roles, goal: &BTreeSet<NodeId>) -> bool {
    let reachable: BTreeSet<NodeId> = roles.left.iter().copied().chain([roles.pivot]).collect();
    let deadline = Instant::now() + MOVE_WAIT;
    while Instant::now() < deadline {
        if let Some((leader, led)) = world.led(roles.shard) {
            if !led.changing && led.voters.iter().copied().collect::<BTreeSet<_>>() == *goal {
                world.trace.note(&format!("the copy is moved: {goal:?}"));
                return true;
            }
            let core = world.nodes[world.place(leader)].core();
            if let Some(group) = core.and_then(|core| core.groups.get(roles.shard)) {
                let step = Box::pin(group.change_membership(goal, &reachable));
                // The next iteration checks the result.
                let _outcome = tokio::time::timeout(Duration::from_secs(2), step).await;
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    false
}

/// Asks node `from` to transfer a shard's leadership, with a short timeout.
async fn transfer(world: &World, shard: u32, from: NodeId, to: NodeId) {
    let Some(core) = world.nodes[world.place(from)].core() else {
        return;
    };
    let steward = std::sync::Arc::clone(&core.steward);
    let moved = tokio::time::timeout(Duration::from_millis(500), steward.transfer(shard, to)).await;
    let moved = moved.is_ok_and(|moved| moved.is_ok());
    world
        .trace
        .note(&format!("shard {shard} goes from {from} to {to}: {moved}"));
}
