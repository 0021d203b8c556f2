//! Replaces this node's corrupt replicas, provided that other members have healthy ones.
//!
//! A corrupt replica must not be repaired in place, or emptied while it is still a member of its Raft group, because
//! entries that it acknowledged could be lost. So it is treated like a replica that moves to another node. The
//! rebalancer removes it from the group, which stops the group on this node. Once the shard's leader confirms the
//! removal ([`ClusterManager::discardable`]), the replica is discarded. A new, blank group then starts and catches up
//! like a new member.
//!
//! Repeated repairs back off, because a disk that corrupts everything should not hold replicas. The module `moved`
//! discards intact replicas in the same way once they have moved to other nodes.
//!
//! Invariant: a replica is discarded only after its group has stopped, and written again only after
//! it is completely deleted.

mod moved;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::names::ShardId;
use phalanx_actors::runtime::shard::ShardHandle;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_base::util::Backoff;
use phalanx_base::util::aligned_interval::{AlignedInterval, GRANULARITY};
use phalanx_base::util::blocking;
use phalanx_cluster::manager::ClusterManager;
use phalanx_journal::{Done, Journal, RetainedState};
use phalanx_net::leader_cache::{LeaderCache, LeaderHint};
use phalanx_net::metrics;
use phalanx_net::status::LogEnd;
use phalanx_replication::group::service::RaftCalls;
use phalanx_replication::storage::fence::{note_to_keep, vote_to_keep};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::moved::MovedReplicas;
use super::starter::GroupStarter;

const REPAIR_INTERVAL: Duration = GRANULARITY.saturating_mul(2);
/// The delay between repeated discards of a replica.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(15), Duration::from_secs(600));
/// The backoff resets this long after the last discard.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(3600);

/// The progress of a replica's repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The replica waits until it is removed from its Raft group and the backoff delay has passed.
    Waiting,
    /// The replica was discarded, and no new Raft group has started yet.
    Empty,
    /// The new Raft group has received no entries.
    Blank,
    /// Catching up as a learner.
    Learning,
    /// The replica is a voter again.
    Repaired,
}

/// A replica that is or was damaged.
#[derive(Debug, Clone, Copy)]
struct RepairState {
    stage: Stage,
    found_at: Instant,
    /// The number of attempts to discard the replica since the backoff was reset.
    discards: u32,
    discarded_at: Option<Instant>,
}

/// Tracks this node's corrupt replicas and decides when to discard each.
#[derive(Debug)]
pub(crate) struct Repair {
    journal: Journal,
    starter: GroupStarter,
    groups: Arc<RaftCalls>,
    shards: Vec<ShardHandle>,
    manager: Arc<ClusterManager>,
    leaders: Arc<LeaderCache>,
    cases: BTreeMap<ShardId, RepairState>,
    moved: MovedReplicas,
    /// The tasks of new groups, and the deletion of a damaged database. Aborted on drop.
    tasks: JoinSet<()>,
}

impl RepairState {
    fn new(now: Instant) -> Self {
        Self {
            stage: Stage::Waiting,
            found_at: now,
            discards: 0,
            discarded_at: None,
        }
    }

    /// Starts the repair over, because the replica was found damaged again.
    fn restart(&mut self, now: Instant) {
        let resets_backoff = self
            .discarded_at
            .is_none_or(|discarded_at| now - discarded_at > BACKOFF_RESET_AFTER);
        if resets_backoff {
            self.discards = 0;
        }
        self.stage = Stage::Waiting;
        self.found_at = now;
    }

    fn is_due(&self, now: Instant) -> bool {
        let pause = BACKOFF.after(self.discards);
        self.discarded_at
            .is_none_or(|discarded_at| now - discarded_at >= pause)
    }
}

impl Repair {
    pub(super) fn new(
        journal: Journal,
        starter: GroupStarter,
        groups: Arc<RaftCalls>,
        shards: Vec<ShardHandle>,
        manager: Arc<ClusterManager>,
        leaders: Arc<LeaderCache>,
        keep_moved_for: Duration,
    ) -> Self {
        Self {
            journal,
            starter,
            groups,
            shards,
            manager,
            leaders,
            cases: BTreeMap::new(),
            moved: MovedReplicas::new(keep_moved_for),
            tasks: JoinSet::new(),
        }
    }

