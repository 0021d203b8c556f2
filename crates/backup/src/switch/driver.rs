//! Drives a standby on the leader of shard 0: initializes its shards, runs the `Follower`, and promotes the
//! standby.
//!
//! `Router::while_leading` cannot be used for this. It waits for the stored event schemas, which the standby has not
//! copied yet. It would also cancel the driver whenever a copied batch ends a shard's term. Every step is safe to
//! repeat, even concurrently.

use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::format::phase::{Origin, Phase, PhaseChange, Promotion};
use phalanx_actors::names::ShardId;
use phalanx_base::util::failpoints::crash_point;
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_cluster::phase;
use tokio::time::{Instant, sleep, timeout};

use super::calls::{CHANGE_TIMEOUT, for_shards, push_role};
use super::context::{Context, FAST_INTERVAL, Goal, IDLE_INTERVAL, Progress};
use super::monitor::{self, MonitorError};
use super::objections::{self, Objection};
use super::succession::{self, failing};
use crate::follower::{Ending, FollowError, Follower, FollowerDeps};
use crate::manifest::Manifest;
use crate::standbys::SourceFolder;

/// How long the driver waits for this node to lead shard 0 again, before it drops its `Follower`.
const LEADERSHIP_TIMEOUT: Duration = Duration::from_secs(2);
/// Transient errors count as a failure after this long.
const MAX_RETRY_TIME: Duration = Duration::from_secs(30);
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// How long a copy step may delay promotion once the source is lost.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until the promotion is complete and recorded in the source's store.
pub(super) async fn run(context: Arc<Context>) {
    let promotion = tokio::select! {
        promotion = Box::pin(drive(&context)) => promotion,
        () = Box::pin(monitor::run(&context)) => return,
    };
    Box::pin(succession::conclude(&context, &promotion)).await;
}

async fn drive(context: &Context) -> Promotion {
    let (mut last_term, throttle) = (None, LogThrottle::default());
    loop {
        if let Some(promotion) = &context.timeline.role().promotion {
            return promotion.clone();
        }
        let leadership = context.router.local_leadership(0);
        let led = leadership.map(|it| (it.term(), it.phase().clone()));
        let Some((term, phase)) = led.filter(|it| it.1.is_standby()) else {
            sleep(IDLE_INTERVAL).await;
            continue;
        };
        if last_term.replace(term) != Some(term) {
            context.update(|it| *it = Progress::default());
        }
        let Err(error) = Box::pin(follow(context, term, phase)).await else {
            continue;
        };
        let since = context.read(|it| it.retrying_since.unwrap_or_else(Instant::now));
        context.update(|it| it.retrying_since = Some(since));
        if matches!(error, FollowError::Retry(_)) && since.elapsed() < MAX_RETRY_TIME {
            pause(context, IDLE_INTERVAL).await;
            continue;
        }
        if throttle.should_log("failing") {
            phalanx_base::warn!(%error, "the standby is failing; retrying");
        }
        context.update(|it| {
            it.error = Some(error.to_string());
            if let FollowError::Diverged(text) = error {
                it.diverged = Some(text);
            }
        });
        pause(context, FAILURE_PAUSE).await;
    }
}

async fn pause(context: &Context, length: Duration) {
    let _woken = timeout(length, context.wake.notified()).await;
}

/// Copies the source's backup until the standby is promoted, or the Raft term of shard 0 is over.
async fn follow(context: &Context, term: u64, phase: Phase) -> Result<(), FollowError> {
    let origin = match context.read(|it| it.origin) {
        Some(origin) => origin,
        None => Box::pin(found(context, phase)).await?,
    };
    let deps = FollowerDeps {
        router: context.router.clone(),
        store: context.store.clone(),
        origin,
        timeline: context.timeline.start(),
        split_transactions: context.settings.split_transactions,
        batch_bytes: context.batch_bytes,
    };
    let mut follower = Box::pin(Follower::resume(deps)).await?;
    let mut next_unseal_check = Instant::now();
    while leads(context, term).await {
        let copied = follower.copied();
        let now_us = context.router.now().as_microsecond();
        context.update(|it| {
            it.copied = copied.clone();
            it.lag.observe_records(&copied, now_us);
        });
        let ending = match (copied.ending, context.goal()) {
            (Some(ending), _) => Some(ending),
            (None, Some(Goal::SourceLost)) => {
                Box::pin(end_without_source(context, origin, &mut follower)).await?
            }
            (None, Some(Goal::Drill)) => {
                Box::pin(end_for_drill(context, origin, &mut follower)).await?
            }
            (None, _) => {
                let planned =
                    succession::planned(context, origin, &follower, &mut next_unseal_check);
                Box::pin(planned).await?.then_some(Ending::Sealed)
            }
        };
        if let Some(ending) = ending {
            let promotion = Box::pin(follower.finish(ending)).await?;
            return Box::pin(promote(context, promotion)).await;
        }
        if !context.read(|it| it.is_owner) || !step(context, &mut follower).await? {
            pause(context, context.pause()).await;
        }
    }
    Ok(())
}

async fn leads(context: &Context, term: u64) -> bool {
    let deadline = Instant::now() + LEADERSHIP_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(leadership) = context.router.local_leadership(0) {
            return leadership.term() == term && leadership.phase().is_standby();
        }
        sleep(FAST_INTERVAL).await;
    }
    false
}

