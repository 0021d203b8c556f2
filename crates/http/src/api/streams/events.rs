//! `GET /v1/events`: an endless stream of the committed events of all shards, or of selected ones.
//!
//! Each server-sent event is one CloudEvent, in order within a shard. The server buffers nothing ahead for a
//! client: it keeps one cursor per shard, and reads the journal only once the client has taken the previous chunk.
//! Unselected shards are never read or waited for.
//!
//! Invariant: an event's `id` records the client's position in every selected shard, so resuming from that id
//! neither skips nor repeats events.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::FutureExt as _;
use futures_util::future::select_all;
use http::request;
use phalanx_actors::format::record::Record;
use phalanx_actors::modules::RuleError;
use phalanx_actors::names::{Position, ShardId};
use phalanx_actors::replay::history::{RecordedEvent, parts};
use phalanx_actors::replay::ports::{Feed, FeedCursor};
use phalanx_projection::REPLICA_MOVE_TIMEOUT;
use tokio::time::Instant;

use super::event_id::{self, IdError, Seen};
use super::selection::{self, Selection};
use crate::api::Endpoint;
use crate::api::access::{self, EventFilter, failures};
use crate::api::aggregates::history::put_event;
use crate::api::app::App;
use crate::api::export::wait_for_missed_erasures;
use crate::api::extract::{AppState, Connection};
use crate::api::positions::{
    CHECKSUM_TIMEOUT, Checksum, Checksums, other_history, require_reached, require_resumable,
};
use crate::api::sse::{self, StreamSlot, Wakeup};
use crate::request::query;
use crate::request::trace::new_trace_id;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::routes::operation::{Response, Tag, query, string};
use crate::routes::{NodeRole, Permission};
/// Stored bytes to read from one shard before moving to the next.
const READ_BYTES: usize = 64 << 10;
/// The target size of a chunk.
const PIECE_BYTES: usize = 64 << 10;
/// Replaces a journal error for callers who may read only some aggregates. The real error could name an aggregate
/// that they may not read.
pub(crate) const UNREADABLE_JOURNAL: &str =
    "failed to read the journal; the node's log has the reason";
const ENGINE_RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let after = "Where to begin: `start` (the default), `now`, or comma-separated positions, one for \
        each shard. A shard that is not named begins at its start.";
    vec![
        Endpoint::get("/v1/events", answer)
            .access(Permission::Events, NodeRole::Events)
            .describe("followEvents", Tag::EVENTS, "Stream the committed events of all shards")
            .details(
                "An endless stream. A client that reconnects with the last `id` neither misses nor repeats an \
                 event. A keepalive comment is sent every 15 seconds. A caller receives only the events of \
                 aggregates that it may read. Consumers can divide the stream with `shards`. A message's `id` can \
                 be used to resume any subset of its stream's shards. To resume the shards of several streams \
                 together, join their last `id` values with commas.",
            )
            .parameters([
                query("after", after, string()),
                selection::parameter(),
                query("aggregate_type", "Only these types, comma-separated.", string()),
                query("event_type", "Only these events, comma-separated.", string()),
            ])
            .parameters(sse::resume_parameters())
            .response(Response::text("text/event-stream", "Each message is a CloudEvent in JSON."))
            .problems(&[400, 409, 503]),
    ]
}

