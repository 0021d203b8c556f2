//! Delivers one effect: its command, and then the reply to its source.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use jiff::Timestamp;
use phalanx_actors::format::effects::rejections::GIVEN_UP_CODE;
use phalanx_actors::format::effects::transactions::CROSS_PARTITION_CODE;
use phalanx_actors::format::effects::{self, Fill, JsonCommand, PendingEffect, Reply};
use phalanx_actors::format::erasure::{ERASE_COMMAND, REFUSED_CODE};
use phalanx_actors::format::lasting::{Cause, Outcome, Refusal};
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::replay::ports::Clock;
use phalanx_actors::request::{Answer, CommandRequest, Failure, FailureKind, Origin, Precondition};
use phalanx_base::telemetry::activity::is_observed;
use phalanx_base::telemetry::trace::{Span, SpanKind, TraceContext};
use phalanx_base::util::Backoff;

use super::calls::Calls;
use super::calls::outcomes::Outcomes;
use super::metrics::EffectMetrics;
use super::schedule::authorization::PermissionCheck;
use super::undeliverable::{Undeliverable, involves_presented, is_undeployed};
use super::{activity, guard};
use crate::routing::Router;

pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// This many non-transient failures park the effect.
const ATTEMPTS_BEFORE_PARKING: u32 = 5;
/// The timeout of each request in [`Deliverer::probe`].
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Deliverer {
    pub(super) router: Router,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) max_depth: u32,
    pub(super) metrics: EffectMetrics,
    pub(super) calls: Calls,
    pub(super) permissions: PermissionCheck,
}

impl Deliverer {
    /// Retries through any outage until the effect has an outcome.
    pub(super) async fn deliver(
        &self,
        shard: ShardId,
        effect: &PendingEffect,
    ) -> Result<Outcome, Undeliverable> {
        let delivered = self.deliver_under_revision(shard, effect).await;
        delivered.map_err(|failure| self.screen(effect, failure))
    }

    /// Logs and withholds the failure's text if a type with `present` took part.
    pub(super) fn screen(&self, effect: &PendingEffect, failure: Undeliverable) -> Undeliverable {
        let reason = failure.reason();
        if !involves_presented(&self.router, effect, &reason) {
            return failure;
        }
        // A module's failure is in its own log.
        if !self.involves_module(effect) {
            phalanx_base::error!(effect = %effect.id, reason, "an effect failed");
        }
        Undeliverable::Withheld(Box::new(failure))
    }

    async fn deliver_under_revision(
        &self,
        shard: ShardId,
        effect: &PendingEffect,
    ) -> Result<Outcome, Undeliverable> {
        let is_module_failure = |failure: &Undeliverable| match failure {
            Undeliverable::Target(error) | Undeliverable::Reply(error) => {
                !is_undeployed(error) && self.involves_module(effect)
            }
            _ => false,
        };
        let mut revision = None;
        loop {
            let failure = match self.run_traced(shard, effect).await {
                Err(failure) if is_module_failure(&failure) => failure,
                delivered => return delivered,
            };
            match revision {
                Some(revision) => {
                    return Err(Undeliverable::UnderRevision(revision, Box::new(failure)));
                }
                // A deployment may have happened since the failure. Read the revision and retry, so that the next
                // failure can be attributed to that revision.
                None => revision = Some(Box::pin(self.marked_revision(effect)).await),
            }
        }
    }

    pub(super) fn involves_module(&self, effect: &PendingEffect) -> bool {
        let types = self.router.current_types();
        let is_deployed = |it: &StreamName| types.activated_by(it.aggregate_type()).is_some();
        let call = effect
            .delivery
            .call_name()
            .and_then(|name| types.call(name));
        let transaction = effect.delivery.command.transaction();
        call.is_some_and(|it| it.of_module().is_some())
            || transaction.is_some_and(|it| self.router.compiled_types().transaction(it).is_none())
            || is_deployed(&effect.id.source)
            || is_deployed(&effect.delivery.target)
    }

