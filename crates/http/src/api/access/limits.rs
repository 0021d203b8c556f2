//! Enforces a caller's rate limit and its share of the node's capacity.
//!
//! A request is charged on screening, and refunded if it was an idempotent replay.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::request;
use phalanx_auth::usage::{Exhausted, Permit, Resource};
use phalanx_auth::{Caller, Need};
use tokio::sync::{RwLock, RwLockReadGuard};

use super::{caller, denied};
use crate::api::app::App;
use crate::api::query_proxy;
use crate::request::headers::IDEMPOTENT_REPLAY;
use crate::response::Reply;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::routes::{NodeRole, Permission, Rules};

/// Counts a request against the caller's rate limit.
///
/// # Errors
/// 429 `rate-limited`.
pub(super) fn count(app: &App, caller: &Caller) -> Result<(), Box<Problem>> {
    caller.admit().map_err(|over| over_rate(app, caller, over))
}

/// Refunds a request that was answered with a stored reply.
pub(crate) fn refund_replay(parts: &request::Parts, reply: &Reply) {
    if let Some(caller) = caller(parts)
        && reply.headers().contains_key(IDEMPOTENT_REPLAY)
    {
        caller.refund_replay();
    }
}

/// Counts a transaction's items against the rate limit, except the first, which was counted when the request was
/// admitted. A transaction cannot be split, so it may exceed the limit and delay later requests.
pub(crate) fn count_items(parts: &request::Parts, items: usize) {
    if let Some(caller) = caller(parts) {
        caller.charge(items.saturating_sub(1));
    }
}

/// Undoes the charge of [`count_items`] if `reply` is a stored reply to a retried request.
pub(crate) fn refund_items(parts: &request::Parts, reply: &Reply, items: usize) {
    for _ in 1..items {
        refund_replay(parts, reply);
    }
}

/// Takes a permit from the caller's share of the node's capacity, and holds it until `parts` is dropped. Routes that
/// describe or operate the node need no permit, so that operators can reach it under any load.
///
/// # Errors
/// 429 `rate-limited`; 503 `overloaded` when the whole pool is exhausted.
pub(super) fn acquire_permit(
    app: &App,
    caller: &Caller,
    rules: &Rules,
    parts: &mut request::Parts,
) -> Result<(), Box<Problem>> {
    let is_pull = rules.permission == Permission::Subscription && rules.template.ends_with("/pull");
    let is_own_schedule =
        rules.permission == Permission::OperateOrOwn && !caller.may(Need::Operate);
    let is_forwarded =
        || query_proxy::fallback_target(app, &query_proxy::subject(parts.uri.path())).is_some();
    // A what-if and the lookup of a unique value are POSTs.
    let is_posted_read = matches!(rules.permission, Permission::History | Permission::Holder);
    let requests = match parts.method.is_safe() || is_posted_read {
        true => Resource::Reads,
        false => Resource::Requests,
    };
    let resource = match rules.role {
        _ if rules.is_stream => Resource::Streams,
        _ if is_pull => Resource::Pulls,
        _ if is_own_schedule => requests,
        NodeRole::Any | NodeRole::Projections => return Ok(()),
        NodeRole::Views if is_forwarded() => Resource::ForwardedQueries,
        NodeRole::Gateway | NodeRole::Events | NodeRole::Views | NodeRole::ViewChanges => requests,
    };
    let permit = app.pools.take(resource, caller.holder());
    let permit = permit.map_err(|reason| exhausted(app, caller, reason))?;
    parts.extensions.insert(Arc::new(permit));
    Ok(())
}

/// The permit from [`acquire_permit`], for a response that outlives its request.
pub(super) fn permit(parts: &request::Parts) -> Option<Arc<Permit>> {
    parts.extensions.get::<Arc<Permit>>().cloned()
}

pub(super) fn exhausted(app: &App, caller: &Caller, reason: Exhausted) -> Box<Problem> {
    let detail = reason.to_string();
    if matches!(reason, Exhausted::Full(_)) {
        return Box::new(Problem::new(Code::Overloaded, detail));
    }
    denied(app, "rate_limited", caller.principal(), &detail);
    Box::new(Problem::new(Code::RateLimited, detail))
}

fn over_rate(app: &App, caller: &Caller, (rate, wait): (u32, Duration)) -> Box<Problem> {
    let reason = "over the rate limit";
    denied(app, "rate_limited", caller.principal(), reason);
    let detail = format!("the caller's roles allow {rate} requests per second on this node");
    Box::new(Problem::new(Code::RateLimited, detail).retry_after(Some(wait)))
}

/// Applies the caller's rate limit and concurrency limit to the items of one batch.
pub(crate) struct BatchLimits<'a> {
    app: &'a App,
    caller: Option<&'a Caller>,
    /// How many items may run at once.
    width: usize,
    _permits: Vec<Permit>,
    /// Each running item that has an idempotency key holds a read lock. An item that exceeds the rate limit takes
    /// the write lock to wait for those items, because each one that turns out to be a replay is refunded.
    undecided: RwLock<()>,
    refunds: AtomicUsize,
}

impl<'a> BatchLimits<'a> {
    /// Takes permits from the caller's share of the node's capacity, so that up to `wanted` items can run at once.
    /// The first item uses the permit that the request already holds.
    pub(crate) fn new(app: &'a App, parts: &'a request::Parts, wanted: usize) -> Self {
        let caller = caller(parts).map(|caller| &**caller);
        let take = |_| app.pools.take(Resource::Requests, caller?.holder()).ok();
        let permits: Vec<Permit> = (1..wanted).map_while(take).collect();
        Self {
            app,
            caller,
            width: caller.map_or(wanted.max(1), |_| 1 + permits.len()),
            _permits: permits,
            undecided: RwLock::new(()),
            refunds: AtomicUsize::new(0),
        }
    }

    pub(crate) fn width(&self) -> usize {
        self.width
    }

    /// Counts an item against the rate limit. Keep the guard until the item has its result and is refunded.
    ///
    /// An item that exceeds the limit first waits for the running items, which are refunded if they are idempotent
    /// replays. Otherwise the replays at the start of a resent batch would use up the limit every time.
    ///
    /// # Errors
    /// 429 `rate-limited`.
    pub(crate) async fn count(
        &self,
        index: usize,
        has_key: bool,
    ) -> Result<Option<RwLockReadGuard<'_, ()>>, Box<Problem>> {
        let Some(caller) = self.caller.filter(|caller| caller.rate_limit().is_some()) else {
            return Ok(None);
        };
        let mut guard = self.undecided.read().await;
        // The first item was already counted when the request was admitted.
        if index > 0
            && let Err(over) = caller.admit()
        {
            let refunds = self.refunds.load(Ordering::Relaxed);
            drop(guard);
            let alone = self.undecided.write().await;
            if self.refunds.load(Ordering::Relaxed) == refunds {
                return Err(over_rate(self.app, caller, over));
            }
            count(self.app, caller)?;
            guard = alone.downgrade();
        }
        Ok(has_key.then_some(guard))
    }

    /// Refunds an idempotent replay.
    pub(crate) fn refund(&self) {
        if self.caller.is_some_and(Caller::refund_replay) {
            self.refunds.fetch_add(1, Ordering::Relaxed);
        }
    }
}
