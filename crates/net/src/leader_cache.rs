//! Caches the leader of each shard, and which nodes are unresponsive.
//!
//! The cache is updated by the local Raft groups and by the responses of other nodes. Updates from
//! a term older than the known leader's are ignored. The start of an election does not clear the
//! cached leader, because the election may fail while that leader carries on with the other voters.
//!
//! Invariant: a cached leader was the leader in the cached term. Only the Raft group on that node
//! knows whether it still is.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use phalanx_actors::names::ShardId;
use tokio::sync::{Notify, watch};

use super::NodeId;

/// A shard's known leader and term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LeaderInfo {
    /// The leader's term, or the newest known term if there is no leader.
    pub term: u64,
    /// The leader, if known.
    pub leader: Option<NodeId>,
}

impl LeaderInfo {
    /// Whether a leader is known for a term after `term`.
    #[must_use]
    pub fn is_after(self, term: u64) -> bool {
        self.term > term && self.leader.is_some()
    }

    /// The leader with its term.
    #[must_use]
    pub fn led(self) -> Option<LeaderHint> {
        let term = self.term;
        self.leader.map(|node| LeaderHint { node, term })
    }
}

/// The last known leader and term of each shard.
#[derive(Debug)]
pub struct LeaderCache {
    me: NodeId,
    shards: Vec<Slot>,
    silent: RwLock<BTreeSet<NodeId>>,
    /// Counts updates across all shards.
    update_count: AtomicU64,
    changes: metrics::Counter,
    /// Wakes the task that looks for leaders, after a request has found no leader or a wrong one.
    misses: Notify,
}

#[derive(Debug)]
struct Slot {
    known: watch::Sender<LeaderInfo>,
    /// A copy of the leader's id in `known`, for lock-free reads. It is 0 if no leader is known.
    leader: AtomicU64,
    /// The value of the cache's update counter when this shard was last updated.
    last_update: AtomicU64,
    /// Used to detect stale updates; locked while `known` changes.
    observed: Mutex<Observed>,
    voters: RwLock<Voters>,
    /// Whether this node leads the shard but does not hear from a majority of its voters.
    cut_off: AtomicBool,
    /// Whether the local replica still lacks entries that were written while this node was offline.
    behind: AtomicBool,
    /// The local replica has stalled, and may lack entries.
    stranded: AtomicBool,
    /// Set when a request or poll finds no leader, until a leader confirms that it serves.
    in_doubt: AtomicBool,
    /// The number of consecutive status polls in which no node served the shard, and the cached leader during those
    /// polls.
    unserved: Mutex<(u32, LeaderInfo)>,
}

#[derive(Debug, Default)]
struct Observed {
    /// The newest term.
    term: u64,
    /// The newest term with a known leader.
    led: u64,
    /// The local Raft group's last report.
    own: LeaderInfo,
}

impl Observed {
    /// Whether a report of a leader in `term` should replace the cached entry `old`.
    fn supersedes(&self, old: LeaderInfo, term: u64) -> bool {
        term > old.term || old.leader.is_none() && term >= self.led
    }
}

#[derive(Debug)]
struct Voters {
    all: Arc<[NodeId]>,
    /// One voter set, or two during joint consensus. A quorum needs a majority of each.
    sets: Vec<BTreeSet<NodeId>>,
}

impl Voters {
    fn new(sets: Vec<BTreeSet<NodeId>>) -> Self {
        let all: BTreeSet<NodeId> = sets.iter().flatten().copied().collect();
        let all = all.into_iter().collect();
        Self { all, sets }
    }
}

impl LeaderCache {
    /// Creates the cache for node `me`, with no known leaders. `voters` lists each shard's voters.
    #[must_use]
    pub fn new(me: NodeId, voters: Vec<Vec<NodeId>>) -> Self {
        let slot = |voters: Vec<NodeId>| Slot {
            known: watch::Sender::new(LeaderInfo::default()),
            leader: AtomicU64::new(0),
            last_update: AtomicU64::new(0),
            observed: Mutex::default(),
            voters: RwLock::new(Voters::new(vec![voters.into_iter().collect()])),
            cut_off: AtomicBool::new(false),
            behind: AtomicBool::new(false),
            stranded: AtomicBool::new(false),
            in_doubt: AtomicBool::new(false),
            unserved: Mutex::default(),
        };
        Self {
            me,
            shards: voters.into_iter().map(slot).collect(),
            silent: RwLock::default(),
            update_count: AtomicU64::new(0),
            changes: super::metrics::leader_changes(),
            misses: Notify::new(),
        }
    }

    fn slot(&self, shard: ShardId) -> Option<&Slot> {
        self.shards.get(usize::try_from(shard).ok()?)
    }

