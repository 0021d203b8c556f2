//! Pings peers to detect unresponsive ones, check that this node is reachable, spread membership
//! updates and compare clocks.
//!
//! Pings detect a broken connection sooner than its keepalive does. They also tell a node about members that joined
//! while it was down. The node cannot always learn of them from the membership shard's leader, because that shard may
//! need this node's vote for a new member before it has a leader.
//!
//! Missed rounds are counted instead of elapsed time, so a node that was itself paused does not
//! suspect its peers. Invariant: only committed membership is passed on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{FutureExt as _, join_all};
use jiff::Timestamp;
use parking_lot::Mutex;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_base::util::aligned_interval::AlignedInterval;
use phalanx_net::NodeId;
use phalanx_net::rpc::transport::{CallError, CallKind, Lane};
use phalanx_net::status::NodeView;

use super::clocks::Clocks;
use super::local_node::{LocalNode, STATUS_TIMEOUT};
use super::membership_change::MembersClient;
use crate::clock::ClusterClock;
use crate::protocol::{self, WireError};

/// Unanswered ping rounds after which a peer counts as silent.
const MAX_MISSED_PINGS: u32 = 3;
/// Longer than any keepalive timeout, so that a ping stays pending until it is answered or its connection closes.
const PING_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a node waits for a majority of clocks to agree before it first serves as a leader.
const CLOCK_SYNC_TIMEOUT: Duration = Duration::from_secs(2);
const CLOCK_SYNC_PAUSE: Duration = Duration::from_millis(50);

struct Ping<'a> {
    /// Resolves to the peer's wall-clock time.
    answer: BoxFuture<'a, Result<Option<Timestamp>, CallError>>,
    sent: Timestamp,
    rounds: u32,
}

/// The ping history of one peer, in both directions.
#[derive(Default)]
struct PingHistory {
    /// Consecutive late replies.
    late: u32,
    /// Consecutive rounds in which the peer replied but sent no ping.
    rounds_without_ping: u32,
}

impl PingHistory {
    /// Records the state of a ping that was sent `rounds` rounds ago. `is_answered` is `None` while the ping is
    /// pending, and `Some(false)` if it failed. Returns whether the peer counts as unresponsive.
    fn record_round(&mut self, is_answered: Option<bool>, rounds: u32) -> bool {
        let is_late = rounds >= MAX_MISSED_PINGS;
        match is_answered {
            None => return is_late || self.late > 1,
            Some(true) => {
                self.late = if is_late {
                    self.late.saturating_add(1)
                } else {
                    0
                };
                self.rounds_without_ping = self.rounds_without_ping.saturating_add(1);
            }
            Some(false) => *self = Self::default(),
        }
        self.late > 1
    }
}

/// Pings peers to detect silence, and exchanges membership and clock readings with them.
pub(super) struct Pinger {
    node: Arc<LocalNode>,
    members: Arc<MembersClient>,
    /// The peers that pinged this node since the last round of [`Self::ping`].
    pinged_by: Mutex<BTreeSet<NodeId>>,
    /// Set while this node can reach its peers, but none of them can reach it.
    pub(super) is_unreachable: AtomicBool,
    pub(super) clock: OnceLock<Arc<ClusterClock>>,
}

impl Pinger {
    pub(super) fn new(node: &Arc<LocalNode>, members: &Arc<MembersClient>) -> Self {
        Self {
            node: Arc::clone(node),
            members: Arc::clone(members),
            pinged_by: Mutex::default(),
            is_unreachable: AtomicBool::new(false),
            clock: OnceLock::new(),
        }
    }

    /// Fetches every member's status, and refreshes the cached leaders and membership. Both caches may be stale,
    /// because an operator may just have made a change through another node.
    pub(super) async fn refresh_views(&self) -> Vec<NodeView> {
        let (views, ()) = tokio::join!(self.node.views(), self.ask_for_members());
        for view in views.iter().filter(|view| view.node != self.node.me()) {
            self.node.record_leaderships(view);
        }
        views
    }

    /// See [`super::ClusterManager::ping`].
    pub(super) async fn ping(&self, silence: Duration, key_lifetime: Duration) {
        let mut pings: BTreeMap<NodeId, Ping<'_>> = BTreeMap::new();
        let mut histories: BTreeMap<NodeId, PingHistory> = BTreeMap::new();
        let mut clocks = Clocks::new(key_lifetime);
        let mut rounds = AlignedInterval::every(silence / MAX_MISSED_PINGS);
        loop {
            rounds.next().await;
            let pingers = std::mem::take(&mut *self.pinged_by.lock());
            let mut silent = BTreeSet::new();
            histories.retain(|peer, _| pings.contains_key(peer));
            pings.retain(|peer, ping| {
                let ended = ping.answer.as_mut().now_or_never();
                ping.rounds += u32::from(ended.is_none());
                let history = histories.entry(*peer).or_default();
                if history.record_round(ended.as_ref().map(Result::is_ok), ping.rounds) {
                    silent.insert(*peer);
                }
                if pingers.contains(peer) {
                    history.rounds_without_ping = 0;
                }
                let Some(ended) = ended else { return true };
                if let Ok(Some(peer_time)) = ended {
                    clocks.record_reading(
                        *peer,
                        peer_time,
                        ping.sent..=self.node.groups.time_of_day(),
                    );
                }
                false
            });
            self.node.leaders.set_silent(silent);
            self.update_reachability(&histories, silence);
            self.compare_clocks(&mut clocks);
            // Pings and requests use separate connections. A peer takes our ping as proof that our requests can
            // reach it, so ping only peers to which the request connection is up too.
            let peers = self.node.peers.peers().into_iter();
            for peer in peers.filter(|peer| self.node.peers.is_connected(*peer)) {
                pings
                    .entry(peer)
                    .or_insert_with(|| self.send_ping(peer, PING_TIMEOUT));
            }
        }
    }

