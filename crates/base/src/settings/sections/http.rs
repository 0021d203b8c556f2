//! Section `[http]`: the client interface, and limits that keep slow or oversized requests from
//! affecting others.
//!
//! It holds no secrets, only the paths of the certificate and its key.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The client interface and its limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct HttpSettings {
    /// Listen address for clients: `ip:port` or `[ipv6]:port`; port 0 picks a free one.
    ///
    /// Default `"127.0.0.1:8080"`. Any address but loopback exposes the node to the network.
    pub listen: SocketAddr,
    /// Maximum number of open connections; further ones get 503 and are closed.
    ///
    /// Default 10000, range 1 to 1000000. Larger needs more memory and file descriptors; smaller sheds load
    /// earlier.
    pub max_connections: usize,
    /// Timeout for receiving a request's headers, in milliseconds.
    ///
    /// Default 5000, range 10 to 600000. Larger tolerates slow networks; smaller closes silent connections
    /// sooner.
    pub header_timeout_ms: u64,
    /// Timeout for receiving a request's body after its headers, in milliseconds.
    ///
    /// Default 10000, range 10 to 600000. Larger tolerates slow uploads; smaller frees their memory sooner.
    pub body_timeout_ms: u64,
    /// How long a connection may stay idle between requests, in milliseconds.
    ///
    /// Default 75000, range 10 to 3600000. Larger saves reconnects; smaller closes idle connections sooner.
    pub idle_timeout_ms: u64,
    /// Timeout from a complete request to its reply, in milliseconds; after it, the outcome is reported as
    /// unknown.
    ///
    /// Default 10000, range 10 to 600000. Larger waits longer for a slow disk or a new leader; smaller makes
    /// clients retry sooner.
    pub request_timeout_ms: u64,
    /// How long a handler of the application's own routes may take, in milliseconds.
    ///
    /// Default 30000, range 10 to 3600000.
    pub route_timeout_ms: u64,
    /// How long a stopping node keeps each connection open for one last request, in milliseconds.
    ///
    /// Default 250, range 0 to 60000. Larger lets slow clients learn that the connection is closing, so that
    /// no request has an unclear outcome; smaller stops sooner when connections are idle.
    pub shutdown_linger_ms: u64,
    /// Maximum size of a request body, in bytes; a larger one gets 413.
    ///
    /// Default 1048576 (1 MiB), range 1024 to 67108864. Larger allows larger commands, and needs more memory
    /// per request.
    pub max_body_bytes: usize,
    /// Maximum stored size of the events in one page of a history, in bytes; a full page links to the next.
    ///
    /// Default 4194304 (4 MiB), range 1024 to 67108864. Larger needs fewer requests for long histories, and
    /// more memory for each.
    pub max_history_bytes: usize,
    /// Total memory for partly received bodies, and separately for large responses being sent, in bytes; a
    /// request that does not fit gets 503.
    ///
    /// Default 268435456 (256 MiB), range 1048576 to 1099511627776. Larger serves more slow clients with
    /// large requests at once; smaller limits the memory that they can hold.
    pub max_buffered_bytes: usize,
    /// Maximum total size of a request's headers, in bytes; larger ones get 431. An event stream's
    /// `Last-Event-ID` takes up to 23 bytes per shard, so raise this for more than 1200 shards.
    ///
    /// Default 32768, range 8192 to 1048576. Larger allows long cookies and tokens; smaller saves memory per
    /// connection.
    pub max_header_bytes: usize,
    /// Maximum number of open event streams (events, aggregate watches and view changes); further ones get
    /// 503, and 0 allows none.
    ///
    /// Default 2000, range 0 to 1000000. Larger allows more readers, each of which is sent its own copy;
    /// smaller leaves more CPU for commands.
    pub max_event_streams: usize,
    /// Whether clients may use HTTP/2 on the same port.
    ///
    /// Default true. False allows only HTTP/1.1, with one request at a time per connection.
    pub allow_http2: bool,
    /// Public base URL of the nodes, such as `https://orders.example.com`. An event's `dataschema` is this
    /// URL followed by the path of its JSON Schema, so set it to let consumers fetch the schema. Use the same
    /// value on every member, so that an event is identical on all nodes. Behind a proxy that strips a path
    /// prefix, include the prefix (`https://example.com/orders`): `Location`, links, OpenAPI and the HTML
    /// pages then keep it.
    ///
    /// Default "": `dataschema` starts with `phalanx:`, which makes it an absolute URI, as CloudEvents
    /// requires, but not one that can be fetched.
    pub public_url: String,
    /// Origins of web pages that may call the node (CORS), such as `https://app.example.com` or
    /// `http://localhost:5173`; no wildcards. A state-changing request from any origin but these and the
    /// node's own gets 403. Only browsers are affected.
    ///
    /// Default `[]`.
    pub allowed_origins: Vec<String>,
    /// Host names that the node serves, such as `orders.example.com`; no wildcards, and ports are ignored.
    /// Other names get 421, which prevents reads by DNS rebinding. IP addresses, `localhost`, the host of
    /// `public_url` and the health probes are always served. A page loaded over plain HTTP under any other
    /// name, including the console, can make changes only if that name is listed here.
    ///
    /// Default `[]`: a node with `auth.policy_file` or `auth.open` serves any name, and another node only those above.
    pub allowed_hosts: Vec<String>,
    /// Request header in which an authenticating proxy names the caller, such as `X-Forwarded-User`. Its
    /// value (up to 255 bytes of UTF-8) is stored with a command's events and shown as `authid`. The node
    /// trusts it, so set this only if clients cannot bypass the proxy and the proxy overwrites the header.
    /// Use the same value on every member. Headers that have another meaning or hold credentials
    /// (`Authorization`, `Cookie`) are not allowed.
    ///
    /// Default "": no header is trusted.
    pub principal_header: String,
    /// Whether commands, reads of aggregates and views, and event streams get 401 `unauthenticated` without
    /// the principal header. This reveals clients that bypass the proxy; it is not access control. Routes
    /// that describe or operate the node (/v1/types, /v1/cluster, /metrics, ...) do not need the header.
    ///
    /// Default false. True requires `http.principal_header`.
    pub require_principal: bool,
    /// For how long after an aggregate's last write a client may read its state by passing only `after=`, in seconds. A
    /// later read gets 428, unless it names one of the justifications that the aggregate type declares.
    ///
    /// Default 0 (no limit), range 0 to 86400.
    pub after_write_window_s: u64,
    /// `[http.tls]`: HTTPS in place of plain HTTP.
    pub tls: HttpTlsSettings,
}

