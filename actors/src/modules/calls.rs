//! A module's outgoing HTTP calls. The module's function `request` builds the request, and its function
//! `response` interprets the reply.
//!
//! Invariant: only `response` decides whether a call succeeded or was rejected. A failed HTTP exchange never
//! counts as a rejection, because the remote service may already have acted.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::manifest::CallManifest;
use super::module::{Code, VariantSchemas};
use super::names::intern;
use super::request::{Request, ScriptError};
use super::rules::{Checked, read_object};
use crate::api::effects::calls::{Attempt, CallError, Returned};
use crate::api::request::Failure;
use crate::replay::ports::BoxFuture;
use crate::runtime::types::{SchemaError, malformed};

/// The maximum body size of an endpoint's reply.
pub const MAX_REPLY_BYTES: usize = 1 << 20;

/// The endpoints configured in a node's `[endpoints.NAME]` sections, by name.
pub type Endpoints = BTreeMap<String, Arc<dyn Endpoint>>;

/// An HTTP service whose address and credentials only the node knows.
pub trait Endpoint: Debug + Send + Sync {
    /// Sends one request. The caller enforces the timeout.
    fn exchange<'a>(
        &'a self,
        request: HttpRequest,
        attempt: &'a Attempt,
    ) -> BoxFuture<'a, Result<HttpReply, ExchangeError>>;
}

/// The HTTP request that the module's `request` function has built, with its query and body already encoded.
#[derive(Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct HttpRequest {
    /// The HTTP method, in upper case.
    pub method: String,
    /// The path and query to append to the endpoint's URL.
    pub target: String,
    /// The request headers, by lower-case name.
    pub headers: BTreeMap<String, String>,
    /// The body, encoded as JSON or as a form.
    pub body: Option<String>,
}

/// An endpoint's reply, as it is passed to the module's `response` function.
#[derive(Debug, Serialize)]
pub struct HttpReply {
    status: u16,
    headers: BTreeMap<String, String>,
    text: String,
}

impl HttpReply {
    /// Creates a reply. The module's code will see it, so `headers` and `text` must not contain the endpoint's
    /// secrets.
    #[must_use]
    pub fn new(status: u16, headers: BTreeMap<String, String>, text: String) -> Self {
        Self {
            status,
            headers,
            text,
        }
    }
}

