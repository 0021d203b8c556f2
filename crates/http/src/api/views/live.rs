//! `POST /v1/live`: one stream with the results of several view queries, each sent again when it changes.
//!
//! ```text
//! source (this node or a member) --updates, results--> topic --newest answer--> subscriber --> stream
//!                                                      one per view             one per query  one per client
//! ```
//!
//! Nothing is queued for a client: once it has consumed a message, the next one is built from the newest query
//! result.

mod answer;
mod request;
pub(crate) mod source;
mod subscriber;
mod topic;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use bytes::Bytes;
use futures_util::future::OptionFuture;
use http::request::Parts;
use phalanx_auth::Caller;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use self::request::{LiveRequest, Target};
use self::subscriber::Subscriber;
pub(crate) use self::topic::Topics;
use super::max_lag::{self, MaxLag};
use crate::api::access::claims::watch::ClaimWatch;
use crate::api::app::{App, unknown_names};
use crate::api::extract::{AppState, Connection, JsonBody, NoQuery};
use crate::api::sse::{self, StreamSlot};
use crate::api::{Endpoint, access};
use crate::response::problem::Problem;
use crate::routes::operation::{Response, Tag, header, string};
use crate::routes::{NodeRole, Permission};

const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stream may be idle before a keepalive comment is sent. Keepalives let clients tell a quiet node from a
/// hung one.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let max_lag = "The maximum lag, such as `5s`. While a view lags by more, its queries get an `error` with `view-behind`.";
    vec![
        Endpoint::post("/v1/live", open)
            .access(Permission::Authenticated, NodeRole::Events)
            .describe("followQueries", Tag::VIEWS, "Stream the results of queries")
            .details(
                "An endless stream. The message `result` contains what a GET of the query's path would return, \
                 and is sent at the start and after each change. `status` reports the view's lag and the cursor \
                 up to which the last result is valid. `error` reports a problem with one query. Each query \
                 needs the permissions of its GET. A keepalive comment is sent after two seconds of silence.",
            )
            .read_only()
            .parameters([header(max_lag::HEADER, max_lag, string())])
            .body_schema(LiveRequest::schema())
            .response(Response::text("text/event-stream", "A stream of messages, each with the name of its query."))
            .problems(&[404, 503]),
    ]
}

async fn open(
    State(app): AppState,
    Extension(connection): Connection,
    _: NoQuery,
    parts: Parts,
    JsonBody(request): JsonBody<LiveRequest>,
) -> Result<http::Response<Body>, Box<Problem>> {
    app.callers.check(Permission::ViewPage, &parts.headers)?;
    let max_lag = MaxLag::read(&parts.headers)?;
    request.validate()?;
    let stream_slot = StreamSlot::take(&app, &connection)?;
    access::limits::count_items(&parts, request.count_new());
    let (mut subscribers, mut pieces) = (Vec::new(), VecDeque::new());
    let targets = Box::pin(request.targets(&app)).await?;
    let valid: Vec<&Target> = targets.iter().flat_map(|(_, target)| target).collect();
    Box::pin(require_servable(&app, &valid)).await?;
    for (name, target) in targets {
        match target {
            Ok(target) => subscribers.push(Subscriber::new(&name, target, max_lag)),
            Err(problem) => pieces.push_back(subscriber::final_error(&app, &name, problem)),
        }
    }
    let mut reader = Reader {
        caller: access::caller(&parts).cloned(),
        claims: ClaimWatch::new(&app, &parts),
        revision: 0,
        subscribers: subscribers.into(),
        wakeup: Arc::default(),
        pieces,
        status_at: Instant::now() + STATUS_INTERVAL,
        sent_at: Instant::now(),
        stream_slot,
        app,
    };
    reader.subscribe_all();
    Ok(sse::respond(&parts.method, reader))
}

/// Refuses the stream if a view is unknown here and this node's modules may be outdated.
async fn require_servable(app: &App, targets: &[&Target]) -> Result<(), Problem> {
    let (since, served) = (std::time::Instant::now(), app.served());
    let is_known = |target: &&Target| served.view_keys.contains_key(target.view.as_str());
    if !targets.iter().all(is_known) && unknown_names::may_be_behind(app, since).await {
        return Err(unknown_names::not_ready());
    }
    Ok(())
}

struct Reader {
    app: Arc<App>,
    caller: Option<Arc<Caller>>,
    claims: Option<ClaimWatch>,
    /// The module revision that the queries were authorized against.
    revision: u64,
    /// Served round-robin, so that a busy query cannot starve the others.
    subscribers: VecDeque<Subscriber>,
    wakeup: Arc<Notify>,
    /// The unsent chunks of the current message.
    pieces: VecDeque<Bytes>,
    status_at: Instant,
    sent_at: Instant,
    stream_slot: StreamSlot,
}

impl Reader {
    /// Authorizes and subscribes each query with the caller's current permissions.
    fn subscribe_all(&mut self) {
        self.revision = self.app.router.revisions().number();
        for subscriber in &mut self.subscribers {
            subscriber.subscribe(&self.app, self.caller.as_deref(), &self.wakeup);
        }
    }

    /// Waits for an update. If the caller's claims have expired, waits for their renewal instead, because nothing may
    /// be sent until then.
    async fn wait(&mut self, has_current_claims: bool) {
        let mut changed = None;
        let renewed = OptionFuture::from(self.claims.as_mut().map(ClaimWatch::renew));
        let wakeup = timeout_at(self.status_at, self.wakeup.notified());
        let woken = async {
            tokio::select! {
                biased;
                Some(caller) = renewed => changed = caller,
                _ = wakeup, if has_current_claims => {}
            }
        };
        self.stream_slot.wait(woken).await;
        if changed.is_some() {
            self.caller = changed;
            self.subscribe_all();
        }
    }

    /// Queues the chunks of the next message or heartbeat in `pieces`, if one is due.
    fn fill(&mut self) {
        if self.revision != self.app.router.revisions().number() {
            self.subscribe_all();
        }
        if self.status_at <= Instant::now() {
            self.status_at = Instant::now() + STATUS_INTERVAL;
            self.subscribers
                .iter_mut()
                .for_each(Subscriber::allow_status);
        }
        for _ in 0..self.subscribers.len() {
            self.pieces
                .extend(self.subscribers[0].next_message(&self.app, self.claims.as_ref()));
            self.subscribers.rotate_left(1);
            if !self.pieces.is_empty() {
                return self.app.metrics.streamed.increment(1);
            }
        }
        if self.sent_at.elapsed() >= HEARTBEAT_INTERVAL {
            self.pieces.push_back(sse::heartbeat(None, false));
        }
    }
}

impl sse::Reader for Reader {
    fn stream_slot(&self) -> &StreamSlot {
        &self.stream_slot
    }

    async fn next(&mut self) -> Option<Bytes> {
        while self.pieces.is_empty() {
            if self.stream_slot.is_over() {
                return None;
            }
            let is_current = self.claims.as_ref().is_none_or(ClaimWatch::is_current);
            if is_current {
                self.fill();
            }
            if self.pieces.is_empty() {
                self.wait(is_current).await;
            }
        }
        self.sent_at = Instant::now();
        self.pieces.pop_front()
    }
}
