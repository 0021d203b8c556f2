//! The tracing spans of a command or a transaction: `forward` at the node that received it, and `commit` at the leader.
//!
//! Each span replaces the request's `traceparent` with its own context, so stored events refer to the `commit` span.
//! A request without a `traceparent`, such as an internal one, starts no trace.

use phalanx_actors::format::erasure::ERASED_CODE;
use phalanx_actors::hidden;
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::request::{Answer, FailureKind};
use phalanx_actors::runtime::transaction::TransactionAnswer;
use phalanx_base::telemetry::trace::{Span, SpanKind, TraceContext, Tracer};
use phalanx_net::NodeId;

use super::Router;
use super::writes::Write;
use crate::protocol::{OperationResult, Reply};

impl Router {
    /// Turns tracing on for this node. A second call has no effect.
    #[doc(hidden)]
    pub fn trace_with(&self, tracer: Tracer) {
        self.0.tracer.get_or_init(|| tracer);
    }

    /// `None` while tracing is off.
    #[doc(hidden)]
    pub fn tracer(&self) -> Option<&Tracer> {
        self.0.tracer.get()
    }

    /// Starts the span named by `step` (`forward` or `commit`), and sets it as the write's `traceparent`, so that
    /// later spans are its children. `None` if the write is not traced.
    pub(super) fn start_span(
        &self,
        step: &str,
        kind: SpanKind,
        stream: &StreamName,
        write: &mut Write,
    ) -> Option<Span> {
        let tracer = self.tracer()?;
        let parent = TraceContext::parse(write.request().traceparent.as_deref()?)?;
        let aggregate_type = stream.aggregate_type();
        let (subject, separator, name) = match &*write {
            Write::Command(command) => (aggregate_type, ".", command.command.as_str()),
            Write::Transaction(transaction) => match transaction.name() {
                Some(name) => ("transaction", " ", name),
                None => ("transaction", "", ""),
            },
        };
        let mut span = tracer.start(
            kind,
            Some(parent),
            format_args!("{step} {subject}{separator}{name}"),
        )?;
        span.set("phalanx.aggregate.type", aggregate_type.to_owned());
        // Omit hidden aggregates' ids, which may derive from a request's body or headers.
        if !hidden::is_hidden(aggregate_type) {
            span.set("phalanx.aggregate.id", stream.id().to_owned());
        }
        span.set("phalanx.shard", i64::from(stream.shard_in(self.layout())));
        write.request_mut().traceparent = Some(span.context().to_string().into());
        Some(span)
    }
}

/// Ends a `forward` span with the result, and the node that returned it.
pub(super) fn end_forward(span: Option<Span>, result: &OperationResult, node: NodeId) {
    let Some(mut span) = span else { return };
    span.set("phalanx.answered_by", node.to_string());
    record(&mut span, result);
}

/// Records the outcome in the span, without rejection or failure details, which may quote the body.
pub(super) fn record(span: &mut Span, result: &OperationResult) {
    let outcome = match result {
        Ok(Reply::Answer(answer)) => of_command(span, answer),
        Ok(Reply::Transaction(answer)) => of_transaction(span, answer),
        Ok(Reply::History(_) | Reply::Compared(_) | Reply::NotHere { .. }) => None,
        Err(error) => Some(failed(span, error.kind)),
    };
    if let Some(outcome) = outcome {
        span.set("phalanx.outcome", outcome);
    }
}

fn of_command(span: &mut Span, answer: &Answer) -> Option<&'static str> {
    Some(match answer {
        Answer::Accepted(it) => accepted(span, it.position, it.replayed),
        Answer::Rejected { code, .. } => {
            span.set("phalanx.rejection", code.clone());
            "rejected"
        }
        Answer::SequenceMismatch { .. } => "sequence-mismatch",
        Answer::KeyReused => "key-reused",
        Answer::Failed(failure) => failed(span, failure.kind),
        Answer::State(_) | Answer::NotFound => return None,
    })
}

fn of_transaction(span: &mut Span, answer: &TransactionAnswer) -> Option<&'static str> {
    Some(match answer {
        TransactionAnswer::Accepted {
            position, replayed, ..
        } => accepted(span, *position, *replayed),
        TransactionAnswer::Aborted { answer, .. } => return of_command(span, answer),
        TransactionAnswer::KeyReused => "key-reused",
        TransactionAnswer::Invalid(_) => {
            span.fail("InvalidTransaction");
            "failed"
        }
        TransactionAnswer::TooLarge { .. } => {
            span.fail("TransactionTooLarge");
            "failed"
        }
        TransactionAnswer::Failed(failure) => failed(span, failure.kind),
        _ => return None,
    })
}

fn accepted(span: &mut Span, position: Position, replayed: bool) -> &'static str {
    span.set("phalanx.position", position.to_string());
    if replayed { "replayed" } else { "accepted" }
}

fn failed(span: &mut Span, kind: FailureKind) -> &'static str {
    if let FailureKind::Erased { .. } = kind {
        span.set("phalanx.rejection", ERASED_CODE);
        return "rejected";
    }
    span.fail(format!("{kind:?}"));
    "failed"
}
