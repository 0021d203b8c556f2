//! `GET /v1/projections`: this node's stores, and every projection. The status of a remote projection comes
//! from a member that has its store.

use std::time::Duration;

use axum::extract::State;
use futures_util::future::join_all;
use http::StatusCode;
use phalanx_actors::views::DEFAULT_STORE;
use phalanx_answers::projections::{
    ProjectionList, ProjectionStatus, Store, StoreKind, UnavailableView,
};
use phalanx_cluster::remote::queries::{Query, QueryTarget};
use phalanx_projection::{ViewLocation, Views};
use tokio::time::Instant;

use super::completed;
use crate::api::app::App;
use crate::api::extract::{AppState, NoQuery};
use crate::api::query_proxy;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};

const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn all(State(app): AppState, _: NoQuery) -> Answered {
    rendered(&listing(&app).await)
}

pub(crate) async fn listing(app: &App) -> ProjectionList {
    let directory = app.views.directory();
    let (mut projections, mut unavailable, mut asked) = (Vec::new(), Vec::new(), Vec::new());
    for (store, views) in &directory.stores {
        views.look();
        for status in views.statuses() {
            // A view that is being moved from one store to another exists in both. List it only once.
            if directory
                .routes
                .get(&*status.name)
                .is_none_or(|it| it.store == *store)
            {
                projections.push(completed(app, status));
            }
        }
    }
    let mut lacks = |name: &str, reason: &str| {
        unavailable.push(UnavailableView {
            name: name.to_owned(),
            store: app.views.store_of(name),
            reason: reason.to_owned(),
        });
    };
    for (&name, route) in &directory.routes {
        match &route.location {
            ViewLocation::Here(_) => {}
            ViewLocation::Pending(reason) => lacks(name, reason),
            ViewLocation::Elsewhere => {
                asked.push(async move { (name, ask_member(app, name).await) })
            }
        }
    }
    for (name, answer) in join_all(asked).await {
        match answer {
            Ok(status) => projections.extend(status),
            Err(problem) => lacks(name, problem.detail()),
        }
    }
    projections.sort_by(|a, b| a.name.cmp(&b.name));
    let describe = |(name, views): (&String, &Views)| Store {
        name: name.clone(),
        kind: match views.is_shared() {
            true => StoreKind::Postgres,
            false => StoreKind::Sqlite,
        },
        standing: views.standing(),
    };
    ProjectionList {
        node: app.node_id,
        store: directory.stores.get_key_value(DEFAULT_STORE).map(describe),
        stores: directory.stores.iter().map(describe).collect(),
        projections,
        unavailable,
    }
}

/// Asks another member for the status of the projection `name`. Returns `None` for a view without a
/// projection, such as one that is computed on demand.
async fn ask_member(app: &App, name: &str) -> Result<Option<ProjectionStatus>, Box<Problem>> {
    let since = Instant::now();
    let query = Query {
        posts: false,
        target: format!("/v1/projections/{name}"),
        headers: Vec::new(),
        is_large: false,
        since,
        deadline: since + MEMBER_TIMEOUT,
    };
    let (_, answer) = query_proxy::ask(app, &query, QueryTarget::Any).await?;
    match StatusCode::from_u16(answer.status) {
        Ok(StatusCode::OK) => serde_json::from_slice(&answer.body).map_err(|error| {
            let detail = format!("failed to parse a member's answer: {error}");
            Box::new(Problem::new(Code::Internal, detail))
        }),
        Ok(StatusCode::NOT_FOUND) => Ok(None),
        _ => Err(Box::new(Problem::parse(&answer.body))),
    }
}
