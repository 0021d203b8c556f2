//! Sections `[calls.NAME]` and `[endpoints.NAME]`: limits on outbound calls, and the services that modules
//! may call.

use std::path::PathBuf;

use crate::settings::declaration::section;

section! {
    /// `[calls.NAME]`: the limits of one call, defined in Rust or in a module.
    #[non_exhaustive]
    pub struct CallSettings {
        /// Time after which an attempt is cancelled and counts as failed, in milliseconds.
        #[key(range = 10..=3_600_000)]
        pub timeout_ms: u64 = 30_000,
        /// Maximum number of attempts that one node runs at once.
        #[key(range = 1..=65_536)]
        pub max_in_flight: usize = 32,
        /// Age at which a call that still has no outcome is parked and no longer retried, in seconds. Keep it below the
        /// time for which the called service remembers idempotency keys.
        #[key(range = 1..=31_536_000)]
        pub give_up_after_s: u64 = 82_800,
    }
}

section! {
    /// An HTTP service that modules may call.
    #[non_exhaustive]
    pub struct EndpointSettings {
        /// The base URL (`http` or `https`) to which requests are confined. Required.
        pub url: String,
        /// A file with secret headers, one `Name: value` a line. `Proxy-Authorization` goes only to the proxy.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub headers_file: Option<PathBuf>,
        /// An HTTP proxy, as `http://host:port` or `host:port`.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub proxy: String,
        /// The CAs or self-signed certificates to trust, in PEM, in place of the system's.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub ca_file: Option<PathBuf>,
        /// The modules that may call it. Without this key, a deployment that adds such a module needs `deploy:*`. See
        /// `docs/modules/contexts.md`.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub modules: Vec<String>,
    }
}

impl EndpointSettings {
    /// This endpoint's connection settings as `SinkSettings`.
    #[doc(hidden)]
    #[must_use]
    pub fn as_sink(&self) -> super::sinks::SinkSettings {
        let Self {
            url,
            headers_file,
            proxy,
            ca_file,
            ..
        } = self.clone();
        super::sinks::SinkSettings {
            url,
            headers_file,
            proxy,
            ca_file,
            ..Default::default()
        }
    }
}
