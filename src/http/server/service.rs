//! Dispatches a request to its route's handler and records its metrics.
//!
//! Every error is rendered as a problem here, where the path and the trace are known. Request
//! headers and bodies are never logged.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use axum::body::Body;
use bytes::Bytes;
use http::header::{ALLOW, CACHE_CONTROL, CONNECTION, CONTENT_LENGTH};
use http::{HeaderValue, Method, Request, Response, StatusCode, Version, request};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use phalanx_actors::runtime::model::shutting_down;
use tower_service::Service as _;

use super::admission::{admit, violation};
use super::guard::REFUSED;
use super::pieces::Pieces;
use super::spans;
use crate::cluster::effects::client::Resolution;
use crate::cluster::remote::queries::QueryTarget;
use crate::cluster::routing::removed;
use crate::http::api::access::{self, audit};
use crate::http::api::admin::projections::{self, Action, act};
use crate::http::api::admin::{backup, cluster, health};
use crate::http::api::aggregates::{command, compare, history, list, state, types};
use crate::http::api::app::App;
use crate::http::api::effects::{batch, pending, scheduled};
use crate::http::api::problem_reply::problem_reply_under;
use crate::http::api::streams::{events, watch};
use crate::http::api::views::{self, changes, etag};
use crate::http::api::{body, export, query_proxy, roles, subscriptions, timeline};
use crate::http::docs::{asyncapi, console, pages};
use crate::http::request::buffers::SMALL_ANSWER_BYTES;
use crate::http::request::conditions;
use crate::http::request::connection_state::ConnectionState;
use crate::http::response::code::Code;
use crate::http::response::problem::Problem;
use crate::http::response::{Answered, Reply, rendered, reply};
use crate::http::routes::{self, Route, Target};

/// What a request is answered with: what is complete in memory, or whatever axum streams.
pub(crate) type Outgoing = Response<Either<Full<Bytes>, Body>>;

/// Answers the requests of a node.
#[derive(Debug, Clone)]
pub(crate) struct Site {
    pub(crate) app: Arc<App>,
    router: axum::Router,
}

impl Site {
    /// Every route of the node.
    pub(crate) fn new(app: Arc<App>) -> Self {
        let shared = app.clone();
        let router = routes::router(move |route, request| answer(app.clone(), route, request));
        Self {
            app: shared,
            router,
        }
    }

    /// The routes that axum finds.
    pub(crate) fn router(&self) -> axum::Router {
        self.router.clone()
    }

    /// Answers one request of a client.
    pub(crate) async fn handle(
        &self,
        connection: &Arc<ConnectionState>,
        request: Request<Incoming>,
    ) -> Outgoing {
        let started = Instant::now();
        let (mut parts, mut body) = request.into_parts();
        // Boxed: this future is moved for every request.
        let cors = self.app.callers.browsers.cors(&parts).map(Box::new);
        let route = Target::find(parts.uri.path()).map(|target| target.route);
        let span = route.and_then(|route| spans::start(&self.app, route, &mut parts));
        let with_headers = |mut response: Outgoing| {
            spans::end(span, response.status());
            timeline::announce(&self.app, response.headers_mut());
            if let Some(cors) = cors {
                cors.apply(response.headers_mut());
            }
            response
        };
        let admitted = match route {
            Some(route) => admit(&self.app, connection, route, &mut parts).await,
            None => Ok(()),
        };
        if let Some(target) = Target::find(parts.uri.path()) {
            if target.route == Route::Watch && is_get(&parts.method) {
                let Target {
                    aggregate_type, id, ..
                } = target;
                let checked = admitted.and_then(|()| named(&self.app, Route::Watch, &parts));
                let opened = match checked.and_then(|()| roles::check(&self.app, Route::Watch)) {
                    Ok(()) => {
                        let watch =
                            watch::answer(&self.app, connection, &parts, aggregate_type, id);
                        Box::pin(watch).await
                    }
                    Err(problem) => Err(problem),
                };
                let asked = Asked(Route::Watch, &parts, started);
                let response = streamed(&self.app, asked, opened, &mut body).await;
                body::leave(parts.version, body);
                return with_headers(without_content(&parts, response.map(Either::Right)));
            }
            let answer = match admitted {
                Ok(()) => of_aggregate(&self.app, connection, &parts, target, &mut body).await,
                Err(problem) => Err(problem),
            };
            let asked = Asked(target.route, &parts, started);
            let reply = finished(&self.app, asked, answer, &mut body).await;
            body::leave(parts.version, body);
            let reply = reply.map(|body| outgoing(connection, parts.version, body));
            return with_headers(without_content(&parts, reply));
        }
        parts.extensions.insert(connection.clone());
        let request = Request::from_parts(parts, body);
        match self.router.clone().call(request).await {
            Ok(response) => with_headers(response.map(Either::Right)),
            Err(never) => match never {},
        }
    }
}

