//! Replaces this node's corrupt replicas, provided that other members have healthy ones.
//!
//! A corrupt replica must not be repaired in place, or emptied while its group still counts it:
//! entries that it acknowledged could be lost. So it is treated like a replica that moves. The
//! rebalancer removes it from its group, which ends the group here; then it is discarded, and a new, blank group starts
//! and catches up like a new member. Discarding waits until the shard's leader shows that it no
//! longer counts this node ([`ClusterManager::discardable`]). Repeated repairs back off, because a
//! disk that corrupts everything should not hold replicas. `moved` discards intact replicas in
//! the same way once they have moved to other nodes.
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

/// How often damaged copies are looked at.
const REPAIR_INTERVAL: Duration = GRANULARITY.saturating_mul(2);
/// The pause before a replica is discarded again, by how often it was before.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(15), Duration::from_secs(600));
/// A copy that was whole for so long has no history.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(3600);

/// Where a copy stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Waits until nobody counts on it, and for its pause.
    Waiting,
    /// It is empty and has no group yet.
    Empty,
    /// It has a new group, which is nobody's yet.
    Blank,
    /// It gets the log.
    Learning,
    /// It counts again.
    Whole,
}

/// A copy that is or was damaged.
#[derive(Debug, Clone, Copy)]
struct Case {
    stage: Stage,
    found: Instant,
    /// How often it was thrown away, and when it was the last time.
    times: u32,
    thrown: Option<Instant>,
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
    cases: BTreeMap<ShardId, Case>,
    moved: MovedReplicas,
    /// What new groups need, and the deletion of a database; ends with this.
    tasks: JoinSet<()>,
}

impl Case {
    fn new(now: Instant) -> Self {
        Self {
            stage: Stage::Waiting,
            found: now,
            times: 0,
            thrown: None,
        }
    }

    /// Damage was found again.
    fn again(&mut self, now: Instant) {
        let forgiven = self
            .thrown
            .is_none_or(|thrown| now - thrown > BACKOFF_RESET_AFTER);
        if forgiven {
            self.times = 0;
        }
        self.stage = Stage::Waiting;
        self.found = now;
    }

    fn is_due(&self, now: Instant) -> bool {
        let pause = BACKOFF.after(self.times);
        self.thrown.is_none_or(|thrown| now - thrown >= pause)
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

    /// Repairs what is damaged, until it is dropped.
    pub(super) async fn run(mut self) {
        let mut rounds = AlignedInterval::every(REPAIR_INTERVAL);
        if self.journal.has_set_aside() {
            let delete = delete_set_aside(self.journal.clone(), Arc::clone(&self.manager));
            self.spawn("repair-cleanup", delete);
        }
        loop {
            rounds.next().await;
            while self.tasks.try_join_next().is_some() {}
            self.look();
            self.throw_away().await;
            self.begin_anew().await;
            self.follow();
            Box::pin(self.discard_moved()).await;
        }
    }

    fn spawn(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(Tasks::current().supervise(name, task));
    }

    /// Finds copies that are damaged, refused, and without a group.
    fn look(&mut self) {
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
            let case = self.cases.entry(shard).or_insert_with(|| Case::new(now));
            case.again(now);
            let pause_s = BACKOFF.after(case.times).as_secs();
            tracing::warn!(
                shard,
                pause_s,
                "the replica is damaged; it will be discarded once it is removed from its group"
            );
        }
    }

    fn at(&self, stage: Stage) -> Vec<ShardId> {
        let cases = self.cases.iter().filter(|(_, case)| case.stage == stage);
        cases.map(|(shard, _)| *shard).collect()
    }

    fn stage(&mut self, shard: ShardId, stage: Stage) {
        if let Some(case) = self.cases.get_mut(&shard) {
            case.stage = stage;
        }
    }

    async fn throw_away(&mut self) {
        let now = Instant::now();
        let due = |shard: &ShardId| self.cases.get(shard).is_some_and(|case| case.is_due(now));
        let due: Vec<ShardId> = self.at(Stage::Waiting).into_iter().filter(due).collect();
        for (shard, led, end) in self.manager.discardable(&due).await {
            let thrown = self.discard(shard, led, end).await;
            if let Some(case) = self.cases.get_mut(&shard) {
                case.times = case.times.saturating_add(1);
                case.thrown = Some(Instant::now());
            }
            match thrown {
                Ok(()) => {
                    let LeaderHint { node, term } = led;
                    tracing::warn!(
                        shard,
                        leader = node,
                        term,
                        "discarded the damaged replica; its group no longer counted it"
                    );
                    self.stage(shard, Stage::Empty);
                }
                Err(reason) => {
                    tracing::error!(shard, %reason, "failed to discard the damaged replica");
                }
            }
        }
    }

