//! `GET /v1/views/{view}/changes`: a live stream of the changed rows of a read model.
//!
//! Server-sent events carry keys and positions and are sent after the transaction commits; clients
//! read the rows with ordinary queries. Any gap is announced by a `reset`. Invariant: a client that
//! resumes from an `id` either gets every change exactly once or is told to reread the rows.
//!
//! Only the node that writes the rows knows their changes. Other nodes fetch them from it in pages (`relay`). The
//! relaying node holds one page per client, and the writer keeps no state between pages.

mod id;
mod relay;

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use bytes::{BufMut as _, Bytes, BytesMut};
use http::{HeaderValue, StatusCode, request};
use phalanx_cluster::remote::queries::QueryTarget;
use phalanx_projection::{ChangeId, ChangeNotification, ChangeSubscription, ViewError};
use tokio::time::Instant;

use crate::api::Endpoint;
use crate::api::app::App;
use crate::api::extract::{AppState, Connection, Segments};
use crate::api::positions::{CHECKSUM_TIMEOUT, Checksums};
use crate::api::problem_reply::problem_reply;
use crate::api::query_proxy::{self, ASK, Forwarded, PAGE_WAIT, RESUME_ID, row_filter};
use crate::api::sse::{self, LastEventId, Options, StreamSlot, Wakeup};
use crate::request::query;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, typed};
use crate::routes::operation::{Response, Tag, slot};
use crate::routes::{NodeRole, Permission};

/// The most changed rows per chunk.
const PIECE_ROWS: usize = 256;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/views/{view}/changes", answer)
            .access(Permission::ViewChanges, NodeRole::ViewChanges)
            .describe("followRows", Tag::VIEWS, "Stream the keys of changed rows")
            .details(
                "An endless stream. The message `change` names the rows that one event has changed or removed, \
                 once they are stored; query them with its `position` as `after`. The message `reset` means that \
                 all rows must be read again. It is sent at the beginning, after a rebuild of the view, when the \
                 missed changes are no longer known, and when the client's last id comes from another cluster or \
                 was lost in a restore. A filter on the view's key column limits the stream to those rows. A \
                 caller whose permissions cover only some rows is notified only of those, and a row that is no \
                 longer covered is reported as removed.",
            )
            .specialized_as("changes")
            .parameters([slot("key_filters")])
            .parameters(sse::resume_parameters())
            .response(Response::text("text/event-stream", "Messages with keys and positions."))
            .problems(&[400, 404, 503]),
    ]
}

/// Streams the changes of local rows, or relays another member's stream.
async fn answer(
    State(app): AppState,
    Extension(connection): Connection,
    Segments([view]): Segments<1>,
    parts: request::Parts,
) -> Result<http::Response<Body>, Box<Problem>> {
    if query_proxy::is_forwarded(&parts) {
        return Ok(page(&app, &parts, &view).await?.map(Body::new));
    }
    let options = Options::read(&parts)?;
    let name = super::decode(&view).unwrap_or_default();
    if super::source::needs_member(&app, &name)
        && let Some(stream) = Box::pin(relay::from_caught_up_member(
            &app,
            &connection,
            &parts,
            &options,
        ))
        .await?
    {
        return Ok(stream);
    }
    if let Some(destination) = query_proxy::fallback_target(&app, &name) {
        return relay::answer(&app, &connection, &parts, &options, destination).await;
    }
    let source = match Source::open(&app, &parts, &options, &view).await? {
        Ok(source) => source,
        Err(ViewError::Elsewhere { writer }) if app.queries.is_some() => {
            // If the writer's id is unknown, ask any member, which redirects to the writer.
            let destination = writer.parse().map_or(QueryTarget::Any, QueryTarget::First);
            return relay::answer(&app, &connection, &parts, &options, destination).await;
        }
        Err(error) => return Err(error.into()),
    };
    let reader = Reader {
        app: Arc::clone(&app),
        source,
        checkpoints: options.checkpoints,
        stream_slot: StreamSlot::take(&app, &connection)?,
    };
    Ok(sse::respond(&parts.method, reader))
}

