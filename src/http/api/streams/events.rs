//! `GET /v1/events`: an endless stream of the committed events of all shards.
//!
//! Each server-sent event is one CloudEvent, in order within a shard. Only a cursor is kept per
//! reader; the journal is read when the client has taken the previous output. Invariant: an event's
//! `id` records the reader's position in every shard, so resuming from it neither skips nor repeats
//! events.
//!
//! An id lists `shard:number.checksum`, or `shard:number.parts` between the parts of a split event.
//! A node without checksum support reads a checksum as a count of parts that covers the whole
//! event, so it resumes at the right place.

use std::future::Future;
use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::FutureExt as _;
use futures_util::future::select_all;
use http::request;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{Position, ShardId};
use phalanx_actors::replay::history::{RecordedEvent, parts};
use phalanx_actors::replay::ports::{Feed, FeedCursor};
use tokio::time::Instant;

use crate::http::api::Endpoint;
use crate::http::api::access::EventFilter;
use crate::http::api::aggregates::history::put_event;
use crate::http::api::app::App;
use crate::http::api::extract::{AppState, Connection};
use crate::http::api::positions::{
    CHECKSUM_TIMEOUT, Checksum, Checksums, other_history, require_reached, require_resumable,
};
use crate::http::api::sse::{self, Ticket, Woken};
use crate::http::request::query;
use crate::http::response::code::Code;
use crate::http::response::problem::Problem;
use crate::http::response::render::put_number;
use crate::http::routes::operation::{Response, Tag, query, string};
use crate::http::routes::{NodeRole, Permission};
use crate::projection::REPLICA_MOVE_TIMEOUT;
/// Stored bytes that are read of a shard before the next one has its turn.
const READ_BYTES: usize = 64 << 10;
/// Bytes that are sent as one piece.
const PIECE_BYTES: usize = 64 << 10;
/// For a caller who may read only some aggregates, in place of a reason that could name another one.
pub(crate) const UNREADABLE_JOURNAL: &str =
    "failed to read the journal; the node's log has the reason";

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let after = "Where to begin: `start` (the default), `now`, or comma-separated positions, one for \
        each shard. A shard that is not named begins at its start.";
    vec![
        Endpoint::get("/v1/events", answer)
            .access(Permission::Events, NodeRole::Events)
            .describe("followEvents", Tag::EVENTS, "Stream the committed events of all shards")
            .details(
                "An endless stream. Its `id` lines resume it without a gap or a repeat. A keepalive \
                 comment is sent every 15 seconds. A caller whose permissions cover only some ids gets \
                 only their events.",
            )
            .parameters([
                query("after", after, string()),
                query("aggregate_type", "Only these types, comma-separated.", string()),
                query("event_type", "Only these events, comma-separated.", string()),
            ])
            .parameters(sse::resume_parameters())
            .response(Response::text("text/event-stream", "Each message is a CloudEvent in JSON."))
            .problems(&[400, 409, 503]),
    ]
}

/// Answers with a stream.
async fn answer(
    State(app): AppState,
    Extension(connection): Connection,
    parts: request::Parts,
) -> Result<http::Response<Body>, Box<Problem>> {
    let names = ["after", "aggregate_type", "event_type"];
    let options = sse::Options::read(&parts)?;
    let parameters = options.route_parameters();
    let [after, aggregate_type, event_type] = query::parse(Some(&parameters), names)?;
    let feed = app.feed.clone().ok_or_else(nothing_to_read)?;
    let types = words(aggregate_type.as_deref());
    if let Some(stranger) = types.iter().find(|t| app.router.types().get(t).is_none()) {
        let detail = format!("this node has no aggregate type `{stranger}`; /v1/types lists them");
        return Err(Box::new(Problem::query("aggregate_type", detail)));
    }
    let events = words(event_type.as_deref());
    check_events(&app, &types, &events)?;
    let sent = options.last_event_id.as_ref().map(|id| &*id.text);
    if let Some(list) = sent.or(after.as_deref()) {
        check_shards(list, app.router.shards())?;
    }
    let mut start = match &options.last_event_id {
        Some(id) => seen(&app, &*feed, &id.text).ok_or_else(|| id.malformed(FORM))?,
        None => {
            let after = after.as_deref().unwrap_or("start");
            if after == "now" {
                feed.look_around().await;
            }
            seen(&app, &*feed, after).ok_or_else(|| Problem::query("after", FORM))?
        }
    };
    let unreadable = unreadable(&*feed, |_| true).await;
    if !unreadable.is_empty() {
        return Err(Box::new(not_here(&unreadable)));
    }
    let ticket = Ticket::take(&app, &connection)?;
    verify(&app, &mut start).await?;
    let reader = Reader {
        app: Arc::clone(&app),
        feed,
        cursors: (0..)
            .zip(&start)
            .map(|(shard, seen)| FeedCursor::after(shard, seen.whole()))
            .collect(),
        seen: start,
        filter: EventFilter::new(&parts, &types),
        types,
        events,
        checkpoints: options.checkpoints,
        turn: 0,
        greeted: false,
        ended: false,
        ticket,
    };
    Ok(sse::respond(&parts.method, reader))
}

