//! Exposes a node's Raft groups to the cluster manager and the router's leader cache.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::runtime::shard::ShardHandle;
use phalanx_base::util::aligned_interval::{AlignedInterval, GRANULARITY};
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_cluster::manager::Groups;
use phalanx_cluster::routing::Router;
use phalanx_journal::Journal;
use phalanx_net::leader_cache::LeaderCache;
use phalanx_net::status::{FollowerView, LogEnd, MembershipChangeOutcome, ShardView};
use phalanx_net::{NodeId, metrics};
use phalanx_replication::group::service::RaftCalls;

/// A leader that has not heard from a quorum for this many times `quorum_timeout` fails the requests that wait for a
/// commit. It waits that long because followers with stalled disks may be silent for more than a lease, and then
/// acknowledge everything.
const ABANDON_TIMEOUT_FACTOR: u32 = 5;
const MONITOR_INTERVAL: Duration = GRANULARITY;
/// The disk counts as stalled once a committed entry stays unsynced for this many `MONITOR_INTERVAL`s. During a stall
/// the followers keep commits going, but no aggregate can load here, and queued work fills the memory.
const STALL_ROUNDS: u32 = 5;
/// A disk sync that takes this long triggers a warning.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_secs(2);
const SLOW_SYNC_WARNING: &str = "a disk sync is hanging: this node acknowledges no writes meanwhile, so the cluster \
    may not tolerate another node failure; check the device and the kernel log";

/// This node's shards and their Raft groups. A shard with unusable storage may have no Raft group.
#[derive(Debug, Clone)]
pub(crate) struct NodeGroups {
    shards: Arc<[ShardHandle]>,
    groups: Arc<RaftCalls>,
    leaders: Arc<LeaderCache>,
    journal: Journal,
    router: Router,
    is_stalled: Arc<AtomicBool>,
}

impl NodeGroups {
    pub(super) fn new(
        handles: &[ShardHandle],
        groups: Arc<RaftCalls>,
        leaders: Arc<LeaderCache>,
        journal: Journal,
        router: Router,
    ) -> Self {
        Self {
            shards: handles.into(),
            groups,
            leaders,
            journal,
            router,
            is_stalled: Arc::default(),
        }
    }

    fn view(&self, handle: &ShardHandle) -> ShardView {
        let shard = handle.shard();
        let group = self.groups.get(shard);
        let known = self.leaders.known(shard);
        // If this node holds no replica, its Raft group's state is stale.
        match group.filter(|group| group.has_replica()) {
            Some(group) => {
                let mut view = group.view(handle);
                view.serving &= !self.leaders.is_cut_off(shard);
                // The leader cache may have heard of a new leader from a peer before the local Raft group
                // did.
                let is_news =
                    known.term > view.term || known.term == view.term && view.leader.is_none();
                if is_news && known.leader.is_some() {
                    (view.term, view.leader) = (known.term, known.leader);
                }
                view
            }
            None => ShardView {
                shard,
                voters: self.leaders.voters(shard).to_vec(),
                learners: Vec::new(),
                becoming: Vec::new(),
                changing: false,
                leader: known.leader,
                term: known.term,
                last_log_index: None,
                applied_index: None,
                followers: Vec::new(),
                serving: false,
                refusal: handle.refusal(),
            },
        }
    }

