//! Relays a view's change stream from another member.
//!
//! For each client, the relay keeps the id to resume from, and requests the next page of changes once the client has
//! taken the previous one. It passes pages on without parsing them. Invariant: the id advances with each delivered
//! page, so whichever member is asked next continues from there or sends a reset.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::{Response, StatusCode, request};
use phalanx_cluster::protocol::QueryResponse;
use phalanx_cluster::remote::queries::{Query, QueryTarget};
use tokio::time::Instant;

use crate::api::app::App;
use crate::api::query_proxy::{PAGE_WAIT, RESUME_ID, ask, query_of, reply_of, with_row_filter};
use crate::api::sse::{self, LAST_EVENT_ID, Options, StreamSlot, Wakeup};
use crate::api::views::source::ask_caught_up_member;
use crate::request::connection_state::ConnectionState;
use crate::response::problem::Problem;

const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// The time allowed, beyond `LONG_POLL_TIMEOUT`, for the member's response to arrive.
const RESPONSE_MARGIN: Duration = Duration::from_secs(2);

/// Opens a change stream that is relayed from `destination`. If that member refuses, its error is passed on.
pub(crate) async fn answer(
    app: &Arc<App>,
    connection: &ConnectionState,
    parts: &request::Parts,
    options: &Options<'_>,
    destination: QueryTarget,
) -> Result<Response<Body>, Box<Problem>> {
    let reader = Reader::new(app, connection, parts, options, destination)?;
    let (_, answer) = ask(app, &reader.query, destination).await?;
    Ok(reader.respond(parts, answer))
}

/// Like [`answer`], but relays only from a member whose view has caught up. Returns `None` if no such member answers.
pub(crate) async fn from_caught_up_member(
    app: &Arc<App>,
    connection: &ConnectionState,
    parts: &request::Parts,
    options: &Options<'_>,
) -> Result<Option<Response<Body>>, Box<Problem>> {
    let reader = Reader::new(app, connection, parts, options, QueryTarget::Any)?;
    let answer = ask_caught_up_member(app, &reader.query).await;
    let answer = answer.filter(|it| it.status != StatusCode::SERVICE_UNAVAILABLE.as_u16());
    Ok(answer.map(|answer| reader.respond(parts, answer)))
}

/// Builds the request for the first page. A resume id in the query string moves to the `Last-Event-ID` header. The
/// other SSE options are dropped, because this node applies them.
fn first_query(app: &App, parts: &request::Parts, options: &Options<'_>) -> Result<Query, Problem> {
    let mut query = query_of(app, parts);
    let target = format!("{}?{}", parts.uri.path(), options.other_parameters());
    query.target = with_row_filter(&target, parts);
    if let Some(id) = &options.last_event_id
        && id.parameter.is_some()
    {
        if !super::id::has_unknown_shard(&id.text, app.router.shards()) {
            super::parse_id(app, id)?;
        }
        let header = LAST_EVENT_ID.as_str().to_owned();
        query.headers.retain(|(name, _)| *name != header);
        query.headers.push((header, id.text.clone().into_bytes()));
    }
    Ok(query)
}

struct Reader {
    app: Arc<App>,
    query: Query,
    destination: QueryTarget,
    /// The id to resume from.
    resume_id: String,
    /// The first page, fetched before the response began.
    first: Bytes,
    checkpoints: bool,
    stream_slot: StreamSlot,
}

impl Reader {
    fn new(
        app: &Arc<App>,
        connection: &ConnectionState,
        parts: &request::Parts,
        options: &Options<'_>,
        destination: QueryTarget,
    ) -> Result<Self, Box<Problem>> {
        Ok(Self {
            app: Arc::clone(app),
            query: first_query(app, parts, options)?,
            destination,
            resume_id: String::new(),
            first: Bytes::new(),
            checkpoints: options.checkpoints,
            stream_slot: StreamSlot::take(app, connection)?,
        })
    }

    /// Opens the stream with its first page, or passes on the member's refusal.
    fn respond(mut self, parts: &request::Parts, answer: QueryResponse) -> Response<Body> {
        if answer.status != StatusCode::OK.as_u16() {
            return reply_of(answer).map(Body::new);
        }
        self.first = self.take(answer);
        sse::respond(&parts.method, self)
    }

    /// Advances the cursor past a page, and returns its body.
    fn take(&mut self, answer: QueryResponse) -> Bytes {
        let resume_id = answer
            .headers
            .iter()
            .find(|(name, _)| name == RESUME_ID.as_str());
        if let Some((_, resume_id)) = resume_id {
            self.resume_id = String::from_utf8_lossy(resume_id).into_owned();
            let wait = LONG_POLL_TIMEOUT.as_millis().to_string().into_bytes();
            self.query.headers = vec![
                (LAST_EVENT_ID.as_str().to_owned(), resume_id.clone()),
                (PAGE_WAIT.as_str().to_owned(), wait),
            ];
        }
        answer.body
    }
}

impl sse::Reader for Reader {
    fn stream_slot(&self) -> &StreamSlot {
        &self.stream_slot
    }

    async fn next(&mut self) -> Option<Bytes> {
        if !self.first.is_empty() {
            return Some(std::mem::take(&mut self.first));
        }
        while !self.stream_slot.is_over() {
            if self.stream_slot.heartbeat_due() {
                return Some(sse::heartbeat(Some(&self.resume_id), self.checkpoints));
            }
            self.query.since = Instant::now();
            self.query.deadline = self.query.since + LONG_POLL_TIMEOUT + RESPONSE_MARGIN;
            let mut asked = None;
            let fetch = async { asked = Some(ask(&self.app, &self.query, self.destination).await) };
            if self.stream_slot.wait(fetch).await == Wakeup::Heartbeat {
                return Some(sse::heartbeat(Some(&self.resume_id), self.checkpoints));
            }
            // On failure the stream ends, and the client reconnects with its last id.
            let (_, answer) = asked?.ok()?;
            if answer.status != StatusCode::OK.as_u16() {
                return None;
            }
            let piece = self.take(answer);
            if !piece.is_empty() {
                return Some(piece);
            }
        }
        None
    }
}
