//! Section `[transport]`: connections between cluster members.
//!
//! No setting allows unbounded queues, or retries of a call that may have been executed.
//!
//! Invariant after validation: a replication message and a forwarded request both fit the maximum
//! message size.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The connections between members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct TransportSettings {
    /// Timeout for connecting to another member, including the handshake, in milliseconds.
    ///
    /// Default 500, range 20 to 60000. Larger suits high-latency networks; smaller retries sooner.
    pub connect_timeout_ms: u64,
    /// Maximum backoff between attempts to connect to a member, in milliseconds.
    ///
    /// Default 150, range 5 to 60000. Larger costs less while a member is down; smaller reconnects sooner
    /// when it returns.
    pub reconnect_max_ms: u64,
    /// Interval between keepalive pings, in milliseconds.
    ///
    /// Default 500, range 50 to 60000. Larger saves messages; smaller detects a broken connection sooner.
    pub keepalive_interval_ms: u64,
    /// How long a keepalive ping may go unanswered before the connection is closed, in milliseconds.
    ///
    /// Default 1000, range 50 to 60000. Larger tolerates pauses; smaller detects a broken connection sooner.
    pub keepalive_timeout_ms: u64,
    /// Maximum number of unanswered calls to one member, on each of the three connections (lanes) to it.
    ///
    /// Default 4096, range 16 to 1000000. Larger allows more forwarded requests; smaller limits the memory
    /// that a slow member can tie up.
    pub max_calls_in_flight: usize,
    /// Maximum size of a message between members, in bytes. The events of one command are limited to this size minus 2
    /// MiB. Use the same value on every member: raise it everywhere before raising `http.max_body_bytes`, and never
    /// lower it below the largest stored command.
    ///
    /// Default 16777216 (16 MiB), range 4194304 to 1073741824. Larger allows larger batches, histories and
    /// events; smaller limits the memory per connection.
    pub max_message_bytes: usize,
    /// Whether members are meant to talk without TLS beyond loopback. It has no effect with `[transport.tls]`.
    ///
    /// Default false.
    pub plaintext: bool,
    /// `[transport.tls]`: mutual TLS between members.
    pub tls: TlsSettings,
}

/// Mutual TLS between members. With all three files set, every connection between members uses it; with none,
/// connections are plaintext.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct TlsSettings {
    /// This node's certificate followed by its intermediates, in PEM. Its DNS names must include
    /// `node-<node.id>.<cluster.name>`, as in `node-1.phalanx`; a wildcard does not match.
    ///
    /// Default "": plaintext.
    pub certificate_file: PathBuf,
    /// The certificate's private key, in PEM and without a password. Make it readable only by the node.
    ///
    /// Default "": plaintext.
    pub private_key_file: PathBuf,
    /// The CA that signs the members' certificates, in PEM. Every CA in the file is trusted, which allows
    /// rotation.
    ///
    /// Default "": plaintext.
    pub ca_file: PathBuf,
}

impl TlsSettings {
    /// Whether members speak TLS.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.files()
            .iter()
            .all(|(_, file)| !file.as_os_str().is_empty())
    }

    /// The three file paths, each with its setting key.
    #[must_use]
    pub fn files(&self) -> [(&'static str, &Path); 3] {
        [
            ("transport.tls.certificate_file", &self.certificate_file),
            ("transport.tls.private_key_file", &self.private_key_file),
            ("transport.tls.ca_file", &self.ca_file),
        ]
    }
}

impl Default for TransportSettings {
    fn default() -> Self {
        Self {
            connect_timeout_ms: 500,
            reconnect_max_ms: 150,
            keepalive_interval_ms: 500,
            keepalive_timeout_ms: 1000,
            max_calls_in_flight: 4096,
            max_message_bytes: 16 * 1024 * 1024,
            plaintext: false,
            tls: TlsSettings::default(),
        }
    }
}
