//! `GET /v1/aggregates/{type}/{id}/events`: the history as CloudEvents 1.0.
//!
//! Attribute values are strings, as the JSON event format requires for numbers over 32 bits.

use axum::Extension;
use axum::extract::State;
use bytes::{BufMut, BytesMut};
use http::header::LINK;
use http::{HeaderValue, StatusCode, request};
use phalanx_actors::metadata::ATTRIBUTE_PREFIX;
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::history::{At, EventForm, HistoryPage, RecordedEvent, parts};
use phalanx_base::settings::values::public_url::id_in_url;
use phalanx_cluster::listing;
use serde_json::{Value, json};

use super::erasure::refuse_erased;
use crate::api::Endpoint;
use crate::api::access::raw_events;
use crate::api::app::App;
use crate::api::extract::{AggregatePath, AppState, Connection};
use crate::request::query;
use crate::response::answers::{not_found, timed_out};
use crate::response::problem::Problem;
use crate::response::render::put_position;
use crate::response::{Answered, typed};
use crate::routes::operation::{Response, Tag, array, at_least, limit, query, slot};
use crate::routes::{NodeRole, Permission};

const MAX_LIMIT: u64 = 1000;
const DEFAULT_LIMIT: u64 = 100;
const MEDIA_TYPE: &str = "application/cloudevents-batch+json";

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let from = "The sequence number to start at. Defaults to the oldest event, or the newest with `order=desc`.";
    let orders = json!({"type": "string", "enum": ["asc", "desc"]});
    let page = Response::new(200, "Events in the order of their sequence numbers.")
        .content(MEDIA_TYPE, array(slot("cloud_event")))
        .header(
            "Link",
            "Links to the next page with `rel=\"next\"`, if there is one.",
        );
    vec![
        Endpoint::get("/v1/aggregates/{type}/{id}/events", answer)
            .access(Permission::History, NodeRole::Gateway)
            .describe(
                "readHistory",
                Tag::AGGREGATES,
                "Read the history as CloudEvents",
            )
            .specialized_as("history")
            .parameters([
                query("from_sequence", from, at_least(1)),
                query("order", "`desc` starts at the newest event.", orders),
                limit(DEFAULT_LIMIT),
                stored_parameter(),
            ])
            .response(page)
            .problems(&[400, 404, 410, 500, 503]),
    ]
}

pub(crate) fn stored_parameter() -> Value {
    let description = "Gives the events as they were written, without upcasting, so they may not fit the current \
        schemas. Needs `history:` for all ids of the type.";
    query("stored", description, json!({"type": "boolean"}))
}

/// Reads the query parameter `stored`.
pub(crate) fn event_form(stored: Option<&str>) -> Result<EventForm, Problem> {
    match stored.map_or(Ok(false), |value| query::boolean("stored", value))? {
        true => Ok(EventForm::Stored),
        false => Ok(EventForm::Upcast),
    }
}

/// What a link to the next page adds to its query, to keep the form.
pub(crate) fn form_in_link(form: EventForm) -> &'static str {
    match form {
        EventForm::Stored => "&stored=true",
        EventForm::Upcast => "",
    }
}

async fn answer(
    State(app): AppState,
    Extension(connection): Connection,
    AggregatePath(stream): AggregatePath,
    head: request::Parts,
) -> Answered {
    let names = ["from_sequence", "limit", "order", "stored"];
    let [from, limit, order, stored] = query::parse(head.uri.query(), names)?;
    let form = event_form(stored.as_deref())?;
    if form == EventForm::Stored {
        raw_events::require_stored(&app, &head, &[stream.aggregate_type()]).await?;
    }
    let descends = match order {
        Some(order) if order.eq_ignore_ascii_case("desc") => true,
        Some(order) if !order.eq_ignore_ascii_case("asc") => {
            return Err(Box::new(Problem::query(
                "order",
                "`order` must be asc or desc",
            )));
        }
        _ => false,
    };
    let first = if descends { u64::MAX } else { 1 };
    let from = from.map_or(Ok(first), |v| {
        query::number("from_sequence", &v, 1..=u64::MAX)
    })?;
    let limit = limit.map_or(Ok(DEFAULT_LIMIT), |v| {
        query::number("limit", &v, 1..=MAX_LIMIT)
    })?;
    let count = usize::try_from(limit).unwrap_or(usize::MAX);
    let mut timer = connection.borrow_timer();
    let time = app.limits.request_timeout();
    let read = if descends {
        let read = Box::pin(read_back(&app, &stream, form, from, limit));
        timer.within(time, read).await
    } else {
        timer
            .within(time, read(&app, &stream, form, from, count))
            .await
    };
    let page = read.unwrap_or_else(|_| Err(timed_out(false, time)))?;
    let url = app.public_url.as_str();
    let batch = batch(url, &stream, &page.events, descends, form).freeze();
    let mut reply = typed(StatusCode::OK, MEDIA_TYPE, batch);
    if let Some(next) = page.next_sequence {
        let path = app.public_url.aggregate_path(&stream);
        let order = if descends { "&order=desc" } else { "" };
        let stored = form_in_link(form);
        let link = format!(
            "<{path}/events?from_sequence={next}&limit={limit}{order}{stored}>; rel=\"next\""
        );
        if let Ok(link) = HeaderValue::try_from(link) {
            reply.headers_mut().insert(LINK, link);
        }
    }
    Ok(reply)
}

