//! The handshake that decides whether two nodes may communicate.
//!
//! Each new connection opens with a `Hello`, which is answered by a `Welcome` or by a refusal
//! (`refusal.rs`) that both sides log. Nothing a peer claims is trusted until it has been checked.
//! If the nodes' identities or settings conflict, the conflict is reported, never resolved automatically.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use parking_lot::RwLock;
use phalanx_actors::format::codec::{self, CodecError};
use phalanx_actors::layout::Boundaries;
use phalanx_base::cluster_facts::Inheritance;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use self::duplicate_nodes::{DuplicateDetector, PresenceGuard};
use self::frame::{Frame, Tag};
use self::known_peers::{KnownPeers, KnownPeersError};
pub use self::refusal::Refusal;
pub(crate) use self::refusal::{DUPLICATE_NODE, UPGRADE_REMEDY, is_from_outdated_release};
pub(crate) use self::versions::protocol_range;
pub use self::versions::{FORMAT_PROTOCOLS, PROTOCOL_MAX, PROTOCOL_MIN};
use phalanx_base::timeline::{self, Timeline};

use self::refusal::{EMPTIED, REMOVED, UNKNOWN_NODE};
use super::NodeId;
use super::tls::{Proof, Security, member_name};

pub(super) mod duplicate_nodes;
pub(super) mod frame;
pub(super) mod known_peers;
pub mod peer_addresses;
mod refusal;
pub(super) mod unauthenticated;
mod versions;

/// The request header that carries the number of nodes that bootstrapped the caller's cluster; see
/// [`peer_addresses::PeerAddresses::founders`].
pub(crate) const FOUNDERS: &str = "phalanx-founders";

/// The header in which both ends of a connection tell their cluster's facts. Release 0.6.0 ignores it.
const FACTS: &str = "phalanx-facts";

/// The facts that a peer has told in its request or response.
pub(crate) fn facts_in(headers: &HeaderMap) -> Option<Inheritance> {
    Inheritance::from_json(headers.get(FACTS)?.as_bytes())
}

/// The `kind` of a refusal frame if the refusing node already belongs to a cluster and the caller is not a member of
/// that cluster.
pub(crate) const FROM_OTHER_CLUSTER: u8 = 1;

/// The value of `Hello::lane` that marks a connection as a probe. A node probes a peer only to learn whether the peer
/// refuses it with `FROM_OTHER_CLUSTER`. A probe makes no calls, so the peer does not record the caller's incarnation.
pub(crate) const PROBE_LANE: u8 = u8::MAX;

/// A node's identity and protocol versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Introduction {
    pub(crate) node: NodeId,
    pub(crate) cluster: String,
    pub(crate) shards: u32,
    pub(crate) incarnation: [u8; 16],
    pub(crate) protocol_min: u32,
    pub(crate) protocol_max: u32,
}

/// The first message on a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) from: Introduction,
    /// The id of the node that the caller intends to reach.
    pub(crate) to: NodeId,
    /// Which of the caller's parallel connections (lanes) to the peer this is, or `PROBE_LANE`.
    pub(crate) lane: u8,
}

/// Accepts a [`Hello`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Welcome {
    pub(crate) from: Introduction,
    /// The negotiated version.
    pub(crate) protocol: u32,
}

/// An accepted caller and its handshake messages.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) hello: Hello,
    pub(crate) welcome: Welcome,
    /// Marks the caller's process as connected. Must be kept as long as the connection lasts.
    pub(crate) presence: PresenceGuard,
}

/// A node's settings that peers depend on, sent in the handshake frame's header.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct AnnouncedSettings {
    /// The duration of the leases that the node grants.
    lease_ms: u32,
    /// The node's replication factor.
    copies: u8,
}

impl AnnouncedSettings {
    pub(crate) fn new(lease: Duration, copies: usize) -> Self {
        Self {
            lease_ms: u32::try_from(lease.as_millis()).unwrap_or(u32::MAX),
            copies: u8::try_from(copies).unwrap_or(u8::MAX),
        }
    }

