//! `GET /v1/modules/{module}/logs`: a module's `console` output and failed calls, from all members.

use axum::extract::State;
use http::header::CACHE_CONTROL;
use http::{HeaderValue, request};
use phalanx_answers::modules::logs::ModuleLogs;
use phalanx_modules::logs::LogCursor;

use super::modules::{find, unknown};
use crate::api::Endpoint;
use crate::api::extract::{AppState, Segments};
use crate::api::segments::decode;
use crate::request::query;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::{Tag, at_least, query, string};
use crate::routes::{NodeRole, Permission};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/modules/{module}/logs", logs)
            .access(Permission::Deploy, NodeRole::Any)
            .describe(
                "readModuleLogs",
                Tag::MODULES,
                "Show a module's output and failed calls",
            )
            .details("Each member keeps its newest entries in memory, until a restart or a purge.")
            .parameters([
                query("after", "`next_after` of an earlier response.", string()),
                query(
                    "limit",
                    "The maximum number of entries; the newest are returned.",
                    at_least(1),
                ),
            ])
            .reply::<ModuleLogs>(200, "The log entries from all members that responded.")
            .problems(&[400, 404, 503]),
    ]
}

async fn logs(
    State(app): AppState,
    Segments([name]): Segments<1>,
    parts: request::Parts,
) -> Answered {
    let [after, limit] = query::parse(parts.uri.query(), ["after", "limit"])?;
    let after = after.map_or(Some(LogCursor::default()), |it| LogCursor::parse(&it));
    let invalid = || {
        Problem::query(
            "after",
            "`after` must be the `next_after` of an earlier response",
        )
    };
    let after = after.ok_or_else(invalid)?;
    let limit = limit.map_or(Ok(u64::MAX), |it| query::number("limit", &it, 1..=u64::MAX))?;
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let name = decode(&name).ok_or_else(unknown)?;
    let logs = Box::pin(find(&app)?.logs(&name, &after, limit)).await;
    let mut reply = rendered(&logs.map_err(Problem::from)?.ok_or_else(unknown)?)?;
    // Forbid caching, because a purge cannot remove erased data from HTTP caches.
    (reply.headers_mut()).insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(reply)
}
