//! Unparks effects that waited for a deployment, once their target's leader runs the new code.
//!
//! Each effect is first tried as a dry run. If it would still fail, it stays parked and nothing is stored. An effect
//! that was parked because module code failed is retried once for each new module revision.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use phalanx_actors::format::effects::PendingEffect;
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Feed as _, Journal as _};
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_journal::EffectRange;

use super::backlog::hash;
use super::client::unreadable;
use super::delivery::Deliverer;
use super::parked;
use super::service::Effects;
use super::undeliverable::Undeliverable;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How many parked effects are checked per round.
const PAGE_EFFECTS: usize = 1024;

/// Polls the shard's parked effects, and unparks those that can now be delivered. Costs nothing while the shard has
/// no effects.
pub(super) async fn run(effects: &Effects, leadership: &Leadership) {
    let Some(mut news) = effects.journal.watch_effects(leadership.shard()) else {
        return;
    };
    let mut from = Vec::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        news.mark_unchanged();
        match round(effects, leadership, &mut from).await {
            Ok(true) => {}
            Ok(false) if news.changed().await.is_ok() => {}
            Ok(false) => return,
            Err(failure) => {
                phalanx_base::debug!(%failure, "failed to resume effects; trying again")
            }
        }
    }
}

/// Checks the page of parked effects that begins at the index key `from`, unparks those that are ready, and advances
/// `from`. Returns whether the shard had any parked effects.
async fn round(
    effects: &Effects,
    leadership: &Leadership,
    from: &mut Vec<u8>,
) -> Result<bool, Failure> {
    let (journal, shard) = (&effects.journal, leadership.shard());
    let indexed = journal.wait_indexed(shard, journal.committed_position(shard));
    indexed.await.map_err(unreadable)?;
    let counts = journal.fetch_effect_counts(shard).await;
    if counts.map_err(unreadable)?.parked == 0 {
        return Ok(false);
    }
    let range = EffectRange::parked(shard).starting_at(from);
    let page = journal.fetch_effects(range, PAGE_EFFECTS).await;
    let page = page.map_err(unreadable)?;
    *from = page.next.filter(|_| page.has_more).unwrap_or_default();
    let (mut ready, mut failing) = (Vec::new(), HashSet::new());
    let mut marked = HashMap::new();
    for effect in page.effects {
        let reason = effect.parked.as_deref().unwrap_or_default();
        let source_type = effect.id.source.aggregate_type();
        let is_ready = if Undeliverable::awaits_deployment(source_type, reason) {
            is_deployed(effects, shard, &effect, &mut failing).await
        } else if let Some(failed) = Undeliverable::failed_revision(reason) {
            has_newer_code(&effects.deliverer, &effect, failed, &mut marked).await
        } else if Undeliverable::is_behind(reason) {
            // This effect was parked behind an earlier one. Check whether that one is still parked: a previous leader
            // may have unparked it and then lost leadership.
            let is_behind = parked::is_behind(journal, shard, &effect).await;
            !is_behind.map_err(unreadable)?
        } else {
            false
        };
        ready.extend(is_ready.then_some(effect));
    }
    if !ready.is_empty() {
        let _stopped = effects.interrupt(leadership).await?;
        let unparked = parked::unpark(effects, leadership, &ready).await;
        // `unpark` has restarted each call's `give_up_after_s`. Undo that, except for calls that were only parked
        // behind another effect. The external service may have forgotten the call's idempotency key by now, so a
        // late retry could run twice. Only an operator may take that risk.
        for effect in &ready {
            if !effect
                .parked
                .as_deref()
                .is_some_and(Undeliverable::is_behind)
            {
                effects.deliverer.calls.undo_renew(effect);
            }
        }
        unparked?;
        phalanx_base::info!(shard, count = ready.len(), "resumed parked effects");
    }
    Ok(true)
}

/// Whether this node and the shards of the effect's source and target have all reached a module revision newer than
/// `failed`, the one under which the effect failed. `marked` caches the shards' revision, keyed by target shard.
async fn has_newer_code(
    deliverer: &Deliverer,
    effect: &PendingEffect,
    failed: u64,
    marked: &mut HashMap<ShardId, u64>,
) -> bool {
    if deliverer.router.revisions().number() <= failed || !deliverer.involves_module(effect) {
        return false;
    }
    let shard = effect.delivery.target.shard_in(deliverer.router.layout());
    let revision = match marked.get(&shard) {
        Some(revision) => *revision,
        None => deliverer.marked_revision(effect).await,
    };
    marked.insert(shard, revision);
    revision > failed
}

/// Probes whether the code that the effect needs has been deployed. `failing` caches failed probes, so that similar
/// effects are not probed again.
async fn is_deployed(
    effects: &Effects,
    shard: ShardId,
    effect: &PendingEffect,
    failing: &mut HashSet<u64>,
) -> bool {
    let (deliverer, target) = (&effects.deliverer, &effect.delivery.target);
    let probe_key = hash((
        effect.id.source.aggregate_type(),
        target.aggregate_type(),
        target.shard_in(deliverer.router.layout()),
        &effect.delivery.command.name,
    ));
    if failing.contains(&probe_key) {
        return false;
    }
    let Err(error) = deliverer.probe(shard, effect).await else {
        return true;
    };
    // These failures are specific to one body or aggregate, so are not cached.
    if ![FailureKind::MalformedBody, FailureKind::Quarantined].contains(&error.kind) {
        failing.insert(probe_key);
    }
    false
}
