//! Serves the view queries that other nodes forward to this one.

use std::sync::Arc;

use phalanx_actors::replay::ports::BoxFuture;

use super::service::Site;
use crate::cluster::protocol::{QueryRequest, QueryResponse};
use crate::cluster::remote::queries::{self, Queries, QueryHandler};
use crate::http::api::query_proxy::{
    CLIENT_IS_ANSWERED_WITH, MAX_ANSWER, PLACE_NAME, picked, request_of,
};

/// Answers the requests of other members as this node's HTTP interface does.
#[derive(Debug)]
pub(crate) struct SiteQueryHandler(Site);

impl SiteQueryHandler {
    /// Lets other members ask as long as the value lives.
    pub(crate) fn open(site: &Site) -> Option<Arc<Self>> {
        let queries: &Queries = site.app.queries.as_ref()?;
        let desk = Arc::new(Self(site.clone()));
        let shared: Arc<dyn QueryHandler> = Arc::clone(&desk) as _;
        queries.open(Arc::downgrade(&shared));
        Some(desk)
    }
}

impl QueryHandler for SiteQueryHandler {
    fn answer(&self, question: QueryRequest) -> BoxFuture<'static, Result<QueryResponse, String>> {
        let site = self.0.clone();
        Box::pin(async move {
            if site.app.views.is_none() {
                return Err("this node keeps no read models".to_owned());
            }
            let request = request_of(&question).map_err(|error| error.to_string())?;
            let response = site.route(request).await;
            let (head, body) = response.into_parts();
            let body = axum::body::to_bytes(body, MAX_ANSWER).await;
            let inner = [PLACE_NAME, queries::ASK];
            let names = CLIENT_IS_ANSWERED_WITH.into_iter().chain(inner);
            Ok(QueryResponse {
                status: head.status.as_u16(),
                headers: picked(&head.headers, names),
                body: body.map_err(|error| error.to_string())?,
            })
        })
    }
}