/// Why an HTTP exchange failed. The error is logged, so it quotes neither request nor reply.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExchangeError {
    /// The named part of the request is invalid or too long, so nothing was sent.
    #[error("was not called, because the request's {0} is invalid or too long")]
    Refused(&'static str),
    /// The connection has failed.
    #[error("has not answered: {0}")]
    Connection(String),
    /// An HTTP status that leaves the call's outcome unknown.
    #[error("answered {0}")]
    Status(u16),
    /// The reply's body exceeds [`MAX_REPLY_BYTES`].
    #[error("answered with more than {MAX_REPLY_BYTES} bytes")]
    TooLarge,
    /// A status of 429 or 5xx, with its `Retry-After`.
    #[error("answered {0}")]
    Deferred(u16, Duration),
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Verdict {
    Output(Box<RawValue>),
    Rejection(String),
    Retry(String),
    #[serde(skip)]
    Deferred(String, Duration),
}

/// An outgoing call that a module version declares.
#[derive(Debug, Clone)]
pub struct ModuleCall {
    pub(crate) name: &'static str,
    pub(super) code: Arc<Code>,
    schema: Arc<VariantSchemas>,
    endpoint_name: &'static str,
    endpoint: Option<Arc<dyn Endpoint>>,
}

impl ModuleCall {
    pub(super) fn new(code: &Arc<Code>, declared: &CallManifest) -> Result<Self, SchemaError> {
        let name = intern(&declared.input.name);
        Ok(Self {
            name,
            code: Arc::clone(code),
            schema: Arc::new(VariantSchemas::compile(
                name,
                std::slice::from_ref(&declared.input),
            )?),
            endpoint_name: intern(&declared.endpoint),
            endpoint: None,
        })
    }

    pub(super) fn bound(&self, endpoints: Option<&Endpoints>) -> Self {
        let endpoint = endpoints
            .and_then(|all| all.get(self.endpoint_name))
            .cloned();
        Self {
            endpoint,
            ..self.clone()
        }
    }

    /// The name of its endpoint.
    #[must_use]
    pub fn endpoint_name(&self) -> &'static str {
        self.endpoint_name
    }

    /// The endpoint's name, if this node has not configured it.
    #[must_use]
    pub fn missing_endpoint(&self) -> Option<&str> {
        self.endpoint.is_none().then_some(self.endpoint_name)
    }

    pub(crate) fn check(&self, input: &str) -> Result<(), Failure> {
        let value = read_object(input.as_bytes()).map_err(malformed)?;
        if self.schema.is_checked_without_engine(self.name) {
            return self.schema.check(self.name, &value).map_err(malformed);
        }
        let (call, body) = (self.name, raw(input)?);
        let checked: Checked = Request::Input { call, body }.send(&*self.code.script)?;
        checked
            .invalid
            .map_or(Ok(()), |it| Err(malformed(it.into())))
    }

    /// Runs the module's `request` function on `input`, blocking the thread. Returns the endpoint's name and the
    /// HTTP request.
    ///
    /// # Errors
    /// See [`ScriptError`].
    pub fn request(
        &self,
        input: &str,
        attempt: &Attempt,
    ) -> Result<(&'static str, HttpRequest), ScriptError> {
        let (call, body) = (self.name, raw(input)?);
        let (key, time) = (attempt.key(), attempt.declared_ms);
        let request = Request::Prepare {
            call,
            body,
            key,
            time,
        }
        .send(&*self.code.script)?;
        Ok((self.endpoint_name, request))
    }

    pub(crate) async fn run(&self, input: &str, attempt: &Attempt) -> Returned {
        match self.exchange(input, attempt).await {
            Ok(Verdict::Output(json)) => Returned::of_json(json),
            Ok(Verdict::Rejection(code)) => Returned::of_error(CallError::rejected(code)),
            Ok(Verdict::Retry(reason)) => Returned::Failed(reason),
            Ok(Verdict::Deferred(reason, wait)) => {
                Returned::of_error(CallError::retry_after(reason, wait))
            }
            Err(ScriptError::Failed { detail, .. }) => Returned::Unstorable(detail),
            Err(outage) => Returned::Failed(outage.to_string()),
        }
    }

    async fn exchange(&self, input: &str, attempt: &Attempt) -> Result<Verdict, ScriptError> {
        let name = self.endpoint_name;
        let Some(endpoint) = &self.endpoint else {
            return Ok(Verdict::Retry(format!(
                "the shard's leader has no [endpoints.{name}] in its settings that this module may use"
            )));
        };
        let (_, request) = self.request(input, attempt)?;
        let reply = match endpoint.exchange(request, attempt).await {
            Ok(reply) => reply,
            Err(error) => {
                let reason = format!("the endpoint `{name}` {error}");
                return match error {
                    ExchangeError::Deferred(_, wait) => Ok(Verdict::Deferred(reason, wait)),
                    ExchangeError::Connection(_) | ExchangeError::Status(_) => {
                        Ok(Verdict::Retry(reason))
                    }
                    ExchangeError::Refused(_) | ExchangeError::TooLarge => {
                        Err(ScriptError::failed(reason))
                    }
                };
            }
        };
        let (call, body, reply) = (self.name, raw(input)?, &reply);
        Request::Interpret {
            call,
            body,
            reply,
            time: attempt.declared_ms,
        }
        .send(&*self.code.script)
    }
}

fn raw(input: &str) -> Result<&RawValue, ScriptError> {
    serde_json::from_str(input).map_err(ScriptError::failed)
}