    /// Marks this node as unreachable if every peer that answers its pings has stopped pinging it. No request can
    /// reach such a node, yet its outgoing heartbeats would keep it the leader.
    fn update_reachability(&self, histories: &BTreeMap<NodeId, PingHistory>, silence: Duration) {
        let has_stopped = |peer: NodeId| {
            // Each peer's ping rate follows its own lease setting.
            let lease = self.node.peers.lease(peer).unwrap_or(silence).max(silence);
            let history = histories.get(&peer);
            history.is_some_and(|history| {
                silence / MAX_MISSED_PINGS * history.rounds_without_ping > lease
            })
        };
        let peers = self.node.peers.peers().into_iter();
        let mut reached = peers.filter(|peer| self.node.reaches(*peer)).peekable();
        let is_unreachable = reached.peek().is_some() && reached.all(has_stopped);
        if !self.is_unreachable.swap(is_unreachable, Ordering::Relaxed) && is_unreachable {
            phalanx_base::warn!(
                "this node reaches other members, but none of them reaches it: check firewalls, \
                 cluster.listen, cluster.advertise and the open-file limit"
            );
        }
    }

    fn compare_clocks(&self, clocks: &mut Clocks) {
        let peers = self.node.peers.peers();
        let awaits = clocks.awaits(&peers);
        self.node.groups.set_clock_lead(clocks.lead(&peers), awaits);
    }

    /// Pings every reachable peer once, for membership updates.
    pub(super) async fn ask_for_members(&self) {
        let peers = self.node.peers.peers().into_iter();
        let peers = peers.filter(|peer| self.node.reaches(*peer));
        self.ping_once(peers).await;
    }

    async fn ping_once(&self, peers: impl Iterator<Item = NodeId>) {
        join_all(peers.map(|peer| self.send_ping(peer, STATUS_TIMEOUT).answer)).await;
    }

    /// Polls the peers' clocks as soon as a leader needs the time, without waiting for the next ping round.
    pub(super) async fn synchronize_clock(&self) {
        let Some(clock) = self.clock.get() else {
            return;
        };
        clock.is_needed.notified().await;
        let began = tokio::time::Instant::now();
        while !clock.is_synchronized() {
            self.ping_once(self.node.peers.peers().into_iter()).await;
            // After the timeout, accept the best clock estimate so far, provided that a peer has replied or this
            // node is a shard's only voter. Otherwise keep waiting: this node could not reach a quorum anyway.
            let mut shards = self.node.groups.shards().into_iter();
            let is_sole_voter = shards.any(|it| it.voters == [self.node.me()]);
            if began.elapsed() >= CLOCK_SYNC_TIMEOUT && (is_sole_voter || clock.has_heard_a_peer())
            {
                clock.accept_estimate();
            }
            tokio::time::sleep(CLOCK_SYNC_PAUSE).await;
        }
    }

    fn send_ping(&self, peer: NodeId, within: Duration) -> Ping<'_> {
        let known = self
            .node
            .membership
            .roster
            .heard()
            .map(|heard| heard.sequence);
        let request = protocol::housekeeping(&known.unwrap_or(0)).unwrap_or_default();
        let sent = self.node.groups.time_of_day();
        let clock = self.clock.get().map(|it| (it, it.monotonic_us()));
        let answer = self
            .node
            .peers
            .call(peer, Lane::Raft, CallKind::Ping, request, within);
        let answer = Box::pin(async move {
            let time = self.apply_pong(&answer.await?);
            if let (Some(time), Some((clock, sent_us))) = (time, clock) {
                clock.observe(peer, time, sent_us);
            }
            Ok(time)
        });
        Ping {
            answer,
            sent,
            rounds: 0,
        }
    }

    /// Applies a pong's membership update, and returns the peer's time.
    fn apply_pong(&self, pong: &[u8]) -> Option<Timestamp> {
        let (heard, time) = protocol::read_pong(pong).ok()?;
        if let Some(heard) = heard {
            self.members.apply_membership(heard);
        }
        time
    }

    /// Replies with this node's time, and with its membership if that is newer than the peer's.
    pub(super) fn answer_ping(&self, from: NodeId, request: &[u8]) -> Result<Bytes, WireError> {
        self.pinged_by.lock().insert(from);
        let known: u64 = protocol::read_housekeeping(request)?;
        let heard = self.node.membership.roster.heard();
        let news = heard.as_deref().filter(|heard| heard.sequence > known);
        let time = match self.clock.get() {
            Some(clock) => clock.wall_time(),
            None => self.node.groups.time_of_day(),
        };
        protocol::pong(news, time)
    }
}
