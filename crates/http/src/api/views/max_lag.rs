//! `Phalanx-Max-Lag`: refuses an answer that may be older than the client accepts.
//!
//! The receiving node checks the response, so the bound holds whichever member read the rows. That member only asks
//! whether there is a bound: without one, it refuses an answer that parked events make misleading.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use http::request::Parts;
use http::{HeaderMap, StatusCode};
use phalanx_actors::names::{Position, ShardId};
use phalanx_base::util::duration;
use serde::Deserialize;
use serde_json::Value;

use super::{DEFAULT_WAIT, freshness, set_parameter};
use crate::api::app::App;
use crate::response::Answered;
use crate::response::code::Code;
use crate::response::problem::Problem;

pub(super) const HEADER: &str = "Phalanx-Max-Lag";

#[derive(Debug, Clone, Copy)]
pub(crate) struct MaxLag {
    most: Duration,
    /// Whether the client's own write may be among the parked events, with nobody to notice.
    refuses_parked: bool,
}

#[derive(Deserialize)]
struct WithLag {
    lag: Value,
}

/// Whether a request has a bound, which then decides whether parked events are too old.
pub(super) fn is_sent(headers: &HeaderMap) -> bool {
    headers.contains_key("phalanx-max-lag")
}

impl MaxLag {
    pub(crate) fn read(headers: &HeaderMap) -> Result<Option<Self>, Problem> {
        let mut values = headers.get_all(HEADER).iter();
        let Some(value) = values.next() else {
            return Ok(None);
        };
        match (value.to_str().ok().and_then(duration::parse), values.next()) {
            (Some(most), None) => Ok(Some(Self {
                most,
                refuses_parked: false,
            })),
            _ => Err(Problem::header(
                HEADER,
                "`Phalanx-Max-Lag` must be a single duration such as 5s or 250ms",
            )),
        }
    }

    /// Guards against undetected lag: a node that is cut off from the cluster reports no lag until it notices, which
    /// can take `isolation_delay`. Even a lone node replies to a command before its views hear of it. So unless the
    /// allowed lag is longer, this adds each leader's committed position to the request's `after`, and the query waits.
    pub(crate) async fn confirm(&mut self, app: &App, parts: &mut Parts) -> Result<(), Problem> {
        if self.most > app.router.isolation_delay() {
            return Ok(());
        }
        let (fresh, ..) = freshness(app, parts)?;
        // The view looks for a parked event only at a single position, and these replace it.
        self.refuses_parked = fresh.after.len() == 1;
        let wait = fresh.wait.max(DEFAULT_WAIT);
        let heads =
            try_join_all((0..app.router.shards()).map(|shard| app.router.head(shard, wait)));
        let heads = heads.await.map_err(|failure| behind(&failure.detail))?;
        let mut after: BTreeMap<ShardId, u64> = (0..).zip(heads).collect();
        for Position { shard, number } in fresh.after {
            let head = after.entry(shard).or_default();
            *head = number.max(*head);
        }
        let after: Vec<String> = after
            .iter()
            .map(|(shard, number)| format!("{shard}:{number}"))
            .collect();
        set_parameter(parts, "after", &after.join(","))
    }

    /// Fails with `view-behind` if the response reports too much lag. Only a 200 or a `row-not-found`
    /// is checked.
    pub(crate) fn check(self, answered: &Answered, is_stale: bool) -> Result<(), Problem> {
        let lag = match answered {
            Ok(reply) if matches!(reply.status(), StatusCode::OK | StatusCode::NOT_FOUND) => {
                serde_json::from_slice(reply.body())
                    .ok()
                    .map(|it: WithLag| it.lag)
            }
            Err(problem) if problem.code() == Code::RowNotFound => problem.member("lag").cloned(),
            _ => None,
        };
        lag.map_or(Ok(()), |lag| self.check_lag(lag, is_stale))
    }

    pub(super) fn check_lag(self, lag: Value, is_stale: bool) -> Result<(), Problem> {
        let seconds = lag["seconds"].as_f64().unwrap_or(f64::INFINITY);
        let cause = match lag["dead_letters"].as_u64() {
            Some(1..) if seconds > self.most.as_secs_f64() => {
                &format!("the view has parked events, and is {seconds:.3} s behind")
            }
            _ if seconds > self.most.as_secs_f64() => &format!("the view is {seconds:.3} s behind"),
            _ if is_stale && seconds == 0.0 => "the view has not caught up, and its lag is unknown",
            // A member of protocol 11 does not count held-back events.
            Some(1..) if self.refuses_parked || lag["events"] == 0 => "the view has parked events",
            _ => return Ok(()),
        };
        Err(behind(cause).with("lag", lag))
    }
}

fn behind(cause: &str) -> Problem {
    Problem::new(
        Code::ViewBehind,
        format!("the answer may be older than `{HEADER}` allows: {cause}"),
    )
}
