//! The middleware around every handler. It checks a request against its endpoint's rules and reads its body. Afterwards
//! it adds the final headers to the reply and records metrics.
//!
//! Every error is rendered as a problem here, where the path and the trace are known. Request headers and bodies are
//! never logged.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONNECTION};
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, Version};
use http_body_util::Either;
use phalanx_actors::runtime::model::shutting_down;
use phalanx_base::telemetry::activity::is_observed;
use phalanx_cluster::remote::queries::QueryTarget;
use phalanx_cluster::routing::removed;

use super::guard::REFUSED;
use super::pieces::Pieces;
use super::screening::screen;
use super::spans;
use crate::api::access::{self, audit};
use crate::api::app::App;
use crate::api::app::unknown_names::unless_behind;
use crate::api::problem_reply::problem_reply;
use crate::api::views::max_lag::MaxLag;
use crate::api::views::source::{self, Source};
use crate::api::views::{csv, etag};
use crate::api::{body, inbox, query_proxy};
use crate::metrics::RouteMetrics;
use crate::request::buffers::SMALL_ANSWER_BYTES;
use crate::request::conditions;
use crate::request::connection_state::ConnectionState;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, Content, Reply, activity};
use crate::routes::{NodeRole, Permission, Rules};

/// An endpoint on a running node.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) app: Arc<App>,
    /// The endpoint's method. `None` for the fallbacks that answer unknown methods and paths, and for an application's
    /// own routes.
    pub(super) method: Option<Method>,
    pub(super) rules: Rules,
    pub(super) metrics: Arc<RouteMetrics>,
}

pub(super) enum Handled {
    Complete(Reply),
    Stream(Response),
}

/// Whether this is the placeholder request that `Guard` substitutes for an invalid request head. A client can send
/// the same method itself, but that is harmless, because no endpoint has this method.
pub(super) fn is_refused(parts: &Parts) -> bool {
    parts.method.as_str() == REFUSED
}

pub(super) async fn serve(
    State(route): State<Arc<Route>>,
    request: Request,
    next: Next,
) -> Response {
    let started = Instant::now();
    let (app, rules) = (&route.app, &route.rules);
    let (mut parts, mut body) = request.into_parts();
    let connection = Arc::clone(
        parts
            .extensions
            .get_or_insert_default::<Arc<ConnectionState>>(),
    );
    parts.extensions.insert(*rules);
    let span = spans::start(app, rules.template, &mut parts);
    let mut action = None;
    let handled = async {
        if query_proxy::is_forwarded(&parts) {
            // The forwarding member has already admitted the request.
            query_proxy::check_forwardable(rules.role)?;
        } else if !is_refused(&parts) && !query_proxy::is_in_process(&parts) {
            screen(app, &connection, rules, &mut parts).await?;
        }
        let mut content = Bytes::new();
        if route
            .method
            .as_ref()
            .is_some_and(|method| !method.is_safe())
        {
            // Read the body even if the handler ignores it: an oversized or truncated request must have no effect.
            let modules = app.modules.as_ref().filter(|_| {
                matches!(
                    rules.permission,
                    Permission::Deploy | Permission::SomeDeploy
                )
            });
            content = body::read_up_to(
                modules.map_or(app.limits.max_body_bytes, |it| it.max_source_bytes),
                app,
                &parts.headers,
                &mut body,
                &mut connection.borrow_timer(),
            )
            .await?;
            access::claims::recheck(app, &parts).await?;
            action = audit::begin(app, rules.permission, &parts, &content);
        }
        // Suspend the HTTP/2 idle timeout, because a handler may run longer than that.
        let _answering = (parts.version == Version::HTTP_2).then(|| connection.answering());
        route.dispatch(&mut parts, content, next).await
    };
    let response = match handled.await {
        Ok(Handled::Stream(response)) => {
            route.metrics.answered(response.status(), started.elapsed());
            route.report(&parts, Ok(response.status()));
            access::until_revoked(app, &parts, response)
        }
        Ok(Handled::Complete(reply)) => route
            .respond(&connection, &parts, Ok(reply), &mut body, started)
            .await
            .map(Body::new),
        Err(problem) => route
            .respond(&connection, &parts, Err(problem), &mut body, started)
            .await
            .map(Body::new),
    };
    if let Some(action) = action {
        action.finish(response.status()).await;
    }
    spans::end(span, response.status());
    body::drain_in_background(parts.version, body);
    response
}

