//! Section `[http]`: the client interface, and limits that keep slow or oversized requests from
//! affecting others.
//!
//! It holds no secrets, only the paths of the certificate and its key.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use crate::settings::declaration::section;

section! {
    /// The client interface and its limits.
    #[non_exhaustive]
    pub struct HttpSettings {
        /// Listen address for clients: `ip:port` or `[ipv6]:port`; port 0 picks a free one. Any address but loopback
        /// needs `auth.policy_file`, or else `auth.open`.
        pub listen: SocketAddr = SocketAddr::from((Ipv4Addr::LOCALHOST, 8080)),
        /// Maximum number of open connections; further ones get 503 and are closed. Up to 64 excess connections get a
        /// second to send their request; beyond that, the oldest is closed. Larger needs more memory and file
        /// descriptors; smaller sheds load earlier.
        #[key(range = 1..=1_000_000)]
        pub max_connections: usize = 10_000,
        /// Timeout for receiving a request's headers, in milliseconds. Larger tolerates slow networks; smaller closes
        /// silent connections sooner.
        #[key(range = 10..=600_000)]
        pub header_timeout_ms: u64 = 5_000,
        /// Timeout for receiving a request's body after its headers, in milliseconds. Larger tolerates slow uploads;
        /// smaller frees their memory sooner.
        #[key(range = 10..=600_000)]
        pub body_timeout_ms: u64 = 10_000,
        /// How long a connection may stay idle between requests, in milliseconds. Larger saves reconnects; smaller
        /// closes idle connections sooner.
        #[key(range = 10..=3_600_000)]
        pub idle_timeout_ms: u64 = 75_000,
        /// Timeout from a complete request to its reply, in milliseconds; after it, the outcome is reported as unknown.
        /// Larger waits longer for a slow disk or a new leader; smaller makes clients retry sooner.
        #[key(range = 10..=600_000)]
        pub request_timeout_ms: u64 = 10_000,
        /// Timeout for a handler of the application's own routes, in milliseconds; after it, the handler is cancelled
        /// and the client gets 504. Keep it above `request_timeout_ms`, which bounds each command and read of the
        /// handler. See `docs/applications.md`.
        #[key(range = 10..=3_600_000)]
        pub route_timeout_ms: u64 = 30_000,
        /// How long a stopping node still answers one more request on each open connection, in milliseconds. Larger
        /// lets slow clients learn that the connection is closing, so that no request has an unclear outcome; smaller
        /// stops sooner when connections are idle.
        #[key(range = 0..=60_000)]
        pub shutdown_linger_ms: u64 = 250,
        /// Maximum size of a request body, in bytes; a larger one gets 413. Larger allows larger commands, and needs
        /// more memory per request. `transport.max_message_bytes` must be at least twice this plus 2 MiB.
        #[key(range = 1024..=67_108_864)]
        pub max_body_bytes: usize = 1 << 20,
        /// Maximum stored size of the events in one page of a history, in bytes; a full page links to the next. Larger
        /// needs fewer requests for long histories, and more memory for each.
        #[key(range = 1024..=67_108_864)]
        pub max_history_bytes: usize = 4 << 20,
        /// Total memory for partly received bodies, and separately for large responses being sent, in bytes; a request
        /// that does not fit gets 503. Larger serves more slow clients with large requests at once; smaller limits the
        /// memory that they can hold.
        #[key(range = 1_048_576..=1_099_511_627_776)]
        pub max_buffered_bytes: usize = 256 << 20,
        /// Maximum total size of a request's headers, in bytes; larger ones get 431. An event stream's Last-Event-ID
        /// takes up to 23 bytes per shard, so raise this for more than 1200 shards. Larger allows long cookies and
        /// tokens; smaller saves memory per connection.
        #[key(range = 8192..=1_048_576)]
        pub max_header_bytes: usize = 32 << 10,
        /// Maximum number of open event streams (events, aggregate watches, view changes and live queries); further
        /// ones get 503, and 0 allows none. Larger allows more readers, each of which is sent its own copy; smaller
        /// leaves more CPU for commands.
        #[key(range = 0..=1_000_000)]
        pub max_event_streams: usize = 2_000,
        /// Whether clients may use HTTP/2 on the same port. False allows only HTTP/1.1, with one request at a time per
        /// connection.
        pub allow_http2: bool = true,
        /// Public base URL of the nodes, such as `https://orders.example.com`. An event's `dataschema` is this URL
        /// followed by the path of its JSON Schema, so set it to let consumers fetch the schema. Use the same value on
        /// every member, so that an event is identical on all nodes. Behind a proxy that strips a path prefix, include
        /// the prefix (`https://example.com/orders`): Location, links, OpenAPI and the HTML pages then keep it. If
        /// empty, `dataschema` starts with "phalanx:", which makes it an absolute URI, as CloudEvents requires, but not
        /// one that can be fetched.
        pub public_url: String,
        /// Origins of web pages that may call the node (CORS), such as `https://app.example.com` or
        /// `http://localhost:5173`; no wildcards. A state-changing request from any origin but these and the node's own
        /// gets 403. Only browsers are affected.
        pub allowed_origins: Vec<String>,
        /// Host names that the node serves, such as orders.example.com; no wildcards, and ports are ignored. Other
        /// names get 421, which prevents reads by DNS rebinding. IP addresses, localhost, the host of `public_url` and
        /// the health probes are always served. A page loaded over plain HTTP under any other name, including the
        /// console, can make changes only if that name is listed here. If the list is empty, a node with
        /// `auth.policy_file` or `auth.open` serves any name, and another node only those above.
        pub allowed_hosts: Vec<String>,
        /// Request header in which an authenticating proxy names the caller, such as X-Forwarded-User. Its value (up to
        /// 255 bytes of UTF-8) is stored with a command's events and shown as authid. The node trusts it, so set this
        /// only if clients cannot bypass the proxy and the proxy overwrites the header. Use the same value on every
        /// member. Headers that have another meaning or hold credentials (Authorization, Cookie) are not allowed. If
        /// empty, no header is trusted. With `[auth]`, it is ignored.
        pub principal_header: String,
        /// Whether commands, reads of aggregates and views, and event streams get 401 unauthenticated without the
        /// principal header. This reveals clients that bypass the proxy; it is not access control. Routes that describe
        /// or operate the node (`/v1/types`, `/v1/cluster`, `/metrics`, ...) do not need the header. True requires
        /// `http.principal_header`.
        pub require_principal: bool = false,
        /// How long after an aggregate's last write "after=" justifies a fresh read, in seconds; 0 means no limit. A
        /// later read needs a declared justification, or gets 428.
        #[key(range = 0..=86_400)]
        pub after_write_window_s: u64 = 0,
        /// HTTPS in place of plain HTTP on `http.listen`. Set both files or none; changed files are used for new
        /// connections within two seconds, unless the key does not fit the certificate. The port speaks TLS 1.2 and
        /// 1.3, with HTTP/2 by ALPN; a plain request gets 400. The handshake must finish within
        /// `http.header_timeout_ms`.
        pub tls: HttpTlsSettings,
    }
}

section! {
    /// The node's HTTPS certificate. Both files are reloaded when they change.
    #[non_exhaustive]
    pub struct HttpTlsSettings {
        /// The certificate that clients see, followed by its intermediates, in PEM. If empty, the node speaks plain
        /// HTTP.
        pub certificate_file: PathBuf,
        /// Its private key, in PEM and without a password.
        pub private_key_file: PathBuf,
    }
}

impl HttpTlsSettings {
    /// Whether the node speaks HTTPS.
    #[must_use]
    pub fn is_on(&self) -> bool {
        !self.certificate_file.as_os_str().is_empty()
    }
}
