//! Serves the console: its HTML page, and the JavaScript modules and the style sheet in `console/`, unmodified.
//!
//! These files are served without authentication, so they must reveal nothing about the domain or the cluster.

use axum::extract::State;
use http::header::{CONTENT_SECURITY_POLICY, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, StatusCode};

use crate::api::extract::{AppState, Segments};
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, Reply, typed};

const PAGE: &str = include_str!("console/index.html");
/// The Content Security Policy. The hash allows the page's inline script.
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; style-src 'self'; \
     script-src 'self' 'sha256-jfd2IyaL+APSfaHo0C3GMh1EhgzEwld3uX35E7Jjlrs='; \
     connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; \
     frame-ancestors 'none'",
);

macro_rules! embed {
    ($($path:literal,)*) => {
        &[$(($path, include_str!(concat!("console/", $path))),)*]
    };
}

/// Paths below `/console/`, with their content.
const FILES: &[(&str, &str)] = embed![
    "app/health.js",
    "app/main.js",
    "app/metrics.js",
    "app/monitor.js",
    "app/router.js",
    "app/session.js",
    "app/style.css",
    "effects/calls.js",
    "effects/causes.js",
    "effects/chain.js",
    "effects/effects.js",
    "effects/rejected.js",
    "effects/sagas.js",
    "effects/schedules.js",
    "lib/api.js",
    "lib/chart.js",
    "lib/dom.js",
    "lib/feedback.js",
    "lib/form.js",
    "lib/format.js",
    "lib/json.js",
    "lib/live.js",
    "lib/raw.js",
    "lib/stream.js",
    "lib/values.js",
    "lib/widgets.js",
    "messaging/sources.js",
    "messaging/subscriptions.js",
    "reports/bars.js",
    "reports/download.js",
    "reports/groups.js",
    "views/aggregate.js",
    "views/aggregates.js",
    "views/audit.js",
    "views/backup.js",
    "views/command.js",
    "views/doctor.js",
    "views/erasure.js",
    "views/events.js",
    "views/filters.js",
    "views/modules.js",
    "views/overview.js",
    "views/parked.js",
    "views/rows.js",
    "views/search.js",
    "views/sign-in.js",
    "views/timeline.js",
    "views/topology.js",
    "views/transactions.js",
    "views/views.js",
    "views/what-if.js",
];

/// `GET /`.
pub(super) async fn page(State(app): AppState) -> Reply {
    let needs_token = app.callers.authenticator.is_some();
    let page = PAGE
        .replace("{node}", &app.node_id.to_string())
        .replace("{auth}", if needs_token { "token" } else { "none" })
        .replace("{prefix}", app.public_url.path());
    let mut reply = typed(StatusCode::OK, "text/html; charset=utf-8", page);
    reply.headers_mut().insert(CONTENT_SECURITY_POLICY, POLICY);
    reply
}

/// `GET /console/{folder}/{file}`.
pub(super) async fn file(Segments([folder, name]): Segments<2>) -> Answered {
    let mut files = FILES.iter();
    let found = files.find(|(path, _)| path.split_once('/') == Some((&*folder, &*name)));
    let missing = || Problem::new(Code::NotFound, "the console has no such file");
    let (_, content) = found.ok_or_else(missing)?;
    let media_type = match name.rsplit_once('.') {
        Some((_, "css")) => "text/css; charset=utf-8",
        _ => "text/javascript; charset=utf-8",
    };
    let mut reply = typed(StatusCode::OK, media_type, *content);
    let headers = reply.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_loaded_from_elsewhere() {
        for (path, text) in FILES.iter().chain(&[("index.html", PAGE)]) {
            let text = text.replace("\"http://www.w3.org/2000/svg\"", "");
            for foreign in ["http://", "https://", "//cdn", "@import url", "url("] {
                assert!(!text.contains(foreign), "{foreign} in {path}");
            }
        }
    }
}
