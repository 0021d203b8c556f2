//! How the wall clocks of the members differ.
//!
//! An idempotency key has the time of whoever led then, and ends by the clock of whoever leads later. Where the two are
//! far apart, a key that is seconds old would be over, and a retry be carried out again. Owns how far each peer's clock
//! is behind. Refuses to set a clock or to change the times of events. Invariant: what a member said last counts while
//! it is away, for its keys are still here.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

use crate::cluster::NodeId;
use crate::telemetry::Told;

/// Two clocks that differ by more are worth a warning.
const SKEW: SignedDuration = SignedDuration::from_secs(5);
const DIFFER: &str = "the clocks of this node and a peer differ: events get the time of whoever leads, and idempotency \
     keys are kept longer; set both by NTP";

/// See the file's description.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    behind: BTreeMap<NodeId, Duration>,
    told: Told,
}

impl Clocks {
    /// Notes what a peer's clock said at some moment of a time by the clock here.
    pub(super) fn note(
        &mut self,
        peer: NodeId,
        said: Timestamp,
        between: RangeInclusive<Timestamp>,
    ) {
        let (sent, came) = between.into_inner();
        if came < sent {
            // The clock here was set back meanwhile.
            return;
        }
        let behind = said.clamp(sent, came).duration_since(said);
        self.behind
            .insert(peer, behind.try_into().unwrap_or_default());
        if behind.abs() > SKEW && self.told.is_news(&peer.to_string()) {
            tracing::warn!(peer, peer_behind_s = behind.as_secs(), "{DIFFER}");
        }
    }

    /// How far the clock here is ahead of the slowest of these peers; `None` until one of them has told the time.
    pub(super) fn lead(&self, peers: &[NodeId]) -> Option<Duration> {
        let known = peers.iter().filter_map(|peer| self.behind.get(peer));
        known
            .max()
            .copied()
            .or(peers.is_empty().then_some(Duration::ZERO))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_member_counts_and_the_way_there_and_back_does_not() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let mut clocks = Clocks::default();
        assert_eq!(clocks.lead(&[]), Some(Duration::ZERO));
        clocks.note(2, at(7), at(900)..=at(0));
        assert_eq!(clocks.lead(&[2, 3]), None);
        clocks.note(2, at(901), at(900)..=at(920));
        clocks.note(3, at(5000), at(900)..=at(920));
        assert_eq!(clocks.lead(&[2, 3, 4]), Some(Duration::ZERO));
        clocks.note(4, at(100), at(900)..=at(920));
        assert_eq!(clocks.lead(&[2, 3, 4]), Some(Duration::from_secs(800)));
        assert_eq!(clocks.lead(&[2, 3]), Some(Duration::ZERO), "it has left");
    }
}