    async fn discard(&self, shard: ShardId, led: LeaderHint, end: LogEnd) -> Result<(), String> {
        let stored = self.journal.read(move |j| j.vote_of_damaged(shard)).await;
        let vote = vote_to_keep(stored.as_deref(), led.node, led.term);
        let vote = vote.map_err(|error| error.to_string())?;
        let note = note_to_keep(end).map_err(|error| error.to_string())?;
        let (sender, receiver) = oneshot::channel();
        let done: Done = Box::new(move |result| {
            // The node may be stopping and not listen any more.
            let _gone = sender.send(result);
        });
        self.journal
            .discard(shard, RetainedState { vote, note }, done);
        match receiver.await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err("the journal stopped".to_owned()),
        }
    }

    /// Starts a group where a copy is empty. It knows nobody until a leader sends it something.
    async fn begin_anew(&mut self) {
        for shard in self.at(Stage::Empty) {
            if self.start_group(shard).await {
                self.stage(shard, Stage::Blank);
            }
        }
    }

    /// Starts the group of a shard that has none. Returns whether it runs.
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
                tracing::error!(shard, %reason, "failed to start a new group");
                false
            }
        }
    }

    /// Tells how far the new copies are.
    fn follow(&mut self) {
        for stage in [Stage::Blank, Stage::Learning] {
            for shard in self.at(stage) {
                let Some(next) = self.progress(shard).filter(|next| *next != stage) else {
                    continue;
                };
                self.stage(shard, next);
                if next == Stage::Learning {
                    tracing::info!(shard, "building a new replica to replace the damaged one");
                    continue;
                }
                let found = self.cases.get(&shard).map(|case| case.found.elapsed());
                let took_s = found.map_or(0, |took| took.as_secs());
                metrics::replica_repaired();
                tracing::info!(shard, took_s, "the replica is repaired");
            }
        }
    }

    fn progress(&self, shard: ShardId) -> Option<Stage> {
        let group = self.groups.get(shard)?;
        let view = group.view(handle_of(&self.shards, shard)?);
        if !group.has_replica() {
            // Memberships that it reads in the log are those of the past.
            return view.last_log_index.map(|_| Stage::Learning);
        }
        let counts = view.voters.contains(&self.manager.me());
        Some(if counts {
            Stage::Whole
        } else {
            Stage::Learning
        })
    }
}

/// Deletes a damaged database once every shard has its copies. Until then it may hold what nobody else has.
async fn delete_set_aside(journal: Journal, manager: Arc<ClusterManager>) {
    let mut has_warned = false;
    while !manager.is_whole().await {
        if journal.is_full() && !std::mem::replace(&mut has_warned, true) {
            tracing::error!(
                "there is no space for new replicas beside the database that was set aside; move \
                 the directory `damaged` out of the data directory to another disk"
            );
        }
        tokio::time::sleep(REPAIR_INTERVAL).await;
    }
    match blocking::run(move || journal.delete_set_aside()).await {
        Ok(()) => {
            tracing::info!("every shard is repaired; deleted the database that was set aside")
        }
        Err(error) => tracing::warn!(%error, "failed to delete the database that was set aside"),
    }
}

fn handle_of(shards: &[ShardHandle], shard: ShardId) -> Option<&ShardHandle> {
    shards.get(usize::try_from(shard).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_thrown_away_at_once_and_then_ever_more_rarely() {
        let seconds: Vec<u64> = (0..9).map(|times| BACKOFF.after(times).as_secs()).collect();
        assert_eq!(seconds, [0, 15, 30, 60, 120, 240, 480, 600, 600]);
        assert_eq!(BACKOFF.after(u32::MAX), Duration::from_secs(600));
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_that_was_whole_for_long_has_no_history() {
        let mut case = Case::new(Instant::now());
        assert!(case.is_due(Instant::now()));
        (case.times, case.thrown) = (3, Some(Instant::now()));
        tokio::time::advance(Duration::from_secs(59)).await;
        case.again(Instant::now());
        assert!(!case.is_due(Instant::now()), "it waits a minute");
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(case.is_due(Instant::now()));
        tokio::time::advance(BACKOFF_RESET_AFTER).await;
        case.again(Instant::now());
        assert_eq!(case.times, 0);
    }
}
