//! Node-to-node calls, over one connection per peer and lane.
//!
//! Queues are bounded, calls are never retried, and only nodes that passed the handshake are served. Invariant: an
//! error says whether the peer may have acted. After [`CallError::NotSent`] or [`CallError::Busy`], it did not.
//! [`CallError::Refused`] is the peer's own error response. After [`CallError::Unknown`], the outcome is unknown.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::RwLock;
use phalanx_actors::layout::Boundaries;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::runtime::tasks::Tasks;
use tokio::net::TcpListener;
use tokio::task::AbortHandle;
use uuid::Uuid;

pub use super::calls::{Calls, Outgoing, Pending};
use super::lanes::{LaneLink, LaneState};
use super::server::{LaneGenerations, Server};
use crate::NodeId;
use crate::handshake::frame::HEADER_LEN;
pub use crate::handshake::frame::{Frame, Tag};
use phalanx_base::timeline::Timeline;
use phalanx_base::util::log_throttle::LogThrottle;

use crate::handshake::known_peers::KnownPeers;
use crate::handshake::peer_addresses::PeerAddresses;
use crate::handshake::{AnnouncedSettings, Identity, Introduction, protocol_range};
use crate::tls::Security;

/// Selects one of the connections to a peer. Separate connections keep large messages from delaying small,
/// urgent ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Lane {
    /// Votes, heartbeats, pings and new log entries.
    Raft = 1,
    /// Commands and reads on their way to a leader, and the cluster's housekeeping.
    Command = 2,
    /// Large, non-urgent messages, such as log entries for a lagging replica and the event histories of streams.
    Bulk = 3,
}

/// What a call asks for. The numbers are part of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum CallKind {
    /// Run a command on a shard's leader.
    Command = 1,
    /// Answer a fresh read on a shard's leader.
    Read = 2,
    /// Read a stream's events.
    History = 3,
    /// Read a past state.
    Past = 4,
    /// Ask a node for its view of the cluster.
    Status = 5,
    /// Ask a shard's leader to transfer leadership.
    Transfer = 6,
    /// Ask a node to give up leading all its shards.
    Drain = 7,
    /// Ask a shard's leader to change its voters.
    Reshape = 8,
    /// Long-poll a node for the replicas that it holds and their positions.
    Copies = 9,
    /// Read a shard's committed records from any replica.
    Records = 10,
    /// Answer a client's request about read models.
    Query = 11,
    /// Read an aggregate's records from any replica.
    Stream = 12,
    /// Cancel a node's drain, so that it may lead shards again.
    Undrain = 13,
    /// Check that a peer is alive, and fetch its copy of the cluster membership if that is newer than the caller's.
    Ping = 14,
    /// Relay a leadership or membership request to a node that the caller cannot reach.
    Relay = 15,
    /// Raft: a vote.
    Vote = 32,
    /// Raft: a pre-vote.
    PreVote = 33,
    /// Raft: log entries, or a heartbeat.
    Append = 34,
    /// Raft: stand for election now.
    TakeOver = 35,
}

impl CallKind {
    /// The kind with this number.
    #[must_use]
    pub fn from_byte(byte: u8) -> Option<Self> {
        let kinds = [
            Self::Command,
            Self::Read,
            Self::History,
            Self::Past,
            Self::Status,
            Self::Transfer,
            Self::Drain,
            Self::Reshape,
            Self::Copies,
            Self::Records,
            Self::Query,
            Self::Stream,
            Self::Undrain,
            Self::Ping,
            Self::Relay,
            Self::Vote,
            Self::PreVote,
            Self::Append,
            Self::TakeOver,
        ];
        kinds.into_iter().find(|kind| *kind as u8 == byte)
    }

    /// Whether the call needs no task of its own: it runs only briefly between awaits, and is safe to cancel when its
    /// connection closes.
    #[must_use]
    pub fn is_brief(self) -> bool {
        matches!(
            self,
            Self::Command | Self::Read | Self::Vote | Self::PreVote | Self::Append
        )
    }

    /// Whether the call is handled by Raft rather than by the router.
    #[must_use]
    pub fn is_raft(self) -> bool {
        self as u8 >= Self::Vote as u8
    }
}

