//! `/v1/subscriptions`: definitions, status, dead letters and pulls.

pub(crate) mod publications;

use std::borrow::Cow;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use http::header::LOCATION;
use http::{HeaderValue, StatusCode, request};
use phalanx_actors::names::Position;
use phalanx_answers::subscriptions::{
    DefinitionBody, ExtendedLease, ParkedAggregate, ParkedAggregateList, SeekBody, Subscription,
    SubscriptionList,
};
use phalanx_outbox::{AckToken, Operations, OutboxError, Pull, Pulled, Refusal, StartAt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::access;
use super::app::App;
use super::segments::decode;
use crate::api::Endpoint;
use crate::api::extract::{AppState, JsonBody, NoQuery, RequestBody, Segments};
use crate::api::sse::EndSignal;
use crate::request::connection_state::ConnectionState;
use crate::request::query;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::{
    Tag, any_object, array, limit, nullable_string, object, query, reference, string,
};
use crate::routes::{NodeRole, Permission};

/// The cap on `wait`.
const MAX_WAIT: Duration = Duration::from_secs(60);
const DEFAULT_LEASE: Duration = Duration::from_secs(30);
const LEASES: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(3600);
const DEFAULT_LIMIT: u64 = 100;
const MAX_LIMIT: u64 = 1000;
/// The error statuses that OpenAPI lists for every subscription and publication endpoint.
pub(crate) const PROBLEMS: &[u16] = &[400, 404, 408, 409, 413, 415, 500, 503, 504, 507];

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let batch = json!({"events": array(reference("PublicEvent")), "ack_token": nullable_string()});
    let switch = |path, paused, id, summary| {
        Endpoint::post(path, move |app, name, query| {
            set_paused(app, name, query, paused)
        })
        .access(Permission::Operate, NodeRole::Any)
        .describe(id, Tag::SUBSCRIPTIONS, summary)
        .reply::<Subscription>(200, "The subscription's new state.")
    };
    let attempt = |path, skip, id, summary| {
        Endpoint::post(path, move |app, names, query| {
            retry(app, names, query, skip)
        })
        .access(Permission::Operate, NodeRole::Any)
        .describe(id, Tag::SUBSCRIPTIONS, summary)
        .reply::<ParkedAggregate>(200, "The parked message.")
    };
    let attempt_all = |path, skip, id, summary| {
        Endpoint::post(path, move |app, name, query| {
            retry_all(app, name, query, skip)
        })
        .access(Permission::Operate, NodeRole::Any)
        .describe(id, Tag::SUBSCRIPTIONS, summary)
        .details("Ignores parked messages that are already being retried.")
        .reply::<ParkedAggregateList>(200, "The parked messages whose retry has started.")
    };
    let all = [
        Endpoint::get("/v1/subscriptions", list)
            .access(Permission::Operate, NodeRole::Any)
            .describe(
                "listSubscriptions",
                Tag::SUBSCRIPTIONS,
                "List the subscriptions",
            )
            .reply::<SubscriptionList>(200, "All subscriptions."),
        Endpoint::get("/v1/subscriptions/{subscription}", show)
            .access(Permission::Operate, NodeRole::Any)
            .describe(
                "readSubscription",
                Tag::SUBSCRIPTIONS,
                "Show a subscription",
            )
            .reply::<Subscription>(200, "The subscription's state and lag."),
        Endpoint::put("/v1/subscriptions/{subscription}", create)
            .access(Permission::Operate, NodeRole::Any)
            .describe(
                "createSubscription",
                Tag::SUBSCRIPTIONS,
                "Create a subscription",
            )
            .body::<DefinitionBody>()
            .reply::<Subscription>(200, "The subscription already exists.")
            .reply::<Subscription>(201, "Created."),
        Endpoint::delete("/v1/subscriptions/{subscription}", delete)
            .access(Permission::Operate, NodeRole::Any)
            .describe(
                "deleteSubscription",
                Tag::SUBSCRIPTIONS,
                "Delete a subscription",
            )
            .reply_schema(200, "Deleted.", any_object()),
        switch(
            "/v1/subscriptions/{subscription}/pause",
            true,
            "pauseSubscription",
            "Pause delivery",
        ),
        switch(
            "/v1/subscriptions/{subscription}/resume",
            false,
            "resumeSubscription",
            "Resume delivery",
        ),
        Endpoint::post("/v1/subscriptions/{subscription}/seek", seek)
            .access(Permission::Operate, NodeRole::Any)
            .describe(
                "seekSubscription",
                Tag::SUBSCRIPTIONS,
                "Move a subscription to other positions in the log",
            )
            .details("Drops the subscription's parked messages in each shard whose position changes.")
            .body::<SeekBody>()
            .reply::<Subscription>(200, "The subscription's new state."),
        Endpoint::get(
            "/v1/subscriptions/{subscription}/dead-letters",
            dead_letters,
        )
        .access(Permission::Operate, NodeRole::Any)
        .describe(
            "listParkedAggregates",
            Tag::SUBSCRIPTIONS,
            "List the parked messages",
        )
        .reply::<ParkedAggregateList>(200, "The parked aggregates."),
        attempt(
            "/v1/subscriptions/{subscription}/dead-letters/{letter}/retry",
            false,
            "retryParkedAggregate",
            "Retry the delivery of a parked aggregate",
        ),
        attempt(
            "/v1/subscriptions/{subscription}/dead-letters/{letter}/skip",
            true,
            "skipParkedMessage",
            "Skip the failed message, and deliver the later messages of the same aggregate",
        ),
        attempt_all(
            "/v1/subscriptions/{subscription}/dead-letters/retry",
            false,
            "retryParkedAggregates",
            "Retry the delivery of all parked aggregates",
        ),
        attempt_all(
            "/v1/subscriptions/{subscription}/dead-letters/skip",
            true,
            "skipParkedMessages",
            "Skip the failed message of each parked aggregate",
        ),
        Endpoint::post("/v1/subscriptions/{subscription}/pull", pull)
            .access(Permission::Subscription, NodeRole::Any)
            .describe("pullEvents", Tag::SUBSCRIPTIONS, "Lease the next batch")
            .parameters([
                query(
                    "wait",
                    "How long to wait for an event, such as `20s`; at most 60 s.",
                    string(),
                ),
                limit(DEFAULT_LIMIT),
                query(
                    "lease",
                    "How long the batch is leased; `30s` by default.",
                    string(),
                ),
            ])
            .reply_schema(
                200,
                "A batch, possibly empty.",
                object(&["events", "ack_token"], batch),
            ),
        Endpoint::post("/v1/subscriptions/{subscription}/ack", acknowledge)
            .access(Permission::Subscription, NodeRole::Any)
            .describe(
                "acknowledgeEvents",
                Tag::SUBSCRIPTIONS,
                "Acknowledge a batch",
            )
            .body::<AckBody>()
            .reply_schema(200, "Acknowledged.", any_object()),
        Endpoint::post("/v1/subscriptions/{subscription}/extend", extend)
            .access(Permission::Subscription, NodeRole::Any)
            .describe("extendLease", Tag::SUBSCRIPTIONS, "Extend a batch's lease")
            .details("Renews the lease for the duration that the pull requested. The token stays the same.")
            .body::<ExtendBody>()
            .reply::<ExtendedLease>(200, "The lease's remaining time."),
    ];
    all.map(|endpoint| endpoint.problems(PROBLEMS)).into()
}

