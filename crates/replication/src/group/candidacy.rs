//! Tracks independent flags that disable elections; clearing one never clears another.
//!
//! Invariant: the group campaigns exactly when all flags are clear.

use parking_lot::Mutex;
use phalanx_net::status::LogEnd;

use super::ShardRaft;
use super::status::end_at;
use crate::storage::types::RaftLogId;

#[derive(Debug)]
struct Reasons {
    /// A lease granted before the restart may still be valid.
    promised: bool,
    /// The node is draining.
    aside: bool,
    /// Set when the leader reports that this node is not in the group. Holds the log id of the newest membership
    /// that this node knew at the time.
    retired: Option<Option<RaftLogId>>,
    /// Set if this replica replaces a discarded one and is replaying the log from the start. Membership entries up
    /// to this log index refer to the discarded replica, so they do not make this replica a voter.
    discarded_at: Option<LogEnd>,
    /// The data directory is a copy, and its log may lack entries that this node acknowledged.
    restored: bool,
}

impl Reasons {
    fn are_clear(&self) -> bool {
        let counts = self.retired.is_none() && self.discarded_at.is_none();
        !self.promised && !self.aside && !self.restored && counts
    }

    fn is_obsolete(&self, membership: Option<RaftLogId>) -> bool {
        let is_older = |end: LogEnd| membership.is_none_or(|at| end_at(at) <= end);
        self.retired.is_some_and(|then| membership <= then)
            || self.discarded_at.is_some_and(is_older)
    }
}

#[derive(Debug)]
pub(crate) struct Candidacy {
    reasons: Mutex<Reasons>,
}

impl Candidacy {
    /// Elections start disabled, until [`Self::expire_lease_promises`].
    pub(super) fn new(discarded_at: Option<LogEnd>) -> Self {
        Self {
            reasons: Mutex::new(Reasons {
                promised: true,
                aside: false,
                retired: None,
                discarded_at,
                restored: false,
            }),
        }
    }

    /// Whether the group may campaign now.
    pub(super) fn may_campaign(&self) -> bool {
        self.reasons.lock().are_clear()
    }

    pub(super) fn expire_lease_promises(&self, raft: &ShardRaft) {
        self.change(raft, |reasons| reasons.promised = false);
    }

    pub(super) fn stand_aside(&self, raft: &ShardRaft, aside: bool) {
        self.change(raft, |reasons| reasons.aside = aside);
    }

    pub(super) fn set_restored(&self, raft: &ShardRaft, restored: bool) {
        self.change(raft, |reasons| reasons.restored = restored);
    }

    /// Disables elections because the leader reports that this node is not in the group. `membership` is the log id of
    /// the newest membership that this node knows. Returns `false` if the replica was already retired.
    pub(super) fn retire(&self, raft: &ShardRaft, membership: Option<RaftLogId>) -> bool {
        self.change(raft, |reasons| {
            let news = reasons.retired.is_none();
            reasons.retired = Some(membership);
            news
        })
    }

    /// Undoes `retire`. Returns whether the replica was retired before this call.
    pub(super) fn unretire(&self, raft: &ShardRaft) -> bool {
        self.change(raft, |reasons| reasons.retired.take().is_some())
    }

    /// Lifts the restrictions on a replacement replica once its log has a membership entry from after the old
    /// replica was discarded.
    pub(super) fn observe_membership(&self, raft: &ShardRaft, membership: Option<RaftLogId>) {
        let is_newer = |end: LogEnd| membership.is_some_and(|at| end_at(at) > end);
        if self.reasons.lock().discarded_at.is_some_and(is_newer) {
            self.change(raft, |reasons| reasons.discarded_at = None);
        }
    }

    /// Whether the membership entry with log id `membership` no longer counts for this node, because the node has
    /// since been removed from the group or has discarded its replica.
    pub(super) fn is_obsolete(&self, membership: Option<RaftLogId>) -> bool {
        self.reasons.lock().is_obsolete(membership)
    }

    /// Whether a log that ends at `last` may lack entries that the discarded replica acknowledged.
    pub(super) fn may_lack(&self, last: Option<RaftLogId>) -> bool {
        let discarded_at = self.reasons.lock().discarded_at;
        discarded_at.is_some_and(|end| last.is_none_or(|at| end_at(at) <= end))
    }

    /// Updates the reasons not to campaign, and enables or disables Raft's elections to match. Both happen under
    /// one lock, so that Raft ends up with the latest setting.
    fn change<T>(&self, raft: &ShardRaft, change: impl FnOnce(&mut Reasons) -> T) -> T {
        let mut reasons = self.reasons.lock();
        let outcome = change(&mut reasons);
        raft.runtime_config().elect(reasons.are_clear());
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::types::Committed;

    #[test]
    fn a_copy_that_is_built_anew_takes_memberships_of_old_for_the_past() {
        let at = |term, index| Some(RaftLogId::new(Committed::from(term), index));
        let mut reasons = Reasons {
            promised: false,
            aside: false,
            retired: None,
            restored: false,
            discarded_at: Some(LogEnd {
                term: 3,
                index: 100,
            }),
        };
        for old in [None, at(0, 0), at(2, 500), at(3, 100)] {
            assert!(reasons.is_obsolete(old), "{old:?}");
        }
        for new in [at(3, 101), at(4, 7)] {
            assert!(!reasons.is_obsolete(new), "{new:?}");
        }
        reasons.discarded_at = None;
        assert!(!reasons.is_obsolete(None));
        reasons.retired = Some(at(4, 7));
        assert!(reasons.is_obsolete(at(4, 7)) && !reasons.is_obsolete(at(4, 8)));
    }
}
