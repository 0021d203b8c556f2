//! Runs the SQL of the in-process client: locally, or at a member whose views have caught up.
//!
//! Invariant: no HTTP request reaches this module. Statements are sent only between members, with a request
//! path (`TARGET`) that is not a valid URI.

use std::time::Duration;

use http::StatusCode;
use phalanx_actors::names::Position;
use phalanx_cluster::protocol::{QueryRequest, QueryResponse};
use phalanx_cluster::remote::queries::Query;
use phalanx_projection::{Freshness, SqlQuery, SqlRows, ViewError};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use super::app::App;
use super::positions::require_not_lost;
use super::query_proxy::{self, Forwarded};
use super::timeline::inherited;
use super::views::source::{self, WHOLE};
use crate::response::answers::timed_out;
use crate::response::code::Code;
use crate::response::problem::Problem;

/// The pseudo request path under which a statement is forwarded to another member.
pub(crate) const TARGET: &str = "<sql>";
/// The header that holds the [`SqlRequest`].
const REQUEST_HEADER: &str = "phalanx-sql";

/// The JSON wire form of a statement.
#[derive(Debug, Serialize, Deserialize)]
struct SqlRequest {
    query: SqlQuery,
    /// The known views that the statement mentions.
    views: Vec<String>,
    after: Vec<Position>,
    wait: Duration,
}

/// Runs a statement on the node that serves its views.
///
/// # Errors
/// As for a view query, with `invalid-query` for a refused statement.
pub(crate) async fn run(
    app: &App,
    query: &SqlQuery,
    fresh: &Freshness,
) -> Result<SqlRows, Box<Problem>> {
    let since = Instant::now();
    let deadline = since + app.limits.answer_within();
    let views = views_of(app, query)?;
    let subject = views.first().copied().unwrap_or_default();
    let fallback = query_proxy::fallback_target(app, subject);
    if fallback.is_none() && !views.iter().any(|view| source::needs_member(app, view)) {
        return run_here(app, subject, query, fresh, deadline).await;
    }
    let statement = SqlRequest {
        query: query.clone(),
        views: views.into_iter().map(str::to_owned).collect(),
        after: fresh.after.clone(),
        wait: fresh.wait,
    };
    let statement = serde_json::to_vec(&statement).map_err(internal)?;
    if statement.len() > app.limits.max_body_bytes {
        let detail = "the statement and its values exceed http.max_body_bytes";
        return Err(Box::new(Problem::new(Code::ContentTooLarge, detail)));
    }
    let forwarded = Query {
        posts: false,
        target: TARGET.to_owned(),
        headers: vec![
            (REQUEST_HEADER.to_owned(), statement),
            (query_proxy::SUBJECT.to_owned(), subject.into()),
        ],
        is_large: true,
        since,
        deadline,
    };
    let is_final = |answer: &QueryResponse| {
        fallback.is_some() || answer.status != StatusCode::SERVICE_UNAVAILABLE.as_u16()
    };
    let whole = source::ask_caught_up_member(app, &forwarded).await;
    let answer = match (whole.filter(is_final), fallback) {
        (Some(answer), _) => answer,
        (None, None) => return run_here(app, subject, query, fresh, deadline).await,
        (None, Some(destination)) => query_proxy::ask(app, &forwarded, destination).await?.1,
    };
    if answer.status != StatusCode::OK.as_u16() {
        return Err(Box::new(Problem::parse(&answer.body)));
    }
    Ok(serde_json::from_slice(&answer.body).map_err(internal)?)
}

/// Returns the views that a statement may read, which must all be in one store. A view matches if a word of
/// the statement is its name, or begins with its name and `_`, as the names of its private tables do. Such a
/// prefix may match by accident, so an exact match is preferred when choosing the store.
fn views_of(app: &App, query: &SqlQuery) -> Result<Vec<&'static str>, ViewError> {
    let mut views: Vec<&str> = app.served().view_keys.keys().copied().collect();
    views.retain(|view| query.mentions(view));
    let Some(first) = views
        .iter()
        .max_by_key(|it| (query.names(it), it.len()))
        .copied()
    else {
        return Ok(views);
    };
    let store = app.views.store_of(first);
    let (inside, outside): (Vec<&str>, Vec<&str>) = views
        .into_iter()
        .partition(|it| app.views.store_of(it) == store);
    match outside.into_iter().find(|it| query.names(it)) {
        Some(other) => Err(ViewError::Query {
            parameter: "sql".to_owned(),
            reason: format!("the views `{first}` and `{other}` are in different stores"),
        }),
        None => Ok(inside),
    }
}

/// Runs the statement in the local store of the view `subject`.
async fn run_here(
    app: &App,
    subject: &str,
    query: &SqlQuery,
    fresh: &Freshness,
    deadline: Instant,
) -> Result<SqlRows, Box<Problem>> {
    let after = inherited::translate(app, fresh.after.clone())?;
    for position in &after {
        require_not_lost(app, *position, deadline).await?;
    }
    // Stop waiting for the view shortly before the deadline, so that the error is `view-behind`, not a timeout.
    let fresh = Freshness {
        after,
        wait: Forwarded::until(deadline).remaining_wait(fresh.wait),
    };
    let run = async {
        let views = app.views.of(subject)?;
        views.sql(query, &fresh).await
    };
    let found = timeout_at(deadline, Box::pin(run)).await;
    Ok(found.map_err(|_| timed_out(false, app.limits.answer_within()))??)
}

/// Answers a forwarded statement. `None` if this node cannot serve it.
pub(crate) async fn answer_member(app: &App, request: &QueryRequest) -> Option<QueryResponse> {
    let header = |wanted: &str| request.headers.iter().find(|(name, _)| name == wanted);
    let statement: SqlRequest = serde_json::from_slice(&header(REQUEST_HEADER)?.1).ok()?;
    let subject = statement.views.first().map_or("", String::as_str);
    let views = app.views.of(subject).ok()?;
    let wants_whole = header(WHOLE).is_some();
    let can_read = |view: &String| {
        app.served().view_keys.contains_key(view.as_str())
            && (!wants_whole || views.is_current(view))
    };
    if !statement.views.iter().all(can_read) {
        return None;
    }
    let millis = |count: u32| Duration::from_millis(u64::from(count));
    let fresh = Freshness {
        after: statement.after,
        wait: statement.wait.saturating_sub(millis(request.waited_ms)),
    };
    let deadline = Instant::now() + millis(request.time_left_ms);
    let (status, body) = match run_here(app, subject, &statement.query, &fresh, deadline).await {
        Ok(rows) => (StatusCode::OK, serde_json::to_vec(&rows).ok()?.into()),
        Err(problem) => {
            let (head, body) = problem.disclosed().render("", "", "");
            (head.status(), body)
        }
    };
    Some(QueryResponse {
        status: status.as_u16(),
        // `WHOLE` says whether the views had caught up. That was checked only if the request had the header too,
        // and only then does the forwarding member read it.
        headers: vec![(WHOLE.to_owned(), wants_whole.to_string().into_bytes())],
        body,
    })
}

fn internal(error: serde_json::Error) -> Problem {
    Problem::new(Code::Internal, error.to_string())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_target_is_no_uri() {
        assert!(super::TARGET.parse::<http::Uri>().is_err());
    }
}
