//! Sections `[sources.NAME]`: the Kafka topics and JetStream streams that feed inboxes.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::settings::declaration::{Setting, section};
use crate::settings::sections::sinks::TIMEOUT_MS;
use crate::settings::{SaslMechanism, SinkSettings};

const RETRY_FOR_S: u64 = 60;

section! {
    /// One source. Which keys apply depends on `kind`.
    #[non_exhaustive]
    pub struct SourceSettings {
        /// "kafka" or "nats". Required.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub kind: Option<SourceKind>,
        /// The inbox that receives the messages. Required.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub inbox: String,
        /// The modules that may define that inbox. Without this key, a deployment that adds such a module needs
        /// `deploy:*`. See `docs/modules/contexts.md`.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub modules: Vec<String>,
        /// "earliest" or "latest". It applies only while the source has no stored offsets.
        pub start: SourceStart,
        /// How long a retryable rejection is retried before its message is parked, in seconds. A new leader counts from
        /// zero.
        #[key(range = 0..=604_800, fallback = RETRY_FOR_S as i64)]
        #[serde(skip_serializing_if = "Option::is_none")]
        pub retry_for_s: Option<u64>,
        /// Kafka, required: bootstrap brokers as `host:port`.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub brokers: Vec<String>,
        /// Kafka, required: the topic.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub topic: String,
        /// Kafka: as for a sink.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub sasl_mechanism: Option<SaslMechanism>,
        /// NATS, required: as for a sink.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub servers: Vec<String>,
        /// NATS, required: the JetStream stream.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub stream: String,
        /// NATS: the subjects to apply, which may contain `*` and `>`; by default all.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub subjects: Vec<String>,
        /// NATS: as for a sink.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub token_file: Option<PathBuf>,
        /// NATS: as for a sink.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub credentials_file: Option<PathBuf>,
        /// As for a sink.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub username: String,
        /// As for a sink.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub password_file: Option<PathBuf>,
        /// As for a sink.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tls: Option<bool>,
        /// As for a sink.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub ca_file: Option<PathBuf>,
        /// Timeout for the broker's answers, in milliseconds.
        #[key(range = 100..=600_000, fallback = TIMEOUT_MS as i64)]
        #[serde(skip_serializing_if = "Option::is_none")]
        pub timeout_ms: Option<u64>,
    }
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

impl Setting for SourceKind {}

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

impl Setting for SourceStart {}

impl SourceSettings {
    #[doc(hidden)]
    pub fn retry_for(&self) -> Duration {
        Duration::from_secs(self.retry_for_s.unwrap_or(RETRY_FOR_S))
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
}