impl Route {
    /// Calls the handler. A view or projection request may instead be forwarded to the node that can answer it.
    async fn dispatch(
        self: &Arc<Self>,
        parts: &mut Parts,
        content: Bytes,
        next: Next,
    ) -> Result<Handled, Box<Problem>> {
        let (app, rules) = (&*self.app, &self.rules);
        let is_query = matches!(rules.role, NodeRole::Views | NodeRole::Projections);
        if !is_query || self.method.is_none() || query_proxy::is_forwarded(parts) {
            return call(next, parts, content).await;
        }
        let destination = query_proxy::forward_target(app, parts, rules.role)?;
        // Shutdown cancels read-only requests from clients, but lets in-process callers finish.
        let ends_at_close = rules.is_read_only && !query_proxy::is_in_process(parts);
        let answer = async {
            match destination {
                _ if rules.permission == Permission::ViewPage && csv::is_wanted(&parts.headers) => {
                    let fetch = Arc::clone(self).pages(next, destination);
                    collect(Box::pin(csv::respond(&self.app, parts, fetch)).await?).await
                }
                _ if rules.role == NodeRole::Views => self
                    .read_view(parts, content, next, destination)
                    .await
                    .map(Handled::Complete),
                Some(destination) => Box::pin(query_proxy::answer(app, parts, rules, destination))
                    .await
                    .map(Handled::Complete),
                None => call(next, parts, content).await,
            }
        };
        tokio::select! {
            biased;
            handled = answer => match handled {
                // Another member's failure is screened here, where the caller is known.
                Ok(Handled::Complete(reply)) if reply.status() == StatusCode::INTERNAL_SERVER_ERROR => {
                    Err(Box::new(Problem::parse(reply.body())))
                }
                handled => handled,
            },
            problem = closed(app), if ends_at_close => Err(Box::new(problem)),
        }
    }

    /// Returns the function with which a CSV download fetches its pages. It owns its state, because the download
    /// continues after the handler has returned.
    fn pages(self: Arc<Self>, next: Next, destination: Option<QueryTarget>) -> csv::Fetch {
        Box::new(move |mut parts| {
            let (route, next) = (Arc::clone(&self), next.clone());
            Box::pin(async move {
                route
                    .read_view(&mut parts, Bytes::new(), next, destination)
                    .await
            })
        })
    }

    /// Reads a view's row or page of rows, on this node or from another one.
    async fn read_view(
        &self,
        parts: &mut Parts,
        content: Bytes,
        next: Next,
        destination: Option<QueryTarget>,
    ) -> Answered {
        let (app, rules) = (&*self.app, &self.rules);
        let mut max_lag = MaxLag::read(&parts.headers)?;
        if let Some(max_lag) = &mut max_lag {
            Box::pin(max_lag.confirm(app, parts)).await?;
        }
        let view = source::view_of(parts.uri.path()).unwrap_or_default();
        let chosen = if source::needs_member(app, &view) {
            Box::pin(source::choose(app, parts, rules, &view, destination)).await?
        } else {
            Source::Local
        };
        let (mut answered, is_stale) = match chosen {
            Source::Member { reply, is_stale } => (Ok(reply), is_stale),
            Source::Local => {
                let was_stale = source::is_stale(app, &view);
                let answered = match call(next, parts, content).await {
                    Ok(Handled::Complete(reply)) => Ok(reply),
                    Ok(Handled::Stream(_)) => Err(Box::new(Problem::new(
                        Code::Internal,
                        "a view query unexpectedly returned a streaming response",
                    ))),
                    // The queried column may exist in a newer version of the module than this node has.
                    Err(problem)
                        if problem.code() == Code::InvalidQuery && !app.is_compiled_view(&view) =>
                    {
                        Err(Box::new(problem.by_local_modules()))
                    }
                    Err(problem) => Err(problem),
                };
                (answered, was_stale || source::is_stale(app, &view))
            }
        };
        if let Some(max_lag) = max_lag {
            max_lag.check(&answered, is_stale)?;
        }
        if rules.permission == Permission::ViewRow {
            // Apply the caller's row permissions here even if another node read the row, because only this node
            // knows the caller.
            answered = access::hide_foreign_row(app, rules, parts, answered);
            if is_stale {
                answered = source::refuse_stale_not_found(&view, answered);
            }
        }
        Ok(etag::apply(&parts.headers, answered?))
    }