    pub(crate) fn of(introduction: &Frame) -> Self {
        Self {
            lease_ms: introduction.timeout_ms,
            copies: introduction.kind,
        }
    }
}

/// This node's handshake identity, and the peers it accepts.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) me: Introduction,
    /// The cluster name, followed by `+` and a checksum of `cluster.boundaries` if there are any.
    cluster: String,
    timeline: Timeline,
    pub(crate) security: Security,
    pub(crate) pins: KnownPeers,
    pub(crate) duplicates: Arc<DuplicateDetector>,
    /// Every other member and its address.
    pub(crate) members: RwLock<BTreeMap<NodeId, String>>,
    /// Former members.
    pub(crate) removed: RwLock<BTreeSet<NodeId>>,
    /// Whether a member has reported that this node was removed from the cluster.
    reported_removed: AtomicBool,
    /// The nodes whose data directory is known to have been wiped. Includes this node if a member has refused it for
    /// that reason.
    emptied: RwLock<BTreeSet<NodeId>>,
    /// Peers that have ever refused this node as unknown.
    refused_as_unknown_by: RwLock<BTreeSet<NodeId>>,
    /// Peers that have refused this node because their release is too old, and have not been accepted since.
    pub(crate) outdated: RwLock<BTreeSet<NodeId>>,
    /// Whether this node knows that the cluster is bootstrapped.
    founded: AtomicBool,
    /// Whether this node already had a Raft log when it started.
    has_history: AtomicBool,
    /// The number of nodes that bootstrapped this cluster, or 0 if this node is not one of them. Sent to peers in the
    /// [`FOUNDERS`] header.
    founders: AtomicUsize,
    /// The protocol version from the latest handshake with each peer. All connections with a peer use the same
    /// version: it can change only when a process restarts, which closes those connections.
    pub(crate) peer_protocols: RwLock<BTreeMap<NodeId, u32>>,
    /// The format version of this node's data. Peers that are too old to read that format must not receive the data.
    pub(crate) format_version: Arc<AtomicU32>,
    announced: AnnouncedSettings,
    /// Each peer's settings, from its latest handshake.
    others: RwLock<BTreeMap<NodeId, AnnouncedSettings>>,
}

impl Identity {
    /// The oldest protocol version that the current data format allows.
    pub(crate) fn protocol_min(&self) -> u32 {
        let Introduction {
            protocol_min,
            protocol_max,
            ..
        } = self.me;
        let current = self.format_version.load(Ordering::Acquire);
        let reached = (FORMAT_PROTOCOLS.iter()).rfind(|(format, _)| *format <= current);
        reached.map_or(protocol_min, |(_, protocol)| {
            protocol_min.max(protocol_max.min(*protocol))
        })
    }

    fn introduce(&self) -> Introduction {
        Introduction {
            cluster: self.timeline.qualify(&self.cluster),
            protocol_min: self.protocol_min(),
            ..self.me.clone()
        }
    }

    pub(crate) fn new(
        me: Introduction,
        process: u64,
        security: Security,
        pins: KnownPeers,
    ) -> Self {
        Self {
            format_version: Arc::default(),
            announced: AnnouncedSettings::default(),
            others: RwLock::default(),
            cluster: me.cluster.clone(),
            me,
            timeline: Timeline::default(),
            security,
            pins,
            duplicates: Arc::new(DuplicateDetector::new(process)),
            peer_protocols: RwLock::default(),
            members: RwLock::default(),
            removed: RwLock::default(),
            reported_removed: AtomicBool::new(false),
            emptied: RwLock::default(),
            refused_as_unknown_by: RwLock::default(),
            outdated: RwLock::default(),
            founders: AtomicUsize::new(0),
            founded: AtomicBool::new(false),
            has_history: AtomicBool::new(false),
        }
    }

    pub(crate) fn with_announced_settings(self, announced: AnnouncedSettings) -> Self {
        Self { announced, ..self }
    }

