//! Pipelines append requests to one follower.
//!
//! Requests start in order on one lane, which preserves that order. Responses are delivered in request order, even if
//! they arrive out of order. The pipeline stops after a failure or a conflict; openraft then
//! restarts from what the follower has.
//!
//! With no entries to send, openraft announces a commit in an empty append. This *commit notice* waits briefly, and is
//! dropped if an append with entries follows. It needs no response of its own, because openraft treats a response as
//! acknowledging all earlier requests. Appends with entries carry a new commit index only at intervals, because
//! applying one entry costs a follower as much as applying several.
//!
//! While appends are delayed (`follower_batching.rs`), no request is read from openraft, so the next one contains
//! everything accumulated meanwhile.
//!
//! Invariants: at most [`MAX_IN_FLIGHT`] requests and about [`DEPTH_BYTES`] are in flight. All
//! requests on one lane are answered before another lane is used, so a follower never sees entries
//! out of order.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use phalanx_net::rpc::transport::{CallError, CallKind, Lane, Pending};
use tokio::time::Instant;

use super::{Client, failed, unreadable, wire};
use crate::election::lease::LeaseTime;
use crate::storage::types::{RaftLogId, TypeConfig};

/// Requests in flight per follower and shard.
const MAX_IN_FLIGHT: usize = 16;
/// Bytes in flight per follower and shard; one request may overshoot.
const DEPTH_BYTES: usize = 2 << 20;
/// The maximum bytes in flight to a node on the Raft lane, across all shards. This much takes 100 ms at 10 Mbit/s.
/// Further entries take the bulk lane, so that they do not delay heartbeats.
const RAFT_LANE_BYTES: usize = 128 * 1024;
/// Entries this far below the commit index are sent on the bulk connection. The follower is catching up, so no
/// commit waits for them, and many more will follow.
const OLD_ENTRIES: u64 = 256;
/// How long a commit notice may wait to piggyback on entries, counted from when a commit index was last sent. The wait
/// only delays when followers apply entries, and nothing waits for that.
const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(20);
/// How often appends that carry entries also tell the follower a new commit index.
const COMMIT_NOTICE_INTERVAL: Duration = Duration::from_millis(10);
/// An append of at least this size counts as a full batch, so the append after it is not delayed.
const FULL_BYTES: usize = 64 * 1024;
/// Multiplies the append timeout on the bulk lane.
const BULK_TIMEOUT_FACTOR: u32 = 10;

type Item = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// A commit notice waiting to piggyback on entries.
struct CommitNotice {
    request: AppendEntriesRequest<TypeConfig>,
    due: Instant,
}

/// A request that was read and encoded.
struct Ready {
    bytes: bytes::Bytes,
    has_entries: bool,
    /// Whether its entries are [far below the commit index](OLD_ENTRIES).
    is_old: bool,
    term: u64,
    prev: Option<RaftLogId>,
    last: Option<RaftLogId>,
}

struct Sent {
    pending: Pending,
    term: u64,
    at: LeaseTime,
    bytes: usize,
    prev: Option<RaftLogId>,
    last: Option<RaftLogId>,
}

/// The append requests in flight to one follower.
pub(crate) struct Pipeline<'c, S> {
    client: &'c Client,
    input: Option<S>,
    notice: Option<CommitNotice>,
    /// The commit index that was last sent to the follower, and when it was sent.
    last_commit_sent: Option<(Option<RaftLogId>, Instant)>,
    /// The last entry that the follower has confirmed.
    confirmed: Option<RaftLogId>,
    /// The end of the batching delay, during which `input` is not read.
    delayed_until: Option<Instant>,
    held: Option<Ready>,
    lane: Lane,
    sent: VecDeque<Sent>,
    sent_bytes: usize,
    items: VecDeque<Item>,
    broken: bool,
}

