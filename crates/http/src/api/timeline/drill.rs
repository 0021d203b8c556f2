//! Keeps production's clients away from a standby that was promoted for a drill. They may know its URL, so it gives no
//! data to a request that lacks `Phalanx-Drill: true`.

use http::{HeaderMap, request};
use phalanx_base::timeline::Mode;

use super::mode;
use crate::api::app::App;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::routes::Rules;

/// The routes that manage the cluster itself. They change no data, and send nothing.
const MANAGEMENT: [&str; 5] = [
    "/v1/standby",
    "/v1/nodes",
    "/v1/shards",
    "/v1/projections",
    "/v1/stream-tickets",
];

/// The endings of the operators' routes that quote events, messages or commands.
const QUOTING: [&str; 4] = ["/audit", "/dead-letters", "/logs", "/parked"];

const REFUSAL: &str = "this cluster is a drill, and serves this request only with the header `Phalanx-Drill: true`, which \
                       the command line sends with --in-drill";

/// Whether the cluster is a drill, and the request is not meant for one.
pub(crate) fn is_unaware(app: &App, headers: &HeaderMap) -> bool {
    let is_aware = || {
        let value = headers.get("phalanx-drill");
        value.is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"true"))
    };
    app.timeline.mode() == Mode::Serving && app.timeline.is_standby_drill() && !is_aware()
}

/// Call this after [`mode::check`], so that a request during the promotion fails one of the two.
pub(crate) fn check(app: &App, rules: &Rules, parts: &request::Parts) -> Result<(), Problem> {
    match is_unaware(app, &parts.headers) && !is_harmless(rules) {
        true => Err(Problem::new(Code::Standby, REFUSAL)),
        false => Ok(()),
    }
}

fn is_harmless(rules: &Rules) -> bool {
    let gives_data =
        mode::uses_data(rules) || QUOTING.iter().any(|it| rules.template.ends_with(it));
    let is_management = MANAGEMENT.iter().any(|it| rules.template.starts_with(it));
    !gives_data && (rules.is_read_only || is_management)
}
