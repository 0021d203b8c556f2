//! `GET /v1/export`: all committed events as CloudEvents, one per line, in a finite sequence of pages.
//!
//! Shards are exported one after another. Each ends at the position that it had when its first page was requested.

mod omitted;

use std::time::Duration;

use axum::extract::State;
use bytes::{BufMut as _, BytesMut};
use futures_util::future::try_join_all;
use http::header::LINK;
use http::{HeaderValue, StatusCode, request};
use phalanx_actors::format::erasure;
use phalanx_actors::format::record::Record;
use phalanx_actors::hidden;
use phalanx_actors::modules::RuleError;
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::replay::history::{EventForm, parts};
use phalanx_actors::replay::ports::FeedCursor;
use phalanx_actors::runtime::types::TypeRegistry;
use tokio::time::{Instant, timeout_at};

pub use self::omitted::{Omitted, OmittedCounter};
use super::access::{EventFilter, raw_events};
use super::aggregates::history::{
    event_form, form_in_link, mark_form, put_event, stored_parameter,
};
use super::app::App;
use super::effects;
use super::positions::{require_reached, require_resumable};
use super::streams::events::{UNREADABLE_JOURNAL, no_feed};
use crate::api::Endpoint;
use crate::api::extract::AppState;
use crate::request::query;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, typed};
use crate::routes::operation::{Response, Tag, at_least, query, string};
use crate::routes::{NodeRole, Permission};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The approximate size of the stored records that are read for one page.
const PAGE_BYTES: usize = 256 << 10;
const MEDIA_TYPE: &str = "application/x-ndjson";

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let from_link = "Taken from the previous page's `Link` header.";
    vec![
        Endpoint::get("/v1/export", page)
            .access(Permission::Events, NodeRole::Events)
            .describe(
                "exportEvents",
                Tag::EVENTS,
                "Export all events, one CloudEvent per line",
            )
            .details("Follow `Link: <...>; rel=\"next\"` until a page has none. A caller whose permissions \
                 cover only some ids gets only their events, and no `Phalanx-Omitted`.")
            .parameters([
                query(
                    "aggregate_type",
                    "Only these types, comma-separated.",
                    string(),
                ),
                query("after", from_link, string()),
                query("until", from_link, at_least(0)),
                stored_parameter(),
            ])
            // No media type is declared, because client generators drop NDJSON responses.
            .response(Response::new(
                200,
                "A page of `application/x-ndjson`, possibly empty.",
            ).header(
                "Phalanx-Omitted",
                "Counts the data that an export leaves out, as `claims=N, timers=N, commands=N, erasures=N, \
                 inbox_keys=N`. Add up the counts of all pages to get the totals.",
            ))
            .problems(&[400, 409, 500, 503]),
    ]
}

/// Why events cannot be exported.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error("there is no aggregate type `{0}`")]
    UnknownFilter(String),
    #[error(
        "this program has no aggregate type for {0}; use a binary that includes the type, or name the types to export"
    )]
    UnknownType(StreamName),
    #[error("the events of {stream} cannot be read: {reason}")]
    Unreadable {
        stream: StreamName,
        reason: RuleError,
    },
}

/// Renders the records of some aggregate types.
#[derive(Debug)]
pub struct Exporter<'a> {
    types: &'a TypeRegistry,
    /// The types to export; empty for all.
    wanted: Vec<&'a str>,
    /// The base URL of each event's `dataschema` attribute.
    url: &'a str,
    form: EventForm,
}

impl<'a> Exporter<'a> {
    /// `wanted` is a comma-separated list of types; empty for all.
    pub fn new(
        types: &'a TypeRegistry,
        wanted: &'a str,
        url: &'a str,
        form: EventForm,
    ) -> Result<Self, ExportError> {
        let wanted = wanted.split(',').map(str::trim);
        let wanted: Vec<&str> = wanted.filter(|kind| !kind.is_empty()).collect();
        match wanted.iter().find(|kind| types.get(kind).is_none()) {
            Some(unknown) => Err(ExportError::UnknownFilter((*unknown).to_owned())),
            None => Ok(Self {
                types,
                wanted,
                url,
                form,
            }),
        }
    }

