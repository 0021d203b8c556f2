//! Serves the committed events of all shards on any node: from the local replica if there is one,
//! otherwise from a member that has one.
//!
//! For each shard that is read here, the feed polls the commit positions (heads) of other members' replicas, and
//! caches a bounded number of pages of their records. It exposes only records that the source member has committed,
//! and never serves cached records to other nodes.
//!
//! Invariant: a fetch asks for the records after a position, and its response is accepted only if it continues from
//! that position. Positions are the same on all replicas and commits are permanent, so there are no gaps or
//! duplicates, whatever the source.
//!
//! ```text
//! reader --read_committed--> local replica
//!                       \--> pages <--fetch-- a member whose head is beyond the reader
//!        --wait_committed--> local replica grows, or a page arrives
//!                       heads <--following-- the replicas that `sources` chooses
//! ```

mod fetch;
mod following;
mod pages;
mod sources;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use phalanx_actors::format::record::Record;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{BoxFuture, Feed, FeedCursor, JournalError};
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_net::NodeId;
use phalanx_net::metrics::FeedMetrics;
use phalanx_net::rpc::peers::Peers;
use phalanx_net::rpc::transport::CallKind;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use self::pages::Pages;
use self::sources::Following;
use crate::protocol::{self, RecordsRequest, RecordsResponse, ReplicasRequest};
use crate::remote::error::RemoteError;

/// The page cache's size across all shards.
const TOTAL_BYTES: usize = 64 << 20;
/// The largest page that is asked for.
const PAGE_BYTES: usize = 512 << 10;
/// The smallest page that is asked for. Pages shrink to this size when very many shards share the cache.
const MIN_PAGE_BYTES: usize = 16 << 10;
/// How long a shard still counts as readable after its local replica has moved away. This node needs a moment to
/// notice the move and start polling peers.
const REPLICA_LEFT_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The state of a shard's local replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaState {
    /// No replica, or the remains of one that moved away.
    None,
    /// A replica that must not be read.
    Damaged,
    /// A learner, possibly far behind.
    Building,
    /// A voter that is cut off or stalled; other replicas may be ahead.
    Stranded,
    /// A healthy voter.
    Full,
}

impl ReplicaState {
    /// Whether the local data may be served.
    fn is_readable(self) -> bool {
        self != Self::Damaged
    }

    /// Whether peers may read from this replica.
    pub(crate) fn serves_others(self) -> bool {
        self == Self::Building || self.is_voter()
    }

    /// Whether the replica is a voter. A voter's data can be served even when no peer is reachable.
    pub(crate) fn is_voter(self) -> bool {
        matches!(self, Self::Stranded | Self::Full)
    }
}

/// This node's replicas.
pub trait LocalReplicas: Debug + Send + Sync + 'static {
    /// The state of a shard's local replica. Called often, so keep it cheap.
    fn copy(&self, shard: ShardId) -> ReplicaState;

    /// The newest position that this node has acknowledged to a client. The local replica's commit position may
    /// briefly lag behind it.
    fn released_position(&self, _shard: ShardId) -> u64 {
        0
    }

    /// The last known leader of a shard.
    fn leader(&self, _shard: ShardId) -> Option<NodeId> {
        None
    }

    /// The last known voters of a shard; empty if they are unknown.
    fn voters(&self, _shard: ShardId) -> Vec<NodeId> {
        Vec::new()
    }

    /// See [`Feed::isolated_for`].
    fn isolated_for(&self) -> Duration {
        Duration::ZERO
    }
}

/// Reads committed events from local or remote replicas. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ClusterFeed(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    local: Arc<dyn Feed>,
    copies: Arc<dyn LocalReplicas>,
    peers: Arc<dyn Peers>,
    shards: Vec<Remote>,
    /// The earliest [`State::informed`] time of all shards, which shows how stale this node's knowledge of commit
    /// positions may be. Updated periodically.
    informed: Mutex<Option<Instant>>,
    /// Wakes the task that chooses which members to poll, without waiting for its next round.
    replan: Notify,
    /// How many members are being long-polled as a shard's source.
    sources: AtomicU32,
    /// The page cache's size per shard.
    shard_bytes: usize,
    page_bytes: usize,
    runtime: tokio::runtime::Handle,
    tasks: Tasks,
    metrics: FeedMetrics,
}

