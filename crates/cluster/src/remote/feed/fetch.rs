//! Fetches the records after a position from a member that has them.
//!
//! If a member does not answer, or its records do not continue from that position, the next member
//! is tried. Invariant: at most one fetch is in flight per shard position, and every finished fetch
//! wakes the waiting readers.

use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::format::erasure;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_net::NodeId;
use phalanx_net::rpc::transport::{CallKind, Lane};
use tokio::time::Instant;

use super::pages::continues_from;
use super::{Inner, Remote, State};
use crate::protocol::{self, RecordsRequest, RecordsResponse};
use crate::remote::error::RemoteError;

const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a member is avoided after a fetch from it has failed.
const FAILED_PEER_BACKOFF: Duration = Duration::from_secs(1);
/// The maximum number of concurrent fetches per shard. A reader that cannot start its fetch is woken when another
/// fetch ends, and tries again.
const MAX_CONCURRENT_FETCHES: usize = 16;

enum Choice {
    Ask(NodeId),
    /// Retry at this time. Until then, every member that has the records is avoided because a fetch from it failed.
    After(Instant),
    Nobody,
}

impl Inner {
    /// Starts fetching the records after a position, if any member has them.
    pub(super) fn start_fetch(self: &Arc<Self>, shard: ShardId, after: u64) {
        let Some(remote) = self.remote(shard) else {
            return;
        };
        let mut state = remote.state.lock();
        let needed = state.must_exceed(after);
        let exists = state.heads.values().any(|head| *head > needed);
        if exists && state.fetching.len() < MAX_CONCURRENT_FETCHES && state.fetching.insert(after) {
            drop(state);
            let fetch = Arc::clone(self).fetch(shard, after);
            self.runtime
                .spawn(self.tasks.supervise("feed-fetch", fetch));
        }
    }

    async fn fetch(self: Arc<Self>, shard: ShardId, after: u64) {
        let Some(remote) = self.remote(shard) else {
            return;
        };
        let answer = self.fetch_from_any(shard, remote, after).await;
        let mut state = remote.state.lock();
        // Drop the response if it predates an erasure that this node learned of during the fetch. The readers then
        // retry.
        let answer = answer.filter(|answer| answer.committed >= state.floor);
        if let Some(RecordsResponse { committed, records }) = answer {
            if let Some(tombstone) = records.iter().rfind(|it| erasure::is_tombstone(it)) {
                state.raise_floor(tombstone.last_position());
            }
            self.metrics.fetched(&records);
            // The records may extend past the member's last reported head.
            let last = records.last().map_or(after, Record::last_position);
            state.known = state.known.max(last);
            state
                .pages
                .insert(after, records, committed, self.shard_bytes);
        }
        state.fetching.remove(&after);
        drop(state);
        remote.changed.send_replace(());
    }

    async fn fetch_from_any(
        &self,
        shard: ShardId,
        remote: &Remote,
        after: u64,
    ) -> Option<RecordsResponse> {
        loop {
            let choice = remote.state.lock().choose(shard, after);
            let member = match choice {
                Choice::Ask(member) => member,
                Choice::After(when) => {
                    tokio::time::sleep_until(when).await;
                    continue;
                }
                Choice::Nobody => return None,
            };
            match self.fetch_from(member, shard, after).await {
                Ok(answer) => {
                    let mut state = remote.state.lock();
                    state.backoff_until.remove(&member);
                    if state.source.replace(member).is_some_and(|s| s != member) {
                        self.metrics.switched();
                    }
                    return Some(answer);
                }
                Err(reason) => {
                    phalanx_base::debug!(shard, after, member, %reason, "failed to fetch events from a member");
                    let until = Instant::now() + FAILED_PEER_BACKOFF;
                    remote.state.lock().backoff_until.insert(member, until);
                }
            }
        }
    }

    async fn fetch_from(
        &self,
        member: NodeId,
        shard: ShardId,
        after: u64,
    ) -> Result<RecordsResponse, RemoteError> {
        let request = RecordsRequest {
            shard,
            after,
            max_bytes: u32::try_from(self.page_bytes).unwrap_or(u32::MAX),
        };
        let payload = protocol::housekeeping(&request)?;
        let (lane, kind) = (Lane::Bulk, CallKind::Records);
        let called = self.peers.call(member, lane, kind, payload, FETCH_TIMEOUT);
        let answer = called.await?;
        let answer = protocol::read_records(&answer)?;
        // Check the commit position again: a member that has crashed since it reported its position may now be
        // behind.
        let floor = self.remote(shard).map_or(0, |it| it.state.lock().floor);
        if answer.committed >= floor && continues_from(after, &answer.records) {
            Ok(answer)
        } else {
            let committed = answer.committed;
            Err(RemoteError::MissingRecords { committed })
        }
    }
}

impl State {
    /// Makes later reads hide every aggregate erased up to `position`.
    pub(super) fn raise_floor(&mut self, position: u64) {
        if position > self.floor {
            self.floor = position;
            self.pages.retain_current(position);
        }
    }

    /// Returns the position that a replica must have committed past to serve a reader at `after`.
    pub(super) fn must_exceed(&self, after: u64) -> u64 {
        after.max(self.floor.saturating_sub(1))
    }

    /// Chooses the member from which to fetch the records after `after`: the previous source if it has them, or else
    /// the member with the highest commit position. Members in backoff are skipped.
    fn choose(&mut self, shard: ShardId, after: u64) -> Choice {
        let now = Instant::now();
        self.backoff_until.retain(|_, until| *until > now);
        let needed = self.must_exceed(after);
        let having = self.heads.iter().filter(|(_, head)| **head > needed);
        let fit = having
            .clone()
            .filter(|(member, _)| !self.backoff_until.contains_key(member));
        let fit: Vec<(NodeId, u64)> = fit.map(|(member, head)| (*member, *head)).collect();
        let before = self.source.filter(|s| fit.iter().any(|(id, _)| id == s));
        // Break ties differently for each shard, to spread the fetches over the members.
        let turned = |id: NodeId| id.wrapping_add(u64::from(shard)) % 7;
        let furthest = fit.iter().max_by_key(|(id, head)| (*head, turned(*id)));
        if let Some(member) = before.or(furthest.map(|(id, _)| *id)) {
            return Choice::Ask(member);
        }
        let again = having
            .filter_map(|(member, _)| self.backoff_until.get(member))
            .min();
        again.map_or(Choice::Nobody, |when| Choice::After(*when))
    }
}
