//! `/v1/backup`: how far the backup is, and named points.

use axum::body::Body;
use http::{StatusCode, request};
use serde::Deserialize;

use super::cluster::fields;
use crate::backup::{Backup, PointError, is_point_name};
use crate::http::api::app::App;
use crate::http::request::connection_state::ConnectionState;
use crate::http::request::query;
use crate::http::response::code::Code;
use crate::http::response::problem::Problem;
use crate::http::response::{Answered, rendered};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct PointBody {
    name: String,
}

/// Answers with what the leaders of all shards report.
pub(crate) async fn status(app: &App, parts: &request::Parts) -> Answered {
    let [] = query::parse(parts.uri.query(), [])?;
    let status = find(app)?.status(app.limits.answer_within()).await;
    rendered(&status.map_err(Problem::from)?)
}

/// Makes a point, and answers once it can be restored.
pub(crate) async fn make_point(
    app: &App,
    connection: &ConnectionState,
    parts: &request::Parts,
    body: &mut Body,
) -> Answered {
    let [] = query::parse(parts.uri.query(), [])?;
    let expected = "{\"name\": \"<the point's name>\"}";
    let PointBody { name } = fields(app, connection, parts, body, expected).await?;
    if !is_point_name(&name) {
        let detail =
            "a point's name is 1 to 100 of A-Z a-z 0-9 . _ : - and starts with a letter or digit";
        let problem = Problem::new(Code::MalformedBody, detail).with("pointer", "/name");
        return Err(Box::new(problem));
    }
    let made = find(app)?.make_point(&name, app.limits.answer_within());
    let made = tokio::time::timeout(app.limits.request_timeout(), made).await;
    let made = made.map_err(|_| {
        let detail = "the store did not confirm the point in time; it may exist";
        Problem::new(Code::OutcomeUnknown, detail)
    })?;
    let mut reply = rendered(&made.map_err(refusal)?)?;
    *reply.status_mut() = StatusCode::CREATED;
    Ok(reply)
}

fn find(app: &App) -> Result<&Backup, Problem> {
    let missing = || Problem::new(Code::NotFound, "this server runs no backup");
    app.backup.as_deref().ok_or_else(missing)
}

fn refusal(error: PointError) -> Problem {
    let detail = error.to_string();
    let refused =
        |rejection| Problem::new(Code::BackupRefused, detail.clone()).with("rejection", rejection);
    match error {
        PointError::Off => refused("backup-off"),
        PointError::NameTaken(_) => refused("name-taken"),
        PointError::Leader(failure) => failure.into(),
        PointError::Behind { .. } => Problem::new(Code::NotReady, detail),
        // The write may have arrived although its answer did not.
        PointError::Store(_) => Problem::new(Code::OutcomeUnknown, detail),
    }
}