    /// Appends a checksum of any boundaries to the cluster name.
    pub(crate) fn with_boundaries(mut self, boundaries: &Boundaries) -> Self {
        let mut checksum = 0;
        for (name, types) in boundaries {
            for kind in types {
                checksum = crc32c::crc32c_append(checksum, format!("{name}={kind},").as_bytes());
            }
        }
        if !boundaries.is_empty() {
            self.cluster = format!("{}+{checksum:08x}", self.me.cluster);
        }
        self
    }

    pub(crate) fn on_timeline(self, timeline: Timeline) -> Self {
        Self { timeline, ..self }
    }

    /// Builds a `Hello` or `Welcome` frame.
    pub(crate) fn introduction(&self, tag: Tag, payload: Bytes) -> Frame {
        Frame {
            timeout_ms: self.announced.lease_ms,
            kind: self.announced.copies,
            ..Frame::plain(tag, self.duplicates.me(), payload)
        }
    }

    pub(crate) fn record_peer_settings(&self, node: NodeId, announced: AnnouncedSettings) {
        self.others.write().insert(node, announced);
    }

    /// A peer's lease duration; `None` before the first handshake.
    pub(crate) fn lease_of(&self, node: NodeId) -> Option<Duration> {
        let lease_ms = self.others.read().get(&node)?.lease_ms;
        Some(Duration::from_millis(u64::from(lease_ms)))
    }

    /// A peer's replication factor; `None` before the first handshake.
    pub(crate) fn copies_wanted_by(&self, node: NodeId) -> Option<usize> {
        let copies = self.others.read().get(&node)?.copies;
        Some(usize::from(copies))
    }

    /// Checks that `node` is still a member whose calls may be answered.
    ///
    /// If a peer reports that this node's data directory was wiped, this node admits no peers, because wiped nodes
    /// could bootstrap a second cluster together. Such reports are ignored once this node knows that its cluster is
    /// bootstrapped, so that a peer with outdated information cannot cut this node off.
    pub(crate) fn admits(&self, node: NodeId) -> Result<(), Refusal> {
        if !self.founded.load(Ordering::Acquire) && self.is_emptied(self.me.node) {
            let me = self.me.node;
            return Err(Refusal::Emptied { node, me });
        }
        if self.members.read().contains_key(&node) {
            return Ok(());
        }
        let me = self.me.node;
        Err(if self.removed.read().contains(&node) {
            Refusal::Removed { node, me }
        } else {
            Refusal::Stranger { node, me }
        })
    }

    /// Records that the member `by` has refused this node's handshake with the refusal code `code`.
    pub(crate) fn refused(&self, by: NodeId, code: u64) {
        if !self.members.read().contains_key(&by) {
            return;
        }
        match code {
            UNKNOWN_NODE => {
                self.refused_as_unknown_by.write().insert(by);
            }
            REMOVED => self.reported_removed.store(true, Ordering::Release),
            EMPTIED => {
                self.emptied.write().insert(self.me.node);
            }
            _ => {}
        }
    }

    /// Whether a node, possibly this one, was refused for a wiped data directory and not accepted since.
    pub(crate) fn is_emptied(&self, node: NodeId) -> bool {
        self.emptied.read().contains(&node)
    }

    /// Whether the peer `node` has ever refused this node for not being a known member.
    pub(crate) fn is_strange_to(&self, node: NodeId) -> bool {
        self.refused_as_unknown_by.read().contains(&node)
    }

    /// Records that the cluster has been bootstrapped.
    pub(crate) fn note_founded(&self) {
        self.founded.store(true, Ordering::Release);
    }

    pub(crate) fn note_history(&self) {
        self.has_history.store(true, Ordering::Release);
    }

    fn has_cluster(&self) -> bool {
        self.has_history.load(Ordering::Acquire) || self.founded.load(Ordering::Acquire)
    }

    pub(crate) fn tell_facts(&self, headers: &mut HeaderMap) {
        let (shards, facts) = (self.me.shards, self.timeline.facts().get());
        if let Ok(value) = HeaderValue::try_from(Inheritance { shards, facts }.to_json()) {
            headers.insert(FACTS, value);
        }
    }

