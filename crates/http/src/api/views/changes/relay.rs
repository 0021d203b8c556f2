//! Relays a change stream from another member.
//!
//! It keeps one reader's cursor and requests the next page when the client has taken the previous
//! one. Pages are opaque. Invariant: the cursor advances with each delivered page, so whichever
//! member is asked next continues from there or sends a reset.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::{Response, StatusCode, request};
use phalanx_cluster::protocol::QueryResponse;
use phalanx_cluster::remote::queries::{Query, QueryTarget};
use tokio::time::Instant;

use crate::api::app::App;
use crate::api::query_proxy::{PAGE_WAIT, PLACE, ask, query_of, reply_of, with_row_filter};
use crate::api::sse::{self, LAST_EVENT_ID, Options, Ticket, Woken};
use crate::api::views::source::ask_for_whole;
use crate::request::connection_state::ConnectionState;
use crate::response::problem::Problem;

/// For how long a member may have nothing to tell.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// What its answer may take beyond that.
const RESPONSE_MARGIN: Duration = Duration::from_secs(2);

/// Answers with a stream, or with what the member says against it.
pub(crate) async fn answer(
    app: &Arc<App>,
    connection: &ConnectionState,
    parts: &request::Parts,
    options: &Options<'_>,
    whom: QueryTarget,
) -> Result<Response<Body>, Box<Problem>> {
    let reader = Reader::new(app, connection, parts, options, whom)?;
    let (_, answer) = ask(app, &reader.query, whom).await?;
    Ok(reader.respond(parts, answer))
}

/// The same from a member whose rows are whole; `None` if none of them answers.
pub(crate) async fn from_whole(
    app: &Arc<App>,
    connection: &ConnectionState,
    parts: &request::Parts,
    options: &Options<'_>,
) -> Result<Option<Response<Body>>, Box<Problem>> {
    let reader = Reader::new(app, connection, parts, options, QueryTarget::Any)?;
    let answer = ask_for_whole(app, &reader.query).await;
    let answer = answer.filter(|it| it.status != StatusCode::SERVICE_UNAVAILABLE.as_u16());
    Ok(answer.map(|answer| reader.respond(parts, answer)))
}

/// The client's request with its id in the header and without the stream's options in the query, where
/// an older member would take them for filters.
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
    whom: QueryTarget,
    /// Where the reader stands, as an id.
    place: String,
    /// The piece that came before the stream was opened.
    first: Bytes,
    checkpoints: bool,
    ticket: Ticket,
}

impl Reader {
    fn new(
        app: &Arc<App>,
        connection: &ConnectionState,
        parts: &request::Parts,
        options: &Options<'_>,
        whom: QueryTarget,
    ) -> Result<Self, Box<Problem>> {
        Ok(Self {
            app: Arc::clone(app),
            query: first_query(app, parts, options)?,
            whom,
            place: String::new(),
            first: Bytes::new(),
            checkpoints: options.checkpoints,
            ticket: Ticket::take(app, connection)?,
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

    /// Goes to the place behind a piece.
    fn take(&mut self, answer: QueryResponse) -> Bytes {
        let place = answer
            .headers
            .iter()
            .find(|(name, _)| name == PLACE.as_str());
        if let Some((_, place)) = place {
            self.place = String::from_utf8_lossy(place).into_owned();
            let wait = LONG_POLL_TIMEOUT.as_millis().to_string().into_bytes();
            self.query.headers = vec![
                (LAST_EVENT_ID.as_str().to_owned(), place.clone()),
                (PAGE_WAIT.as_str().to_owned(), wait),
            ];
        }
        answer.body
    }
}

impl sse::Reader for Reader {
    fn ticket(&self) -> &Ticket {
        &self.ticket
    }

    async fn next(&mut self) -> Option<Bytes> {
        if !self.first.is_empty() {
            return Some(std::mem::take(&mut self.first));
        }
        while !self.ticket.is_over() {
            if self.ticket.beats() {
                return Some(sse::heartbeat(Some(&self.place), self.checkpoints));
            }
            self.query.since = Instant::now();
            self.query.deadline = self.query.since + LONG_POLL_TIMEOUT + RESPONSE_MARGIN;
            let mut asked = None;
            let news = async { asked = Some(ask(&self.app, &self.query, self.whom).await) };
            if self.ticket.wait(news).await == Woken::Beat {
                return Some(sse::heartbeat(Some(&self.place), self.checkpoints));
            }
            // A client that is told nothing more comes back with its place.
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
