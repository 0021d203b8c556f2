//! Creates a named restore point.
//!
//! Invariant: a point is written only after every shard's leader has uploaded and checked its records up to that
//! point. Those records must be in the same store as the point.

use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use phalanx_actors::names::ShardId;
use phalanx_actors::request::Failure;
use phalanx_answers::backup::ShardStatus;
use phalanx_base::util::Backoff;
use tokio::time::Instant;

use super::leaders::{CONCURRENT_CALLS, StatusRequest};
use super::sharing;
use super::worker::Worker;
use crate::error::BackupError;
use crate::objects::{self, Point};

/// Why creating a restore point failed.
#[derive(Debug, thiserror::Error)]
pub enum PointError {
    #[error("this node has no backup.url")]
    Off,
    #[error("this cluster was made with `--drill`, so it writes no backup")]
    Drill,
    #[error("the restore point `{0}` already exists and cannot be changed; choose another name")]
    NameTaken(String),
    #[error("shard {shard} is not fully backed up yet: {reason}")]
    Behind { shard: ShardId, reason: String },
    #[error("{0}")]
    Leader(Failure),
    #[error(transparent)]
    Store(#[from] BackupError),
}

pub(super) async fn make(
    worker: &Worker,
    name: &str,
    within: Duration,
) -> Result<Point, PointError> {
    let router = &worker.leaders.router;
    let (time, deadline) = (router.now(), Instant::now() + within);
    let heads = stream::iter(0..router.shards());
    let heads = heads.map(|shard| router.head(shard, within));
    let heads = heads.buffered(CONCURRENT_CALLS).try_collect().await;
    let positions: Vec<u64> = heads.map_err(PointError::Leader)?;
    let flushes = stream::iter((0..).zip(positions.clone()));
    let flushes = flushes.map(|(shard, position)| flush(worker, shard, position, deadline));
    flushes
        .buffered(CONCURRENT_CALLS)
        .try_collect::<()>()
        .await?;
    let point = Point {
        name: name.to_owned(),
        timeline: worker.timeline.start(),
        time,
        positions,
    };
    let object = Point::name(point.timeline, name);
    if !worker.store.create(&object, objects::seal(&point)).await? {
        return Err(PointError::NameTaken(point.name));
    }
    Ok(point)
}

/// Waits until the shard is backed up to the given position.
async fn flush(
    worker: &Worker,
    shard: ShardId,
    needed: u64,
    deadline: Instant,
) -> Result<(), PointError> {
    let query = StatusRequest {
        needed,
        check: true,
        stored: None,
    };
    let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(200));
    let mut reported = None;
    loop {
        let within = deadline.saturating_duration_since(Instant::now());
        let report = worker.leaders.status(shard, query, within).await;
        let reason = match report.map(|report| report.status) {
            Ok(ShardStatus {
                error: Some(error), ..
            }) => reported.insert(error).clone(),
            Ok(status) if status.stored >= Some(needed) => {
                match require_seen(worker, &status, needed).await {
                    Ok(()) => return Ok(()),
                    Err(error) => reported.insert(error.to_string()).clone(),
                }
            }
            Ok(status) => format!("{} events have not been copied yet", status.lag.events),
            // The last call may time out; prefer the earlier, more specific error.
            Err(failure) => reported.take().unwrap_or(failure.detail),
        };
        let pause = backoff.next();
        // Give up unless another call has time to finish.
        if Instant::now() + pause * 2 >= deadline {
            return Err(PointError::Behind { shard, reason });
        }
        tokio::time::sleep(pause).await;
    }
}

/// Checks that this node sees the shard's backup up to `position`. The leader's own check, that all members use the
/// same backup store, is not enough: it skips members that do not answer in time.
async fn require_seen(
    worker: &Worker,
    status: &ShardStatus,
    position: u64,
) -> Result<(), BackupError> {
    let (folder, me) = (worker.folder(status.shard), worker.leaders.router.node_id());
    if status.leader != me && Box::pin(sharing::lacks(&folder, position)).await? {
        return Err(sharing::unshared(&folder, status.leader, me));
    }
    Ok(())
}
