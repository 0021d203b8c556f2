//! Tests of the manager, with fake Raft groups and peers.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;
use phalanx_actors::names::Position;
use phalanx_actors::request::{Accepted, Answer, Failure, FailureKind};
use phalanx_base::settings::values::roles;
use phalanx_net::handshake::peer_addresses::PeerAddresses;
use phalanx_net::leader_cache::LeaderInfo;
use phalanx_net::rpc::peers::NoPeers;
use phalanx_net::rpc::transport::{CallError, Lane};
use phalanx_net::status::{FollowerView, MemberRole, MemberState, MembershipStatus, Moved};
use tokio::time::Instant;

use super::leader_balancer::Backoffs;
use super::local_node::STATUS_TIMEOUT;
use super::*;
use crate::membership::cache::MembershipSnapshot;
use crate::membership::members::{MemberState as MemberNote, MembersCommand, MembersState};
use crate::protocol::Reply;
use crate::routing::tests::support::{Options, World};
use crate::routing::{Router, RouterLimits};
use crate::test_peers::{Answering, impl_peers};

/// The other nodes, 2 and 3.
#[derive(Debug)]
struct Others {
    draining: Vec<NodeId>,
    away: Vec<NodeId>,
    away_for: Duration,
    full: Vec<NodeId>,
    /// Nodes that respond, but reach no peer.
    mute: Vec<NodeId>,
}

/// The other nodes, and which shards they lead.
#[derive(Debug)]
struct There {
    others: Others,
    leaders: Arc<LeaderCache>,
    /// A shard and the voters that its local replica reports during the next status call.
    meanwhile: Mutex<Option<(ShardId, Vec<NodeId>)>>,
    /// The peers' status for a shard that they do not lead.
    followed: Mutex<Option<ShardView>>,
    /// The peers of each transport update.
    told: Mutex<Vec<Vec<NodeId>>>,
    /// Delays the next transport update, so that another can overtake it.
    slow: AtomicBool,
    /// The number of status requests.
    asked: AtomicUsize,
    /// Whether a status request reported damage.
    told_of_damage: AtomicBool,
    /// Releases the replies to periodic pings; other pings are lost.
    pong: tokio::sync::Notify,
}

impl_peers!(There);

impl Answering for There {
    fn members(&self) -> Vec<NodeId> {
        vec![2, 3]
    }

    fn is_away(&self, peer: NodeId) -> bool {
        self.others.away.contains(&peer)
    }

    fn away_for(&self, _peer: NodeId) -> Duration {
        self.others.away_for
    }

    fn is_told(&self, contacts: &PeerAddresses) {
        if self.slow.swap(false, Ordering::AcqRel) {
            let began = std::time::Instant::now();
            while self.told.lock().is_empty() && began.elapsed() < Duration::from_millis(300) {
                std::thread::yield_now();
            }
        }
        self.told
            .lock()
            .push(contacts.peers.keys().copied().collect());
    }

    fn answer(
        &self,
        to: NodeId,
        _lane: Lane,
        kind: CallKind,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        if kind == CallKind::Ping && timeout > STATUS_TIMEOUT {
            let pong = self.pong.notified();
            return Box::pin(async {
                pong.await;
                let members = Some(with_fourth(8, MembershipStatus::Member));
                Ok(protocol::pong(members.as_ref(), Timestamp::UNIX_EPOCH).unwrap())
            });
        }
        if kind != CallKind::Status {
            let reason = "as the test says".to_owned();
            let error = if self.is_away(to) {
                CallError::NotSent { to, reason }
            } else {
                CallError::Unknown { to, reason }
            };
            return Box::pin(std::future::ready(Err(error)));
        }
        self.asked.fetch_add(1, Ordering::AcqRel);
        let damage = request == protocol::WITH_DAMAGE;
        self.told_of_damage.fetch_or(damage, Ordering::AcqRel);
        let led = self.leaders.led_by(to).into_iter();
        let led = led.map(|shard| view(&self.leaders, shard, to));
        let mut view = NodeView {
            node: to,
            incarnation: format!("incarnation {to}"),
            draining: self.others.draining.contains(&to),
            shards: led.chain(self.followed.lock().clone()).collect(),
            full: self.others.full.contains(&to),
            reached: self.others.mute.contains(&to).then(|| vec![to]),
        };
        if let Some(asked) = protocol::read_about_shards(&request) {
            view.shards.retain(|at| asked.contains(&at.shard));
        }
        if let Some((shard, voters)) = self.meanwhile.lock().take() {
            let voters = voters.into_iter().collect();
            self.leaders.set_voters(shard, &[voters]);
        }
        Box::pin(async move { Ok(protocol::node_view(&view).unwrap()) })
    }
}

