//! `/v1/backup`: backup status, named restore points, and a new backup in place of a lost one.

use axum::extract::State;
use http::StatusCode;
use phalanx_answers::backup::{NewPoint, Status};
use phalanx_backup::{Backup, BeginError, Point, PointError, is_point_name};

use crate::api::Endpoint;
use crate::api::app::App;
use crate::api::extract::{AppState, JsonBody, NoQuery, RequestBody};
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::Tag;
use crate::routes::{NodeRole, Permission};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/backup", status)
            .access(Permission::Operate, NodeRole::Any)
            .describe(
                "readBackup",
                Tag::OPERATION,
                "Show the backup's state and lag",
            )
            .reply::<Status>(200, "The backup's status, overall and for each shard.")
            .problems(&[400, 503]),
        Endpoint::post("/v1/backup/points", make_point)
            .access(Permission::Operate, NodeRole::Any)
            .describe(
                "makeBackupPoint",
                Tag::OPERATION,
                "Create a named restore point",
            )
            .details("`phalanx restore --point` restores a cluster to this point. No point is created while the \
                backup is failing.")
            .body::<NewPoint>()
            .reply::<Point>(201, "The restore point exists, and the backup holds every command acknowledged before \
                it.")
            .problems(&[409, 503, 504]),
        Endpoint::post("/v1/backup/begin", begin)
            .access(Permission::Operate, NodeRole::Any)
            .describe(
                "beginBackup",
                Tag::OPERATION,
                "Begin a new backup in place of one that has vanished",
            )
            .details("The leaders copy the whole log to what `backup.url` now names, so make sure that any share is \
                mounted. The old restore points do not come back. A backup that is there stays as it is.")
            .reply::<Status>(200, "The backup's status, which may be `failing` for a few more seconds.")
            .problems(&[400, 409, 503, 504]),
    ]
}

impl RequestBody for NewPoint {
    const EXPECTED: &str = r#"{"name": "<the point's name>"}"#;
}

/// Answers with the backup's status, as reported by the leaders of all shards.
async fn status(State(app): AppState, _: NoQuery) -> Answered {
    let status = find(&app)?.status(app.limits.answer_within()).await;
    rendered(&status.map_err(Problem::from)?)
}

async fn begin(State(app): AppState, no_query: NoQuery) -> Answered {
    let begun = tokio::time::timeout(app.limits.answer_within(), find(&app)?.begin()).await;
    let begun = begun.map_err(|_| {
        let detail = "timed out waiting for the store; repeating the request is safe";
        Problem::new(Code::OutcomeUnknown, detail)
    })?;
    begun.map_err(|error| {
        let detail = error.to_string();
        match error {
            BeginError::Off => {
                Problem::new(Code::BackupRefused, detail).with("rejection", "backup-off")
            }
            BeginError::Sealed => Problem::new(Code::Sealed, detail),
            BeginError::Store(_) => Problem::new(Code::OutcomeUnknown, detail),
        }
    })?;
    status(State(app), no_query).await
}

/// Answers once the new restore point is usable.
async fn make_point(
    State(app): AppState,
    _: NoQuery,
    JsonBody(NewPoint { name }): JsonBody<NewPoint>,
) -> Answered {
    if !is_point_name(&name) {
        let detail = "a restore point's name must be 1 to 100 characters from A-Z a-z 0-9 . _ : - and start with a letter or digit";
        let problem = Problem::new(Code::MalformedBody, detail).with("pointer", "/name");
        return Err(Box::new(problem));
    }
    if let Some(outbox) = &app.outbox {
        Box::pin(outbox.operations.store_checkpoints()).await;
    }
    let made = find(&app)?.make_point(&name, app.limits.answer_within());
    let made = tokio::time::timeout(app.limits.request_timeout(), made).await;
    let made = made.map_err(|_| {
        let detail = "timed out waiting for the store to confirm the restore point; it may exist";
        Problem::new(Code::OutcomeUnknown, detail)
    })?;
    let mut reply = rendered(&made.map_err(refusal)?)?;
    *reply.status_mut() = StatusCode::CREATED;
    Ok(reply)
}

fn find(app: &App) -> Result<&Backup, Problem> {
    let missing = || {
        Problem::new(
            Code::NotFound,
            "the backup service is not running on this server",
        )
    };
    app.backup.as_deref().ok_or_else(missing)
}

fn refusal(error: PointError) -> Problem {
    let detail = error.to_string();
    let refused =
        |rejection| Problem::new(Code::BackupRefused, detail.clone()).with("rejection", rejection);
    match error {
        PointError::Off | PointError::Drill => refused("backup-off"),
        PointError::NameTaken(_) => refused("name-taken"),
        PointError::Leader(failure) => failure.into(),
        PointError::Behind { .. } => Problem::new(Code::NotReady, detail),
        // The write may have succeeded although its response was lost.
        PointError::Store(_) => Problem::new(Code::OutcomeUnknown, detail),
    }
}