/// The state of one shard's remote replicas.
#[derive(Debug)]
struct Remote {
    state: Mutex<State>,
    /// Wakes the readers that are waiting for this shard's records. Nothing else subscribes, so the receiver count is
    /// the number of waiting readers.
    changed: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct State {
    /// The commit position of each polled member with a replica. Empty while the shard is not followed.
    heads: BTreeMap<NodeId, u64>,
    following: Following,
    /// The highest commit position that any member has reported.
    known: u64,
    pages: Pages,
    /// The position of the newest known erasure. A replica may be read only once it has committed this position, so
    /// that erased data stays hidden. A local `Full` replica is exempt. See [`Feed::hides_through`].
    floor: u64,
    /// The start positions of the fetches in flight.
    fetching: BTreeSet<u64>,
    /// The member that supplied the last page.
    source: Option<NodeId>,
    /// The members whose fetch failed, and when their backoff ends.
    backoff_until: BTreeMap<NodeId, Instant>,
    /// When the local replica was last seen as a voter.
    counted: Option<Instant>,
    /// The last time that this node either knew a peer's commit position for the shard, or did not need one.
    informed: Option<Instant>,
}

impl ClusterFeed {
    /// A feed over this node's replicas, read through `local`, and those of its peers. Needs a Tokio runtime. Peers
    /// are followed only while [`ClusterFeed::follow_shards`] runs.
    #[must_use]
    pub fn new(
        shards: u32,
        local: Arc<dyn Feed>,
        copies: Arc<dyn LocalReplicas>,
        peers: Arc<dyn Peers>,
    ) -> Self {
        let total = phalanx_base::util::cgroup::scaled(TOTAL_BYTES);
        let share = total / usize::try_from(shards).unwrap_or(usize::MAX).max(1);
        let remote = |_| Remote {
            state: Mutex::default(),
            changed: watch::Sender::new(()),
        };
        Self(Arc::new(Inner {
            local,
            copies,
            peers,
            shards: (0..shards).map(remote).collect(),
            informed: Mutex::default(),
            replan: Notify::new(),
            sources: AtomicU32::new(0),
            shard_bytes: share,
            page_bytes: (share / 4).clamp(MIN_PAGE_BYTES, PAGE_BYTES),
            runtime: tokio::runtime::Handle::current(),
            tasks: Tasks::current(),
            metrics: FeedMetrics::default(),
        }))
    }

    /// Serves a peer's request, from local replicas only.
    pub(crate) fn receive(
        &self,
        kind: CallKind,
        payload: &[u8],
    ) -> BoxFuture<'static, Result<Bytes, RemoteError>> {
        let inner = Arc::clone(&self.0);
        let answered = match kind {
            CallKind::Copies => match protocol::read_housekeeping::<ReplicasRequest>(payload) {
                Ok(request) => {
                    return Box::pin(async move {
                        let answer = following::serve_replicas(inner, request).await;
                        Ok(protocol::housekeeping(&answer)?)
                    });
                }
                Err(error) => Err(error.into()),
            },
            _ => match protocol::read_housekeeping::<RecordsRequest>(payload) {
                Ok(request) => {
                    return Box::pin(async move { inner.serve_records(request).await });
                }
                Err(error) => Err(error.into()),
            },
        };
        Box::pin(std::future::ready(answered))
    }
}

impl Inner {
    fn remote(&self, shard: ShardId) -> Option<&Remote> {
        self.shards.get(usize::try_from(shard).ok()?)
    }

