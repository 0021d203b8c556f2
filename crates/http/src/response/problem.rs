//! Problem details (RFC 9457), the format of every error response.
//!
//! A problem is built where the error occurs and rendered once, when the request's path and trace
//! are available. It never echoes header values or bodies.
//!
//! The text of a failure is its private [`Cause`]. It is rendered only once `access::failures` has disclosed it, so a
//! route that forgets to ask shows nothing.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ALLOW, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderName, HeaderValue, Response, StatusCode};
use phalanx_actors::evolution::{NEWER_BUILD, needs_newer_build};
use phalanx_base::settings::values::public_url::id_in_url;
use serde_json::{Map, Value};

use super::code::{Code, Outcome};

/// The media type of problems.
pub(crate) const PROBLEM_JSON: HeaderValue = HeaderValue::from_static("application/problem+json");

/// The challenge for a valid token that lacks a permission (RFC 6750, section 3.1).
const INSUFFICIENT_SCOPE: &str = r#"Bearer realm="phalanx", error="insufficient_scope""#;

/// The text of a failure, which may quote data that the caller must not see.
#[derive(Debug, Clone)]
pub(crate) struct Cause {
    pub(crate) text: String,
    /// The aggregate types and views that took part, besides the one in the request's path.
    pub(crate) involved: Vec<String>,
    /// What the caller gets in place of the problem's `detail`, once that is decided.
    shown: Option<String>,
}

/// The fixed `detail` of the codes whose texts may come from the application's code.
fn fixed_detail(code: Code) -> Option<&'static str> {
    match code {
        Code::ModuleFailed => Some("the module's code failed"),
        Code::AggregateQuarantined => Some("the application's code failed for this aggregate"),
        Code::WhatIfFailed => Some("the application's code failed on the hypothetical history"),
        Code::Internal => Some("the server or the application's code failed"),
        _ => None,
    }
}

/// The public `detail` for a command that has hit `modules.max_state_bytes`. It omits the state's size, which tells of
/// data that the caller may not see. Members exchange only the text that `crates/engine/runtime/weight.js` makes.
fn state_limit_detail(cause: &str) -> Option<String> {
    let (before, _) = cause.split_once(" (modules.max_state_bytes)")?;
    let limit: u64 = before.rsplit_once("the limit is ")?.1.parse().ok()?;
    Some(format!(
        "the aggregate's state would grow too large: in bytes, the limit is {limit} (modules.max_state_bytes). Shrink \
         the state, or split it into several aggregates"
    ))
}

/// An error response before it is rendered.
#[derive(Debug, Clone)]
pub struct Problem {
    code: Code,
    detail: Cow<'static, str>,
    cause: Option<Box<Cause>>,
    retryable: bool,
    outcome: Outcome,
    depends_on_modules: bool,
    retry_after: Option<Duration>,
    /// A response header that names what is acceptable, such as `Allow` or `WWW-Authenticate`.
    extra_header: Option<Box<(HeaderName, HeaderValue)>>,
    members: Map<String, Value>,
}

impl Problem {
    /// Creates a problem with this code. `detail` is for the person who reads the client's log. For a code that
    /// reports a failure, it becomes the private cause, unless it is a literal, which quotes nothing.
    pub fn new(code: Code, detail: impl Into<Cow<'static, str>>) -> Self {
        match (detail.into(), fixed_detail(code)) {
            // Everybody may learn this, because another node may be able to answer.
            (Cow::Owned(cause), _)
                if code == Code::AggregateQuarantined && needs_newer_build(&cause) =>
            {
                let detail = format!("an event of this aggregate cannot be read: {NEWER_BUILD}");
                Self::public(code, detail.into()).caused_by(cause)
            }
            (Cow::Owned(cause), _)
                if code == Code::ModuleFailed
                    && let Some(detail) = state_limit_detail(&cause) =>
            {
                Self::public(code, detail.into()).caused_by(cause)
            }
            (Cow::Owned(cause), Some(fixed)) => Self::public(code, fixed.into()).caused_by(cause),
            (detail, _) => Self::public(code, detail),
        }
    }

    fn public(code: Code, detail: Cow<'static, str>) -> Self {
        let described = code.describe();
        let waits = matches!(
            described.status,
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS
        );
        let challenge = || {
            Box::new((
                WWW_AUTHENTICATE,
                HeaderValue::from_static(INSUFFICIENT_SCOPE),
            ))
        };
        Self {
            code,
            detail,
            cause: None,
            retryable: described.retryable,
            outcome: described.outcome,
            depends_on_modules: matches!(
                code,
                Code::UnknownAggregateType
                    | Code::UnknownCommand
                    | Code::UnknownView
                    | Code::JustificationUnknown
            ),
            retry_after: waits.then_some(Duration::from_secs(1)),
            extra_header: (code == Code::Forbidden).then(challenge),
            members: Map::new(),
        }
    }

