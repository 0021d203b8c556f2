//! `GET /v1/aggregates/{type}/{id}/watch`: an aggregate's current state and then its changes, as
//! server-sent events.
//!
//! States are replayed from committed events in the journal. So, unlike a fresh read, a watch activates no actor and
//! needs no `Phalanx-Justification` header. Updates for a slow watcher are coalesced: the next message lists several
//! events and the state after the last of them. Invariant: a message's `id` has the sequence number of the last event
//! that the watcher knows of; each later event is named in exactly one message, in order.
//!
//! A restore uses sequence numbers again, so the id also has the checksum of that event's record (`8.483920`).

mod hub;
mod shared;
mod shown;

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use bytes::{BufMut as _, Bytes, BytesMut};
use http::request;
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::replay::history::HistoryPage;
use phalanx_actors::request::StateView;
use phalanx_actors::runtime::audience::Audience;
use tokio::time::Instant;

pub(crate) use self::hub::Hub;
pub(crate) use self::shared::SharedReads;
use phalanx_auth::Need;
use phalanx_base::util::Backoff;

use self::hub::Subscription;
use self::shared::Key;
use self::shown::{ClientState, hash_of};
use super::events::{no_feed, no_reachable_replica, unreadable};
use crate::api::Endpoint;
use crate::api::access::audience::{Recipient, state_at};
use crate::api::access::failures;
use crate::api::app::App;
use crate::api::extract::{AggregatePath, AppState, Connection};
use crate::api::positions::{Checksum, Checksums, other_history};
use crate::api::sse::{self, LastEventId, StreamSlot, Wakeup};
use crate::api::{access, roles};
use crate::request::query;
use crate::request::trace::new_trace_id;
use crate::response::answers::timed_out;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::render::{put_identity, put_number};
use crate::routes::operation::{Response, Tag};
use crate::routes::{NodeRole, Permission};

/// The most events per message.
const MAX_EVENTS: usize = 256;
/// The most stored event bytes per message.
const MAX_BYTES: usize = 256 << 10;
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(5));
/// The delay between sending the initial state and one extra poll for events. That poll finds an event that reached
/// this node before the watch began, and so triggers no notification, but is missing from the leader's initial state.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
/// How long to wait for the leader to reach a client's `Last-Event-ID`.
const ID_AHEAD_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/aggregates/{type}/{id}/watch", answer)
            .access(Permission::Read, NodeRole::Gateway)
            .describe("watchState", Tag::AGGREGATES, "Stream an aggregate's state")
            .details(
                "An endless stream. The first message, `state`, contains the current state. Each `change` message \
                 lists the events since the previous message, and contains the resulting state. Unlike a fresh read, \
                 this needs no justification, because states are replayed from committed events. A keepalive comment is \
                 sent every 15 seconds. An erasure ends the stream with an `error`.",
            )
            .specialized_as("watch")
            .parameters(sse::resume_parameters())
            .response(Response::text("text/event-stream", "Messages with the aggregate's state."))
            .problems(&[400, 404, 409, 410, 500, 503]),
    ]
}

async fn answer(
    State(app): AppState,
    Extension(connection): Connection,
    AggregatePath(stream): AggregatePath,
    parts: request::Parts,
) -> Result<http::Response<Body>, Box<Problem>> {
    roles::require_membership(&app)?;
    let options = sse::Options::read(&parts)?;
    let [] = query::parse(Some(&options.route_parameters()), [])?;
    let known = options.last_event_id.as_ref().map(parse_id).transpose()?;
    let hub = app.hub.as_ref().ok_or_else(no_feed)?;
    let shard = stream.shard_in(app.router.layout());
    if is_unreadable(&app, shard).await {
        return Err(Box::new(no_reachable_replica(&[shard])));
    }
    let stream_slot = StreamSlot::take(&app, &connection)?;
    // Subscribe before reading, so that no event in between is missed.
    let subscription = hub.subscribe(shard, &stream);
    let since = Instant::now();
    let limit = app.limits.request_timeout();
    let history = Need::History(stream.aggregate_type(), Some(stream.id()));
    let may_see_past = access::may(&app, &parts, history);
    let recipient = Recipient::new(&app, &parts);
    let audience = recipient.audience(&app, &stream);
    let changed = "the policy or the aggregate's code has just changed; retry the request";
    let audience = audience.ok_or_else(|| Problem::new(Code::NotReady, changed))?;
    let begun = Box::pin(begin(&app, &stream, &audience, known, may_see_past));
    let begun = tokio::time::timeout(limit, begun).await;
    let begun = begun.map_err(|_| timed_out(false, limit))?;
    let (seen, first) = begun?;
    let poll_delay = if first.is_some() {
        RECHECK_DELAY
    } else {
        Duration::ZERO
    };
    let hash = first.as_ref().map(|it| it.state_hash);
    let shown = Box::pin(ClientState::new(&app, &stream, &audience, hash, seen)).await;
    let watcher = Watcher {
        app: Arc::clone(&app),
        shown,
        recipient,
        stream,
        subscription,
        since,
        seen,
        first: first.map(|it| it.message),
        poll_at: Some(Instant::now() + poll_delay),
        backoff: RETRY_BACKOFF,
        ended: false,
        stream_slot,
    };
    Ok(sse::respond(&parts.method, watcher))
}

