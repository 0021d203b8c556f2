//! Pings: which peers are silent, and news of the members from whoever has them.
//!
//! A link that is cut looks like a slow one until its keepalive ends it; requests need not wait for that. And a
//! node that was away during a join cannot learn of it from the leader of the members when there is none without
//! its vote for the newcomer. Refuses to go by the clock: rounds are counted, so that a node that stood still
//! itself blames nobody. Invariant: what is passed on of the members was committed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{FutureExt as _, join_all};
use phalanx_actors::ports::BoxFuture;

use super::{STATUS_WAIT, Steward};
use crate::cluster::NodeId;
use crate::cluster::handshake::PROTOCOL_WITH_PINGS;
use crate::cluster::transport::{CallError, CallKind, Lane};
use crate::cluster::wire::{self, WireError};

/// Rounds without an answer after which a peer is silent.
const ROUNDS: u32 = 3;
/// Longer than any keepalive: a ping ends with its answer or with its connection.
const PING_WAIT: Duration = Duration::from_secs(600);

/// One on its way.
struct Ping<'a> {
    answer: BoxFuture<'a, Result<Bytes, CallError>>,
    rounds: u32,
}

impl Steward {
    /// Pings all peers until it is dropped. One that has not answered for `silence` is silent until it does.
    pub async fn ping(self: Arc<Self>, silence: Duration) {
        let mut pings = BTreeMap::new();
        loop {
            pings.retain(|_, ping| self.is_unanswered(ping));
            let overdue = pings.iter().filter(|(_, ping)| ping.rounds >= ROUNDS);
            let silent: BTreeSet<NodeId> = overdue.map(|(peer, _)| *peer).collect();
            self.leaders.set_silent(silent);
            for peer in self.pinged() {
                pings
                    .entry(peer)
                    .or_insert_with(|| self.send_ping(peer, PING_WAIT));
            }
            tokio::time::sleep(silence / ROUNDS).await;
        }
    }

    /// Pings everybody who answers once, for news of the members.
    pub(super) async fn ask_for_members(&self) {
        let peers = self.pinged().filter(|peer| self.reaches(*peer));
        let pings = peers.map(|peer| self.send_ping(peer, STATUS_WAIT).answer);
        for ended in join_all(pings).await {
            self.take_news(ended);
        }
    }

    /// The peers that know pings.
    fn pinged(&self) -> impl Iterator<Item = NodeId> {
        let peers = self.peers.peers().into_iter();
        peers.filter(|peer| self.peers.protocol(*peer) >= PROTOCOL_WITH_PINGS)
    }

    fn send_ping(&self, peer: NodeId, within: Duration) -> Ping<'_> {
        let known = self.membership.roster.heard().map(|heard| heard.sequence);
        let request = wire::housekeeping(&known.unwrap_or(0)).unwrap_or_default();
        let answer = self
            .peers
            .call(peer, Lane::Raft, CallKind::Ping, request, within);
        Ping { answer, rounds: 0 }
    }

    /// Takes a ping's answer, or counts a round without.
    fn is_unanswered(&self, ping: &mut Ping<'_>) -> bool {
        let Some(ended) = ping.answer.as_mut().now_or_never() else {
            ping.rounds += 1;
            return true;
        };
        self.take_news(ended);
        false
    }

    fn take_news(&self, ended: Result<Bytes, CallError>) {
        if let Ok(answer) = ended
            && let Ok(Some(heard)) = wire::read_housekeeping(&answer)
        {
            self.hear(heard);
        }
    }

    /// Answers with the members, if the peer knows them as of an older sequence number.
    pub(super) fn answer_ping(&self, request: &[u8]) -> Result<Bytes, WireError> {
        let known: u64 = wire::read_housekeeping(request)?;
        let heard = self.membership.roster.heard();
        wire::housekeeping(&heard.as_deref().filter(|heard| heard.sequence > known))
    }
}