/// Why a call has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The call never reached the peer's service: its lane has no connection.
    #[error("not sent to node {to}: {reason}")]
    NotSent {
        /// The peer.
        to: NodeId,
        /// The cause of the failure.
        reason: String,
    },
    /// The call never reached the peer's service: the connection is overloaded.
    #[error("node {to} is busy: {reason}")]
    Busy {
        /// The peer.
        to: NodeId,
        /// The cause.
        reason: String,
    },
    /// Outcome unknown: the call timed out, or the connection broke in flight.
    #[error("no answer from node {to}: {reason}")]
    Unknown {
        /// The peer.
        to: NodeId,
        /// What happened.
        reason: String,
    },
    /// The peer's service answered with an error.
    #[error("{0}")]
    Refused(String),
}

/// A peer's connection state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerState {
    /// The handshake has succeeded on the lanes for raft and commands.
    Connected,
    /// Either node refused the other; the text gives the remedy.
    Refused(String),
    /// No connection.
    Unreachable {
        /// When the peer became unreachable.
        since: Instant,
        /// The last failure.
        reason: String,
    },
}

/// Answers the calls of peers.
pub trait Service: fmt::Debug + Send + Sync + 'static {
    /// Handles one call. Calls on the same lane are passed to this method in arrival order. It must not
    /// block; the returned futures run concurrently.
    fn handle(
        &self,
        from: NodeId,
        kind: CallKind,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, String>>;
}

/// The call handlers.
#[derive(Debug, Clone)]
pub struct Services {
    /// Calls for which [`CallKind::is_raft`] holds.
    pub raft: Arc<dyn Service>,
    /// Handles all calls that are not Raft's.
    pub command: Arc<dyn Service>,
}

/// The error text for calls that are refused because another process may be running under this node's id.
pub(crate) const PAUSED_AS_DUPLICATE: &str =
    "calls are paused: a member is connected to another process that uses this node's id";

/// The path of the only gRPC method.
pub(crate) const PATH: &str = "/phalanx.Node/Exchange";

/// Bounds on connections and calls.
#[derive(Debug, Clone, Copy)]
pub struct TransportOptions {
    /// The timeout for connecting and for the handshake.
    pub connect_timeout: Duration,
    /// The longest pause between two connection attempts.
    pub reconnect_max: Duration,
    /// The interval between keepalive pings.
    pub keepalive_interval: Duration,
    /// An unanswered ping closes the connection after this long.
    pub keepalive_timeout: Duration,
    /// The limit on concurrent calls per peer and lane.
    pub calls_in_flight: usize,
    /// The largest message sent or accepted.
    pub max_message_bytes: usize,
}

/// This node's identity, as presented to peers.
#[derive(Debug, Clone)]
pub struct TransportIdentity {
    /// This node.
    pub node: NodeId,
    /// The name of this node's cluster.
    pub cluster: String,
    /// The number of shards in the cluster.
    pub shards: u32,
    /// The incarnation of this node's data directory.
    pub incarnation: Uuid,
    /// This process's unique, nonzero number.
    pub process: u64,
    /// Where peers' incarnations are stored.
    pub data_dir: PathBuf,
    /// The other members known at startup.
    pub contacts: PeerAddresses,
    /// How connections are secured before the handshake.
    pub security: Security,
    /// The duration of the leases that this node grants.
    pub lease: Duration,
    /// This node's replication factor.
    pub copies: usize,
}

/// The connections to all peers. Cheap to clone; dropping the last clone closes them.
#[derive(Debug, Clone)]
pub struct Transport(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    identity: Arc<Identity>,
    options: TransportOptions,
    links: RwLock<BTreeMap<NodeId, Links>>,
    tasks: Tasks,
}

/// The lanes to one peer.
#[derive(Debug)]
struct Links {
    lanes: [Arc<LaneLink>; 3],
    tasks: Vec<AbortHandle>,
}

impl Drop for Links {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
        for lane in &self.lanes {
            lane.end();
        }
    }
}

impl Links {
    fn lane(&self, lane: Lane) -> &LaneLink {
        let [raft, command, bulk] = &self.lanes;
        match lane {
            Lane::Raft => raft,
            Lane::Command => command,
            Lane::Bulk => bulk,
        }
    }
}

impl Transport {
    /// Starts connecting to every peer. Must be called inside a Tokio runtime.
    ///
    /// # Errors
    /// When the stored peer incarnations cannot be read.
    pub fn start(who: TransportIdentity, options: TransportOptions) -> io::Result<Self> {
        Self::start_gated(
            who,
            options,
            Arc::default(),
            Timeline::default(),
            &Boundaries::new(),
        )
    }