impl RequestBody for DefinitionBody {
    const EXPECTED: &str =
        r#"{"publication": "<name>", "sink": "<optional name>", "start": "now"}"#;
}

impl RequestBody for SeekBody {
    const EXPECTED: &str = r#"{"to": "<now, start or positions>"}"#;
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
struct AckBody {
    ack_token: String,
    /// The ids of the events that the consumer could not handle. Delivery for their aggregates is parked.
    #[serde(default)]
    refused: Vec<String>,
}

impl RequestBody for AckBody {
    const EXPECTED: &str = r#"{"ack_token": "<from the pull's response>"}"#;
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
struct ExtendBody {
    ack_token: String,
}

impl RequestBody for ExtendBody {
    const EXPECTED: &str = AckBody::EXPECTED;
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

/// Percent-decodes a path segment. Invalid UTF-8 gives an empty name, which matches nothing.
fn decoded(segment: &str) -> Cow<'_, str> {
    decode(segment).unwrap_or_default()
}

async fn list(State(app): AppState, _: NoQuery) -> Answered {
    let subscriptions = operations(&app)?.list(None).await?;
    rendered(&SubscriptionList { subscriptions })
}

async fn show(State(app): AppState, Segments([name]): Segments<1>, _: NoQuery) -> Answered {
    rendered(&operations(&app)?.get(&decoded(&name)).await?)
}

async fn delete(State(app): AppState, Segments([name]): Segments<1>, _: NoQuery) -> Answered {
    let (outbox, name) = (operations(&app)?, decoded(&name));
    outbox.get(&name).await?;
    outbox.delete(&name).await?;
    rendered(&json!({"name": name, "state": "deleted"}))
}

async fn set_paused(
    State(app): AppState,
    Segments([name]): Segments<1>,
    _: NoQuery,
    paused: bool,
) -> Answered {
    let (outbox, name) = (operations(&app)?, decoded(&name));
    outbox.set_paused(&name, paused).await?;
    rendered(&outbox.get(&name).await?)
}

async fn seek(
    State(app): AppState,
    Segments([name]): Segments<1>,
    _: NoQuery,
    JsonBody(SeekBody { to }): JsonBody<SeekBody>,
) -> Answered {
    let (outbox, name) = (operations(&app)?, decoded(&name));
    outbox.seek(&name, &start_at(&to, "/to")?).await?;
    rendered(&outbox.get(&name).await?)
}

async fn dead_letters(State(app): AppState, Segments([name]): Segments<1>, _: NoQuery) -> Answered {
    let dead_letters = operations(&app)?.dead_letters(&decoded(&name)).await?;
    rendered(&ParkedAggregateList { dead_letters })
}

async fn retry(
    State(app): AppState,
    Segments([name, id]): Segments<2>,
    _: NoQuery,
    skip: bool,
) -> Answered {
    let (outbox, name) = (operations(&app)?, decoded(&name));
    rendered(&outbox.retry(&name, &decoded(&id), skip).await?)
}

async fn retry_all(
    State(app): AppState,
    Segments([name]): Segments<1>,
    _: NoQuery,
    skip: bool,
) -> Answered {
    let (outbox, name) = (operations(&app)?, decoded(&name));
    match Box::pin(outbox.retry_all(&name, skip)).await {
        Ok(dead_letters) => rendered(&ParkedAggregateList { dead_letters }),
        Err(OutboxError::Failed(failure)) => {
            let partly =
                "some retries may have started: list the parked messages, and repeat the request";
            Err(Problem::from(failure).and(partly).into())
        }
        Err(refused) => Err(refused.into()),
    }
}

fn ack_token(text: &str) -> Result<AckToken, OutboxError> {
    Ok(AckToken::parse(text).ok_or(Refusal::StaleToken)?)
}

async fn extend(
    State(app): AppState,
    Segments([name]): Segments<1>,
    _: NoQuery,
    JsonBody(body): JsonBody<ExtendBody>,
) -> Answered {
    let (outbox, name) = (operations(&app)?, decoded(&name));
    let token = ack_token(&body.ack_token)?;
    let lease_ms = outbox.extend(&name, token).await?.as_millis();
    rendered(&ExtendedLease { lease_ms })
}

async fn acknowledge(
    State(app): AppState,
    Segments([name]): Segments<1>,
    _: NoQuery,
    JsonBody(body): JsonBody<AckBody>,
) -> Answered {
    let (outbox, name) = (operations(&app)?, decoded(&name));
    let token = ack_token(&body.ack_token)?;
    outbox.acknowledge(&name, token, body.refused).await?;
    rendered(&json!({"acknowledged": true}))
}

async fn create(
    State(app): AppState,
    Segments([name]): Segments<1>,
    _: NoQuery,
    JsonBody(body): JsonBody<DefinitionBody>,
) -> Answered {
    let (outbox, name) = (operations(&app)?, decoded(&name));
    let in_name = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
    let begins_well = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    if name.len() > 64 || !begins_well || !name.bytes().all(in_name) {
        let detail = "the name of a subscription must be 1 to 64 characters of A-Z a-z 0-9 . _ - \
                      and begin with a letter or a digit";
        return Err(Box::new(Problem::new(Code::InvalidId, detail)));
    }
    let start = start_at(body.start.as_deref().unwrap_or("now"), "/start")?;
    let created = outbox.create(&name, body.publication, body.sink, &start);
    let is_created = created.await?;
    let mut reply = rendered(&outbox.get(&name).await?)?;
    if is_created {
        *reply.status_mut() = StatusCode::CREATED;
        let path = format!("{}/v1/subscriptions/{name}", app.public_url.path());
        if let Ok(location) = HeaderValue::try_from(path) {
            reply.headers_mut().insert(LOCATION, location);
        }
    }
    Ok(reply)
}

async fn pull(
    State(app): AppState,
    Segments([name]): Segments<1>,
    parts: request::Parts,
) -> Answered {
    let (outbox, name) = (operations(&app)?, decoded(&name));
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
    let mut end = EndSignal::new(&app.stop_signal, &app.timeline);
    let pulling = async {
        let wait = Duration::ZERO;
        let at_once = outbox.pull(&name, Pull { wait, ..pull }).await?;
        if at_once.is_some() || pull.wait.is_zero() {
            return Ok(at_once);
        }
        // From here on, a client that closes its connection ends the request.
        let connection = parts.extensions.get::<Arc<ConnectionState>>();
        let _listening = connection.map(|connection| connection.answering());
        outbox.pull(&name, pull).await
    };
    let pulled = tokio::select! {
        biased;
        pulled = Box::pin(pulling) => pulled?,
        () = end.wait() => None,
    };
    access::claims::recheck(&app, &parts).await?;
    access::recheck(&app, &parts)?;
    match pulled.map(Pulled::hand_out) {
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
            Refusal::UnknownPublication(_) => in_body("/publication").by_local_modules(),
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