/// Answers a relaying member with the next chunk and the id to resume from. The chunk is empty if the long
/// poll times out.
async fn page(app: &App, parts: &request::Parts, view: &str) -> Answered {
    let options = Options::read(parts)?;
    let mut source = match Box::pin(Source::open(app, parts, &options, view)).await? {
        Ok(source) => source,
        Err(error) => return error_for_relay(app, parts, error),
    };
    let mut resume_id = source.subscription.id();
    let deadline = Instant::now() + page_wait(parts);
    let piece = loop {
        match source.subscription.told(PIECE_ROWS) {
            ChangeNotification::Changed(changes) if changes.is_empty() => {
                tokio::task::yield_now().await
            }
            notification @ (ChangeNotification::Changed(_) | ChangeNotification::Reset { .. }) => {
                resume_id = source.subscription.id();
                break source.piece(app, notification).await;
            }
            ChangeNotification::Nothing => {
                resume_id = source.subscription.id();
                let woken = tokio::time::timeout_at(deadline, source.subscription.wait()).await;
                if woken.is_err() {
                    break Bytes::new();
                }
            }
            ChangeNotification::Incomplete => match follow(app, parts, &options, view, None)? {
                Ok(_) => break Bytes::new(),
                Err(error) => return error_for_relay(app, parts, error),
            },
        }
    };
    let mut reply = typed(StatusCode::OK, "text/event-stream", piece);
    if let Ok(resume_id) = HeaderValue::try_from(source.with_checksum(resume_id).await) {
        reply.headers_mut().insert(RESUME_ID, resume_id);
    }
    Ok(reply)
}

/// Builds the error response for a relaying member. If another node writes the view, a header names that node.
fn error_for_relay(app: &App, parts: &request::Parts, error: ViewError) -> Answered {
    let ViewError::Elsewhere { writer } = &error else {
        return Err(error.into());
    };
    let writer = writer.parse::<u64>().map(HeaderValue::from);
    let mut reply = problem_reply(app, error.into(), parts.uri.path(), parts);
    if let Ok(writer) = writer {
        reply.headers_mut().insert(ASK, writer);
    }
    Ok(reply)
}

/// The long-poll timeout of a page.
fn page_wait(parts: &request::Parts) -> Duration {
    let asked = parts.headers.get(PAGE_WAIT);
    let asked = asked.and_then(|wait| wait.to_str().ok()?.parse().ok());
    let wait = Duration::from_millis(asked.unwrap_or_default());
    let forwarded = parts.extensions.get::<Forwarded>();
    forwarded.map_or(Duration::ZERO, |forwarded| forwarded.remaining_wait(wait))
}

fn parse_id(app: &App, id: &LastEventId) -> Result<ChangeId, Problem> {
    ChangeId::parse(&id.text, app.router.shards())
        .ok_or_else(|| id.malformed("the id is not a change stream id"))
}

/// Subscribes to a view's changes after the id `from`.
fn follow(
    app: &App,
    parts: &request::Parts,
    options: &Options<'_>,
    view: &str,
    from: Option<&LastEventId>,
) -> Result<Result<ChangeSubscription, ViewError>, Box<Problem>> {
    let (view, known) = super::find(app, view)?;
    let parameters = options.other_parameters();
    let mut pairs = query::pairs(Some(&parameters))?;
    let from = from.map(|id| parse_id(app, id)).transpose()?;
    loop {
        let followed = known.follow_within(&view, &pairs, from.clone(), row_filter(parts).cloned());
        // `EventSource` polyfills add their own query parameters. If the view rejects one of them, retry without it.
        // They cannot be removed up front, because a filter on a key column may have the same name.
        let added = match &followed {
            Err(ViewError::Query { parameter, .. }) if sse::is_polyfill_parameter(parameter) => {
                pairs.iter().rposition(|(name, _)| name == parameter)
            }
            _ => None,
        };
        match added {
            Some(at) => drop(pairs.remove(at)),
            None => return Ok(followed),
        }
    }
}

/// A subscription to the changes of a view stored on this node, which renders them as server-sent events.
struct Source {
    subscription: ChangeSubscription,
    checksums: Checksums,
    /// Whether the client tried to resume from an id that does not match this cluster's log. If so, the next `reset`
    /// message has the reason `position-unknown`.
    id_was_unknown: bool,
}

