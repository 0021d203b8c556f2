//! Lists effects, and lets operators retry, reject, discard and pause the open ones.

use axum::extract::State;
use http::{Uri, request};
use jiff::Timestamp;
use phalanx_actors::format::effects::{EffectId, InvalidEffectId, PendingEffect};
use phalanx_actors::format::lasting::{Outcome, Refusal};
use phalanx_cluster::effects::client::{Listed, Listing, Resolution, Resolved};
use phalanx_cluster::effects::rejected::{self, Rejected};
use phalanx_cluster::effects::shown_reason;
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::paging::{self, Paging};
use super::{client, retried};
use crate::api::app::App;
use crate::api::extract::{AggregatePath, AppState, NoQuery, Segments};
use crate::api::segments::decode;
use crate::api::{Endpoint, access};
use crate::request::query;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::{Tag, any_object, integer, object, query, reference, string};
use crate::routes::{NodeRole, Permission};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let states =
        json!({"type": "string", "enum": ["pending", "parked", "rejected"], "default": "pending"});
    let paging = paging::parameters();
    let switch = |path, paused, id, summary| {
        Endpoint::post(path, move |app, query| set_paused(app, query, paused))
            .access(Permission::Operate, NodeRole::Any)
            .describe(id, Tag::OPERATION, summary)
            .reply_schema(200, "Whether delivery is paused.", any_object())
            .problems(&[400, 503, 504, 507])
    };
    let parked = |path, resolution, id, summary| {
        Endpoint::post(path, move |app, effect, query| {
            resolve(app, effect, query, resolution)
        })
        .access(Permission::Operate, NodeRole::Any)
        .describe(id, Tag::OPERATION, summary)
        .reply_schema(200, "The effect's id and new state.", any_object())
        .problems(&[400, 404, 409, 503, 504, 507])
    };
    let all_parked = |path, resolution, id, summary| {
        let reply = json!({"count": integer(), "state": string()});
        Endpoint::post(path, move |app, query| resolve_all(app, query, resolution))
            .access(Permission::Operate, NodeRole::Any)
            .describe(id, Tag::OPERATION, summary)
            .details("Includes effects that are blocked by an earlier parked one.")
            .reply_schema(
                200,
                "The number of effects changed, and their new state.",
                object(&["count", "state"], reply),
            )
            .problems(&[400, 503, 504, 507])
    };
    let mut endpoints = vec![
        Endpoint::get("/v1/aggregates/{type}/{id}/effects", of_aggregate)
            .access(Permission::History, NodeRole::Gateway)
            .describe(
                "listAggregateEffects",
                Tag::AGGREGATES,
                "List an aggregate's open effects",
            )
            .parameters(paging.clone())
            .reply_schema(
                200,
                "The commands and timers that have not finished.",
                reference("EffectPage"),
            )
            .problems(&[400, 404, 503]),
        Endpoint::get("/v1/effects", all)
            .access(Permission::OperateOnData, NodeRole::Any)
            .describe(
                "listEffects",
                Tag::OPERATION,
                "List the open or rejected effects of all aggregates",
            )
            .parameters([query("state", "Only effects in this state.", states)])
            .parameters(paging)
            .reply_schema(
                200,
                "The commands and timers in that state.",
                reference("EffectPage"),
            )
            .problems(&[400, 503]),
        switch(
            "/v1/effects/pause",
            true,
            "pauseEffects",
            "Pause all effects",
        ),
        switch(
            "/v1/effects/resume",
            false,
            "resumeEffects",
            "Resume all effects",
        ),
        parked(
            "/v1/effects/{effect}/retry",
            Resolution::Retry,
            "retryEffect",
            "Retry a parked effect",
        ),
        parked(
            "/v1/effects/{effect}/discard",
            Resolution::Discard,
            "discardEffect",
            "Skip a parked effect",
        ),
        all_parked(
            "/v1/effects/retry",
            Resolution::Retry,
            "retryEffects",
            "Retry all parked effects",
        ),
        all_parked(
            "/v1/effects/discard",
            Resolution::Discard,
            "discardEffects",
            "Skip all parked effects",
        ),
        Endpoint::post("/v1/effects/{effect}/reject", reject)
            .access(Permission::Operate, NodeRole::Any)
            .describe("rejectEffect", Tag::OPERATION, "Reject a parked effect")
            .details(
                "The effect is rejected as `given-up`, so that the aggregate that sent it can compensate. If the \
                 target has already handled the command, the sender receives that outcome instead.",
            )
            .reply_schema(200, "Its outcome.", reference("EffectOutcome"))
            .problems(&[400, 404, 409, 503, 504, 507]),
    ];
    endpoints.extend(super::rejected::endpoints());
    endpoints
}