    /// Like [`Self::start`], but also refuses peers that cannot read the data format in `format_version`, are
    /// on another timeline, or have different boundaries.
    pub fn start_gated(
        who: TransportIdentity,
        options: TransportOptions,
        format_version: Arc<std::sync::atomic::AtomicU32>,
        timeline: Timeline,
        boundaries: &Boundaries,
    ) -> io::Result<Self> {
        let (protocol_min, protocol_max) = protocol_range();
        let me = Introduction {
            node: who.node,
            cluster: who.cluster,
            shards: who.shards,
            incarnation: who.incarnation.into_bytes(),
            protocol_min,
            protocol_max,
        };
        let pins = KnownPeers::open(&who.data_dir)?;
        let mut identity = Identity::new(me, who.process, who.security, pins)
            .with_announced_settings(AnnouncedSettings::new(who.lease, who.copies))
            .with_boundaries(boundaries)
            .on_timeline(timeline);
        identity.format_version = format_version;
        let transport = Self(Arc::new(Inner {
            identity: Arc::new(identity),
            options,
            links: RwLock::default(),
            tasks: Tasks::current(),
        }));
        transport.follow(&who.contacts);
        Ok(transport)
    }

    /// This node.
    #[must_use]
    pub fn me(&self) -> NodeId {
        self.0.identity.me.node
    }

    /// The other nodes, in ascending order.
    #[must_use]
    pub fn peers(&self) -> Vec<NodeId> {
        self.0.links.read().keys().copied().collect()
    }

    /// A peer's address.
    #[must_use]
    pub fn address_of(&self, peer: NodeId) -> Option<String> {
        self.0.identity.members.read().get(&peer).cloned()
    }

    /// The incarnation (data directory id) recorded for a peer; `None` if none has been recorded yet.
    #[must_use]
    pub fn incarnation_of(&self, peer: NodeId) -> Option<Uuid> {
        self.0.identity.pins.of(peer)
    }

    /// Replaces the set of peers to connect to and accept.
    pub fn follow(&self, contacts: &PeerAddresses) {
        (*self.0.identity.removed.write()).clone_from(&contacts.removed);
        self.0.identity.set_founders(contacts.founders);
        for peer in self.peers() {
            if !contacts.peers.contains_key(&peer) {
                phalanx_base::info!(peer, "a peer is no longer a member");
                self.remove_peer(peer);
            }
        }
        for (peer, contact) in &contacts.peers {
            if let Some(incarnation) = contact.incarnation {
                self.0.identity.note_founded();
                self.0.identity.pins.learn(*peer, incarnation);
            }
            self.add_peer(*peer, contact.address.clone());
        }
    }

    /// Whether this node has learned that it was removed from the cluster.
    #[must_use]
    pub fn is_cast_out(&self) -> bool {
        self.0.identity.is_cast_out()
    }

    /// Whether the given peer has ever refused this node for not being a known member.
    #[must_use]
    pub fn is_strange_to(&self, peer: NodeId) -> bool {
        self.0.identity.is_strange_to(peer)
    }

    /// Whether a peer has refused this node because the peer's release is too old, and has not connected since.
    #[must_use]
    pub fn is_outdated(&self, peer: NodeId) -> bool {
        self.0.identity.outdated.read().contains(&peer)
    }

    /// Asks a non-member whether it belongs to a cluster that excludes this node.
    pub async fn has_other_cluster(&self, node: NodeId, address: &str) -> bool {
        let identity = &self.0.identity;
        let link = LaneLink::new(node, Lane::Bulk, identity.duplicates.lane());
        link.probe(identity, address, &self.0.options).await
    }

    /// Records that this node has a Raft log, and so belongs to an existing cluster. From then on, a non-member that
    /// probes this node with [`Self::has_other_cluster`] gets `true`.
    pub fn note_history(&self) {
        self.0.identity.note_history();
    }

    /// Whether a node, possibly this one, was refused because its data directory had been wiped.
    #[must_use]
    pub fn is_emptied(&self, node: NodeId) -> bool {
        self.0.identity.is_emptied(node)
    }

    /// Returns once another running process is known to be using this node's id. This process must then exit. It
    /// returns only after members have reported the duplicate for long enough to rule out the stale connections of a
    /// crashed process. Safe to cancel.
    pub async fn displaced(&self) {
        let options = &self.0.options;
        // Within this time, the connections of a crashed earlier process of this node will have timed out. A
        // duplicate that is still reported after that must be running.
        let max_wait = 4 * (options.keepalive_interval + options.keepalive_timeout);
        self.0.identity.duplicates.displaced(max_wait).await;
    }

    /// The protocol version negotiated with a peer; `None` before the first contact.
    #[must_use]
    pub fn protocol_of(&self, peer: NodeId) -> Option<u32> {
        self.0.identity.peer_protocols.read().get(&peer).copied()
    }

