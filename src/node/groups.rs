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

/// After how many times the silence that cuts a leader off it gives up what waits for a commit. Followers
/// whose disks stand still may be silent for longer than a lease, and confirm everything after that.
const ABANDON_TIMEOUT_FACTOR: u32 = 5;
/// How often the groups are looked at.
const MONITOR_INTERVAL: Duration = GRANULARITY;
/// Rounds after which the disk hangs, if it still lacks what was committed before them. Commits do without it, but
/// no aggregate can be loaded, and what waits for it fills the memory.
const STALL_ROUNDS: u32 = 5;
/// A sync that lasts longer is worth a warning.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_secs(2);
const HUNG: &str = "a sync of the disk does not return: this node acknowledges no writes \
    meanwhile, so the cluster may not tolerate another node failure; check the device and the \
    kernel log";

/// Every shard of this node; without a group where its storage is refused, for as long as it is.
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
        // Without a copy, a group knows no more than when it had one.
        match group.filter(|group| group.has_replica()) {
            Some(group) => {
                let mut view = group.view(handle);
                view.serving &= !self.leaders.is_cut_off(shard);
                // The news may have come from another node first.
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

    /// Notes which groups lead in vain, which have caught up after the start, which stand still and whether the disk
    /// hangs, and keeps the gauges, until the task is aborted.
    ///
    /// A leader that no majority has answered for `silence` is cut off: whatever it is
    /// asked would wait for ever. What waits there already is given up after a while, so that it does not
    /// keep its share of what may be in flight.
    pub(super) async fn watch(self, silence: Duration) {
        let mut rounds = AlignedInterval::every(MONITOR_INTERVAL);
        let mut lags = Lags::default();
        let mut debts = vec![Debt::default(); self.shards.len()];
        let mut standstills = vec![Standstill::default(); self.shards.len()];
        let told = LogThrottle::default();
        metrics::set_shards(self.shards.len());
        loop {
            rounds.next().await;
            if self.journal.sync_lasts() >= SLOW_SYNC_THRESHOLD && told.is_news(HUNG) {
                tracing::warn!("{HUNG}");
            }
            let (mut led, mut is_stalled) = (0, false);
            lags.begin();
            let notes = debts.iter_mut().zip(&mut standstills);
            for (handle, (debt, standstill)) in self.shards.iter().zip(notes) {
                let Some(group) = self.groups.get(handle.shard()) else {
                    self.leaders.set_cut_off(handle.shard(), false);
                    *debt = Debt::default();
                    continue;
                };
                // Once it has caught up, it lags no more than others do.
                if self.leaders.is_behind(handle.shard()) && group.has_caught_up() {
                    self.leaders.set_behind(handle.shard(), false);
                }
                let since = group.quorum_silence().unwrap_or_default();
                let cut_off = since > silence;
                self.leaders.set_cut_off(handle.shard(), cut_off);
                if since > silence * ABANDON_TIMEOUT_FACTOR {
                    handle.give_up();
                }
                led += usize::from(handle.serving().is_some() && !cut_off);
                let view = group.view(handle);
                let is_only = view.voters == [self.router.node_id()];
                self.journal.set_only_replica(view.shard, is_only);
                lags.add(&view.followers);
                let committed = view.applied_index.filter(|_| view.serving);
                let synced = self.journal.synced_index(view.shard);
                is_stalled |= debt.is_overdue(committed, synced);
                let told = committed.or(group.take_news().map(|count| count.saturating_sub(1)));
                let is_stranded = standstill.lasts(told, synced) > silence;
                self.leaders.set_stranded(view.shard, is_stranded);
            }
            self.is_stalled.store(is_stalled, Ordering::Relaxed);
            metrics::set_shards_led(led);
            metrics::set_disk_full(self.journal.is_full());
            for (peer, lag) in &lags.0 {
                metrics::set_lag(*peer, *lag);
            }
        }
    }
}

/// An entry that was committed under this node's lead, and the rounds for which its disk has lacked it. While all
/// disks stand still nothing is committed, and nobody would be a better leader.
#[derive(Debug, Clone, Default)]
struct Debt {
    index: Option<u64>,
    rounds: u32,
}

impl Debt {
    fn is_overdue(&mut self, committed: Option<u64>, synced: Option<u64>) -> bool {
        if synced >= self.index {
            (self.index, self.rounds) = (committed, 0);
        } else {
            self.rounds += 1;
        }
        self.rounds >= STALL_ROUNDS
    }
}

/// The rounds for which a copy has neither grown nor been known to have everything. That this node reaches the leader
/// says nothing: the leader may not reach it, or its disk may take nothing.
#[derive(Debug, Clone, Default)]
struct Standstill {
    synced: Option<u64>,
    rounds: u32,
}

impl Standstill {
    /// `committed` is the last entry that is, if a leader has said so in this round.
    fn lasts(&mut self, committed: Option<u64>, synced: Option<u64>) -> Duration {
        let has_grown = std::mem::replace(&mut self.synced, synced) != synced;
        let goes_on = has_grown || committed.is_some() && committed <= synced;
        self.rounds = if goes_on {
            0
        } else {
            self.rounds.saturating_add(1)
        };
        MONITOR_INTERVAL * self.rounds
    }
}

/// The most entries that a copy on each node lacks; 0 on a node that was heard of and has no copy of
/// what is led here now. Otherwise a gauge would show for ever what was true when the last leader left.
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
                None => Err("the shard is refused here".to_owned()),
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
                None => Err("the shard is refused here".to_owned()),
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
        let mut debt = Debt::default();
        assert!(!(1..=100).any(|round| debt.is_overdue(Some(round + 3), Some(round))));
        assert!((0..STALL_ROUNDS).any(|_| debt.is_overdue(Some(103), Some(100))));
        assert!(!debt.is_overdue(None, Some(103)));
    }

    #[test]
    fn a_copy_stands_still_unless_it_grows_or_is_told_that_it_has_everything() {
        let mut standstill = Standstill::default();
        let mut lasts = |committed, synced| standstill.lasts(committed, Some(synced));
        assert_eq!(
            [lasts(Some(90), 7), lasts(None, 8), lasts(Some(8), 8)],
            [Duration::ZERO; 3]
        );
        assert_eq!(
            [lasts(None, 8), lasts(Some(9), 8)],
            [MONITOR_INTERVAL, MONITOR_INTERVAL * 2]
        );
        assert_eq!(lasts(Some(90), 9), Duration::ZERO);
    }

    #[test]
    fn a_lag_is_the_most_of_a_round_and_ends_with_what_is_led() {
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
