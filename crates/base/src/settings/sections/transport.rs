//! Section `[transport]`: connections between cluster members.
//!
//! No setting allows unbounded queues, or retries of a call that may have been executed.
//!
//! Invariant after validation: a replication message and a forwarded request both fit the maximum
//! message size.

use std::path::{Path, PathBuf};

use crate::settings::declaration::section;

section! {
    /// The connections between members.
    #[non_exhaustive]
    pub struct TransportSettings {
        /// Timeout for connecting to another member, including the handshake, in milliseconds. Larger suits
        /// high-latency networks; smaller retries sooner.
        #[key(range = 20..=60_000)]
        pub connect_timeout_ms: u64 = 500,
        /// Maximum backoff between attempts to connect to a member, in milliseconds. Larger costs less while a member
        /// is down; smaller reconnects sooner when it returns.
        #[key(range = 5..=60_000)]
        pub reconnect_max_ms: u64 = 150,
        /// Interval between keepalive pings, in milliseconds. Larger saves messages; smaller detects a broken
        /// connection sooner.
        #[key(range = 50..=60_000)]
        pub keepalive_interval_ms: u64 = 500,
        /// How long a keepalive ping may go unanswered before the connection is closed, in milliseconds. Larger
        /// tolerates pauses; smaller detects a broken connection sooner.
        #[key(range = 50..=60_000)]
        pub keepalive_timeout_ms: u64 = 1000,
        /// Maximum number of unanswered calls to one member, on each of the three connections (lanes) to it. Larger
        /// allows more forwarded requests; smaller limits the memory that a slow member can tie up.
        #[key(range = 16..=1_000_000)]
        pub max_calls_in_flight: usize = 4096,
        /// Maximum size of a message between members, in bytes. The events of one command are limited to this size
        /// minus 2 MiB. Use the same value on every member: raise it everywhere before raising `http.max_body_bytes`,
        /// and never lower it below the largest stored command. Larger allows larger batches, histories and events;
        /// smaller limits the memory per connection.
        #[key(range = 4_194_304..=1_073_741_824)]
        pub max_message_bytes: usize = 16 << 20,
        /// Whether members are meant to talk without TLS. A member without `[transport.tls]` needs this to listen
        /// beyond loopback. It has no effect with `[transport.tls]`. True lets every process that reaches
        /// `cluster.listen` read and change all data, whatever `[auth]` says.
        pub plaintext: bool = false,
        /// Mutual TLS between members. It is on when all three files are set, and then every member must use it; with
        /// none, connections are plaintext. `docs/operations/cluster.md` shows how to create the files. They are
        /// checked for changes every two seconds, and new connections use the new contents.
        pub tls: TlsSettings,
    }
}

section! {
    /// Mutual TLS between members. With all three files set, every connection between members uses it; with none,
    /// connections are plaintext.
    #[non_exhaustive]
    pub struct TlsSettings {
        /// This node's certificate followed by its intermediates, in PEM. Its DNS names must include
        /// `node-<node.id>.<cluster.name>`, as in `node-1.phalanx`; a wildcard does not match.
        pub certificate_file: PathBuf,
        /// The certificate's private key, in PEM and without a password. Make it readable only by the node.
        pub private_key_file: PathBuf,
        /// The CA that signs the members' certificates, in PEM. Every CA in the file is trusted, which allows rotation.
        pub ca_file: PathBuf,
    }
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
