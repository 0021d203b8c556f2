//! Renders a problem as the reply to a request.

use http::request;
use phalanx_base::http_values::trace::TraceParent;

use super::access::{self, failures};
use super::app::App;
use super::query_proxy;
use crate::request::trace::new_trace_id;
use crate::response::problem::Problem;
use crate::response::{Content, Reply};

/// The id of the request's trace, or else a new one.
pub(crate) fn trace_id(parts: &request::Parts) -> String {
    let trace = TraceParent::of(&parts.headers);
    trace.map_or_else(new_trace_id, |it| it.trace_id().to_owned())
}

/// Renders a problem of `path` for the request's caller, with the request's trace id.
pub(crate) fn problem_reply(
    app: &App,
    problem: Problem,
    path: &str,
    parts: &request::Parts,
) -> Reply {
    let trace_id = trace_id(parts);
    // The forwarding member and the in-process client screen the problem themselves.
    let problem = match query_proxy::is_forwarded(parts) || query_proxy::is_in_process(parts) {
        true => problem.disclosed(),
        false => failures::screen(
            app,
            problem,
            access::is_operator(app, parts),
            path,
            &trace_id,
        ),
    };
    let (head, body) = problem.render(app.public_url.path(), path, &trace_id);
    head.map(|()| Content(body))
}
