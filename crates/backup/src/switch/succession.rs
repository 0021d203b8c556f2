//! Records a standby as its source's successor.
//!
//! A seal is a record in each shard's log after which the source serves no clients. Invariant: a planned promotion
//! begins only after the standby has applied the seal in all shards, and the backup store names the standby as the
//! successor.

use std::time::Duration;

use phalanx_actors::format::phase::{Origin, Promotion};
use phalanx_answers::standby::StandbyState;
use phalanx_base::util::Backoff;
use phalanx_base::util::failpoints::crash_point;
use tokio::time::{Instant, sleep, timeout};

use super::TICK_INTERVAL;
use super::calls::FIRST_COPY;
use super::context::{Context, Goal};
use super::error::Refusal;
use super::monitor::MonitorError;
use super::objections::{self, Inspection, Objection, WAIVABLE};
use crate::error::BackupError;
use crate::follower::{Copied, FollowError, Follower};
use crate::standbys::{CurrentSeal, Report, Successor};

const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest pause between a successor's attempts to name itself in its source's store.
pub(super) const MAX_ANNOUNCE_PAUSE: Duration = Duration::from_secs(10);
const ANNOUNCE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), MAX_ANNOUNCE_PAUSE);

pub(super) fn failing(monitor_error: MonitorError) -> FollowError {
    FollowError::Failing(monitor_error.to_string())
}

pub(super) fn is_drained(copied: &Copied, seal: u64) -> bool {
    !copied.seals.is_empty() && copied.seals.iter().all(|it| *it == Some(seal))
}

/// Whether a planned promotion may begin. The standby must first apply the seal, the record with which the source
/// stopped serving. Until then, a call at or after the time `next_unseal_check` also checks whether the source has
/// been unsealed, and if so refuses the promotion.
pub(super) async fn planned(
    context: &Context,
    origin: Origin,
    follower: &Follower,
    next_unseal_check: &mut Instant,
) -> Result<bool, FollowError> {
    let copied = &follower.copied();
    // If the backup store already names this standby as the successor, the source cluster can never resume serving. So
    // promote the standby without waiting for a request.
    if context.read(|it| it.won_seal.is_some_and(|seal| is_drained(copied, seal))) {
        return Ok(true);
    }
    let Some(Goal::Seal(seal)) = context.goal() else {
        return Ok(false);
    };
    let (folder, me) = (context.folder(origin), context.as_successor(origin));
    let has_seal = is_drained(copied, seal);
    let mut objections = match has_seal {
        true => inspect(context, origin, follower).await?.objections,
        false => context.known_objections(),
    };
    // Another successor has a refusal of its own, below.
    objections.retain(|it| !matches!(it, Objection::Succeeded(_)));
    if let Some(refusal) = objection_refusal(&objections, false) {
        context.refuse(Goal::Seal(seal), refusal);
        return Ok(false);
    }
    let current = if has_seal {
        crash_point!("switch::drained");
        in_time(Box::pin(folder.succeed(seal, &me))).await
    } else if Instant::now() >= *next_unseal_check {
        *next_unseal_check = Instant::now() + TICK_INTERVAL;
        in_time(Box::pin(folder.current_seal())).await
    } else {
        return Ok(false);
    };
    if let Some(refusal) = refusal(current.map_err(failing)?, seal, &me) {
        context.refuse(Goal::Seal(seal), refusal);
        return Ok(false);
    }
    if has_seal {
        crash_point!("switch::successor_named");
    }
    Ok(has_seal)
}

fn refusal(current: CurrentSeal, seal: u64, me: &Successor) -> Option<Refusal> {
    match current.successor {
        Some(other) if other != *me => Some(Refusal::HasSuccessor(other)),
        _ => (current.number > seal).then_some(Refusal::Unsealed(seal)),
    }
}

/// The refusal that lists these objections, if there are any.
fn objection_refusal(objections: &[Objection], may_waive: bool) -> Option<Refusal> {
    let describe = |it: &Objection| match may_waive && WAIVABLE.contains(&it.code()) {
        true => format!("{it} (`--ignore {}` waives this objection)", it.code()),
        false => it.to_string(),
    };
    let lines: Vec<String> = objections.iter().map(describe).collect();
    (!lines.is_empty()).then(|| Refusal::NotReady(lines.join("; ")))
}

async fn inspect(
    context: &Context,
    origin: Origin,
    follower: &Follower,
) -> Result<Inspection, FollowError> {
    let inspection = Box::pin(objections::inspect_with_history(context, origin, follower));
    let stalled = |_| Err(failing(MonitorError::Stalled));
    (timeout(STORE_TIMEOUT, inspection).await).unwrap_or_else(stalled)
}

/// Refuses to replace a source that is said to be lost if there is an objection that the request does not waive.
/// Returns whether the backup is within reach and has this standby's registration.
async fn check_loss(
    context: &Context,
    origin: Origin,
    follower: &Follower,
) -> Result<bool, Refusal> {
    let check = |mut objections: Vec<Objection>| {
        objections.retain(|it| !context.is_waived(it));
        objection_refusal(&objections, true).map_or(Ok(()), Err)
    };
    context.host.check_code().await;
    let found = match inspect(context, origin, follower).await {
        Ok(found) => found,
        Err(error) => {
            phalanx_base::warn!(%error, "failed to read the source's backup; if the promotion goes on, keep the source stopped");
            check([context.known_objections(), context.code_objections()].concat())?;
            return Ok(false);
        }
    };
    let is_registered = found.standby.is_some();
    if is_registered && found.seal.successor.is_some() {
        // The succession is decided, for this standby or against it.
        return Ok(true);
    }
    check([found.objections, context.code_objections()].concat())?;
    if is_registered
        && !context.is_waived(&Objection::SourceAlive)
        && !is_drained(&follower.copied(), found.seal.number)
        && Box::pin(objections::is_source_alive(context, origin)).await
    {
        check(vec![Objection::SourceAlive])?;
    }
    Ok(is_registered)
}