fn view(leaders: &LeaderCache, shard: ShardId, node: NodeId) -> ShardView {
    let known = leaders.known(shard);
    ShardView {
        shard,
        voters: leaders.voters(shard).to_vec(),
        learners: Vec::new(),
        becoming: Vec::new(),
        changing: false,
        leader: known.leader,
        term: known.term,
        last_log_index: Some(1000),
        applied_index: Some(990),
        followers: Vec::new(),
        serving: known.leader == Some(node),
        refusal: None,
    }
}

/// Fake Raft groups, all initially led by this node (1).
#[derive(Debug)]
struct Led {
    leaders: Arc<LeaderCache>,
    lags: Mutex<Vec<(NodeId, u64)>>,
    /// The winner of every transfer's election; by default, the target.
    elected: Option<NodeId>,
    aside: Mutex<BTreeSet<ShardId>>,
    retired: Mutex<Vec<(ShardId, Option<LogEnd>)>>,
    full: AtomicBool,
    /// Whether shard 3 is refused here.
    refused: AtomicBool,
    /// Whether shard 3 has no local replica.
    blank: AtomicBool,
    /// Whether node 4 is a learner of every shard.
    learns: AtomicBool,
    /// The shards that refuse commands because their voters lack space.
    short: Mutex<BTreeSet<ShardId>>,
    handed: Mutex<Vec<(ShardId, NodeId)>>,
    /// The next membership change's outcome; `None` refuses it.
    reshaped: Mutex<Option<MembershipChangeOutcome>>,
    /// The shards whose voters were to change, in this order.
    steps: Mutex<Vec<ShardId>>,
    /// Whether key expiry waits for a member's clock.
    awaits: AtomicBool,
}

impl Groups for Led {
    fn shards(&self) -> Vec<ShardView> {
        let view = |shard| {
            let follower = |(node, lag): &(NodeId, u64)| FollowerView {
                node: *node,
                matched_index: Some(1000 - lag),
                lag: *lag,
            };
            let refused = shard == 3 && self.refused.load(Ordering::Acquire);
            let blank = shard == 3 && self.blank.load(Ordering::Acquire);
            ShardView {
                followers: self.lags.lock().iter().map(follower).collect(),
                learners: self
                    .learns
                    .load(Ordering::Acquire)
                    .then_some(4)
                    .into_iter()
                    .collect(),
                refusal: refused.then(|| "damaged".to_owned()),
                last_log_index: (!blank).then_some(1000),
                ..view(&self.leaders, shard, 1)
            }
        };
        (0..4).map(view).collect()
    }

    fn hand_over(&self, shard: ShardId, to: NodeId) -> BoxFuture<'_, Result<(), String>> {
        self.handed.lock().push((shard, to));
        let term = self.leaders.known(shard).term + 1;
        let leader = Some(self.elected.unwrap_or(to));
        self.leaders.report(shard, LeaderInfo { term, leader });
        Box::pin(std::future::ready(Ok(())))
    }

    fn reshape(
        &self,
        shard: ShardId,
        _voters: BTreeSet<NodeId>,
        _reachable: BTreeSet<NodeId>,
    ) -> BoxFuture<'_, Result<MembershipChangeOutcome, String>> {
        self.steps.lock().push(shard);
        let reshaped = self.reshaped.lock().take();
        let reshaped = reshaped.ok_or_else(|| "not in this test".to_owned());
        Box::pin(std::future::ready(reshaped))
    }

    fn retire(&self, shard: ShardId, without: Option<LogEnd>) {
        self.retired.lock().push((shard, without));
    }

    fn is_full(&self) -> bool {
        self.full.load(Ordering::Acquire)
    }

    fn time_of_day(&self) -> Timestamp {
        Timestamp::UNIX_EPOCH
    }

    fn set_clock_lead(&self, _lead: Duration, awaits: bool) {
        self.awaits.store(awaits, Ordering::Release);
    }

    fn set_short(&self, shard: ShardId, is_short: bool) {
        let mut all = self.short.lock();
        if is_short {
            all.insert(shard);
        } else {
            all.remove(&shard);
        }
    }

    fn set_dispensable(&self, _shard: ShardId, _is_dispensable: bool) {}

    fn stand_aside(&self, shard: ShardId, aside: bool) {
        let mut all = self.aside.lock();
        if aside {
            all.insert(shard);
        } else {
            all.remove(&shard);
        }
    }
}

