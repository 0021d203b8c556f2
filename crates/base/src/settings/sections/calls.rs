//! Sections `[calls.NAME]` and `[endpoints.NAME]`: limits on outbound calls, and the services that modules
//! may call.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// `[calls.NAME]`: the limits of one call, defined in Rust or in a module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct CallSettings {
    /// Time after which an attempt is cancelled and counts as failed, in milliseconds.
    ///
    /// Default 30000, range 10 to 3600000.
    pub timeout_ms: u64,
    /// Maximum number of attempts that one node runs at once.
    ///
    /// Default 32, range 1 to 65536.
    pub max_in_flight: usize,
    /// Age at which a call that still has no outcome is parked and no longer retried, in seconds. Keep it below the
    /// time for which the called service remembers idempotency keys.
    ///
    /// Default 82800 (23 hours), range 1 to 31536000.
    pub give_up_after_s: u64,
}

impl Default for CallSettings {
    fn default() -> Self {
        Self {
            timeout_ms: 30_000,
            max_in_flight: 32,
            give_up_after_s: 82_800,
        }
    }
}

/// An HTTP service that modules may call.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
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
    /// The certificates to trust, in place of the system's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// The modules that may call it. Without it, a module begins to only by a deployment with `deploy:*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub modules: Vec<String>,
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
