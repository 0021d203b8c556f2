//! `GET /v1/events/search`: past events by type, time, correlation id and sender, newest first.

use std::pin::pin;
use std::sync::Arc;

use axum::extract::State;
use bytes::BytesMut;
use http::request;
use phalanx_actors::format::record::Record;
use phalanx_actors::modules::RuleError;
use phalanx_actors::names::{Position, ShardId};
use phalanx_actors::replay::history::{RecordedEvent, parts};
use phalanx_answers::aggregates::{EventPage, Unreadable};
use phalanx_auth::Need;
use serde_json::value::RawValue;

use super::events::check_events;
use super::scan::{self, Scan, Scope};
use super::selection::{self, Selection};
use super::senders::{self, SenderFilter};
use crate::api::aggregates::history::put_event;
use crate::api::app::App;
use crate::api::extract::AppState;
use crate::api::problem_reply::trace_id;
use crate::api::{Endpoint, access};
use crate::request::query;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::{Tag, query, string};
use crate::routes::{NodeRole, Permission};

/// A page ends once its records total this many stored bytes.
const PAGE_BYTES: usize = 1 << 20;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/events/search", answer)
            .access(Permission::OperateOnData, NodeRole::Events)
            .describe("searchEvents", Tag::EVENTS, "Search past events")
            .details(
                "Each request scans the logs backwards for about a second, so a page may be empty. The search is \
                 complete only when `next_cursor` is null. The caller also needs the `events:` permission for the \
                 searched aggregate type, or for all types if none is given. `metadata[KEY]=VALUE` finds only events \
                 whose command had that metadata.",
            )
            .parameters([
                selection::parameter(),
                query("event_type", "Only events of this type.", string()),
                query(
                    "correlation_id",
                    "Only events with this `correlationid`.",
                    string(),
                ),
                query(
                    "near",
                    "Search only the shard of this position, up to 1,000 positions on either side of it.",
                    string(),
                ),
            ])
            .parameters(senders::parameters())
            .parameters(scan::parameters())
            .reply::<EventPage>(200, "A page of events, newest first.")
            .problems(&[400, 409, 503]),
    ]
}

async fn answer(state: AppState, head: request::Parts) -> Answered {
    let revisions = Arc::clone(state.router.revisions());
    revisions.in_reader_turns(pin!(search(state, head))).await
}

async fn search(State(app): AppState, head: request::Parts) -> Answered {
    let names = [
        "aggregate_type",
        "event_type",
        "correlation_id",
        "since",
        "until",
        "limit",
        "cursor",
        "near",
    ];
    let parameters = head.uri.query().unwrap_or_default();
    let (selection, parameters) = Selection::take(parameters, app.router.shards())?;
    let (sender, parameters) = SenderFilter::take(&parameters)?;
    let [kind, name, correlation, since, until, limit, cursor, near] =
        query::parse(Some(&parameters), names)?;
    let scope = Scope::read(&app, kind.as_deref(), since.as_deref(), until.as_deref())?;
    let need = Need::Events(scope.aggregate_type);
    access::claims::decide(&app, &head, |head| {
        access::require(&app, head, need)?;
        access::raw_events::require(&app, head)
    })
    .await?;
    let limit = scan::limit(limit.as_deref())?;
    let name = scan::non_blank(name.as_deref());
    let correlation = scan::non_blank(correlation.as_deref());
    let near = scan::non_blank(near.as_deref()).map(|text| read_near(text, &selection));
    let near = near.transpose()?;
    let list = |one: Option<&str>| Vec::from_iter(one.map(str::to_owned));
    check_events(&app, &list(scope.aggregate_type), &list(name))?;
    let matches = |event: &RecordedEvent| {
        name.is_none_or(|it| it == &*event.event_type)
            && correlation.is_none_or(|it| it == event.correlation_id.as_str())
            && sender.matches(event)
    };
    let wanted = |shard: ShardId, record: &Record| {
        scope.contains(record)
            && (decode(&app, shard, record).ok()).is_none_or(|all| all.iter().any(matches))
    };
    let mut scan = Scan::open(&app, &selection, cursor.as_deref(), &wanted).await?;
    if let Some(position) = near {
        scan.keep_near(position);
    }
    let (mut events, mut unreadable, mut bytes) = (Vec::new(), Vec::new(), 0);
    while events.len() + unreadable.len() < limit && bytes < PAGE_BYTES {
        let Some((shard, record)) = scan.next_match().await? else {
            break;
        };
        bytes += record.bytes.len();
        match decode(&app, shard, &record) {
            Ok(all) => {
                let all: Vec<(usize, &RecordedEvent)> = parts(&all).collect();
                for (part, event) in all.into_iter().rev() {
                    if matches(event) {
                        events.push(render(&app, &record, event, part)?);
                    }
                }
            }
            Err(RuleError::Unavailable(reason)) => {
                return Err(Problem::new(Code::NotReady, reason).into());
            }
            Err(error) => {
                let problem = Problem::new(Code::AggregateQuarantined, error.to_string());
                let problem = problem.involving([record.stream.aggregate_type()]);
                let problem = access::failures::screen(&app, problem, true, "", &trace_id(&head));
                unreadable.push(Unreadable {
                    aggregate: record.stream.to_string(),
                    sequence_number: record.first_sequence,
                    reason: problem.detail().to_owned(),
                });
            }
        }
    }
    rendered(&EventPage {
        events,
        unreadable,
        progress: scan.finish(),
    })
}

fn read_near(text: &str, selection: &Selection) -> Result<Position, Problem> {
    let position = text.parse::<Position>().ok();
    let position = position.filter(|it| selection.shards().contains(&it.shard));
    let detail = "`near` must be a position in a searched shard, such as 0:17";
    position.ok_or_else(|| Problem::query("near", detail))
}

fn decode(app: &App, shard: ShardId, record: &Record) -> Result<Vec<RecordedEvent>, RuleError> {
    let types = app.router.current_types();
    if types.get(record.stream.aggregate_type()).is_none() {
        let reason = "this node has no such aggregate type";
        return Err(RuleError::Failed(reason.to_owned()));
    }
    types.read_events(shard, record)
}

fn render(
    app: &App,
    record: &Record,
    event: &RecordedEvent,
    part: usize,
) -> Result<Box<RawValue>, Problem> {
    let (mut json, url) = (BytesMut::new(), app.public_url.as_str());
    put_event(&mut json, url, &record.stream, event, part);
    serde_json::from_slice(&json).map_err(|error| Problem::new(Code::Internal, error.to_string()))
}