    /// Runs until cancelled.
    pub(super) async fn run(mut self) {
        let mut rounds = AlignedInterval::every(REPAIR_INTERVAL);
        if self.journal.has_set_aside() {
            let delete = delete_set_aside(self.journal.clone(), Arc::clone(&self.manager));
            self.spawn("repair-cleanup", delete);
        }
        loop {
            rounds.next().await;
            while self.tasks.try_join_next().is_some() {}
            self.find_damaged();
            self.discard_due().await;
            self.start_new_groups().await;
            self.track_progress();
            Box::pin(self.discard_moved()).await;
        }
    }

    fn spawn(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(Tasks::current().supervise(name, task));
    }

    /// Finds damaged replicas that are out of service and whose Raft group has stopped.
    fn find_damaged(&mut self) {
        let now = Instant::now();
        for handle in &self.shards {
            let shard = handle.shard();
            let ended = handle.refusal().is_some() && self.groups.get(shard).is_none();
            if !ended || !self.journal.is_damaged(shard) {
                continue;
            }
            let known = self.cases.get(&shard);
            if known.is_some_and(|case| case.stage == Stage::Waiting) {
                continue;
            }
            let case = self
                .cases
                .entry(shard)
                .or_insert_with(|| RepairState::new(now));
            case.restart(now);
            let pause_s = BACKOFF.after(case.discards).as_secs();
            tracing::warn!(
                shard,
                pause_s,
                "the replica is damaged; it will be discarded once this node is removed from the shard's Raft group"
            );
        }
    }

    fn shards_at(&self, stage: Stage) -> Vec<ShardId> {
        let cases = self.cases.iter().filter(|(_, case)| case.stage == stage);
        cases.map(|(shard, _)| *shard).collect()
    }

    fn set_stage(&mut self, shard: ShardId, stage: Stage) {
        if let Some(case) = self.cases.get_mut(&shard) {
            case.stage = stage;
        }
    }

    async fn discard_due(&mut self) {
        let now = Instant::now();
        let due = |shard: &ShardId| self.cases.get(shard).is_some_and(|case| case.is_due(now));
        let due: Vec<ShardId> = self
            .shards_at(Stage::Waiting)
            .into_iter()
            .filter(due)
            .collect();
        for (shard, hint, end) in self.manager.discardable(&due).await {
            let outcome = self.discard(shard, hint, end).await;
            if let Some(case) = self.cases.get_mut(&shard) {
                case.discards = case.discards.saturating_add(1);
                case.discarded_at = Some(Instant::now());
            }
            match outcome {
                Ok(()) => {
                    let LeaderHint { node, term } = hint;
                    tracing::warn!(
                        shard,
                        leader = node,
                        term,
                        "discarded the damaged replica; it had been removed from its Raft group"
                    );
                    self.set_stage(shard, Stage::Empty);
                }
                Err(reason) => {
                    tracing::error!(shard, %reason, "failed to discard the damaged replica");
                }
            }
        }
    }

