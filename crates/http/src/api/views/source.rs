//! Chooses the node that serves a view query. It prefers a view that has caught up (`Coverage::Whole`), first
//! locally, then at another member.
//!
//! If no node's view has caught up, the request is routed as usual. A view that is only partly built then refuses the
//! query. A stale view answers it, but returns 503 instead of reporting a row as missing.

use std::borrow::Cow;

use http::{StatusCode, request};
use phalanx_cluster::protocol::QueryResponse;
use phalanx_cluster::remote::queries::{Query, QueryTarget};
use phalanx_projection::{Coverage, ViewError};

use crate::api::app::App;
use crate::api::query_proxy::{self, ask_until, reply_of};
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, Reply};
use crate::routes::{Permission, Rules};

/// An internal header between nodes. In a request, it asks for a view that has caught up. In a response, it says
/// whether the view had caught up.
pub(crate) const WHOLE: &str = "phalanx-whole";

/// Where the rows for a client come from.
pub(crate) enum Source {
    Local,
    /// Another member, which has answered.
    Member {
        reply: Reply,
        is_stale: bool,
    },
}

/// The view named in a request path.
pub(crate) fn view_of(target: &str) -> Option<Cow<'_, str>> {
    target
        .starts_with("/v1/views/")
        .then(|| query_proxy::subject(target))
}

/// Whether this node's own rows of a view are stale.
pub(crate) fn is_stale(app: &App, view: &str) -> bool {
    let views = app.views.of(view);
    views.is_ok_and(|views| views.coverage(view) == Some(Coverage::Stale))
}

/// Whether to look for a member whose view has caught up, because the local view is absent or has not. Always false if
/// the nodes share a database, since they then all have the same rows.
pub(crate) fn needs_member(app: &App, view: &str) -> bool {
    match app.views.of(view) {
        Ok(views) if views.is_shared() => false,
        Ok(views) => views.coverage(view).is_some_and(|it| it != Coverage::Whole),
        Err(ViewError::Unknown) => query_proxy::fallback_target(app, view).is_some(),
        Err(_) => true,
    }
}

/// Queries a member whose view has caught up, and returns its response, even a 503. `None` if there is no such
/// member.
pub(crate) async fn ask_caught_up_member(app: &App, query: &Query) -> Option<QueryResponse> {
    let mut query = query.clone();
    query.headers.push((WHOLE.to_owned(), b"true".to_vec()));
    let is_usable = |answer: &QueryResponse| has_view(answer) && is_whole(answer);
    let asked = ask_until(app, &query, QueryTarget::Any, &is_usable).await;
    asked.ok().map(|(_, answer)| answer)
}

/// Decides whether a row or a page is read locally or by another member, and in the latter case fetches the answer.
/// `fallback` says whom to ask if no member's view has caught up; it is `None` if this node has the view's store.
///
/// # Errors
/// 503 when this node has no read models and no member is reachable.
pub(crate) async fn choose(
    app: &App,
    parts: &request::Parts,
    rules: &Rules,
    view: &str,
    fallback: Option<QueryTarget>,
) -> Result<Source, Box<Problem>> {
    let mut query = query_proxy::query_of(app, parts);
    query.is_large = rules.permission != Permission::ViewRow;
    // The view may move to this node while the query is in flight. Its old node then answers 503, and the query runs
    // locally instead.
    let is_here = || fallback.is_none() || app.views.of(view).is_ok();
    let is_final = |answer: &QueryResponse| {
        answer.status != StatusCode::SERVICE_UNAVAILABLE.as_u16() || !is_here()
    };
    if let Some(answer) = ask_caught_up_member(app, &query).await.filter(is_final) {
        let (reply, is_stale) = (reply_of(answer), false);
        return Ok(Source::Member { reply, is_stale });
    }
    let Some(destination) = fallback.filter(|_| !is_here()) else {
        return Ok(Source::Local);
    };
    // During a deployment, a new view exists on only some members, so skip those that lack it.
    let is_usable =
        |answer: &QueryResponse| has_view(answer) || !app.served().view_keys.contains_key(view);
    let (_, answer) = match ask_until(app, &query, destination, &is_usable).await {
        Err(_) if is_here() => return Ok(Source::Local),
        asked => asked?,
    };
    let is_stale = !is_whole(&answer);
    let reply = reply_of(answer);
    Ok(Source::Member { reply, is_stale })
}

/// Replaces a stale view's `row-not-found` with 503. Runs after row filtering, so that hidden and missing rows
/// stay indistinguishable.
pub(crate) fn refuse_stale_not_found(view: &str, answered: Answered) -> Answered {
    let is_absent = match &answered {
        Ok(reply) => has_code(reply.status().as_u16(), reply.body(), Code::RowNotFound),
        Err(problem) => problem.code() == Code::RowNotFound,
    };
    if is_absent {
        return Err(ViewError::stale(view).into());
    }
    answered
}

fn has_view(answer: &QueryResponse) -> bool {
    !has_code(answer.status, &answer.body, Code::UnknownView)
}

fn has_code(status: u16, body: &[u8], code: Code) -> bool {
    let described = code.describe();
    status == described.status.as_u16()
        && serde_json::from_slice::<serde_json::Value>(body)
            .is_ok_and(|problem| problem["code"] == described.name)
}

fn is_whole(answer: &QueryResponse) -> bool {
    let mut headers = answer.headers.iter();
    headers.any(|(name, value)| name == WHOLE && value == b"true")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, body: &'static str) -> QueryResponse {
        QueryResponse {
            status,
            headers: Vec::new(),
            body: body.into(),
        }
    }

    #[test]
    fn a_row_with_a_column_named_code_is_no_problem() {
        let body = r#"{"code":"unknown-view"}"#;
        assert!(has_view(&answer(200, body)));
        assert!(!has_view(&answer(404, body)));
    }

    #[test]
    fn the_view_is_read_from_the_target() {
        for target in [
            "/v1/views/a_b",
            "/v1/views/a%5Fb/k",
            "/v1/views/a_b?x=/",
            "/v1/views/a_b []",
        ] {
            assert_eq!(view_of(target).as_deref(), Some("a_b"), "{target}");
        }
        assert_eq!(view_of("/v1/projections/a_b"), None);
    }
}
