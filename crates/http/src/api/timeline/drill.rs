//! Keeps production's clients away from a standby that was promoted for a drill. They may know its URL, so it acts as
//! a standby for every request that lacks `Phalanx-Drill: true`.

use http::{HeaderMap, request};
use phalanx_base::timeline::Mode;

use super::mode;
use crate::api::app::App;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::routes::{Permission, Rules};

/// The routes that manage the cluster itself. They change no data, and send nothing.
const MANAGEMENT: [&str; 5] = [
    "/v1/standby",
    "/v1/nodes",
    "/v1/shards",
    "/v1/projections",
    "/v1/stream-tickets",
];

const REFUSAL: &str =
    "this cluster is a drill, and serves this request only with the header `Phalanx-Drill: true`";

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
    match is_unaware(app, &parts.headers) && !is_harmless(rules, parts) {
        true => Err(Problem::new(Code::Standby, REFUSAL)),
        false => Ok(()),
    }
}

fn is_harmless(rules: &Rules, parts: &request::Parts) -> bool {
    if !mode::uses_data(rules) {
        return rules.is_read_only || MANAGEMENT.iter().any(|it| rules.template.starts_with(it));
    }
    let is_served = match rules.permission {
        Permission::State => {
            let mut pairs = parts.uri.query().unwrap_or_default().split('&');
            pairs.any(|it| it.starts_with("at_sequence=") || it.starts_with("as_of="))
        }
        Permission::OperateOnData => rules.is_read_only,
        // The application's handler may send commands.
        Permission::Route(_) => false,
        _ => mode::is_served_by_standby(rules),
    };
    // A drill falls ever further behind production.
    is_served && !parts.headers.contains_key("phalanx-max-lag")
}