impl<'c, S> Pipeline<'c, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    pub(crate) fn new(client: &'c Client, input: S) -> Self {
        Self {
            client,
            input: Some(input),
            notice: None,
            last_commit_sent: None,
            confirmed: None,
            delayed_until: None,
            held: None,
            lane: Lane::Raft,
            sent: VecDeque::new(),
            sent_bytes: 0,
            items: VecDeque::new(),
            broken: false,
        }
    }

    /// The answers, in the order of requests.
    pub(crate) fn into_stream(self) -> impl Stream<Item = Item> {
        futures_util::stream::unfold(self, |mut this| async move {
            let item = this.next().await?;
            Some((item, this))
        })
    }

    async fn next(&mut self) -> Option<Item> {
        loop {
            if let Some(item) = self.items.pop_front() {
                return Some(item);
            }
            if self.broken {
                return None;
            }
            if let Err(error) = self.send_held() {
                return Some(self.end(error));
            }
            let room = self.held.is_none()
                && self.sent.len() < MAX_IN_FLIGHT
                && self.sent_bytes < DEPTH_BYTES;
            let reading = room && self.input.is_some();
            let due = self.notice.as_ref().filter(|_| room).map(|notice| {
                // Once the input has ended, no entries will come to carry the commit index, so send it now.
                if self.input.is_some() {
                    Some(notice.due)
                } else {
                    None
                }
            });
            if !reading && due.is_none() && self.sent.is_empty() {
                return None;
            }
            // Every branch is cancel-safe: the input and the pending response keep their state.
            let oldest = self.sent.front_mut();
            let outcome = tokio::select! {
                biased;
                request = read(&mut self.input), if reading && self.delayed_until.is_none() => match request {
                    Some(request) => self.accept_request(request),
                    None => {
                        self.input = None;
                        Ok(())
                    }
                },
                answer = answered(oldest) => {
                    self.take(answer);
                    Ok(())
                }
                () = self.client.network.batching.wait_for_delay(self.delayed_until) => {
                    self.delayed_until = None;
                    Ok(())
                }
                () = until(due) => self.send_commit_notice(),
            };
            if let Err(error) = outcome {
                return Some(self.end(error));
            }
        }
    }

    /// Prepares a request from openraft for sending. A commit notice (a request without entries) is held back, in case
    /// an append with entries follows.
    fn accept_request(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), RPCError<TypeConfig>> {
        let committed = request.leader_commit;
        // The first request is never delayed.
        if let Some((_, sent_at)) = self.last_commit_sent
            && request.entries.is_empty()
        {
            let due = sent_at + COMMIT_NOTICE_DELAY;
            self.notice = Some(CommitNotice { request, due });
            self.delay_if_lagging(committed);
            return Ok(());
        }
        self.notice = None;
        let ready = self.encode(request)?;
        // Never delay appends to a follower that is catching up.
        if ready.last >= committed && ready.bytes.len() < FULL_BYTES {
            self.delay_if_lagging(committed);
        }
        self.held = Some(ready);
        Ok(())
    }

    /// Starts batching if an entry was committed without this follower. Does nothing before the follower's first
    /// response, because the requests until then are probes or heartbeats.
    fn delay_if_lagging(&mut self, committed: Option<RaftLogId>) {
        if self.confirmed.is_some() && self.confirmed < committed {
            self.delayed_until = self
                .client
                .network
                .batching
                .delay_until(self.client.target, Instant::now());
        }
    }

    /// Sends the commit notice without entries.
    fn send_commit_notice(&mut self) -> Result<(), RPCError<TypeConfig>> {
        if let Some(notice) = self.notice.take() {
            self.held = Some(self.encode(notice.request)?);
        }
        Ok(())
    }

    fn encode(
        &mut self,
        mut request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<Ready, RPCError<TypeConfig>> {
        use openraft::entry::RaftEntry as _;
        let last = request.entries.last().map(|entry| entry.log_id());
        let committed = request.leader_commit.map_or(0, |log_id| log_id.index());
        let now = Instant::now();
        match self.last_commit_sent {
            // Repeat the previous commit index. The new one is sent later, with other entries, in an empty append
            // or in the next heartbeat.
            Some((commit, at)) if last.is_some() && now < at + COMMIT_NOTICE_INTERVAL => {
                request.leader_commit = commit;
            }
            _ => self.last_commit_sent = Some((request.leader_commit, now)),
        }
        let bytes =
            wire::append_to_bytes(self.client.network.shard, &request).map_err(unreadable)?;
        Ok(Ready {
            bytes,
            has_entries: last.is_some(),
            is_old: last.is_some_and(|last| last.index() + OLD_ENTRIES < committed),
            term: request.vote.leader_id.term,
            prev: request.prev_log_id,
            last: last.or(request.prev_log_id),
        })
    }

    fn lane_for(&self, ready: &Ready) -> Lane {
        let is_crowded = || {
            let backlog = self
                .client
                .network
                .peers
                .backlog(self.client.target, Lane::Raft);
            backlog + ready.bytes.len() > RAFT_LANE_BYTES
        };
        if ready.is_old || ready.has_entries && is_crowded() {
            Lane::Bulk
        } else {
            Lane::Raft
        }
    }

    /// Sends the `held` request, unless requests on another lane are still unanswered.
    fn send_held(&mut self) -> Result<(), RPCError<TypeConfig>> {
        let Some(lane) = self.held.as_ref().map(|held| self.lane_for(held)) else {
            return Ok(());
        };
        let Some(held) = self
            .held
            .take_if(|_| lane == self.lane || self.sent.is_empty())
        else {
            return Ok(());
        };
        self.lane = lane;
        let response_timeout = match lane {
            Lane::Bulk => self.client.network.response_timeout * BULK_TIMEOUT_FACTOR,
            Lane::Raft | Lane::Command => self.client.network.response_timeout,
        };
        let kind = CallKind::Append;
        let (bytes, at) = (
            held.bytes.len(),
            LeaseTime::now(&self.client.network.journal),
        );
        let pending = self
            .client
            .network
            .peers
            .begin(self.client.target, lane, kind, held.bytes, response_timeout)
            .map_err(failed)?;
        self.sent_bytes += bytes;
        self.sent.push_back(Sent {
            pending,
            term: held.term,
            at,
            bytes,
            prev: held.prev,
            last: held.last,
        });
        Ok(())
    }

    /// Converts the oldest request's response into an openraft result.
    fn take(&mut self, answer: Result<bytes::Bytes, CallError>) {
        let Some(sent) = self.sent.pop_front() else {
            return;
        };
        self.sent_bytes -= sent.bytes;
        let answer = answer.map_err(failed).and_then(|bytes| {
            wire::append_answer_from_bytes(&bytes, sent.prev, sent.last).map_err(unreadable)
        });
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => {
                let item = self.end(error);
                return self.items.push_back(item);
            }
        };
        // A conflict is a grant too, because a follower checks the entries only after it has accepted the leader.
        if !matches!(answer, Err(AppendError::HigherVote(_))) {
            self.client.record_grant(sent.term, sent.at);
        }
        // In an append without entries, the follower has already acknowledged `prev`. A conflict therefore means
        // that it has lost data.
        if matches!(answer, Err(AppendError::Conflict { .. })) && sent.prev == sent.last {
            phalanx_base::error!(
                shard = self.client.network.shard,
                peer = self.client.target,
                "a member lacks entries that it had confirmed, so they are being resent. Either its data \
                 directory was restored from an old copy, or its disk loses synced writes"
            );
        }
        let whole = answer == Ok(sent.last);
        self.broken = !whole;
        self.confirmed = sent.last.filter(|_| whole);
        self.items.push_back(Ok(answer));
    }

    fn end(&mut self, error: RPCError<TypeConfig>) -> Item {
        if self.confirmed.is_some() {
            // Replication to this follower has failed. Stop delaying appends to the other follower, because commits
            // may now depend on it.
            self.client.network.batching.suspend();
        }
        self.broken = true;
        Err(error)
    }
}

async fn read<S>(input: &mut Option<S>) -> Option<AppendEntriesRequest<TypeConfig>>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    match input {
        Some(input) => input.next().await,
        None => None,
    }
}

/// Waits until the deadline. Returns at once for `Some(None)`, and never for `None`.
async fn until(due: Option<Option<Instant>>) {
    match due {
        Some(Some(due)) => tokio::time::sleep_until(due).await,
        Some(None) => {}
        None => std::future::pending().await,
    }
}

async fn answered(oldest: Option<&mut Sent>) -> Result<bytes::Bytes, CallError> {
    match oldest {
        Some(sent) => sent.pending.wait().await,
        None => std::future::pending().await,
    }
}