    /// Monitors the Raft groups and updates their gauges until aborted. Detects lost quorums, disk stalls, and
    /// replicas that have caught up or stalled.
    ///
    /// If a leader has not heard from a quorum for `quorum_timeout`, it is marked as cut off, because new requests
    /// would wait forever. Its pending requests are later abandoned to free their in-flight slots.
    pub(super) async fn watch(self, quorum_timeout: Duration) {
        let mut rounds = AlignedInterval::every(MONITOR_INTERVAL);
        let mut lags = Lags::default();
        let mut disk_stalls = vec![DiskStall::default(); self.shards.len()];
        let mut replica_stalls = vec![ReplicaStall::default(); self.shards.len()];
        let throttle = LogThrottle::default();
        metrics::shards().set(self.shards.len() as f64);
        loop {
            rounds.next().await;
            if self.journal.sync_lasts() >= SLOW_SYNC_THRESHOLD
                && throttle.should_log(SLOW_SYNC_WARNING)
            {
                tracing::warn!("{SLOW_SYNC_WARNING}");
            }
            let (mut led, mut is_stalled) = (0, false);
            lags.begin();
            let stalls = disk_stalls.iter_mut().zip(&mut replica_stalls);
            for (handle, (disk_stall, replica_stall)) in self.shards.iter().zip(stalls) {
                let Some(group) = self.groups.get(handle.shard()) else {
                    self.leaders.set_cut_off(handle.shard(), false);
                    *disk_stall = DiskStall::default();
                    continue;
                };
                // `is_behind` is set only at startup, so a replica that falls behind later is not marked again.
                if self.leaders.is_behind(handle.shard()) && group.has_caught_up() {
                    self.leaders.set_behind(handle.shard(), false);
                }
                let since = group.quorum_silence().unwrap_or_default();
                let cut_off = since > quorum_timeout;
                self.leaders.set_cut_off(handle.shard(), cut_off);
                if since > quorum_timeout * ABANDON_TIMEOUT_FACTOR {
                    handle.give_up();
                }
                led += usize::from(handle.serving().is_some() && !cut_off);
                let view = group.view(handle);
                let is_only = view.voters == [self.router.node_id()];
                self.journal.set_only_replica(view.shard, is_only);
                lags.add(&view.followers);
                let committed = view.applied_index.filter(|_| view.serving);
                let synced = self.journal.synced_index(view.shard);
                is_stalled |= disk_stall.is_overdue(committed, synced);
                let reported = committed.or(group.take_news().map(|count| count.saturating_sub(1)));
                let is_stranded = replica_stall.stalled_for(reported, synced) > quorum_timeout;
                self.leaders.set_stranded(view.shard, is_stranded);
            }
            self.is_stalled.store(is_stalled, Ordering::Relaxed);
            metrics::shards_led().set(led as f64);
            metrics::disk_full().set(u8::from(self.journal.is_full()));
            for (peer, lag) in &lags.0 {
                metrics::replication_lag(peer.to_string()).set(*lag as f64);
            }
        }
    }
}

/// Counts the monitoring rounds in which this leader's disk has not synced an entry that is already
/// committed. Uncommitted entries are ignored: if all disks stall, another leader would not help.
#[derive(Debug, Clone, Default)]
struct DiskStall {
    index: Option<u64>,
    rounds: u32,
}

impl DiskStall {
    fn is_overdue(&mut self, committed: Option<u64>, synced: Option<u64>) -> bool {
        if synced >= self.index {
            (self.index, self.rounds) = (committed, 0);
        } else {
            self.rounds += 1;
        }
        self.rounds >= STALL_ROUNDS
    }
}

/// Counts the monitoring rounds in which a replica's log did not grow and was not known to be up to date. Checking
/// that the leader is reachable would not detect every stall: the link from the leader, or the local disk, may have
/// failed.
#[derive(Debug, Clone, Default)]
struct ReplicaStall {
    synced: Option<u64>,
    rounds: u32,
}

impl ReplicaStall {
    /// Returns how long the replica has been stalled. `committed` is the commit index, if a leader reported
    /// one in this monitoring round.
    fn stalled_for(&mut self, committed: Option<u64>, synced: Option<u64>) -> Duration {
        let has_grown = std::mem::replace(&mut self.synced, synced) != synced;
        let is_progressing = has_grown || committed.is_some() && committed <= synced;
        self.rounds = if is_progressing {
            0
        } else {
            self.rounds.saturating_add(1)
        };
        MONITOR_INTERVAL * self.rounds
    }
}

/// For each peer, the largest lag of its replicas, in log entries. A peer that no longer follows this node stays in
/// the map with 0, because its gauge would otherwise keep its last value.
#[derive(Debug, Default)]
struct Lags(BTreeMap<NodeId, u64>);

impl Lags {
    fn begin(&mut self) {
        self.0.values_mut().for_each(|lag| *lag = 0);
    }

