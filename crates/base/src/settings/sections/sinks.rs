//! Sections `[sinks.NAME]`: the webhooks and brokers that subscriptions deliver to.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// One sink. Which keys apply depends on `kind`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct SinkSettings {
    /// The kind of sink. Required.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<SinkKind>,
    /// Webhook: the `http` or `https` URL.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub url: String,
    /// Webhook: files that each hold a `whsec_` secret. A request is signed with all of them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub secret_files: Vec<PathBuf>,
    /// Webhook: the media type of the requests. Default `application/cloudevents+json`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub content_type: String,
    /// Webhook: a file with further headers, one `Name: value` a line. `Proxy-Authorization` goes only to the proxy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub headers_file: Option<PathBuf>,
    /// Webhook: an HTTP proxy, as `http://host:port` or `host:port`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub proxy: String,
    /// Webhook: concurrent requests per subscription and shard. Default 8, range 1 to 256.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_in_flight: Option<usize>,
    /// Kafka: bootstrap brokers as `host:port`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub brokers: Vec<String>,
    /// Kafka: the topic.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub topic: String,
    /// Kafka: the id of the only cluster to write to. Default: the first that answers at `brokers` with the topic.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cluster_id: String,
    /// Kafka: the SASL mechanism for `username` and `password_file`. Default `plain`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sasl_mechanism: Option<SaslMechanism>,
    /// NATS: servers as `nats://host:port`, `tls://host:port` or `host:port`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<String>,
    /// NATS: the subject to publish to. A JetStream stream must be configured to capture it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub subject: String,
    /// NATS: a file that holds a token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// NATS: a `.creds` file, with a user's JWT and NKey seed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials_file: Option<PathBuf>,
    /// Kafka and NATS: the user.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub username: String,
    /// Kafka and NATS: a file that holds the user's password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_file: Option<PathBuf>,
    /// Kafka and NATS: whether to require TLS. By default, it is required only if `ca_file` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<bool>,
    /// The CAs or self-signed certificates to trust, in PEM. Default: the system's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// Timeout for one attempt, in milliseconds. Default 15000, range 100 to 600000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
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

impl SinkSettings {
    #[doc(hidden)]
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.unwrap_or(15_000))
    }

    #[doc(hidden)]
    pub fn max_in_flight(&self) -> usize {
        self.max_in_flight.unwrap_or(8)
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

    /// Every file path that is set, with its key.
    pub(crate) fn paths(&mut self) -> impl Iterator<Item = (&'static str, &mut PathBuf)> {
        let single = [
            ("headers_file", &mut self.headers_file),
            ("token_file", &mut self.token_file),
            ("credentials_file", &mut self.credentials_file),
            ("password_file", &mut self.password_file),
            ("ca_file", &mut self.ca_file),
        ];
        let single = single.into_iter();
        let secrets = self.secret_files.iter_mut();
        let secrets = secrets.map(|file| ("secret_files", file));
        secrets.chain(single.filter_map(|(key, file)| Some((key, file.as_mut()?))))
    }

    /// An example sink with every field set, from which the valid setting keys are derived.
    pub(crate) fn example() -> Self {
        let (text, file) = (|| "x".to_owned(), || PathBuf::from("x"));
        Self {
            kind: Some(SinkKind::Webhook),
            url: text(),
            secret_files: vec![file()],
            content_type: text(),
            headers_file: Some(file()),
            proxy: text(),
            max_in_flight: Some(1),
            brokers: vec![text()],
            topic: text(),
            cluster_id: text(),
            sasl_mechanism: Some(SaslMechanism::Plain),
            servers: vec![text()],
            subject: text(),
            token_file: Some(file()),
            credentials_file: Some(file()),
            username: text(),
            password_file: Some(file()),
            tls: Some(true),
            ca_file: Some(file()),
            timeout_ms: Some(1),
        }
    }
}