#[derive(Serialize)]
struct Page<'a> {
    effects: Vec<Shown<'a>>,
    next_cursor: Option<String>,
    /// The cluster-wide counts of effects; absent when listing one aggregate.
    #[serde(skip_serializing_if = "Option::is_none")]
    totals: Option<serde_json::Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    paused: Option<bool>,
}

#[derive(Default, Serialize)]
struct Shown<'a> {
    id: String,
    state: &'static str,
    source: String,
    sequence_number: u64,
    /// The aggregate that the effect is sent to. For a transaction, it is the aggregate that stores the outcome.
    target: String,
    /// The name of the command or call, or `transaction:NAME`.
    command: &'a str,
    /// `None` if the body holds an erased aggregate's data.
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<&'a RawValue>,
    timer: Option<&'a str>,
    due: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cron: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<&'a str>,
    time: Option<Timestamp>,
    correlationid: &'a str,
    reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rejection: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rejected_at: Option<Timestamp>,
}

/// `GET /v1/effects`.
async fn all(State(app): AppState, uri: Uri) -> Answered {
    let [state, cursor, limit] = query::parse(uri.query(), ["state", "cursor", "limit"])?;
    let listing = match state.as_deref() {
        None | Some("pending") => Listing::Pending,
        Some("parked") => Listing::Parked,
        Some("rejected") => return all_rejected(&app, cursor.as_deref(), limit.as_deref()).await,
        Some(_) => {
            let detail = "`state` must be pending, parked or rejected";
            return Err(Problem::query("state", detail).into());
        }
    };
    let listed = list(&app, &listing, cursor.as_deref(), limit.as_deref()).await?;
    with_totals(&app, page(&app, &listed, true)).await
}

async fn all_rejected(app: &App, cursor: Option<&str>, limit: Option<&str>) -> Answered {
    let Paging { cursor, limit } = Paging::read(app, cursor, limit)?;
    let listed = rejected::list(client(app), cursor, limit).await;
    let (effects, next) = listed.map_err(Problem::from)?;
    let page = Page {
        effects: effects.iter().map(show_rejected).collect(),
        next_cursor: next.as_ref().map(paging::write_cursor),
        totals: None,
        paused: None,
    };
    with_totals(app, page).await
}

async fn with_totals(app: &App, page: Page<'_>) -> Answered {
    let counts = client(app).counts().await.map_err(Problem::from)?;
    let totals = json!({
        "commands": counts.ready,
        "timers": counts.timers,
        "parked": counts.parked,
        "rejected": counts.rejected,
    });
    rendered(&Page {
        totals: Some(totals),
        paused: Some(counts.paused),
        ..page
    })
}

/// `GET /v1/aggregates/{type}/{id}/effects`.
async fn of_aggregate(
    State(app): AppState,
    AggregatePath(stream): AggregatePath,
    parts: request::Parts,
) -> Answered {
    let listing = Listing::Of(stream);
    let [cursor, limit] = query::parse(parts.uri.query(), ["cursor", "limit"])?;
    let listed = list(&app, &listing, cursor.as_deref(), limit.as_deref()).await?;
    rendered(&page(&app, &listed, access::is_operator(&app, &parts)))
}

/// `POST /v1/effects/{id}/{retry|discard}`. Retrying an effect that is pending already changes nothing.
async fn resolve(
    State(app): AppState,
    Segments([id]): Segments<1>,
    _: NoQuery,
    resolution: Resolution,
) -> Answered {
    let id = effect_id(&id)?;
    let resolved = client(&app).resolve(id.clone(), resolution).await;
    let state = match (resolved.map_err(Problem::from)?, resolution) {
        (Resolved::NotFound, _) => return Err(not_found().into()),
        (Resolved::NotParked, Resolution::Discard) => return Err(not_parked("skipped").into()),
        (Resolved::Done, Resolution::Discard) => "discarded",
        (_, Resolution::Retry) => "pending",
    };
    if resolution == Resolution::Retry
        && let Some(reason) = retried::failure(&app, std::slice::from_ref(&id)).await
    {
        return rendered(&json!({"id": id.to_string(), "state": "parked", "reason": reason}));
    }
    rendered(&json!({"id": id.to_string(), "state": state}))
}