/// Takes over from a source cluster that was lost. Returns the seal number under which the backup records the
/// takeover, or `None` if it is not recorded. A folder without this standby's registration may be a stranger's, so
/// nothing is written there.
pub(super) async fn unplanned(
    context: &Context,
    origin: Origin,
    follower: &Follower,
) -> Result<Option<u64>, Refusal> {
    if !follower.copied().has_caught_up {
        return Err(Refusal::NotReady(FIRST_COPY.to_owned()));
    }
    if !Box::pin(check_loss(context, origin, follower)).await? {
        return Ok(None);
    }
    let (folder, me) = (context.folder(origin), context.as_successor(origin));
    let named = folder.take_over(&me);
    let current = match in_time(Box::pin(named)).await {
        Ok(current) => current,
        Err(error) => {
            phalanx_base::warn!(%error, "failed to record this cluster as the successor; promoting anyway, so keep the source stopped");
            return Ok(None);
        }
    };
    let seal = current.number;
    if let Some(refusal) = refusal(current, seal, &me) {
        return Err(refusal);
    }
    crash_point!("switch::successor_named");
    Ok(Some(seal))
}

/// Refuses a drill if a takeover would be refused for another reason than a live source, or if the source may
/// need this standby to take over.
pub(super) async fn check_drill(
    context: &Context,
    origin: Origin,
    follower: &Follower,
) -> Result<(), Refusal> {
    let copied = follower.copied();
    if !copied.has_caught_up {
        return Err(Refusal::NotReady(FIRST_COPY.to_owned()));
    }
    context.host.check_code().await;
    let found = inspect(context, origin, follower).await;
    let found = found.map_err(|error| Refusal::NotReady(error.to_string()))?;
    if let Some(successor) = found.seal.successor {
        return Err(Refusal::HasSuccessor(successor));
    }
    if copied.seals.iter().any(Option::is_some) {
        let why = "its source is sealed; finish or cancel that switch";
        return Err(Refusal::NotReady(why.to_owned()));
    }
    if objections::has_fallen_silent(context) {
        let why = "its source is silent and may be lost, and a drill would use up the standby. To practise with a \
                   backup alone, use `phalanx restore --drill`";
        return Err(Refusal::NotReady(why.to_owned()));
    }
    let objections = [found.objections, context.code_objections()].concat();
    objection_refusal(&objections, false).map_or(Ok(()), Err)
}

async fn in_time(
    request: impl Future<Output = Result<CurrentSeal, BackupError>>,
) -> Result<CurrentSeal, MonitorError> {
    match timeout(STORE_TIMEOUT, request).await {
        Ok(answer) => Ok(answer?),
        Err(_) => Err(MonitorError::Stalled),
    }
}

/// Records a promotion in the source's store, which may have been unreachable during the promotion. A drill removes
/// its registration instead. Every member runs this, because any one of them could fail.
pub(super) async fn conclude(context: &Context, promotion: &Promotion) {
    let mut backoff = ANNOUNCE_BACKOFF;
    loop {
        let attempt = match context.timeline.is_standby_drill() {
            true => Box::pin(try_unregister(context, promotion.origin)).await,
            false => Box::pin(try_announce(context, promotion)).await,
        };
        if matches!(attempt, Ok(true)) {
            return;
        }
        sleep(backoff.next()).await;
    }
}

/// Leaves alone a later standby that has taken the name.
async fn try_unregister(context: &Context, origin: Origin) -> Result<bool, BackupError> {
    if (objections::owned_registration(context, origin).await?).is_ok() {
        let folder = context.folder(origin);
        folder.forget(&context.settings.name).await?;
    }
    Ok(true)
}

/// Makes one attempt to record the promotion. Returns `false` if it must be tried again.
async fn try_announce(context: &Context, promotion: &Promotion) -> Result<bool, BackupError> {
    let folder = context.folder(promotion.origin);
    // If this standby is no longer registered in the source's backup folder, the folder was deleted or reused by
    // another cluster. If the source was sealed, there is nothing more to do. If it was lost, keep trying.
    let Some(standby) = objections::registered(context, &folder).await? else {
        return Ok(!promotion.predecessors.is_empty());
    };
    let me = context.as_successor(promotion.origin);
    let current = folder.take_over(&me).await?;
    if let Some(other) = current.successor.filter(|it| *it != me) {
        phalanx_base::error!(
            timeline = other.timeline,
            "another standby has also taken over from this cluster's source; stop one of the two"
        );
    }
    let report = Report {
        timeline: me.timeline,
        state: StandbyState::Promoted,
        cause: None,
        time: context.router.now(),
        current_as_of_us: None,
        purged: standby.report.map(|it| it.purged).unwrap_or_default(),
        findings: Vec::new(),
    };
    folder.report(&me.name, &report).await?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_instance_is_promoted_and_never_at_an_undone_seal() {
        let standby = |instance| Successor {
            name: "a".to_owned(),
            timeline: 7,
            instance,
        };
        let at = |number, successor| refusal(CurrentSeal { number, successor }, 1, &standby(1));
        assert_eq!(at(1, Some(standby(1))), None);
        let other = Refusal::HasSuccessor(standby(2));
        assert_eq!(at(1, Some(standby(2))), Some(other));
        assert_eq!(at(2, None), Some(Refusal::Unsealed(1)));
        assert_eq!(at(2, Some(standby(1))), Some(Refusal::Unsealed(1)));
    }
}
