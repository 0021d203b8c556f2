//! Copies a source's backup into the logs of a running standby.
//!
//! ```text
//! store -> cut -> rounds -> one batch per shard -> logs -> service, on each leader
//! ```
//!
//! New shard `n` gets records only from its *parent*, source shard `n % source shards`.
//!
//! Invariant: each batch is one log entry that ends with a *mark*, a record of how far the copy has got. A batch is
//! appended only if the mark that it continues from is still the shard's newest. Followers therefore need no other
//! state, and never copy a record twice, even if several run at once.

mod batch;
mod error;
mod finish;
mod history;
mod logs;
mod lost;
mod mark;
mod plan;
mod purge_request;
mod rounds;
mod service;
#[cfg(test)]
mod tests;

use futures_util::future::join;
use phalanx_actors::format::phase::{Origin, PhaseChange};
use phalanx_cluster::routing::Router;

use self::batch::Batch;
use self::error::CopyError;
pub(crate) use self::error::FollowError;
pub(crate) use self::history::{LastCopied, first_copied};
use self::logs::Logs;
pub(crate) use self::mark::Ending;
use self::plan::Plan;
use self::rounds::Rounds;
pub(crate) use self::service::serve;
use crate::store::Store;

#[derive(Debug, Clone)]
pub(crate) struct FollowerDeps {
    pub(crate) router: Router,
    /// The source's backup.
    pub(crate) store: Store,
    pub(crate) origin: Origin,
    /// The standby's timeline.
    pub(crate) timeline: u64,
    pub(crate) split_transactions: bool,
    /// Once any shard's batch reaches this size, the batches of all shards are appended.
    pub(crate) batch_bytes: usize,
}

/// The standby's committed progress. Lists are indexed by source shard.
#[derive(Debug, Clone, Default)]
pub(crate) struct Copied {
    pub(crate) positions: Vec<u64>,
    /// The timestamp of the source record at each of `positions`, or 0 if there is no such record.
    pub(crate) times_us: Vec<i64>,
    /// For each source shard that has been sealed for a switchover, the number that identifies the seal.
    pub(crate) seals: Vec<Option<u64>>,
    /// Whether the initial copy is complete. Never reset.
    pub(crate) has_caught_up: bool,
    /// Whether the source was sealed or lost. This is set once a promotion has begun, and [`Follower::finish`] must
    /// then complete that promotion.
    pub(crate) ending: Option<Ending>,
}

/// Copies the backup in rounds of one batch per shard. After a failed or cancelled call, it reloads its progress
/// from the logs.
#[derive(Debug)]
pub(crate) struct Follower {
    plan: Plan,
    logs: Logs,
    reading: Option<Reading>,
}

#[derive(Debug)]
struct Reading {
    rounds: Box<Rounds>,
    /// Batches prefetched during the previous append.
    next: Result<Option<Vec<Batch>>, CopyError>,
}

impl Follower {
    /// Loads progress from the standby's logs, without contacting the store.
    pub(crate) async fn resume(deps: FollowerDeps) -> Result<Self, FollowError> {
        let plan = Plan {
            store: deps.store,
            origin: deps.origin,
            layout: deps.router.layout().clone(),
            timeline: deps.timeline,
            split_transactions: deps.split_transactions,
            batch_bytes: deps.batch_bytes,
        };
        let source_shards = plan.origin.source_shards;
        if !plan.layout.shards().is_multiple_of(source_shards) {
            return Err(CopyError::Layout { source_shards }.into());
        }
        let mut logs = Logs::new(deps.router, source_shards);
        logs.reload().await?;
        Ok(Self {
            plan,
            logs,
            reading: None,
        })
    }

    pub(crate) fn copied(&self) -> Copied {
        let states = self.logs.states();
        let slowest = mark::slowest_children(states);
        Copied {
            positions: mark::positions(states),
            times_us: slowest.iter().map(|it| it.time_us).collect(),
            seals: slowest
                .iter()
                .map(|it| it.seal.map(|seal| seal.number))
                .collect(),
            has_caught_up: states.iter().all(|it| it.has_caught_up),
            ending: self.logs.end().map(|end| end.ending),
        }
    }

    /// Fails with [`FollowError::Diverged`] if the backup no longer holds the history that was copied.
    pub(crate) async fn check_history(&self) -> Result<(), FollowError> {
        let copied = history::last_copied(&self.plan, self.logs.states());
        Ok(history::check(&self.plan, copied).await?)
    }

    /// Appends the next batches. Returns false if the store has nothing to apply, or a promotion has begun.
    pub(crate) async fn step(&mut self) -> Result<bool, FollowError> {
        let (mut rounds, mut ready) = match self.reading.take() {
            Some(Reading { rounds, next }) => (rounds, next?),
            None => {
                self.logs.reload().await?;
                if self.logs.end().is_some() {
                    return Ok(false);
                }
                let rounds = Box::pin(Rounds::following(&self.plan, self.logs.states()));
                (Box::new(rounds.await?), None)
            }
        };
        if ready.is_none() {
            ready = Box::pin(rounds.poll()).await?;
        }
        let has_round = ready.is_some();
        let next = match ready {
            Some(batches) => {
                let appending = Box::pin(self.logs.append(batches));
                let (appended, next) = join(appending, Box::pin(rounds.next())).await;
                appended?;
                next
            }
            None => Ok(None),
        };
        self.reading = Some(Reading { rounds, next });
        Ok(has_round)
    }

    /// Finishes copying the source's backup, so that the standby can be promoted. `ending` says whether the source was
    /// sealed or lost. If an earlier attempt has stored that choice, the stored value wins, so retries have the same
    /// result. Returns the change that promotes a shard.
    pub(crate) async fn finish(&mut self, ending: Ending) -> Result<PhaseChange, FollowError> {
        self.reading = None;
        self.logs.reload().await?;
        let ending = self.logs.end().map_or(ending, |end| end.ending);
        let promotion = Box::pin(finish::run(&self.plan, &mut self.logs, ending)).await?;
        Ok(match ending {
            Ending::Drill => PhaseChange::Drill(promotion),
            Ending::Sealed | Ending::Lost => PhaseChange::Promote(promotion),
        })
    }
}
