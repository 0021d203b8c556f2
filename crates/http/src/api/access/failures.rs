//! The one rule for the text of a failure, which may quote any data that the failing code had.
//!
//! Invariant: a reply has that text only for a caller with `operate`, and only if no type with `present` took part. For
//! everybody else it goes to the log, with the reply's trace id. Only the node that answers the client applies the rule,
//! so it also covers what other members have sent.

use phalanx_auth::{Caller, Need};
use phalanx_cluster::routing::Router;
use serde_json::{Value, json};

use crate::api::app::App;
use crate::api::segments::decode;
use crate::request::trace::new_trace_id;
use crate::response::activity;
use crate::response::code::Code;
use crate::response::problem::Problem;

/// Stands for every type in [`Problem::involving`], where it is unknown which took part.
pub(crate) const ANY_TYPE: &str = "*";

/// The routes in which a segment names the type, view, transaction or inbox.
const NAMING_ROUTES: [&str; 5] = [
    "/v1/aggregates/",
    "/v1/unique/",
    "/v1/views/",
    "/v1/transactions/",
    "/v1/inbox/",
];

/// Without `[auth]`, everybody is.
pub(crate) fn is_operator(app: &App, caller: Option<&Caller>) -> bool {
    caller.map_or(app.callers.authenticator.is_none(), |it| {
        it.may(Need::Operate)
    })
}

/// Discloses the problem's cause, or logs it. `path` is that of the request, if there is one.
pub(crate) fn screen(
    app: &App,
    problem: Problem,
    is_operator: bool,
    path: &str,
    trace_id: &str,
) -> Problem {
    let Some(cause) = problem.cause() else {
        return problem;
    };
    let named = named_in(path);
    let mut names: Vec<&str> = named
        .iter()
        .chain(&cause.involved)
        .map(|it| &**it)
        .collect();
    // An internal error that involves nothing of the application is the server's own.
    let is_of_server = names.is_empty() && problem.code() == Code::Internal;
    if names.is_empty() && !is_of_server {
        names.push(ANY_TYPE);
    }
    let (_, _, views) = app.current();
    let read = views.iter().filter(|it| names.contains(&it.name));
    let read: Vec<&str> = read.flat_map(|it| it.aggregate_types()).collect();
    names.extend(read);
    if is_operator && !names.iter().any(|name| presents(&app.router, name)) {
        return problem.disclosed();
    }
    // A module's texts stay out of the node's log, which no purge reaches.
    let modules = app.modules.as_ref();
    let module = modules.and_then(|it| it.log_failure(&names, &cause.text, trace_id));
    let log = match module {
        Some(module) => format!("`phalanx modules logs {module}`"),
        None => {
            let (code, reason) = (problem.code().describe().name, &cause.text);
            phalanx_base::error!(trace_id, code, path, %reason, "a request failed");
            format!("the log of node {}", app.node_id)
        }
    };
    problem.withheld(&format!("see {log} for the cause"))
}

/// Applies the rule for the application's own code and for sources, which count as operators.
pub(crate) fn screen_for_application(app: &App, problem: Problem) -> Problem {
    match problem.cause() {
        Some(_) => screen(app, problem, true, "", &new_trace_id()),
        None => problem,
    }
}

/// The `code`, `detail` and `trace_id` of a failure that is reported inside a reply or a stream.
pub(crate) fn summary(app: &App, problem: Problem, is_operator: bool, trace_id: &str) -> Value {
    activity::refused("read", ("", ""), &problem);
    let problem = screen(app, problem, is_operator, "", trace_id);
    let code = problem.code().describe().name;
    json!({"code": code, "detail": problem.detail(), "trace_id": trace_id})
}

pub(crate) fn named_in(path: &str) -> Option<String> {
    let rest = NAMING_ROUTES.iter().find_map(|it| path.strip_prefix(it))?;
    Some(decode(rest.split(['/', '?']).next()?)?.into_owned())
}

fn presents(router: &Router, name: &str) -> bool {
    match name {
        ANY_TYPE => router.current_types().presents_any(),
        name => router.presents(name),
    }
}
