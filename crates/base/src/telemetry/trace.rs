//! Spans, on top of the OpenTelemetry SDK.
//!
//! There is no ambient context: a span's parent is the `traceparent` of the request, record or effect being
//! processed, and the span passes its own `traceparent` on to the next step. A trace that is not sampled has
//! no spans, and its `traceparent` passes unchanged.
//!
//! Invariant: starting or ending a span never waits. Ended spans enter the SDK's bounded queue, or are
//! dropped if that is full.

use std::fmt;
use std::time::Duration;

use metrics::Counter;
pub use opentelemetry::trace::SpanKind;
use opentelemetry::trace::{
    Span as _, SpanBuilder, SpanContext, SpanId, Status, TraceContextExt as _, TraceFlags, TraceId,
    TraceState, Tracer as _, TracerProvider as _,
};
use opentelemetry::{Context, KeyValue, Value};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::resource::TelemetryResourceDetector;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, SdkTracer, SdkTracerProvider, SpanData, SpanExporter,
};

use super::variables::Export;
use crate::settings::Settings;

phalanx_actors::declare_metrics! {
    /// Sampled spans that were started; only with tracing.
    fn spans_started() -> Counter = "phalanx_trace_spans_total";
    /// Spans that the collector accepted; a growing difference from those started means dropped spans.
    fn spans_exported() -> Counter = "phalanx_trace_spans_exported_total";
}

/// How long a stopping node waits for the collector.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The ids and flags of a span, written as a W3C `traceparent`.
#[derive(Debug, Clone, Copy)]
pub struct TraceContext {
    trace: TraceId,
    span: SpanId,
    flags: TraceFlags,
}

impl TraceContext {
    /// Parses a version 00 `traceparent`. The HTTP layer normalises clients' headers to that version.
    pub fn parse(traceparent: &str) -> Option<Self> {
        let (trace, rest) = traceparent.strip_prefix("00-")?.split_once('-')?;
        let (span, flags) = rest.split_once('-')?;
        let context = Self {
            trace: TraceId::from_hex(trace).ok()?,
            span: SpanId::from_hex(span).ok()?,
            flags: TraceFlags::new(u8::from_str_radix(flags, 16).ok()?),
        };
        (context.trace != TraceId::INVALID && context.span != SpanId::INVALID).then_some(context)
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { trace, span, flags } = self;
        write!(f, "00-{trace}-{span}-{flags:02x}")
    }
}

/// Starts the spans of one node. Clones share the queue and the exporter.
#[derive(Debug, Clone)]
pub struct Tracer {
    provider: SdkTracerProvider,
    tracer: SdkTracer,
    started: Counter,
}

impl Tracer {
    /// Starts the thread that hands batches of spans to `exporter`.
    pub fn new(
        settings: &Settings,
        export: &Export,
        exporter: impl SpanExporter + 'static,
    ) -> Self {
        let batches = BatchConfigBuilder::default()
            .with_max_queue_size(export.max_queue_size)
            .with_max_export_batch_size(export.max_batch_size)
            .with_scheduled_delay(export.schedule_delay);
        let processor = BatchSpanProcessor::builder(Counted(exporter, spans_exported()));
        let provider = SdkTracerProvider::builder()
            .with_resource(resource(settings, export))
            .with_span_processor(processor.with_batch_config(batches.build()).build())
            .with_sampler(export.sampler.clone())
            .with_max_attributes_per_span(export.max_span_attributes)
            .build();
        Self {
            tracer: provider.tracer("phalanx"),
            provider,
            started: spans_started(),
        }
    }

    /// Starts a span, in a new trace if `parent` is `None`. Returns `None` if the trace is not sampled.
    pub fn start(
        &self,
        kind: SpanKind,
        parent: Option<TraceContext>,
        name: fmt::Arguments<'_>,
    ) -> Option<Span> {
        let mut context = Context::new();
        if let Some(TraceContext { trace, span, flags }) = parent {
            let is_remote = !matches!(kind, SpanKind::Internal | SpanKind::Client);
            let parent = SpanContext::new(trace, span, flags, is_remote, TraceState::default());
            context = context.with_remote_span_context(parent);
        }
        // Samplers ignore the name, so format it only for sampled spans.
        let builder = SpanBuilder::default().with_kind(kind);
        let mut span = self.tracer.build_with_context(builder, &context);
        if !span.is_recording() {
            return None;
        }
        span.update_name(name.to_string());
        self.started.increment(1);
        Some(Span(Box::new(span)))
    }

    /// Exports the spans that have ended, and stops exporting. Spans that end later are dropped.
    pub async fn shutdown(&self) {
        let provider = self.provider.clone();
        let flush = move || provider.shutdown_with_timeout(FLUSH_TIMEOUT);
        if !matches!(tokio::task::spawn_blocking(flush).await, Ok(Ok(()))) {
            crate::warn!("failed to export the last spans before shutdown");
        }
    }
}

/// A sampled span, which ends when it is dropped. It is boxed to keep request futures small: they hold an
/// `Option<Span>` even while tracing is off.
#[derive(Debug)]
pub struct Span(Box<opentelemetry_sdk::trace::Span>);

impl Span {
    /// The parent context for child spans.
    pub fn context(&self) -> TraceContext {
        let context = self.0.span_context();
        TraceContext {
            trace: context.trace_id(),
            span: context.span_id(),
            flags: context.trace_flags(),
        }
    }

    /// Sets an attribute. As in logs, never pass a body or a header's value.
    pub fn set(&mut self, key: &'static str, value: impl Into<Value>) {
        self.0.set_attribute(KeyValue::new(key, value));
    }

    /// Marks the span as failed. `error_type` should be a name from a small fixed set, not an error message.
    pub fn fail(&mut self, error_type: impl Into<Value>) {
        self.set("error.type", error_type);
        self.0.set_status(Status::error(""));
    }
}

/// Describes the node. Precedence: settings, then `OTEL_SERVICE_NAME` and `OTEL_RESOURCE_ATTRIBUTES`,
/// then defaults.
fn resource(settings: &Settings, export: &Export) -> Resource {
    let mut resource = Resource::builder_empty().with_attributes([
        KeyValue::new("service.name", "phalanx"),
        KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
        KeyValue::new("service.instance.id", settings.node.id.to_string()),
        KeyValue::new("phalanx.cluster", settings.cluster.name.clone()),
    ]);
    resource = resource.with_detector(Box::new(TelemetryResourceDetector));
    for (key, value) in export.resource_attributes.iter().cloned() {
        resource = resource.with_attribute(KeyValue::new(key, value));
    }
    if let Some(name) = export.service_name.clone() {
        resource = resource.with_service_name(name);
    }
    match settings.tracing.service_name.trim() {
        "" => resource.build(),
        name => resource.with_service_name(name.to_owned()).build(),
    }
}

/// Wraps an exporter and counts the spans that it delivers. The SDK drops undelivered spans silently, so
/// this count is the only way to notice them.
#[derive(Debug)]
struct Counted<E>(E, Counter);

impl<E: SpanExporter> SpanExporter for Counted<E> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len() as u64;
        self.0.export(batch).await?;
        self.1.increment(spans);
        Ok(())
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.0.set_resource(resource);
    }
}
