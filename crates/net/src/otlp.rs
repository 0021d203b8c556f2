//! Sends trace spans to a collector, as OTLP with protobuf over the node's HTTP client.
//!
//! The collector's URL and the request headers may hold credentials, so they are never logged.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use opentelemetry_http::HttpError;
use opentelemetry_otlp::{
    ExporterBuildError, SpanExporter, WithExportConfig as _, WithHttpConfig as _,
};
use phalanx_base::settings::{Settings, TracingSettings};
use phalanx_base::telemetry::trace::Tracer;
use phalanx_base::telemetry::variables::{Export, OtelVariables};
use phalanx_base::util::log_throttle::LogThrottle;
use phalanx_base::util::text_file;
use tokio::runtime::Handle;

use super::http_client::{self, HttpClient, HttpClientError};

const TRACES_PATH: &str = "/v1/traces";
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// Why `[tracing]` cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OtlpError {
    #[error("`tracing.headers_file`: failed to read {}: {source}", file.display())]
    UnreadableHeaders { file: PathBuf, source: io::Error },
    #[error("`tracing.headers_file`: line {line} of {} is not `Name: value`", file.display())]
    MalformedHeader { file: PathBuf, line: usize },
    #[error("`tracing.ca_file`: {0}")]
    Tls(#[from] HttpClientError),
    #[error("OTEL_EXPORTER_OTLP_CERTIFICATE: {0}")]
    TlsOfVariable(#[source] HttpClientError),
    #[error("failed to set up the export of traces: {0}")]
    Exporter(#[from] ExporterBuildError),
}

impl OtlpError {
    /// The setting at fault.
    pub fn key(&self) -> &'static str {
        match self {
            Self::UnreadableHeaders { .. } | Self::MalformedHeader { .. } => "tracing.headers_file",
            Self::Tls(_) => "tracing.ca_file",
            Self::TlsOfVariable(_) | Self::Exporter(_) => "tracing.enabled",
        }
    }
}

/// Validates the tracing settings by reading the same files and environment variables as [`tracer`], without connecting
/// to the collector.
pub fn check(settings: &TracingSettings) -> Result<(), OtlpError> {
    let export = OtelVariables::read(settings).export;
    export.map_or(Ok(()), |export| exporter(settings, &export).map(drop))
}

/// Builds the node's tracer, if tracing is on. Its export requests run on the Tokio runtime that calls this function.
pub fn tracer(settings: &Settings) -> Result<Option<Tracer>, OtlpError> {
    let OtelVariables { export, warnings } = OtelVariables::read(&settings.tracing);
    for warning in warnings {
        phalanx_base::warn!("{warning}");
    }
    let Some(export) = export else {
        if settings.tracing.enabled {
            phalanx_base::info!(
                "tracing is turned off by OTEL_SDK_DISABLED or OTEL_TRACES_EXPORTER"
            );
        }
        return Ok(None);
    };
    let exporter = exporter(&settings.tracing, &export)?;
    Ok(Some(Tracer::new(settings, &export, exporter)))
}

fn exporter(settings: &TracingSettings, export: &Export) -> Result<SpanExporter, OtlpError> {
    let timeout = export.timeout;
    let ca_file = Some(settings.ca_file.as_path()).filter(|file| !file.as_os_str().is_empty());
    let client = match export.ca_file.as_deref() {
        None => http_client::build(ca_file, timeout)?,
        file => http_client::build(file, timeout).map_err(OtlpError::TlsOfVariable)?,
    };
    let mut headers = export.headers.clone();
    headers.extend(read_headers(&settings.headers_file)?);
    let client = CollectorClient {
        client,
        headers,
        timeout,
        runtime: Handle::try_current().ok(),
        failure_log: LogThrottle::default(),
    };
    let mut builder = SpanExporter::builder().with_http().with_http_client(client);
    builder = builder.with_timeout(timeout);
    let endpoint = settings.endpoint.trim().trim_end_matches('/');
    if !endpoint.is_empty() {
        let base = endpoint.strip_suffix(TRACES_PATH).unwrap_or(endpoint);
        builder = builder.with_endpoint(format!("{base}{TRACES_PATH}"));
    }
    Ok(builder.build()?)
}

/// One `Name: value` per line. Blank lines and those that start with `#` are skipped.
fn read_headers(file: &Path) -> Result<HeaderMap, OtlpError> {
    let mut headers = HeaderMap::new();
    if file.as_os_str().is_empty() {
        return Ok(headers);
    }
    let text = text_file::read(file).map_err(|source| OtlpError::UnreadableHeaders {
        file: file.to_owned(),
        source,
    })?;
    let lines = text.lines().map(str::trim);
    for (line, text) in (1..).zip(lines) {
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let (name, value) = parse_header(text).ok_or_else(|| OtlpError::MalformedHeader {
            file: file.to_owned(),
            line,
        })?;
        headers.append(name, value);
    }
    Ok(headers)
}

fn parse_header(line: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_once(':')?;
    let mut value = HeaderValue::from_str(value.trim()).ok()?;
    value.set_sensitive(true);
    Some((name.trim().parse().ok()?, value))
}

#[derive(Debug)]
struct CollectorClient {
    client: HttpClient<Full<Bytes>>,
    headers: HeaderMap,
    /// The timeout for one request. The exporter retries a few times within this period, and then drops the
    /// batch.
    timeout: Duration,
    /// The runtime on which requests run, because the SDK calls from its own thread, where hyper cannot run.
    /// It is `None` only in [`check`].
    runtime: Option<Handle>,
    failure_log: LogThrottle,
}

impl CollectorClient {
    async fn post(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        request.headers_mut().extend(self.headers.clone());
        let client = self.client.clone();
        let exchange = async move {
            let (head, body) = client.request(request.map(Full::new)).await?.into_parts();
            let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await?;
            Ok::<_, HttpError>(Response::from_parts(head, body.to_bytes()))
        };
        let runtime = self
            .runtime
            .as_ref()
            .ok_or("the trace exporter has no Tokio runtime to send requests on")?;
        let timeout = self.timeout;
        let task = runtime.spawn(async move { tokio::time::timeout(timeout, exchange).await });
        task.await?
            .map_err(|_| format!("no answer within {timeout:?}"))?
    }
}

#[async_trait::async_trait]
impl opentelemetry_http::HttpClient for CollectorClient {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let result = self.post(request).await;
        let reason = match &result {
            Ok(response) if response.status().is_success() => None,
            Ok(response) => Some(format!("the collector answered {}", response.status())),
            Err(error) => Some(http_client::describe(&**error)),
        };
        if let Some(reason) = reason.filter(|_| self.failure_log.should_log("export")) {
            phalanx_base::warn!(
                %reason,
                "failed to export spans; the collector must accept OTLP over HTTP, usually on port 4318"
            );
        }
        result
    }
}
