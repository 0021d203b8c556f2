//! The spans of a command: `forward` at the node that received it, and `commit` at the leader.
//!
//! Each becomes the command's `traceparent`, so the events store that of `commit`. A command without
//! one, as the node's own are, starts no trace.

use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Answer, CommandRequest};
use phalanx_actors::runtime::envelope::CommandEnvelope;

use super::Router;
use crate::cluster::protocol::RequestError;
use crate::net::NodeId;
use crate::telemetry::trace::{Span, SpanKind, TraceContext, Tracer};

impl Router {
    /// Turns tracing on for this node. A second call has no effect.
    pub(crate) fn trace_with(&self, tracer: Tracer) {
        self.0.tracer.get_or_init(|| tracer);
    }

    /// `None` while tracing is off.
    pub(crate) fn tracer(&self) -> Option<&Tracer> {
        self.0.tracer.get()
    }

    /// Decides a command at this node, only in `term` if one is given. The span lasts until the reply is
    /// released: for stored events, until a quorum has synced them.
    pub(super) async fn commit(
        &self,
        kind: SpanKind,
        term: Option<u64>,
        stream: &StreamName,
        command: &CommandEnvelope,
    ) -> Result<Answer, RequestError> {
        let span = self.start_span("commit", kind, stream, &command.request);
        let command = below(span.as_ref(), command.clone());
        let model = &self.0.model;
        let result = RequestError::check(model.submit(term, stream.clone(), command).await);
        if let Some(mut span) = span {
            record(&mut span, &result);
        }
        result
    }

    /// Starts the span that covers all attempts to reach the leader.
    pub(super) fn start_forward(
        &self,
        stream: &StreamName,
        request: &mut CommandRequest,
    ) -> Option<Span> {
        let span = self.start_span("forward", SpanKind::Client, stream, request)?;
        request.traceparent = Some(span.context().to_string().into());
        Some(span)
    }

    fn start_span(
        &self,
        step: &str,
        kind: SpanKind,
        stream: &StreamName,
        request: &CommandRequest,
    ) -> Option<Span> {
        let tracer = self.tracer()?;
        let parent = TraceContext::parse(request.traceparent.as_deref()?)?;
        let (aggregate_type, command) = (stream.aggregate_type(), &request.command);
        let mut span = tracer.start(
            kind,
            Some(parent),
            format_args!("{step} {aggregate_type}.{command}"),
        )?;
        span.set("phalanx.aggregate.type", aggregate_type.to_owned());
        // The id of a claim or a scheduled command is made from a body or a header.
        if !aggregate_type.starts_with('_') {
            span.set("phalanx.aggregate.id", stream.id().to_owned());
        }
        span.set("phalanx.shard", i64::from(stream.shard(self.shards())));
        Some(span)
    }
}

/// Ends a `forward` span with the result, and the node that gave it.
pub(super) fn end_forward(span: Option<Span>, result: &Result<Answer, RequestError>, node: NodeId) {
    let Some(mut span) = span else { return };
    span.set("phalanx.answered_by", node.to_string());
    record(&mut span, result);
}

fn below(span: Option<&Span>, mut command: CommandEnvelope) -> CommandEnvelope {
    if let Some(span) = span {
        command.request.traceparent = Some(span.context().to_string().into());
    }
    command
}

/// Leaves out the details of rejections and failures, which may quote the body.
fn record(span: &mut Span, result: &Result<Answer, RequestError>) {
    let outcome = match result {
        Ok(Answer::Accepted(accepted)) => {
            span.set("phalanx.position", accepted.position.to_string());
            if accepted.replayed {
                "replayed"
            } else {
                "accepted"
            }
        }
        Ok(Answer::Rejected { code, .. }) => {
            span.set("phalanx.rejection", code.clone());
            "rejected"
        }
        Err(error) => {
            span.fail(format!("{:?}", error.kind()));
            "failed"
        }
        Ok(Answer::SequenceMismatch { .. }) => "sequence-mismatch",
        Ok(Answer::KeyReused) => "key-reused",
        Ok(Answer::State(_) | Answer::NotFound | Answer::Failed(_)) => return,
    };
    span.set("phalanx.outcome", outcome);
}
