//! The simulated network: connections between nodes that delay, stall, break and repeat.
//!
//! It replaces only TCP, so the real code decides between "not sent" and "unknown". Invariants: a connection keeps its
//! messages in order; lanes and connections may overtake each other; a duplicate arrives after its original; messages
//! sent before a crash still arrive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use phalanx::settings::TransportSettings;
use phalanx_net::NodeId;
use phalanx_net::handshake::peer_addresses::PeerAddresses;
use phalanx_net::rpc::peers::Peers;
use phalanx_net::rpc::transport::{CallError, CallKind, Calls, Lane, PeerState, Pending, Services};
use tokio::sync::oneshot;

use crate::connection::Connection;
use crate::seeded_rng::{SeededRng, Trace};

/// How the network of a run behaves.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LinkConditions {
    /// How long a message travels, in microseconds.
    pub(crate) delay_us: (u64, u64),
    /// The probability that a message is delayed much longer.
    pub(crate) straggles: f64,
    /// The range of those longer delays.
    pub(crate) straggle_ms: (u64, u64),
    /// How often a request arrives a second time.
    pub(crate) repeats: f64,
    /// How often a message breaks its connection.
    pub(crate) breaks: f64,
}

/// One run of a node, from its start to its crash.
#[derive(Debug, Default)]
struct Incarnation {
    number: u64,
    services: Option<Services>,
    /// Whether the node crashed without closing its connections.
    silent: bool,
}

#[derive(Debug, Default)]
struct State {
    lives: BTreeMap<NodeId, Incarnation>,
    /// Directions in which nothing passes.
    cuts: BTreeSet<(NodeId, NodeId)>,
    /// Nodes that neither send nor receive for a while.
    paused: BTreeSet<NodeId>,
    /// Lanes whose requests are held back, as (from, to, lane).
    held: BTreeSet<(NodeId, NodeId, u8)>,
    /// Waiters for a node's next answer, by node and call kind.
    answers: BTreeMap<(NodeId, u8), oneshot::Sender<NodeId>>,
    /// The peers that each node knows.
    contacts: BTreeMap<NodeId, PeerAddresses>,
    /// Whether only nodes that know each other can talk, and the default keepalive applies.
    is_besieged: bool,
    calm: bool,
}

#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) trace: Arc<Trace>,
    pub(crate) rng: SeededRng,
    pub(crate) options: TransportSettings,
    conditions: LinkConditions,
    members: Vec<NodeId>,
    state: Mutex<State>,
}

impl Network {
    pub(crate) fn new(
        members: Vec<NodeId>,
        conditions: LinkConditions,
        options: TransportSettings,
        rng: SeededRng,
        trace: Arc<Trace>,
    ) -> Arc<Self> {
        let mut state = State::default();
        for member in &members {
            state.lives.insert(*member, Incarnation::default());
        }
        Arc::new(Self {
            trace,
            rng,
            options,
            conditions,
            members,
            state: Mutex::new(state),
        })
    }

    /// A new single-node network, isolated from this network's late messages.
    pub(crate) fn separate(&self, node: NodeId) -> Arc<Self> {
        let (options, trace) = (self.options.clone(), Arc::clone(&self.trace));
        Self::new(vec![node], self.conditions, options, self.rng.fork(), trace)
    }

    /// Connects a starting node to the others.
    pub(crate) fn join(self: &Arc<Self>, me: NodeId) -> Arc<Lines> {
        let life = {
            let mut state = self.state.lock();
            let life = state.lives.get_mut(&me).unwrap();
            life.number += 1;
            life.silent = false;
            life.number
        };
        let mut lines = BTreeMap::new();
        for to in self.members.iter().copied().filter(|to| *to != me) {
            for lane in [Lane::Raft, Lane::Command, Lane::Bulk] {
                let line = Arc::<Line>::default();
                lines.insert((to, lane as u8), Arc::clone(&line));
                let net = Arc::clone(self);
                tokio::spawn(net.keep((me, life), to, lane, line));
            }
        }
        let net = Arc::clone(self);
        Arc::new(Lines { me, lines, net })
    }

