//! The routes of a standby and of the switch to it: status, seal, unseal, promote and forget. Each is safe to repeat.

use axum::extract::State;
use http::Uri;
use phalanx_answers::standby::{PromoteRequest, Seal, SealRequest, SwitchStatus};
use phalanx_backup::switch::{Switch, SwitchError, WAIVABLE};
use serde_json::json;

use crate::api::Endpoint;
use crate::api::app::App;
use crate::api::extract::{AppState, JsonBody, NoQuery, RequestBody, Segments};
use crate::api::segments::decode;
use crate::request::query;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::{self, Tag};
use crate::routes::{NodeRole, Permission};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/standby", status)
            .access(Permission::Operate, NodeRole::Any)
            .describe(
                "readStandby",
                Tag::OPERATION,
                "Show this standby, or the standbys of this cluster",
            )
            .reply::<SwitchStatus>(200, "The cluster's own standby status, and the standbys that follow it.")
            .problems(&[400, 503]),
        Endpoint::post("/v1/standby/promote", promote)
            .access(Permission::Operate, NodeRole::Any)
            .describe("promoteStandby", Tag::OPERATION, "Promote this standby to an active cluster")
            .details(
                "Give exactly one of `seal`, `source_lost`, `drill` and `dry_run`. A dry run checks that the standby is \
                 ready, and waits until it has applied the source cluster's logs up to `positions`. If the response \
                 is 503, the promotion may still be in progress, so repeat the request.",
            )
            .body::<PromoteRequest>()
            .reply::<SwitchStatus>(200, "The standby is promoted, or the dry run has passed.")
            .problems(&[409, 503, 504]),
        Endpoint::post("/v1/cluster/seal", seal)
            .access(Permission::Operate, NodeRole::Any)
            .describe(
                "sealCluster",
                Tag::OPERATION,
                "Stop serving, so that a standby can take over",
            )
            .details(
                "Set `standby` to the timeline of the standby that will take over. Once sealed, the cluster \
                 answers clients with 503 `sealed`, even after a restart. If this request itself fails with 503, \
                 some shards may already be sealed, so repeat it or unseal the cluster.",
            )
            .body::<SealRequest>()
            .reply::<Seal>(200, "Every shard is sealed, or the dry run has passed.")
            .problems(&[409, 503, 504]),
        Endpoint::post("/v1/cluster/unseal", unseal)
            .access(Permission::Operate, NodeRole::Any)
            .describe(
                "unsealCluster",
                Tag::OPERATION,
                "Resume serving clients, unless a standby has taken over",
            )
            .parameters([operation::query(
                "standby_lost",
                "No standby serves in this cluster's place, although its backup can no longer prove that.",
                json!({"type": "boolean", "default": false}),
            )])
            .reply::<SwitchStatus>(200, "No shard is sealed.")
            .problems(&[400, 409, 503, 504]),
        Endpoint::delete("/v1/backup/standbys/{name}", forget)
            .access(Permission::Operate, NodeRole::Any)
            .describe(
                "forgetStandby",
                Tag::OPERATION,
                "Forget a standby that is gone for good",
            )
            .reply::<SwitchStatus>(200, "The standby is unregistered, so purges no longer wait for it.")
            .problems(&[400, 409, 503]),
    ]
}

impl RequestBody for SealRequest {
    const EXPECTED: &str = r#"{"standby": <the standby's timeline>}"#;
}

impl RequestBody for PromoteRequest {
    const EXPECTED: &str =
        r#"{"seal": <its number>}, {"source_lost": true}, {"drill": true} or {"dry_run": true}"#;
}

async fn status(State(app): AppState, _: NoQuery) -> Answered {
    rendered(&read_status(&app).await?)
}

async fn promote(
    State(app): AppState,
    _: NoQuery,
    JsonBody(request): JsonBody<PromoteRequest>,
) -> Answered {
    validate(&request)?;
    let is_change = !request.dry_run;
    let promoted = Box::pin(find(&app)?.promote(request, app.limits.answer_within()));
    promoted.await.map_err(|error| refusal(error, is_change))?;
    status_after(&app, is_change).await
}

async fn seal(
    State(app): AppState,
    _: NoQuery,
    JsonBody(request): JsonBody<SealRequest>,
) -> Answered {
    let is_change = !request.dry_run;
    let sealed = Box::pin(find(&app)?.seal(request, app.limits.answer_within())).await;
    rendered(&sealed.map_err(|error| refusal(error, is_change))?)
}

async fn unseal(State(app): AppState, uri: Uri) -> Answered {
    let [is_lost] = query::parse(uri.query(), ["standby_lost"])?;
    let is_lost = is_lost.map_or(Ok(false), |it| query::boolean("standby_lost", &it))?;
    let unsealed = Box::pin(find(&app)?.unseal(is_lost, app.limits.answer_within()));
    unsealed.await.map_err(|error| refusal(error, true))?;
    status_after(&app, true).await
}

async fn forget(State(app): AppState, Segments([name]): Segments<1>, _: NoQuery) -> Answered {
    let name = decode(&name).unwrap_or_default();
    let forgotten = Box::pin(find(&app)?.forget(&name)).await;
    forgotten.map_err(|error| refusal(error, true))?;
    status_after(&app, true).await
}

fn validate(request: &PromoteRequest) -> Result<(), Problem> {
    let kinds = [
        request.seal.is_some(),
        request.source_lost,
        request.drill,
        request.dry_run,
    ];
    let (pointer, detail) = if kinds.into_iter().filter(|is_given| *is_given).count() != 1 {
        (
            "",
            "specify exactly one of `seal`, `source_lost`, `drill` and `dry_run`",
        )
    } else if request.seal == Some(0) {
        ("/seal", "`seal` must be at least 1")
    } else if !request.ignore.is_empty() && !request.source_lost {
        ("/ignore", "`ignore` needs `source_lost`")
    } else if (request.ignore.iter()).any(|it| !WAIVABLE.contains(&it.as_str())) {
        let detail = format!("`ignore` takes only {}", WAIVABLE.join(", "));
        return Err(Problem::new(Code::MalformedBody, detail).with("pointer", "/ignore"));
    } else {
        return Ok(());
    };
    Err(Problem::new(Code::MalformedBody, detail).with("pointer", pointer))
}

fn find(app: &App) -> Result<&Switch, Problem> {
    let missing = || {
        Problem::new(
            Code::NotFound,
            "this HTTP server runs without a Phalanx node",
        )
    };
    app.switch.as_deref().ok_or_else(missing)
}

async fn read_status(app: &App) -> Result<SwitchStatus, Problem> {
    let status = Box::pin(find(app)?.status(app.limits.answer_within()));
    status.await.map_err(Problem::from)
}

async fn status_after(app: &App, is_change: bool) -> Answered {
    let status = read_status(app).await;
    rendered(&status.map_err(|problem| interrupted(problem, is_change))?)
}

fn refusal(error: SwitchError, is_change: bool) -> Problem {
    match error {
        SwitchError::Refused { rejection, detail } => {
            Problem::new(Code::SwitchRefused, detail).with("rejection", rejection)
        }
        SwitchError::Failed(failure) => interrupted(failure.into(), is_change),
    }
}

/// Marks `problem` as "outcome unknown" if the request changes state (`is_change`), because the steps that
/// completed before the failure are not undone.
fn interrupted(problem: Problem, is_change: bool) -> Problem {
    match is_change {
        true => problem.outcome_unknown(),
        false => problem,
    }
}