/// Copies the next records from the source's backup. Returns whether there were any to apply.
async fn step(context: &Context, follower: &mut Follower) -> Result<bool, FollowError> {
    let heartbeats = context.read(|it| it.lag.heartbeats.clone());
    let overdue = async {
        while context.goal() != Some(Goal::SourceLost) {
            sleep(IDLE_INTERVAL).await;
        }
        sleep(STEP_TIMEOUT).await;
    };
    let has_applied = tokio::select! {
        stepped = Box::pin(follower.step()) => stepped?,
        () = overdue => return Err(failing(MonitorError::Stalled)),
    };
    let now_us = context.router.now().as_microsecond();
    context.update(|it| {
        (it.copied, it.error, it.retrying_since) = (follower.copied(), None, None);
        (it.has_stepped, it.diverged) = (true, None);
        it.lag.advance(&heartbeats, &it.copied, now_us);
    });
    Ok(has_applied)
}

/// Decides how the standby stops following a lost source cluster. Returns `Sealed` if the source had been sealed
/// against writes and the standby has copied all of its records. Returns `None` if the promotion is refused.
async fn end_without_source(
    context: &Context,
    origin: Origin,
    follower: &mut Follower,
) -> Result<Option<Ending>, FollowError> {
    let seal = match Box::pin(succession::unplanned(context, origin, follower)).await {
        Ok(Some(seal)) => seal,
        Ok(None) => return Ok(Some(Ending::Lost)),
        Err(refusal) => {
            // A sealed source does not count as alive, so decide again if its seal was still to be copied.
            let seals = follower.copied().seals;
            if context.read(|it| it.is_owner) {
                drain(context, follower).await?;
            }
            if follower.copied().seals == seals {
                context.refuse(Goal::SourceLost, refusal);
            }
            return Ok(None);
        }
    };
    drain(context, follower).await?;
    Ok(Some(
        match succession::is_drained(&follower.copied(), seal) {
            true => Ending::Sealed,
            false => Ending::Lost,
        },
    ))
}

/// Returns `None` if the drill is refused.
async fn end_for_drill(
    context: &Context,
    origin: Origin,
    follower: &mut Follower,
) -> Result<Option<Ending>, FollowError> {
    if context.read(|it| it.is_owner) {
        drain(context, follower).await?;
    }
    let checked = Box::pin(succession::check_drill(context, origin, follower)).await;
    let checked = checked.map_err(|refusal| context.refuse(Goal::Drill, refusal));
    Ok(checked.is_ok().then_some(Ending::Drill))
}

/// Copies all that can be read of the backup.
async fn drain(context: &Context, follower: &mut Follower) -> Result<(), FollowError> {
    loop {
        match step(context, follower).await {
            Ok(true) => {}
            Ok(false) | Err(FollowError::Failing(_) | FollowError::Diverged(_)) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

/// Initializes shard 0, then the other shards with the same `Origin`.
async fn found(context: &Context, phase: Phase) -> Result<Origin, FollowError> {
    let timeline = context.timeline.start();
    let origin = match phase {
        Phase::Standby(origin) => origin,
        _ => {
            let origin = Box::pin(new_origin(context)).await.map_err(failing)?;
            let origin = change(context, 0, PhaseChange::Found { timeline, origin }).await?;
            crash_point!("standby::founded");
            phalanx_base::info!(
                timeline,
                source = origin.source,
                "initialized this cluster as a standby"
            );
            origin
        }
    };
    let found = |shard| change(context, shard, PhaseChange::Found { timeline, origin });
    for founded in for_shards(1..context.router.shards(), found).await {
        founded?;
    }
    context.update(|it| it.origin = Some(origin));
    push_role(&context.router).await;
    Ok(origin)
}

/// Finds this standby's source, which is the timeline whose backup folder holds this cluster's registration.
async fn new_origin(context: &Context) -> Result<Origin, MonitorError> {
    let store = &context.store;
    for source in Manifest::list(store).await? {
        let folder = SourceFolder::new(store, source);
        if objections::registered(context, &folder).await?.is_some() {
            let source_shards = Manifest::read(store, source).await?.shards;
            return Ok(Origin {
                source,
                source_shards,
                instance: rand::random(),
            });
        }
    }
    Err(Objection::Unregistered.into())
}

/// Promotes all shards. Shard 0 comes last, because the driver runs only until shard 0 is promoted.
async fn promote(context: &Context, promotion: PhaseChange) -> Result<(), FollowError> {
    let promote = |shard| promote_shard(context, shard, promotion.clone());
    for promoted in for_shards(1..context.router.shards(), promote).await {
        promoted?;
    }
    promote_shard(context, 0, promotion).await?;
    push_role(&context.router).await;
    phalanx_base::info!("promoted the standby");
    Ok(())
}

async fn promote_shard(
    context: &Context,
    shard: ShardId,
    promotion: PhaseChange,
) -> Result<(), FollowError> {
    change(context, shard, promotion).await?;
    crash_point!("switch::shard_promoted");
    Ok(())
}

/// Changes a shard's phase and returns its `Origin`. Fails if the shard has never been part of a standby.
async fn change(
    context: &Context,
    shard: ShardId,
    change: PhaseChange,
) -> Result<Origin, FollowError> {
    let changed = Box::pin(phase::change(
        &context.router,
        shard,
        change,
        CHANGE_TIMEOUT,
    ))
    .await;
    let changed = changed.map_err(|failure| FollowError::Retry(failure.detail))?;
    let origin = match &changed.phase {
        Phase::Standby(origin) => Some(*origin),
        other => other.promotion().map(|it| it.origin),
    };
    origin.ok_or_else(|| failing(MonitorError::Serving(shard)))
}