/// Answers one request to a route that axum has found.
async fn answer(app: Arc<App>, route: Route, request: Request<Body>) -> Response<Body> {
    let started = Instant::now();
    let (mut parts, mut body) = request.into_parts();
    let connection = parts.extensions.remove::<Arc<ConnectionState>>();
    let connection = connection.unwrap_or_default();
    let span = spans::start(&app, route, &mut parts);
    let mut action = None;
    let admitted = async {
        // Its head was refused, or the member that handed it on has admitted it.
        if parts.method.as_str() != REFUSED && !query_proxy::is_handed_on(&parts) {
            admit(&app, &connection, route, &mut parts).await?;
            action = Box::pin(audit::begin(&app, &connection, route, &parts, &mut body)).await?;
        }
        query_proxy::addressee(&app, &mut parts, route)
    };
    let whom = admitted.await;
    let streams = matches!(route, Route::Events | Route::ViewChanges) && is_get(&parts.method);
    if streams && !query_proxy::is_handed_on(&parts) {
        let checked = whom.and_then(|whom| {
            roles::check(&app, route)?;
            named(&app, route, &parts)?;
            Ok(whom)
        });
        let opened = match checked {
            Ok(whom) => Box::pin(open(&app, route, &connection, &parts, whom)).await,
            Err(problem) => Err(problem),
        };
        let asked = Asked(route, &parts, started);
        let response = streamed(&app, asked, opened, &mut body).await;
        spans::end(span, response.status());
        body::leave(parts.version, body);
        return response;
    }
    let answer = match whom {
        Ok(whom) => other(&app, &connection, &parts, route, whom, &mut body).await,
        Err(problem) => Err(problem),
    };
    let answer = answer.and_then(|reply| for_caller(&app, route, &parts, reply));
    let asked = Asked(route, &parts, started);
    let reply = finished(&app, asked, answer, &mut body).await;
    if let Some(action) = action {
        action.finish(reply.status()).await;
    }
    spans::end(span, reply.status());
    body::leave(parts.version, body);
    reply.map(|body| match outgoing(&connection, parts.version, body) {
        Either::Left(whole) => Body::new(whole),
        Either::Right(pieces) => pieces,
    })
}

/// Withholds what the caller may not see, and tags rows, whichever member has read them.
fn for_caller(app: &App, route: Route, parts: &request::Parts, reply: Reply) -> Answered {
    let reply = match route {
        _ if query_proxy::is_handed_on(parts) => return Ok(reply),
        Route::Pull => return access::recheck(app, parts).map(|()| reply),
        Route::View => reply,
        Route::ViewRow => access::hide_foreign_row(parts, reply)?,
        _ => return Ok(reply),
    };
    Ok(etag::apply(&parts.headers, reply))
}

/// The body as it is sent. A client that takes none of a large one is cut off: over HTTP/1.1 the guard of the
/// connection sees that, over HTTP/2 only who gives it in pieces.
fn outgoing(
    connection: &ConnectionState,
    version: Version,
    body: Bytes,
) -> Either<Full<Bytes>, Body> {
    if version == Version::HTTP_2 && body.len() > SMALL_ANSWER_BYTES {
        Either::Right(Body::new(Pieces::new(connection, body)))
    } else {
        Either::Left(Full::new(body))
    }
}

/// Leaves the body out of an answer to `HEAD` and says how long it would be. Over HTTP/1.1 hyper does so, and
/// axum for its routes.
fn without_content(parts: &request::Parts, mut response: Outgoing) -> Outgoing {
    if parts.method != Method::HEAD || parts.version < Version::HTTP_2 {
        return response;
    }
    let length = hyper::body::Body::size_hint(response.body()).exact();
    if let Some(length) = length.filter(|length| *length > 0) {
        let headers = response.headers_mut();
        headers.entry(CONTENT_LENGTH).or_insert(length.into());
    }
    response.map(|_| Either::Left(Full::default()))
}