/// Whether no replica of the shard is reachable.
async fn is_unreadable(app: &App, shard: ShardId) -> bool {
    let Some(feed) = app.feed.as_deref() else {
        return false;
    };
    !unreadable(feed, |found| *found == shard).await.is_empty()
}

/// Reads `sequence` or `sequence.checksum`.
fn parse_id(id: &LastEventId) -> Result<(u64, Option<Checksum>), Problem> {
    let malformed = || {
        id.malformed("the last event id must be the id of a watch's message, or a sequence number")
    };
    let (digits, checksum) = match id.text.split_once('.') {
        Some((digits, suffix)) => (digits, Some(Checksum::parse(suffix).ok_or_else(malformed)?)),
        None => (id.text.as_str(), None),
    };
    let plain = digits.bytes().all(|b| b.is_ascii_digit());
    let number = digits.parse().ok().filter(|number| plain && *number > 0);
    Ok((number.ok_or_else(malformed)?, checksum))
}

/// The id of the message that shows this state.
async fn id_of(app: &App, view: &StateView) -> Result<String, Problem> {
    let checksum = checksum_at(app, view.position).await?;
    Ok(format!("{}.{checksum}", view.sequence_number))
}

/// Waits for the record at `position` to reach this node, and returns its checksum.
async fn checksum_at(app: &App, position: Position) -> Result<Checksum, Problem> {
    let deadline = Instant::now() + app.limits.answer_within();
    Checksums::new(app).at(position, deadline).await
}

/// Returns the sequence number from which the watch starts, and the initial `state` message. There is no such message
/// if the client resumes from the id `known` and can continue from the state that it already has.
async fn begin(
    app: &App,
    stream: &StreamName,
    audience: &Audience,
    known: Option<(u64, Option<Checksum>)>,
    may_see_past: bool,
) -> Result<(u64, Option<Change>), Problem> {
    let mut sequence = u64::MAX;
    if let Some((known, checksum)) = known {
        let resumed = resume(app, stream, audience, known).await?;
        if let Some(claimed) = checksum {
            let position = state_at(app, stream, audience, known).await?.position;
            if claimed != checksum_at(app, position).await? {
                return Err(other_history(position));
            }
        }
        let missed = |limit| read(app, stream, known.saturating_add(1), limit);
        if audience.must_present && missed(1).await?.events.is_empty() {
            // Resend the state, because the type's `present` function or the caller's roles may have changed.
            sequence = known;
        } else if may_see_past || missed(MAX_EVENTS).await?.next_sequence.is_none() {
            // A resumed watch sends the state after each page of missed events. With several pages, that reveals
            // past states, which needs the `history:` permission. A client without it gets the current state instead.
            return Ok(resumed);
        }
    }
    let view = state_at(app, stream, audience, sequence).await?;
    let id = id_of(app, &view).await?;
    let first = Change {
        sequence_number: view.sequence_number,
        state_hash: hash_of(&view),
        message: app.buffers.answer(state_message(&id, &view))?,
    };
    Ok((view.sequence_number, Some(first)))
}

