//! `GET /v1/scheduled`: the schedules that have not ended.

use axum::extract::State;
use http::request;
use jiff::Timestamp;
use phalanx_actors::format::erasure::ERASE_COMMAND;
use phalanx_actors::names::{InvalidId, is_valid_id};
use phalanx_answers::schedules::{Schedule, SchedulePage, ScheduleStatus};
use phalanx_auth::Need;
use phalanx_cluster::effects::schedule::listing::{self, Filter, Scheduled};

use crate::api::Endpoint;
use crate::api::access;
use crate::api::effects::client;
use crate::api::effects::paging::{self, Paging};
use crate::api::extract::AppState;
use crate::request::query;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::{Tag, query, string};
use crate::routes::{NodeRole, Permission};

pub(super) fn endpoint() -> Endpoint {
    Endpoint::get("/v1/scheduled", list)
        .access(Permission::OperateOrOwn, NodeRole::Any)
        .describe("listSchedules", Tag::AGGREGATES, "List pending scheduled commands")
        .details(
            "Commands that are being sent come first, then waiting ones by due time, then parked ones. A caller \
             without the `operate` permission sees only the commands that it scheduled. The list ends only when \
             `next_cursor` is null.",
        )
        .parameters([
            query("aggregate_type", "Only commands to this aggregate type.", string()),
            query("aggregate_id", "Only commands to this aggregate id.", string()),
            query("principal", "Only commands scheduled by this principal.", string()),
        ])
        .parameters(paging::parameters())
        .reply::<SchedulePage>(200, "A page of schedules.")
        .problems(&[400, 503])
}

async fn list(State(app): AppState, parts: request::Parts) -> Answered {
    let names = [
        "aggregate_type",
        "aggregate_id",
        "principal",
        "cursor",
        "limit",
    ];
    let [kind, id, principal, cursor, limit] = query::parse(parts.uri.query(), names)?;
    let Paging { cursor, limit } = Paging::read(&app, cursor.as_deref(), limit.as_deref())?;
    // As in an HTML form, an empty value means no filter.
    let [kind, id, principal] =
        [kind, id, principal].map(|it| it.filter(|it| !it.is_empty()).map(String::from));
    if (kind.as_deref()).is_some_and(|kind| app.router.current_types().get(kind).is_none()) {
        let detail = "this node has no such aggregate type; /v1/types lists them";
        return Err(Problem::query("aggregate_type", detail)
            .by_local_modules()
            .into());
    }
    if id.as_deref().is_some_and(|id| !is_valid_id(id)) {
        return Err(Problem::query("aggregate_id", InvalidId.to_string()).into());
    }
    let mut filter = Filter {
        aggregate_type: kind,
        aggregate_id: id,
        principal,
    };
    let is_operator = access::may(&app, &parts, Need::Operate);
    if !is_operator {
        let own = access::caller(&parts).map_or("", |caller| caller.principal());
        if filter
            .principal
            .get_or_insert_with(|| own.to_owned())
            .as_str()
            != own
        {
            access::require(&app, &parts, Need::Operate)?;
        }
    }
    let listed = listing::list(client(&app), &filter, &cursor, limit).await;
    let (schedules, next) = listed.map_err(Problem::from)?;
    let is_visible = |it: &Scheduled| {
        let (kind, id) = (it.target.aggregate_type(), it.target.id());
        let need = match it.command.as_str() {
            ERASE_COMMAND => Need::Erase(kind, id),
            command => Need::SomeCommand(kind, id, command),
        };
        is_operator || access::may(&app, &parts, need)
    };
    rendered(&SchedulePage {
        schedules: schedules.into_iter().filter(is_visible).map(show).collect(),
        next_cursor: next.as_ref().map(paging::write_cursor),
    })
}

fn show(scheduled: Scheduled) -> Schedule {
    Schedule {
        schedule_id: scheduled.schedule.id().to_owned(),
        status: ScheduleStatus::Pending,
        parked: scheduled.is_parked,
        due: Timestamp::from_microsecond(scheduled.due_us).ok(),
        aggregate_type: scheduled.target.aggregate_type().to_owned(),
        aggregate_id: scheduled.target.id().to_owned(),
        command: scheduled.command,
        body: Some(serde_json::from_str(&scheduled.body).ok()),
        principal: scheduled.principal,
        reply: None,
    }
}