    /// From now on the node answers.
    pub(crate) fn serve(&self, me: NodeId, services: Services) {
        self.state.lock().lives.get_mut(&me).unwrap().services = Some(services);
    }

    /// Disconnects a crashed node. If `silent`, its peers are not told, as in a power cut.
    pub(crate) fn end(&self, me: NodeId, silent: bool) {
        let mut state = self.state.lock();
        let life = state.lives.get_mut(&me).unwrap();
        life.number += 1;
        life.services = None;
        life.silent = silent;
    }

    pub(crate) fn cut(&self, from: NodeId, to: NodeId) {
        self.state.lock().cuts.insert((from, to));
    }

    pub(crate) fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.state.lock().cuts.contains(&(from, to))
    }

    /// From now on, connects only nodes that know each other, like the real handshake. Uses the default keepalive,
    /// because outages are measured.
    pub(crate) fn besiege(&self) {
        self.state.lock().is_besieged = true;
    }

    /// How long a connection lasts without a sign of life.
    pub(crate) fn patience(&self) -> Duration {
        let stock = TransportSettings::default();
        let is_besieged = self.state.lock().is_besieged;
        let options = if is_besieged { &stock } else { &self.options };
        Duration::from_millis(options.keepalive_interval_ms + options.keepalive_timeout_ms)
    }

    pub(crate) fn mend(&self) {
        self.state.lock().cuts.clear();
    }

    pub(crate) fn set_paused(&self, node: NodeId, paused: bool) {
        let mut state = self.state.lock();
        if paused {
            state.paused.insert(node);
        } else {
            state.paused.remove(&node);
        }
    }

    /// Holds back one lane's requests, in order. Release them within the keepalive timeout, or the connection ends.
    pub(crate) fn hold(&self, from: NodeId, to: NodeId, lane: Lane) {
        self.state.lock().held.insert((from, to, lane as u8));
    }

    /// Releases all held requests.
    pub(crate) fn release(&self) {
        self.state.lock().held.clear();
    }

    pub(crate) fn is_held(&self, from: NodeId, to: NodeId, lane: Lane) -> bool {
        self.state.lock().held.contains(&(from, to, lane as u8))
    }

    /// Yields the caller's id as soon as `node` sends its next answer to a call of this kind.
    pub(crate) fn when_answers(&self, node: NodeId, kind: CallKind) -> oneshot::Receiver<NodeId> {
        let (sender, receiver) = oneshot::channel();
        self.state.lock().answers.insert((node, kind as u8), sender);
        receiver
    }

    /// Notifies the waiter that `when_answers` registered, if any.
    pub(crate) fn answers(&self, node: NodeId, kind: CallKind, asker: NodeId) {
        let waits = self.state.lock().answers.remove(&(node, kind as u8));
        if let Some(waits) = waits {
            let _gave_up = waits.send(asker);
        }
    }

    /// Ends all misbehaviour.
    pub(crate) fn calm_down(&self) {
        let mut state = self.state.lock();
        state.cuts.clear();
        state.paused.clear();
        state.held.clear();
        state.is_besieged = false;
        state.calm = true;
    }

    pub(crate) fn is_life(&self, (node, life): (NodeId, u64)) -> bool {
        self.state.lock().lives.get(&node).unwrap().number == life
    }

    pub(crate) fn died_silently(&self, node: NodeId) -> bool {
        self.state.lock().lives.get(&node).unwrap().silent
    }

    /// Whether messages pass now.
    pub(crate) fn passes(&self, from: NodeId, to: NodeId) -> bool {
        let state = self.state.lock();
        let knows = |a, b| {
            state
                .contacts
                .get(a)
                .is_none_or(|of| of.peers.contains_key(b))
        };
        (!state.is_besieged || knows(&from, &to) && knows(&to, &from))
            && !state.cuts.contains(&(from, to))
            && !state.paused.contains(&from)
            && !state.paused.contains(&to)
    }

    /// The `Incarnation::number` and services of a node, if it is serving.
    pub(crate) fn answering(&self, node: NodeId) -> Option<(u64, Services)> {
        let state = self.state.lock();
        let life = state.lives.get(&node).unwrap();
        let services = life.services.clone()?;
        Some((life.number, services))
    }

    pub(crate) fn delay(&self) -> Duration {
        let conditions = &self.conditions;
        let calm = self.state.lock().calm;
        if !calm && self.rng.happens(conditions.straggles) {
            let (from, to) = conditions.straggle_ms;
            return self.rng.millis(from, to);
        }
        let (from, to) = conditions.delay_us;
        self.rng.micros(from, to)
    }

    pub(crate) fn repeats(&self) -> bool {
        let calm = self.state.lock().calm;
        !calm && self.rng.happens(self.conditions.repeats)
    }

    pub(crate) fn breaks(&self) -> bool {
        let calm = self.state.lock().calm;
        !calm && self.rng.happens(self.conditions.breaks)
    }

    /// Keeps one lane connected for as long as the node lives.
    async fn keep(self: Arc<Self>, from: (NodeId, u64), to: NodeId, lane: Lane, line: Arc<Line>) {
        while self.is_life(from) {
            let pause = self.rng.millis(1, self.options.reconnect_max_ms);
            tokio::time::sleep(pause).await;
            let there = self.answering(to);
            let (Some((life, services)), true, true) =
                (there, self.passes(from.0, to), self.passes(to, from.0))
            else {
                continue;
            };
            tokio::time::sleep(self.delay() + self.delay()).await;
            if !self.is_life((to, life)) || !self.is_life(from) {
                continue;
            }
            let (calls, outgoing) = Calls::new(to, self.options.max_calls_in_flight);
            *line.calls.lock() = Some(Arc::clone(&calls));
            let connection = Connection::new(&self, from, (to, life), lane, &calls, services);
            let reason = connection.run(outgoing).await;
            *line.calls.lock() = None;
            self.trace
                .note(&format!("line {}>{to} {lane:?} ends: {reason}", from.0));
            calls.end(&reason);
        }
    }
}

