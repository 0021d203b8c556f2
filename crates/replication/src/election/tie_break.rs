//! Breaks ties between simultaneous pre-candidates (nodes that request pre-votes).
//!
//! Randomized timeouts should keep candidates apart (Ongaro and Ousterhout, *In Search of an
//! Understandable Consensus Algorithm*, 5.2), but openraft ticks in steps of a fifth of a timeout.
//! Two nodes whose ticks coincide split the vote in every third election, and each split costs a timeout.
//!
//! So a node supports one pre-candidate at a time. For a short window after requesting or granting a pre-vote, it
//! delays pre-votes for any node with a greater id than the supported one. If it supports another node, it also delays
//! its own requests. When the window ends, the supported candidate has persisted its vote, so its rivals cannot win
//! the same term.
//!
//! Invariant: this module delays a pre-vote by at most one window, and never refuses one.

use std::time::Duration;

use parking_lot::Mutex;
use phalanx_net::NodeId;
use tokio::time::Instant;

/// The tie-break window is the minimum election timeout divided by this. It spans several round trips, but is far
/// shorter than an election.
const TIE_WINDOW_DIVISOR: u32 = 8;

/// Delays pre-votes that compete with the pre-candidate this node supports. One per group.
#[derive(Debug)]
pub(crate) struct TieBreak {
    me: NodeId,
    window: Duration,
    /// The node whose pre-vote this node currently supports, and when that support ends.
    supported: Mutex<Option<(NodeId, Instant)>>,
}

impl TieBreak {
    pub(crate) fn new(me: NodeId, election_timeout_min: Duration) -> Self {
        Self {
            me,
            window: election_timeout_min / TIE_WINDOW_DIVISOR,
            supported: Mutex::default(),
        }
    }

    /// How long this node supports one pre-candidate before it considers another.
    pub(crate) fn window(&self) -> Duration {
        self.window
    }

    /// Waits until this node may ask for a pre-vote.
    pub(crate) async fn ask(&self) {
        self.support(self.me, |supported| supported != self.me)
            .await;
    }

    /// Waits until a pre-vote may be granted to `candidate`. Returns `true` if it had to wait: the caller must then
    /// check again whether `candidate` still qualifies.
    pub(crate) async fn grant(&self, candidate: NodeId) -> bool {
        self.support(candidate, |supported| supported < candidate)
            .await
    }

    async fn support(&self, node: NodeId, yields_to: impl Fn(NodeId) -> bool) -> bool {
        let now = Instant::now();
        let until = {
            let mut supported = self.supported.lock();
            match *supported {
                Some((other, until)) if until > now && yields_to(other) => until,
                Some(_) | None => {
                    *supported = Some((node, now + self.window));
                    return false;
                }
            }
        };
        tokio::time::sleep_until(until).await;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOMENT: Duration = Duration::from_millis(50);

    async fn took(step: impl Future) -> Duration {
        let began = Instant::now();
        step.await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn of_two_who_ask_each_other_one_is_answered_at_once() {
        let [first, second] = [1, 2].map(|me| TieBreak::new(me, MOMENT * TIE_WINDOW_DIVISOR));
        for node in [&first, &first, &second, &second] {
            assert_eq!(took(node.ask()).await, Duration::ZERO);
        }
        assert_eq!(took(second.grant(1)).await, Duration::ZERO);
        assert_eq!(took(first.grant(2)).await, MOMENT);
        assert!(!first.grant(2).await, "the moment is over");
    }

    #[tokio::test(start_paused = true)]
    async fn who_has_granted_lets_the_other_try_first() {
        let node = TieBreak::new(1, MOMENT * TIE_WINDOW_DIVISOR);
        assert!(!node.grant(4).await && !node.grant(3).await);
        let (own, later) = tokio::join!(took(node.ask()), took(node.grant(4)));
        assert_eq!((own, later), (MOMENT, MOMENT));
    }
}
