//! Builds the axum router from the declared endpoints, each behind the screening layer.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::middleware::from_fn_with_state;
use axum::routing::{MethodRouter, any};
use bytes::Bytes;
use http::header::ALLOW;
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode};

use super::layer::{self, Route};
use super::screening::violation;
use crate::api::aggregates::{command, state};
use crate::api::app::App;
use crate::api::extract::{AppState, Connection};
use crate::api::problem_reply::problem_reply;
use crate::api::{Endpoint, inbox};
use crate::metrics::RouteMetrics;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, Reply, reply};
use crate::routes::{NodeRole, Permission, Rules};

/// The metrics label of requests that match no path.
const NO_ROUTE: &str = "none";
/// The methods, in the order in which `Allow` lists them.
const METHODS: [Method; 4] = [Method::GET, Method::POST, Method::PUT, Method::DELETE];

/// Builds the router. Also returns the `Route` of each endpoint, for requests that bypass axum.
pub(super) fn build(app: &Arc<App>, endpoints: Vec<Endpoint>) -> (axum::Router, Vec<Arc<Route>>) {
    let mut paths: BTreeMap<&str, Vec<Endpoint>> = BTreeMap::new();
    for endpoint in endpoints {
        paths
            .entry(endpoint.rules.template)
            .or_default()
            .push(endpoint);
    }
    let admitted = |handler: MethodRouter<Arc<App>>, route: Arc<Route>| -> MethodRouter<Arc<App>> {
        match route.method {
            Some(_) => handler.route_layer(from_fn_with_state(route, layer::serve)),
            None => handler.layer(from_fn_with_state(route, layer::serve)),
        }
    };
    let route = |method, rules, metrics: &Arc<RouteMetrics>| {
        Arc::new(Route {
            app: Arc::clone(app),
            method,
            rules,
            metrics: Arc::clone(metrics),
        })
    };
    let (mut router, mut routes) = (axum::Router::new(), Vec::new());
    for (template, endpoints) in paths {
        let Some(first) = endpoints.first() else {
            continue;
        };
        let can_write = endpoints.iter().any(|it| !it.method.is_safe());
        let metrics = Arc::new(RouteMetrics::new(template, can_write));
        let allow = allow(|method| endpoints.iter().any(|it| it.method == method));
        let rules = first.rules;
        let other =
            any(move |app, connection, parts| other_method(app, connection, parts, rules, allow));
        let mut handlers = admitted(other, route(None, rules, &metrics));
        for endpoint in endpoints {
            let route = route(Some(endpoint.method), endpoint.rules, &metrics);
            handlers = handlers.merge(admitted(endpoint.handler, Arc::clone(&route)));
            routes.push(route);
        }
        // axum does not match an empty parameter at the end of a path. Add a route for that case, so that an empty id
        // or command is reported as an invalid name instead of an unknown path.
        if [state::PATH, command::PATH].contains(&template) {
            let without_last = template.trim_end_matches(|c| c != '/');
            router = router.route(without_last, handlers.clone());
        }
        router = router.route(template, handlers);
    }
    let rules = Rules::new(NO_ROUTE, Permission::Authenticated, NodeRole::Any);
    let metrics = Arc::new(RouteMetrics::new(NO_ROUTE, false));
    let fallback = admitted(any(other_path), route(None, rules, &metrics));
    let router = router.fallback_service(fallback.with_state(Arc::clone(app)));
    (router.with_state(Arc::clone(app)), routes)
}

fn allow(has: impl Fn(&Method) -> bool) -> HeaderValue {
    let declared = METHODS.into_iter().filter(has);
    let names = declared.map(|method| match method {
        Method::GET => "GET, HEAD, ".to_owned(),
        other => format!("{other}, "),
    });
    let list = names.collect::<String>() + "OPTIONS";
    HeaderValue::try_from(list).unwrap_or(HeaderValue::from_static("OPTIONS"))
}

/// Answers a request whose method the path does not support. Also answers the placeholder request that `server::guard`
/// substitutes for an invalid request head.
async fn other_method(
    State(app): AppState,
    Extension(connection): Connection,
    parts: Parts,
    rules: Rules,
    allow: HeaderValue,
) -> Answered {
    if layer::is_refused(&parts)
        && let Some(refusal) = connection.refusal.lock().take()
    {
        let problem = violation(refusal.violation);
        inbox::refusals::record(&app, &refusal.path, &parts.headers, problem.code());
        return Ok(problem_reply(&app, problem, &refusal.path, &parts));
    }
    if parts.method == Method::OPTIONS {
        let mut reply = options(allow);
        inbox::answer_handshake(&app, &rules, &parts, &mut reply);
        return Ok(reply);
    }
    Err(Box::new(Problem::method(allow)))
}

async fn other_path(parts: Parts) -> Answered {
    if parts.method == Method::OPTIONS && parts.uri.path() == "*" {
        return Ok(options(allow(|_| true)));
    }
    Err(Box::new(Problem::new(
        Code::NotFound,
        "no route of this node matches the path",
    )))
}

fn options(allow: HeaderValue) -> Reply {
    let mut reply = reply(StatusCode::NO_CONTENT, Bytes::new());
    reply.headers_mut().insert(ALLOW, allow);
    reply
}