    async fn discard(&self, shard: ShardId, hint: LeaderHint, end: LogEnd) -> Result<(), String> {
        let stored = self.journal.read(move |j| j.vote_of_damaged(shard)).await;
        let vote = vote_to_keep(stored.as_deref(), hint.node, hint.term);
        let vote = vote.map_err(|error| error.to_string())?;
        let note = note_to_keep(end).map_err(|error| error.to_string())?;
        let (sender, receiver) = oneshot::channel();
        let done: Done = Box::new(move |result| {
            // The receiver is gone if the node is stopping.
            let _gone = sender.send(result);
        });
        self.journal
            .discard(shard, RetainedState { vote, note }, done);
        match receiver.await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err("the journal stopped".to_owned()),
        }
    }

    /// Starts a blank Raft group for each discarded replica. The group learns its membership from the leader.
    async fn start_new_groups(&mut self) {
        for shard in self.shards_at(Stage::Empty) {
            if self.start_group(shard).await {
                self.set_stage(shard, Stage::Blank);
            }
        }
    }

    /// Starts a shard's missing Raft group. Returns whether that succeeded.
    async fn start_group(&mut self, shard: ShardId) -> bool {
        let Some(handle) = handle_of(&self.shards, shard).cloned() else {
            return false;
        };
        match self.starter.start(shard, &[]).await {
            Ok(group) => {
                self.spawn("leadership", Arc::clone(&group).watch(handle.clone()));
                let leaders = Arc::clone(&self.leaders);
                self.spawn("leader-report", Arc::clone(&group).report(leaders));
                self.groups.add(group);
                handle.accept();
                true
            }
            Err(reason) => {
                tracing::error!(shard, %reason, "failed to start a new Raft group");
                false
            }
        }
    }

    /// Updates and logs the stage of each new replica.
    fn track_progress(&mut self) {
        for stage in [Stage::Blank, Stage::Learning] {
            for shard in self.shards_at(stage) {
                let Some(next) = self.progress(shard).filter(|next| *next != stage) else {
                    continue;
                };
                self.set_stage(shard, next);
                if next == Stage::Learning {
                    tracing::info!(shard, "building a new replica to replace the damaged one");
                    continue;
                }
                let elapsed = self.cases.get(&shard).map(|case| case.found_at.elapsed());
                let took_s = elapsed.map_or(0, |took| took.as_secs());
                metrics::replica_repairs().increment(1);
                tracing::info!(shard, took_s, "the replica is repaired");
            }
        }
    }

    fn progress(&self, shard: ShardId) -> Option<Stage> {
        let group = self.groups.get(shard)?;
        let view = group.view(handle_of(&self.shards, shard)?);
        if !group.has_replica() {
            // If the log has entries, this node is a learner even though the group's membership omits it: while
            // catching up, it first replays old memberships that may not include it.
            return view.last_log_index.map(|_| Stage::Learning);
        }
        let counts = view.voters.contains(&self.manager.me());
        Some(if counts {
            Stage::Repaired
        } else {
            Stage::Learning
        })
    }
}

/// Deletes a damaged database once every shard is fully replicated. Until then it may hold data that exists nowhere
/// else.
async fn delete_set_aside(journal: Journal, manager: Arc<ClusterManager>) {
    let mut has_warned = false;
    while !manager.is_whole().await {
        if journal.is_full() && !std::mem::replace(&mut has_warned, true) {
            tracing::error!(
                "the disk is too full to rebuild the replicas, and still holds the old, damaged database; move \
                 the directory `damaged` out of the data directory to another disk"
            );
        }
        tokio::time::sleep(REPAIR_INTERVAL).await;
    }
    match blocking::run(move || journal.delete_set_aside()).await {
        Ok(()) => {
            tracing::info!("every shard is repaired; deleted the old, damaged database")
        }
        Err(error) => {
            tracing::warn!(%error, "failed to delete the old, damaged database")
        }
    }
}

fn handle_of(shards: &[ShardHandle], shard: ShardId) -> Option<&ShardHandle> {
    shards.get(usize::try_from(shard).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_discards_back_off() {
        let seconds: Vec<u64> = (0..9)
            .map(|discards| BACKOFF.after(discards).as_secs())
            .collect();
        assert_eq!(seconds, [0, 15, 30, 60, 120, 240, 480, 600, 600]);
        assert_eq!(BACKOFF.after(u32::MAX), Duration::from_secs(600));
    }

    #[tokio::test(start_paused = true)]
    async fn the_backoff_resets_long_after_the_last_discard() {
        let mut case = RepairState::new(Instant::now());
        assert!(case.is_due(Instant::now()));
        (case.discards, case.discarded_at) = (3, Some(Instant::now()));
        tokio::time::advance(Duration::from_secs(59)).await;
        case.restart(Instant::now());
        assert!(!case.is_due(Instant::now()), "it waits a minute");
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(case.is_due(Instant::now()));
        tokio::time::advance(BACKOFF_RESET_AFTER).await;
        case.restart(Instant::now());
        assert_eq!(case.discards, 0);
    }
}
