//! Keeps Raft safe when a node starts from a copy of its data directory. The copy may lack entries and votes that the
//! replica had acknowledged.
//!
//! A lost entry or vote matters only if it reached a quorum, and then another voter still has it. So the replica first
//! asks the other voters for their vote and the end of their log. It neither votes nor accepts entries until the voters
//! that have answered overlap every quorum. The highest vote and log end among the answers are its *floor*. It votes
//! for no candidate, not even itself, whose log ends before the floor, and follows no leader of an older term.
//!
//! If all directories were copied, all replicas do this, and the one with the longest log is elected. The request to
//! the other voters is an ordinary pre-vote that cannot win.

use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteRequest;
use parking_lot::Mutex;
use phalanx_net::NodeId;
use phalanx_net::rpc::peers::Peers;
use phalanx_net::rpc::transport::{CallKind, Lane};

use super::Group;
use crate::network::wire;
use crate::storage::types::{self, RaftLogId, RaftVote};

/// The error for votes and appends that a replica refuses because it started from a copied data directory.
#[derive(Debug, thiserror::Error)]
#[error(
    "this node started from a copied data directory, and has not yet caught up with the other voters"
)]
pub(crate) struct NotCaughtUp;

#[derive(Debug, Clone, Copy)]
enum Stage {
    /// Too few voters have answered.
    Unknown,
    /// The highest vote and the longest log among the other voters.
    Known(Option<RaftVote>, Option<RaftLogId>),
    /// The directory was not copied, or the replica has caught up.
    Lifted,
}

/// The highest vote and log end that a replica from a copied data directory may have acknowledged.
#[derive(Debug)]
pub(super) struct VoteFloor(Mutex<Stage>);

impl VoteFloor {
    pub(super) fn new(is_copy: bool) -> Self {
        let stage = if is_copy {
            Stage::Unknown
        } else {
            Stage::Lifted
        };
        Self(Mutex::new(stage))
    }

    fn stage(&self) -> Stage {
        *self.0.lock()
    }

    pub(super) fn is_lifted(&self) -> bool {
        matches!(self.stage(), Stage::Lifted)
    }

    /// Succeeds if a candidate whose log ends at `last` has everything that this replica may have lost.
    pub(super) fn admit_candidate(&self, last: Option<RaftLogId>) -> Result<(), NotCaughtUp> {
        match self.stage() {
            Stage::Lifted => Ok(()),
            Stage::Known(_, floor) if last >= floor => Ok(()),
            Stage::Known(..) | Stage::Unknown => Err(NotCaughtUp),
        }
    }

    /// Returns the highest vote that the other voters reported, if its term is later than `leader`'s. This replica may
    /// have granted that vote after its data directory was copied.
    pub(super) fn newer_than(&self, leader: &RaftVote) -> Result<Option<RaftVote>, NotCaughtUp> {
        match self.stage() {
            Stage::Lifted => Ok(None),
            Stage::Known(vote, _) => {
                Ok(vote.filter(|vote| vote.leader_id.term > leader.leader_id.term))
            }
            Stage::Unknown => Err(NotCaughtUp),
        }
    }
}

impl Group {
    /// Lifts a copied replica's voting restrictions once it has caught up with `voters`. Returns `true` once they are
    /// lifted, which means that they need not apply after a restart either.
    pub async fn lift_vote_floor(&self, voters: &[NodeId], peers: &dyn Peers) -> bool {
        if matches!(self.vote_floor.stage(), Stage::Unknown) {
            let stage = self.survey(voters, peers).await;
            *self.vote_floor.0.lock() = stage;
        }
        let floor = match self.vote_floor.stage() {
            Stage::Unknown => return false,
            Stage::Known(_, floor) => floor,
            Stage::Lifted => return true,
        };
        let bounds = self.journal.log_bounds(self.shard).ok().flatten();
        let last = bounds.and_then(|bounds| types::log_id_from_bytes(&bounds.last_meta).ok());
        self.candidacy.set_restored(&self.raft, last < floor);
        let applied = self.raft.metrics().borrow_watched().last_applied;
        let index = |id: Option<RaftLogId>| id.map(|id| id.index());
        let is_synced = self.journal.synced_index(self.shard) >= index(floor).min(index(applied));
        let has_caught_up = last >= floor && applied >= floor && is_synced;
        // A non-voter need not catch up first: it counts toward no quorum, and is promoted only after catching up.
        if !has_caught_up && voters.contains(&self.options.node_id) {
            return false;
        }
        *self.vote_floor.0.lock() = Stage::Lifted;
        self.candidacy.set_restored(&self.raft, false);
        true
    }

    /// Asks the other voters for their vote and the end of their log.
    async fn survey(&self, voters: &[NodeId], peers: &dyn Peers) -> Stage {
        let me = self.options.node_id;
        let request = VoteRequest::new(RaftVote::new(0, me), None);
        let Ok(request) = wire::vote_ask_to_bytes(self.shard, &request) else {
            return Stage::Unknown;
        };
        let timeout = Duration::from_millis(self.options.election_timeout_max_ms);
        let others = voters.iter().filter(|voter| **voter != me);
        let calls = others.map(|voter| {
            peers.call(
                *voter,
                Lane::Raft,
                CallKind::PreVote,
                request.clone(),
                timeout,
            )
        });
        let calls: Vec<_> = calls.collect();
        let asked = calls.len();
        let replies = join_all(calls).await.into_iter().flatten();
        let answers: Vec<_> = replies
            .filter_map(|reply| wire::vote_answer_from_bytes(&reply).ok())
            .collect();
        let is_enough = answers.len() == asked || answers.len() * 2 > voters.len();
        if voters.is_empty() || !is_enough {
            return Stage::Unknown;
        }
        let votes = answers.iter().map(|answer| answer.vote);
        let vote = votes.max_by_key(|vote| vote.leader_id.term);
        let last = answers.iter().filter_map(|answer| answer.last_log_id).max();
        Stage::Known(vote, last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_supports_nobody_below_what_the_other_voters_have() {
        let at = |term, index| Some(RaftLogId::new_term_index(term, index));
        let floor = VoteFloor::new(true);
        assert!(floor.admit_candidate(at(9, 900)).is_err());
        assert!(floor.newer_than(&RaftVote::new_committed(9, 1)).is_err());
        let seen = RaftVote::new_committed(4, 2);
        *floor.0.lock() = Stage::Known(Some(seen), at(4, 70));
        for (last, admitted) in [(at(3, 99), false), (at(4, 69), false), (at(4, 70), true)] {
            assert_eq!(floor.admit_candidate(last).is_ok(), admitted, "{last:?}");
        }
        let deposed = RaftVote::new_committed(3, 1);
        assert_eq!(floor.newer_than(&deposed).unwrap(), Some(seen));
        assert_eq!(floor.newer_than(&seen).unwrap(), None);
    }
}