async fn answer(
    State(app): AppState,
    Extension(connection): Connection,
    parts: request::Parts,
) -> Result<http::Response<Body>, Box<Problem>> {
    let names = ["after", "aggregate_type", "event_type"];
    let options = sse::Options::read(&parts)?;
    let (selection, parameters) =
        Selection::take(&options.route_parameters(), app.router.shards())?;
    let [after, aggregate_type, event_type] = query::parse(Some(&parameters), names)?;
    let feed = app.feed.clone().ok_or_else(no_feed)?;
    let types = split_list(aggregate_type.as_deref());
    if let Some(unknown) = types
        .iter()
        .find(|t| app.router.current_types().get(t).is_none())
    {
        let detail = format!("this node has no aggregate type `{unknown}`; /v1/types lists them");
        return Err(Box::new(
            Problem::query("aggregate_type", detail).by_local_modules(),
        ));
    }
    let events = split_list(event_type.as_deref());
    check_events(&app, &types, &events)?;
    let sent = options.last_event_id.as_ref();
    let from = sent.map(|id| &*id.text).or(after.as_deref());
    let from = from.unwrap_or("start");
    check_shards(from, app.router.shards())?;
    if from == "now" {
        feed.look_around_at(selection.shards()).await;
    }
    let mut start = seen(&app, &*feed, from, &selection).map_err(|error| match sent {
        Some(id) => id.malformed(&error.to_string()),
        None => Problem::query("after", error.to_string()),
    })?;
    let unreadable = unreadable(&*feed, |shard| selection.contains(*shard)).await;
    if !unreadable.is_empty() {
        return Err(Box::new(no_reachable_replica(&unreadable)));
    }
    let stream_slot = StreamSlot::take(&app, &connection)?;
    let deadline = Instant::now() + app.limits.answer_within();
    wait_for_missed_erasures(&app, selection.shards(), deadline).await?;
    verify(&app, &selection, &mut start).await?;
    let reader = Reader {
        app: Arc::clone(&app),
        feed,
        cursors: (0..)
            .zip(&start)
            .filter(|(shard, _)| selection.contains(*shard))
            .map(|(shard, seen)| FeedCursor::after(shard, seen.whole()))
            .collect(),
        selection,
        seen: start,
        filter: EventFilter::new(&parts, &types),
        is_operator: access::is_operator(&app, &parts),
        types,
        events,
        checkpoints: options.checkpoints,
        turn: 0,
        has_sent_start_id: false,
        ended: false,
        awaits_engine: false,
        stream_slot,
    };
    Ok(sse::respond(&parts.method, reader))
}

/// Refuses an event id that has a position and checksum for a shard that does not exist here: another cluster issued
/// it. An unknown shard without a checksum is probably a typo, so it passes here and is later reported as malformed.
fn check_shards(list: &str, shards: u32) -> Result<(), Problem> {
    let mut places = event_id::elements(list).filter_map(Seen::parse);
    match places.find(|(shard, seen)| *shard >= shards && seen.checksum.is_some()) {
        Some((shard, Seen { number, .. })) => Err(other_history(Position { shard, number })),
        None => Ok(()),
    }
}

/// Checks that the positions match this cluster's log, and adds the checksums that are missing.
async fn verify(app: &App, selection: &Selection, start: &mut [Seen]) -> Result<(), Problem> {
    let deadline = Instant::now() + app.limits.answer_within();
    let mut checksums = Checksums::new(app);
    for (shard, seen) in (0..).zip(&*start) {
        if !selection.contains(shard) {
            continue;
        }
        let number = seen.number;
        let position = Position { shard, number };
        match seen.checksum {
            Some(_) => require_resumable(app, position, deadline).await?,
            None => require_reached(app, position, deadline).await?,
        }
        if let Some(claimed) = seen.checksum
            && !claimed.matches(checksums.at(position, deadline).await?)
        {
            return Err(other_history(position));
        }
    }
    let deadline = deadline.min(Instant::now() + CHECKSUM_TIMEOUT);
    for (shard, seen) in (0..).zip(start) {
        let number = seen.number;
        if number > 0 && seen.checksum.is_none() {
            let position = Position { shard, number };
            seen.checksum = checksums.at(position, deadline).await.ok();
        }
    }
    Ok(())
}

pub(crate) fn no_feed() -> Problem {
    Problem::new(Code::NotReady, "this node has no event feed")
}