    /// The cached leader and term.
    #[must_use]
    pub fn known(&self, shard: ShardId) -> LeaderInfo {
        self.slot(shard)
            .map(|slot| *slot.known.borrow())
            .unwrap_or_default()
    }

    /// Whether `node` is the leader as far as is known. Cheap.
    #[must_use]
    pub fn is_leader(&self, shard: ShardId, node: NodeId) -> bool {
        self.slot(shard)
            .is_some_and(|slot| slot.leader.load(Ordering::Acquire) == node)
    }

    /// Watches the shard's leader. Also notifies when [`Self::is_cut_off`] or [`Self::is_silent`] changes.
    #[must_use]
    pub fn watch(&self, shard: ShardId) -> Option<watch::Receiver<LeaderInfo>> {
        self.slot(shard).map(|slot| slot.known.subscribe())
    }

    /// The newest known term, with or without a leader.
    #[must_use]
    pub fn newest_term(&self, shard: ShardId) -> u64 {
        self.slot(shard).map_or(0, |slot| slot.observed.lock().term)
    }

    /// Records the term and leader that the local Raft group reports. Unlike a peer's hint, such a report can clear the
    /// cached leader.
    pub fn report(&self, shard: ShardId, known: LeaderInfo) {
        self.update(shard, |old, observed| {
            observed.own = known;
            let supersedes = known.leader.is_some() && observed.supersedes(old, known.term);
            (known.term >= old.term || supersedes).then_some(known)
        });
    }

    /// Records a peer's report of who leads the shard. Returns whether the cache changed.
    pub fn hear(&self, shard: ShardId, led: LeaderHint) -> bool {
        let (term, leader) = (led.term, Some(led.node));
        self.update(shard, |old, observed| {
            // Ignore a hint naming this node as leader if a later term is known.
            let is_deposed = led.node == self.me && term < observed.term;
            (observed.supersedes(old, term) && !is_deposed).then_some(LeaderInfo { term, leader })
        })
    }

    /// Whether the leader is known only from peers' hints, for example because the local Raft group no longer
    /// receives messages.
    #[must_use]
    pub fn is_hearsay(&self, shard: ShardId) -> bool {
        self.slot(shard).is_some_and(|slot| {
            let known = slot.known.borrow();
            known.leader.is_some() && slot.observed.lock().own != *known
        })
    }

    fn update(
        &self,
        shard: ShardId,
        decide: impl FnOnce(LeaderInfo, &mut Observed) -> Option<LeaderInfo>,
    ) -> bool {
        let Some(slot) = self.slot(shard) else {
            return false;
        };
        slot.known.send_if_modified(|known| {
            let mut observed = slot.observed.lock();
            let new = decide(*known, &mut observed).unwrap_or(*known);
            if new == *known {
                return false;
            }
            observed.term = observed.term.max(new.term);
            if new.leader.is_some() {
                observed.led = new.term;
                self.changes.increment(1);
            }
            *known = new;
            let number = self.update_count.fetch_add(1, Ordering::Relaxed);
            slot.last_update.store(number, Ordering::Relaxed);
            slot.leader
                .store(new.leader.unwrap_or_default(), Ordering::Release);
            true
        })
    }

    /// The voters of a shard.
    #[must_use]
    pub fn voters(&self, shard: ShardId) -> Arc<[NodeId]> {
        let none = || Arc::from([]);
        self.slot(shard)
            .map_or_else(none, |slot| Arc::clone(&slot.voters.read().all))
    }

    /// Sets the voters of a shard: one set, or both of a joint configuration.
    pub fn set_voters(&self, shard: ShardId, sets: &[BTreeSet<NodeId>]) {
        if let Some(slot) = self.slot(shard)
            && slot.voters.read().sets != sets
        {
            *slot.voters.write() = Voters::new(sets.to_vec());
        }
    }

    /// Whether the voters for which `count` returns `true` form a quorum. Returns `None` if the voters are unknown.
    #[must_use]
    pub fn is_quorum(&self, shard: ShardId, count: impl Fn(NodeId) -> bool) -> Option<bool> {
        let voters = self.slot(shard)?.voters.read();
        let is_majority = |set: &BTreeSet<NodeId>| {
            let mut counted = set.iter().filter(|voter| count(**voter));
            counted.nth(set.len() / 2).is_some()
        };
        (!voters.all.is_empty()).then(|| voters.sets.iter().all(is_majority))
    }

    /// Whether this node leads the shard without hearing from a majority, so that nothing can be
    /// committed here.
    #[must_use]
    pub fn is_cut_off(&self, shard: ShardId) -> bool {
        self.slot(shard)
            .is_some_and(|slot| slot.cut_off.load(Ordering::Relaxed))
    }