async fn resume(
    app: &App,
    stream: &StreamName,
    audience: &Audience,
    known: u64,
) -> Result<(u64, Option<Change>), Problem> {
    let deadline = Instant::now() + ID_AHEAD_TIMEOUT;
    loop {
        if !read(app, stream, known, 1).await?.events.is_empty() {
            return Ok((known, None));
        }
        // The history has no event at or after `known`, but it omits events that upcasters drop. The state's
        // sequence number counts those too, so check it as well.
        let current = state_at(app, stream, audience, u64::MAX)
            .await?
            .sequence_number;
        if current >= known {
            return Ok((known, None));
        }
        if Instant::now() >= deadline {
            let detail = format!(
                "the id {known} is ahead of the aggregate, which is at sequence number {current}: it \
                 comes from another cluster, or this cluster was restored to an earlier state"
            );
            let problem = Problem::new(Code::PositionUnknown, detail);
            return Err(problem.with("current_sequence_number", current));
        }
        tokio::time::sleep(RETRY_BACKOFF.peek()).await;
    }
}

async fn read(
    app: &App,
    stream: &StreamName,
    from: u64,
    limit: usize,
) -> Result<HistoryPage, Problem> {
    let within = app.limits.answer_within();
    let router = &app.router;
    let page = router.history(stream, from, limit, MAX_BYTES, within).await;
    Ok(page?)
}

/// One client's watch of one aggregate.
struct Watcher {
    app: Arc<App>,
    stream: StreamName,
    subscription: Subscription,
    /// When the watch began.
    since: Instant,
    /// The sequence number of the last event that the client has been told about.
    seen: u64,
    shown: ClientState,
    recipient: Recipient,
    first: Option<Bytes>,
    /// When to poll for events even without a notification.
    poll_at: Option<Instant>,
    backoff: Backoff,
    ended: bool,
    stream_slot: StreamSlot,
}

impl sse::Reader for Watcher {
    fn stream_slot(&self) -> &StreamSlot {
        &self.stream_slot
    }

    async fn next(&mut self) -> Option<Bytes> {
        if let Some(first) = self.first.take() {
            return Some(first);
        }
        while !self.ended && !self.stream_slot.is_over() {
            if self.stream_slot.heartbeat_due() {
                return self.beat().await;
            }
            if self.is_due() {
                let key = Key {
                    stream: self.stream.clone(),
                    seen: self.seen,
                    audience: self.recipient.audience(&self.app, &self.stream)?,
                    revisions: self.shown.revisions(&self.app, &self.stream),
                };
                let polled = Box::pin(self.app.watch_reads.next(&self.app, key, self.since));
                let polled = self.stream_slot.unless_stopping(polled).await?;
                if let Some(piece) = self.handle_poll(polled) {
                    return Some(piece);
                }
                continue;
            }
            if self.shown.is_due(&self.app, &self.stream) {
                let audience = self.recipient.audience(&self.app, &self.stream)?;
                let check = self
                    .shown
                    .check(&self.app, &self.stream, &audience, self.seen);
                match self.stream_slot.unless_stopping(Box::pin(check)).await? {
                    Ok(Some(message)) => return Some(message),
                    Err(problem) if !problem.is_retryable() => {
                        return self.handle_poll(Err(problem));
                    }
                    Ok(None) | Err(_) => continue,
                }
            }
            if self.wait().await == Wakeup::Heartbeat {
                return self.beat().await;
            }
        }
        None
    }
}

impl Watcher {
    fn is_due(&self) -> bool {
        let notified = self.backoff.failures() == 0 && self.subscription.newest() > self.seen;
        notified || self.poll_at.is_some_and(|at| at <= Instant::now())
    }

