//! How a command asks a node, prints the result and chooses its exit code.
//!
//! A command sends its requests through a [`Node`], turns the last [`Answer`] into a [`Report`], and passes that, or
//! its [`Failure`], to [`Node::finish`]. With `--json` the node's answer is printed verbatim, and the exit code is the
//! same.

mod refusal;

use std::fmt::Display;
use std::ops::Deref;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;

pub(crate) use self::refusal::{Problem, Topic};
use super::client::{self, Page, RequestError};
use super::output;

/// More than twice a node's default request timeout, so that the command receives the node's response to a timeout
/// even if the node handles the request in two steps.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Percent-encodes a path segment or a query value.
pub(crate) fn encoded(text: &str) -> impl Display {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-').remove(b'.');
    utf8_percent_encode(text, ENCODED)
}

/// The options of a subcommand whose parent has the global `--url`.
#[derive(Debug, Args)]
#[command(about = None, long_about = None)]
pub(crate) struct Connection {
    #[arg(from_global)]
    pub(crate) url: String,
    /// Print the node's response as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

impl Connection {
    pub(crate) fn node(&self) -> Node<'_> {
        Node::new(&self.url, self.json)
    }
}

/// The node to ask, and the form of the output. Other values than those of [`Node::new`] are set with
/// `Node { timeout, ..node }`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Node<'a> {
    pub(crate) url: &'a str,
    /// Whether to print JSON instead of text.
    pub(crate) json: bool,
    /// The limit on the wait for the response's headers, and for each chunk of its body.
    pub(crate) timeout: Duration,
    /// Further request headers, which may override the token and the content type.
    pub(crate) headers: &'a [(&'a str, &'a str)],
    /// What the requests are about, which selects the advice after a refusal.
    pub(crate) topic: Topic,
}

impl<'a> Node<'a> {
    pub(crate) fn new(url: &'a str, json: bool) -> Self {
        Self {
            url,
            json,
            timeout: REQUEST_TIMEOUT,
            headers: &[],
            topic: Topic::General,
        }
    }

    pub(crate) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Answer<T>, Failure> {
        self.parse(self.send(Method::GET, path, None)?.body)
    }

    /// `body` is text, such as `""`, or a `json!` value.
    pub(crate) fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: impl Display,
    ) -> Result<Answer<T>, Failure> {
        self.parse(self.send(Method::POST, path, Some(&body))?.body)
    }

    pub(crate) fn put<T: DeserializeOwned>(
        &self,
        path: &str,
        body: impl Display,
    ) -> Result<Answer<T>, Failure> {
        self.parse(self.send(Method::PUT, path, Some(&body))?.body)
    }

    pub(crate) fn delete<T: DeserializeOwned>(&self, path: &str) -> Result<Answer<T>, Failure> {
        self.parse(self.send(Method::DELETE, path, None)?.body)
    }

    /// Sends a request whose response has headers that matter, or a body that is not JSON.
    pub(crate) fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&dyn Display>,
    ) -> Result<Page, Failure> {
        let body = body.map(ToString::to_string);
        client::send(self.url, method, path, self.headers, body, self.timeout)
            .map_err(Failure::Request)
    }

    pub(crate) fn parse<T: DeserializeOwned>(&self, body: Vec<u8>) -> Result<Answer<T>, Failure> {
        match serde_json::from_slice(&body) {
            Ok(value) => Ok(Answer { value, body }),
            Err(source) => Err(Failure::Malformed {
                url: self.url.to_owned(),
                source,
            }),
        }
    }

    /// Prints a command's result, and returns its exit code.
    pub(crate) fn finish(&self, result: Result<Report, Failure>) -> ExitCode {
        let report = match result {
            Ok(report) => report,
            Err(failure) => return self.fail(&failure),
        };
        let written = match self.json {
            true => print_json(&report.json),
            false => output::result(report.text.as_bytes()),
        };
        report.exit_code.map_or(written, ExitCode::from)
    }

    /// Prints a failure. Returns exit code 1, or 2 for an invalid URL, token or CA.
    pub(crate) fn fail(&self, failure: &Failure) -> ExitCode {
        match failure {
            Failure::Request(error) => refusal::print(error, self),
            Failure::Incomplete {
                body: Some(body), ..
            } if self.json => {
                _ = print_json(body);
                output::failed(failure)
            }
            Failure::Malformed { .. } | Failure::Incomplete { .. } => output::failed(failure),
        }
    }
}

fn print_json(json: &[u8]) -> ExitCode {
    output::result(&[json, b"\n"].concat())
}

/// A successful response, parsed and verbatim.
#[derive(Debug)]
pub(crate) struct Answer<T> {
    pub(crate) value: T,
    pub(crate) body: Vec<u8>,
}

impl<T> Answer<T> {
    /// Reports this answer, with `text` as its rendering.
    pub(crate) fn report(&self, text: impl Into<String>) -> Report {
        Report::new(text.into(), self.body.clone())
    }
}

impl<T> Deref for Answer<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

/// What a command prints to standard output, in both forms, and its exit code.
#[derive(Debug)]
pub(crate) struct Report {
    pub(super) text: String,
    json: Vec<u8>,
    exit_code: Option<u8>,
}

impl Report {
    /// `text` ends with a line break, and `json` does not.
    pub(crate) fn new(text: String, json: impl Into<Vec<u8>>) -> Self {
        Self {
            text,
            json: json.into(),
            exit_code: None,
        }
    }

    /// Exits with `code` instead of 0 if `condition` holds.
    pub(crate) fn exit_if(mut self, condition: bool, code: u8) -> Self {
        self.exit_code = condition.then_some(code).or(self.exit_code);
        self
    }
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The request failed, or the node refused it.
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("failed to parse the response from {url}: {source}")]
    Malformed {
        url: String,
        source: serde_json::Error,
    },
    /// The node answered, but the operation did not complete. `--json` prints `body` as the result.
    #[error("{why}")]
    Incomplete { why: String, body: Option<Vec<u8>> },
}

impl Failure {
    /// The problem with which the node refused the request.
    pub(crate) fn problem(&self) -> Option<Problem> {
        match self {
            Self::Request(error) => Problem::of(error),
            Self::Malformed { .. } | Self::Incomplete { .. } => None,
        }
    }

    /// The HTTP status of an error response, which may come from a proxy.
    pub(crate) fn status(&self) -> Option<u16> {
        let Self::Request(RequestError::Status { status, .. }) = self else {
            return None;
        };
        Some(status.as_u16())
    }

    /// Whether the request may have reached the node, although no response arrived.
    pub(crate) fn is_unanswered(&self) -> bool {
        matches!(
            self,
            Self::Request(RequestError::Io { .. } | RequestError::NoHttp { .. })
        )
    }

    /// Whether the node refused the request with this problem code.
    pub(crate) fn has_code(&self, code: &str) -> bool {
        self.problem().is_some_and(|it| it.code == code)
    }

    /// Whether a retry may succeed: there is no problem response, or it is marked retryable.
    pub(crate) fn is_retryable(&self) -> bool {
        self.problem().is_none_or(|it| it.retryable)
    }
}
