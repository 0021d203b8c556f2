//! The entry point of every request. Commands, named transactions and state reads take a fast path; all other requests
//! go through axum.
//!
//! The fast path applies the same rules and calls the same code as the endpoint's axum route. It only avoids the
//! allocations of routing, middleware and extractors.

use std::sync::Arc;
use std::time::Instant;

use axum::body::{Body, HttpBody as _};
use futures_util::FutureExt as _;
use http::header::CONTENT_LENGTH;
use http::request::Parts;
use http::{Method, Request, Response, Version};
use http_body_util::Either;
use hyper::body::Incoming;
use tower_service::Service as _;

use super::layer::Route;
use super::mounts::Mounts;
use super::screening::screen;
use super::{router, spans};
use crate::api::access::claims::lookup::ClaimLookups;
use crate::api::aggregates::{command, state, transaction};
use crate::api::app::App;
use crate::api::{body, segments, timeline};
use crate::request::connection_state::ConnectionState;
use crate::response::{Answered, Content};

/// A response whose body is in memory or streamed by axum.
pub(crate) type Outgoing = Response<Either<Content, Body>>;

/// A node's HTTP service, which routes each request to a built-in endpoint or to the application's own routes.
#[derive(Debug, Clone)]
pub(crate) struct Site {
    pub(crate) app: Arc<App>,
    routes: Arc<Routes>,
}

#[derive(Debug)]
struct Routes {
    router: axum::Router,
    mounts: Mounts,
    command: Option<Arc<Route>>,
    state: Option<Arc<Route>>,
    transaction: Option<Arc<Route>>,
}

impl Site {
    /// Combines the built-in routes with the application's.
    pub(crate) fn new(app: Arc<App>, mounts: Mounts) -> Self {
        ClaimLookups::open(&app);
        app.router.set_authorizer(Arc::<App>::downgrade(&app));
        let (router, routes) = router::build(&app, crate::endpoints());
        let find = |template| {
            routes
                .iter()
                .find(|it| it.rules.template == template)
                .cloned()
        };
        let routes = Arc::new(Routes {
            router,
            mounts,
            command: find(command::PATH),
            state: find(state::PATH),
            transaction: find(transaction::NAMED_PATH),
        });
        Self { app, routes }
    }

    /// Answers a request through axum.
    pub(crate) async fn route(&self, request: Request<Body>) -> Response<Body> {
        let Ok(response) = self.routes.router.clone().call(request).await;
        response
    }

    /// Answers one request of a client.
    pub(crate) async fn handle(
        &self,
        connection: &Arc<ConnectionState>,
        request: Request<Incoming>,
    ) -> Outgoing {
        let (mut parts, mut body) = request.into_parts();
        // Boxed, to keep every request's future small.
        let cors = self.app.callers.browsers.cors(&parts).map(Box::new);
        let is_unaware = timeline::drill::is_unaware(&self.app, &parts.headers);
        let fast = match Target::find(&parts) {
            Some(Target {
                command: Some(_), ..
            }) => self.routes.command.as_deref(),
            Some(_) => self.routes.state.as_deref(),
            None => transaction_name(&parts).and(self.routes.transaction.as_deref()),
        };
        let mut response = if let Some(route) = fast {
            let started = Instant::now();
            let span = spans::start(&self.app, route.rules.template, &mut parts);
            let answer = answer(route, connection, &mut parts, &mut body).await;
            let response = route
                .respond(connection, &parts, answer, &mut body, started)
                .await;
            spans::end(span, response.status());
            body::drain_in_background(parts.version, body);
            without_content(&parts, response)
        } else {
            parts.extensions.insert(Arc::clone(connection));
            let request = Request::from_parts(parts, Body::new(body));
            let mount = self.routes.mounts.find(request.uri().path());
            let response = match mount {
                Some(mount) => mount.answer(request).await,
                None => self.route(request).await,
            };
            response.map(Either::Right)
        };
        timeline::announce(&self.app, is_unaware, response.headers_mut());
        if let Some(cors) = cors {
            cors.apply(response.headers_mut());
        }
        response
    }
}

async fn answer(
    route: &Route,
    connection: &ConnectionState,
    parts: &mut Parts,
    body: &mut Incoming,
) -> Answered {
    let app = &*route.app;
    screen(app, connection, &route.rules, parts).await?;
    if let Some(name) = transaction_name(parts) {
        // Boxed, to keep the future small for commands.
        return transaction::answer_named(app, connection, parts, name, body)
            .boxed()
            .await;
    }
    let target = Target::find(parts).unwrap_or_default();
    let stream = segments::stream(app, target.aggregate_type, target.id)?;
    match target.command {
        Some(name) => command::answer(app, connection, parts, stream, name, body).await,
        None => state::answer(app, connection, parts, stream).await,
    }
}

/// The name in the path of a request that runs a named transaction.
fn transaction_name(parts: &Parts) -> Option<&str> {
    let name = parts.uri.path().strip_prefix("/v1/transactions/")?;
    (parts.method == Method::POST && !name.is_empty() && !name.contains('/')).then_some(name)
}

/// The path parameters of a command or a read on the fast path. Any of them may be empty.
#[derive(Debug, Default)]
struct Target<'p> {
    aggregate_type: &'p str,
    id: &'p str,
    /// The command's name, or `None` for a state read.
    command: Option<&'p str>,
}

impl<'p> Target<'p> {
    fn find(parts: &'p Parts) -> Option<Self> {
        let (aggregate_type, rest) = parts
            .uri
            .path()
            .strip_prefix("/v1/aggregates/")?
            .split_once('/')?;
        let (id, command) = match (&parts.method, rest.split_once('/')) {
            (&Method::GET | &Method::HEAD, None) => (rest, None),
            (&Method::POST, Some((id, rest))) => {
                let name = rest.strip_prefix("commands/");
                (id, Some(name.filter(|name| !name.contains('/'))?))
            }
            _ => return None,
        };
        Some(Self {
            aggregate_type,
            id,
            command,
        })
    }
}

/// For a `HEAD` request over HTTP/2, drops the response body and sets `Content-Length`. Only the fast path needs this:
/// hyper does it for HTTP/1.1, and axum does it for its own routes.
fn without_content(parts: &Parts, mut response: Outgoing) -> Outgoing {
    if parts.method != Method::HEAD || parts.version < Version::HTTP_2 {
        return response;
    }
    let length = response.body().size_hint().exact();
    if let Some(length) = length.filter(|length| *length > 0) {
        let headers = response.headers_mut();
        headers.entry(CONTENT_LENGTH).or_insert(length.into());
    }
    response.map(|_| Either::Left(Content::default()))
}