    /// Notes the policy of an accepted peer, if this node is only now joining it. An existing member does not, so
    /// that it keeps serving while `[auth]` is turned on node by node.
    pub(crate) fn inherit(&self, told: Option<Inheritance>) {
        if !self.has_cluster() && told.is_some_and(|it| it.facts.has_policy) {
            self.timeline.facts().note_policy();
        }
    }

    pub(crate) fn refusal_frame(&self, refusal: &Refusal, text: String) -> Frame {
        let is_outsider = matches!(
            refusal,
            Refusal::Stranger { .. } | Refusal::Origin { .. } | Refusal::Incarnation { .. }
        );
        let mut frame = Frame::plain(Tag::Refusal, refusal.code(), text);
        if self.has_cluster() && is_outsider {
            frame.kind = FROM_OTHER_CLUSTER;
        }
        frame
    }

    pub(crate) fn founders(&self) -> usize {
        self.founders.load(Ordering::Acquire)
    }

    pub(crate) fn set_founders(&self, founders: usize) {
        self.founders.store(founders, Ordering::Release);
    }

    /// Refuses the caller if both nodes bootstrapped a cluster and at least one of them did so alone. Their
    /// histories then differ, and Raft would mix up their logs. `founders` is the number of nodes that
    /// bootstrapped the caller's cluster.
    pub(crate) fn check_origin(&self, caller: Caller, founders: usize) -> Result<Caller, Refusal> {
        if founders.min(self.founders()) == 1 {
            let (node, me) = (caller.hello.from.node, self.me.node);
            return Err(Refusal::Origin { node, me });
        }
        Ok(caller)
    }

    /// Whether a peer or the membership reports this node as removed.
    pub(crate) fn is_cast_out(&self) -> bool {
        self.reported_removed.load(Ordering::Acquire) || self.removed.read().contains(&self.me.node)
    }

    /// Validates an inbound connection's [`Hello`]. `process` is the number that the caller's process has generated, so
    /// that two processes with one node id can be told apart.
    pub(crate) fn receive(
        &self,
        bytes: &[u8],
        process: u64,
        proof: &Proof,
    ) -> Result<Caller, Refusal> {
        let hello: Hello =
            codec::from_stranger(bytes).map_err(|error| Refusal::Unreadable(error.to_string()))?;
        // First run the checks that are the same in every release. If the peer's protocol version is unknown, the
        // other fields cannot be interpreted.
        let protocol = self.check(&hello.from)?;
        self.check_certificate(hello.from.node, proof)?;
        if hello.to != self.me.node {
            return Err(Refusal::Misdirected {
                wanted: hello.to,
                me: self.me.node,
            });
        }
        let (node, me) = (hello.from.node, self.me.node);
        // A probe must not change this node's stored state, but `pin` would record an unknown caller's
        // incarnation, and would make a node without a cluster adopt the caller's timeline. So a probe
        // skips `pin` in those two cases.
        let is_unbound = self.pins.of(node).is_none() || !self.has_cluster();
        let presence = if hello.lane == PROBE_LANE && is_unbound {
            self.admits(node)?;
            let presence = self.duplicates.register(node, process);
            presence.ok_or(Refusal::Twin { node, me })?
        } else {
            self.pin(&hello.from, process)?
        };
        self.peer_protocols.write().insert(node, protocol);
        let welcome = Welcome {
            from: self.introduce(),
            protocol,
        };
        Ok(Caller {
            hello,
            welcome,
            presence,
        })
    }

    /// Checks that the peer's certificate names `node`.
    pub(crate) fn check_certificate(&self, node: NodeId, proof: &Proof) -> Result<(), Refusal> {
        let expected = member_name(node, &self.me.cluster);
        let carried = match (&self.security, proof) {
            (Security::Plaintext, _) => return Ok(()),
            (Security::Tls(_), Proof::NotNeeded) => &[],
            (Security::Tls(_), Proof::Names(names)) => &names[..],
        };
        if carried.contains(&expected) {
            return Ok(());
        }
        Err(Refusal::Certificate {
            node,
            expected,
            carried: carried.to_vec(),
        })
    }