    async fn wait(&mut self) -> Wakeup {
        let (poll_at, seen, failing) = (self.poll_at, self.seen, self.backoff.failures() > 0);
        let (subscription, ended) = (&mut self.subscription, &mut self.ended);
        let due = async {
            match poll_at {
                Some(at) => tokio::time::sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        let notified = async {
            if failing {
                std::future::pending::<()>().await;
            }
            *ended = !subscription.wait_for_event_after(seen).await;
        };
        let deployed = self.shown.wait(&self.app, &self.stream);
        self.stream_slot
            .wait(async {
                tokio::select! {
                    () = due => {}
                    () = notified => {}
                    () = deployed => {}
                }
            })
            .await
    }

    /// A heartbeat; `None` if no replica of the shard is reachable, so that the client tries another node.
    async fn beat(&self) -> Option<Bytes> {
        let shard = self.stream.shard_in(self.app.router.layout());
        let here = !is_unreadable(&self.app, shard).await;
        here.then(|| sse::heartbeat(None, false))
    }

    /// Handles a poll's result; returns the message to send, if any.
    fn handle_poll(&mut self, polled: Result<Option<Change>, Problem>) -> Option<Bytes> {
        match polled {
            Ok(Some(change)) => {
                self.shown.hash = Some(change.state_hash);
                self.seen = change.sequence_number;
                // More events may remain than fit in one message.
                self.poll_at = self.poll_at.map(|_| Instant::now());
                self.backoff.reset();
                self.app.metrics.streamed.increment(1);
                Some(change.message)
            }
            Ok(None) if self.subscription.newest() <= self.seen => {
                self.poll_at = None;
                self.backoff.reset();
                None
            }
            // The feed has an event that is not yet readable at the leader.
            Ok(None) => {
                self.pause();
                None
            }
            Err(problem) if problem.is_retryable() => {
                self.pause();
                None
            }
            Err(problem) => {
                let problem = problem.involving([self.stream.aggregate_type()]);
                let is_operator = self.recipient.is_operator(&self.app);
                let error = failures::summary(&self.app, problem, is_operator, &new_trace_id());
                self.ended = true;
                let mut out = BytesMut::new();
                sse::put_problem(&mut out, &error);
                Some(out.freeze())
            }
        }
    }

    fn pause(&mut self) {
        self.poll_at = Some(Instant::now() + self.backoff.next());
    }
}

/// A rendered message, with the sequence number and hash of its state.
#[derive(Clone)]
struct Change {
    sequence_number: u64,
    state_hash: u64,
    message: Bytes,
}

/// The events after `seen` and the resulting state; `None` if there are none.
async fn change(
    app: &App,
    stream: &StreamName,
    audience: &Audience,
    seen: u64,
) -> Result<Option<Change>, Problem> {
    let page = read(app, stream, seen + 1, MAX_EVENTS).await?;
    let Some(last) = page.events.last().map(|event| event.sequence_number) else {
        return Ok(None);
    };
    let within = app.limits.answer_within();
    let found = app
        .router
        .read_past_for(stream, last, audience, within)
        .await;
    let Some(view) = found?.filter(|view| view.sequence_number == last) else {
        return Ok(None);
    };
    let id = id_of(app, &view).await?;
    Ok(Some(Change {
        sequence_number: last,
        state_hash: hash_of(&view),
        message: app.buffers.answer(change_message(&id, &view, &page))?,
    }))
}

fn state_message(id: &str, view: &StateView) -> Bytes {
    let mut out = start_message("state", id, view);
    put_state(&mut out, view);
    out.freeze()
}

fn change_message(id: &str, view: &StateView, page: &HistoryPage) -> Bytes {
    let mut out = start_message("change", id, view);
    out.put_slice(b",\"events\":[");
    for (at, event) in page.events.iter().enumerate() {
        if at > 0 {
            out.put_u8(b',');
        }
        out.put_slice(b"{\"type\":\"");
        out.put_slice(event.event_type.as_bytes());
        out.put_slice(b"\",\"sequence_number\":");
        put_number(&mut out, event.sequence_number);
        out.put_u8(b'}');
    }
    out.put_u8(b']');
    put_state(&mut out, view);
    out.freeze()
}

fn start_message(kind: &str, id: &str, view: &StateView) -> BytesMut {
    let mut out = BytesMut::with_capacity(512 + view.state.get().len());
    sse::put_line(&mut out, b"event: ", kind);
    sse::put_line(&mut out, b"id: ", id);
    out.put_slice(b"data: ");
    put_identity(&mut out, &view.stream, view.sequence_number, view.position);
    out
}

fn put_state(out: &mut BytesMut, view: &StateView) {
    out.put_slice(b",\"state\":");
    out.put_slice(view.state.get().as_bytes());
    out.put_slice(b"}\n\n");
}
