//! `/v1/subscriptions` and `/v1/publications`: definitions, status, dead letters and pulls.

use std::ops::RangeInclusive;
use std::time::Duration;

use axum::body::Body;
use http::header::LOCATION;
use http::{HeaderValue, Method, StatusCode, request};
use phalanx_actors::format::variant;
use phalanx_actors::names::Position;
use phalanx_actors::runtime::publications::PublicationDefinition;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::app::App;
use super::body;
use super::segments::decode;
use crate::http::request::connection_state::ConnectionState;
use crate::http::request::{headers, query};
use crate::http::response::code::Code;
use crate::http::response::problem::Problem;
use crate::http::response::{Answered, rendered, typed};
use crate::http::routes::Route;
use crate::outbox::{AckToken, Operations, OutboxError, Parked, Pull, Refusal, StartAt};

/// A longer `wait` is cut to this.
const MAX_WAIT: Duration = Duration::from_secs(60);
const DEFAULT_LEASE: Duration = Duration::from_secs(30);
const LEASES: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(3600);
const DEFAULT_LIMIT: u64 = 100;
const MAX_LIMIT: u64 = 1000;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct DefinitionBody {
    publication: String,
    sink: Option<String>,
    start: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SeekBody {
    #[serde(alias = "start", alias = "position")]
    to: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct AckBody {
    ack_token: String,
    #[serde(default)]
    refused: Vec<String>,
}

#[derive(Debug, Serialize)]
struct PulledBody<E> {
    events: E,
    ack_token: Option<String>,
}

pub(crate) fn operations(app: &App) -> Result<&Operations, Problem> {
    let outbox = app.outbox.as_ref().map(|outbox| &outbox.operations);
    outbox.ok_or_else(|| Problem::new(Code::NotFound, "this server runs without an outbox"))
}

/// Answers a route that [`Route::is_of_outbox`], with a method that the route allows.
pub(crate) async fn answer(
    app: &App,
    connection: &ConnectionState,
    parts: &request::Parts,
    route: Route,
    body: &mut Body,
) -> Answered {
    let outbox = operations(app)?;
    let body = body::read_for(app, connection, &parts.headers, body).await?;
    // Over HTTP/2, a connection that is silent for this long would be closed.
    let _answering = (parts.version == http::Version::HTTP_2).then(|| connection.answering());
    let [name, second, third] = route.parameters(parts.uri.path()).map(decode);
    let [name, second, third] = [name, second, third].map(Option::unwrap_or_default);
    if route == Route::Pull {
        return pull(app, outbox, parts, &name).await;
    }
    let [] = query::parse(parts.uri.query(), [])?;
    match route {
        Route::Publications => {
            let all: Vec<Value> = outbox
                .publications()
                .iter()
                .map(|it| describe(it))
                .collect();
            rendered(&json!({"publications": all}))
        }
        Route::PublicEventSchema => schema(outbox, &name, &second, &third),
        Route::Subscriptions => rendered(&json!({"subscriptions": outbox.list(None).await?})),
        Route::Subscription if parts.method == Method::PUT => {
            create(app, outbox, &name, fields(parts, &body)?).await
        }
        Route::Subscription if parts.method == Method::DELETE => {
            outbox.get(&name).await?;
            outbox.delete(&name).await?;
            rendered(&json!({"name": name, "state": "deleted"}))
        }
        Route::PauseSubscription | Route::ResumeSubscription => {
            let pauses = route == Route::PauseSubscription;
            outbox.set_paused(&name, pauses).await?;
            rendered(&outbox.get(&name).await?)
        }
        Route::SeekSubscription => {
            let SeekBody { to } = fields(parts, &body)?;
            outbox.seek(&name, &start_at(&to, "/to")?).await?;
            rendered(&outbox.get(&name).await?)
        }
        Route::SubscriptionLetters => {
            let letters = outbox.dead_letters(&name).await?;
            rendered(&json!({"dead_letters": letters.iter().map(letter).collect::<Vec<_>>()}))
        }
        Route::RetrySubscriptionLetter | Route::SkipSubscriptionLetter => {
            let skips = route == Route::SkipSubscriptionLetter;
            rendered(&letter(&outbox.retry(&name, &second, skips).await?))
        }
        Route::Ack => {
            let AckBody { ack_token, refused } = fields(parts, &body)?;
            let token = AckToken::parse(&ack_token).ok_or(Refusal::StaleToken);
            let token = token.map_err(OutboxError::from)?;
            outbox.acknowledge(&name, token, refused).await?;
            rendered(&json!({"acknowledged": true}))
        }
        _ => rendered(&outbox.get(&name).await?),
    }
}

async fn create(app: &App, outbox: &Operations, name: &str, body: DefinitionBody) -> Answered {
    let in_name = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    let begins_well = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    if name.len() > 64 || !begins_well || !name.bytes().all(in_name) {
        let detail = "the name of a subscription is 1 to 64 characters of A-Z a-z 0-9 . _ - and \
                      begins with a letter or a digit";
        return Err(Box::new(Problem::new(Code::InvalidId, detail)));
    }
    let start = start_at(body.start.as_deref().unwrap_or("now"), "/start")?;
    let created = outbox.create(name, body.publication, body.sink, &start);
    let is_created = created.await?;
    let mut reply = rendered(&outbox.get(name).await?)?;
    if is_created {
        *reply.status_mut() = StatusCode::CREATED;
        let path = format!("{}/v1/subscriptions/{name}", app.public_url.path());
        if let Ok(location) = HeaderValue::try_from(path) {
            reply.headers_mut().insert(LOCATION, location);
        }
    }
    Ok(reply)
}

async fn pull(app: &App, outbox: &Operations, parts: &request::Parts, name: &str) -> Answered {
    let [wait, limit, lease] = query::parse(parts.uri.query(), ["wait", "limit", "lease"])?;
    let wait = wait.map_or(Ok(Duration::ZERO), |text| query::duration("wait", &text))?;
    let lease = lease.map_or(Ok(DEFAULT_LEASE), |text| query::duration("lease", &text))?;
    if !LEASES.contains(&lease) {
        let detail = "`lease` must be from 100ms to 3600s";
        return Err(Box::new(Problem::query("lease", detail)));
    }
    let limit = limit.map(|text| query::number("limit", &text, 1..=MAX_LIMIT));
    let pull = Pull {
        wait: wait.min(MAX_WAIT),
        limit: limit.transpose()?.unwrap_or(DEFAULT_LIMIT) as usize,
        lease,
    };
    let mut farewell = app.farewell.subscribe();
    let stopping = async { drop(farewell.wait_for(|is_stopping| *is_stopping).await) };
    let pulled: Option<(Box<RawValue>, AckToken)> = tokio::select! {
        biased;
        pulled = Box::pin(outbox.pull(name, pull)) => pulled?,
        () = stopping => None,
    };
    match pulled {
        Some((events, token)) => rendered(&PulledBody {
            events,
            ack_token: Some(token.to_string()),
        }),
        None => rendered(&PulledBody {
            events: [(); 0],
            ack_token: None,
        }),
    }
}

fn start_at(text: &str, pointer: &'static str) -> Result<StartAt, Problem> {
    let read = |text: &str| {
        let position: Position = text.trim().parse().ok()?;
        Some((position.shard, position))
    };
    match text.trim().to_ascii_lowercase().as_str() {
        "now" => Ok(StartAt::Now),
        "start" => Ok(StartAt::Beginning),
        list => match query::by_shard(list, read) {
            Some(positions) => Ok(StartAt::After(positions.into_values().collect())),
            None => {
                let detail = "expected `now`, `start`, or positions such as `0:17,3:908`";
                Err(Problem::new(Code::MalformedBody, detail).with("pointer", pointer))
            }
        },
    }
}

fn fields<T: DeserializeOwned>(parts: &request::Parts, body: &[u8]) -> Result<T, Problem> {
    headers::check_media_type(&parts.headers)?;
    variant::parse_object(body).map_err(|mismatch| {
        Problem::new(Code::MalformedBody, mismatch.detail).with("pointer", mismatch.pointer)
    })
}

fn letter(parked: &Parked) -> Value {
    json!({
        "id": parked.id,
        "state": if parked.is_retrying { "retrying" } else { "parked" },
        "aggregate_type": parked.aggregate_type,
        "aggregate_id": parked.aggregate_id,
        "sequence_number": parked.sequence_number,
        "event_type": parked.event_type,
        "attempts": parked.attempts,
        "parked_at": parked.parked_at,
        "reason": parked.reason,
    })
}

fn describe(publication: &PublicationDefinition) -> Value {
    let events = publication.events.iter();
    let events = events
        .map(|it| json!({"type": it.name, "description": it.description, "schema": it.schema}));
    json!({
        "name": publication.name,
        "version": publication.version,
        "description": publication.description,
        "aggregate_types": publication.aggregate_types().collect::<Vec<_>>(),
        "events": events.collect::<Vec<_>>(),
    })
}

/// What the `dataschema` of a public event points to.
fn schema(outbox: &Operations, publication: &str, event: &str, version: &str) -> Answered {
    let publication = outbox.publications().get(publication);
    let publication = publication.filter(|it| it.version.to_string() == version);
    let event = publication.and_then(|it| it.events.iter().find(|it| it.name == event));
    let Some(event) = event else {
        let detail = "no publication has this event in this version; /v1/publications lists them";
        return Err(Box::new(Problem::new(Code::NotFound, detail)));
    };
    let mut schema = event.schema.clone();
    schema["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    let media_type = "application/schema+json";
    Ok(typed(StatusCode::OK, media_type, schema.to_string()))
}

impl From<OutboxError> for Box<Problem> {
    fn from(error: OutboxError) -> Self {
        let refusal = match error {
            OutboxError::Refused(refusal) => refusal,
            OutboxError::Failed(failure) => return Self::new(failure.into()),
        };
        let problem = |code| Problem::new(code, refusal.to_string());
        let in_body = |pointer: &str| problem(Code::MalformedBody).with("pointer", pointer);
        Self::new(match &refusal {
            Refusal::UnknownSubscription => problem(Code::UnknownSubscription),
            Refusal::UnknownPublication(_) => in_body("/publication"),
            Refusal::UnknownSink(_) => in_body("/sink"),
            Refusal::UnknownRefusedId => in_body("/refused"),
            Refusal::UnknownLetter => problem(Code::NotFound),
            Refusal::Exists | Refusal::TooMany(_) | Refusal::NotPulled | Refusal::Retrying => {
                problem(Code::SubscriptionConflict)
            }
            Refusal::StaleToken => problem(Code::StaleAckToken),
            Refusal::UnknownPosition(..) => problem(Code::PositionUnknown),
        })
    }
}