    /// Locks a shard's state for a reader, and marks the shard as in use so that its remote replicas are polled for
    /// a while.
    fn lock_for_reader<'a>(&self, remote: &'a Remote) -> MutexGuard<'a, State> {
        let mut state = remote.state.lock();
        if state.following.renew() {
            self.replan.notify_one();
        }
        state
    }

    async fn serve_records(&self, request: RecordsRequest) -> Result<Bytes, RemoteError> {
        let RecordsRequest {
            shard,
            after,
            max_bytes,
        } = request;
        if !self.copies.copy(shard).serves_others() {
            return Err(RemoteError::NoReplica(shard));
        }
        let max_bytes = usize::try_from(max_bytes)
            .unwrap_or(usize::MAX)
            .min(PAGE_BYTES);
        // Get the commit position before reading, so that the records reflect every erasure up to that position.
        let committed = self.local.committed_position(shard);
        let mut cursor = FeedCursor::after(shard, after);
        let read = self.local.fetch_committed(&mut cursor, max_bytes);
        let mut records = read.await?;
        // A large log entry may exceed the limit: send only its first records.
        let mut bytes = 0;
        let too_many = records.iter().position(|record| {
            bytes += record.bytes.len();
            bytes > max_bytes
        });
        records.truncate(too_many.map_or(records.len(), |kept| kept.max(1)));
        let committed = committed.max(records.last().map_or(0, Record::last_position));
        let answer = RecordsResponse { committed, records };
        Ok(protocol::records(&answer)?)
    }

    /// Whether the records after a cursor come from this node's replica.
    fn is_local(&self, cursor: &FeedCursor) -> bool {
        let copy = self.copies.copy(cursor.shard());
        let has_more = || {
            let needed = self.must_exceed(cursor.shard(), cursor.position());
            self.local.committed_position(cursor.shard()) > needed
        };
        copy == ReplicaState::Full || (copy.is_readable() && has_more())
    }

    /// Returns the position that the local replica must have committed past to serve a reader at `after`.
    fn must_exceed(&self, shard: ShardId, after: u64) -> u64 {
        match self.remote(shard) {
            Some(remote) if self.copies.copy(shard) != ReplicaState::Full => {
                remote.state.lock().must_exceed(after)
            }
            _ => after,
        }
    }

    /// Reads cached remote records, or starts fetching them.
    fn read_pages(self: &Arc<Self>, cursor: &mut FeedCursor, max_bytes: usize) -> Vec<Record> {
        let (shard, after) = (cursor.shard(), cursor.position());
        let Some(remote) = self.remote(shard) else {
            return Vec::new();
        };
        let found = self.lock_for_reader(remote).pages.read(after, max_bytes);
        let Some((records, last)) = found else {
            self.start_fetch(shard, after);
            return Vec::new();
        };
        // Start a new cursor, because these records came from another node and their place in the local log is
        // unknown.
        *cursor = FeedCursor::after(shard, last);
        records
    }

    /// Whether a record after `beyond` is readable now. If not, starts any needed fetch.
    fn is_here(self: &Arc<Self>, remote: &Remote, shard: ShardId, beyond: u64) -> bool {
        let copy = self.copies.copy(shard);
        let needed = self.must_exceed(shard, beyond);
        if copy.is_readable() && self.local.committed_position(shard) > needed {
            return true;
        }
        if copy == ReplicaState::Full {
            return false;
        }
        let here = self.lock_for_reader(remote).pages.covers(beyond);
        if !here {
            self.start_fetch(shard, beyond);
        }
        here
    }
}

impl Feed for ClusterFeed {
    fn committed_position(&self, shard: ShardId) -> u64 {
        let known = self
            .0
            .remote(shard)
            .map(|remote| self.0.lock_for_reader(remote).known);
        let local = self.0.local.committed_position(shard);
        local.max(known.unwrap_or_default())
    }

    fn logged_position(&self, shard: ShardId) -> u64 {
        let local = self.0.local.logged_position(shard);
        local.max(self.committed_position(shard))
    }

