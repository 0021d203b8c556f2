//! `/v1/projections`: the status of a node's projections and the operations on them. Every response
//! names the node that produced it.

mod list;

use std::time::Duration;

use axum::extract::State;
use http::Uri;
use phalanx_answers::projections::{
    DeadLetterPage, ProjectionList, ProjectionStatus, Retried, RetriedAll, RetryReply,
};
use phalanx_projection::{OperationError, RetryCursor, ViewError, Views};
use serde_json::Value;
use serde_json::json;

pub(super) use self::list::listing;
use crate::api::Endpoint;
use crate::api::access::claims;
use crate::api::app::App;
use crate::api::extract::{AppState, NoQuery, Segments};
use crate::api::segments::decode;
use crate::request::query;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::{Tag, at_least, cursor, limit, query};
use crate::routes::{NodeRole, Permission};

/// This timeout is long, because a retry also handles every event that the dead letter blocks.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let after = json!({"type": "integer", "minimum": 0, "default": 0});
    let action = |path, action, id, summary| {
        Endpoint::post(path, move |app, name, query| act(app, name, query, action))
            .access(Permission::Operate, NodeRole::Projections)
            .describe(id, Tag::OPERATION, summary)
            .details(
                "With SQLite, the action applies to one node. With PostgreSQL, it applies to all nodes that share \
                 the database. The response names the node that handled it.",
            )
            .parameters([node()])
            .reply::<ProjectionStatus>(200, "The projection's new status.")
            .problems(&[400, 404, 409, 500, 503, 504, 507])
    };
    let attempt = |path, skip, id, summary| {
        Endpoint::post(path, move |app, names, query| {
            retry(app, names, query, skip)
        })
        .access(Permission::Operate, NodeRole::Projections)
        .describe(id, Tag::OPERATION, summary)
        .details("With SQLite, each node numbers its parked events itself. So pass the `node` of the list.")
        .forward_timeout(RETRY_TIMEOUT)
        .parameters([node()])
        .reply::<RetryReply<Retried>>(200, "The result.")
        .problems(&[400, 404, 409, 500, 503, 504, 507])
    };
    let attempt_all = |path, skip, id, summary| {
        let limit = query(
            "limit",
            "The maximum number of parked events to attempt.",
            at_least(1),
        );
        Endpoint::post(path, move |app, name, uri| retry_all(app, name, uri, skip))
            .access(Permission::Operate, NodeRole::Projections)
            .describe(id, Tag::OPERATION, summary)
            .details(
                "Attempts each parked event once, oldest first. If that takes over 10 seconds, the response has a \
                 `next_cursor` from which to continue.",
            )
            .forward_timeout(RETRY_TIMEOUT)
            .parameters([node(), limit, cursor()])
            .reply::<RetryReply<RetriedAll>>(200, "The result.")
            .problems(&[400, 404, 409, 500, 503, 504, 507])
    };
    vec![
        Endpoint::get("/v1/projections", list::all)
            .access(Permission::Operate, NodeRole::Projections)
            .describe("listProjections", Tag::OPERATION, "List the projections")
            .parameters([node()])
            .reply::<ProjectionList>(200, "The projections' status on one node.")
            .problems(&[400, 404, 503]),
        Endpoint::get("/v1/projections/{projection}", one)
            .access(Permission::Operate, NodeRole::Projections)
            .describe("readProjection", Tag::OPERATION, "Show one projection")
            .parameters([node()])
            .reply::<ProjectionStatus>(200, "The projection's status on one node.")
            .problems(&[400, 404, 503]),
        action(
            "/v1/projections/{projection}/pause",
            Action::Pause,
            "pauseProjection",
            "Pause the projection; queries return stale rows",
        ),
        action(
            "/v1/projections/{projection}/resume",
            Action::Resume,
            "resumeProjection",
            "Resume a paused projection",
        ),
        action(
            "/v1/projections/{projection}/rebuild",
            Action::Rebuild,
            "rebuildProjection",
            "Rebuild the rows from the journal, and switch to them once they have caught up",
        ),
        Endpoint::get("/v1/projections/{projection}/dead-letters", dead_letters)
            .access(Permission::Operate, NodeRole::Projections)
            .describe("listDeadLetters", Tag::OPERATION, "List the parked events")
            .parameters([
                node(),
                limit(100),
                query("after", "Only parked events with a larger id.", after),
            ])
            .reply::<DeadLetterPage>(200, "Events that failed.")
            .problems(&[400, 404, 500, 503]),
        attempt(
            "/v1/projections/{projection}/dead-letters/{letter}/retry",
            false,
            "retryDeadLetter",
            "Retry a parked event and its aggregate's later events",
        ),
        attempt(
            "/v1/projections/{projection}/dead-letters/{letter}/skip",
            true,
            "skipDeadLetter",
            "Skip the failed event, and retry its aggregate's later events",
        ),
        attempt_all(
            "/v1/projections/{projection}/dead-letters/retry",
            false,
            "retryDeadLetters",
            "Retry all parked events",
        ),
        attempt_all(
            "/v1/projections/{projection}/dead-letters/skip",
            true,
            "skipDeadLetters",
            "Skip all parked events, and the later events that fail",
        ),
    ]
}