const FORM: &str = "positions are `start`, `now` or a list such as 0:17,3:204, each shard once";

/// An id that a node issued for a shard which does not exist here is of another history. Without a
/// checksum it is taken for a typing error.
fn check_shards(list: &str, shards: u32) -> Result<(), Problem> {
    let mut places = list.split(',').filter_map(Seen::parse);
    match places.find(|(shard, seen)| *shard >= shards && seen.checksum.is_some()) {
        Some((shard, Seen { number, .. })) => Err(other_history(Position { shard, number })),
        None => Ok(()),
    }
}

/// Checks that the positions belong to this history, and adds the checksums that are missing.
async fn verify(app: &App, start: &mut [Seen]) -> Result<(), Problem> {
    let deadline = Instant::now() + app.limits.answer_within();
    let mut checksums = Checksums::new(app);
    for (shard, seen) in (0..).zip(&*start) {
        let number = seen.number;
        let position = Position { shard, number };
        match seen.checksum {
            Some(_) => require_resumable(app, position, deadline).await?,
            None => require_reached(app, position, deadline).await?,
        }
        if let Some(claimed) = seen.checksum
            && claimed != checksums.at(position, deadline).await?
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

pub(crate) fn nothing_to_read() -> Problem {
    Problem::new(Code::NotReady, "this node has no events to show")
}

/// Those of the shards that matter whose events can be had from nowhere, even after the moment that it takes to find a
/// copy that has just moved.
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
        tokio::time::sleep(REPLICA_MOVE_TIMEOUT / 15).await;
    }
}

/// The refusal of a stream that would need these shards.
pub(crate) fn not_here(shards: &[ShardId]) -> Problem {
    let detail = format!("no member with a replica of the shards {shards:?} is reachable");
    Problem::new(Code::NotReady, detail)
}

/// Refuses an event that none of the types has, of which nothing would ever be told.
pub(super) fn check_events(app: &App, types: &[String], events: &[String]) -> Result<(), Problem> {
    let wanted = |name: &str| types.is_empty() || types.iter().any(|t| t == name);
    let has = |event: &String| {
        let mut types = app.router.types().iter().filter(|t| wanted(t.name));
        types.any(|t| t.events.iter().any(|e| e.name == *event))
    };
    match events.iter().find(|event| !has(event)) {
        None => Ok(()),
        Some(stranger) => {
            let detail = format!("there is no event `{stranger}`; /v1/types lists them");
            Err(Problem::query("event_type", detail))
        }
    }
}

/// The words of a list with commas between them.
fn words(list: Option<&str>) -> Vec<String> {
    let list = list.unwrap_or_default().split(',');
    let words = list.filter(|word| !word.is_empty());
    words.map(str::to_owned).collect()
}

/// Up to where a reader has seen a shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Seen {
    /// The last position that it has seen, at least in part.
    number: u64,
    /// How many parts of the event there it has seen, if that was split and there are more; else 0.
    parts: usize,
    /// Of the record at that position, if known.
    checksum: Option<Checksum>,
}

impl Seen {
    fn all(number: u64) -> Self {
        Self {
            number,
            ..Self::default()
        }
    }

    /// Moves to the end of a record, unless it is further already.
    fn pass(&mut self, record: &Record) {
        if record.last_position() >= self.number {
            *self = Self::all(record.last_position());
            self.checksum = Some(Checksum::of(record));
        }
    }

    /// The last position that it has seen as a whole.
    fn whole(self) -> u64 {
        self.number - u64::from(self.parts > 0)
    }

    /// Whether it has seen a part, counted from 0, of the event at a position.
    fn covers(self, number: u64, part: usize) -> bool {
        let within = number == self.number && (self.parts == 0 || part < self.parts);
        number < self.number || within
    }

    /// Reads `shard:number`, `shard:number.checksum` or `shard:number.parts`.
    fn parse(text: &str) -> Option<(u32, Self)> {
        let Some((position, suffix)) = text.split_once('.') else {
            let Position { shard, number } = text.parse().ok()?;
            return Some((shard, Self::all(number)));
        };
        let Position { shard, number } = position.parse().ok()?;
        let checksum = Checksum::parse(suffix);
        let parts = match checksum {
            Some(_) => 0,
            None => suffix.parse().ok().filter(|parts| *parts > 0)?,
        };
        let seen = Self {
            number,
            parts,
            checksum,
        };
        (number > 0).then_some((shard, seen))
    }
}