    /// Adds the final headers to a reply or a rendered problem, and records its metrics.
    pub(super) async fn respond(
        &self,
        connection: &ConnectionState,
        parts: &Parts,
        mut answer: Answered,
        body: &mut (impl HttpBody<Data = Bytes> + Unpin),
        started: Instant,
    ) -> http::Response<Either<Content, Body>> {
        let app = &*self.app;
        // After these errors the request body cannot be drained: its end is unknown, or it timed out.
        let is_lost = |code| matches!(code, Code::MalformedRequest | Code::RequestTimeout);
        let lost = answer
            .as_ref()
            .is_err_and(|problem| is_lost(problem.code()));
        if self.rules.is_read_only && answer.is_ok() {
            answer = access::claims::recheck(app, parts).await.and(answer);
        }
        if let Ok(reply) = &answer {
            access::limits::refund_replay(parts, reply);
        }
        let answer = match answer {
            Ok(reply) => self.buffer(reply).map_err(Box::new),
            Err(problem) => Err(Box::pin(unless_behind(app, started, problem)).await),
        };
        self.report(
            parts,
            answer.as_ref().map(Reply::status).map_err(|it| &**it),
        );
        let mut reply = answer.unwrap_or_else(|problem| {
            if parts.method == Method::POST {
                inbox::refusals::record(app, parts.uri.path(), &parts.headers, problem.code());
            }
            let problem = conditions::explain_weak_tags(*problem, &parts.headers);
            problem_reply(app, problem, parts.uri.path(), parts)
        });
        // Only HTTP/1 needs `Connection: close`. Over HTTP/2, just the request's stream ends.
        if parts.version < Version::HTTP_2
            && (lost
                || !body::discard(&parts.headers, body).await
                || connection.is_surplus
                || app.closing.load(Ordering::Relaxed))
        {
            reply
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("close"));
        }
        if parts.method == Method::GET || parts.method == Method::HEAD {
            // A cache may keep the reply, and must revalidate it each time.
            let cache_control = reply.headers_mut().entry(CACHE_CONTROL);
            cache_control.or_insert(HeaderValue::from_static("no-cache"));
            access::keep_private(parts, &mut reply);
        }
        self.metrics.answered(reply.status(), started.elapsed());
        // Over HTTP/2, a client that stops reading can be detected and cut off only if the body is sent in chunks.
        reply.map(|content| {
            if parts.version == Version::HTTP_2 && content.0.len() > SMALL_ANSWER_BYTES {
                Either::Right(Body::new(Pieces::new(connection, content.0)))
            } else {
                Either::Left(content)
            }
        })
    }

    fn report(&self, parts: &Parts, answer: Result<StatusCode, &Problem>) {
        if is_observed() && !query_proxy::is_in_process(parts) {
            let permission = self.rules.permission;
            let is_known = self.method.is_some() || matches!(permission, Permission::Route(_));
            activity::request(parts, is_known.then_some(permission), answer);
        }
    }

    /// Counts a reply against `http.max_buffered_bytes` until it is sent.
    ///
    /// # Errors
    /// 503 `overloaded`, if the limit is exceeded. Only read-only requests can fail this way.
    fn buffer(&self, reply: Reply) -> Result<Reply, Problem> {
        let (head, Content(body)) = reply.into_parts();
        let body = if self.rules.has_shared_body {
            body
        } else if self.rules.is_read_only {
            self.app.buffers.answer(body)?
        } else {
            self.app.buffers.answer_ignoring_limit(body)
        };
        Ok(Reply::from_parts(head, Content(body)))
    }
}

async fn call(next: Next, parts: &Parts, content: Bytes) -> Result<Handled, Box<Problem>> {
    let request = Request::from_parts(parts.clone(), content.into());
    collect(next.run(request).await).await
}

/// Reads a handler's response into memory, unless its body has an unknown length and is therefore a stream. If the
/// handler returned a problem, returns that as `Err`.
pub(super) async fn collect(mut response: Response) -> Result<Handled, Box<Problem>> {
    if let Some(problem) = response.extensions_mut().remove::<Box<Problem>>() {
        return Err(problem);
    }
    if response.body().size_hint().exact().is_none() {
        return Ok(Handled::Stream(response));
    }
    let (head, body) = response.into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await;
    let body = body.map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
    Ok(Handled::Complete(Reply::from_parts(head, Content(body))))
}

/// Completes with a 503 when the node stops or is removed from the cluster. It is used to cancel queries in progress,
/// because shutdown does not wait for them.
async fn closed(app: &App) -> Problem {
    // Waiting cannot fail, because the sender lives as long as `app`.
    drop(app.stop_signal.subscribe().wait_for(|over| *over).await);
    tokio::time::sleep(app.limits.shutdown_linger()).await;
    if app.manager.is_removed() {
        removed().into()
    } else {
        shutting_down().into()
    }
}