    /// The lower of the revision markers of the source's shard and the target's shard, so a module revision that
    /// both have reached. Returns 0 if either shard's leader does not answer.
    pub(super) async fn marked_revision(&self, effect: &PendingEffect) -> u64 {
        let router = &self.router;
        let marked =
            |it: &StreamName| router.marked_revision(it.shard_in(router.layout()), PROBE_TIMEOUT);
        let source = marked(&effect.id.source).await.unwrap_or(0);
        source.min(marked(&effect.delivery.target).await.unwrap_or(0))
    }

    async fn run_traced(
        &self,
        shard: ShardId,
        effect: &PendingEffect,
    ) -> Result<Outcome, Undeliverable> {
        let Some(mut span) = self.start_span(effect) else {
            return self.run(shard, effect, &effect.traceparent).await;
        };
        let traceparent = span.context().to_string();
        let delivered = self.run(shard, effect, &traceparent).await;
        if delivered.is_err() {
            span.fail("Parked");
        }
        delivered
    }

    /// Starts the delivery's span, as a child of the `commit` span of the command that caused the effect.
    fn start_span(&self, effect: &PendingEffect) -> Option<Span> {
        let tracer = self.router.tracer()?;
        let parent = TraceContext::parse(&effect.traceparent)?;
        let delivery = &effect.delivery;
        let (target, command) = (delivery.target.aggregate_type(), &delivery.command.name);
        let mut span = tracer.start(
            SpanKind::Consumer,
            Some(parent),
            format_args!("effect {target}.{command}"),
        )?;
        span.set("phalanx.effect.depth", i64::from(effect.depth));
        span.set("phalanx.effect.timer", delivery.timer.is_some());
        Some(span)
    }

    async fn run(
        &self,
        shard: ShardId,
        effect: &PendingEffect,
        traceparent: &str,
    ) -> Result<Outcome, Undeliverable> {
        if effect.depth > self.max_depth {
            return Err(Undeliverable::TooDeep(effect.depth));
        }
        self.check_export(effect).map_err(Undeliverable::Target)?;
        let cause = cause_of(shard, effect);
        let is_repeated = AtomicBool::new(false);
        let outcome = if effect.delivery.call_name().is_some() {
            let outcomes = Box::new(self.outcomes(effect, traceparent, &cause));
            Box::pin(self.calls.perform(effect, traceparent, &outcomes)).await?
        } else {
            let note = |answer: &Result<Answer, Failure>| {
                let replayed = matches!(answer, Ok(Answer::Accepted(it)) if it.replayed);
                is_repeated.store(replayed, Ordering::Relaxed);
            };
            let attempt = || Box::pin(self.attempt(effect, traceparent, &cause)).inspect(note);
            let outcome = persist(&effect.delivery.target, attempt).await;
            outcome.map_err(Undeliverable::Target)?
        };
        activity::delivered(effect, &outcome, is_repeated.into_inner());
        self.observe(effect, &outcome);
        self.reply(effect, traceparent, cause, &outcome).await?;
        Ok(outcome)
    }

    /// Fails while a module's effect goes to something that its owner does not export.
    fn check_export(&self, effect: &PendingEffect) -> Result<(), Failure> {
        let source = effect.id.source.aggregate_type();
        (self.router.current_types()).check_delivery(source, &effect.delivery)
    }

    fn outcomes(&self, effect: &PendingEffect, traceparent: &str, cause: &Cause) -> Outcomes {
        let key = effect.key();
        let request = request(
            effect,
            traceparent,
            effect.delivery.command.clone(),
            key,
            None,
        );
        Outcomes {
            router: self.router.clone(),
            target: effect.delivery.target.clone(),
            request: request.lasting(Some(cause.clone()), None),
        }
    }

