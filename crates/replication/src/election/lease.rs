//! The leader lease: a follower that hears from the leader elects no other node for one lease
//! duration.
//!
//! For one term, `LeaderLease` records the send time of the newest request that each follower acknowledged in that
//! term. openraft tracks such times too, but by a clock that stands still during a suspend, and as if every follower had
//! this node's lease duration. Asking it also takes a message to its task.
//!
//! Invariant: a recorded time precedes the moment at which the follower granted the lease.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_journal::Journal;
use phalanx_net::NodeId;

/// A time by the clock that leases use. An `Instant` would not do: it stands still while the machine is suspended, and
/// the followers' clocks go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LeaseTime(Duration);

impl LeaseTime {
    pub(crate) fn now(journal: &Journal) -> Self {
        Self(Duration::from_nanos(journal.monotonic_ns()))
    }

    pub(crate) fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// One follower's newest lease grant: its promise to vote for no other leader.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseGrant {
    /// When the acknowledged request was sent. The lease counts from here.
    pub(crate) sent: LeaseTime,
    /// The lease's length, by the follower's own setting.
    pub(crate) lease: Duration,
}

#[derive(Debug, Default)]
struct LeaseState {
    term: u64,
    by: BTreeMap<NodeId, LeaseGrant>,
}

/// The lease grants that followers have given this leader in one term.
#[derive(Debug, Default)]
pub(crate) struct LeaderLease {
    state: Mutex<LeaseState>,
    /// Grants from terms below this value are revoked: they no longer prove that this node is the leader.
    revoked_before: AtomicU64,
}

impl LeaderLease {
    /// Invalidates the leases of all terms before `term`. Call this before this node votes or asks for votes in
    /// `term`, and before it transfers leadership, which frees its followers to vote.
    pub(crate) fn revoke_before(&self, term: u64) {
        self.revoked_before.fetch_max(term, Ordering::SeqCst);
    }

    /// Whether the lease grants of `term` are revoked, so that another leader may have been elected.
    pub(crate) fn is_revoked(&self, term: u64) -> bool {
        term < self.revoked_before.load(Ordering::SeqCst)
    }

    /// Records that `follower` acknowledged, in `term`, a request that was sent no earlier than `promise.sent`.
    pub(crate) fn record_grant(&self, term: u64, follower: NodeId, promise: LeaseGrant) {
        let mut kept = self.state.lock();
        if term < kept.term {
            return;
        }
        if term > kept.term {
            *kept = LeaseState {
                term,
                by: BTreeMap::new(),
            };
        }
        let newest = kept.by.entry(follower).or_insert(promise);
        if promise.sent > newest.sent {
            *newest = promise;
        }
    }

    /// Whether a majority of each voter set, counting `me`, has given grants in `term` that are still valid.
    pub(crate) fn hold(
        &self,
        term: u64,
        me: NodeId,
        voters: &[BTreeSet<NodeId>],
        holds: impl Fn(&LeaseGrant) -> bool,
    ) -> bool {
        let kept = self.state.lock();
        let promised = |node: &&NodeId| {
            **node == me || (kept.term == term && kept.by.get(node).is_some_and(&holds))
        };
        let majority =
            |voters: &BTreeSet<NodeId>| voters.iter().filter(promised).count() * 2 > voters.len();
        !voters.is_empty() && voters.iter().all(majority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn promise(sent: LeaseTime) -> LeaseGrant {
        let lease = Duration::from_millis(600);
        LeaseGrant { sent, lease }
    }

    #[test]
    fn a_revocation_covers_earlier_terms_and_is_never_taken_back() {
        let lease = LeaderLease::default();
        assert!(!lease.is_revoked(3));
        lease.revoke_before(4);
        lease.revoke_before(2);
        assert!(lease.is_revoked(3) && !lease.is_revoked(4));
    }

    #[test]
    fn a_majority_of_every_set_of_voters_is_needed() {
        let leader_lease = LeaderLease::default();
        let at = |ms: u64| LeaseTime(Duration::from_millis(ms));
        let hold = |voters: &[&[NodeId]], ms: u64| {
            let voters: Vec<BTreeSet<NodeId>> = voters
                .iter()
                .map(|ids| ids.iter().copied().collect())
                .collect();
            leader_lease.hold(7, 1, &voters, |promise| promise.sent >= at(ms))
        };
        assert!(hold(&[&[1]], 0));
        assert!(!hold(&[], 0) && !hold(&[&[1, 2]], 0) && !hold(&[&[1, 2, 3]], 0));
        leader_lease.record_grant(7, 2, promise(at(10)));
        assert!(hold(&[&[1, 2, 3]], 10) && !hold(&[&[1, 2, 3]], 11));
        // A leader that has no vote itself.
        assert!(!hold(&[&[2, 3]], 10));
        assert!(!hold(&[&[1, 2, 3], &[1, 4, 5]], 10));
        leader_lease.record_grant(7, 4, promise(at(12)));
        assert!(hold(&[&[1, 2, 3], &[1, 4, 5]], 10));
        // A late response does not shorten the lease.
        leader_lease.record_grant(7, 2, promise(at(3)));
        assert!(hold(&[&[1, 2, 3]], 10));
    }

    #[test]
    fn promises_are_of_one_term() {
        let (leader_lease, now) = (LeaderLease::default(), LeaseTime(Duration::ZERO));
        let voters = [BTreeSet::from([1, 2, 3])];
        leader_lease.record_grant(7, 2, promise(now));
        assert!(leader_lease.hold(7, 1, &voters, |promise| promise.sent >= now));
        assert!(
            !leader_lease.hold(6, 1, &voters, |promise| promise.sent >= now)
                && !leader_lease.hold(8, 1, &voters, |promise| promise.sent >= now)
        );
        leader_lease.record_grant(9, 3, promise(now));
        leader_lease.record_grant(7, 2, promise(now));
        assert!(
            leader_lease.hold(9, 1, &voters, |promise| promise.sent >= now)
                && !leader_lease.hold(7, 1, &voters, |promise| promise.sent >= now)
        );
    }
}
