//! Finds where a follower's log matches a new leader's, in one round trip.
//!
//! openraft bisects the whole log with sequential probes while the shard is unavailable: seventeen
//! round trips for a million entries. A follower nearly always lacks only the last few, so several
//! entries near the tail are probed at once. By the Log Matching Property (Ongaro and Ousterhout,
//! *In Search of an Understandable Consensus Algorithm*, 5.3), the follower has everything before
//! the newest match. So the leader answers openraft's probes up to that entry itself, without sending them.
//!
//! Invariant: the leader answers a probe itself only for entries of earlier terms, and records no lease grant for it.
//! Only entries of the leader's own term advance the commit index, so no commit or read depends on such an answer.

use futures_util::future::{join_all, try_join_all};
use openraft::entry::RaftEntry as _;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};

use super::{PeerLink, RpcError};
use crate::storage::log_store::ShardLog;
use crate::storage::types::{RaftLogId, RaftVote, TypeConfig};

/// How many entries before the end of the log each probe looks. A follower that is further behind is left to openraft's
/// bisection, which takes less time than that follower needs to catch up anyway.
const DISTANCES: [u64; 6] = [1, 4, 16, 64, 256, 1024];

/// How far one follower's log is known to match, in one term.
#[derive(Debug)]
pub(crate) struct LogProbe {
    log: ShardLog,
    is_done: bool,
    /// The newest entry that the follower was found to have.
    found: Option<RaftLogId>,
}

impl LogProbe {
    pub(crate) fn new(log: ShardLog) -> Self {
        Self {
            log,
            is_done: false,
            found: None,
        }
    }

    /// If the follower already has the request's last entry, returns that entry's id. The request then need not be
    /// sent.
    pub(crate) async fn covers(
        &mut self,
        link: &PeerLink,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<Option<RaftLogId>, RpcError> {
        let last = request.entries.last().map(|entry| entry.log_id());
        let last = last.filter(|last| is_older(last, request.vote));
        if last.is_some() && !self.is_done && link.peers.is_connected(link.target) {
            self.found = self.ask(link, request.vote).await?;
            self.is_done = true;
        }
        Ok(last.filter(|_| last <= self.found))
    }

    /// Records that the follower lacks `entry`. Forgets an earlier match at or after that entry, since the
    /// follower's disk must have been rolled back.
    pub(crate) fn lacks(&mut self, entry: RaftLogId) {
        self.found.take_if(|found| *found >= entry);
    }

    async fn ask(&self, link: &PeerLink, vote: RaftVote) -> Result<Option<RaftLogId>, RpcError> {
        let entries = DISTANCES.map(|distance| self.log.id_before_last(distance));
        let entries = join_all(entries).await.into_iter().flatten();
        let older = entries.filter(|entry| is_older(entry, vote));
        let answers = try_join_all(older.map(|entry| async move {
            let probe_request = AppendEntriesRequest {
                vote,
                prev_log_id: Some(entry),
                entries: Vec::new(),
                // Send no commit index: `entry` comes from the local log, which a later leader may have overwritten.
                leader_commit: None,
            };
            let has = matches!(
                link.append(probe_request).await?,
                AppendEntriesResponse::Success
            );
            Ok::<_, RpcError>(has.then_some(entry))
        }));
        Ok(answers.await?.into_iter().flatten().max())
    }
}

fn is_older(entry: &RaftLogId, leader: RaftVote) -> bool {
    **entry.committed_leader_id() < leader.leader_id.term
}
