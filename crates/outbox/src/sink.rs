//! Sinks: the systems that subscriptions push to. Their addresses and secrets come only from the
//! settings, and never reach a log or an API response.

#[cfg(any(feature = "kafka", feature = "nats"))]
pub(crate) mod connection;
#[cfg(feature = "kafka")]
pub(crate) mod kafka;
#[cfg(feature = "nats")]
pub(crate) mod nats;
pub(crate) mod sender;
mod traced;
mod webhook;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use phalanx_actors::replay::ports::BoxFuture;
use phalanx_base::settings::{SinkKind, SinkSettings};
use phalanx_base::telemetry::trace::Tracer;
use phalanx_base::util::secret::SecretError;
use phalanx_net::http_client::HttpClientError;

use super::message::Run;
use super::model::Destination;

/// Where messages go.
pub(super) trait Sink: Debug + Send + Sync {
    fn limits(&self) -> SinkLimits;

    /// Sends `runs`, each of which holds one aggregate's messages. Returns one result per run within the sink's
    /// timeout. A message counts as accepted only if all earlier messages of its run were accepted.
    fn deliver<'a>(&'a self, runs: &'a [Run]) -> BoxFuture<'a, Vec<Delivery>>;

    /// The cluster that the sink accepts, if it knows one.
    fn destination(&self) -> Option<Destination> {
        None
    }

    /// Makes the sink accept only the cluster of earlier deliveries, unless its settings name another.
    fn restore_destination(&self, _stored: Destination) {}
}

/// A sink's limits per subscription and shard.
#[derive(Debug, Clone, Copy)]
pub(super) struct SinkLimits {
    /// The maximum number of messages in one call of [`Sink::deliver`].
    pub(super) batch_messages: usize,
    /// The maximum number of concurrent calls of `Sink::deliver`.
    pub(super) batches_in_flight: usize,
}

/// The outcome of sending one aggregate's messages.
#[derive(Debug, Clone)]
pub(super) struct Delivery {
    /// How many messages were accepted, counting from the first.
    pub(super) acknowledged: usize,
    /// Why the first unaccepted message failed. `None` if all were accepted.
    pub(super) error: Option<DeliveryError>,
}

impl Delivery {
    /// The outcome of a request in which the messages were either all accepted or all failed.
    pub(super) fn of(messages: usize, result: Result<(), DeliveryError>) -> Self {
        Self {
            acknowledged: if result.is_ok() { messages } else { 0 },
            error: result.err(),
        }
    }
}

/// Why a message was not accepted. The failure policy decides whether the message or the sink is at fault.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum DeliveryError {
    /// The message never reached the receiver, so the message cannot be at fault.
    #[error("{0}")]
    Unavailable(String),
    /// The receiver got the message, but returned an error or no answer.
    #[error("{reason}")]
    Failed {
        reason: String,
        retry_after: Option<Duration>,
    },
    /// The receiver rejects the message as invalid.
    #[error("{0}")]
    Refused(String),
    /// The receiver wants no more messages.
    #[error("the sink answered 410 Gone")]
    Gone,
}

impl DeliveryError {
    fn unavailable(reason: impl Into<String>) -> Self {
        Self::Unavailable(reason.into())
    }

    fn failed(reason: impl Into<String>) -> Self {
        Self::Failed {
            reason: reason.into(),
            retry_after: None,
        }
    }
}

pub(crate) async fn within<T>(
    timeout: Duration,
    attempt: impl Future<Output = Result<T, DeliveryError>>,
) -> Result<T, DeliveryError> {
    let late = |_| {
        let reason = format!("no answer within {} ms", timeout.as_millis());
        Err(DeliveryError::unavailable(reason))
    };
    let attempt = tokio::time::timeout(timeout, attempt);
    attempt.await.unwrap_or_else(late)
}

/// A sink or source whose settings name a file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("`{section}`: {source}")]
pub struct SinkError {
    section: String,
    source: SetupError,
}

impl SinkError {
    pub(crate) fn new(table: &str, name: &str, source: SetupError) -> Self {
        let section = format!("{table}.{name}");
        Self { section, source }
    }

    /// The name of the failing sink's or source's `kind` setting. Each has one, so it can be used to find
    /// where the sink or source is configured.
    pub fn key(&self) -> String {
        format!("{}.kind", self.section)
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SetupError {
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error("`url` is not a URL: {0}")]
    Url(#[from] http::uri::InvalidUri),
    #[error(transparent)]
    Tls(#[from] HttpClientError),
    #[error("`kind` is missing, or this binary was built without the cargo feature for that kind")]
    Kind,
}

/// The text of a file that holds one secret, without a byte order mark or surrounding white space.
#[cfg(feature = "kafka")]
fn read_secret(file: &std::path::Path) -> Result<String, SetupError> {
    let secret = phalanx_base::util::secret::SecretFile::text(file)?;
    Ok(secret.current().to_string())
}

/// The sinks of a node, by name.
#[derive(Debug, Default)]
pub struct Sinks(BTreeMap<String, Arc<dyn Sink>>);

impl Sinks {
    /// Reads the files that the settings name. Nothing connects until a message is sent.
    pub fn new(settings: &BTreeMap<String, SinkSettings>) -> Result<Self, SinkError> {
        let mut sinks = BTreeMap::new();
        for (name, sink) in settings {
            let sink =
                build(sink, settings).map_err(|error| SinkError::new("sinks", name, error))?;
            sinks.insert(name.clone(), sink);
        }
        Ok(Self(sinks))
    }

    /// Wraps every sink so that each delivery attempt gets a span, and sends a `traceparent` header.
    pub fn trace_with(&mut self, tracer: &Tracer) {
        for (name, sink) in &mut self.0 {
            *sink = Arc::new(traced::Traced {
                name: name.clone(),
                sink: Arc::clone(sink),
                tracer: tracer.clone(),
            });
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&Arc<dyn Sink>> {
        self.0.get(name)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }
}

#[cfg_attr(
    not(feature = "nats"),
    expect(unused_variables, reason = "only NATS needs `all`")
)]
fn build(
    settings: &SinkSettings,
    all: &BTreeMap<String, SinkSettings>,
) -> Result<Arc<dyn Sink>, SetupError> {
    match settings.kind {
        Some(SinkKind::Webhook) => Ok(Arc::new(webhook::Webhook::new(settings)?)),
        #[cfg(feature = "kafka")]
        Some(SinkKind::Kafka) => Ok(Arc::new(kafka::Kafka::new(settings)?)),
        #[cfg(feature = "nats")]
        Some(SinkKind::Nats) => {
            let mut brokers = all.values().filter(|it| it.kind == settings.kind);
            let may_share_stream = brokers.any(|it| it.subject != settings.subject);
            Ok(Arc::new(nats::Nats::new(settings, may_share_stream)?))
        }
        _ => Err(SetupError::Kind),
    }
}
