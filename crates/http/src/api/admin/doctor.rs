//! `GET /v1/doctor`, and the facts that the doctor needs from the HTTP server.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::State;
use http::{StatusCode, Uri};
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_actors::views::ProjectionDefinition;
use phalanx_answers::doctor::DoctorReport;
use phalanx_answers::projections::ProjectionList;
use phalanx_cluster::protocol::QueryResponse;
use phalanx_doctor::{RefusedWebhooks, Server};
use serde_json::json;

use super::health::readiness_checks;
use super::projections;
use crate::api::Endpoint;
use crate::api::app::App;
use crate::api::extract::AppState;
use crate::api::inbox::refusals::Refused;
use crate::request::query;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::{self, Tag};
use crate::routes::{NodeRole, Permission};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/doctor", answer)
            .access(Permission::Operate, NodeRole::Any)
            .describe(
                "readDoctor",
                Tag::OPERATION,
                "Check whether the cluster is fit for production",
            )
            .parameters([operation::query(
                "health_only",
                "Run only the quick checks: those for the verdict, and for faults that would page an operator.",
                json!({"type": "boolean"}),
            )])
            .reply::<DoctorReport>(200, "The verdict, and the findings with their remedies.")
            .problems(&[400, 404]),
    ]
}

async fn answer(State(app): AppState, uri: Uri) -> Answered {
    let [health_only] = query::parse(uri.query(), ["health_only"])?;
    let health_only = health_only.map_or(Ok(false), |it| query::boolean("health_only", &it))?;
    let missing = || {
        Problem::new(
            Code::NotFound,
            "this HTTP server runs without a Phalanx node",
        )
    };
    let doctor = app.doctor.as_ref().ok_or_else(missing)?;
    rendered(&phalanx_doctor::report(doctor, &*app, health_only).await)
}

/// Answers another member's request for one of this node's checks. Returns `None` if `target` is a different path.
pub(crate) async fn answer_member(app: &App, target: &str) -> Option<QueryResponse> {
    let body = phalanx_doctor::answer_member(app.doctor.as_ref()?, app, target).await?;
    Some(QueryResponse {
        status: StatusCode::OK.as_u16(),
        headers: Vec::new(),
        body: body.into(),
    })
}

impl Server for App {
    fn failing_check(&self) -> Option<(String, String)> {
        let mut checks = readiness_checks(&self.router, &self.manager).into_iter();
        checks.find_map(|(check, result)| Some((check, result.err()?)))
    }

    fn list_views(&self) -> BoxFuture<'_, ProjectionList> {
        Box::pin(projections::listing(self))
    }

    fn skip_refusal(&self, view: &str) -> Option<String> {
        projections::skip_refusal(self, view)
    }

    fn definitions(&self) -> (Arc<TypeRegistry>, Vec<Arc<ProjectionDefinition>>) {
        let (_, types, views) = self.current();
        (types, views)
    }

    fn refused_webhooks(&self) -> Vec<RefusedWebhooks> {
        let described = |refused: Refused| RefusedWebhooks {
            status: refused.code.describe().status.as_u16(),
            code: refused.code.describe().name,
            inbox: refused.inbox,
            count: refused.count,
            since: refused.since,
        };
        let recent = self.inbox_refusals.recent(Instant::now());
        recent.into_iter().map(described).collect()
    }
}