    /// Appends one line per event of the record.
    pub fn put(
        &self,
        out: &mut BytesMut,
        shard: ShardId,
        record: &Record,
    ) -> Result<(), ExportError> {
        let (stream, kind) = (&record.stream, record.stream.aggregate_type());
        if !self.includes(stream) || erasure::is_erased(record) {
            return Ok(());
        }
        if self.types.get(kind).is_none() {
            return Err(ExportError::UnknownType(stream.clone()));
        }
        let events = self.types.read_events_as(shard, record, self.form);
        let events = events.map_err(|reason| ExportError::Unreadable {
            stream: stream.clone(),
            reason,
        })?;
        let runtime = self.types.runtime_of(kind).filter(|it| *it > 1);
        for (part, event) in parts(&events) {
            put_event(out, self.url, stream, event, part);
            mark_form(out, self.form);
            if let Some(runtime) = runtime {
                // Reopen the object. An import gives the type's module this runtime again.
                out.truncate(out.len() - 1);
                out.put_slice(format!(",\"moduleruntime\":\"{runtime}\"}}").as_bytes());
            }
            out.put_u8(b'\n');
        }
        Ok(())
    }

    /// Whether the stream's type is exported.
    pub fn includes(&self, stream: &StreamName) -> bool {
        let kind = stream.aggregate_type();
        !hidden::is_hidden(kind) && (self.wanted.is_empty() || self.wanted.contains(&kind))
    }
}

/// Answers with one page, which may be empty although more follow.
async fn page(State(app): AppState, head: request::Parts) -> Answered {
    let names = ["aggregate_type", "after", "until", "stored"];
    let [wanted, after, until, stored] = query::parse(head.uri.query(), names)?;
    let form = event_form(stored.as_deref())?;
    let wanted = wanted.as_deref().unwrap_or_default();
    let types = app.router.current_types();
    let newer_types;
    let mut exporter = Exporter::new(&types, wanted, app.public_url.as_str(), form)
        .map_err(|error| Problem::query("aggregate_type", error.to_string()).by_local_modules())?;
    if form == EventForm::Stored {
        raw_events::require_stored(&app, &head, &exporter.wanted).await?;
    }
    let mut ids = EventFilter::new(&head, &exporter.wanted);
    let shards = app.router.shards();
    let after = after.as_deref().unwrap_or("0:0").parse::<Position>().ok();
    let after = after.filter(|after| after.shard < shards).ok_or_else(|| {
        Problem::query(
            "after",
            "`after` must be the position given in the previous page's `Link` header",
        )
    })?;
    let (shard, within) = (after.shard, app.limits.answer_within());
    let deadline = Instant::now() + within;
    require_resumable(&app, after, deadline).await?;
    let until = match until {
        Some(until) => {
            let number = query::number("until", &until, 0..=u64::MAX)?;
            require_reached(&app, Position { shard, number }, deadline).await?;
            number
        }
        None => app
            .router
            .head(shard, within)
            .await
            .map_err(Problem::from)?,
    };
    let mut cursor = FeedCursor::after(shard, after.number);
    let (mut lines, mut omitted) = (BytesMut::new(), Omitted::default());
    if after.number < until {
        wait_for_erasures(&app, shard, until, deadline).await?;
        let mut records = read(&app, &mut cursor, deadline, ids.is_some()).await?;
        if let Some(ids) = &mut ids {
            records.retain(|record| ids.allows(&record.stream));
        }
        // Get the types again, because a module may have been deployed during the read.
        newer_types = app.router.current_types();
        raw_events::require(&app, &head)?;
        exporter.types = &newer_types;
        for record in records.iter().filter(|r| r.first_position <= until) {
            omitted.count(record);
            if erasure::is_erased(record) {
                omitted.count_erased(record);
            }
            let _turn = app.router.turn_to_read(record).await;
            let put = exporter.put(&mut lines, shard, record);
            put.map_err(|error| match error {
                ExportError::Unreadable {
                    reason: RuleError::Unavailable(reason),
                    ..
                } => Problem::new(Code::NotReady, reason),
                error => Problem::new(Code::AggregateQuarantined, error.to_string())
                    .involving([record.stream.aggregate_type()]),
            })?;
        }
    }
    let next = if cursor.position() < until {
        Some(format!("{shard}:{}&until={until}", cursor.position()))
    } else {
        (shard + 1 < shards).then(|| format!("{}:0", shard + 1))
    };
    // The `Phalanx-Omitted` counts cover all aggregates, so hide them from a caller who may read only some ids.
    let shows_omitted = ids.is_none();
    if next.is_none() && shows_omitted {
        let counts = effects::client(&app).counts().await;
        let counts = counts.map_err(Problem::from)?;
        omitted.timers = omitted::signed(counts.timers);
        omitted.commands = omitted::signed(counts.ready + counts.parked + counts.rejected);
    }
    let mut reply = typed(StatusCode::OK, MEDIA_TYPE, lines.freeze());
    if shows_omitted {
        let omitted = HeaderValue::try_from(omitted.to_string());
        let omitted = omitted.map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
        reply.headers_mut().insert(Omitted::HEADER, omitted);
    }
    if let Some(next) = next {
        let filter = match exporter.wanted.join(",") {
            all if all.is_empty() => all,
            some => format!("&aggregate_type={some}"),
        };
        let (prefix, stored) = (app.public_url.path(), form_in_link(form));
        let link = format!("<{prefix}/v1/export?after={next}{filter}{stored}>; rel=\"next\"");
        let link = HeaderValue::try_from(link);
        let link = link.map_err(|error| Problem::new(Code::Internal, error.to_string()))?;
        reply.headers_mut().insert(LINK, link);
    }
    Ok(reply)
}

