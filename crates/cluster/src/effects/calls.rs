//! Runs the handler of a call until the call has a stored outcome.
//!
//! ```text
//! look the outcome up --none--> wait for a concurrency slot ---> handler --> store the outcome
//!        '------------------------------ after a failure, with backoff ------------'
//! ```
//!
//! Invariants: every attempt of a call has the same idempotency key; the calling aggregate receives the first stored
//! outcome; no attempt starts after `give_up_after_s`, unless an operator has retried the call since.

mod holds;
pub mod outcomes;
mod provider;
mod runner;
pub mod status;
mod waiters;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::effects::Attempt;
use phalanx_actors::effects::calls::Returned;
use phalanx_actors::format::calls::provider_key;
use phalanx_actors::format::effects::{EffectId, JsonCommand, PendingEffect};
use phalanx_actors::format::lasting::Outcome;
use phalanx_actors::replay::ports::Clock;
use phalanx_actors::runtime::tasks::Tasks;
use phalanx_actors::runtime::types::{CallSetupError, TypeRegistry};
use phalanx_answers::effects::CallStatus;
use phalanx_base::settings::{CallSettings, Settings};
use phalanx_base::util::Backoff;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::holds::{Holds, Scope};
use self::outcomes::Outcomes;
use self::provider::{Claim, Provider, Slot};
use super::delivery::ATTEMPT_TIMEOUT;
use super::undeliverable::Undeliverable;

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
/// How often a call that waits out a `Retry-After` pause rechecks it. A deployment may move the call to an endpoint
/// that is not paused, and the gauge of how long its circuit breaker has been open needs refreshing.
const HOLD_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The result of an attempt; `None` means retry.
type Attempted = Result<Option<Outcome>, Undeliverable>;

/// Rejects settings for an unknown call, whose name is probably a typo. The check is skipped if any endpoints are
/// configured, since a module deployed later may define the call.
pub fn check_settings(types: &TypeRegistry, settings: &Settings) -> Result<(), CallSetupError> {
    let mut names = settings.calls.keys();
    let unknown = names.find(|name| settings.endpoints.is_empty() && types.call(name).is_none());
    unknown.map_or(Ok(()), |name| Err(CallSetupError::Unknown(name.clone())))
}

/// The calls of all shards that this node leads.
#[derive(Debug)]
pub(super) struct Calls {
    clock: Arc<dyn Clock>,
    settings: BTreeMap<String, CallSettings>,
    providers: Mutex<BTreeMap<String, Arc<Provider>>>,
    holds: Arc<Holds>,
    /// When each unparked call was unparked, in microseconds since the Unix epoch. `give_up_after_s` counts from then.
    /// This is not replicated, so a new leader counts from the call's creation and may park it again.
    renewed: Mutex<HashMap<EffectId, i64>>,
    /// The running attempts. They are spawned here rather than in the dispatcher's delivery task, so that restarting
    /// a dispatcher does not cancel a handler.
    attempts: Mutex<JoinSet<()>>,
}

impl Calls {
    pub(super) fn new(
        types: &TypeRegistry,
        settings: &BTreeMap<String, CallSettings>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let provider = |name: &str| {
            let settings = settings.get(name).cloned().unwrap_or_default();
            let provider = Provider::new(name, settings);
            (name.to_owned(), Arc::new(provider))
        };
        Self {
            holds: Arc::new(Holds::new(Arc::clone(&clock))),
            clock,
            settings: settings.clone(),
            providers: Mutex::new(types.call_names().into_iter().map(provider).collect()),
            renewed: Mutex::default(),
            attempts: Mutex::default(),
        }
    }

    /// The status of each call that has a handler or is being delivered.
    pub(super) fn status(&self, types: &TypeRegistry) -> Vec<CallStatus> {
        for name in types.call_names() {
            self.provider(name);
        }
        let providers = self.providers.lock();
        let listed = providers.iter().filter_map(|(name, provider)| {
            let handler = types.call(name);
            let status = provider.status(handler.is_some_and(|it| it.missing_endpoint().is_none()));
            (handler.is_some() || status.in_flight + status.waiting > 0).then_some(status)
        });
        listed.collect()
    }

    pub(super) fn open_longer_than(&self, limit: Duration) -> Vec<String> {
        let providers = self.providers.lock();
        let open = providers.iter().filter(|(_, it)| it.open_for() > limit);
        open.map(|(name, _)| name.clone()).collect()
    }

    /// Undoes [`Self::renew`].
    pub(super) fn undo_renew(&self, effect: &PendingEffect) {
        self.renewed.lock().remove(&effect.id);
    }

    /// Restarts the `give_up_after_s` period of a parked call that is about to be retried.
    pub(super) fn renew(&self, effect: &PendingEffect) {
        if effect.delivery.call_name().is_some() {
            let now_us = self.clock.now().as_microsecond();
            self.renewed.lock().insert(effect.id.clone(), now_us);
        }
    }

    /// Attempts the call until it has an outcome, or its `give_up_after_s` has passed.
    pub(super) async fn perform(
        &self,
        effect: &PendingEffect,
        traceparent: &str,
        outcomes: &Outcomes,
    ) -> Result<Outcome, Undeliverable> {
        let provider = self.provider(&effect.delivery.command.name);
        let _pending = provider.enter();
        let (key, mut backoff) = (provider_key(effect), RETRY_BACKOFF);
        loop {
            let number = backoff.failures().saturating_add(1);
            let attempt = Attempt::numbered(key.clone(), number, traceparent.to_owned())
                .declared_at(effect.time_us);
            let attempted = Box::pin(self.attempt(&provider, effect, attempt, outcomes)).await;
            if let Some(ended) = attempted.transpose() {
                self.renewed.lock().remove(&effect.id);
                return ended;
            }
            let left = self.time_left(&provider, effect);
            tokio::time::sleep(backoff.next_jittered().min(left)).await;
        }
    }

