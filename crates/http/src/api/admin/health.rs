//! `/livez`, `/readyz`, `/startupz` and `/metrics`.
//!
//! Live: no background task has panicked. Ready: all of the node's checks pass. Started: it has been
//! ready once, regardless of replica lag. A failing check gives 503 `not-ready`; `?verbose` lists the
//! checks.

use std::sync::atomic::Ordering;

use axum::extract::State;
use http::StatusCode;
use http::Uri;
use phalanx_answers::cluster::{Probe, ProbeCheck, ProbeStatus};
use phalanx_base::cluster_facts::LACKS_POLICY;
use phalanx_base::telemetry::metrics::measure_process;
use phalanx_cluster::manager::ClusterManager;
use phalanx_cluster::routing::Router;
use serde_json::json;

use crate::api::Endpoint;
use crate::api::aggregates::route_hint;
use crate::api::app::App;
use crate::api::extract::AppState;
use crate::api::timeline::mode;
use crate::metrics::readiness;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, Reply, rendered, typed};
use crate::routes::operation::{Response, Tag, query};
use crate::routes::{NodeRole, Permission};

const LIVEZ: &str = "/livez";
const STARTUPZ: &str = "/startupz";
/// The probes whose failure makes a supervisor restart the node.
pub(crate) const RESTART_PROBES: [&str; 2] = [LIVEZ, STARTUPZ];

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let values = json!({"type": "string", "enum": ["", "true", "false"]});
    let mut verbose = query("verbose", "Include each check in the response.", values);
    verbose["allowEmptyValue"] = true.into();
    vec![
        Endpoint::get(LIVEZ, live)
            .access(Permission::Probe, NodeRole::Any)
            .describe("live", Tag::OPERATION, "Liveness probe")
            .parameters([verbose.clone()])
            .reply::<Probe>(200, "No background task has panicked.")
            .problems(&[400, 503]),
        Endpoint::get("/readyz", ready)
            .access(Permission::Probe, NodeRole::Any)
            .describe("ready", Tag::OPERATION, "Readiness probe")
            .parameters([verbose.clone()])
            .reply::<Probe>(200, "The node can take requests.")
            .problems(&[400, 503]),
        Endpoint::get(STARTUPZ, started)
            .access(Permission::Probe, NodeRole::Any)
            .describe("started", Tag::OPERATION, "Startup probe")
            .parameters([verbose])
            .reply::<Probe>(200, "Started; replicas may still lag.")
            .problems(&[400, 503]),
        Endpoint::get("/metrics", metrics)
            .access(Permission::Metrics, NodeRole::Any)
            .describe("metrics", Tag::OPERATION, "Prometheus metrics")
            .response(Response::text(
                "text/plain",
                "The metrics in Prometheus' text format.",
            )),
    ]
}

type Checks = Vec<(String, Result<(), String>)>;

/// Whether the process can go on without a restart.
async fn live(State(app): AppState, uri: Uri) -> Answered {
    let (verbose, failures) = (verbose(&uri), app.router.liveness());
    if failures.is_empty() {
        let mut reply = passed(ProbeStatus::Live, verbose.then(Vec::new))?;
        route_hint::add(&app, None, &mut reply);
        return Ok(reply);
    }
    Err(Box::new(failed(
        "a background task has panicked",
        verbose,
        failures,
    )))
}

async fn ready(State(app): AppState, uri: Uri) -> Answered {
    let verbose = verbose(&uri);
    let checks = serving_checks(&app);
    if checks.iter().all(|(_, result)| result.is_ok()) {
        app.started.store(true, Ordering::Relaxed);
        return passed(ProbeStatus::Ready, verbose.then_some(checks));
    }
    Err(Box::new(failed("the node is not ready", verbose, checks)))
}

/// Whether the node has been ready once, ignoring replica lag. Catching up may take long, and a restart by the
/// supervisor would only prolong it.
async fn started(State(app): AppState, uri: Uri) -> Answered {
    let verbose = verbose(&uri);
    let checks = checks(&app.router, &app.manager);
    let ready = checks.iter().all(|(_, result)| result.is_ok());
    if ready {
        app.started.store(true, Ordering::Relaxed);
    }
    if ready || app.started.load(Ordering::Relaxed) {
        return passed(ProbeStatus::Started, verbose.then_some(checks));
    }
    Err(Box::new(failed(
        "the node is still starting",
        verbose,
        checks,
    )))
}

/// All metrics in Prometheus' text format.
async fn metrics(State(app): AppState) -> Reply {
    let checks = serving_checks(&app);
    readiness().set(u8::from(checks.iter().all(|(_, result)| result.is_ok())));
    if let Some(outbox) = &app.outbox {
        outbox.measure();
    }
    measure_process();
    let media_type = "text/plain; version=0.0.4; charset=utf-8";
    typed(StatusCode::OK, media_type, app.prometheus.render())
}

fn checks(router: &Router, manager: &ClusterManager) -> Checks {
    let mut checks = router.readiness();
    checks.push(("membership".to_owned(), manager.belongs()));
    checks
}

/// The checks of `/readyz`. A load balancer must not choose a standby, a drill or a sealed cluster, however healthy.
pub fn serving_checks(app: &App) -> Checks {
    let mut checks = readiness_checks(&app.router, &app.manager);
    if app.timeline.facts().lacks_policy() {
        checks.push(("policy".to_owned(), Err(LACKS_POLICY.to_owned())));
    }
    if let Err(problem) = mode::require_serving(app) {
        let name = problem.code().describe().name;
        checks.push((name.to_owned(), Err(problem.detail().to_owned())));
    } else if app.timeline.is_standby_drill() {
        let reason = "this cluster is a drill, so a load balancer must not choose it";
        checks.push(("drill".to_owned(), Err(reason.to_owned())));
    }
    checks
}

/// The checks of `/readyz` that concern the node itself. A healthy node of a standby or a sealed cluster passes them.
pub fn readiness_checks(router: &Router, manager: &ClusterManager) -> Checks {
    let mut checks = checks(router, manager);
    checks.push(("copies".to_owned(), router.caught_up()));
    checks
}

/// Whether `?verbose` is set. Unknown parameters are ignored: rejecting them would take a healthy node out
/// of service if its probe sent an extra parameter.
fn verbose(uri: &Uri) -> bool {
    let pairs = uri.query().unwrap_or_default().split('&');
    let mut values = pairs.filter_map(|pair| match pair.split_once('=') {
        None => (pair == "verbose").then_some(""),
        Some((name, value)) => (name == "verbose").then_some(value),
    });
    values
        .next()
        .is_some_and(|value| !matches!(value, "false" | "0"))
}

fn passed(status: ProbeStatus, checks: Option<Checks>) -> Answered {
    let checks = checks.map(list);
    rendered(&Probe { checks, status })
}

fn failed(detail: &'static str, verbose: bool, checks: Checks) -> Problem {
    let problem = Problem::new(Code::NotReady, detail);
    if verbose {
        problem.with("checks", json!(list(checks)))
    } else {
        problem
    }
}

fn list(checks: Checks) -> Vec<ProbeCheck> {
    let check = |(check, result): (String, Result<(), String>)| ProbeCheck {
        check,
        ok: result.is_ok(),
        reason: result.err(),
    };
    checks.into_iter().map(check).collect()
}