/// The node's HTTPS certificate. Both files are reloaded when they change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct HttpTlsSettings {
    /// The certificate followed by its intermediates, in PEM.
    ///
    /// Default "": plain HTTP.
    pub certificate_file: PathBuf,
    /// Its private key, in PEM and without a password.
    ///
    /// Default "".
    pub private_key_file: PathBuf,
}

impl HttpTlsSettings {
    /// Whether the node speaks HTTPS.
    #[must_use]
    pub fn is_on(&self) -> bool {
        !self.certificate_file.as_os_str().is_empty()
    }
}

impl Default for HttpSettings {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 8080)),
            max_connections: 10_000,
            header_timeout_ms: 5_000,
            body_timeout_ms: 10_000,
            idle_timeout_ms: 75_000,
            request_timeout_ms: 10_000,
            route_timeout_ms: 30_000,
            shutdown_linger_ms: 250,
            max_body_bytes: 1024 * 1024,
            max_history_bytes: 4 * 1024 * 1024,
            max_buffered_bytes: 256 * 1024 * 1024,
            max_header_bytes: 32 * 1024,
            max_event_streams: 2_000,
            allow_http2: true,
            public_url: String::new(),
            allowed_origins: Vec::new(),
            allowed_hosts: Vec::new(),
            principal_header: String::new(),
            require_principal: false,
            after_write_window_s: 0,
            tls: HttpTlsSettings::default(),
        }
    }
}