/// Ends a query with 503 when the node stops or is removed before its answer: it holds no permit that a shutdown
/// would wait for. A member that has handed one on asks another member when this one is gone.
async fn until_closed(
    app: &App,
    parts: &request::Parts,
    query: impl Future<Output = Answered>,
) -> Answered {
    let closed = async {
        // The sender lives as long as `app`.
        drop(app.farewell.subscribe().wait_for(|over| *over).await);
        tokio::time::sleep(app.limits.shutdown_linger()).await;
        if app.manager.is_removed() {
            removed()
        } else {
            shutting_down()
        }
    };
    tokio::select! {
        biased;
        answered = query => answered,
        why = closed, if !query_proxy::is_handed_on(parts) => Err(Box::new(why.into())),
    }
}

/// Opens a stream that axum has found.
async fn open(
    app: &Arc<App>,
    route: Route,
    connection: &Arc<ConnectionState>,
    parts: &request::Parts,
    whom: Option<QueryTarget>,
) -> Result<Response<Body>, Box<Problem>> {
    if route == Route::Events {
        return events::answer(app, connection, parts).await;
    }
    let [view, ..] = route.parameters(parts.uri.path());
    changes::answer(app, connection, parts, view, whom).await
}

/// What goes for every stream, and for the problem that stands for one.
async fn streamed(
    app: &App,
    asked: Asked<'_>,
    opened: Result<Response<Body>, Box<Problem>>,
    body: &mut (impl hyper::body::Body<Data = Bytes> + Unpin),
) -> Response<Body> {
    match opened {
        Ok(response) => {
            let Asked(route, parts, started) = asked;
            app.metrics
                .answered(route, response.status(), started.elapsed());
            access::until_revoked(app, parts, response)
        }
        Err(problem) => finished(app, asked, Err(problem), body)
            .await
            .map(Body::from),
    }
}

/// What was asked for, and when.
struct Asked<'r>(Route, &'r request::Parts, Instant);

/// What goes for every answer.
async fn finished(
    app: &App,
    Asked(route, parts, started): Asked<'_>,
    answer: Answered,
    body: &mut (impl hyper::body::Body<Data = Bytes> + Unpin),
) -> Reply {
    // Where a body ends that is not framed as announced, nobody knows; for one that is late, nobody
    // waits longer.
    let given_up = |code| matches!(code, Code::MalformedRequest | Code::RequestTimeout);
    let lost = answer
        .as_ref()
        .is_err_and(|problem| given_up(problem.code()));
    let answer = answer.and_then(|reply| Ok(held(app, route, reply)?));
    let mut reply = answer.unwrap_or_else(|problem| {
        let problem = conditions::explain_weak_tags(*problem, &parts.headers);
        problem_reply_under(app.public_url.path(), problem, parts.uri.path(), parts)
    });
    // Over HTTP/2 a stream ends alone, and the connection goes on.
    if parts.version < Version::HTTP_2
        && (lost
            || !body::discard(&parts.headers, body).await
            || app.closing.load(Ordering::Relaxed))
    {
        let close = HeaderValue::from_static("close");
        reply.headers_mut().insert(CONNECTION, close);
    }
    if is_get(&parts.method) {
        // What is read here is true at this moment: a cache may keep it and must ask each time.
        let headers = reply.headers_mut();
        let said = headers.entry(CACHE_CONTROL);
        said.or_insert(HeaderValue::from_static("no-cache"));
        access::keep_private(parts, &mut reply);
    }
    app.metrics
        .answered(route, reply.status(), started.elapsed());
    reply
}

/// Counts an answer until the client has taken it.
///
/// # Errors
/// 503 `overloaded` for what can be asked for again.
fn held(app: &App, route: Route, reply: Reply) -> Result<Reply, Problem> {
    let (head, body) = reply.into_parts();
    let body = match route {
        // The same bytes for everybody.
        Route::Types | Route::OpenApi | Route::Docs | Route::ConsoleFile => body,
        Route::State
        | Route::History
        | Route::Diff
        | Route::WhatIf
        | Route::View
        | Route::ViewRow
        | Route::DeadLetters => app.buffers.answer(body)?,
        // It may have cancelled something.
        Route::Scheduled => app.buffers.answer_anyway(body),
        // It only shows something, so it can be asked for again.
        route if route.allow().starts_with("GET") => app.buffers.answer(body)?,
        _ => app.buffers.answer_anyway(body),
    };
    Ok(Reply::from_parts(head, body))
}

