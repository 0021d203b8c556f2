//! An HTTP client for one node during a switchover. The node may be in the source or the standby cluster.

use std::cell::Cell;
use std::time::{Duration, Instant};

use http::HeaderValue;
use phalanx_backup::switch::{PromoteRequest, Seal, SealRequest, SwitchStatus};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::cli::client::{self, RequestError};

/// More than twice a node's default request timeout, because the node handles a request in two steps:
/// it makes the change, and then reads its status.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Kept short, because both clusters may be unavailable while a step of the switchover is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Node<'a> {
    url: &'a str,
    /// Overrides the process-wide token for all requests except [`Self::forget`].
    authorization: Option<HeaderValue>,
    /// For how long a request is retried while its failures are transient.
    retry_for: Duration,
    /// Whether a request to the node has ever succeeded. Until then, a failed connection suggests a wrong
    /// address rather than a restart.
    has_answered: Cell<bool>,
}

impl<'a> Node<'a> {
    /// Creates a client that does not retry.
    pub(super) fn new(url: &'a str) -> Self {
        Self::with_retries(url, None, Duration::ZERO)
    }

    pub(super) fn with_retries(
        url: &'a str,
        authorization: Option<HeaderValue>,
        retry_for: Duration,
    ) -> Self {
        Self {
            url,
            authorization,
            retry_for,
            has_answered: Cell::new(false),
        }
    }

    /// Retries even the first connection, for a node that may still be starting.
    pub(super) fn expect_start(&self) {
        self.has_answered.set(true);
    }

    pub(super) fn url(&self) -> &'a str {
        self.url
    }

    pub(super) fn status(&self) -> Result<SwitchStatus, RequestError> {
        self.ask(|| client::get_with(self.url, "/v1/standby", &self.headers(), REQUEST_TIMEOUT))
    }

    pub(super) fn seal(&self, standby: u64, dry_run: bool) -> Result<Seal, RequestError> {
        let request = SealRequest { standby, dry_run };
        self.post("/v1/cluster/seal", &json!(request))
    }

    pub(super) fn unseal(&self, is_standby_lost: bool) -> Result<SwitchStatus, RequestError> {
        let path = match is_standby_lost {
            true => "/v1/cluster/unseal?standby_lost=true",
            false => "/v1/cluster/unseal",
        };
        self.post(path, &json!({}))
    }

    pub(super) fn promote(&self, request: &PromoteRequest) -> Result<SwitchStatus, RequestError> {
        self.post("/v1/standby/promote", &json!(request))
    }

    pub(super) fn forget(&self, name: &str) -> Result<SwitchStatus, RequestError> {
        let path = format!("/v1/backup/standbys/{name}");
        self.ask(|| client::delete(self.url, &path, REQUEST_TIMEOUT))
    }

    fn post<T: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<T, RequestError> {
        let body = body.to_string();
        self.ask(|| client::post_with(self.url, path, &self.headers(), &body, REQUEST_TIMEOUT))
    }

    fn headers(&self) -> Vec<(&str, &str)> {
        let value = self.authorization.as_ref().and_then(|it| it.to_str().ok());
        Vec::from_iter(value.map(|value| ("authorization", value)))
    }

    fn ask<T: DeserializeOwned>(
        &self,
        send: impl Fn() -> Result<Vec<u8>, RequestError>,
    ) -> Result<T, RequestError> {
        let started = Instant::now();
        let body = loop {
            match send() {
                Err(error) if self.is_transient(&error) && started.elapsed() < self.retry_for => {
                    std::thread::sleep(RETRY_PAUSE);
                }
                answer => break answer?,
            }
        };
        self.has_answered.set(true);
        serde_json::from_slice(&body).map_err(|error| RequestError::Io {
            url: self.url.to_owned(),
            source: error.into(),
        })
    }

    fn is_transient(&self, error: &RequestError) -> bool {
        match error {
            // 502 is how a proxy reports a lost connection.
            RequestError::Status { status, .. } => {
                matches!(status.split(' ').nth(1), Some("502" | "503" | "504"))
            }
            RequestError::Connect { .. }
            | RequestError::Io { .. }
            | RequestError::NoHttp { .. } => self.has_answered.get(),
            RequestError::Url { .. } | RequestError::Options(_) | RequestError::Tls { .. } => false,
        }
    }
}