async fn read(
    app: &App,
    stream: &StreamName,
    form: EventForm,
    from: u64,
    limit: usize,
) -> Result<HistoryPage, Problem> {
    let max_bytes = app.limits.max_history_bytes;
    let within = app.limits.answer_within();
    let router = &app.router;
    let page = router
        .history_as(stream, form, from, limit, max_bytes, within)
        .await?;
    // An empty page is valid if `from` is past the last event, or if upcasters dropped all of the page's events.
    // Only a missing aggregate is a 404.
    let first = At::Sequence(1);
    let exists = !page.events.is_empty()
        || page.next_sequence.is_some()
        || router.read_past(stream, first, within).await?.0.is_some();
    if exists { Ok(page) } else { Err(not_found()) }
}

/// Reads the page that ends at `newest`, or at the last event if that is earlier. The events are in ascending order.
/// `next_sequence` is the last sequence number of the next older page.
async fn read_back(
    app: &App,
    stream: &StreamName,
    form: EventForm,
    newest: u64,
    limit: u64,
) -> Result<HistoryPage, Problem> {
    let (router, within) = (&app.router, app.limits.answer_within());
    let Some(last) = listing::last_sequence(router, stream, within).await? else {
        refuse_erased(app, stream).await?;
        return Err(not_found());
    };
    let newest = newest.min(last);
    let mut span = limit.min(newest).max(1);
    loop {
        let before = newest.saturating_sub(span);
        let count = usize::try_from(span).unwrap_or(usize::MAX);
        let max_bytes = app.limits.max_history_bytes;
        let page = router.history_as(stream, form, before + 1, count, max_bytes, within);
        let mut page = page.await?;
        // The size limit cut off the newest events, which this page must include. Retry with a shorter range.
        if span > 1 && page.next_sequence.is_some_and(|next| next <= newest) {
            span /= 2;
            continue;
        }
        page.events.retain(|event| event.sequence_number <= newest);
        page.next_sequence = (before > 0).then_some(before);
        return Ok(page);
    }
}

/// Renders a CloudEvents batch. Only metadata values are JSON-escaped; names and ids never need escaping.
fn batch(
    url: &str,
    stream: &StreamName,
    events: &[RecordedEvent],
    descends: bool,
    form: EventForm,
) -> BytesMut {
    let data: usize = events.iter().map(|event| event.data.get().len()).sum();
    let mut out = BytesMut::with_capacity(data + 512 * (events.len() + 1));
    out.put_u8(b'[');
    let mut events: Vec<_> = parts(events).collect();
    if descends {
        events.reverse();
    }
    for (part, event) in events {
        if out.len() > 1 {
            out.put_u8(b',');
        }
        put_event(&mut out, url, stream, event, part);
        mark_form(&mut out, form);
    }
    out.put_u8(b']');
    out
}

/// Marks the event that `out` ends with, if it is shown as it was stored. An import refuses it by this mark.
pub(crate) fn mark_form(out: &mut BytesMut, form: EventForm) {
    if form == EventForm::Stored {
        // Reopen the object.
        out.truncate(out.len() - 1);
        out.put_slice(b",\"stored\":\"true\"}");
    }
}

