//! Lists effects, and lets operators retry, reject, discard and pause the open ones.

use axum::extract::State;
use http::{Uri, request};
use jiff::Timestamp;
use phalanx_actors::format::effects::{EffectId, InvalidEffectId, PendingEffect};
use phalanx_actors::format::lasting::{Outcome, Refusal};
use phalanx_answers::effects::{
    Delivery, Effect, EffectChanged, EffectOutcome, EffectPage, EffectState, EffectsChanged,
    NewState, OutcomeState, Totals,
};
use phalanx_cluster::effects::client::{Listed, Listing, Resolution, Resolved};
use phalanx_cluster::effects::rejected::{self, Rejected};
use phalanx_cluster::effects::shown_reason;
use serde_json::json;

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
use crate::routes::operation::{Tag, query};
use crate::routes::{NodeRole, Permission};

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let states =
        json!({"type": "string", "enum": ["pending", "parked", "rejected"], "default": "pending"});
    let paging = paging::parameters();
    let switch = |path, paused, id, summary| {
        Endpoint::post(path, move |app, query| set_paused(app, query, paused))
            .access(Permission::Operate, NodeRole::Any)
            .describe(id, Tag::OPERATION, summary)
            .reply::<Delivery>(200, "Whether delivery is paused.")
            .problems(&[400, 503, 504, 507])
    };
    let parked = |path, resolution, id, summary| {
        Endpoint::post(path, move |app, effect, query| {
            resolve(app, effect, query, resolution)
        })
        .access(Permission::Operate, NodeRole::Any)
        .describe(id, Tag::OPERATION, summary)
        .reply::<EffectChanged>(200, "The effect's id and new state.")
        .problems(&[400, 404, 409, 503, 504, 507])
    };
    let all_parked = |path, resolution, id, summary| {
        Endpoint::post(path, move |app, query| resolve_all(app, query, resolution))
            .access(Permission::Operate, NodeRole::Any)
            .describe(id, Tag::OPERATION, summary)
            .details("Includes effects that are blocked by an earlier parked one.")
            .reply::<EffectsChanged>(200, "The number of effects changed, and their new state.")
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
            .reply::<EffectPage>(200, "The commands and timers that have not finished.")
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
            .reply::<EffectPage>(200, "The commands and timers in that state.")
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
            .reply::<EffectOutcome>(200, "Its outcome.")
            .problems(&[400, 404, 409, 503, 504, 507]),
    ];
    endpoints.extend(super::rejected::endpoints());
    endpoints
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
    let page = EffectPage {
        effects: effects.into_iter().map(show_rejected).collect(),
        next_cursor: next.as_ref().map(paging::write_cursor),
        totals: None,
        paused: None,
    };
    with_totals(app, page).await
}

async fn with_totals(app: &App, page: EffectPage) -> Answered {
    let counts = client(app).counts().await.map_err(Problem::from)?;
    let totals = Totals {
        commands: counts.ready,
        timers: counts.timers,
        parked: counts.parked,
        rejected: counts.rejected,
    };
    rendered(&EffectPage {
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
    let reason = match (resolved.map_err(Problem::from)?, resolution) {
        (Resolved::NotFound, _) => return Err(not_found().into()),
        (Resolved::NotParked, Resolution::Discard) => return Err(not_parked("skipped").into()),
        (Resolved::Done, Resolution::Discard) => None,
        (_, Resolution::Retry) => retried::failure(&app, std::slice::from_ref(&id)).await,
    };
    rendered(&EffectChanged {
        id: id.to_string(),
        state: new_state(resolution, reason.is_some()),
        reason,
    })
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
    let reason = retried::failure(&app, &followed).await;
    rendered(&EffectsChanged {
        count,
        state: new_state(resolution, reason.is_some()),
        reason,
    })
}

fn new_state(resolution: Resolution, has_failed: bool) -> NewState {
    match resolution {
        Resolution::Retry if has_failed => NewState::Parked,
        Resolution::Retry => NewState::Pending,
        Resolution::Discard => NewState::Discarded,
    }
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

pub(super) fn decided(id: &EffectId, outcome: &Outcome) -> Answered {
    let rejection = outcome.refusal.as_ref().map(Refusal::code);
    rendered(&EffectOutcome {
        id: id.to_string(),
        state: rejection.map_or(OutcomeState::Done, |_| OutcomeState::Rejected),
        rejection: rejection.map(str::to_owned),
    })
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
    rendered(&Delivery { paused })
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

fn page(app: &App, listed: &Listed, is_operator: bool) -> EffectPage {
    let show = |effect| show(effect, shown_reason(&app.router, effect, is_operator));
    EffectPage {
        effects: listed.effects.iter().map(show).collect(),
        next_cursor: listed.next.as_ref().map(paging::write_cursor),
        totals: None,
        paused: None,
    }
}

fn show(effect: &PendingEffect, reason: Option<String>) -> Effect {
    let delivery = &effect.delivery;
    let time = |time_us| Timestamp::from_microsecond(time_us).ok();
    Effect {
        id: effect.id.to_string(),
        state: match effect.parked {
            Some(_) => EffectState::Parked,
            None => EffectState::Pending,
        },
        source: effect.id.source.to_string(),
        sequence_number: effect.id.sequence,
        target: delivery.target.to_string(),
        command: delivery.command.name.clone(),
        body: serde_json::from_str(&delivery.command.body).ok(),
        timer: delivery.timer.as_ref().map(|timer| timer.name.clone()),
        due: delivery.timer.as_ref().and_then(|timer| time(timer.due_us)),
        cron: delivery.cron().map(|it| it.expression.to_owned()),
        zone: delivery.cron().map(|it| it.zone.to_owned()),
        time: time(effect.time_us),
        correlationid: effect.correlation_id.clone(),
        reason,
        rejection: None,
        rejected_at: None,
    }
}

fn show_rejected(listed: Rejected) -> Effect {
    let (id, rejection) = (listed.id, listed.rejection);
    let effect = listed.effect.as_ref().map(|effect| show(effect, None));
    Effect {
        id: id.to_string(),
        state: EffectState::Rejected,
        source: id.source.to_string(),
        sequence_number: id.sequence,
        rejection: Some(rejection.code),
        rejected_at: Timestamp::from_microsecond(rejection.time_us).ok(),
        ..effect.unwrap_or_default()
    }
}
