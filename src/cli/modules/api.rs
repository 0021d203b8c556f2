//! The requests to `/v1/modules`. All of them are safe to repeat.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::Args;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::bundle::ModuleSource;
use crate::cli::client::{self, RequestError};

/// What is percent-encoded in a path segment.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_');
/// The timeout for a deployment. It is long, because the node may have to search the whole log.
const DEPLOY_TIMEOUT: Duration = Duration::from_secs(600);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a request is repeated while the answer is 503 or 504.
const RETRY_PERIOD: Duration = Duration::from_secs(30);
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(20);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// A request that did not succeed.
#[derive(Debug, thiserror::Error)]
#[error("{last}")]
pub(super) struct Failure {
    pub(super) last: RequestError,
    /// Whether an attempt had an unknown outcome, so that it may have activated a module version despite the failure.
    pub(super) may_have_applied: bool,
}

/// The flags of a deployment.
#[derive(Debug, Clone, Copy, Default, Args)]
#[command(about = None, long_about = None)]
pub(super) struct DeployFlags {
    /// Only check the module, and show what it would change
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Accept the loss of a stored field or value, of an import that was in use, or of a protection such as
    /// `present`, `unique`, `internal` or an inbox's `id`
    #[arg(long)]
    accept_loss: bool,
    /// Do not rebuild views whose code has changed, except views of a state
    #[arg(long)]
    keep_rows: bool,
    /// Accept that stored events replay to different states, and fold them all again
    #[arg(long)]
    refold: bool,
}

impl DeployFlags {
    /// The flags as a URL query string. Unset flags are omitted.
    fn query(self) -> String {
        let flags = [
            ("dry_run", self.dry_run),
            ("accept_loss", self.accept_loss),
            ("keep_rows", self.keep_rows),
            ("refold", self.refold),
        ];
        let mut query = String::new();
        for (name, _) in flags.into_iter().filter(|(_, is_set)| *is_set) {
            query.extend([if query.is_empty() { "?" } else { "&" }, name, "=true"]);
        }
        query
    }
}

/// A client of `/v1/modules`. The field is the node's URL.
#[derive(Debug, Clone, Copy)]
pub(super) struct Api<'a>(pub(super) &'a str);

impl Api<'_> {
    pub(super) fn list(self) -> Result<Vec<u8>, Failure> {
        read(|| client::get(self.0, "/v1/modules", REQUEST_TIMEOUT))
    }

    pub(super) fn logs(self, name: &str, after: Option<&str>) -> Result<Vec<u8>, Failure> {
        let query = after.map(|it| format!("?after={}", utf8_percent_encode(it, ENCODED)));
        let path = format!("{}/logs{}", path(name), query.unwrap_or_default());
        read(|| client::get(self.0, &path, REQUEST_TIMEOUT))
    }

    pub(super) fn show(self, name: &str) -> Result<Vec<u8>, Failure> {
        read(|| client::get(self.0, &path(name), REQUEST_TIMEOUT))
    }

    pub(super) fn contract(self, name: &str) -> Result<Vec<u8>, Failure> {
        let path = path(name) + "/contract";
        read(|| client::get(self.0, &path, REQUEST_TIMEOUT))
    }

    pub(super) fn deploy(
        self,
        module: &ModuleSource,
        flags: DeployFlags,
    ) -> Result<Vec<u8>, Failure> {
        let path = path(&module.name) + &flags.query();
        let headers = [("content-type", "text/javascript")];
        let put = || client::put_with(self.0, &path, &headers, &module.text, DEPLOY_TIMEOUT);
        repeat(RETRY_PERIOD, !flags.dry_run, put)
    }

    pub(super) fn deploy_all(
        self,
        modules: &[ModuleSource],
        flags: DeployFlags,
    ) -> Result<Vec<u8>, Failure> {
        let sources: BTreeMap<_, _> = modules.iter().map(|it| (&it.name, &it.text)).collect();
        self.post("/v1/modules", &json!({"modules": sources}), flags)
    }

    pub(super) fn activate(
        self,
        name: &str,
        version: u32,
        flags: DeployFlags,
    ) -> Result<Vec<u8>, Failure> {
        self.post(
            &(path(name) + "/activate"),
            &json!({"version": version}),
            flags,
        )
    }

    fn post(self, path: &str, body: &Value, flags: DeployFlags) -> Result<Vec<u8>, Failure> {
        let (path, body) = (path.to_owned() + &flags.query(), body.to_string());
        repeat(RETRY_PERIOD, !flags.dry_run, || {
            client::post(self.0, &path, &body, DEPLOY_TIMEOUT)
        })
    }
}

fn path(name: &str) -> String {
    format!("/v1/modules/{}", utf8_percent_encode(name, ENCODED))
}

fn read(ask: impl FnMut() -> Result<Vec<u8>, RequestError>) -> Result<Vec<u8>, Failure> {
    repeat(RETRY_PERIOD, false, ask)
}

fn repeat(
    period: Duration,
    is_change: bool,
    mut ask: impl FnMut() -> Result<Vec<u8>, RequestError>,
) -> Result<Vec<u8>, Failure> {
    let deadline = Instant::now() + period;
    let mut delay = FIRST_RETRY_DELAY;
    let mut may_have_applied = false;
    loop {
        let last = match ask() {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let status = match &last {
            RequestError::Status { status, .. } => status.split(' ').nth(1),
            _ => None,
        };
        let is_unanswered = matches!(last, RequestError::Io { .. } | RequestError::NoHttp { .. });
        may_have_applied |= is_change && (is_unanswered || matches!(status, Some("502" | "504")));
        if !matches!(status, Some("503" | "504")) || Instant::now() >= deadline {
            return Err(Failure {
                last,
                may_have_applied,
            });
        }
        std::thread::sleep(delay);
        delay = MAX_RETRY_DELAY.min(delay * 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates responses with these statuses, repeating the last one.
    fn answered(period: Duration, statuses: &[u16]) -> (Result<Vec<u8>, Failure>, usize) {
        let mut attempts = 0;
        let outcome = repeat(period, true, || {
            let status = statuses[attempts.min(statuses.len() - 1)];
            attempts += 1;
            match http::StatusCode::from_u16(status).unwrap() {
                http::StatusCode::OK => Ok(Vec::new()),
                status => Err(RequestError::Status {
                    url: String::new(),
                    status: format!("HTTP/1.1 {status}"),
                    text: String::new(),
                }),
            }
        });
        (outcome, attempts)
    }

    #[test]
    fn only_503_and_504_are_repeated_and_not_for_ever() {
        assert!(matches!(
            answered(RETRY_PERIOD, &[503, 504, 200]),
            (Ok(_), 3)
        ));
        assert!(matches!(answered(RETRY_PERIOD, &[409, 200]), (Err(_), 1)));
        let (outcome, _) = answered(FIRST_RETRY_DELAY, &[503]);
        assert!(!outcome.unwrap_err().may_have_applied);
    }

    #[test]
    fn a_later_refusal_does_not_hide_an_unknown_outcome() {
        let (outcome, _) = answered(RETRY_PERIOD, &[504, 503, 403]);
        assert!(outcome.unwrap_err().may_have_applied);
    }
}