    fn read_committed(
        &self,
        cursor: &mut FeedCursor,
        max_bytes: usize,
    ) -> Result<Vec<Record>, JournalError> {
        if self.0.is_local(cursor) {
            return self.0.local.read_committed(cursor, max_bytes);
        }
        Ok(self.0.read_pages(cursor, max_bytes))
    }

    fn fetch_committed<'a>(
        &'a self,
        cursor: &'a mut FeedCursor,
        max_bytes: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, JournalError>> {
        if self.0.is_local(cursor) {
            return self.0.local.fetch_committed(cursor, max_bytes);
        }
        Box::pin(async move { Ok(self.0.read_pages(cursor, max_bytes)) })
    }

    /// Remote records are not filtered by type.
    fn fetch_types<'a>(
        &'a self,
        cursor: &'a mut FeedCursor,
        types: &'a [&'static str],
        max_bytes: usize,
    ) -> BoxFuture<'a, Result<Vec<Record>, JournalError>> {
        if self.0.is_local(cursor) {
            return self.0.local.fetch_types(cursor, types, max_bytes);
        }
        Box::pin(async move { Ok(self.0.read_pages(cursor, max_bytes)) })
    }

    fn wait_committed(&self, shard: ShardId, beyond: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(remote) = self.0.remote(shard) else {
                return std::future::pending().await;
            };
            let mut changed = remote.changed.subscribe();
            loop {
                changed.mark_unchanged();
                if self.0.is_here(remote, shard, beyond) {
                    return;
                }
                let readable = self.0.copies.copy(shard).is_readable();
                let needed = self.0.must_exceed(shard, beyond);
                tokio::select! {
                    // The result can be ignored: the sender lives as long as `self`, so the channel never closes.
                    _ = changed.changed() => {}
                    () = self.0.local.wait_committed(shard, needed), if readable => {}
                }
            }
        })
    }

    fn hides_through(&self, shard: ShardId, position: u64) -> bool {
        if let Some(remote) = self.0.remote(shard) {
            remote.state.lock().raise_floor(position);
        }
        self.0.copies.copy(shard) != ReplicaState::Full
            || self.0.local.hides_through(shard, position)
    }

    fn look_around(&self) -> BoxFuture<'_, ()> {
        let shards: Vec<ShardId> = (0..).take(self.0.shards.len()).collect();
        Box::pin(async move { self.0.look_around(&shards).await })
    }

    fn look_around_at<'a>(&'a self, shards: &'a [ShardId]) -> BoxFuture<'a, ()> {
        Box::pin(self.0.look_around(shards))
    }

    fn has_replica(&self, shard: ShardId) -> bool {
        self.0.copies.copy(shard).is_readable()
    }

    fn isolated_for(&self) -> Duration {
        let uninformed = self.0.informed.lock().map(|at| at.elapsed());
        // Ignore short gaps: `informed` is only updated periodically, and it takes a moment to start polling peers.
        let uninformed = uninformed
            .filter(|lasts| *lasts > REPLICA_LEFT_GRACE_PERIOD)
            .unwrap_or_default();
        self.0.copies.isolated_for().max(uninformed)
    }

    fn unreadable_shards(&self) -> Vec<ShardId> {
        let lacks = |shard: &ShardId| {
            let copy = self.0.copies.copy(*shard);
            let nobody = |remote: &Remote| {
                let state = remote.state.lock();
                let just_left = state
                    .counted
                    .is_some_and(|at| at.elapsed() < REPLICA_LEFT_GRACE_PERIOD);
                state.heads.is_empty() && !(just_left && copy.is_readable())
            };
            !copy.is_voter() && self.0.remote(*shard).is_none_or(nobody)
        };
        let shards = u32::try_from(self.0.shards.len()).unwrap_or(u32::MAX);
        (0..shards).filter(lacks).collect()
    }
}