    /// Sets [`Self::is_cut_off`].
    pub fn set_cut_off(&self, shard: ShardId, cut_off: bool) {
        if let Some(slot) = self.slot(shard) {
            let changed =
                |_: &mut LeaderInfo| slot.cut_off.swap(cut_off, Ordering::Relaxed) != cut_off;
            slot.known.send_if_modified(changed);
        }
    }

    /// Whether a node has been unresponsive for a lease duration, though still connected.
    #[must_use]
    pub fn is_silent(&self, node: NodeId) -> bool {
        self.silent.read().contains(&node)
    }

    /// Sets [`Self::is_silent`].
    pub fn set_silent(&self, nodes: BTreeSet<NodeId>) {
        if *self.silent.read() == nodes {
            return;
        }
        *self.silent.write() = nodes;
        for slot in &self.shards {
            slot.known.send_modify(|_| {});
        }
    }

    /// Whether the local replica is missing entries that were written while this node was offline.
    #[must_use]
    pub fn is_behind(&self, shard: ShardId) -> bool {
        self.slot(shard)
            .is_some_and(|slot| slot.behind.load(Ordering::Relaxed))
    }

    /// Sets [`Self::is_behind`].
    pub fn set_behind(&self, shard: ShardId, behind: bool) {
        if let Some(slot) = self.slot(shard) {
            slot.behind.store(behind, Ordering::Relaxed);
        }
    }

    /// Whether the local replica has made no progress for a lease duration, and no leader has confirmed that the
    /// replica is up to date.
    #[must_use]
    pub fn is_stranded(&self, shard: ShardId) -> bool {
        self.slot(shard)
            .is_some_and(|slot| slot.stranded.load(Ordering::Relaxed))
    }

    /// Sets [`Self::is_stranded`].
    pub fn set_stranded(&self, shard: ShardId, stranded: bool) {
        if let Some(slot) = self.slot(shard) {
            slot.stranded.store(stranded, Ordering::Relaxed);
        }
    }

    /// Records that a request found no leader or a wrong one. Does nothing if this node is a voter of the shard,
    /// because voters learn the leader through Raft.
    #[doc(hidden)]
    pub fn note_miss(&self, shard: ShardId) {
        if !self.voters(shard).contains(&self.me) {
            self.set_in_doubt(shard, true);
            self.misses.notify_one();
        }
    }

    /// Waits until a [miss](Self::note_miss) has been recorded since the previous call. Supports only one
    /// waiter.
    #[doc(hidden)]
    pub async fn missed(&self) {
        self.misses.notified().await;
    }

    /// Whether a request or poll found no leader, and no leader has since confirmed that it serves.
    #[doc(hidden)]
    pub fn is_in_doubt(&self, shard: ShardId) -> bool {
        self.slot(shard)
            .is_some_and(|slot| slot.in_doubt.load(Ordering::Relaxed))
    }

    /// Sets [`Self::is_in_doubt`].
    #[doc(hidden)]
    pub fn set_in_doubt(&self, shard: ShardId, in_doubt: bool) {
        if let Some(slot) = self.slot(shard) {
            slot.in_doubt.store(in_doubt, Ordering::Relaxed);
        }
    }

    /// Records whether a poll of the members' status found a node that serves the shard.
    #[doc(hidden)]
    pub fn note_served(&self, shard: ShardId, is_served: bool) {
        let known = self.known(shard);
        if let Some(slot) = self.slot(shard) {
            let mut unserved = slot.unserved.lock();
            let before = if unserved.1 == known { unserved.0 } else { 0 };
            let polls = if is_served {
                0
            } else {
                before.saturating_add(1)
            };
            *unserved = (polls, known);
        }
    }

    /// Whether the last two status polls found no node serving the shard, and the cached leader has not changed since.
    /// Two polls are required because a single one could coincide with an election.
    #[doc(hidden)]
    pub fn is_unserved(&self, shard: ShardId) -> bool {
        let unserved = self.slot(shard).map(|slot| *slot.unserved.lock());
        unserved.is_some_and(|(polls, known)| polls >= 2 && known == self.known(shard))
    }

    /// The shards that `node` is known to lead, longest-held first.
    #[must_use]
    pub fn led_by(&self, node: NodeId) -> Vec<ShardId> {
        let shards = (0..).zip(&self.shards);
        let led = shards.filter(|(_, slot)| slot.leader.load(Ordering::Acquire) == node);
        let mut led: Vec<_> = led.collect();
        led.sort_by_cached_key(|(_, slot)| slot.last_update.load(Ordering::Relaxed));
        led.into_iter().map(|(shard, _)| shard).collect()
    }
}

