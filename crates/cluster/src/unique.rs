//! Keeps values unique across shards. The crate's README has the design.

mod claims;
pub mod forgetting;
mod lookup;
mod pass;
mod progress;
mod status;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::model::CommandModel;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_actors::runtime::unique::{Claims, Gain, IdFilter, UniqueCode, Verdict};
use phalanx_answers::modules::UniqueStatus;
use phalanx_base::timeline::Timeline;
use phalanx_journal::Journal;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use self::claims::{Claimed, Holding};
pub use self::progress::PassLog;
use self::progress::{Coverage, Progress};
pub use self::status::status;
use crate::routing::calls::{Bincode, Reply, Replying, ServiceCall};
use crate::routing::{LeaderService, Router};

/// How long a command may block its actors while claiming unique values. Allows for an election.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(4);
/// Values that one command claims concurrently.
const CONCURRENT_CLAIMS: usize = 32;
/// How often a waiting command checks whether the backfill has begun. The backfill claims the unique values of the
/// aggregates that already exist.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Sent as bincode. Add new variants only at the end.
#[derive(Debug, Serialize, Deserialize)]
enum Call {
    /// Whether an aggregate's state still has a claimed value.
    Holds {
        aggregate: StreamName,
        claim: StreamName,
        /// A hash of the requesting leader's unique-value functions.
        signature: u64,
        reply: Reply<Holding>,
    },
    Status(Reply<Vec<UniqueStatus>>),
}

impl ServiceCall for Call {
    const SERVICE: &str = "unique";
    type Codec = Bincode;
}

#[derive(Debug)]
struct Service {
    router: Router,
    journal: Journal,
    progress: Progress,
    lookups: Semaphore,
    asking: Semaphore,
}

/// Starts the tasks that enforce unique values. They run until aborted. Install the stored modules first, because the
/// tasks discard the backfill progress of aggregate types that this node lacks.
pub fn start(
    router: &Router,
    model: &CommandModel,
    journal: Journal,
    timeline: Timeline,
) -> Vec<JoinHandle<()>> {
    let service = Arc::new(Service {
        router: router.clone(),
        journal,
        progress: Progress::new(router.clone(), model.clone(), timeline),
        lookups: Semaphore::new(lookup::MAX_CONCURRENT),
        asking: Semaphore::new(lookup::MAX_ASKING),
    });
    router.serve_leader_calls(Call::SERVICE, Arc::<Service>::downgrade(&service));
    model.take_claims_through(Arc::<Service>::downgrade(&service));
    let spawn = |shard| {
        let service = Arc::clone(&service);
        Tasks::current().spawn("unique-values", async move {
            let lead = |leadership| Box::pin(pass::lead(&service, leadership));
            service.router.while_leading(shard, lead).await;
        })
    };
    (0..router.shards()).map(spawn).collect()
}

impl Service {
    /// Fails unless the backfill has claimed the values of all existing aggregates. If the backfill is only starting,
    /// waits for its first step, because that step completes it for a type with few aggregates.
    async fn require_coverage(&self, code: &UniqueCode) -> Result<(), Failure> {
        if self.progress.coverage(&self.progress.last_read(), code) == Coverage::Complete {
            return Ok(());
        }
        loop {
            let passes = self.progress.read(POLL_INTERVAL).await?;
            match self.progress.coverage(&passes, code) {
                Coverage::Complete => return Ok(()),
                Coverage::Starting => tokio::time::sleep(POLL_INTERVAL).await,
                Coverage::Incomplete => return Err(unavailable(BACKFILL_IN_PROGRESS)),
            }
        }
    }