#[derive(Debug, Default)]
struct Line {
    calls: Mutex<Option<Arc<Calls>>>,
}

/// A node's side of the network.
#[derive(Debug)]
pub(crate) struct Lines {
    me: NodeId,
    lines: BTreeMap<(NodeId, u8), Arc<Line>>,
    net: Arc<Network>,
}

impl Lines {
    fn calls(&self, to: NodeId, lane: Lane) -> Option<Arc<Calls>> {
        self.lines.get(&(to, lane as u8))?.calls.lock().clone()
    }
}

impl Peers for Lines {
    fn peers(&self) -> Vec<NodeId> {
        let peers: BTreeSet<NodeId> = self.lines.keys().map(|(to, _)| *to).collect();
        peers.into_iter().collect()
    }

    fn state(&self, peer: NodeId) -> Option<PeerState> {
        if peer == self.me {
            return None;
        }
        let open = |lane| self.calls(peer, lane).is_some();
        Some(if open(Lane::Raft) && open(Lane::Command) {
            PeerState::Connected
        } else {
            PeerState::Unreachable {
                since: std::time::Instant::now(),
                reason: "no connection".to_owned(),
            }
        })
    }

    fn follow(&self, contacts: &PeerAddresses) {
        let mut state = self.net.state.lock();
        state.contacts.insert(self.me, contacts.clone());
    }

    fn begin(
        &self,
        to: NodeId,
        lane: Lane,
        kind: CallKind,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Pending, CallError> {
        match self.calls(to, lane) {
            Some(calls) => calls.begin(kind, request, timeout),
            None => Err(CallError::NotSent {
                to,
                reason: "no connection".to_owned(),
            }),
        }
    }
}
