//! Suppresses pre-votes while this node is persisting a vote.
//!
//! Raft expects a vote to be persisted in a small fraction of the election timeout (Ongaro and
//! Ousterhout, *In Search of an Understandable Consensus Algorithm*, 5.6). On a slower disk the
//! timeout has expired by the time the vote is stored, and each election would disrupt the previous
//! one indefinitely. So this node neither requests nor grants pre-votes during the write, nor afterwards for as long
//! as the write took. On a healthy disk, that is about a millisecond.
//!
//! Invariant: only pre-votes are held back. They change no term and no vote, so safety is
//! unaffected.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The longest time for which pre-votes stay suppressed after a vote is stored. Without a cap, one long disk stall
/// would block elections well after the disk has recovered.
const MAX_OPEN_DURATION: Duration = Duration::from_secs(2);

/// Tracks the vote being persisted. One per group, which persists one vote at a time.
#[derive(Debug, Default)]
pub(crate) struct VoteGuard(Mutex<Stage>);

#[derive(Debug, Default, Clone, Copy)]
enum Stage {
    #[default]
    None,
    Storing,
    OpenUntil(Instant),
}

impl VoteGuard {
    /// Suppresses pre-votes while `stored` writes a vote, and for a short time afterwards. Cancelling this future would
    /// leave them suppressed, but that happens only when the group stops.
    pub(crate) async fn store<T>(&self, stored: impl Future<Output = T>) -> T {
        let began = Instant::now();
        *self.0.lock() = Stage::Storing;
        let outcome = stored.await;
        *self.0.lock() = Stage::OpenUntil(Instant::now() + began.elapsed().min(MAX_OPEN_DURATION));
        outcome
    }

    /// Whether another election may begin.
    ///
    /// # Errors
    /// While pre-votes are suppressed.
    pub(crate) fn allows_another(&self) -> Result<(), &'static str> {
        match *self.0.lock() {
            Stage::None => Ok(()),
            Stage::OpenUntil(end) if end <= Instant::now() => Ok(()),
            Stage::Storing | Stage::OpenUntil(_) => Err("an election is still under way"),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_election_has_as_long_again_as_its_vote_took() {
        let (vote_guard, sync) = (VoteGuard::default(), Duration::from_millis(500));
        assert!(vote_guard.allows_another().is_ok());
        let slowly = async {
            sleep(sync).await;
            vote_guard.allows_another()
        };
        assert!(vote_guard.store(slowly).await.is_err());
        sleep(sync / 2).await;
        assert!(vote_guard.allows_another().is_err());
        sleep(sync / 2).await;
        assert!(vote_guard.allows_another().is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_that_stood_still_holds_nothing_back_for_long() {
        let vote_guard = VoteGuard::default();
        vote_guard.store(sleep(MAX_OPEN_DURATION * 30)).await;
        sleep(MAX_OPEN_DURATION).await;
        assert!(vote_guard.allows_another().is_ok());
    }
}
