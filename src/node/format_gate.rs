//! Upgrades this node's data format once every other member is known to support the new one.
//!
//! Each member decides for itself. The decision is not written to the log, where older members would have to read it.
//! A member also upgrades when it receives a record in the new format. After upgrading, it refuses peers that do not
//! support that format.

use std::collections::BTreeMap;
use std::sync::Arc;

use phalanx_base::util::aligned_interval::{AlignedInterval, GRANULARITY};
use phalanx_cluster::membership::cache::MembershipCache;
use phalanx_journal::Journal;
use phalanx_net::handshake::FORMAT_PROTOCOLS;
use phalanx_net::rpc::peers::Peers;

/// Upgrades the data directory's format version as the other members are upgraded. Returns once it is the newest
/// version.
pub(super) async fn watch(
    journal: Journal,
    peers: Arc<dyn Peers>,
    member_cache: Arc<MembershipCache>,
) {
    let [.., (newest, _)] = FORMAT_PROTOCOLS;
    let mut protocols = BTreeMap::new();
    let mut rounds = AlignedInterval::every(GRANULARITY);
    while journal.format_version() < newest {
        rounds.next().await;
        for peer in peers.peers() {
            if let Some(protocol) = peers.last_protocol(peer) {
                protocols.insert(peer, protocol);
            }
        }
        // Wait for the membership. Until then, a joining node knows only its configured peers, and could overlook
        // an older member.
        let Some(heard) = member_cache.heard() else {
            continue;
        };
        // Skip members that were added but never started. They hold no data, and will be refused if they
        // start with a release that is too old.
        let others = heard.members.nodes.keys();
        let others =
            others.filter(|id| **id != member_cache.me() && !heard.members.is_silent(**id));
        let oldest = others
            .map(|id| protocols.get(id).copied().unwrap_or(0))
            .min();
        let is_read = |(_, protocol): &&(u32, u32)| oldest.is_none_or(|oldest| oldest >= *protocol);
        if let Some((format, _)) = FORMAT_PROTOCOLS.iter().rfind(is_read)
            && let Err(error) = journal.raise_format(*format)
        {
            tracing::debug!(%error, "failed to raise the data format; trying again");
        }
    }
}
