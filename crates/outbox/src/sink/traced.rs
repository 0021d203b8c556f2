//! Wraps a sink with a span for each attempt to deliver a message.

use std::sync::Arc;

use phalanx_actors::replay::ports::BoxFuture;
use phalanx_base::telemetry::trace::{Span, SpanKind, Tracer};

use super::{Delivery, DeliveryError, Sink, SinkLimits};
use crate::message::{Message, Run};
use crate::model::Destination;

#[derive(Debug)]
pub(super) struct Traced {
    pub(super) name: String,
    pub(super) sink: Arc<dyn Sink>,
    pub(super) tracer: Tracer,
}

impl Traced {
    /// Starts a span for one delivery attempt, and returns it with a copy of the message that has
    /// `outgoing_trace` set. If the trace is not sampled, there is no span, and the event's stored trace
    /// context is passed on unchanged, so that the receiver does not sample it either.
    fn start(&self, message: &Arc<Message>) -> (Arc<Message>, Option<Span>) {
        let Some(stored) = message.trace else {
            return (Arc::clone(message), None);
        };
        let (kind, name) = (SpanKind::Producer, &self.name);
        let mut span = (self.tracer).start(kind, Some(stored), format_args!("deliver {name}"));
        if let Some(span) = &mut span {
            span.set("phalanx.sink", name.clone());
            span.set("cloudevents.event_id", message.id.clone());
            span.set("cloudevents.event_type", message.event_type.unwrap_or(""));
        }
        let message = Message {
            outgoing_trace: Some(span.as_ref().map_or(stored, Span::context)),
            ..Message::clone(message)
        };
        (Arc::new(message), span)
    }
}

impl Sink for Traced {
    fn limits(&self) -> SinkLimits {
        self.sink.limits()
    }

    fn deliver<'a>(&'a self, runs: &'a [Run]) -> BoxFuture<'a, Vec<Delivery>> {
        let start = |run: &Run| -> (Run, Vec<Option<Span>>) {
            run.iter().map(|message| self.start(message)).unzip()
        };
        let (runs, spans): (Vec<Run>, Vec<_>) = runs.iter().map(start).unzip();
        Box::pin(async move {
            let deliveries = self.sink.deliver(&runs).await;
            for (spans, delivery) in spans.into_iter().zip(&deliveries) {
                let Some(error) = &delivery.error else {
                    continue;
                };
                for mut span in spans.into_iter().skip(delivery.acknowledged).flatten() {
                    span.fail(error_type(error));
                }
            }
            deliveries
        })
    }

    fn destination(&self) -> Option<Destination> {
        self.sink.destination()
    }

    fn restore_destination(&self, stored: Destination) {
        self.sink.restore_destination(stored);
    }
}

fn error_type(error: &DeliveryError) -> &'static str {
    match error {
        DeliveryError::Unavailable(_) => "Unavailable",
        DeliveryError::Failed { .. } => "Failed",
        DeliveryError::Refused(_) => "Refused",
        DeliveryError::Gone => "Gone",
    }
}
