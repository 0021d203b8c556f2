//! The middleware around an application's handlers. It runs the same screening checks as for built-in routes, and
//! limits how many handlers run at once and for how long.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::{Body, HttpBody as _};
use axum::extract::{MatchedPath, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use http::header::CACHE_CONTROL;
use http::request::Parts;
use http::{Method, StatusCode, Version};
use parking_lot::RwLock;
use phalanx_actors::runtime::model::shutting_down;
use phalanx_base::http_values::trace::TraceParent;
use phalanx_base::telemetry::user_code::{Failure, Monitor};
use tokio::sync::{Semaphore, watch};

use super::stream;
use crate::api::app::App;
use crate::api::{access, body};
use crate::metrics::RouteMetrics;
use crate::request::caller::NamedByProxy;
use crate::request::connection_state::ConnectionState;
use crate::request::trace::TRACEPARENT;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, reply};
use crate::routes::{NodeRole, Permission, Rules};
use crate::server::layer::{Handled, Route, collect};
use crate::server::local::track_commands;
use crate::server::screening::screen;
use crate::server::spans;

/// The screening state of one route prefix.
#[derive(Debug)]
pub(super) struct Gate {
    pub(super) app: Arc<App>,
    pub(super) prefix: &'static str,
    pub(super) monitor: Monitor,
    permission: Permission,
    /// The metrics label of requests that match no path pattern, such as those that a fallback handler serves.
    unmatched: String,
    /// The path patterns that requests have matched so far. Filled lazily, because axum cannot list a router's
    /// patterns.
    patterns: RwLock<HashMap<&'static str, Arc<Pattern>>>,
    capacity: usize,
    slots: Semaphore,
    timeout: Duration,
    closed: watch::Sender<bool>,
}

/// The two `Route`s of one path pattern: `read` for safe HTTP methods, and `write` for all others.
#[derive(Debug)]
struct Pattern {
    read: Route,
    write: Route,
}

pub(super) async fn serve(State(gate): State<Arc<Gate>>, request: Request, next: Next) -> Response {
    let started = Instant::now();
    let (mut parts, mut body) = request.into_parts();
    let connection = Arc::clone(
        parts
            .extensions
            .get_or_insert_default::<Arc<ConnectionState>>(),
    );
    let pattern = gate.pattern(&parts);
    let route = match parts.method.is_safe() {
        true => &pattern.read,
        false => &pattern.write,
    };
    let span = spans::start_always(&gate.app, route.rules.template, &mut parts);
    let handled = gate.handle(&route.rules, &connection, &mut parts, &mut body, next);
    let response = match Box::pin(handled).await {
        Ok(Handled::Stream(stream)) => {
            route.metrics.answered(stream.status(), started.elapsed());
            stream
        }
        Ok(Handled::Complete(reply)) => {
            complete(route, &connection, &parts, Ok(reply), &mut body, started).await
        }
        Err(problem) => {
            complete(route, &connection, &parts, Err(problem), &mut body, started).await
        }
    };
    spans::end(span, response.status());
    body::drain_in_background(parts.version, body);
    response
}

/// Like [`Route::respond`], but keeps the handler's `Cache-Control`.
async fn complete(
    route: &Route,
    connection: &ConnectionState,
    parts: &Parts,
    answer: Answered,
    body: &mut Body,
    started: Instant,
) -> Response {
    let reply = answer.as_ref().ok();
    let chosen = reply.and_then(|it| Some((it.status(), it.headers().get(CACHE_CONTROL)?.clone())));
    let mut response = route
        .respond(connection, parts, answer, body, started)
        .await;
    // Restore the handler's `Cache-Control` unless the reply was replaced by a problem, for example because the
    // buffer limit was reached.
    if let Some((_, value)) = chosen.filter(|(status, _)| *status == response.status()) {
        response.headers_mut().insert(CACHE_CONTROL, value);
    }
    response.map(Body::new)
}

impl Gate {
    pub(super) fn new(
        app: &Arc<App>,
        prefix: &'static str,
        permission: Permission,
        capacity: usize,
        timeout: Duration,
        closed: watch::Sender<bool>,
    ) -> Self {
        Self {
            app: Arc::clone(app),
            prefix,
            monitor: Monitor::new(prefix),
            permission,
            unmatched: format!("{prefix}/*"),
            patterns: RwLock::default(),
            capacity,
            slots: Semaphore::new(capacity),
            timeout,
            closed,
        }
    }