/// Up to where a reader has seen each shard. A shard that is not named has not been seen.
fn seen(app: &App, feed: &dyn Feed, positions: &str) -> Option<Vec<Seen>> {
    let shards = app.router.shards();
    match positions {
        "start" => Some((0..shards).map(|_| Seen::default()).collect()),
        // What this node has answered may be a moment ahead of what the feed shows.
        "now" => {
            let newest = |s| {
                let committed = feed.committed_position(s);
                Seen::all(committed.max(app.router.released_position(s)))
            };
            Some((0..shards).map(newest).collect())
        }
        list => seen_in_list(list, shards),
    }
}

fn seen_in_list(list: &str, shards: u32) -> Option<Vec<Seen>> {
    let mut places = query::by_shard(list, Seen::parse)?;
    let seen = (0..shards).map(|shard| places.remove(&shard).unwrap_or_default());
    let seen = seen.collect();
    // What is left is of shards that do not exist.
    places.is_empty().then_some(seen)
}

/// One client's place in the events, and what it wants of them.
struct Reader {
    app: Arc<App>,
    feed: Arc<dyn Feed>,
    cursors: Vec<FeedCursor>,
    /// What the client has seen, by shard; a cursor may be ahead within its record.
    seen: Vec<Seen>,
    /// `None` if the client may read all that it wants.
    filter: Option<EventFilter>,
    types: Vec<String>,
    events: Vec<String>,
    checkpoints: bool,
    /// The shard that is read first, so that a busy one does not keep the others waiting.
    turn: usize,
    /// Whether the client knows where it began: one that loses the connection before the first event comes
    /// back with that.
    greeted: bool,
    ended: bool,
    ticket: Ticket,
}

impl sse::Reader for Reader {
    fn ticket(&self) -> &Ticket {
        &self.ticket
    }

    async fn next(&mut self) -> Option<Bytes> {
        if !std::mem::replace(&mut self.greeted, true) {
            return Some(self.heartbeat());
        }
        while !self.ended && !self.ticket.is_over() {
            if self.ticket.beats() {
                return self.beat().await;
            }
            let mut piece = BytesMut::new();
            let moved = self.read(&mut piece).await;
            if !piece.is_empty() {
                return Some(piece.freeze());
            }
            if moved {
                // All of it was for others; there may be much more of that.
                tokio::task::yield_now().await;
                continue;
            }
            let more = more(&*self.feed, &self.cursors);
            if self.ticket.wait(more).await == Woken::Beat {
                return self.beat().await;
            }
        }
        None
    }
}

impl Reader {
    /// Reads each shard once, until the piece is large enough; whether there was anything.
    async fn read(&mut self, piece: &mut BytesMut) -> bool {
        let mut moved = false;
        for _ in 0..self.cursors.len() {
            let shard = self.turn;
            self.turn = (self.turn + 1) % self.cursors.len();
            moved |= self.read_shard(shard, piece).await;
            if self.ended || piece.len() >= PIECE_BYTES {
                break;
            }
        }
        moved
    }

    async fn read_shard(&mut self, shard: usize, piece: &mut BytesMut) -> bool {
        let Some(cursor) = self.cursors.get_mut(shard) else {
            return false;
        };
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
        for record in &records {
            if let Err(reason) = self.put_record(shard, record, piece) {
                self.fail_at(shard, record, piece, &reason);
                break;
            }
        }
        !records.is_empty()
    }

