//! Fetches a view's updates and query results, locally or from the member that writes its rows.
//!
//! Invariant: a query runs on the same node that supplies the view's updates. Any other node applies events in
//! different batches, so its rows may show intermediate values that those updates never mention.

use std::time::Duration;

use http::StatusCode;
use phalanx_cluster::protocol::{QueryRequest, QueryResponse};
use phalanx_cluster::remote::queries::{Query, QueryTarget};
use phalanx_projection::{LiveQuery, LiveResult, Mark, ViewError, ViewUpdate};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use crate::api::app::App;
use crate::api::query_proxy::{SUBJECT, ask, fallback_target};
use crate::api::views::source::needs_member;
use crate::response::answers::timed_out;
use crate::response::code::Code;
use crate::response::problem::Problem;

/// Takes the place of the URI in a live-query request to another member.
pub(crate) const TARGET: &str = "<live>";
/// The header that carries the JSON of a `MemberRequest`, or of the member's answer.
const MESSAGE: &str = "phalanx-live";
/// The header by which the asking member says that it screens the text of a failure, as every member does. Release
/// 0.6.0 withholds that text from a request without it.
const SCREENS: &str = "phalanx-screens";
/// The long-poll timeout, which also bounds how stale the reported lag is.
const POLL_WAIT: Duration = Duration::from_millis(500);
const POLL_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Local,
    Member(u64),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
enum MemberRequest {
    Poll {
        views: Vec<String>,
        since: Option<Mark>,
        /// If set, the member refuses unless its view has caught up and is running.
        wants_whole: bool,
    },
    Run(LiveQuery),
}

/// Long-polls for updates to `views`, and returns the update with the node that supplied it. As for a GET, if the local
/// view has not caught up, a member whose view has caught up is preferred.
pub(super) async fn poll(
    app: &App,
    views: &[String],
    since: Option<&Mark>,
) -> Result<(Source, ViewUpdate), Box<Problem>> {
    let view = views.first().ok_or(ViewError::Unknown)?;
    let poll_member = |destination, wants_whole| async move {
        let outgoing = MemberRequest::Poll {
            views: views.to_vec(),
            since: since.cloned(),
            wants_whole,
        };
        let (member, answer) =
            ask(app, &outgoing.to_query(view, POLL_TIMEOUT), destination).await?;
        Ok((Source::Member(member), message_of(&answer)?))
    };
    if needs_member(app, view)
        && let Ok(polled) = poll_member(QueryTarget::Any, true).await
    {
        return Ok(polled);
    }
    if let Some(destination) = fallback_target(app, view) {
        return poll_member(destination, false).await;
    }
    match app.views.of(view)?.poll_live(views, since, POLL_WAIT).await {
        Err(ViewError::Elsewhere { writer }) if app.queries.is_some() => {
            poll_member(
                writer.parse().map_or(QueryTarget::Any, QueryTarget::First),
                false,
            )
            .await
        }
        update => Ok((Source::Local, update?)),
    }
}

pub(super) async fn run(
    app: &App,
    source: Source,
    query: &LiveQuery,
) -> Result<LiveResult, Box<Problem>> {
    let Source::Member(member) = source else {
        return run_here(app, query).await;
    };
    let outgoing =
        MemberRequest::Run(query.clone()).to_query(&query.view, app.limits.answer_within());
    let (_, answer) = ask(app, &outgoing, QueryTarget::Only(member)).await?;
    let mut result: LiveResult = message_of(&answer)?;
    result.body = answer.body.into();
    Ok(result)
}

async fn run_here(app: &App, query: &LiveQuery) -> Result<LiveResult, Box<Problem>> {
    app.metrics.live_runs.increment(1);
    let limit = app.limits.request_timeout();
    let result = app.views.of(&query.view)?.run_live(query, limit).await;
    Ok(result?.ok_or_else(|| timed_out(false, limit))?)
}

impl MemberRequest {
    fn to_query(&self, view: &str, within: Duration) -> Query {
        let since = Instant::now();
        Query {
            posts: false,
            target: TARGET.to_owned(),
            headers: vec![
                message(self),
                (SUBJECT.to_owned(), view.into()),
                (SCREENS.to_owned(), Vec::new()),
            ],
            is_large: true,
            since,
            deadline: since + within,
        }
    }
}

fn message(value: &impl Serialize) -> (String, Vec<u8>) {
    (
        MESSAGE.to_owned(),
        serde_json::to_vec(value).unwrap_or_default(),
    )
}

fn read_message<T: DeserializeOwned>(headers: &[(String, Vec<u8>)]) -> Option<T> {
    let (_, json) = headers.iter().find(|(name, _)| name == MESSAGE)?;
    serde_json::from_slice(json).ok()
}

fn message_of<T: DeserializeOwned>(answer: &QueryResponse) -> Result<T, Problem> {
    read_message(&answer.headers).ok_or_else(|| Problem::parse(&answer.body))
}

/// Answers a forwarded request. `None` if this node cannot serve it.
pub(crate) async fn answer_member(app: &App, request: &QueryRequest) -> Option<QueryResponse> {
    let answered = match read_message(&request.headers)? {
        MemberRequest::Poll {
            views,
            since,
            wants_whole,
        } => {
            let view = views.first()?;
            let store = app.views.of(view).ok();
            let store = store.filter(|it| !wants_whole || it.is_current(view))?;
            let update = store.poll_live(&views, since.as_ref(), POLL_WAIT).await;
            update
                .map(|it| (message(&it), Vec::new()))
                .map_err(Box::<Problem>::from)
        }
        MemberRequest::Run(query) => {
            let left = Duration::from_millis(request.time_left_ms.into());
            let result = timeout(left, run_here(app, &query)).await.ok()?;
            result.map(|it| (message(&it), it.body))
        }
    };
    let (status, headers, body) = match answered {
        Ok((message, body)) => (StatusCode::OK, vec![message], body.into()),
        Err(problem) if problem.code() == Code::UnknownView => return None,
        Err(problem) => {
            let (head, body) = problem.disclosed().render("", "", "");
            (head.status(), Vec::new(), body)
        }
    };
    let status = status.as_u16();
    Some(QueryResponse {
        status,
        headers,
        body,
    })
}