    /// Parses the JSON body of an error response that this node or another one has rendered.
    pub(crate) fn parse(body: &[u8]) -> Self {
        let members: Map<String, Value> = serde_json::from_slice(body).unwrap_or_default();
        let text = |name: &str| members.get(name).and_then(Value::as_str);
        let code = text("code").and_then(Code::from_name);
        let detail = text("detail").unwrap_or("failed to parse another member's response");
        let mut problem = Self::new(code.unwrap_or(Code::Internal), detail.to_owned());
        let retryable = members.get("retryable").and_then(Value::as_bool);
        problem.retryable = retryable.unwrap_or(problem.retryable);
        problem.members = members;
        problem
    }

    /// The problem for an invalid query parameter.
    pub fn query(parameter: &str, detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Code::InvalidQuery, detail).with("parameter", parameter)
    }

    /// The problem for an invalid request header.
    pub(crate) fn header(name: &'static str, detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Code::InvalidHeader, detail).with("header", name)
    }

    /// The 405 for a path that exists but does not support the request's method.
    pub(crate) fn method(allow: HeaderValue) -> Self {
        let mut problem = Self::new(
            Code::MethodNotAllowed,
            format!("this route answers {}", allow.to_str().unwrap_or_default()),
        );
        problem.extra_header = Some(Box::new((ALLOW, allow)));
        problem
    }

    /// 415, with the response header `field` set to what the route accepts.
    pub(crate) fn media(field: HeaderName, accepted: &'static str, detail: &'static str) -> Self {
        let mut problem = Self::new(Code::UnsupportedMediaType, detail);
        problem.extra_header = Some(Box::new((field, HeaderValue::from_static(accepted))));
        problem
    }

    /// Adds an extra field to the problem's JSON (an RFC 9457 extension member). It is ignored if a standard field
    /// has the same name.
    #[must_use]
    pub(crate) fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.members.insert(name.to_owned(), value.into());
        self
    }

    /// Sets `WWW-Authenticate`.
    #[must_use]
    pub(crate) fn challenge(mut self, challenge: &'static str) -> Self {
        self.extra_header = Some(Box::new((
            WWW_AUTHENTICATE,
            HeaderValue::from_static(challenge),
        )));
        self
    }

    /// Removes `WWW-Authenticate`, for a 403 that does not depend on the token.
    #[must_use]
    pub(crate) fn without_challenge(mut self) -> Self {
        self.extra_header = None;
        self
    }

    /// Sets `Retry-After`; `None` keeps the current value.
    #[must_use]
    pub(crate) fn retry_after(mut self, after: Option<Duration>) -> Self {
        self.retry_after = after.or(self.retry_after);
        self
    }

    /// Reports that nothing was applied, overriding the problem code's default outcome.
    #[must_use]
    pub fn not_applied(mut self) -> Self {
        self.outcome = Outcome::NotApplied;
        self
    }

    /// Reports that part of the request may have been applied, overriding the problem code's default outcome.
    #[must_use]
    pub fn outcome_unknown(mut self) -> Self {
        self.outcome = Outcome::Unknown;
        self
    }

    /// Marks the problem as possibly caused by this node not having installed the latest deployed modules yet.
    #[must_use]
    pub(crate) fn by_local_modules(mut self) -> Self {
        self.depends_on_modules = true;
        self
    }

    /// Whether the request stored nothing, and might succeed once this node has installed the latest deployed modules.
    pub(crate) fn depends_on_modules(&self) -> bool {
        self.depends_on_modules && !self.may_be_applied()
    }

    /// Whether something may have been stored.
    pub fn may_be_applied(&self) -> bool {
        self.outcome == Outcome::Unknown
    }

    /// Overrides the code's default for `retryable`.
    #[must_use]
    pub(crate) fn retryable(mut self, retryable: bool) -> Self {
        self.retryable = retryable;
        self
    }

    /// Appends a sentence to `detail`, and to the cause.
    #[must_use]
    pub(crate) fn and(mut self, more: &str) -> Self {
        self.detail = format!("{}; {more}", self.detail).into();
        if let Some(cause) = &mut self.cause {
            cause.text = format!("{}; {more}", cause.text);
        }
        self
    }

    /// Sets the private cause, which replaces `detail` for those who may read it.
    #[must_use]
    pub(crate) fn caused_by(mut self, text: String) -> Self {
        self.cause = Some(Box::new(Cause {
            text,
            involved: Vec::new(),
            shown: None,
        }));
        self
    }

    /// Names aggregate types or views that took part in the failure.
    #[must_use]
    pub(crate) fn involving<'a>(mut self, names: impl IntoIterator<Item = &'a str>) -> Self {
        if let Some(cause) = &mut self.cause {
            cause.involved.extend(names.into_iter().map(str::to_owned));
        }
        self
    }

    pub(crate) fn cause(&self) -> Option<&Cause> {
        self.cause.as_deref()
    }

    /// Shows the cause as `detail`.
    #[must_use]
    pub(crate) fn disclosed(mut self) -> Self {
        if let Some(cause) = &mut self.cause {
            cause.shown = Some(cause.text.clone());
        }
        self
    }

    /// Hides the cause, and adds to `detail` where it is found.
    #[must_use]
    pub(crate) fn withheld(mut self, hint: &str) -> Self {
        if let Some(cause) = &mut self.cause {
            cause.shown = Some(format!("{}; {hint}", self.detail));
        }
        self
    }

    pub fn code(&self) -> Code {
        self.code
    }

    /// The human-readable explanation.
    pub fn detail(&self) -> &str {
        let shown = self.cause().and_then(|it| it.shown.as_deref());
        shown.unwrap_or(&self.detail)
    }

    /// The value of an extra field of the problem's JSON (an RFC 9457 extension member).
    pub fn member(&self, name: &str) -> Option<&Value> {
        self.members.get(name)
    }

    /// Whether the same request may succeed later.
    pub fn is_retryable(&self) -> bool {
        self.retryable
    }

    /// Renders the problem for a request to `instance`, without a path prefix.
    #[cfg(test)]
    pub(crate) fn into_reply(self, instance: &str, trace_id: &str) -> super::Reply {
        let (head, body) = self.render("", instance, trace_id);
        head.map(|()| super::Content(body))
    }

    /// Renders head and body for a request to `path`. `prefix` is the path of `http.public_url`.
    pub(crate) fn render(self, prefix: &str, path: &str, trace_id: &str) -> (Response<()>, Bytes) {
        let instance = if path.starts_with('/') {
            format!("{prefix}{}", id_in_url(path))
        } else {
            path.to_owned()
        };
        let described = self.code.describe();
        let mut object = Map::new();
        let mut set = |name: &str, value: Value| object.insert(name.to_owned(), value);
        set(
            "type",
            format!("{prefix}/problems/{}", described.name).into(),
        );
        set("title", described.title.into());
        set("status", described.status.as_u16().into());
        set("detail", self.detail().into());
        set("instance", instance.into());
        set("code", described.name.into());
        set("retryable", self.retryable.into());
        set("outcome", self.outcome.as_str().into());
        set("trace_id", trace_id.into());
        for (name, value) in self.members {
            object.entry(name).or_insert(value);
        }
        let body = Value::Object(object).to_string();
        let mut response = Response::new(());
        *response.status_mut() = described.status;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, PROBLEM_JSON);
        if let Some(after) = self.retry_after {
            headers.insert(RETRY_AFTER, HeaderValue::from(whole_seconds(after)));
        }
        if described.status == StatusCode::UNAUTHORIZED {
            // HTTP requires `WWW-Authenticate` in every 401. This default is for a missing principal header, although
            // only the reverse proxy can supply that. `extra_header` may replace it below.
            let challenge = HeaderValue::from_static("Phalanx-Principal");
            headers.insert(WWW_AUTHENTICATE, challenge);
        }
        if let Some((field, accepted)) = self.extra_header.map(|extra_header| *extra_header) {
            headers.insert(field, accepted);
        }
        (response, body.into())
    }
}

