//! Tracks how far each peer's wall clock is behind this node's time, for the expiry of idempotency keys.
//! Everything else uses the [cluster's time](crate::clock).
//!
//! An idempotency key gets its timestamp from the current leader, but may expire by a later leader's clock. If that
//! clock is far ahead, a key only seconds old would expire and a retry would be executed again.
//!
//! Invariant: a member's last reported clock still counts while the member is down, because the keys that it
//! timestamped are still stored. The clock of a member that has not reported it yet may be arbitrarily far behind, so
//! no key expires until that report arrives, or one key lifetime has passed since the member was first seen.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_net::NodeId;
use tokio::time::Instant;

/// Clock skew above this is logged.
const SKEW_WARNING_THRESHOLD: SignedDuration = SignedDuration::from_secs(5);
const SKEW_WARNING: &str =
    "the clocks of this node and a peer differ; synchronize both clocks with NTP";

/// The wall-clock offset of each peer.
#[derive(Debug)]
pub(crate) struct Clocks {
    behind: BTreeMap<NodeId, Duration>,
    /// When each peer was first seen, including peers that have left.
    first_seen: BTreeMap<NodeId, Instant>,
    key_lifetime: Duration,
    warned: LogThrottle,
}

impl Clocks {
    pub(super) fn new(key_lifetime: Duration) -> Self {
        Self {
            behind: BTreeMap::new(),
            first_seen: BTreeMap::new(),
            key_lifetime,
            warned: LogThrottle::default(),
        }
    }

    /// Records a peer's clock reading, taken within the local time range `between`.
    pub(super) fn record_reading(
        &mut self,
        peer: NodeId,
        peer_time: Timestamp,
        between: RangeInclusive<Timestamp>,
    ) {
        let (sent, received) = between.into_inner();
        if received < sent {
            // The local clock was set back during the ping, so the sample is useless.
            return;
        }
        let behind = peer_time.clamp(sent, received).duration_since(peer_time);
        self.behind
            .insert(peer, behind.try_into().unwrap_or_default());
        if behind.abs() > SKEW_WARNING_THRESHOLD && self.warned.should_log(&peer.to_string()) {
            phalanx_base::warn!(peer, peer_behind_s = behind.as_secs(), "{SKEW_WARNING}");
        }
    }

    /// How far the local clock is ahead of the earliest clock that any of `peers` has reported.
    pub(super) fn lead(&self, peers: &[NodeId]) -> Duration {
        let known = peers.iter().filter_map(|peer| self.behind.get(peer));
        known.max().copied().unwrap_or_default()
    }

    /// Whether a current or former peer's first clock reading is still awaited.
    pub(super) fn awaits(&mut self, peers: &[NodeId]) -> bool {
        for peer in peers {
            self.first_seen.entry(*peer).or_insert_with(Instant::now);
        }
        self.first_seen.iter().any(|(peer, first_seen)| {
            !self.behind.contains_key(peer) && first_seen.elapsed() < self.key_lifetime
        })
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
        clocks.record_reading(2, at(100), at(900)..=at(920));
        assert!(clocks.awaits(&[2, 3]));
        tokio::time::advance(DAY / 2).await;
        assert!(clocks.awaits(&[2]), "it has left, its keys have not");
        tokio::time::advance(DAY / 2).await;
        assert!(!clocks.awaits(&[2, 3]));
        assert!(clocks.awaits(&[2, 3, 4]), "a newcomer has a day of its own");
        clocks.record_reading(4, at(910), at(900)..=at(920));
        assert!(!clocks.awaits(&[2, 3, 4]));
    }

    #[test]
    fn the_slowest_member_counts_and_the_way_there_and_back_does_not() {
        let mut clocks = Clocks::new(DAY);
        assert_eq!(clocks.lead(&[]), Duration::ZERO);
        clocks.record_reading(2, at(7), at(900)..=at(0));
        assert!(clocks.awaits(&[2]));
        clocks.record_reading(2, at(901), at(900)..=at(920));
        clocks.record_reading(3, at(5000), at(900)..=at(920));
        assert_eq!(clocks.lead(&[2, 3, 4]), Duration::ZERO);
        clocks.record_reading(4, at(100), at(900)..=at(920));
        assert_eq!(clocks.lead(&[2, 3, 4]), Duration::from_secs(800));
        assert_eq!(clocks.lead(&[2, 3]), Duration::ZERO, "it has left");
    }
}