/// The routes that matter for speed.
async fn of_aggregate(
    app: &App,
    connection: &ConnectionState,
    parts: &request::Parts,
    target: Target<'_>,
    body: &mut Incoming,
) -> Answered {
    if parts.method == Method::OPTIONS {
        return other_method(target.route, parts);
    }
    roles::check(app, target.route)?;
    named(app, target.route, parts)?;
    let Target {
        route,
        aggregate_type,
        id,
        command,
    } = target;
    match route {
        Route::Command if parts.method == Method::POST => {
            let address = command::Address {
                aggregate_type,
                id,
                command,
            };
            command::answer(app, connection, parts, address, body).await
        }
        Route::State if is_get(&parts.method) => {
            state::answer(app, connection, parts, aggregate_type, id).await
        }
        Route::History if is_get(&parts.method) => {
            history::answer(app, connection, parts, aggregate_type, id).await
        }
        Route::Diff if is_get(&parts.method) => {
            Box::pin(compare::diff(app, connection, parts, aggregate_type, id)).await
        }
        Route::AggregateEffects if is_get(&parts.method) => {
            Box::pin(pending::of_aggregate(app, parts, aggregate_type, id)).await
        }
        Route::WhatIf if parts.method == Method::POST => {
            let asked = compare::what_if(app, connection, parts, aggregate_type, id, body);
            Box::pin(asked).await
        }
        route => other_method(route, parts),
    }
}

