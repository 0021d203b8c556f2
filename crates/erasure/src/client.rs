//! Starts and queries the purges of all shards from any node.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, stream};
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::request::Failure;
use phalanx_answers::erasure::{ErasureStatus, Obstacle, PurgeProgress};
use phalanx_cluster::routing::Router;
use phalanx_cluster::routing::calls::{Limit, Reply};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::completion::ANSWER_TIMEOUT;
use super::protocol::{CONCURRENT_SHARDS, Call, Located};

/// Returns an aggregate's purge status, or `None` if the aggregate is not erased.
///
/// # Errors
/// When the leader of the aggregate's shard, or of the shard that stores the cluster's membership, is unreachable.
pub async fn status(
    router: &Router,
    stream: &StreamName,
    within: Duration,
) -> Result<Option<ErasureStatus>, Failure> {
    let deadline = Instant::now() + within;
    let shard = stream.shard_in(router.layout());
    let locate = |reply| Call::Locate(stream.clone(), reply);
    let records = match router.ask(shard, locate, left(deadline)).await? {
        Located::NotErased => return Ok(None),
        Located::Unlisted(waiting_for) => return Ok(Some(ErasureStatus::new(waiting_for))),
        Located::Listed(records) => records,
    };
    let check = |record: Position| {
        let call = |reply| Call::Check {
            position: record.number,
            timeout: answer_timeout(deadline),
            reply,
        };
        router.ask(record.shard, call, left(deadline))
    };
    let answers = try_join_all(records.into_iter().map(check)).await?;
    let waiting_for = sorted(answers.into_iter().flatten());
    Ok(Some(ErasureStatus::new(waiting_for)))
}

/// Starts a purge of all currently erased aggregates, and returns how many were awaiting one. The purge
/// survives restarts and failovers.
///
/// # Errors
/// When a shard's leader cannot store the request, in which case other shards may have started their purges.
pub async fn purge_now(router: &Router, within: Duration) -> Result<u64, Failure> {
    let deadline = Instant::now() + within;
    let counts = gather(router, Call::Request, deadline).await?;
    Ok(counts.into_iter().sum())
}

/// The purge progress of all shards, without [`views_to_rebuild`](crate::views_to_rebuild).
///
/// # Errors
/// When a shard's leader is unreachable.
pub async fn progress(router: &Router, within: Duration) -> Result<PurgeProgress, Failure> {
    let deadline = Instant::now() + within;
    // Shards are queried `CONCURRENT_SHARDS` at a time, and a hung member can make each group time out. So divide the
    // available time among the groups.
    let groups = router.shards().div_ceil(CONCURRENT_SHARDS as u32).max(1);
    let timeout = ANSWER_TIMEOUT.min(left(deadline) / 2 / groups);
    let shards = gather(router, |reply| Call::Progress(timeout, reply), deadline).await?;
    let mut total = PurgeProgress {
        shards: router.shards(),
        ..PurgeProgress::default()
    };
    for shard in &shards {
        total.erased += shard.erased;
        total.due += shard.due;
        total.blocked += shard.blocked;
        total.shards_purged += u32::from(shard.waiting_for.is_empty());
    }
    total.waiting_for = sorted(shards.into_iter().flat_map(|shard| shard.waiting_for));
    Ok(total)
}

/// Whether every shard's recorded purges are confirmed complete.
pub async fn is_purged(router: &Router, within: Duration) -> bool {
    let deadline = Instant::now() + within;
    let check = |reply| Call::Check {
        position: u64::MAX,
        timeout: answer_timeout(deadline),
        reply,
    };
    let shards: Result<Vec<Vec<Obstacle>>, Failure> = gather(router, check, deadline).await;
    shards.is_ok_and(|shards| shards.iter().all(Vec::is_empty))
}

/// Sends `call` to the leader of every shard, and returns the replies in shard order. Every shard is called
/// even if one fails.
pub(super) async fn gather<T: DeserializeOwned>(
    router: &Router,
    call: impl FnOnce(Reply<T>) -> Call,
    deadline: Instant,
) -> Result<Vec<T>, Failure> {
    let calls = stream::iter(router.ask_all(call, Limit::Until(deadline)));
    let answers: Vec<Result<T, Failure>> = calls.buffered(CONCURRENT_SHARDS).collect().await;
    answers.into_iter().collect()
}

pub(super) fn left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

/// How long a shard's leader waits for a member's purge state. The wait ends well before `deadline`, so that
/// the leader has time to report an unresponsive member.
fn answer_timeout(deadline: Instant) -> Duration {
    ANSWER_TIMEOUT.min(left(deadline) / 2)
}

fn sorted(obstacles: impl Iterator<Item = Obstacle>) -> Vec<Obstacle> {
    obstacles.collect::<BTreeSet<_>>().into_iter().collect()
}
