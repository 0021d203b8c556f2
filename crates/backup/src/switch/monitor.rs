//! Monitors a standby while it copies its source cluster. Measures the lag, checks the standby's registration and the
//! source's timeline, and reports progress to the source.

use std::time::Duration;

use futures_util::future::join3;
use phalanx_actors::format::phase::{Origin, Phase};
use phalanx_actors::names::ShardId;
use phalanx_base::settings::StandbySettings;
use phalanx_base::util::log_throttle::LogThrottle;
use tokio::time::{sleep, timeout};

use super::calls::for_shards;
use super::context::{Context, IDLE_INTERVAL};
use crate::error::BackupError;
use crate::manifest::Manifest;
use crate::standbys::{CurrentSeal, Report, Shipped, SourceFolder, Standby};

const POLLS_PER_REPORT: u32 = 5;
/// The longest time between reports. It is well below the time after which the source considers a silent standby
/// failing.
const MAX_REPORT_INTERVAL: Duration = Duration::from_secs(30);
const STALL_TIME: Duration = Duration::from_secs(10);

/// Standby failures other than copy errors.
#[derive(Debug, thiserror::Error)]
pub(super) enum MonitorError {
    #[error("{}", StandbySettings::rename_keys(.0))]
    Store(#[from] BackupError),
    #[error("the store in standby.from is not responding")]
    Stalled,
    #[error(
        "the source's backup has no registration of this standby; check standby.from and standby.name. If the \
         standby was removed with `phalanx standby forget`, empty its data directories and start it again"
    )]
    Unregistered,
    #[error(
        "another standby owns the name `{0}`. Empty this standby's data directories, and start it with another \
         standby.name. If the other standby is gone, you can run `phalanx standby forget {0}` and reuse the name"
    )]
    NameTaken(String),
    #[error(
        "the source has another successor: the standby with timeline {0} has taken over from it. Start a new \
         standby that follows the successor"
    )]
    Succeeded(u64),
    #[error(
        "timeline {0} has begun in the source's backup, so the source may have been restored or recovered. Start \
         a new standby with standby.timeline set to that timeline, or delete the timeline if it is unused"
    )]
    NewTimeline(u64),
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
        let folder = context.folder(origin);
        let read = for_shards(0..origin.source_shards, |shard| folder.shipped(shard)).await;
        let read: Result<Vec<Option<Shipped>>, BackupError> = read.into_iter().collect();
        // A read error can be ignored: `shipped` then keeps its old values, so the reported lag grows.
        if let Ok(shipped) = read {
            context.update(|it| it.lag.shipped = shipped);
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

/// Reads this standby's registration from the source cluster's backup folder.
pub(super) async fn registered(
    context: &Context,
    folder: &SourceFolder,
) -> Result<Option<Standby>, BackupError> {
    let standby = folder.standby(&context.settings.name).await?;
    Ok(standby.filter(|it| it.registration.timeline == context.timeline.start()))
}

async fn report(context: &Context, origin: Origin) -> Result<(), MonitorError> {
    let (folder, name) = (context.folder(origin), &context.settings.name);
    let standby = registered(context, &folder).await?;
    let is_owner = standby.is_some() && folder.claim(name, origin.instance).await?;
    if context.read(|it| it.is_owner) != is_owner {
        context.update(|it| it.is_owner = is_owner);
        context.wake.notify_one();
    }
    let standby = standby.ok_or(MonitorError::Unregistered)?;
    if !is_owner {
        return Err(MonitorError::NameTaken(name.clone()));
    }
    let checked = Box::pin(check_source(context, origin, &standby)).await;
    let mut summary = context.summary(Phase::Standby(origin));
    summary.cause = match &checked {
        Ok(()) => context.read(|it| it.error.clone()),
        Err(monitor_error) => Some(monitor_error.to_string()),
    };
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
    };
    if is_driver(context) {
        folder.report(name, &report).await?;
    }
    checked
}

/// Fails if the source was restored or recovered into a new timeline, or if another standby has taken over from it.
async fn check_source(
    context: &Context,
    origin: Origin,
    standby: &Standby,
) -> Result<(), MonitorError> {
    let CurrentSeal { number, successor } = context.folder(origin).current_seal().await?;
    if let Some(successor) = successor {
        if successor != context.as_successor(origin) {
            return Err(MonitorError::Succeeded(successor.timeline));
        }
        context.update(|it| it.won_seal = Some(number));
        context.wake.notify_one();
    }
    let registration = standby.registration;
    for timeline in Manifest::list(&context.store).await? {
        if ![origin.source, registration.timeline].contains(&timeline)
            && let Ok(manifest) = Manifest::read(&context.store, timeline).await
            && manifest.started > Some(registration.time)
        {
            return Err(MonitorError::NewTimeline(timeline));
        }
    }
    Ok(())
}