/// The shards that satisfy `matters` and have no reachable replica. Waits up to `REPLICA_MOVE_TIMEOUT` before
/// reporting any, because a replica may just have moved to another node.
pub(crate) async fn unreadable(
    feed: &dyn Feed,
    matters: impl Fn(&ShardId) -> bool,
) -> Vec<ShardId> {
    let began = Instant::now();
    loop {
        let mut shards = feed.unreadable_shards();
        shards.retain(&matters);
        if shards.is_empty() || began.elapsed() >= REPLICA_MOVE_TIMEOUT {
            return shards;
        }
        for shard in shards {
            // Called for its side effect: the feed starts following the shard, which makes it readable.
            feed.committed_position(shard);
        }
        tokio::time::sleep(REPLICA_MOVE_TIMEOUT / 75).await;
    }
}

/// The 503 for shards without a reachable replica.
pub(crate) fn no_reachable_replica(shards: &[ShardId]) -> Problem {
    let detail = format!("no member with a replica of the shards {shards:?} is reachable");
    Problem::new(Code::NotReady, detail)
}

/// Refuses an event name that no selected type has, since it would never match.
pub(super) fn check_events(app: &App, types: &[String], events: &[String]) -> Result<(), Problem> {
    let wanted = |name: &str| types.is_empty() || types.iter().any(|t| t == name);
    let known = app.router.current_types();
    let has = |event: &String| {
        let mut types = known.iter().filter(|t| wanted(t.name));
        types.any(|t| t.events.iter().any(|e| e.name == *event))
    };
    match events.iter().find(|event| !has(event)) {
        None => Ok(()),
        Some(unknown) => {
            let detail = format!("there is no event `{unknown}`; /v1/types lists the event types");
            Err(Problem::query("event_type", detail).by_local_modules())
        }
    }
}

/// Splits a comma-separated list.
fn split_list(list: Option<&str>) -> Vec<String> {
    let list = list.unwrap_or_default().split(',');
    let words = list.filter(|word| !word.is_empty());
    words.map(str::to_owned).collect()
}

/// The start positions that `from` denotes, indexed by shard.
fn seen(
    app: &App,
    feed: &dyn Feed,
    from: &str,
    selection: &Selection,
) -> Result<Vec<Seen>, IdError> {
    match from {
        "start" => Ok(event_id::by_shard(selection, |_| Seen::default())),
        // Use the last position that this node has acknowledged, if that is later than the feed's: the feed can
        // briefly lag behind acknowledged commands.
        "now" => Ok(event_id::by_shard(selection, |shard| {
            let committed = feed.committed_position(shard);
            Seen::all(committed.max(app.router.released_position(shard)))
        })),
        id => event_id::read(id, selection),
    }
}

/// One client's cursors and filters.
struct Reader {
    app: Arc<App>,
    feed: Arc<dyn Feed>,
    selection: Selection,
    /// One for each selected shard.
    cursors: Vec<FeedCursor>,
    /// The client's position in each shard. The shard's cursor may be further ahead within the same record.
    seen: Vec<Seen>,
    /// `None` if the client may read all requested aggregates.
    filter: Option<EventFilter>,
    is_operator: bool,
    types: Vec<String>,
    events: Vec<String>,
    checkpoints: bool,
    /// The index of the cursor to read first. It rotates, so that a busy shard cannot starve the others.
    turn: usize,
    /// Whether the opening heartbeat was sent. It carries the start position as its id, so that a client that
    /// disconnects before the first event can resume.
    has_sent_start_id: bool,
    ended: bool,
    /// The module engine was unavailable; the record is retried after a pause.
    awaits_engine: bool,
    stream_slot: StreamSlot,
}

impl sse::Reader for Reader {
    fn stream_slot(&self) -> &StreamSlot {
        &self.stream_slot
    }