struct House {
    manager: ClusterManager,
    groups: Arc<Led>,
    there: Arc<There>,
}

fn house(others: Others, lags: &[(NodeId, u64)], elected: Option<NodeId>) -> House {
    let leaders = Arc::new(LeaderCache::new(1, vec![vec![1, 2, 3]; 4]));
    for shard in 0..4 {
        let leader = Some(1);
        leaders.report(shard, LeaderInfo { term: 5, leader });
    }
    let groups = Arc::new(Led {
        leaders: Arc::clone(&leaders),
        lags: Mutex::new(lags.to_vec()),
        elected,
        aside: Mutex::default(),
        retired: Mutex::default(),
        full: AtomicBool::new(false),
        refused: AtomicBool::new(false),
        blank: AtomicBool::new(false),
        learns: AtomicBool::new(false),
        short: Mutex::default(),
        handed: Mutex::default(),
        reshaped: Mutex::default(),
        steps: Mutex::default(),
        awaits: AtomicBool::new(false),
    });
    let members = (1..=3).map(|id| (id, format!("host-{id}:1")));
    let membership = Membership {
        roles: roles::all(),
        name: "phalanx".to_owned(),
        me: 1,
        incarnation: "incarnation 1".to_owned(),
        zone: "default".to_owned(),
        replication_factor: 3,
        roster: Arc::new(MembershipCache::in_memory(1, members.collect(), true)),
    };
    let here = Arc::clone(&groups) as Arc<dyn Groups>;
    let there = Arc::new(There {
        others,
        leaders: Arc::clone(&leaders),
        meanwhile: Mutex::default(),
        followed: Mutex::default(),
        told: Mutex::default(),
        slow: AtomicBool::new(false),
        asked: AtomicUsize::new(0),
        told_of_damage: AtomicBool::new(false),
        pong: tokio::sync::Notify::new(),
    });
    let peers = Arc::clone(&there) as Arc<dyn Peers>;
    House {
        manager: ClusterManager::new(membership, peers, leaders, here),
        groups,
        there,
    }
}

const ALL_THERE: Others = Others {
    draining: Vec::new(),
    away: Vec::new(),
    away_for: Duration::ZERO,
    full: Vec::new(),
    mute: Vec::new(),
};

/// A membership at `sequence` in which node 4 has the status `fourth`.
fn with_fourth(sequence: u64, fourth: MembershipStatus) -> MembershipSnapshot {
    let member = |id: NodeId| {
        let member = MemberNote {
            address: format!("host-{id}:1"),
            zone: "default".to_owned(),
            incarnation: format!("incarnation {id}"),
            standing: if id == 4 {
                fourth
            } else {
                MembershipStatus::Member
            },
        };
        (id, member)
    };
    let members = MembersState {
        nodes: (1..=4).map(member).collect(),
        ..MembersState::default()
    };
    MembershipSnapshot { sequence, members }
}

const LIMITS: RouterLimits = RouterLimits {
    forwarded_reads: 16,
    leader_wait: Duration::from_millis(200),
    isolated_wait: Duration::from_millis(40),
    answer_bytes: 1 << 20,
    lapse: Duration::from_secs(1),
};

mod damage;
mod drains;
mod gaps;
mod members;
mod pings;
mod space;
mod steps;
mod transfers;
