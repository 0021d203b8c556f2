//! Holds: pauses that providers (the external services being called) have requested from this node with
//! `Retry-After`.
//!
//! Invariant: a hold ends only by expiring. Neither a later, shorter hold nor the success of an attempt that was
//! already in flight ends it early.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::replay::ports::Clock;
use phalanx_actors::runtime::types::CallHandler;
use tokio::time::Instant;

/// Which calls one `Retry-After` pauses.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    Endpoint(&'static str),
    /// Pauses the calls with this name. Used for Rust handlers, whose endpoints are unknown.
    Call(String),
}

impl Scope {
    pub(super) fn of(name: &str, handler: Option<&CallHandler>) -> Self {
        match handler.and_then(CallHandler::of_module) {
            Some(call) => Self::Endpoint(call.endpoint_name()),
            None => Self::Call(name.to_owned()),
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Hold {
    pub(super) until: Instant,
    /// Tells operators when the pause ends and what caused it.
    pub(super) reason: String,
}

#[derive(Debug)]
pub(super) struct Holds {
    clock: Arc<dyn Clock>,
    by_scope: Mutex<BTreeMap<Scope, Hold>>,
}

impl Holds {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            by_scope: Mutex::default(),
        }
    }

    pub(super) fn extend(&self, scope: Scope, wait: Duration, error: &str) {
        let (until, now) = (Instant::now() + wait, self.clock.now());
        let end = now.checked_add(wait).unwrap_or(now);
        let error = super::provider::shortened(error);
        let reason = format!("waiting until {end:.0}, as the provider asked: {error}");
        let mut by_scope = self.by_scope.lock();
        if by_scope.get(&scope).is_none_or(|it| it.until < until) {
            by_scope.insert(scope, Hold { until, reason });
        }
    }

    pub(super) fn current(&self, scope: &Scope) -> Option<Hold> {
        let by_scope = self.by_scope.lock();
        by_scope
            .get(scope)
            .filter(|it| it.until > Instant::now())
            .cloned()
    }
}
