//! Sections `[sinks.NAME]`: the webhooks and brokers that subscriptions deliver to.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::settings::declaration::{Setting, section};

pub(super) const TIMEOUT_MS: u64 = 15_000;
const MAX_IN_FLIGHT: usize = 8;

section! {
    /// One sink. Which keys apply depends on `kind`.
    #[non_exhaustive]
    pub struct SinkSettings {
        /// "webhook", "kafka" or "nats". Required.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub kind: Option<SinkKind>,
        /// Webhook, required: the `http` or `https` URL.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub url: String,
        /// Webhook, required: files that each hold a `whsec_` secret of Standard Webhooks. A request is signed with all
        /// of them.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub secret_files: Vec<PathBuf>,
        /// Webhook: the media type, by default "application/cloudevents+json". `express.json()` and its like want
        /// "application/json".
        #[serde(skip_serializing_if = "String::is_empty")]
        pub content_type: String,
        /// Webhook: a file with further headers, one a line, such as `Authorization: Bearer TOKEN`; `#` begins a
        /// comment line. `Proxy-Authorization` goes only to the proxy.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub headers_file: Option<PathBuf>,
        /// Webhook: an HTTP proxy, as `http://host:port` or `host:port`. `HTTPS_PROXY` and the like are ignored.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub proxy: String,
        /// Webhook: concurrent requests per subscription and shard.
        #[key(range = 1..=256, fallback = MAX_IN_FLIGHT as i64)]
        #[serde(skip_serializing_if = "Option::is_none")]
        pub max_in_flight: Option<usize>,
        /// Kafka, required: bootstrap brokers as `host:port`.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub brokers: Vec<String>,
        /// Kafka, required: the topic.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub topic: String,
        /// Kafka: the id of the only cluster to write to; by default the first that answers at `brokers` with the
        /// topic.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub cluster_id: String,
        /// Kafka: the SASL mechanism of the login, "plain" (the default), "scram-sha-256" or "scram-sha-512".
        #[serde(skip_serializing_if = "Option::is_none")]
        pub sasl_mechanism: Option<SaslMechanism>,
        /// NATS, required: servers as `nats://host:port`, `tls://host:port` or `host:port`.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub servers: Vec<String>,
        /// NATS, required: the subject to publish to. A JetStream stream must be configured to capture it.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub subject: String,
        /// NATS: a file that holds a token, in place of a user.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub token_file: Option<PathBuf>,
        /// NATS: a `.creds` file with a user's JWT and NKey seed, in place of a user.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub credentials_file: Option<PathBuf>,
        /// Kafka and NATS: the user.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub username: String,
        /// Kafka and NATS: a file that holds the user's password.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub password_file: Option<PathBuf>,
        /// Kafka and NATS: whether to require TLS; by default only with `ca_file`. Without it, NATS uses TLS if the
        /// server requires it, or for all servers if one is `tls://`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tls: Option<bool>,
        /// The CAs to trust in place of the system's, or the server's own self-signed certificate, in PEM. The host
        /// must be in its `subjectAltName`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub ca_file: Option<PathBuf>,
        /// Timeout for one attempt, in milliseconds.
        #[key(range = 100..=600_000, fallback = TIMEOUT_MS as i64)]
        #[serde(skip_serializing_if = "Option::is_none")]
        pub timeout_ms: Option<u64>,
    }
}

/// The kinds of sinks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum SinkKind {
    /// Signed HTTP requests.
    Webhook,
    /// A Kafka topic.
    Kafka,
    /// A NATS JetStream subject.
    Nats,
}

impl Setting for SinkKind {}

/// How a Kafka sink authenticates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SaslMechanism {
    /// `PLAIN`.
    #[serde(rename = "plain", alias = "PLAIN")]
    Plain,
    /// `SCRAM-SHA-256`.
    #[serde(rename = "scram-sha-256", alias = "SCRAM-SHA-256")]
    ScramSha256,
    /// `SCRAM-SHA-512`.
    #[serde(rename = "scram-sha-512", alias = "SCRAM-SHA-512")]
    ScramSha512,
}

impl Setting for SaslMechanism {}

impl SinkSettings {
    #[doc(hidden)]
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.unwrap_or(TIMEOUT_MS))
    }

    #[doc(hidden)]
    pub fn max_in_flight(&self) -> usize {
        self.max_in_flight.unwrap_or(MAX_IN_FLIGHT)
    }

    #[doc(hidden)]
    pub fn uses_tls(&self) -> bool {
        self.tls.unwrap_or(self.ca_file.is_some())
    }

    #[doc(hidden)]
    pub fn proxy_url(&self) -> Option<String> {
        match self.proxy.trim() {
            "" => None,
            url if url.contains("://") => Some(url.to_owned()),
            address => Some(format!("http://{address}")),
        }
    }
}
