//! Serves the view queries that other nodes forward to this one. Also answers their lookups of the tickets that
//! authenticate streaming requests.

use std::sync::Arc;

use http::StatusCode;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_cluster::protocol::{QueryRequest, QueryResponse};
use phalanx_cluster::remote::queries::{self, Queries, QueryHandler};
use phalanx_projection::{StoreReport, ViewError};

use super::service::Site;
use crate::api::access::claims::lookup;
use crate::api::admin::{activity, doctor};
use crate::api::query_proxy::{
    MAX_ANSWER, RELAYED_RESPONSE_HEADERS, RESUME_ID_NAME, request_of, select_headers, subject,
};
use crate::api::sql;
use crate::api::views::live;
use crate::api::views::source::{self, WHOLE};

/// Answers the requests that other nodes forward to this one, with the same code that serves HTTP clients.
#[derive(Debug)]
pub(crate) struct SiteQueryHandler(Site);

impl SiteQueryHandler {
    /// Registers a handler for forwarded queries. It stays registered until the returned value is dropped.
    pub(crate) fn open(site: &Site) -> Option<Arc<Self>> {
        let queries: &Queries = site.app.queries.as_ref()?;
        let handler = Arc::new(Self(site.clone()));
        let shared: Arc<dyn QueryHandler> = Arc::clone(&handler) as _;
        queries.open(Arc::downgrade(&shared));
        Some(handler)
    }
}

impl QueryHandler for SiteQueryHandler {
    fn answer(&self, query: QueryRequest) -> BoxFuture<'static, Result<QueryResponse, String>> {
        let site = self.0.clone();
        Box::pin(async move {
            if let Some(answer) = activity::answer_member(&site.app, &query.target) {
                return Ok(answer);
            }
            if let Some(answer) = doctor::answer_member(&site.app, &query.target).await {
                return Ok(answer);
            }
            if let Some(answer) = site.app.tickets.answer_member(&query.target) {
                return Ok(answer);
            }
            let lacks =
                || "a queried view is missing on this node, or has not caught up".to_owned();
            if query.target == sql::TARGET {
                let answer = sql::answer_member(&site.app, &query).await;
                return answer.ok_or_else(lacks);
            }
            if query.target == live::source::TARGET {
                let answer = Box::pin(live::source::answer_member(&site.app, &query)).await;
                return answer.ok_or_else(lacks);
            }
            if query.target == lookup::TARGET {
                let answer = lookup::answer_member(&site.app, &query).await;
                return answer.map_err(|problem| problem.detail().to_owned());
            }
            if query.target == StoreReport::TARGET {
                let report = serde_json::to_vec(&site.app.views.directory().report);
                return Ok(QueryResponse {
                    status: StatusCode::OK.as_u16(),
                    headers: Vec::new(),
                    body: report.map_err(|error| error.to_string())?.into(),
                });
            }
            if !site.app.views.has_stores() {
                return Err("this node keeps no read models".to_owned());
            }
            let views = match site.app.views.of(&subject(&query.target)) {
                Err(ViewError::Away { reason }) => return Err(reason),
                views => views.ok(),
            };
            let is_current = |view: &str| views.as_ref().is_some_and(|it| it.is_current(view));
            let view = source::view_of(&query.target);
            let wants_whole = query.headers.iter().any(|(name, _)| name == WHOLE);
            if wants_whole && view.as_ref().is_some_and(|view| !is_current(view)) {
                return Err("the view is missing on this node, or has not caught up".to_owned());
            }
            let is_stale = || view.as_ref().map(|view| source::is_stale(&site.app, view));
            let was_stale = is_stale() == Some(true);
            let request = request_of(&query).map_err(|error| error.to_string())?;
            let response = site.route(request).await;
            let (head, body) = response.into_parts();
            let body = axum::body::to_bytes(body, MAX_ANSWER).await;
            let inner = [RESUME_ID_NAME, queries::ASK];
            let names = RELAYED_RESPONSE_HEADERS.into_iter().chain(inner);
            let mut headers = select_headers(&head.headers, names);
            if let Some(is_stale) = is_stale() {
                let is_whole = !was_stale && !is_stale;
                headers.push((WHOLE.to_owned(), is_whole.to_string().into_bytes()));
            }
            Ok(QueryResponse {
                status: head.status.as_u16(),
                headers,
                body: body.map_err(|error| error.to_string())?,
            })
        })
    }
}