/// Routes that are asked for rarely, and paths that are none.
async fn other(
    app: &App,
    connection: &ConnectionState,
    parts: &request::Parts,
    route: Route,
    whom: Option<QueryTarget>,
    body: &mut Body,
) -> Answered {
    if parts.method.as_str() == REFUSED {
        // A client may use this method as well, and has not been admitted then.
        let Some(refusal) = connection.refusal.lock().take() else {
            return other_method(route, parts);
        };
        let problem = violation(refusal.violation);
        let prefix = app.public_url.path();
        return Ok(problem_reply_under(prefix, problem, &refusal.path, parts));
    }
    // It needs no token, so it must reach no handler.
    if parts.method == Method::OPTIONS && route != Route::None {
        return other_method(route, parts);
    }
    if parts.method != Method::OPTIONS && !query_proxy::is_handed_on(parts) {
        roles::check(app, route)?;
        named(app, route, parts)?;
    }
    let [first, second, third] = route.parameters(parts.uri.path());
    let reads = is_get(&parts.method);
    let posts = parts.method == Method::POST;
    if route.is_of_outbox() && route != Route::AsyncApi {
        if !route
            .allow()
            .split(", ")
            .any(|it| it == parts.method.as_str())
        {
            return other_method(route, parts);
        }
        return Box::pin(subscriptions::answer(app, connection, parts, route, body)).await;
    }
    let acts =
        (posts || parts.method == Method::DELETE) && route.allow().contains(parts.method.as_str());
    if acts
        && !matches!(
            route,
            Route::Transfer | Route::Nodes | Route::Batch | Route::BackupPoints
        )
    {
        // Before anything is done: a body that nobody asked for has the limits of the others.
        body::read_for(app, connection, &parts.headers, body).await?;
    }
    // An attempt may take longer than a connection may be silent; HTTP/1.1 does not listen meanwhile.
    let attempts =
        parts.version == Version::HTTP_2 && matches!(route, Route::RetryLetter | Route::SkipLetter);
    let _answering = attempts.then(|| connection.answering());
    if let Some(whom) = whom {
        let answer = Box::pin(query_proxy::answer(app, parts, route, whom));
        return if reads {
            until_closed(app, parts, answer).await
        } else {
            answer.await
        };
    }
    match route {
        Route::Batch if posts => Box::pin(batch::answer(app, connection, parts, body)).await,
        Route::Scheduled if reads => Box::pin(scheduled::show(app, parts, first)).await,
        Route::Scheduled if acts => Box::pin(scheduled::cancel(app, parts, first)).await,
        Route::Effects if reads => Box::pin(pending::all(app, parts)).await,
        Route::PauseEffects if posts => Box::pin(pending::set_paused(app, parts, true)).await,
        Route::ResumeEffects if posts => Box::pin(pending::set_paused(app, parts, false)).await,
        Route::RetryEffect if posts => {
            Box::pin(pending::resolve(app, parts, first, Resolution::Retry)).await
        }
        Route::DiscardEffect if posts => {
            Box::pin(pending::resolve(app, parts, first, Resolution::Discard)).await
        }
        Route::Transfer if posts => cluster::transfer(app, connection, parts, first, body).await,
        Route::Drain if posts => cluster::drain(app, parts, first).await,
        Route::Drain if parts.method == Method::DELETE => cluster::undrain(app, parts, first).await,
        Route::Nodes if posts => cluster::add_node(app, connection, parts, body).await,
        Route::Node if parts.method == Method::DELETE => {
            cluster::remove_node(app, parts, first).await
        }
        Route::Types if reads => types::all(app, parts),
        Route::Type if reads => types::one(app, parts, first),
        Route::EventSchema if reads => types::event_schema(app, first, second, third),
        Route::Cluster if reads => cluster::members(app, parts).await,
        Route::Shards if reads => cluster::shards(app, parts).await,
        Route::View if reads => {
            until_closed(app, parts, Box::pin(views::list(app, parts, first))).await
        }
        // As a stream it has been opened already.
        Route::ViewChanges if reads => changes::page(app, parts, first).await,
        Route::ViewRow if reads => {
            until_closed(app, parts, Box::pin(views::row(app, parts, first, second))).await
        }
        Route::Projections if reads => projections::all(app, parts),
        Route::Projection if reads => projections::one(app, parts, first),
        Route::PauseProjection if posts => act(app, parts, first, Action::Pause).await,
        Route::ResumeProjection if posts => act(app, parts, first, Action::Resume).await,
        Route::RebuildProjection if posts => act(app, parts, first, Action::Rebuild).await,
        Route::DeadLetters if reads => projections::dead_letters(app, parts, first).await,
        Route::RetryLetter if posts => projections::retry(app, parts, first, second, false).await,
        Route::SkipLetter if posts => projections::retry(app, parts, first, second, true).await,
        Route::WhoAmI if reads => access::whoami(app, parts),
        Route::Audit if reads => audit::list(app, parts).await,
        Route::Export if reads => Box::pin(export::page(app, parts)).await,
        Route::Backup if reads => Box::pin(backup::status(app, parts)).await,
        Route::BackupPoints if posts => {
            Box::pin(backup::make_point(app, connection, parts, body)).await
        }
        Route::Live if reads => health::live(parts),
        Route::Ready if reads => health::ready(app, parts),
        Route::Started if reads => health::started(app, parts),
        Route::Metrics if reads => Ok(health::metrics(app)),
        Route::OpenApi if reads => Ok(app.documents.openapi()),
        Route::AsyncApi if reads => rendered(&asyncapi::document(
            subscriptions::operations(app)?.publications(),
        )),
        Route::Docs if reads => Ok(pages::docs(app)),
        Route::Problems if reads => Ok(pages::problems(app, parts)),
        Route::Problem if reads => pages::problem(app, parts, first),
        Route::Console if reads => Ok(console::page(app)),
        Route::ConsoleFile if reads => console::file(first, second),
        Route::Aggregates if reads => Box::pin(list::answer(app, parts, first)).await,
        Route::None if parts.method == Method::OPTIONS && parts.uri.path() == "*" => {
            Ok(options("GET, HEAD, POST, PUT, DELETE, OPTIONS"))
        }
        Route::None => Err(Box::new(Problem::new(
            Code::NotFound,
            "no route of this node matches the path",
        ))),
        other => other_method(other, parts),
    }
}

/// A method that the route does not answer itself.
fn other_method(route: Route, parts: &request::Parts) -> Answered {
    let allow = route.allow();
    if parts.method != Method::OPTIONS {
        return Err(Box::new(Problem::method(allow)));
    }
    Ok(options(allow))
}

/// Which methods there are.
fn options(allow: &'static str) -> Reply {
    let mut reply = reply(StatusCode::NO_CONTENT, Bytes::new());
    reply
        .headers_mut()
        .insert(ALLOW, HeaderValue::from_static(allow));
    reply
}

fn is_get(method: &Method) -> bool {
    *method == Method::GET || *method == Method::HEAD
}

/// Somebody is said to have sent the request, where that must be so.
fn named(app: &App, route: Route, parts: &request::Parts) -> Result<(), Box<Problem>> {
    app.callers.check(route, &parts.headers)
}
