//! Renders a problem as the reply to a request.

use http::request;

use crate::request::headers;
use crate::request::trace::new_trace_id;
use crate::response::problem::Problem;
use crate::response::{Content, Reply};

/// Renders a problem with the request's trace id. `prefix` is the path of `http.public_url`.
pub(crate) fn problem_reply_under(
    prefix: &str,
    problem: Problem,
    path: &str,
    parts: &request::Parts,
) -> Reply {
    let (head, body) = match headers::trace(&parts.headers) {
        Some(trace) => problem.render(prefix, path, trace.trace_id()),
        None => problem.render(prefix, path, &new_trace_id()),
    };
    head.map(|()| Content(body))
}