    async fn next(&mut self) -> Option<Bytes> {
        if !std::mem::replace(&mut self.has_sent_start_id, true) {
            return Some(self.heartbeat());
        }
        while !self.ended && !self.stream_slot.is_over() {
            if self.stream_slot.heartbeat_due() {
                return self.beat().await;
            }
            if std::mem::take(&mut self.awaits_engine) {
                tokio::time::sleep(ENGINE_RETRY_INTERVAL).await;
            }
            let mut piece = BytesMut::new();
            let moved = self.read(&mut piece).await;
            if !piece.is_empty() {
                return Some(piece.freeze());
            }
            if moved {
                // Every event was filtered out. Yield, so that a long run of such events cannot starve other tasks.
                tokio::task::yield_now().await;
                continue;
            }
            let more = more(&*self.feed, &self.cursors);
            if self.stream_slot.wait(more).await == Wakeup::Heartbeat {
                return self.beat().await;
            }
        }
        None
    }
}

impl Reader {
    /// Reads each shard at most once, until the chunk is full; returns whether any record was read.
    async fn read(&mut self, piece: &mut BytesMut) -> bool {
        let mut moved = false;
        for _ in 0..self.cursors.len() {
            let turn = self.turn;
            self.turn = (self.turn + 1) % self.cursors.len();
            moved |= self.read_shard(turn, piece).await;
            if self.ended || piece.len() >= PIECE_BYTES {
                break;
            }
        }
        moved
    }

    async fn read_shard(&mut self, turn: usize, piece: &mut BytesMut) -> bool {
        let Some(cursor) = self.cursors.get_mut(turn) else {
            return false;
        };
        let shard = cursor.shard() as usize;
        if self.feed.committed_position(cursor.shard()) <= cursor.position() {
            return false;
        }
        let records = match self.feed.fetch_committed(cursor, READ_BYTES).await {
            Ok(records) => records,
            Err(error) => {
                self.fail(piece, &error.to_string());
                return true;
            }
        };
        let router = self.app.router.clone();
        for record in &records {
            let _turn = router.turn_to_read(record).await;
            match self.put_record(shard, record, piece) {
                Ok(()) => continue,
                Err(RuleError::Unavailable(_)) => {
                    let cursor = &mut self.cursors[turn];
                    *cursor = FeedCursor::after(cursor.shard(), record.first_position - 1);
                    self.awaits_engine = true;
                }
                Err(error) => self.fail_at(shard, record, piece, &error.to_string()),
            }
            break;
        }
        !records.is_empty()
    }

    fn put_record(
        &mut self,
        shard: usize,
        record: &Record,
        piece: &mut BytesMut,
    ) -> Result<(), RuleError> {
        let seen = self.seen.get(shard).copied().unwrap_or_default();
        let kind = record.stream.aggregate_type();
        let wanted = self.types.is_empty() || self.types.iter().any(|t| t == kind);
        // Check permissions before decoding, because a decoding error would reveal the record's aggregate to the
        // caller.
        let wanted = wanted && (self.filter.as_mut()).is_none_or(|it| it.allows(&record.stream));
        // Skip unregistered types: they are not part of the domain.
        let types = wanted.then(|| self.app.router.current_types());
        if let Some(types) = types.filter(|it| it.get(kind).is_some()) {
            let shard_id = u32::try_from(shard).unwrap_or(u32::MAX);
            let events = types.read_events(shard_id, record)?;
            let mut rest = parts(&events).peekable();
            while let Some((part, event)) = rest.next() {
                let more = rest.peek().is_some_and(|(part, _)| *part > 0);
                if !seen.covers(event.position.number, part) {
                    self.put(shard, record, (part, event), more, piece);
                }
            }
        }
        if let Some(seen) = self.seen.get_mut(shard) {
            seen.pass(record);
        }
        Ok(())
    }