    async fn attempt(
        &self,
        provider: &Arc<Provider>,
        effect: &PendingEffect,
        attempt: Attempt,
        outcomes: &Outcomes,
    ) -> Attempted {
        let claim = provider.claim(attempt.key()).await;
        if let Some(stored) = outcomes.find().await.map_err(Undeliverable::Target)? {
            return Ok(Some(stored.outcome));
        }
        let left = self.time_left(provider, effect);
        if left.is_zero() {
            return Err(Undeliverable::Overdue);
        }
        let command = &effect.delivery.command;
        if !Box::pin(has_current_code(&command.name, outcomes)).await {
            return Ok(None);
        }
        let admitted = self.admit(provider, &command.name, attempt.number(), outcomes);
        let Ok(slot) = tokio::time::timeout(left, admitted).await else {
            return Ok(None);
        };

        let (holds, outcomes) = (Arc::clone(&self.holds), outcomes.clone());
        let running = run(claim, slot, holds, command.clone(), attempt, outcomes);
        let (sender, ended) = oneshot::channel();
        self.spawn(async move { drop(sender.send(running.await)) });
        ended.await.unwrap_or(Ok(None))
    }

    /// Waits out any `Retry-After` pause, then acquires a concurrency slot. Safe to cancel.
    async fn admit(
        &self,
        provider: &Arc<Provider>,
        name: &str,
        number: u32,
        outcomes: &Outcomes,
    ) -> Slot {
        let held_until = || {
            let scope = Scope::of(name, outcomes.router.current_types().call(name));
            let hold = self.holds.current(&scope);
            let until = hold.as_ref().map(|it| it.until);
            provider.show_hold(hold.map(|it| it.reason));
            until
        };
        loop {
            while let Some(until) = held_until() {
                tokio::time::sleep_until(until.min(Instant::now() + HOLD_POLL_INTERVAL)).await;
            }
            let slot = provider.admit(number).await;
            if held_until().is_none() {
                return slot;
            }
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut attempts = self.attempts.lock();
        while attempts.try_join_next().is_some() {}
        attempts.spawn(Tasks::current().supervise("call", task));
    }

    /// Gets or creates the `Provider` for a call name. This includes names without a handler, so that their waiting
    /// calls are reported.
    fn provider(&self, name: &str) -> Arc<Provider> {
        let mut providers = self.providers.lock();
        let settings = self.settings.get(name).cloned().unwrap_or_default();
        let new = || Arc::new(Provider::new(name, settings));
        Arc::clone(providers.entry(name.to_owned()).or_insert_with(new))
    }

    fn time_left(&self, provider: &Provider, effect: &PendingEffect) -> Duration {
        let renewed_us = self.renewed.lock().get(&effect.id).copied();
        let since_us = renewed_us.unwrap_or(effect.time_us);
        let age_us = self.clock.now().as_microsecond().saturating_sub(since_us);
        let age = Duration::from_micros(u64::try_from(age_us).unwrap_or(0));
        provider.give_up_after().saturating_sub(age)
    }
}

/// Whether this node's handler for the call is up to date. False only for a module's handler, if this node lacks
/// the revision that the `target` shard requires, or cannot learn which revision that is.
async fn has_current_code(name: &str, Outcomes { router, target, .. }: &Outcomes) -> bool {
    if router.compiled_types().call(name).is_some() || router.current_types().call(name).is_none() {
        return true;
    }
    let marked = router
        .marked_revision(target.shard_in(router.layout()), ATTEMPT_TIMEOUT)
        .await;
    marked.is_ok_and(|revision| router.revisions().has(revision))
}

/// Runs the handler once and stores its outcome. Until this returns, holding `_claim` keeps this node from starting
/// another attempt of the same call.
async fn run(
    _claim: Claim,
    slot: Slot,
    holds: Arc<Holds>,
    call: JsonCommand,
    attempt: Attempt,
    outcomes: Outcomes,
) -> Attempted {
    let revision = outcomes.router.revisions().number();
    let handler = outcomes.router.current_types().call(&call.name).cloned();
    let is_module = handler.as_ref().is_some_and(|it| it.of_module().is_some());
    let scope = Scope::of(&call.name, handler.as_ref());
    let returned = slot.run(handler, call.body, attempt).await;
    if let Returned::Deferred(error, wait) = &returned {
        holds.extend(scope, *wait, error);
    }
    // Release the slot only now, so that the next attempt sees any `Retry-After` pause.
    drop(slot);
    let stored = match returned {
        Returned::Done(output) => outcomes.store_output(&output).await,
        Returned::Rejected(code) => outcomes.store_rejection(&code).await,
        Returned::Unstorable(reason) if is_module => {
            let failure = Box::new(Undeliverable::ModuleCall(reason));
            return Err(Undeliverable::UnderRevision(revision, failure));
        }
        Returned::Unstorable(reason) => return Err(Undeliverable::Unstorable(reason)),
        _ => return Ok(None),
    };
    stored.map(Some).map_err(Undeliverable::Target)
}
