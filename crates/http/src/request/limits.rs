//! The limits on a client's connections, bytes and time, from the `[http]` section of the settings.

use std::time::Duration;

use phalanx_base::settings::HttpSettings;

/// Limits of the HTTP layer. Times are in milliseconds, sizes in bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpLimits {
    /// Connections that may be open at the same time; further ones are answered 503 and closed.
    pub max_connections: usize,
    /// The timeout for receiving a request line and headers. It starts at their first byte or, for a connection's first
    /// request, when the connection opens.
    pub header_timeout_ms: u64,
    /// The timeout for receiving a body, and for a client that stops reading its response.
    pub body_timeout_ms: u64,
    /// The idle timeout between requests.
    pub idle_timeout_ms: u64,
    /// The timeout for answering a complete request.
    pub request_timeout_ms: u64,
    /// How long idle connections stay open after the listener closes.
    pub shutdown_linger_ms: u64,
    /// The largest body.
    pub max_body_bytes: usize,
    /// The maximum stored size of the events in one page of an aggregate's history.
    pub max_history_bytes: usize,
    /// The total size of partly received bodies and unsent responses.
    pub max_buffered_bytes: usize,
    /// The maximum size of a request line and its headers.
    pub max_header_bytes: usize,
    /// Event streams that may be open at the same time.
    pub max_event_streams: usize,
    /// Whether HTTP/2 connections are accepted.
    pub allow_http2: bool,
}

impl From<&HttpSettings> for HttpLimits {
    fn from(settings: &HttpSettings) -> Self {
        Self {
            max_connections: settings.max_connections,
            header_timeout_ms: settings.header_timeout_ms,
            body_timeout_ms: settings.body_timeout_ms,
            idle_timeout_ms: settings.idle_timeout_ms,
            request_timeout_ms: settings.request_timeout_ms,
            shutdown_linger_ms: settings.shutdown_linger_ms,
            max_body_bytes: settings.max_body_bytes,
            max_history_bytes: settings.max_history_bytes,
            max_buffered_bytes: settings.max_buffered_bytes,
            max_header_bytes: settings.max_header_bytes,
            max_event_streams: settings.max_event_streams,
            allow_http2: settings.allow_http2,
        }
    }
}

impl Default for HttpLimits {
    fn default() -> Self {
        Self::from(&HttpSettings::default())
    }
}

impl HttpLimits {
    /// The limits of one HTTP/1.1 connection.
    pub(crate) fn guard(&self) -> GuardLimits {
        GuardLimits {
            header_timeout: Duration::from_millis(self.header_timeout_ms),
            body_timeout: self.body_timeout(),
            idle_timeout: Duration::from_millis(self.idle_timeout_ms),
            max_header_bytes: self.max_header_bytes,
        }
    }

    /// The limits of one HTTP/2 connection.
    pub(crate) fn frames(&self) -> FrameLimits {
        let idle_timeout = Duration::from_millis(self.idle_timeout_ms);
        FrameLimits {
            header_timeout: Duration::from_millis(self.header_timeout_ms),
            // Longer than the body timeout, because this is only a fallback: the service times the whole body itself.
            frame_timeout: self.body_timeout() * 2,
            // Keep this above the request timeout, because a client that waits for a slow response looks idle.
            idle_timeout: idle_timeout.max(self.request_timeout() * 2),
        }
    }

    pub(crate) fn body_timeout(&self) -> Duration {
        Duration::from_millis(self.body_timeout_ms)
    }

    /// The timeout for the calls that a handler makes. It is slightly below [`Self::request_timeout`], so that the
    /// call's own timeout error reaches the client before the whole request times out.
    pub fn answer_within(&self) -> Duration {
        let time = self.request_timeout();
        time - (time / 10).min(Duration::from_millis(100))
    }

    /// How long idle connections stay open during shutdown.
    pub(crate) fn shutdown_linger(&self) -> Duration {
        Duration::from_millis(self.shutdown_linger_ms)
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.request_timeout_ms)
    }
}

/// Limits of one HTTP/1.1 connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GuardLimits {
    pub(crate) header_timeout: Duration,
    pub(crate) body_timeout: Duration,
    pub(crate) idle_timeout: Duration,
    pub(crate) max_header_bytes: usize,
}

/// Timeouts of one HTTP/2 connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FrameLimits {
    /// The timeout for receiving a header block. For a connection's first block, it starts when the connection opens.
    pub(crate) header_timeout: Duration,
    /// The timeout for completing a non-header frame, and for a client that stops reading.
    pub(crate) frame_timeout: Duration,
    /// The longest gap between request frames.
    pub(crate) idle_timeout: Duration,
}