/// Describes the `node` query parameter. Request screening removes the parameter before the handler runs.
fn node() -> Value {
    let description = "The member whose read models to use. By default this node or, if it has none, a \
        member with read models.";
    query("node", description, at_least(1))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Pause,
    Resume,
    Rebuild,
}

async fn one(State(app): AppState, Segments([name]): Segments<1>, _: NoQuery) -> Answered {
    let views = &find(&app, &name)?;
    views.look();
    show(&app, views, &decoded(&name)?)
}

/// Applies an action, and answers with the projection's new status.
async fn act(
    State(app): AppState,
    Segments([name]): Segments<1>,
    _: NoQuery,
    action: Action,
) -> Answered {
    let views = &find(&app, &name)?;
    let name = decoded(&name)?;
    match action {
        Action::Pause => views.set_paused(&name, true).await?,
        Action::Resume => views.set_paused(&name, false).await?,
        Action::Rebuild => views.rebuild(&name).await?,
    }
    show(&app, views, &name)
}

async fn dead_letters(State(app): AppState, Segments([name]): Segments<1>, uri: Uri) -> Answered {
    let [limit, after] = query::parse(uri.query(), ["limit", "after"])?;
    let limit = limit.map(|limit| query::number("limit", &limit, 1..=1000));
    let limit = u32::try_from(limit.transpose()?.unwrap_or(100)).unwrap_or(100);
    let most = i64::MAX.unsigned_abs();
    let after = after.map(|after| query::number("after", &after, 0..=most));
    let after = i64::try_from(after.transpose()?.unwrap_or(0)).unwrap_or(i64::MAX);
    let views = &find(&app, &name)?;
    let letters = views.dead_letters(&decoded(&name)?, after, limit).await?;
    rendered(&DeadLetterPage {
        node: app.node_id,
        dead_letters: letters,
    })
}

/// Retries a dead letter. With `skip`, drops the failed event and processes the aggregate's later ones.
async fn retry(
    State(app): AppState,
    Segments([name, letter]): Segments<2>,
    _: NoQuery,
    skip: bool,
) -> Answered {
    check_skip(&app, &name, skip)?;
    let views = &find(&app, &name)?;
    let letter = decode(&letter).and_then(|letter| letter.parse().ok());
    let letter: i64 = letter.ok_or(OperationError::NoLetter)?;
    let retried = views.retry(&decoded(&name)?, letter, skip).await?;
    rendered(&RetryReply::new(app.node_id, retried))
}

/// [`retry`] for all dead letters.
async fn retry_all(
    State(app): AppState,
    Segments([name]): Segments<1>,
    uri: Uri,
    skip: bool,
) -> Answered {
    check_skip(&app, &name, skip)?;
    let [limit, cursor] = query::parse(uri.query(), ["limit", "cursor"])?;
    let limit = limit.map(|limit| query::number("limit", &limit, 1..=u64::MAX));
    let limit = limit.transpose()?.unwrap_or(u64::MAX);
    let invalid = || {
        Problem::query(
            "cursor",
            "`cursor` must be the `next_cursor` of an earlier response",
        )
    };
    let cursor = cursor.map(|text| RetryCursor::parse(&text).ok_or_else(invalid));
    let cursor = cursor.transpose()?;
    let (views, name) = (find(&app, &name)?, decoded(&name)?);
    let all = Box::pin(views.retry_all(&name, skip, cursor, limit)).await?;
    rendered(&RetryReply::new(app.node_id, all))
}