    async fn take_all(
        &self,
        gains: &[Gain],
        participants: &[StreamName],
        is_dry_run: bool,
    ) -> Result<Verdict, Failure> {
        // Claim the lowest value first and alone. Otherwise two commands that want the same values could each win
        // some of them, and both be rejected.
        let mut order = Vec::from_iter(0..gains.len());
        order.sort_by_key(|index| &gains[*index].value);
        let mut positions: Vec<Option<Position>> = vec![None; gains.len()];
        let (lowest, others) = order.split_at(order.len().min(1));
        let (mut created, mut taken) = (Vec::new(), None);
        for batch in [lowest, others] {
            let mut takes = Vec::new();
            for index in batch {
                takes.push(Box::pin(claims::take(
                    &self.router,
                    &gains[*index],
                    participants,
                    is_dry_run,
                )));
            }
            let results: Vec<Claimed> = stream::iter(takes)
                .buffered(CONCURRENT_CLAIMS)
                .try_collect()
                .await?;
            for (index, claimed) in batch.iter().zip(results) {
                match claimed {
                    Claimed::Granted(None) if !is_dry_run => created.push(&gains[*index]),
                    Claimed::Granted(position) => positions[*index] = position,
                    Claimed::Taken => taken = taken.or(Some(*index)),
                }
            }
            if let Some(index) = taken {
                // A failure changes no answer, since a claim may list an aggregate that lacks the value.
                let giving = created
                    .iter()
                    .map(|gain| claims::give_back(&self.router, gain));
                Box::pin(join_all(giving)).await;
                return Ok(Verdict::Taken(index));
            }
        }
        Ok(Verdict::Granted(positions))
    }
}

const BACKFILL_IN_PROGRESS: &str = "the unique values of the existing aggregates are still being indexed; `phalanx doctor` shows the progress";

/// Builds a retryable failure. Its kind is `Overloaded`, because the router would retry `NotReady` until the
/// deadline, blocking the actor each time.
fn unavailable(reason: &str) -> Failure {
    Failure::new(FailureKind::Overloaded, reason)
}

/// Reports a failure to claim a unique value as "nothing was stored". That is true even if the claim's outcome is
/// unknown, because the command's events are dropped.
fn not_stored(failure: Failure) -> Failure {
    if matches!(
        failure.kind,
        FailureKind::StorageFull | FailureKind::Sealed | FailureKind::Standby
    ) {
        return failure;
    }
    let reason = failure.detail.trim_end_matches("; nothing was stored");
    unavailable(&format!(
        "failed to claim a unique value: {reason}; nothing was stored"
    ))
}

impl Claims for Service {
    fn take<'a>(
        &'a self,
        gains: &'a [Gain],
        participants: &'a [StreamName],
        is_dry_run: bool,
    ) -> BoxFuture<'a, Result<Verdict, Failure>> {
        Box::pin(async move {
            let mut reason = BACKFILL_IN_PROGRESS;
            let taking = Box::pin(async {
                for gain in gains {
                    self.require_coverage(&gain.code).await?;
                }
                reason =
                    "a shard that is needed to check the value's uniqueness did not answer in time";
                self.take_all(gains, participants, is_dry_run).await
            });
            let verdict = tokio::time::timeout(CLAIM_TIMEOUT, taking).await;
            verdict
                .unwrap_or_else(|_| Err(unavailable(reason)))
                .map_err(not_stored)
        })
    }

    fn holders<'a>(
        &'a self,
        code: &'a UniqueCode,
        claim: &'a StreamName,
        is_visible: IdFilter<'a>,
    ) -> BoxFuture<'a, Result<Vec<String>, Failure>> {
        Box::pin(lookup::holders(self, code, claim, is_visible))
    }
}

impl LeaderService for Service {
    fn call(&self, leadership: Leadership, request: Bytes) -> Replying<'_> {
        Box::pin(async move {
            match Call::decode(&request)? {
                Call::Holds {
                    aggregate,
                    claim,
                    signature,
                    reply,
                } => {
                    let holding = claims::holding(&leadership, &aggregate, &claim, signature);
                    reply.with(Box::pin(holding).await?)
                }
                Call::Status(reply) => {
                    reply.with(status::collect(&self.progress, &leadership).await?)
                }
            }
        })
    }
}

#[cfg(test)]
mod tests;
