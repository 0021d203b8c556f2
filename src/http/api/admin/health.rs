//! `/livez`, `/readyz`, `/startupz` and `/metrics`.
//!
//! Live: the process responds. Ready: all of the node's checks pass. Started: it has been ready
//! once, regardless of replica lag. A failing check gives 503 `not-ready`; `?verbose` lists the
//! checks.

use std::sync::atomic::Ordering;

use http::{StatusCode, request};
use serde_json::{Value, json};

use crate::http::api::app::App;
use crate::http::metrics::set_ready;
use crate::http::response::code::Code;
use crate::http::response::problem::Problem;
use crate::http::response::{Answered, Reply, json as json_reply, typed};
use crate::telemetry::metrics::measure_process;

type Checks = Vec<(String, Result<(), String>)>;

/// Whether the process answers.
pub(crate) fn live(parts: &request::Parts) -> Answered {
    Ok(passed("live", verbose(parts).then(Vec::new)))
}

/// Whether the node can take requests.
pub(crate) fn ready(app: &App, parts: &request::Parts) -> Answered {
    let verbose = verbose(parts);
    let checks = readiness_checks(app);
    if checks.iter().all(|(_, result)| result.is_ok()) {
        app.started.store(true, Ordering::Relaxed);
        return Ok(passed("ready", verbose.then_some(checks)));
    }
    Err(Box::new(failed("the node is not ready", verbose, checks)))
}

/// Whether the node has been ready once, or would be if its copies had caught up. That may take long, and a
/// supervisor that loses patience would only prolong it.
pub(crate) fn started(app: &App, parts: &request::Parts) -> Answered {
    let verbose = verbose(parts);
    let checks = checks(app);
    let ready = checks.iter().all(|(_, result)| result.is_ok());
    if ready {
        app.started.store(true, Ordering::Relaxed);
    }
    if ready || app.started.load(Ordering::Relaxed) {
        return Ok(passed("started", verbose.then_some(checks)));
    }
    Err(Box::new(failed(
        "the node is still starting",
        verbose,
        checks,
    )))
}

/// All metrics in Prometheus' text format.
pub(crate) fn metrics(app: &App) -> Reply {
    let checks = readiness_checks(app);
    set_ready(checks.iter().all(|(_, result)| result.is_ok()));
    if let Some(outbox) = &app.outbox {
        outbox.measure();
    }
    measure_process();
    let media_type = "text/plain; version=0.0.4; charset=utf-8";
    typed(StatusCode::OK, media_type, app.prometheus.render())
}

fn checks(app: &App) -> Checks {
    let mut checks = app.router.readiness();
    checks.push(("membership".to_owned(), app.manager.belongs()));
    checks
}

fn readiness_checks(app: &App) -> Checks {
    let mut checks = checks(app);
    checks.push(("copies".to_owned(), app.router.caught_up()));
    checks
}

/// Whether the checks are wanted. Nothing in a query is refused here: a probe that adds something of its own
/// would take a healthy node out of service.
fn verbose(parts: &request::Parts) -> bool {
    let pairs = parts.uri.query().unwrap_or_default().split('&');
    let mut values = pairs.filter_map(|pair| match pair.split_once('=') {
        None => (pair == "verbose").then_some(""),
        Some((name, value)) => (name == "verbose").then_some(value),
    });
    values
        .next()
        .is_some_and(|value| !matches!(value, "false" | "0"))
}

fn passed(status: &str, checks: Option<Checks>) -> Reply {
    let mut body = json!({ "status": status });
    if let Some(checks) = checks {
        body["checks"] = list(checks);
    }
    json_reply(body.to_string())
}

fn failed(detail: &'static str, verbose: bool, checks: Checks) -> Problem {
    let problem = Problem::new(Code::NotReady, detail);
    if verbose {
        problem.with("checks", list(checks))
    } else {
        problem
    }
}

fn list(checks: Checks) -> Value {
    let check = |(name, result): (String, Result<(), String>)| match result {
        Ok(()) => json!({ "check": name, "ok": true }),
        Err(reason) => json!({ "check": name, "ok": false, "reason": reason }),
    };
    checks.into_iter().map(check).collect()
}
