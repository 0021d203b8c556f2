//! Monitors a standby while it copies its source cluster. Reads the source's heartbeats, looks for objections to a
//! promotion, and reports progress to the source.

use std::time::Duration;

use futures_util::future::join3;
use phalanx_actors::format::phase::{Origin, Phase};
use phalanx_actors::names::ShardId;
use phalanx_base::settings::StandbySettings;
use phalanx_base::util::log_throttle::LogThrottle;
use tokio::time::{sleep, timeout};

use super::context::{Context, IDLE_INTERVAL};
use super::differences;
use super::lag::Heartbeats;
use super::objections::{self, Inspection, Objection};
use crate::error::BackupError;
use crate::standbys::Report;

const POLLS_PER_REPORT: u32 = 5;
/// The longest time between reports. It is well below the time after which the source considers a silent standby
/// failing.
pub(super) const MAX_REPORT_INTERVAL: Duration = Duration::from_secs(30);
const STALL_TIME: Duration = Duration::from_secs(10);

/// Standby failures other than copy errors.
#[derive(Debug, thiserror::Error)]
pub(super) enum MonitorError {
    #[error("{}", StandbySettings::rename_keys(.0))]
    Store(#[from] BackupError),
    #[error("the store in standby.from is not responding")]
    Stalled,
    #[error(transparent)]
    Objection(#[from] Objection),
    #[error(
        "shard {0} is not a standby shard: a standby must start from empty nodes that all have [standby]. Remove \
         that section, or start with empty data directories"
    )]
    Serving(ShardId),
}

/// Runs until cancelled.
pub(super) async fn run(context: &Context) {
    join3(
        Box::pin(keep_reading_lag(context)),
        Box::pin(keep_reporting(context)),
        Box::pin(keep_confirming_purges(context)),
    )
    .await;
}

/// Waits until this node leads shard 0 of an initialized standby.
async fn wait_until_driver(context: &Context) -> Origin {
    loop {
        if is_driver(context)
            && let Some(origin) = context.read(|it| it.origin)
        {
            return origin;
        }
        sleep(IDLE_INTERVAL).await;
    }
}

fn is_driver(context: &Context) -> bool {
    let leadership = context.router.local_leadership(0);
    leadership.is_some_and(|it| it.phase().is_standby())
}

fn report_interval(context: &Context) -> Duration {
    (context.poll_interval() * POLLS_PER_REPORT).min(MAX_REPORT_INTERVAL)
}

async fn keep_reading_lag(context: &Context) {
    loop {
        let origin = wait_until_driver(context).await;
        // A read error can be ignored: the old heartbeats then stay, so the reported lag grows.
        if let Ok(heartbeats) = Heartbeats::read(context, origin).await {
            let now_us = context.router.now().as_microsecond();
            context.update(|it| it.lag.hear(heartbeats, now_us));
        }
        sleep(context.poll_interval()).await;
    }
}

/// Tracks how far the standby has completed its purges. The positions are read before `is_purged` is called, so that
/// its answer covers every purge record up to them.
async fn keep_confirming_purges(context: &Context) {
    loop {
        wait_until_driver(context).await;
        let positions = context.read(|it| it.copied.positions.clone());
        if context.read(|it| it.purged != positions) && context.host.is_purged().await {
            context.update(|it| it.purged = positions);
        }
        sleep(report_interval(context)).await;
    }
}

async fn keep_reporting(context: &Context) {
    let throttle = LogThrottle::default();
    loop {
        let origin = wait_until_driver(context).await;
        // Do not cancel and retry a stalled request: on a hung mount, each retry would block another thread.
        let mut round = Box::pin(report(context, origin));
        let reported = match timeout(STALL_TIME, &mut round).await {
            Ok(reported) => reported,
            Err(_) => {
                context.update(|it| it.monitor_error = Some(MonitorError::Stalled.to_string()));
                round.await
            }
        };
        let monitor_error = reported.err().map(|it| it.to_string());
        if let Some(error) = &monitor_error
            && throttle.should_log("failing")
        {
            phalanx_base::warn!(%error, "the standby is failing");
        }
        context.update(|it| it.monitor_error = monitor_error);
        // Stop waiting as soon as `Progress` is reset. A reset clears `is_owner`, and the standby copies nothing until
        // this loop sets it again.
        let reset = async {
            while context.read(|it| it.is_owner || it.monitor_error.is_some()) {
                sleep(IDLE_INTERVAL).await;
            }
        };
        let _due = timeout(report_interval(context), reset).await;
    }
}

async fn report(context: &Context, origin: Origin) -> Result<(), MonitorError> {
    let Inspection {
        standby,
        seal,
        objections,
    } = objections::inspect(context, origin).await?;
    let first = objections.first().cloned();
    let is_owner = standby.is_some();
    let has_won = is_owner && seal.successor == Some(context.as_successor(origin));
    if has_won || context.read(|it| it.is_owner) != is_owner {
        context.wake.notify_one();
    }
    context.update(|it| {
        (it.is_owner, it.objections) = (is_owner, objections);
        it.won_seal = has_won.then_some(seal.number).or(it.won_seal);
        it.monitor_error = first.as_ref().map(ToString::to_string);
    });
    let checked = first.map_or(Ok(()), |it| Err(it.into()));
    let Some(standby) = standby else {
        return checked;
    };
    context.host.check_code().await;
    Box::pin(differences::refresh(context, origin)).await?;
    let summary = context.summary(Phase::Standby(origin));
    // Never report less purge progress than an earlier leader did.
    let mut purged = context.read(|it| it.purged.clone());
    purged.resize(origin.source_shards as usize, 0);
    for (shard, position) in (0..).zip(&mut purged) {
        *position = standby.purged(shard).max(*position);
    }
    let report = Report {
        timeline: standby.registration.timeline,
        state: summary.state(),
        cause: summary.cause,
        time: context.router.now(),
        current_as_of_us: summary.current_as_of_us,
        purged,
        findings: summary.findings,
    };
    if is_driver(context) {
        let folder = context.folder(origin);
        folder.report(&standby.name, &report).await?;
    }
    checked
}
