//! Retries, discards and rejects parked effects, on the leader of their shard.
//!
//! A *lane* is a sequence of effects delivered in order. To keep that order, parking one effect parks its
//! successors, and all are unparked together.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_actors::format::effects::cron;
use phalanx_actors::format::effects::{EffectId, PendingEffect, Update};
use phalanx_actors::format::erasure::ERASE_COMMAND;
use phalanx_actors::format::lasting::Outcome;
use phalanx_actors::format::schedule_id;
use phalanx_actors::hidden::SCHEDULE_TYPE;
use phalanx_actors::names::{Position, ShardId};
use phalanx_actors::replay::ports::JournalError;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_journal::{EffectRange, Journal};

use super::client::{Resolution, Resolved, unreadable};
use super::dispatcher::MAX_UPDATES;
use super::service::Effects;

/// The timeout for storing a rejection and replying to the source.
const REJECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The index range of the parked effects in `effect`'s lane, the sequence of effects that are delivered in order.
fn lane(shard: ShardId, effect: &PendingEffect) -> EffectRange {
    let source = &effect.id.source;
    match schedule_id::group(source) {
        Some(group) => EffectRange::parked_under(shard, group),
        None => EffectRange::parked_between(shard, source, &effect.delivery.target),
    }
}

/// Whether an effect that must be delivered before this one is parked.
pub(super) async fn is_behind(
    journal: &Journal,
    shard: ShardId,
    effect: &PendingEffect,
) -> Result<bool, JournalError> {
    if effect.delivery.timer.is_some() {
        return Ok(false);
    }
    let place = |effect: &PendingEffect| (effect.position, effect.id.number);
    // A lane with one source is indexed in delivery order, so checking its first parked effect is enough. A lane that
    // the schedules of one target share is not, so all its parked effects must be checked.
    let is_ordered = schedule_id::group(&effect.id.source).is_none();
    let mut range = lane(shard, effect);
    loop {
        let limit = if is_ordered { 1 } else { 16 };
        let page = journal.fetch_effects(range.clone(), limit).await?;
        if page
            .effects
            .iter()
            .any(|other| place(other) < place(effect))
        {
            return Ok(true);
        }
        match page.next {
            Some(next) if page.has_more && !is_ordered => range = range.starting_at(&next),
            _ => return Ok(false),
        }
    }
}

/// Retries or discards a parked effect. Either way, the effects that were parked behind it are unparked.
pub(super) async fn resolve(
    effects: &Effects,
    leadership: &Leadership,
    id: &EffectId,
    resolution: Resolution,
) -> Result<Resolved, Failure> {
    if resolution == Resolution::Discard && is_scheduled(id) {
        let rejected = reject(effects, leadership, id).await?;
        return Ok(rejected.err().unwrap_or(Resolved::Done));
    }
    let _stopped = effects.interrupt(leadership).await?;
    let effect = match find(&effects.journal, leadership, id).await? {
        Ok(effect) => effect,
        Err(resolved) => return Ok(resolved),
    };
    match resolution {
        Resolution::Retry => unpark(effects, leadership, &[effect]).await?,
        Resolution::Discard => settle(effects, leadership, effect, None).await?,
    }
    Ok(Resolved::Done)
}

/// Retries or discards every parked effect of the shard, and returns how many there were.
///
/// The dispatcher is stopped throughout. Otherwise it could park more effects meanwhile, or deliver an effect as soon
/// as its predecessor is discarded.
pub(super) async fn resolve_all(
    effects: &Effects,
    leadership: &Leadership,
    resolution: Resolution,
) -> Result<u64, Failure> {
    let _stopped = effects.interrupt(leadership).await?;
    let shard = leadership.shard();
    let (mut range, mut count, mut failure) = (EffectRange::parked(shard), 0, None);
    loop {
        let page = effects.journal.fetch_effects(range.clone(), MAX_UPDATES);
        let page = page.await.map_err(unreadable)?;
        let (mut updates, mut outcomes) = (Vec::new(), Vec::new());
        let mut schedules = Vec::new();
        for effect in page.effects {
            match resolution {
                Resolution::Retry => updates.push(unpark_update(effects, effect)),
                Resolution::Discard if is_scheduled(&effect.id) => schedules.push(effect),
                Resolution::Discard => updates.push(removal_update(effects, &effect)),
            }
        }
        let given_up = join_all(schedules.iter().map(|it| give_up(effects, shard, it))).await;
        for (effect, outcome) in schedules.into_iter().zip(given_up) {
            match outcome {
                Ok(outcome) => {
                    updates.push(Update::Settle(effect.id));
                    outcomes.push(outcome.position);
                }
                Err(error) => failure = Some(error),
            }
        }
        count += updates.len() as u64;
        if !updates.is_empty() {
            leadership.update_effects(updates, outcomes).await?;
        }
        match page.next {
            Some(next) if page.has_more => range = range.starting_at(&next),
            _ => return failure.map_or(Ok(count), Err),
        }
    }
}

