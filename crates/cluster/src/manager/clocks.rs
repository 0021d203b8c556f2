//! Tracks how far each peer's wall clock is behind this node's time, for the expiry of idempotency keys.
//! Everything else uses the [cluster's time](crate::clock).
//!
//! An idempotency key is stamped by the leader of the moment and expired by a later leader's clock.
//! With a large skew, a key only seconds old would expire and a retry would be executed again.
//!
//! Invariant: a member's last reported clock still counts while it is away, because its keys are
//! still here. A member that has not reported yet may be arbitrarily far behind, and is waited for
//! until the keys it had issued by then have reached their retention time.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_net::NodeId;
use tokio::time::Instant;

/// Two clocks that differ by more are worth a warning.
const SKEW_WARNING_THRESHOLD: SignedDuration = SignedDuration::from_secs(5);
const DIFFER: &str = "the clocks of this node and a peer differ: idempotency keys may be kept longer; \
     synchronize both with NTP";

/// The wall-clock offset of each peer.
#[derive(Debug)]
pub(crate) struct Clocks {
    behind: BTreeMap<NodeId, Duration>,
    /// Since when each one is known to be a peer, also if it has left.
    met: BTreeMap<NodeId, Instant>,
    key_lifetime: Duration,
    told: LogThrottle,
}

impl Clocks {
    /// For keys that live so long.
    pub(super) fn new(key_lifetime: Duration) -> Self {
        Self {
            behind: BTreeMap::new(),
            met: BTreeMap::new(),
            key_lifetime,
            told: LogThrottle::default(),
        }
    }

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
        if behind.abs() > SKEW_WARNING_THRESHOLD && self.told.is_news(&peer.to_string()) {
            phalanx_base::warn!(peer, peer_behind_s = behind.as_secs(), "{DIFFER}");
        }
    }

    /// How far the clock here is ahead of the slowest of those among these peers that have told the time.
    pub(super) fn lead(&self, peers: &[NodeId]) -> Duration {
        let known = peers.iter().filter_map(|peer| self.behind.get(peer));
        known.max().copied().unwrap_or_default()
    }

    /// Whether one of these peers, or of those before them, has not told the time and is still waited for.
    pub(super) fn awaits(&mut self, peers: &[NodeId]) -> bool {
        for peer in peers {
            self.met.entry(*peer).or_insert_with(Instant::now);
        }
        self.met
            .iter()
            .any(|(peer, met)| !self.behind.contains_key(peer) && met.elapsed() < self.key_lifetime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn who_has_not_told_the_time_is_waited_for_as_long_as_keys_live() {
        let mut clocks = Clocks::new(DAY);
        clocks.note(2, at(100), at(900)..=at(920));
        assert!(clocks.awaits(&[2, 3]));
        tokio::time::advance(DAY / 2).await;
        assert!(clocks.awaits(&[2]), "it has left, its keys have not");
        tokio::time::advance(DAY / 2).await;
        assert!(!clocks.awaits(&[2, 3]));
        assert!(clocks.awaits(&[2, 3, 4]), "a newcomer has a day of its own");
        clocks.note(4, at(910), at(900)..=at(920));
        assert!(!clocks.awaits(&[2, 3, 4]));
    }

    #[test]
    fn the_slowest_member_counts_and_the_way_there_and_back_does_not() {
        let mut clocks = Clocks::new(DAY);
        assert_eq!(clocks.lead(&[]), Duration::ZERO);
        clocks.note(2, at(7), at(900)..=at(0));
        assert!(clocks.awaits(&[2]));
        clocks.note(2, at(901), at(900)..=at(920));
        clocks.note(3, at(5000), at(900)..=at(920));
        assert_eq!(clocks.lead(&[2, 3, 4]), Duration::ZERO);
        clocks.note(4, at(100), at(900)..=at(920));
        assert_eq!(clocks.lead(&[2, 3, 4]), Duration::from_secs(800));
        assert_eq!(clocks.lead(&[2, 3]), Duration::ZERO, "it has left");
    }
}