    /// Validates the [`Welcome`] received on an outbound connection. `process` is the number that the peer's process
    /// has generated, so that two processes with one node id can be told apart.
    pub(crate) fn reached(
        &self,
        wanted: NodeId,
        bytes: &[u8],
        process: u64,
    ) -> Result<PresenceGuard, Refusal> {
        let welcome: Welcome =
            codec::from_stranger(bytes).map_err(|error| Refusal::Unreadable(error.to_string()))?;
        let newest = self.check(&welcome.from)?;
        if welcome.from.node != wanted {
            return Err(Refusal::Misdirected {
                wanted,
                me: welcome.from.node,
            });
        }
        if welcome.protocol != newest {
            return Err(Refusal::Chosen {
                node: wanted,
                chosen: welcome.protocol,
                newest,
            });
        }
        let presence = self.pin(&welcome.from, process)?;
        self.peer_protocols.write().insert(wanted, newest);
        Ok(presence)
    }

    pub(crate) fn hello(&self, to: NodeId, lane: u8) -> Result<Bytes, CodecError> {
        let hello = Hello {
            from: self.introduce(),
            to,
            lane,
        };
        Ok(codec::to_bytes(&hello)?.into())
    }

    fn check(&self, other: &Introduction) -> Result<u32, Refusal> {
        let (node, me) = (other.node, self.me.node);
        if timeline::split_name(&other.cluster).0 != self.cluster {
            return Err(Refusal::Cluster {
                node,
                me,
                theirs: other.cluster.clone(),
                ours: self.cluster.clone(),
            });
        }
        let newest = other.protocol_max.min(self.me.protocol_max);
        if newest < other.protocol_min.max(self.protocol_min()) {
            return Err(Refusal::Protocol {
                node,
                me,
                theirs_min: other.protocol_min,
                theirs_max: other.protocol_max,
                ours_min: self.protocol_min(),
                ours_max: self.me.protocol_max,
            });
        }
        if other.shards != self.me.shards {
            return Err(Refusal::Shards {
                node,
                me,
                theirs: other.shards,
                ours: self.me.shards,
            });
        }
        Ok(newest)
    }

    /// Refuses a peer that is on another timeline. If this node does not belong to a cluster yet, it adopts the peer's
    /// timeline instead.
    fn check_timeline(&self, other: &Introduction) -> Result<(), Refusal> {
        let (node, me) = (other.node, self.me.node);
        let (_, theirs) = timeline::split_name(&other.cluster);
        if theirs.start == self.timeline.start() {
            return Ok(());
        }
        if !self.founded.load(Ordering::Acquire) {
            // Forget the peer incarnations recorded on the old timeline. The peers may since have been
            // restored from a backup into new data directories, which have new incarnations.
            let adopted = self.timeline.adopt(theirs, || self.pins.clear());
            let adopted = adopted.map_err(|error| Refusal::Pin {
                node,
                reason: error.to_string(),
            });
            if adopted? {
                return Ok(());
            }
        }
        Err(Refusal::Cluster {
            node,
            me,
            theirs: other.cluster.clone(),
            ours: self.timeline.qualify(&self.cluster),
        })
    }

    fn pin(&self, other: &Introduction, process: u64) -> Result<PresenceGuard, Refusal> {
        let (node, me) = (other.node, self.me.node);
        // Check membership before the timeline. A wiped node that is not a member then receives
        // `Refusal::Stranger`, which stops it from bootstrapping a second cluster next to a restored one.
        self.admits(node)?;
        self.check_timeline(other)?;
        let found = Uuid::from_bytes(other.incarnation);
        self.pins.check(node, found).map_err(|error| match error {
            KnownPeersError::Other { known } => {
                self.emptied.write().insert(node);
                Refusal::Incarnation {
                    node,
                    me,
                    found,
                    known,
                }
            }
            KnownPeersError::Io(error) => Refusal::Pin {
                node,
                reason: error.to_string(),
            },
        })?;
        self.emptied.write().remove(&node);
        self.outdated.write().remove(&node);
        let presence = self.duplicates.register(node, process);
        presence.ok_or(Refusal::Twin { node, me })
    }
}

#[cfg(test)]
pub(crate) mod tests;