    /// A peer's lease duration, from its latest handshake.
    #[must_use]
    pub fn lease_of(&self, peer: NodeId) -> Option<Duration> {
        self.0.identity.lease_of(peer)
    }

    /// A peer's replication factor, from its latest handshake.
    #[must_use]
    pub fn copies_wanted_by(&self, peer: NodeId) -> Option<usize> {
        self.0.identity.copies_wanted_by(peer)
    }

    /// Adds a member, or updates its address.
    pub fn add_peer(&self, peer: NodeId, address: String) {
        if peer == self.me() {
            return;
        }
        let before = self.0.identity.members.write().insert(peer, address);
        let mut links = self.0.links.write();
        if links.contains_key(&peer) && before.is_some() {
            // The peer's lanes are already running, and use the new address when they next reconnect.
            return;
        }
        let lanes = [Lane::Raft, Lane::Command, Lane::Bulk].map(|lane| {
            let duplicate_flag = self.0.identity.duplicates.lane();
            Arc::new(LaneLink::new(peer, lane, duplicate_flag))
        });
        let tasks = lanes
            .iter()
            .map(|link| {
                let identity = Arc::clone(&self.0.identity);
                let run = Arc::clone(link).run(identity, self.0.options);
                self.0.tasks.spawn("peer-lane", run).abort_handle()
            })
            .collect();
        links.insert(peer, Links { lanes, tasks });
    }

    /// Forgets a member: its connections end and it is refused from now on.
    pub fn remove_peer(&self, peer: NodeId) {
        self.0.identity.members.write().remove(&peer);
        self.0.links.write().remove(&peer);
    }

    /// A peer's connection state; `None` for an unknown node.
    #[must_use]
    pub fn peer_state(&self, peer: NodeId) -> Option<PeerState> {
        let links = self.0.links.read();
        let links = links.get(&peer)?;
        let mut state = PeerState::Connected;
        for lane in [Lane::Raft, Lane::Command] {
            match links.lane(lane).state() {
                LaneState::Open(_) => {}
                LaneState::Refused(reason) => return Some(PeerState::Refused(reason)),
                LaneState::Down { since, reason } => {
                    state = PeerState::Unreachable { since, reason };
                }
            }
        }
        Some(state)
    }

    /// Starts a call. Calls on the same lane reach the peer's service in the order in which they were
    /// started, unless the connection is lost in between.
    ///
    /// # Errors
    /// [`CallError::NotSent`] and [`CallError::Busy`].
    pub fn begin(
        &self,
        to: NodeId,
        lane: Lane,
        kind: CallKind,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Pending, CallError> {
        let not_sent = |reason: String| CallError::NotSent { to, reason };
        let most = self.0.options.max_message_bytes - HEADER_LEN;
        if request.len() > most {
            return Err(not_sent(format!(
                "the message is {} bytes; transport.max_message_bytes allows {most}",
                request.len()
            )));
        }
        if self.0.identity.duplicates.is_reported() {
            return Err(not_sent(PAUSED_AS_DUPLICATE.to_owned()));
        }
        let calls = self.calls(to, lane).map_err(not_sent)?;
        // Check the peer's version again: this node may have switched to a newer data format since the handshake.
        if (self.protocol_of(to)).is_some_and(|version| version < self.0.identity.protocol_min()) {
            return Err(not_sent(
                "its release cannot read this node's data format".to_owned(),
            ));
        }
        calls.begin(kind, request, timeout)
    }

    /// The connection of a lane, or why there is none.
    pub(crate) fn calls(&self, to: NodeId, lane: Lane) -> Result<Arc<Calls>, String> {
        let links = self.0.links.read();
        match links
            .get(&to)
            .ok_or("it is not a member")?
            .lane(lane)
            .state()
        {
            LaneState::Open(calls) => Ok(calls),
            LaneState::Refused(reason) | LaneState::Down { reason, .. } => Err(reason),
        }
    }

    /// Calls a peer. Safe to cancel: a late response is dropped.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn call(
        &self,
        to: NodeId,
        lane: Lane,
        kind: CallKind,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        self.begin(to, lane, kind, request, timeout)?.answer().await
    }

    /// Serves peers' calls until the future is dropped.
    pub async fn serve(self, listener: TcpListener, services: Services) {
        let server = Server {
            identity: Arc::clone(&self.0.identity),
            options: self.0.options,
            services,
            throttle: LogThrottle::default(),
            generations: LaneGenerations::default(),
            unauthenticated: Arc::default(),
        };
        server.run(listener).await;
    }
}

#[cfg(test)]
mod tests;