    /// Sends the effect's command once. If the effect's guard or the authorization policy refuses the command, sends
    /// that rejection to the target instead, to be stored as the outcome.
    async fn attempt(
        &self,
        effect: &PendingEffect,
        traceparent: &str,
        cause: &Cause,
    ) -> Result<Answer, Failure> {
        let (id, delivery) = (&effect.id, &effect.delivery);
        let refusal = self
            .permissions
            .refusal(&self.router, cause.position.shard, effect);
        let (command, precondition) = match refusal.await? {
            Some(refusal) => (refusal.command(), Precondition::Any),
            None => guard::apply(&self.router, effect, ATTEMPT_TIMEOUT).await?,
        };
        let key = effect.key();
        let mut command = request(
            effect,
            traceparent,
            command,
            key,
            delivery.business_time_us(),
        );
        command.precondition = precondition;
        if !effect.metadata.is_empty()
            && self.router.passes_metadata(cause.position.shard, effect)?
        {
            Origin::add_metadata(&mut command.origin, effect.metadata.clone());
        }
        let timer = (delivery.timer.as_ref()).map(|timer| (timer.name.clone(), id.clone()));
        let command = command.lasting(Some(cause.clone()), timer);
        (self
            .router
            .submit(&delivery.target, &command, ATTEMPT_TIMEOUT))
        .await
    }

    /// Stores the rejection `given-up` unless the effect's key already has an outcome, and replies to the source
    /// with the stored outcome.
    pub(super) async fn give_up(
        &self,
        shard: ShardId,
        effect: &PendingEffect,
    ) -> Result<Outcome, Undeliverable> {
        // Reset the depth of the effect chain, as a retry does. Otherwise, if this effect exceeded `max_depth`, the
        // effect that compensates for it would exceed the limit too.
        let cause = Cause {
            depth: 0,
            ..cause_of(shard, effect)
        };
        let refusal = Refusal::rejection(GIVEN_UP_CODE, "an operator has given the command up");
        let key = effect.key();
        let command = request(effect, &effect.traceparent, refusal.command(), key, None);
        let command = command.lasting(Some(cause.clone()), None);
        let outcome = self.send(&effect.delivery.target, &command).await;
        let outcome = outcome.map_err(Undeliverable::Target)?;
        activity::delivered(effect, &outcome, false);
        self.observe(effect, &outcome);
        (self.reply(effect, &effect.traceparent, cause, &outcome)).await?;
        Ok(outcome)
    }

    /// Checks whether this node and the target's leader have the code to deliver the effect: they must know its
    /// command and replies, and be able to read the events of its aggregates. Decides and stores nothing.
    ///
    /// # Errors
    /// When either node lacks that code, or the leader is unreachable.
    pub(super) async fn probe(
        &self,
        shard: ShardId,
        effect: &PendingEffect,
    ) -> Result<(), Failure> {
        let (router, delivery) = (&self.router, &effect.delivery);
        let probed = async {
            self.check_export(effect)?;
            let is_call = delivery.call_name().is_some();
            let mut replies = delivery.sample_replies(None);
            if is_call {
                let outcomes = self.outcomes(effect, "", &cause_of(shard, effect));
                let stored = outcomes.find_within(PROBE_TIMEOUT).await?;
                replies = Vec::from_iter(stored.and_then(|stored| {
                    let reply = delivery.reply(stored.outcome.refusal.is_none())?;
                    Some(match &stored.output {
                        Some(output) => reply.filled_with(output),
                        None => filled(reply, &stored.outcome),
                    })
                }));
            }
            for reply in replies {
                let kind = effect.id.source.aggregate_type();
                let (types, body) = (router.current_types(), reply.body.as_bytes());
                types.check_due_command(kind, &reply.name, body)?;
                types.check_renamed(kind, kind, &reply.name, body)?;
            }
            if delivery.replies().next().is_some() {
                let (source, _) =
                    Box::pin(router.read_fresh(&effect.id.source, PROBE_TIMEOUT)).await;
                source.map(drop).or_else(filter_probe_error)?;
            }
            if is_call {
                return Ok(());
            }
            let (command, _) = guard::apply(router, effect, PROBE_TIMEOUT).await?;
            let key = effect.key();
            let command = CommandRequest {
                precondition: Precondition::Never,
                dry_run: true,
                ..request(effect, "", command, key, None)
            };
            let cause = cause_of(shard, effect);
            let command = command.lasting(Some(cause), None);
            let answer = router.submit(&delivery.target, &command, PROBE_TIMEOUT);
            answer.await.map(drop)
        };
        let probed: Result<(), Failure> = Box::pin(probed).await;
        probed.or_else(filter_probe_error)
    }