/// A shard's leader and term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct LeaderHint {
    /// The leader.
    pub node: NodeId,
    /// Its term.
    pub term: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(term: u64, leader: Option<NodeId>) -> LeaderInfo {
        LeaderInfo { term, leader }
    }

    #[test]
    fn news_of_an_older_term_are_no_news() {
        let leaders = LeaderCache::new(3, vec![vec![1, 2, 3]]);
        leaders.report(0, known(4, Some(2)));
        assert!(!leaders.hear(0, LeaderHint { node: 3, term: 3 }));
        assert!(!leaders.hear(0, LeaderHint { node: 3, term: 4 }));
        assert_eq!(leaders.known(0), known(4, Some(2)));
        assert!(leaders.hear(0, LeaderHint { node: 3, term: 5 }));
        leaders.report(0, known(4, None));
        assert_eq!(leaders.known(0), known(5, Some(3)));
        assert!(leaders.is_leader(0, 3) && !leaders.is_leader(0, 2));
        assert_eq!(leaders.led_by(3), [0]);
    }

    #[test]
    fn an_election_makes_the_leader_unknown_until_one_is_heard_of() {
        let leaders = LeaderCache::new(3, vec![vec![1, 2, 3]]);
        let mut watch = leaders.watch(0).unwrap();
        leaders.report(0, known(4, Some(2)));
        leaders.report(0, known(5, None));
        assert_eq!(leaders.known(0).led(), None);
        assert!(watch.has_changed().unwrap());
        watch.borrow_and_update();
        assert!(leaders.hear(0, LeaderHint { node: 1, term: 5 }));
        assert!(watch.has_changed().unwrap());
        assert_eq!(
            leaders.known(0).led(),
            Some(LeaderHint { node: 1, term: 5 })
        );
    }

    #[test]
    fn an_election_that_is_lost_deposes_nobody() {
        let leaders = LeaderCache::new(3, vec![vec![1, 2, 3]]);
        leaders.report(0, known(5, Some(2)));
        leaders.report(0, known(6, None));
        assert!(
            !leaders.hear(0, LeaderHint { node: 1, term: 4 }),
            "node 2 did"
        );
        assert!(
            !leaders.hear(0, LeaderHint { node: 3, term: 5 }),
            "this one knows"
        );
        assert!(leaders.hear(0, LeaderHint { node: 2, term: 5 }));
        assert_eq!(leaders.known(0), known(5, Some(2)));
        assert!(leaders.is_hearsay(0));
        assert_eq!(leaders.newest_term(0), 6);
        leaders.report(0, known(6, Some(3)));
        leaders.report(0, known(7, None));
        assert!(
            !leaders.hear(0, LeaderHint { node: 2, term: 5 }),
            "it was won"
        );
    }

    #[test]
    fn a_quorum_of_a_joint_configuration_is_a_majority_of_both_sets() {
        let leaders = LeaderCache::new(3, vec![vec![]]);
        let is_quorum = |nodes: &[NodeId]| leaders.is_quorum(0, |node| nodes.contains(&node));
        assert_eq!(is_quorum(&[1, 2]), None);
        leaders.set_voters(0, &[[1, 2, 3].into(), [1, 2, 4].into()]);
        assert_eq!(*leaders.voters(0), [1, 2, 3, 4]);
        assert_eq!(is_quorum(&[1, 2]), Some(true));
        assert_eq!(is_quorum(&[1, 3, 4]), Some(true));
        assert_eq!(is_quorum(&[1, 3]), Some(false));
        assert_eq!(is_quorum(&[1, 4]), Some(false));
    }

    #[test]
    fn what_only_others_say_is_hearsay_until_the_own_group_says_it() {
        let leaders = LeaderCache::new(3, vec![vec![1, 2, 3]]);
        assert!(!leaders.is_hearsay(0), "nobody is named");
        leaders.report(0, known(4, Some(2)));
        assert!(!leaders.is_hearsay(0));
        leaders.hear(0, LeaderHint { node: 3, term: 6 });
        assert!(leaders.is_hearsay(0));
        leaders.report(0, known(6, None));
        leaders.hear(0, LeaderHint { node: 3, term: 6 });
        assert!(leaders.is_hearsay(0), "it knows the term, and no leader");
        leaders.report(0, known(6, Some(3)));
        assert!(!leaders.is_hearsay(0));
    }

    #[test]
    fn a_shard_that_does_not_exist_has_no_leader() {
        let leaders = LeaderCache::new(3, vec![vec![1]]);
        leaders.report(9, known(1, Some(1)));
        assert_eq!(leaders.known(9), LeaderInfo::default());
        assert!(leaders.watch(9).is_none());
        assert!(leaders.voters(9).is_empty());
    }
}
