//! Delivers one effect: its command, and then the reply to its source.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use phalanx_actors::format::effects::{self, Fill, JsonCommand, PendingEffect, Reply};
use phalanx_actors::format::lasting::{Cause, Outcome, Refusal};
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::replay::ports::Clock;
use phalanx_actors::request::{Answer, CommandRequest, FailureKind, Origin, Precondition};
use phalanx_actors::runtime::envelope::CommandEnvelope;

use super::metrics::EffectMetrics;
use crate::cluster::protocol::RequestError;
use crate::cluster::routing::Router;
use crate::telemetry::trace::{Span, SpanKind, TraceContext};
use crate::util::Backoff;

/// The time for one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// Attempts after which a failure that does not pass by itself parks the effect.
const ATTEMPTS_BEFORE_PARKING: u32 = 5;

/// Sends the commands of effects.
#[derive(Debug)]
pub(super) struct Deliverer {
    pub(super) router: Router,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) max_depth: u32,
    pub(super) metrics: EffectMetrics,
}

/// Why an effect is parked.
#[derive(Debug, thiserror::Error)]
pub(super) enum Undeliverable {
    #[error("it is effect {0} in a row, more than effects.max_depth allows: this may be a loop")]
    TooDeep(u32),
    #[error("its target cannot take it: {0}")]
    Target(RequestError),
    #[error("it has its outcome, but its source cannot take the reply: {0}")]
    Reply(RequestError),
    #[error("an earlier effect for the same target is parked")]
    Behind,
}

impl Deliverer {
    /// Tries until the effect has its outcome, however long an outage lasts. Returns where that is stored.
    pub(super) async fn deliver(
        &self,
        shard: ShardId,
        effect: &PendingEffect,
    ) -> Result<Position, Undeliverable> {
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

    /// The parent is the `commit` span of the command that caused the effect.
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
    ) -> Result<Position, Undeliverable> {
        if effect.depth > self.max_depth {
            return Err(Undeliverable::TooDeep(effect.depth));
        }
        let (id, delivery) = (&effect.id, &effect.delivery);
        let key = effects::delivery_key(id, effect.time_us);
        let mut cause = Cause {
            event_id: format!("{}/{}", id.source, id.sequence),
            correlation_id: effect.correlation_id.clone(),
            depth: effect.depth,
            timer_due_us: delivery.timer.as_ref().map(|timer| timer.due_us),
            position: Position {
                shard,
                number: effect.position,
            },
        };
        let timer = (delivery.timer.as_ref()).map(|timer| (timer.name.clone(), id.clone()));
        let mut command = request(
            effect,
            traceparent,
            delivery.command.clone(),
            key.clone(),
            delivery.occurred_at_us,
        );
        command.precondition = delivery.precondition;
        let command = CommandEnvelope::new(command).lasting(Some(cause.clone()), timer);
        let outcome = self.send(&delivery.target, &command).await;
        let outcome = outcome.map_err(Undeliverable::Target)?;
        self.observe(effect, &outcome);
        let reply = match outcome.refusal {
            None => &delivery.done,
            Some(_) => &delivery.rejected,
        };
        if let Some(reply) = reply {
            cause.position = outcome.position;
            if !outcome.events.is_empty() && !delivery.target.aggregate_type().starts_with('_') {
                cause.event_id = format!("{}/{}", delivery.target, outcome.sequence_number);
            }
            let key = effects::reply_key(&key);
            let reply = request(effect, traceparent, filled(reply, &outcome), key, None);
            let reply = CommandEnvelope::new(reply).lasting(Some(cause), None);
            let replied = self.send(&id.source, &reply).await;
            if let Some(refusal) = replied.map_err(Undeliverable::Reply)?.refusal {
                let rejection = code(&refusal);
                tracing::info!(effect = %id, rejection, "an aggregate rejected the reply to its effect");
            }
        }
        Ok(outcome.position)
    }

    async fn send(
        &self,
        target: &StreamName,
        command: &CommandEnvelope,
    ) -> Result<Outcome, RequestError> {
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        let mut hopeless_attempts = 0;
        loop {
            let answer = Box::pin(self.router.submit(target, command, ATTEMPT_TIMEOUT)).await;
            let failure = match answer {
                Ok(Answer::Accepted(reply)) => return Ok(Outcome::of(&reply)?),
                Err(error) => error,
                Ok(_) => RequestError::new(FailureKind::Internal, "its outcome was not stored"),
            };
            hopeless_attempts += u32::from(!passes(failure.kind()));
            if hopeless_attempts >= ATTEMPTS_BEFORE_PARKING {
                return Err(failure);
            }
            tracing::debug!(%target, %failure, "failed to deliver an effect; trying again");
            tokio::time::sleep(backoff.next()).await;
        }
    }

    fn observe(&self, effect: &PendingEffect, outcome: &Outcome) {
        match outcome.refusal {
            None => self.metrics.done.increment(1),
            Some(_) => self.metrics.rejected.increment(1),
        }
        if let Some(due_us) = crate::journal::queued_at_us(effect) {
            let late_us = self.clock.now().as_microsecond().saturating_sub(due_us);
            self.metrics.lateness.record(late_us.max(0) as f64 / 1e6);
        }
    }
}

/// Whether a failure ends without anybody changing code.
fn passes(kind: FailureKind) -> bool {
    match kind {
        FailureKind::Overloaded
        | FailureKind::NoLeader
        | FailureKind::ShuttingDown
        | FailureKind::NotReady
        | FailureKind::OutcomeUnknown
        | FailureKind::StorageFull => true,
        FailureKind::MalformedBody
        | FailureKind::UnknownAggregateType
        | FailureKind::UnknownCommand
        | FailureKind::Quarantined
        | FailureKind::Hypothesis
        | FailureKind::Internal => false,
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
        command: command.name,
        body: command.body.into(),
        idempotency_key: Some(key),
        key_is_new: false,
        request_id: None,
        precondition: Precondition::Any,
        representation: false,
        dry_run: false,
        traceparent: some(traceparent).map(Box::from),
        origin: Origin::said(some(&effect.principal), occurred_at),
    }
}

fn filled(reply: &Reply, outcome: &Outcome) -> JsonCommand {
    match reply.fill {
        Fill::Outcome(_) => reply.filled(&serde_json::to_string(outcome).unwrap_or_default()),
        Fill::Code(_) | Fill::Nothing => reply.filled(outcome.refusal.as_ref().map_or("", code)),
    }
}

fn code(refusal: &Refusal) -> &str {
    match refusal {
        Refusal::Rejected { code, .. } => code,
        Refusal::SequenceMismatch => "sequence-mismatch",
    }
}