    /// Sends the outcome to the source, if it requested a reply.
    async fn reply(
        &self,
        effect: &PendingEffect,
        traceparent: &str,
        mut cause: Cause,
        outcome: &Outcome,
    ) -> Result<(), Undeliverable> {
        let (id, delivery) = (&effect.id, &effect.delivery);
        let Some(reply) = delivery.reply(outcome.refusal.is_none()) else {
            return Ok(());
        };
        let command = if delivery.fills_output(reply) {
            // Reply with the stored output. The handler may have run more than once, for example on a deposed
            // leader, and returned different outputs.
            let outcomes = Box::new(self.outcomes(effect, traceparent, &cause));
            let output = Box::pin(outcomes.output()).await;
            if output.is_err() && Box::pin(self.is_erased(&id.source)).await {
                return Ok(());
            }
            reply.filled_with(&output.map_err(Undeliverable::Target)?)
        } else {
            filled(reply, outcome)
        };
        cause.position = outcome.position;
        if !outcome.events.is_empty() && !delivery.target.is_hidden() {
            cause.event_id = format!("{}/{}", delivery.target, outcome.sequence_number);
        }
        let key = effects::reply_key(&effect.key());
        let reply = request(effect, traceparent, command, key, None);
        let reply = (reply.with_metadata(effect.metadata.clone())).lasting(Some(cause), None);
        let replied = self.send(&id.source, &reply).await;
        let replied = replied.map_err(Undeliverable::Reply)?;
        activity::replied(&id.source, &reply.command, &replied);
        if let Some(refusal) = replied.refusal {
            let rejection = refusal.code();
            phalanx_base::info!(effect = %id, rejection, "an aggregate rejected the reply to its effect");
        }
        Ok(())
    }

    /// Whether the source is erased and so needs no reply. After a restore, an erased source may have a pending
    /// call whose output is missing.
    pub(super) async fn is_erased(&self, source: &StreamName) -> bool {
        let (answer, _) = self.router.read_fresh(source, ATTEMPT_TIMEOUT).await;
        answer.is_err_and(|error| error.is_erased())
    }

    async fn send(
        &self,
        target: &StreamName,
        command: &CommandRequest,
    ) -> Result<Outcome, Failure> {
        let attempt = || Box::pin(self.router.submit(target, command, ATTEMPT_TIMEOUT));
        persist(target, attempt).await
    }

    fn observe(&self, effect: &PendingEffect, outcome: &Outcome) {
        match outcome.refusal {
            None => self.metrics.done.increment(1),
            Some(_) => self.metrics.rejected.increment(1),
        }
        if effect.delivery.command.name == ERASE_COMMAND
            && outcome.refusal.as_ref().map(Refusal::code) == Some(REFUSED_CODE)
        {
            self.metrics.erasures_refused.increment(1);
        }
        if let Some(transaction) = effect.delivery.command.transaction()
            && outcome.refusal.as_ref().map(Refusal::code) == Some(CROSS_PARTITION_CODE)
        {
            let id = &effect.id;
            phalanx_base::warn!(effect = %id, transaction, "rejected a transaction whose aggregates no longer share a partition");
        }
        // Log the rejection, because a timer has no reply that would report it. Omit the detail and fields, which
        // may quote user data.
        if let (Some(timer), Some(refusal)) = (&effect.delivery.timer, &outcome.refusal)
            && !is_observed()
        {
            phalanx_base::warn!(
                stream = %effect.id.source,
                timer = timer.name.as_str(),
                command = effect.delivery.command.name.as_str(),
                rejection = refusal.code(),
                "a timer fired, but its command was rejected"
            );
        }
        if let Some(due_us) = phalanx_journal::queued_at_us(effect) {
            let late_us = self.clock.now().as_microsecond().saturating_sub(due_us);
            self.metrics.lateness.record(late_us.max(0) as f64 / 1e6);
        }
    }
}