/// `POST /v1/effects/{retry|discard}`.
async fn resolve_all(State(app): AppState, _: NoQuery, resolution: Resolution) -> Answered {
    let followed = match resolution {
        // If a shard does not answer, the retry itself reports that.
        Resolution::Retry => retried::sample(&app).await.unwrap_or_default(),
        Resolution::Discard => Vec::new(),
    };
    let count = client(&app).resolve_all(resolution).await;
    let partly = "other effects may have changed: list the parked ones, and repeat the request";
    let count = count.map_err(|failure| Problem::from(failure).and(partly))?;
    if let Some(reason) = retried::failure(&app, &followed).await {
        return rendered(&json!({"count": count, "state": "parked", "reason": reason}));
    }
    let state = match resolution {
        Resolution::Retry => "pending",
        Resolution::Discard => "discarded",
    };
    rendered(&json!({"count": count, "state": state}))
}

/// `POST /v1/effects/{id}/reject`.
async fn reject(State(app): AppState, Segments([id]): Segments<1>, _: NoQuery) -> Answered {
    let id = effect_id(&id)?;
    let rejected = client(&app).reject(id.clone()).await;
    let outcome = match rejected.map_err(Problem::from)? {
        Ok(outcome) => outcome,
        Err(Resolved::NotParked) => return Err(not_parked("rejected").into()),
        Err(Resolved::NotFound | Resolved::Done) => return Err(not_found().into()),
    };
    decided(&id, &outcome)
}

/// The answer `EffectOutcome`.
pub(super) fn decided(id: &EffectId, outcome: &Outcome) -> Answered {
    let rejection = outcome.refusal.as_ref().map(Refusal::code);
    let state = rejection.map_or("done", |_| "rejected");
    rendered(&json!({"id": id.to_string(), "state": state, "rejection": rejection}))
}

pub(super) fn effect_id(segment: &str) -> Result<EffectId, Problem> {
    let id = decode(segment).ok_or(InvalidEffectId);
    let id = id.and_then(|id| id.parse::<EffectId>());
    id.map_err(|error| Problem::new(Code::EffectNotFound, error.to_string()))
}

fn not_found() -> Problem {
    let detail = "there is no such effect, or it has already finished";
    Problem::new(Code::EffectNotFound, detail)
}

fn not_parked(action: &str) -> Problem {
    let detail = format!("only a parked effect can be {action}; this one may already be in flight");
    Problem::new(Code::EffectNotParked, detail)
}

/// `POST /v1/effects/{pause|resume}`.
async fn set_paused(State(app): AppState, _: NoQuery, paused: bool) -> Answered {
    let set = client(&app).set_paused(paused).await;
    set.map_err(|failure| {
        Problem::from(failure).and("other shards may have changed: repeat the request")
    })?;
    rendered(&json!({ "paused": paused }))
}

async fn list(
    app: &App,
    listing: &Listing,
    cursor: Option<&str>,
    limit: Option<&str>,
) -> Result<Listed, Problem> {
    let Paging { cursor, limit } = Paging::read(app, cursor, limit)?;
    Ok(client(app).list(listing, cursor, limit).await?)
}

fn page<'a>(app: &App, listed: &'a Listed, is_operator: bool) -> Page<'a> {
    let show = |effect| show(effect, shown_reason(&app.router, effect, is_operator));
    Page {
        effects: listed.effects.iter().map(show).collect(),
        next_cursor: listed.next.as_ref().map(paging::write_cursor),
        totals: None,
        paused: None,
    }
}

fn show(effect: &PendingEffect, reason: Option<String>) -> Shown<'_> {
    let delivery = &effect.delivery;
    let time = |time_us| Timestamp::from_microsecond(time_us).ok();
    Shown {
        id: effect.id.to_string(),
        state: match effect.parked {
            Some(_) => "parked",
            None => "pending",
        },
        source: effect.id.source.to_string(),
        sequence_number: effect.id.sequence,
        target: delivery.target.to_string(),
        command: &delivery.command.name,
        body: serde_json::from_str(&delivery.command.body).ok(),
        timer: delivery.timer.as_ref().map(|timer| timer.name.as_str()),
        due: delivery.timer.as_ref().and_then(|timer| time(timer.due_us)),
        cron: delivery.cron().map(|it| it.expression),
        zone: delivery.cron().map(|it| it.zone),
        time: time(effect.time_us),
        correlationid: &effect.correlation_id,
        reason,
        rejection: None,
        rejected_at: None,
    }
}

fn show_rejected(listed: &Rejected) -> Shown<'_> {
    let (id, rejection) = (&listed.id, &listed.rejection);
    let effect = listed.effect.as_ref().map(|effect| show(effect, None));
    Shown {
        id: id.to_string(),
        state: "rejected",
        source: id.source.to_string(),
        sequence_number: id.sequence,
        rejection: Some(&rejection.code),
        rejected_at: Timestamp::from_microsecond(rejection.time_us).ok(),
        ..effect.unwrap_or_default()
    }
}