/// `Retry-After` counts whole seconds: rounded up, at least one.
fn whole_seconds(after: Duration) -> u64 {
    after
        .as_secs()
        .saturating_add(u64::from(after.subsec_nanos() > 0))
        .max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_is_rounded_up_to_at_least_a_second() {
        for (millis, seconds) in [(0, 1), (1, 1), (1_000, 1), (1_001, 2), (5_500, 6)] {
            assert_eq!(whole_seconds(Duration::from_millis(millis)), seconds);
        }
    }

    #[test]
    fn unavailable_always_says_when_to_come_back() {
        for code in Code::ALL {
            let response = Problem::new(*code, "because").into_reply("/x", "t");
            let waits = matches!(response.status().as_u16(), 429 | 503);
            assert_eq!(response.headers().contains_key(RETRY_AFTER), waits);
            assert_eq!(response.status(), code.describe().status);
        }
    }

    #[test]
    fn the_text_of_a_failure_is_rendered_only_once_it_is_disclosed() {
        let shows = |problem: Problem| {
            let body = problem.into_reply("/x", "t").into_body().0;
            String::from_utf8_lossy(&body).contains("sesame")
        };
        let problem = Problem::new(Code::ModuleFailed, "sesame".to_owned()).and("more");
        assert!(!shows(problem.clone()));
        assert!(shows(problem.clone().disclosed()));
        assert!(!shows(problem.disclosed().withheld("see the log")));
    }

    #[test]
    fn members_of_a_domain_cannot_forge_those_of_the_problem() {
        let problem = Problem::new(Code::CommandRejected, "no").with("status", 200);
        let response = problem.into_reply("/x", "t");
        let body = response.body();
        let json: Value = serde_json::from_slice(body).unwrap();
        assert_eq!(json["status"], 422);
    }
}