fn check_skip(app: &App, name: &str, skip: bool) -> Result<(), Box<Problem>> {
    match skip_refusal(app, &decoded(name)?).filter(|_| skip) {
        Some(detail) => Err(Box::new(Problem::new(Code::SkipRefused, detail))),
        None => Ok(()),
    }
}

/// Why a view cannot skip an event, and what resolves a parked one instead; `None` if it can.
pub(super) fn skip_refusal(app: &App, view: &str) -> Option<String> {
    // If the event revokes access, skipping it would leave that access in place permanently.
    if let Some(claim) = claims::sources(app).iter().find(|it| it.view == view) {
        return Some(format!(
            "The view `{view}` supplies the claim `{}` for access control, so it needs every event. Deploy a corrected \
             handler, or remove the cause and retry.",
            claim.name
        ));
    }
    app.served().view(view)?.is_of_state().then(|| {
        format!(
            "A row of the view `{view}` comes from its aggregate's whole state, so it needs every event. Send a \
             command after which the state gives a valid row, or deploy a corrected view."
        )
    })
}

/// The store that holds a projection.
fn find(app: &App, name: &str) -> Result<Views, Box<Problem>> {
    app.views.of(&decoded(name)?).map_err(|error| match error {
        ViewError::Unknown => OperationError::Unknown.into(),
        error => error.into(),
    })
}

fn decoded(name: &str) -> Result<std::borrow::Cow<'_, str>, Box<Problem>> {
    decode(name).ok_or_else(|| OperationError::Unknown.into())
}

fn show(app: &App, views: &Views, name: &str) -> Answered {
    let status = views.status(name).ok_or(OperationError::Unknown)?;
    rendered(&completed(app, status))
}

/// Adds what the view's store does not know.
fn completed(app: &App, mut status: ProjectionStatus) -> ProjectionStatus {
    let directory = app.views.directory();
    let route = directory.routes.get(&*status.name);
    status.moving_to = route.and_then(|it| it.moving_to).map(str::to_owned);
    status.skip_refusal = skip_refusal(app, &status.name).filter(|_| status.dead_letters > 0);
    status
}

impl From<OperationError> for Box<Problem> {
    fn from(error: OperationError) -> Self {
        let code = match error {
            // A projection and its view have the same name, so an unknown projection is reported as an unknown view.
            OperationError::Unknown => Code::UnknownView,
            OperationError::NoLetter => Code::NotFound,
            OperationError::Rebuilding => Code::RebuildRunning,
            OperationError::NotServing(failure) => return Self::new(failure.into()),
            OperationError::Away { .. } => Code::NotReady,
            OperationError::Store(ref error) if error.is_full() => Code::StorageFull,
            OperationError::Store(_) => Code::Internal,
        };
        Self::new(Problem::new(code, error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use phalanx_projection::StoreError;
    use sqlx::Connection as _;

    use super::*;

    #[tokio::test]
    async fn a_full_disk_is_said_to_be_one() {
        let mut database = sqlx::SqliteConnection::connect("sqlite::memory:")
            .await
            .unwrap();
        let text = "PRAGMA max_page_count = 1; CREATE TABLE t (x)";
        let full = sqlx::raw_sql(text).execute(&mut database).await;
        let broken = sqlx::raw_sql("SELECT y").execute(&mut database).await;
        for (error, code) in [
            (full.unwrap_err(), Code::StorageFull),
            (broken.unwrap_err(), Code::Internal),
        ] {
            let problem: Box<Problem> = OperationError::Store(StoreError::Sql(error)).into();
            assert_eq!(problem.code(), code, "{}", problem.detail());
        }
    }
}