    /// How many handlers are running.
    pub(super) fn running(&self) -> usize {
        self.capacity - self.slots.available_permits()
    }

    fn pattern(&self, parts: &Parts) -> Arc<Pattern> {
        let matched = parts.extensions.get::<MatchedPath>();
        let name = matched.map_or(self.unmatched.as_str(), MatchedPath::as_str);
        if let Some(known) = self.patterns.read().get(name) {
            return Arc::clone(known);
        }
        // The leak is bounded: patterns come from the application, not from clients.
        let template: &'static str = name.to_owned().leak();
        let metrics = Arc::new(RouteMetrics::new(template, true));
        let route = |is_read_only| Route {
            app: Arc::clone(&self.app),
            method: None,
            rules: Rules {
                is_read_only,
                ..Rules::new(template, self.permission, NodeRole::Gateway)
            },
            metrics: Arc::clone(&metrics),
        };
        let (read, write) = (route(true), route(false));
        let pattern = Arc::new(Pattern { read, write });
        self.patterns.write().insert(template, Arc::clone(&pattern));
        pattern
    }

    async fn handle(
        self: &Arc<Self>,
        rules: &Rules,
        connection: &ConnectionState,
        parts: &mut Parts,
        body: &mut Body,
        next: Next,
    ) -> Result<Handled, Box<Problem>> {
        let app = &*self.app;
        screen(app, connection, rules, parts).await?;
        if parts.method == Method::OPTIONS {
            // `OPTIONS` is admitted without a token, so it must not reach a handler.
            let options = reply(StatusCode::NO_CONTENT, Bytes::new());
            return Ok(Handled::Complete(options));
        }
        if self.permission.needs_token()
            && access::caller(parts).is_none()
            && let Some(principal) = app.callers.principal(parts)?
        {
            parts.extensions.insert(NamedByProxy(principal));
        }
        let mut content = Bytes::new();
        if !body.is_end_stream() {
            let mut timer = connection.borrow_timer();
            content = body::read(app, &parts.headers, body, &mut timer).await?;
            access::claims::recheck(app, parts).await?;
        }
        // The memory limit for commands does not cover this request body. Count it against the buffer limit instead,
        // for as long as the handler holds it.
        let content = app.buffers.answer(content)?;
        let _slot = self.slots.try_acquire().map_err(|_| {
            let (prefix, capacity) = (self.prefix, self.capacity);
            let detail = format!(
                "{capacity} requests under {prefix} are in flight, which uses up that prefix's share of http.max_connections"
            );
            Problem::new(Code::Overloaded, detail)
        })?;
        // Mark the connection as busy, because a handler may run longer than the HTTP/2 idle timeout.
        let _answering = (parts.version == Version::HTTP_2).then(|| connection.answering());
        let request = Request::from_parts(parts.clone(), content.into());
        match self.call(rules.template, request, next).await? {
            Handled::Stream(response) => {
                stream::guard(self, rules, connection, parts, response).map(Handled::Stream)
            }
            complete @ Handled::Complete(_) => Ok(complete),
        }
    }

    /// Runs the handler. If it panics or is cancelled, the outcome is reported as unknown, because it may have sent
    /// commands.
    async fn call(
        &self,
        template: &'static str,
        request: Request,
        next: Next,
    ) -> Result<Handled, Box<Problem>> {
        let mut closed = self.closed.subscribe();
        if *closed.borrow() {
            return Err(Box::new(shutting_down().into()));
        }
        let trace = TraceParent::of(request.headers()).map(|it| it.as_str().into());
        let handler = Box::pin(async move {
            let response = next.run(request).await;
            collect(response).await
        });
        let handler = pin!(TRACEPARENT.scope(trace, track_commands(handler)));
        let detail = tokio::select! {
            biased;
            handled = self.monitor.run(template, handler) => {
                let panicked = || Problem::new(Code::Internal, "the handler panicked").outcome_unknown();
                return handled.unwrap_or_else(|| Err(Box::new(panicked())));
            }
            () = tokio::time::sleep(self.timeout) => "the handler did not answer within http.route_timeout_ms",
            _ = closed.wait_for(|closed| *closed) => "the node stopped before the handler answered",
        };
        self.monitor.report(Failure::Timeout, template, &detail);
        Err(Box::new(Problem::new(Code::OutcomeUnknown, detail)))
    }
}
