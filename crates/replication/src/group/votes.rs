//! Handles candidates' vote requests.
//!
//! This denies votes for some reasons that openraft is unaware of. It never grants a vote that openraft would deny.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::Instant;

use super::service::RaftCallError;
use super::{Group, text};
use crate::network::wire;
use crate::storage::types::RaftLogId;

impl Group {
    /// Handles a vote request. Refuses it while a lease granted before the restart may still be valid, because the
    /// leader relies on that lease for reads, and grants are not persisted. openraft waits only if its stored vote is a
    /// follower's, which that of a copied data directory need not be.
    pub(crate) async fn vote(&self, request: &[u8]) -> Result<Bytes, RaftCallError> {
        let leader = self.raft.server_metrics().borrow_watched().current_leader;
        let request = wire::vote_ask_from_bytes(request, leader)?;
        self.check_candidate_knows_removal(request.last_log_id)?;
        self.vote_floor.admit_candidate(request.last_log_id)?;
        // Skip the lease check during a leadership transfer, because the old leader has given up its lease.
        if request.leadership_transfer_from.is_none() {
            self.check_restart_lease()?;
        }
        self.leader_lease.revoke_before(request.vote.leader_id.term);
        let mut voted = pin!(self.raft.vote(request));
        let lease = Duration::from_millis(self.options.election_timeout_max_ms);
        let answer = match tokio::time::timeout(lease, &mut voted).await {
            Ok(answer) => answer,
            Err(_) => {
                phalanx_base::warn!(
                    shard = self.shard,
                    "the disk takes so long to sync a vote that leaders may lose their lease; if this is its \
                     usual speed, raise raft.election_timeout_min_ms to four times the sync latency, and raise \
                     raft.election_timeout_max_ms to match"
                );
                voted.await
            }
        };
        Ok(wire::vote_answer_to_bytes(
            &answer.map_err(RaftCallError::raft)?,
        )?)
    }

    pub(crate) async fn pre_vote(&self, request: &[u8]) -> Result<Bytes, RaftCallError> {
        let request = wire::vote_ask_from_bytes(request, None)?;
        self.check_candidate_knows_removal(request.last_log_id)?;
        self.check_restart_lease()?;
        let last = request.last_log_id;
        let answer = self.raft.pre_vote(request).await;
        let mut answer = answer.map_err(RaftCallError::raft)?;
        // Deny the vote in a normal response rather than with an error. A node that starts from a copied data
        // directory sends pre-votes to learn where the other logs end, and an error would not tell it.
        answer.vote_granted &= self.vote_floor.admit_candidate(last).is_ok();
        // Do this check last, because an election may have started while this pre-vote was queued behind a real vote.
        self.vote_guard
            .allows_another()
            .map_err(RaftCallError::ElectionUnderWay)?;
        Ok(wire::vote_answer_to_bytes(&answer)?)
    }

    /// If this node has discarded an earlier replica, refuses candidates whose log does not extend past that replica's
    /// removal. Such a candidate may lack entries that the old replica acknowledged. Raft would not notice, because it
    /// compares the candidate's log with the new, empty one.
    fn check_candidate_knows_removal(&self, last: Option<RaftLogId>) -> Result<(), RaftCallError> {
        if self.candidacy.may_lack(last) {
            return Err(RaftCallError::CandidateBehindDiscard(self.shard));
        }
        Ok(())
    }

    fn check_restart_lease(&self) -> Result<(), RaftCallError> {
        if Instant::now() < self.promised_until {
            return Err(RaftCallError::LeaseMayHold(self.shard));
        }
        Ok(())
    }

    /// Starts an election for a leadership transfer.
    pub(crate) async fn take_over(&self, request: &[u8]) -> Result<Bytes, RaftCallError> {
        let request = wire::take_over_from_bytes(request)?;
        self.vote_floor
            .admit_candidate(request.last_log_id().copied())?;
        let answer = self.raft.handle_transfer_leader(request).await;
        let refusal = answer.map_err(RaftCallError::raft)?.err().map(text);
        Ok(wire::take_over_answer_to_bytes(refusal)?)
    }
}
