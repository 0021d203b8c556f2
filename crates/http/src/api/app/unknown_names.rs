//! Makes a refusal retryable while this node's modules may be out of date.

use std::time::Instant;

use super::App;
use crate::api::timeline::mode;
use crate::response::code::Code;
use crate::response::problem::Problem;

/// Whether a request that began at `since` may have been checked against outdated modules.
pub(crate) async fn may_be_behind(app: &App, since: Instant) -> bool {
    match &app.modules {
        Some(modules) => Box::pin(modules.may_be_behind(since)).await,
        None => false,
    }
}

pub(crate) fn not_ready() -> Problem {
    let detail = "this node has not loaded the deployed modules yet, or cannot confirm that they are up to date";
    Problem::new(Code::NotReady, detail)
}

/// Returns `problem`, or a 503 if outdated modules on this node may have caused it.
pub(crate) async fn unless_behind(
    app: &App,
    since: Instant,
    problem: impl Into<Box<Problem>>,
) -> Box<Problem> {
    let problem: Box<Problem> = problem.into();
    // A standby may not have copied the deployment that defines the type yet. So report that the cluster is
    // not serving, rather than that the type is unknown.
    if problem.code() == Code::UnknownAggregateType
        && let Err(refusal) = mode::require_serving(app)
    {
        return Box::new(refusal);
    }
    match problem.depends_on_modules() && may_be_behind(app, since).await {
        true => Box::new(not_ready()),
        false => problem,
    }
}