    fn put_record(
        &mut self,
        shard: usize,
        record: &Record,
        piece: &mut BytesMut,
    ) -> Result<(), String> {
        let seen = self.seen.get(shard).copied().unwrap_or_default();
        let kind = record.stream.aggregate_type();
        let wanted = self.types.is_empty() || self.types.iter().any(|t| t == kind);
        // Before it is decoded: an unreadable record ends the stream with its aggregate's name.
        let wanted = wanted && (self.filter.as_mut()).is_none_or(|it| it.allows(&record.stream));
        // A type that is not registered is none of the domain's.
        if wanted && self.app.router.types().get(kind).is_some() {
            let shard_id = u32::try_from(shard).unwrap_or(u32::MAX);
            let events = self.app.router.types().events(shard_id, record)?;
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

    /// Sends one event, if it is wanted. `more` says that further parts of it follow.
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

    /// Ends the stream before a record that cannot be shown, and says where it goes on behind it: a
    /// client that comes back as it was is told the same again.
    fn fail_at(&mut self, shard: usize, record: &Record, out: &mut BytesMut, reason: &str) {
        let stream = &record.stream;
        let aggregate = format!("{}/{}", stream.aggregate_type(), stream.id());
        let position = format!("{shard}:{}", record.first_position);
        tracing::error!(%aggregate, %position, reason, "an event stream ended");
        self.ended = true;
        let mut behind = self.seen.clone();
        if let Some(seen) = behind.get_mut(shard) {
            seen.pass(record);
        }
        let mut resume_after = BytesMut::new();
        put_places(&behind, &mut resume_after);
        let detail = format!(
            "the events of {aggregate} from position {position} on cannot be shown: {reason}; to \
             skip that command's events, resume with `resume_after` as Last-Event-ID"
        );
        let problem = serde_json::json!({
            "code": Code::AggregateQuarantined.describe().name,
            "detail": detail,
            "aggregate": aggregate,
            "position": position,
            "resume_after": String::from_utf8_lossy(&resume_after),
        });
        sse::put_problem(out, &problem);
    }

    /// Where the reader stands; shards of which it has seen nothing are left out.
    fn put_id(&self, out: &mut BytesMut) {
        if self.seen.iter().all(|seen| seen.number == 0) {
            // An empty id would be none.
            out.put_slice(b"0:0");
        }
        put_places(&self.seen, out);
    }

    /// Says that the stream lives, unless it could not hear of new events: another node may.
    async fn beat(&self) -> Option<Bytes> {
        let hears = unreadable(&*self.feed, |_| true).await.is_empty();
        hears.then(|| self.heartbeat())
    }

    /// A reader of rare events need not read all others again when it comes back.
    fn heartbeat(&self) -> Bytes {
        let mut id = BytesMut::new();
        self.put_id(&mut id);
        sse::heartbeat(Some(&String::from_utf8_lossy(&id)), self.checkpoints)
    }

    /// Ends the stream with the reason.
    fn fail(&mut self, out: &mut BytesMut, reason: &str) {
        tracing::error!(reason, "an event stream ended");
        self.ended = true;
        let shown = match self.filter {
            Some(_) => UNREADABLE_JOURNAL,
            None => reason,
        };
        sse::put_error(out, "internal", shown);
    }
}

/// Places by shard; those of which nothing was seen are left out.
fn put_places(seen: &[Seen], out: &mut BytesMut) {
    let mut first = true;
    for (shard, seen) in (0..).zip(seen).filter(|(_, seen)| seen.number > 0) {
        if !std::mem::take(&mut first) {
            out.put_u8(b',');
        }
        put_number(out, shard);
        out.put_u8(b':');
        put_number(out, seen.number);
        if seen.parts > 0 {
            out.put_u8(b'.');
            put_number(out, seen.parts as u64);
        } else if let Some(checksum) = seen.checksum {
            out.put_u8(b'.');
            put_number(out, checksum.number());
        }
    }
}

/// Ready when any shard has more than was read.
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
    fn a_list_names_each_shard_at_most_once_and_only_those_that_exist() {
        let part_of = |number, parts| Seen {
            parts,
            ..Seen::all(number)
        };
        let seen = |list| seen_in_list(list, 3);
        assert_eq!(
            seen("2:17,0:4"),
            Some(vec![Seen::all(4), Seen::all(0), Seen::all(17)])
        );
        assert_eq!(
            seen("1:9.2"),
            Some(vec![Seen::all(0), part_of(9, 2), Seen::all(0)])
        );
        for bad in [
            "", "x", "0", "0:", "0:1,0:2", "3:1", "0:1,", "-1:2", "0:1;1:2", "0:1.0", "0:1.",
            "0:0.1", "0:1.x", "0:1.2.3",
        ] {
            assert_eq!(seen_in_list(bad, 3), None, "{bad}");
        }
    }

    #[test]
    fn a_place_between_two_parts_covers_those_before_it() {
        let seen = Seen {
            parts: 2,
            ..Seen::all(9)
        };
        assert_eq!(seen.whole(), 8);
        let covered = [(8, 5), (9, 0), (9, 1)].map(|(number, part)| seen.covers(number, part));
        assert_eq!(covered, [true; 3]);
        let ahead = [(9, 2), (10, 0)].map(|(number, part)| seen.covers(number, part));
        assert_eq!(ahead, [false; 2]);
        assert!(Seen::all(9).covers(9, 7) && !Seen::all(9).covers(10, 0));
    }

    #[test]
    fn words_stand_between_commas() {
        assert_eq!(words(Some("a,b,")), ["a", "b"]);
        assert!(words(None).is_empty() && words(Some("")).is_empty());
    }
}
