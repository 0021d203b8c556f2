//! Moves a member to data format 2 once every other member has been seen on a release that reads it.
//!
//! Each member decides for itself, so nothing is written that an older member would have to read. A member
//! that misses the moment follows when it receives the first record in the new format. From then on it
//! refuses older peers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::cluster::membership::cache::MembershipCache;
use crate::journal::Journal;
use crate::net::handshake::PROTOCOL_WITH_FORMAT_2;
use crate::net::rpc::peers::Peers;
use crate::util::aligned_interval::{AlignedInterval, GRANULARITY};

/// Ends when the directory is at format 2.
pub(super) async fn watch(
    journal: Journal,
    peers: Arc<dyn Peers>,
    member_cache: Arc<MembershipCache>,
) {
    let is_raised = journal.format_2_flag();
    let mut upgraded = BTreeSet::new();
    let mut rounds = AlignedInterval::every(GRANULARITY);
    while !is_raised.load(Ordering::Acquire) {
        rounds.next().await;
        for peer in peers.peers() {
            if !peers.is_connected(peer) {
                continue;
            }
            if peers.protocol(peer) >= PROTOCOL_WITH_FORMAT_2 {
                upgraded.insert(peer);
            } else {
                upgraded.remove(&peer);
            }
        }
        // Until the members are known, a joining node has heard only of those in its configuration.
        let Some(heard) = member_cache.heard() else {
            continue;
        };
        // A node that was added and never started holds no data, and is refused if it is older.
        let is_ready = |id: &u64| {
            *id == member_cache.me() || upgraded.contains(id) || heard.members.is_silent(*id)
        };
        if heard.members.nodes.keys().all(is_ready)
            && let Err(error) = journal.raise_format()
        {
            tracing::debug!(%error, "failed to raise the data format; trying again");
        }
    }
}