/// Waits until this node has applied the erasures that it missed in these shards while it was down. Only a shard's
/// leader knows how far those go, and it is asked once.
pub(super) async fn wait_for_missed_erasures(
    app: &App,
    shards: &[ShardId],
    deadline: Instant,
) -> Result<(), Problem> {
    let feed = app.feed.as_deref().ok_or_else(no_feed)?;
    let catch_up = |shard: ShardId| async move {
        let end = match app.router.has_peers() {
            true => {
                let within = deadline.saturating_duration_since(Instant::now());
                Box::pin(app.router.head(shard, within)).await?
            }
            false => feed.logged_position(shard),
        };
        wait_for_erasures(app, shard, end, deadline).await?;
        app.caught_up_shards.lock().insert(shard);
        Ok::<(), Problem>(())
    };
    let mut behind = shards.to_vec();
    behind.retain(|shard| !app.caught_up_shards.lock().contains(shard));
    try_join_all(behind.into_iter().map(catch_up)).await?;
    Ok(())
}

/// Waits until this node has applied all erasures up to position `until`. A lagging replica would otherwise export
/// erased events.
async fn wait_for_erasures(
    app: &App,
    shard: ShardId,
    until: u64,
    deadline: Instant,
) -> Result<(), Problem> {
    let feed = app.feed.as_deref().ok_or_else(no_feed)?;
    while !feed.hides_through(shard, until) {
        if Instant::now() > deadline {
            let detail = format!("the events of shard {shard} did not reach this node in time");
            return Err(Problem::new(Code::NotReady, detail));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Reads at least one record, waiting for replication if needed.
pub(super) async fn read(
    app: &App,
    cursor: &mut FeedCursor,
    deadline: Instant,
    is_filtered: bool,
) -> Result<Vec<Record>, Problem> {
    let feed = app.feed.as_deref().ok_or_else(no_feed)?;
    loop {
        let records = feed.fetch_committed(cursor, PAGE_BYTES).await;
        let records = records.map_err(|error| {
            if is_filtered {
                phalanx_base::error!(%error, "an export failed");
                return Problem::new(Code::NotReady, UNREADABLE_JOURNAL);
            }
            Problem::new(Code::NotReady, error.to_string())
        })?;
        if !records.is_empty() {
            return Ok(records);
        }
        let arrival = feed.wait_committed(cursor.shard(), cursor.position());
        if timeout_at(deadline, arrival).await.is_err() || Instant::now() > deadline {
            let detail = format!(
                "the events of shard {} did not reach this node in time",
                cursor.shard()
            );
            return Err(Problem::new(Code::NotReady, detail));
        }
    }
}
