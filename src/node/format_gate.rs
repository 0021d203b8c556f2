//! Raises the data directory's format: to that of the last release once the node has started, and to a newer one once
//! every other member is known to read it.
//!
//! Each member decides for itself. The decision is not written to the log, where older members would have to read it.
//! The journal also raises the format before it stores a record that needs it. A raised member refuses peers that do
//! not read its format.

use std::collections::BTreeMap;
use std::sync::Arc;

use phalanx_actors::format::version;
use phalanx_base::util::aligned_interval::{AlignedInterval, GRANULARITY};
use phalanx_cluster::membership::cache::MembershipCache;
use phalanx_journal::Journal;
use phalanx_net::handshake::FORMAT_PROTOCOLS;
use phalanx_net::rpc::peers::Peers;

/// Raises an old directory to [`version::BASE`]. Call it once the cluster has accepted this binary: a node that is
/// refused, for its event shapes or by members of an old release, can then go back to the release that it ran.
pub(super) fn raise_to_base(journal: &Journal) {
    if let Err(error) = journal.raise_format(version::BASE) {
        tracing::warn!(%error, "failed to raise the data format; the next record raises it");
    }
}

/// Raises the directory's format as the other members are upgraded. Returns once it is the newest.
pub(super) async fn watch(
    journal: Journal,
    peers: Arc<dyn Peers>,
    member_cache: Arc<MembershipCache>,
) {
    let mut protocols = BTreeMap::new();
    let mut rounds = AlignedInterval::every(GRANULARITY);
    while journal.format_version() < version::NEWEST {
        rounds.next().await;
        for peer in peers.peers() {
            if let Some(protocol) = peers.protocol(peer) {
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