impl Source {
    /// Resumes at the client's last event id, or sends a `reset` if that id does not match this cluster's log.
    async fn open(
        app: &App,
        parts: &request::Parts,
        options: &Options<'_>,
        view: &str,
    ) -> Result<Result<Self, ViewError>, Box<Problem>> {
        let (name, views) = super::find(app, view)?;
        let until = Instant::now() + super::DEFAULT_WAIT;
        views.await_coverage(&name, until).await;
        let sent = options.last_event_id.as_ref();
        let from = sent.filter(|sent| !id::has_unknown_shard(&sent.text, app.router.shards()));
        let mut followed = follow(app, parts, options, view, from)?;
        let mut checksums = Checksums::new(app);
        let deadline = Instant::now() + app.limits.answer_within();
        let id_was_unknown = match from.filter(|_| followed.is_ok()) {
            Some(from) => !id::is_known(app, &from.text, &mut checksums, deadline).await?,
            None => from.is_none() && sent.is_some(),
        };
        if id_was_unknown {
            followed = follow(app, parts, options, view, None)?;
            // Also check the new subscription's id, which comes from the view's offsets. A view in an external database
            // may not match this cluster's log. Each `reset` would then give the client another unknown id, causing an
            // endless loop of resets.
            if let Ok(subscription) = &followed
                && !id::is_known(app, &subscription.id(), &mut checksums, deadline).await?
            {
                let detail = "the view is ahead of the log; rebuild its projection";
                return Err(Box::new(Problem::new(Code::NotReady, detail)));
            }
        }
        Ok(followed.map(|subscription| Self {
            subscription,
            checksums,
            id_was_unknown,
        }))
    }

    async fn with_checksum(&mut self, id: String) -> String {
        id::with_checksum(id, &mut self.checksums, Instant::now() + CHECKSUM_TIMEOUT).await
    }

    async fn piece(&mut self, app: &App, notification: ChangeNotification) -> Bytes {
        let mut out = BytesMut::new();
        match notification {
            ChangeNotification::Reset {
                reason,
                positions,
                id,
            } => {
                let reason = if std::mem::take(&mut self.id_was_unknown) {
                    Code::PositionUnknown.describe().name
                } else {
                    reason.name()
                };
                let data = serde_json::json!({ "reason": reason, "positions": positions });
                let id = self.with_checksum(id).await;
                put(&mut out, "reset", &id, data.to_string().as_bytes());
                app.metrics.streamed.increment(1);
            }
            ChangeNotification::Changed(changes) => {
                app.metrics.streamed.increment(changes.len() as u64);
                let deadline = Instant::now() + CHECKSUM_TIMEOUT;
                for (id, changed) in changes {
                    let id = id::with_checksum(id, &mut self.checksums, deadline).await;
                    put(&mut out, "change", &id, &changed.to_json());
                }
            }
            ChangeNotification::Nothing | ChangeNotification::Incomplete => {}
        }
        out.freeze()
    }
}

struct Reader {
    app: Arc<App>,
    source: Source,
    checkpoints: bool,
    stream_slot: StreamSlot,
}

impl sse::Reader for Reader {
    fn stream_slot(&self) -> &StreamSlot {
        &self.stream_slot
    }

    async fn next(&mut self) -> Option<Bytes> {
        while !self.stream_slot.is_over() {
            if self.stream_slot.heartbeat_due() {
                return Some(self.heartbeat().await);
            }
            match self.source.subscription.told(PIECE_ROWS) {
                // All changes were filtered out.
                ChangeNotification::Changed(changes) if changes.is_empty() => {
                    tokio::task::yield_now().await
                }
                notification @ (ChangeNotification::Changed(_)
                | ChangeNotification::Reset { .. }) => {
                    return Some(self.source.piece(&self.app, notification).await);
                }
                ChangeNotification::Nothing => {
                    let woken = self.source.subscription.wait();
                    if self.stream_slot.wait(woken).await == Wakeup::Heartbeat {
                        return Some(self.heartbeat().await);
                    }
                }
                ChangeNotification::Incomplete => return None,
            }
        }
        None
    }
}

impl Reader {
    /// Renders a heartbeat with the stream's current id, so that an idle client's id does not become too old to
    /// resume from.
    async fn heartbeat(&mut self) -> Bytes {
        let id = self
            .source
            .with_checksum(self.source.subscription.id())
            .await;
        sse::heartbeat(Some(&id), self.checkpoints)
    }
}

fn put(out: &mut BytesMut, kind: &str, id: &str, data: &[u8]) {
    sse::put_line(out, b"event: ", kind);
    sse::put_line(out, b"id: ", id);
    out.put_slice(b"data: ");
    out.put_slice(data);
    out.put_slice(b"\n\n");
}