/// Whether the effect belongs to a scheduled command. Such an effect is rejected instead of discarded, because the
/// schedule must report an outcome.
fn is_scheduled(id: &EffectId) -> bool {
    id.source.aggregate_type() == SCHEDULE_TYPE
}

/// Rejects a parked effect as `given-up`, unless its target has already stored an outcome.
///
/// The dispatcher keeps running while the rejection is stored. A concurrent delivery is harmless, because it uses the
/// same idempotency keys.
pub(super) async fn reject(
    effects: &Effects,
    leadership: &Leadership,
    id: &EffectId,
) -> Result<Result<Outcome, Resolved>, Failure> {
    leadership.barrier().await?;
    let effect = match find(&effects.journal, leadership, id).await? {
        Ok(effect) => effect,
        Err(resolved) => return Ok(Err(resolved)),
    };
    let outcome = give_up(effects, leadership.shard(), &effect).await?;
    let _stopped = effects.interrupt(leadership).await?;
    settle(effects, leadership, effect, Some(outcome.position)).await?;
    Ok(Ok(outcome))
}

async fn give_up(
    effects: &Effects,
    shard: ShardId,
    effect: &PendingEffect,
) -> Result<Outcome, Failure> {
    let giving_up = Box::pin(effects.deliverer.give_up(shard, effect));
    match tokio::time::timeout(REJECT_TIMEOUT, giving_up).await {
        Ok(outcome) => outcome.map_err(|it| still_parked(effects.deliverer.screen(effect, it))),
        Err(_) => Err(still_parked(
            "the effect's target or source aggregate did not answer in time",
        )),
    }
}

fn still_parked(reason: impl std::fmt::Display) -> Failure {
    let detail = format!(
        "failed to confirm the effect's outcome ({reason}). It may have completed, but is still parked; \
            try again"
    );
    Failure::new(FailureKind::OutcomeUnknown, detail)
}

async fn find(
    journal: &Journal,
    leadership: &Leadership,
    id: &EffectId,
) -> Result<Result<PendingEffect, Resolved>, Failure> {
    let effect = journal.fetch_effect(leadership.shard(), id).await;
    let Some(effect) = effect.map_err(unreadable)? else {
        return Ok(Err(Resolved::NotFound));
    };
    if effect.parked.is_some() {
        return Ok(Ok(effect));
    }
    // A restore that undoes an erasure leaves its effect pending and paused, and the operator must be able to stop it.
    let counts = journal.fetch_effect_counts(leadership.shard()).await;
    let is_erasure = effect.delivery.command.name == ERASE_COMMAND;
    Ok(match is_erasure && counts.map_err(unreadable)?.paused {
        true => Ok(effect),
        false => Err(Resolved::NotParked),
    })
}

/// Removes an effect and unparks the effects that were parked behind it. The dispatcher must be stopped.
async fn settle(
    effects: &Effects,
    leadership: &Leadership,
    effect: PendingEffect,
    outcome: Option<Position>,
) -> Result<(), Failure> {
    let updates = vec![removal_update(effects, &effect)];
    (leadership.update_effects(updates, outcome.into_iter().collect())).await?;
    unpark(effects, leadership, &[effect]).await
}

/// The update that removes an effect. For a cron timer, it only skips to the next occurrence.
fn removal_update(effects: &Effects, effect: &PendingEffect) -> Update {
    let (id, now_us) = (effect.id.clone(), effects.timer_time().as_microsecond());
    match effect.delivery.next_due_us(now_us) {
        Some(due_us) => cron::repeat(id, due_us),
        None => Update::Settle(id),
    }
}

/// The update that unparks an effect. A call's `give_up_after_s` is restarted.
fn unpark_update(effects: &Effects, effect: PendingEffect) -> Update {
    effects.deliverer.calls.renew(&effect);
    Update::Unpark(effect.id)
}

/// Unparks these effects and all others in their lanes. The dispatcher must be stopped.
pub(super) async fn unpark(
    effects: &Effects,
    leadership: &Leadership,
    parked: &[PendingEffect],
) -> Result<(), Failure> {
    let (mut updates, mut lanes) = (Vec::new(), HashSet::new());
    for effect in parked {
        let mut lane = lane(leadership.shard(), effect);
        if !lanes.insert(lane.from.clone()) {
            continue;
        }
        loop {
            let room = MAX_UPDATES - updates.len();
            let page = effects.journal.fetch_effects(lane.clone(), room).await;
            let page = page.map_err(unreadable)?;
            updates.extend(
                page.effects
                    .into_iter()
                    .map(|it| unpark_update(effects, it)),
            );
            if updates.len() == MAX_UPDATES {
                (leadership.update_effects(std::mem::take(&mut updates), Vec::new())).await?;
            }
            match page.next {
                Some(next) if page.has_more => lane = lane.starting_at(&next),
                _ => break,
            }
        }
    }
    if updates.is_empty() {
        return Ok(());
    }
    leadership.update_effects(updates, Vec::new()).await
}
