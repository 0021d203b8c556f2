//! Sections `[sources.NAME]`: the Kafka topics and JetStream streams that feed inboxes.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::settings::{SaslMechanism, SinkSettings};

/// One source. Which keys apply depends on `kind`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct SourceSettings {
    /// The kind of broker. Required.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<SourceKind>,
    /// The inbox that receives the messages. Required.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub inbox: String,
    /// The modules that may define that inbox. Without it, a module begins to only by a deployment with `deploy:*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub modules: Vec<String>,
    /// Where a source without stored offsets starts.
    pub start: SourceStart,
    /// How long a retryable rejection is retried before its message is parked, in seconds. Default 60, range 0 to
    /// 604800.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_for_s: Option<u64>,
    /// Kafka: bootstrap brokers as `host:port`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub brokers: Vec<String>,
    /// Kafka: the topic.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub topic: String,
    /// Kafka: the SASL mechanism for `username` and `password_file`. Default `plain`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sasl_mechanism: Option<SaslMechanism>,
    /// NATS: servers as `nats://host:port`, `tls://host:port` or `host:port`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<String>,
    /// NATS: the JetStream stream.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub stream: String,
    /// NATS: the subjects to read, which may contain wildcards. Default: all subjects of the stream.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subjects: Vec<String>,
    /// NATS: a file that holds a token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// NATS: a `.creds` file, with a user's JWT and NKey seed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials_file: Option<PathBuf>,
    /// The user.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub username: String,
    /// A file that holds the user's password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_file: Option<PathBuf>,
    /// Whether to require TLS. By default, it is required only if `ca_file` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<bool>,
    /// The CAs or self-signed certificates to trust, in PEM. Default: the system's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// Timeout for the broker's answers, in milliseconds. Default 15000, range 100 to 600000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
}

/// The kinds of sources.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum SourceKind {
    /// A Kafka topic.
    Kafka,
    /// A NATS JetStream stream.
    Nats,
}

/// Where a new source starts to read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum SourceStart {
    /// At the oldest message that the broker has.
    #[default]
    Earliest,
    /// After the newest message that the broker has.
    Latest,
}

impl SourceSettings {
    #[doc(hidden)]
    pub fn retry_for(&self) -> Duration {
        Duration::from_secs(self.retry_for_s.unwrap_or(60))
    }

    #[doc(hidden)]
    pub fn kind_name(&self) -> &'static str {
        match self.kind {
            Some(SourceKind::Nats) => "nats",
            Some(SourceKind::Kafka) | None => "kafka",
        }
    }

    #[doc(hidden)]
    pub fn topic_or_stream(&self) -> &str {
        match self.kind {
            Some(SourceKind::Nats) => &self.stream,
            Some(SourceKind::Kafka) | None => &self.topic,
        }
    }

    /// This source's connection settings as `SinkSettings`.
    #[doc(hidden)]
    #[must_use]
    pub fn as_sink(&self) -> SinkSettings {
        let source = self.clone();
        SinkSettings {
            brokers: source.brokers,
            topic: source.topic,
            sasl_mechanism: source.sasl_mechanism,
            servers: source.servers,
            token_file: source.token_file,
            credentials_file: source.credentials_file,
            username: source.username,
            password_file: source.password_file,
            tls: source.tls,
            ca_file: source.ca_file,
            timeout_ms: source.timeout_ms,
            ..SinkSettings::default()
        }
    }

    /// Every file path that is set, with its key.
    pub(crate) fn paths(&mut self) -> impl Iterator<Item = (&'static str, &mut PathBuf)> {
        let files = [
            ("token_file", &mut self.token_file),
            ("credentials_file", &mut self.credentials_file),
            ("password_file", &mut self.password_file),
            ("ca_file", &mut self.ca_file),
        ];
        (files.into_iter()).filter_map(|(key, file)| Some((key, file.as_mut()?)))
    }

    /// A source with every key set, used to derive the known keys.
    pub(crate) fn example() -> Self {
        let (text, file) = (|| "x".to_owned(), || Some(PathBuf::from("x")));
        Self {
            kind: Some(SourceKind::Kafka),
            inbox: text(),
            modules: vec![text()],
            start: SourceStart::Earliest,
            retry_for_s: Some(1),
            brokers: vec![text()],
            topic: text(),
            sasl_mechanism: Some(SaslMechanism::Plain),
            servers: vec![text()],
            stream: text(),
            subjects: vec![text()],
            token_file: file(),
            credentials_file: file(),
            username: text(),
            password_file: file(),
            tls: Some(true),
            ca_file: file(),
            timeout_ms: Some(1),
        }
    }
}