    fn add(&mut self, followers: &[FollowerView]) {
        for follower in followers {
            let lag = self.0.entry(follower.node).or_default();
            *lag = follower.lag.max(*lag);
        }
    }
}

impl Groups for NodeGroups {
    fn shards(&self) -> Vec<ShardView> {
        self.shards.iter().map(|handle| self.view(handle)).collect()
    }

    fn shard(&self, shard: ShardId) -> Option<ShardView> {
        Some(self.view(self.shards.get(usize::try_from(shard).ok()?)?))
    }

    fn hand_over(&self, shard: ShardId, to: NodeId) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.router.prepare_transfer(shard).await;
            match self.groups.get(shard) {
                Some(group) => group.hand_over(to).await,
                None => Err("the shard is out of service on this node".to_owned()),
            }
        })
    }

    fn reshape(
        &self,
        shard: ShardId,
        voters: BTreeSet<NodeId>,
        reachable: BTreeSet<NodeId>,
    ) -> BoxFuture<'_, Result<MembershipChangeOutcome, String>> {
        Box::pin(async move {
            match self.groups.get(shard) {
                Some(group) => group.change_membership(&voters, &reachable).await,
                None => Err("the shard is out of service on this node".to_owned()),
            }
        })
    }

    fn retire(&self, shard: ShardId, without: Option<LogEnd>) {
        if let Some(group) = self.groups.get(shard) {
            group.retire(without);
        }
    }

    fn is_full(&self) -> bool {
        self.journal.is_full()
    }

    fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    fn time_of_day(&self) -> Timestamp {
        self.journal.time_of_day()
    }

    fn set_clock_lead(&self, lead: Duration, awaits: bool) {
        self.journal.set_clock_lead(lead, awaits);
    }

    fn set_short(&self, shard: ShardId, is_short: bool) {
        self.journal.set_short(shard, is_short);
    }

    fn set_dispensable(&self, shard: ShardId, is_dispensable: bool) {
        self.journal.set_replaceable(shard, is_dispensable);
        if is_dispensable {
            self.journal.refuse_if_file_is_damaged(shard);
        }
    }

    fn stand_aside(&self, shard: ShardId, aside: bool) {
        if let Some(group) = self.groups.get(shard) {
            group.stand_aside(aside);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_is_always_a_little_behind_does_not_hang() {
        let mut disk_stall = DiskStall::default();
        assert!(!(1..=100).any(|round| disk_stall.is_overdue(Some(round + 3), Some(round))));
        assert!((0..STALL_ROUNDS).any(|_| disk_stall.is_overdue(Some(103), Some(100))));
        assert!(!disk_stall.is_overdue(None, Some(103)));
    }

    #[test]
    fn a_replica_stalls_unless_it_grows_or_is_current() {
        let mut replica_stall = ReplicaStall::default();
        let mut stalled_for =
            |committed, synced| replica_stall.stalled_for(committed, Some(synced));
        assert_eq!(
            [
                stalled_for(Some(90), 7),
                stalled_for(None, 8),
                stalled_for(Some(8), 8)
            ],
            [Duration::ZERO; 3]
        );
        assert_eq!(
            [stalled_for(None, 8), stalled_for(Some(9), 8)],
            [MONITOR_INTERVAL, MONITOR_INTERVAL * 2]
        );
        assert_eq!(stalled_for(Some(90), 9), Duration::ZERO);
    }

    #[test]
    fn lag_is_the_maximum_per_round_and_resets_without_leadership() {
        let follower = |node, lag| FollowerView {
            node,
            matched_index: None,
            lag,
        };
        let mut lags = Lags::default();
        lags.begin();
        lags.add(&[follower(2, 7), follower(3, 0)]);
        lags.add(&[follower(2, 4), follower(3, 1)]);
        assert_eq!(lags.0, BTreeMap::from([(2, 7), (3, 1)]));
        lags.begin();
        lags.add(&[follower(3, 5)]);
        assert_eq!(lags.0, BTreeMap::from([(2, 0), (3, 5)]));
    }
}