/// Retries until the command has a stored outcome, or has had too many non-transient failures.
pub(super) async fn persist<F: Future<Output = Result<Answer, Failure>>>(
    target: &StreamName,
    attempt: impl Fn() -> F,
) -> Result<Outcome, Failure> {
    keep_trying(target, move || attempt().map(outcome_of)).await
}

fn outcome_of(answer: Result<Answer, Failure>) -> Result<Outcome, Failure> {
    match answer? {
        Answer::Accepted(reply) => Outcome::of(&reply),
        _ => Err(Failure::new(
            FailureKind::Internal,
            "the target did not store the effect's outcome",
        )),
    }
}

/// Retries a request to `target` until it succeeds, or has had too many non-transient failures.
pub(super) async fn keep_trying<T, F: Future<Output = Result<T, Failure>>>(
    target: &StreamName,
    attempt: impl Fn() -> F,
) -> Result<T, Failure> {
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
    let mut permanent_failures = 0;
    loop {
        let failure = match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        permanent_failures += u32::from(!is_transient(failure.kind));
        if permanent_failures >= ATTEMPTS_BEFORE_PARKING {
            return Err(failure);
        }
        let kind = failure.kind;
        phalanx_base::debug!(%target, ?kind, "failed to deliver an effect; trying again");
        tokio::time::sleep(backoff.next()).await;
    }
}

/// Returns the error if the effect should stay parked, because the failure is transient or the code is still not
/// deployed. Ignores other errors.
fn filter_probe_error(error: Failure) -> Result<(), Failure> {
    if is_undeployed(&error) || is_transient(error.kind) {
        return Err(error);
    }
    Ok(())
}

/// Whether a failure can clear without a code change.
pub(super) fn is_transient(kind: FailureKind) -> bool {
    kind.is_unavailable() || matches!(kind, FailureKind::OutcomeUnknown | FailureKind::StorageFull)
}

fn cause_of(shard: ShardId, effect: &PendingEffect) -> Cause {
    Cause {
        event_id: format!("{}/{}", effect.id.source, effect.id.sequence),
        correlation_id: effect.correlation_id.clone(),
        depth: effect.depth,
        timer_due_us: effect.delivery.timer.as_ref().map(|timer| timer.due_us),
        position: Position {
            shard,
            number: effect.position,
        },
    }
}

fn request(
    effect: &PendingEffect,
    traceparent: &str,
    command: JsonCommand,
    key: String,
    occurred_at_us: Option<i64>,
) -> CommandRequest {
    let some = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let occurred_at = occurred_at_us.and_then(|us| Timestamp::from_microsecond(us).ok());
    CommandRequest {
        idempotency_key: Some(key),
        traceparent: some(traceparent).map(Box::from),
        origin: Origin::said(some(&effect.principal), occurred_at),
        ..CommandRequest::new(command.name, command.body)
    }
}

fn filled(reply: &Reply, outcome: &Outcome) -> JsonCommand {
    match reply.fill {
        Fill::Outcome(_) => reply.filled(&serde_json::to_string(outcome).unwrap_or_default()),
        Fill::Code(_) | Fill::Nothing => {
            reply.filled(outcome.refusal.as_ref().map_or("", Refusal::code))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_effect_for_a_sealed_shard_or_a_standby_is_never_parked() {
        let target = StreamName::new("a", "b").unwrap();
        for refusal in [Failure::sealed(), Failure::standby()] {
            let attempt = || std::future::ready(Err(refusal.clone()));
            let delivery = tokio::time::timeout(MAX_BACKOFF * 100, persist(&target, attempt));
            assert!(delivery.await.is_err());
        }
    }
}
