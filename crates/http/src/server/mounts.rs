//! An application's own routes: an axum router under each of its prefixes.
//!
//! Invariant: every request under a prefix passes that prefix's [gate](Gate), whichever of the router's
//! handlers, services or fallbacks it reaches.

mod gate;
mod stream;

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::extract::DefaultBodyLimit;
use axum::middleware::from_fn_with_state;
use http::header::ALLOW;
use http::{HeaderValue, Method, Request, Response};
use tokio::sync::watch;
use tokio::time::Instant;
use tower_service::Service as _;

use self::gate::Gate;
use crate::api::app::App;
use crate::request::connection_state::ConnectionState;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::routes::Permission;

/// The default body limit of axum's extractors.
const AXUM_BODY_LIMIT_BYTES: usize = 2 * 1024 * 1024;
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// `Allow` for a handler that takes any method.
const ANY_METHOD: HeaderValue =
    HeaderValue::from_static("GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS");

/// An application's own axum router, and the path prefix under which it is served.
#[derive(Debug)]
pub struct OwnRoutes {
    /// A valid, unreserved path prefix without a trailing slash.
    pub prefix: String,
    pub is_public: bool,
    pub router: axum::Router,
}

/// The application's own routes. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Mounts {
    /// The mounts, sorted with the longest prefix first.
    all: Arc<Vec<Mount>>,
    /// Set to `true` at the end of `drain`. That cancels the running handlers and refuses new requests.
    closed: watch::Sender<bool>,
}

/// The routes under one prefix.
#[derive(Debug)]
pub(super) struct Mount {
    gate: Arc<Gate>,
    router: axum::Router,
}

impl Mounts {
    /// Mounts each router under its prefix. `timeout` is the longest that a handler may run.
    pub fn new(app: &Arc<App>, routes: Vec<OwnRoutes>, timeout: Duration) -> Self {
        let closed = watch::Sender::new(false);
        // Half of the connection limit is divided among the prefixes, so that hung handlers cannot starve the node or
        // other prefixes.
        let capacity = (app.limits.max_connections / 2 / routes.len().max(1)).max(1);
        let mount = |own: OwnRoutes| {
            // Metrics and rules need static names. The leak is bounded: one string per prefix.
            let prefix: &'static str = own.prefix.leak();
            let permission = match own.is_public {
                true => Permission::Public,
                false => Permission::Route(prefix),
            };
            let gate = Gate::new(app, prefix, permission, capacity, timeout, closed.clone());
            let gate = Arc::new(gate);
            let mut router = axum::Router::new()
                .fallback(not_found)
                .nest(prefix, own.router);
            if app.limits.max_body_bytes > AXUM_BODY_LIMIT_BYTES {
                router = router.layer(DefaultBodyLimit::disable());
            }
            let router = router
                .layer(from_fn_with_state(Arc::clone(&gate), gate::serve))
                .with_state(());
            Mount { gate, router }
        };
        let mut all: Vec<Mount> = routes.into_iter().map(mount).collect();
        all.sort_by_key(|mount| Reverse(mount.gate.prefix.len()));
        let all = Arc::new(all);
        Self { all, closed }
    }

    /// Whether Phalanx has built-in routes under the first segment of `prefix`.
    pub fn is_reserved(prefix: &str) -> bool {
        let endpoints = crate::endpoints();
        let mut templates = endpoints.iter().map(|it| it.rules.template);
        templates.any(|template| template.split('/').nth(1) == prefix.split('/').nth(1))
    }

    pub(super) fn find(&self, path: &str) -> Option<&Mount> {
        self.all.iter().find(|mount| {
            let rest = path.strip_prefix(mount.gate.prefix);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        })
    }

    /// Waits for the handlers that are running, and cancels those that are left at the deadline.
    pub async fn drain(&self, deadline: Instant) {
        let running = || -> usize { self.all.iter().map(|mount| mount.gate.running()).sum() };
        while running() > 0 && Instant::now() < deadline {
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
        self.closed.send_replace(true);
    }
}

impl Mount {
    pub(super) async fn answer(&self, mut request: Request<Body>) -> Response<Body> {
        let connection = request.extensions().get::<Arc<ConnectionState>>();
        if let Some(&peer) = connection.and_then(|it| it.peer.get()) {
            request.extensions_mut().insert(ConnectInfo(peer));
        }
        let is_options = request.method() == Method::OPTIONS;
        let Ok(mut response) = self.router.clone().call(request).await;
        if is_options {
            // axum has already set `Allow` if the route lists its methods.
            response.headers_mut().entry(ALLOW).or_insert(ANY_METHOD);
        }
        response
    }
}

async fn not_found() -> Box<Problem> {
    let detail = "no route of the application matches the path";
    Box::new(Problem::new(Code::NotFound, detail))
}
