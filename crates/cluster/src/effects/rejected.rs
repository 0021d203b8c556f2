//! Lists the rejected effects whose source has no reply for that, and lets an operator acknowledge or resend them.
//!
//! Such an effect has finished, so nothing waits for it. A resend is not queued: the leader delivers it while the
//! operator waits. Its key follows from the entry, which changes only after the outcome is stored. So repeated and
//! concurrent requests share one outcome.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use phalanx_actors::format::effects::rejections::{FORMAT, Rejection};
use phalanx_actors::format::effects::{Change, EffectId, PendingEffect, Update};
use phalanx_actors::format::erasure::ERASED_CODE;
use phalanx_actors::format::lasting::Outcome;
use phalanx_actors::names::ShardId;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::leadership::Leadership;
use serde::{Deserialize, Serialize};

use super::client::{Call, Cursor, EffectsClient, unreadable};
use super::dispatcher::MAX_UPDATES;
use super::outcome::{Step, changes_of, record_of};
use super::service::Effects;
use crate::routing::Router;
use crate::routing::calls::Limit;

/// The timeout for a resend's outcome and reply.
const RESEND_TIMEOUT: Duration = Duration::from_secs(8);
/// The longest code that an entry keeps, in characters.
const MAX_CODE_CHARS: usize = 200;
/// A page ends once the bodies of its commands total this many bytes.
const PAGE_BYTES: usize = 1 << 20;

/// An entry of the list. Sent as bincode, like the types below.
#[derive(Debug, Serialize, Deserialize)]
pub struct Rejected {
    pub id: EffectId,
    pub rejection: Rejection,
    /// `None` once its source is purged.
    pub effect: Option<PendingEffect>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RejectedPage {
    effects: Vec<Rejected>,
    /// The next page's start key, if any.
    next: Option<Vec<u8>>,
    /// The number of the shard's entries.
    count: u64,
}

/// Why an effect was not sent again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotResent {
    NotListed,
    Paused,
    Purged,
}

/// False while a member may be of the last release, which knows neither the entries nor the calls about them.
fn is_kept(router: &Router) -> bool {
    router.require_format(FORMAT, "a rejected effect").is_ok()
}

/// At most `limit` entries, shard by shard, and the cursor of the next page.
pub async fn list(
    client: EffectsClient<'_>,
    mut cursor: Cursor,
    limit: usize,
) -> Result<(Vec<Rejected>, Option<Cursor>), Failure> {
    let mut listed = Vec::new();
    if !is_kept(client.router) {
        return Ok((listed, None));
    }
    for shard in cursor.shard..client.router.shards() {
        let (from, left) = (std::mem::take(&mut cursor.key), limit - listed.len());
        let call = |reply| Call::Rejected(from, left, reply);
        let page = client.router.ask(shard, call, client.within).await?;
        listed.extend(page.effects);
        if let Some(key) = page.next {
            return Ok((listed, Some(Cursor { shard, key })));
        }
    }
    Ok((listed, None))
}

pub(super) async fn count(client: EffectsClient<'_>) -> Result<u64, Failure> {
    if !is_kept(client.router) {
        return Ok(0);
    }
    let call = |reply| Call::Rejected(Vec::new(), 0, reply);
    let pages = try_join_all(client.router.ask_all(call, Limit::Each(client.within))).await?;
    Ok(pages.iter().map(|page| page.count).sum())
}

/// Takes one effect off the list, or all, and returns how many that were. After an error, some may be gone.
pub async fn acknowledge(client: EffectsClient<'_>, id: Option<EffectId>) -> Result<u64, Failure> {
    let EffectsClient { router, within } = client;
    if !is_kept(router) {
        return Ok(0);
    }
    let shard = id.as_ref().map(|id| id.source.shard_in(router.layout()));
    let call = |reply| Call::Acknowledge(id, reply);
    let calls = match shard {
        Some(shard) => vec![router.ask(shard, call, within)],
        None => router.ask_all(call, Limit::Each(within)),
    };
    join_all(calls).await.into_iter().sum()
}

/// Sends an effect again under a new key, and returns that outcome. The effect stays listed if it is rejected again.
pub async fn resend(
    client: EffectsClient<'_>,
    id: EffectId,
) -> Result<Result<Outcome, NotResent>, Failure> {
    if !is_kept(client.router) {
        return Ok(Err(NotResent::NotListed));
    }
    let shard = id.source.shard_in(client.router.layout());
    let call = |reply| Call::Resend(id, reply);
    client.router.ask(shard, call, client.within).await
}

/// The entry that this outcome needs, if any.
pub(super) async fn entry(
    effects: &Effects,
    effect: &PendingEffect,
    outcome: &Outcome,
) -> Option<Rejection> {
    let code = outcome.refusal.as_ref()?.code();
    let is_source_erased =
        code == ERASED_CODE && Box::pin(effects.deliverer.is_erased(&effect.id.source)).await;
    if effect.resend == 0 && !effect.delivery.lists_rejection(code, is_source_erased) {
        return None;
    }
    if !is_kept(&effects.deliverer.router) {
        phalanx_base::warn!(effect = %effect.id, rejection = code, "an effect was rejected, and cannot be listed until all members are upgraded");
        return None;
    }
    Some(Rejection {
        code: code.chars().take(MAX_CODE_CHARS).collect(),
        time_us: effects.timer_time().as_microsecond(),
        resend: effect.resend,
    })
}