    /// Advances the client's position, and appends the event to `piece` unless its type is filtered out. An upcaster
    /// can split one stored event into several parts; `more` is true if further parts follow this one.
    fn put(
        &mut self,
        shard: usize,
        record: &Record,
        (part, event): (usize, &RecordedEvent),
        more: bool,
        piece: &mut BytesMut,
    ) {
        if let Some(seen) = self.seen.get_mut(shard) {
            *seen = Seen {
                number: event.position.number,
                parts: if more { part + 1 } else { 0 },
                checksum: Some(Checksum::of(record)),
            };
        }
        let wanted = self.events.is_empty() || self.events.iter().any(|e| *e == event.event_type);
        if !wanted {
            return;
        }
        piece.put_slice(b"id: ");
        self.put_id(piece);
        piece.put_slice(b"\ndata: ");
        let url = self.app.public_url.as_str();
        put_event(piece, url, &record.stream, event, part);
        piece.put_slice(b"\n\n");
        self.app.metrics.streamed.increment(1);
    }

    /// Ends the stream at an unreadable record. Resuming from the last event's id would fail at the same record, so
    /// the error includes an id that skips the record.
    fn fail_at(&mut self, shard: usize, record: &Record, out: &mut BytesMut, reason: &str) {
        let stream = &record.stream;
        let aggregate = format!("{}/{}", stream.aggregate_type(), stream.id());
        let position = format!("{shard}:{}", record.first_position);
        let logged = (self.app.router.current_types()).loggable(stream.aggregate_type(), reason);
        phalanx_base::error!(%aggregate, %position, reason = logged, "an event stream ended with an error");
        self.ended = true;
        let mut after_record = self.seen.clone();
        if let Some(seen) = after_record.get_mut(shard) {
            seen.pass(record);
        }
        let mut resume_after = BytesMut::new();
        event_id::put(&self.selection, &after_record, &mut resume_after);
        let cause =
            format!("the events of {aggregate} at position {position} cannot be shown: {reason}");
        let problem = Problem::new(Code::AggregateQuarantined, cause)
            .involving([stream.aggregate_type()])
            .and(
                "to skip these events, reconnect with the value of `resume_after` as Last-Event-ID",
            );
        let mut problem = failures::summary(&self.app, problem, self.is_operator, &new_trace_id());
        problem["aggregate"] = aggregate.into();
        problem["position"] = position.into();
        problem["resume_after"] = String::from_utf8_lossy(&resume_after).into();
        sse::put_problem(out, &problem);
    }

    fn put_id(&self, out: &mut BytesMut) {
        event_id::put(&self.selection, &self.seen, out);
    }

    /// A heartbeat; `None` if a selected shard is unreadable here, so that the client tries another node.
    async fn beat(&self) -> Option<Bytes> {
        let is_selected = |shard: &ShardId| self.selection.contains(*shard);
        let is_readable = unreadable(&*self.feed, is_selected).await.is_empty();
        is_readable.then(|| self.heartbeat())
    }

    /// Renders a heartbeat with the stream's current id, so that a reconnecting client need not rescan events that
    /// were filtered out.
    fn heartbeat(&self) -> Bytes {
        let mut id = BytesMut::new();
        self.put_id(&mut id);
        sse::heartbeat(Some(&String::from_utf8_lossy(&id)), self.checkpoints)
    }

    /// Ends the stream with an `error` event. Only a caller who may read all requested aggregates is shown `reason`.
    fn fail(&mut self, out: &mut BytesMut, reason: &str) {
        phalanx_base::error!(reason, "an event stream ended with an error");
        self.ended = true;
        let shown = match self.filter {
            Some(_) => UNREADABLE_JOURNAL,
            None => reason,
        };
        sse::put_error(out, "internal", shown);
    }
}

/// Completes when any shard has unread records.
fn more<'a>(feed: &'a dyn Feed, cursors: &'a [FeedCursor]) -> impl Future<Output = ()> + 'a {
    let waits = cursors
        .iter()
        .map(|cursor| feed.wait_committed(cursor.shard(), cursor.position()));
    select_all(waits).map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_stand_between_commas() {
        assert_eq!(split_list(Some("a,b,")), ["a", "b"]);
        assert!(split_list(None).is_empty() && split_list(Some("")).is_empty());
    }
}
