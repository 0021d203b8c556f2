//! Pings peers to detect unresponsive ones, check that this node is reachable, spread membership
//! updates and compare clocks.
//!
//! A cut link looks like a slow one until its keepalive closes it; pings spare requests that wait.
//! They also inform a node that was away during a join, which cannot ask the membership shard's
//! leader when none can be elected without its vote for the new member.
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

/// Rounds without an answer after which a peer is silent.
const MAX_MISSED_PINGS: u32 = 3;
/// Longer than any keepalive: a ping ends with its answer or with its connection.
const PING_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a node's first leadership waits for a majority of clocks to agree.
const CLOCK_SYNC_TIMEOUT: Duration = Duration::from_secs(2);
const CLOCK_SYNC_PAUSE: Duration = Duration::from_millis(50);

/// One on its way.
struct Ping<'a> {
    /// Gives the peer's wall-clock time.
    answer: BoxFuture<'a, Result<Option<Timestamp>, CallError>>,
    sent: Timestamp,
    rounds: u32,
}

/// What the pings of one peer, and those to it, have shown.
#[derive(Default)]
struct Pulse {
    /// Answers in a row that were overdue.
    late: u32,
    /// Rounds in a row in which it has answered and sent no ping of its own.
    unasked: u32,
}

impl Pulse {
    /// Counts a round in which a ping of so many `rounds` was answered or lost, or neither. Whether the peer is silent.
    fn note(&mut self, is_answered: Option<bool>, rounds: u32) -> bool {
        let is_late = rounds >= MAX_MISSED_PINGS;
        match is_answered {
            None => return is_late || self.late > 1,
            Some(true) => {
                self.late = if is_late {
                    self.late.saturating_add(1)
                } else {
                    0
                };
                self.unasked = self.unasked.saturating_add(1);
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
    /// Who has pinged this node since the last round of [`Self::ping`].
    pinged_by: Mutex<BTreeSet<NodeId>>,
    /// It reaches others, and none of them reaches it.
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

    /// The same for a person, who may have moved a leader or changed the members at another node a moment ago: this
    /// node takes up what the others know of both.
    pub(super) async fn look_around(&self) -> Vec<NodeView> {
        let (views, ()) = tokio::join!(self.node.views(), self.ask_for_members());
        for view in views.iter().filter(|view| view.node != self.node.me()) {
            self.node.hear_leaderships(view);
        }
        views
    }

    /// See [`super::ClusterManager::ping`].
    pub(super) async fn ping(&self, silence: Duration, key_lifetime: Duration) {
        let mut pings: BTreeMap<NodeId, Ping<'_>> = BTreeMap::new();
        let mut pulses: BTreeMap<NodeId, Pulse> = BTreeMap::new();
        let mut clocks = Clocks::new(key_lifetime);
        let mut rounds = AlignedInterval::every(silence / MAX_MISSED_PINGS);
        loop {
            rounds.next().await;
            let askers = std::mem::take(&mut *self.pinged_by.lock());
            let mut silent = BTreeSet::new();
            pulses.retain(|peer, _| pings.contains_key(peer));
            pings.retain(|peer, ping| {
                let ended = ping.answer.as_mut().now_or_never();
                ping.rounds += u32::from(ended.is_none());
                let pulse = pulses.entry(*peer).or_default();
                if pulse.note(ended.as_ref().map(Result::is_ok), ping.rounds) {
                    silent.insert(*peer);
                }
                if askers.contains(peer) {
                    pulse.unasked = 0;
                }
                let Some(ended) = ended else { return true };
                if let Ok(Some(said)) = ended {
                    clocks.note(*peer, said, ping.sent..=self.node.groups.time_of_day());
                }
                false
            });
            self.node.leaders.set_silent(silent);
            self.note_reach(&pulses, silence);
            self.compare_clocks(&mut clocks);
            // A ping says that requests get there, and those take another lane.
            let peers = self.node.peers.peers().into_iter();
            for peer in peers.filter(|peer| self.node.peers.is_connected(*peer)) {
                pings
                    .entry(peer)
                    .or_insert_with(|| self.send_ping(peer, PING_TIMEOUT));
            }
        }
    }

    /// Notes whether all who answer this node have stopped pinging it: their connections do not get here, and so no
    /// request does. Its heartbeats would keep it in office all the same.
    fn note_reach(&self, pulses: &BTreeMap<NodeId, Pulse>, silence: Duration) {
        let has_stopped = |peer: NodeId| {
            // Each one goes by its own setting.
            let lease = self.node.peers.lease(peer).unwrap_or(silence).max(silence);
            let pulse = pulses.get(&peer);
            pulse.is_some_and(|pulse| silence / MAX_MISSED_PINGS * pulse.unasked > lease)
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

    /// Pings everybody who answers once, for news of the members.
    pub(super) async fn ask_for_members(&self) {
        let peers = self.node.peers.peers().into_iter();
        let peers = peers.filter(|peer| self.node.reaches(*peer));
        self.ping_once(peers).await;
    }

    async fn ping_once(&self, peers: impl Iterator<Item = NodeId>) {
        join_all(peers.map(|peer| self.send_ping(peer, STATUS_TIMEOUT).answer)).await;
    }

    /// Asks for the time as soon as a leader needs it, without waiting for the next round.
    pub(super) async fn synchronize_clock(&self) {
        let Some(clock) = self.clock.get() else {
            return;
        };
        clock.is_needed.notified().await;
        let began = tokio::time::Instant::now();
        while !clock.is_synchronized() {
            self.ping_once(self.node.peers.peers().into_iter()).await;
            // Any other leader that hears no peer has no quorum either, and loses nothing by waiting.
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
            let time = self.take_news(&answer.await?);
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

    /// Gives the peer's time of day, if it has told it.
    fn take_news(&self, pong: &[u8]) -> Option<Timestamp> {
        let (heard, time) = protocol::read_pong(pong).ok()?;
        if let Some(heard) = heard {
            self.members.hear(heard);
        }
        time
    }

    /// Answers with the time, and with the members if the peer knows them as of an older sequence number.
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