/// The leader's part of [`list`].
pub(super) async fn page(
    effects: &Effects,
    leadership: &Leadership,
    from: &[u8],
    limit: usize,
) -> Result<RejectedPage, Failure> {
    let (journal, shard) = (&effects.journal, leadership.shard());
    leadership.barrier().await?;
    let counts = journal.fetch_effect_counts(shard).await;
    let mut page = RejectedPage {
        effects: Vec::new(),
        next: None,
        count: counts.map_err(unreadable)?.rejected,
    };
    let rows = journal.fetch_rejections(shard, from, limit.saturating_add(1));
    let mut bytes = 0;
    for (key, (id, rejection)) in rows.await.map_err(unreadable)? {
        if page.effects.len() == limit || bytes >= PAGE_BYTES {
            page.next = Some(key);
            break;
        }
        let stored = Vec::from_iter(stored(effects, shard, &id).await?);
        let shown = effects.without_erased_data(shard, stored).await;
        let effect = shown.map_err(unreadable)?.pop();
        bytes += (effect.as_ref()).map_or(0, |it| it.delivery.command.body.len());
        page.effects.push(Rejected {
            id,
            rejection,
            effect,
        });
    }
    Ok(page)
}

/// The leader's part of [`acknowledge`].
pub(super) async fn remove(
    effects: &Effects,
    leadership: &Leadership,
    id: Option<EffectId>,
) -> Result<u64, Failure> {
    let (journal, shard) = (&effects.journal, leadership.shard());
    leadership.barrier().await?;
    if let Some(id) = id {
        let listed = journal.fetch_rejection(shard, &id).await;
        if listed.map_err(unreadable)?.is_none() {
            return Ok(0);
        }
        let updates = vec![Update::Rejected(id, None)];
        leadership.update_effects(updates, Vec::new()).await?;
        return Ok(1);
    }
    let (mut from, mut count) = (Vec::new(), 0);
    loop {
        let rows = journal.fetch_rejections(shard, &from, MAX_UPDATES).await;
        let mut updates = Vec::new();
        for (key, (id, _)) in rows.map_err(unreadable)? {
            updates.push(Update::Rejected(id, None));
            from = key;
        }
        if updates.is_empty() {
            return Ok(count);
        }
        count += updates.len() as u64;
        leadership.update_effects(updates, Vec::new()).await?;
    }
}

/// The leader's part of [`resend`].
pub(super) async fn deliver(
    effects: &Effects,
    leadership: &Leadership,
    id: &EffectId,
) -> Result<Result<Outcome, NotResent>, Failure> {
    let (journal, shard) = (&effects.journal, leadership.shard());
    leadership.barrier().await?;
    let listed = journal.fetch_rejection(shard, id).await;
    let Some(rejection) = listed.map_err(unreadable)? else {
        return Ok(Err(NotResent::NotListed));
    };
    let counts = journal.fetch_effect_counts(shard).await;
    if counts.map_err(unreadable)?.paused {
        return Ok(Err(NotResent::Paused));
    }
    let Some(mut effect) = stored(effects, shard, id).await? else {
        return Ok(Err(NotResent::Purged));
    };
    (effect.resend, effect.depth) = (rejection.resend.saturating_add(1), 1);
    let deliverer = &effects.deliverer;
    deliverer.calls.renew(&effect);
    let delivery = Box::pin(deliverer.deliver(shard, &effect));
    let delivered = tokio::time::timeout(RESEND_TIMEOUT, delivery).await;
    deliverer.calls.undo_renew(&effect);
    let outcome = delivered.map_err(|_| still_listed("no answer came in time"))?;
    let outcome = outcome.map_err(|failure| still_listed(&failure.summary()))?;
    let update = Update::Rejected(id.clone(), entry(effects, &effect, &outcome).await);
    let updated = leadership.update_effects(vec![update], vec![outcome.position]);
    updated.await.map_err(|it| still_listed(&it.detail))?;
    Ok(Ok(outcome))
}

fn still_listed(reason: &str) -> Failure {
    let detail = format!(
        "failed to confirm the effect's outcome ({reason}). It may have completed, but is still listed; resend it \
         again, which uses the same key"
    );
    Failure::new(FailureKind::OutcomeUnknown, detail)
}

/// Reads an effect from its source's record. `None` if that is purged.
async fn stored(
    effects: &Effects,
    shard: ShardId,
    id: &EffectId,
) -> Result<Option<PendingEffect>, Failure> {
    let step = Step::Event(id.source.clone(), id.sequence);
    let Some(record) = record_of(effects, shard, &step).await.map_err(unreadable)? else {
        return Ok(None);
    };
    let changes = changes_of(effects, shard, &record).await?;
    Ok(changes.into_iter().find_map(|change| match change {
        Change::Add(effect) if effect.id == *id => Some(*effect),
        _ => None,
    }))
}