/// Renders an event. `url` is the node's public URL. If an upcaster split the stored event, `part` is the index of this
/// part; the parts share a sequence number but have distinct ids.
pub(crate) fn put_event(
    out: &mut BytesMut,
    url: &str,
    stream: &StreamName,
    event: &RecordedEvent,
    part: usize,
) {
    let (kind, id) = (stream.aggregate_type(), stream.id());
    let name = &*event.event_type;
    let (suffix, attribute) = match part {
        0 => Default::default(),
        part => (
            format!(".{}", part + 1),
            format!(",\"part\":\"{}\"", part + 1),
        ),
    };
    // Pad `sequence` to 20 digits, the width of `u64::MAX`, so that it sorts correctly as text.
    let head = format!(
        "{{\"specversion\":\"1.0\",\"id\":\"{kind}/{id}/{number}{suffix}\",\
         \"source\":\"/v1/aggregates/{kind}/{segment}\",\"type\":\"{name}\",\"subject\":\"{id}\",\
         \"time\":\"{time}\",\"datacontenttype\":\"application/json\",\
         \"dataschema\":\"{url}/v1/types/{kind}/events/{name}/{version}\",\
         \"sequence\":\"{number:020}\",\"position\":\"",
        segment = id_in_url(id),
        number = event.sequence_number,
        time = event.time,
        version = event.schema_version,
    );
    out.put_slice(head.as_bytes());
    put_position(out, event.position);
    out.put_u8(b'"');
    out.put_slice(attribute.as_bytes());
    if let Some(version) = event.stored_version {
        out.put_slice(format!(",\"storedversion\":\"{version}\"").as_bytes());
    }
    if let Some(time) = event.occurred_at {
        out.put_slice(format!(",\"occurredat\":\"{time}\"").as_bytes());
    }
    // `authtype` is "unknown", because only the principal's name is stored, not its kind.
    let kind = if event.principal.is_empty() {
        ""
    } else {
        "unknown"
    };
    // CloudEvents forbids empty attributes, so omit them.
    for (attribute, value) in [
        ("command", &*event.command),
        ("causationid", &event.causation_id),
        ("correlationid", &event.correlation_id),
        ("traceparent", &event.traceparent),
        ("authtype", kind),
        ("authid", &event.principal),
    ] {
        if !value.is_empty() {
            out.put_slice(b",\"");
            out.put_slice(attribute.as_bytes());
            out.put_slice(b"\":");
            out.put_slice(Value::from(value).to_string().as_bytes());
        }
    }
    if let Some(version) = event.module_version {
        out.put_slice(format!(",\"moduleversion\":\"{version}\"").as_bytes());
    }
    for (key, value) in event.metadata.borrowed().iter() {
        let value = Value::from(value);
        out.put_slice(format!(",\"{ATTRIBUTE_PREFIX}{key}\":{value}").as_bytes());
    }
    out.put_slice(b",\"data\":");
    out.put_slice(event.data.get().as_bytes());
    out.put_u8(b'}');
}

#[cfg(test)]
mod tests {
    use super::*;
    use phalanx_actors::metadata::MetadataBuf;
    use phalanx_actors::names::Position;
    use serde_json::value::RawValue;

    #[test]
    fn an_event_has_the_attributes_of_the_contract() {
        let stream = StreamName::new("account", "a-1").unwrap();
        let event = RecordedEvent {
            event_type: "MoneyDeposited".into(),
            sequence_number: 3,
            position: Position {
                shard: 12,
                number: 90_817,
            },
            time: "2026-11-21T08:30:00.5Z".parse().unwrap(),
            schema_version: 2,
            stored_version: None,
            data: RawValue::from_string("{\"amount_cents\":5}".to_owned()).unwrap(),
            command: "Deposit".to_owned(),
            causation_id: "a \"quoted\" key".to_owned(),
            correlation_id: "c".to_owned(),
            traceparent: String::new(),
            principal: String::new(),
            occurred_at: None,
            metadata: MetadataBuf::default(),
            module_version: None,
        };
        let told = RecordedEvent {
            principal: "Zo\u{eb} \"Z\"".to_owned(),
            occurred_at: "2026-11-20T08:30:00Z".parse().ok(),
            metadata: MetadataBuf::new([("reason", "a \"b\"")]).unwrap(),
            module_version: Some(7),
            ..event.clone()
        };
        let rendered = batch("phalanx:", &stream, &[told], false, EventForm::Upcast);
        let json: Value = serde_json::from_slice(&rendered).unwrap();
        assert_eq!(json[0]["authid"], "Zo\u{eb} \"Z\"");
        assert_eq!(json[0]["authtype"], "unknown");
        assert_eq!(json[0]["occurredat"], "2026-11-20T08:30:00Z");
        assert_eq!(json[0]["metareason"], "a \"b\"");
        assert_eq!(json[0]["moduleversion"], "7");
        // The same sequence number twice: the parts of a split event.
        let rendered = batch(
            "phalanx:",
            &stream,
            &[event.clone(), event],
            false,
            EventForm::Upcast,
        );
        let mut json: Value = serde_json::from_slice(&rendered).unwrap();
        let second = json.as_array_mut().unwrap().pop().unwrap();
        assert_eq!(second["id"], "account/a-1/3.2");
        assert_eq!(
            (&second["sequence"], &second["part"]),
            (&"00000000000000000003".into(), &"2".into())
        );
        assert_eq!(
            json,
            serde_json::json!([{
                "specversion": "1.0",
                "id": "account/a-1/3",
                "source": "/v1/aggregates/account/a-1",
                "type": "MoneyDeposited",
                "subject": "a-1",
                "time": "2026-11-21T08:30:00.5Z",
                "datacontenttype": "application/json",
                "dataschema": "phalanx:/v1/types/account/events/MoneyDeposited/2",
                "sequence": "00000000000000000003",
                "position": "12:90817",
                "command": "Deposit",
                "causationid": "a \"quoted\" key",
                "correlationid": "c",
                "data": {"amount_cents": 5},
            }])
        );
    }
}
