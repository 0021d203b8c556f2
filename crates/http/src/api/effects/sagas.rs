//! Finds sagas by status and time (`GET /v1/sagas`), and lists a saga's steps.

use axum::extract::State;
use futures_util::future::try_join_all;
use http::request;
use jiff::Timestamp;
use phalanx_actors::format::lasting::Refusal;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_answers::sagas::{SagaPage, SagaStatus, SagaSummary, Step, Steps};
use phalanx_auth::Need;
use phalanx_cluster::effects::shown_reason;
use phalanx_cluster::effects::steps::{self, Saga, SagaStep};
use phalanx_cluster::listing;
use serde_json::json;

use super::client;
use crate::api::aggregates::erasure::refuse_erased;
use crate::api::app::App;
use crate::api::extract::{AggregatePath, AppState};
use crate::api::streams::scan::{self, Scan, Scope};
use crate::api::streams::selection::Selection;
use crate::api::{Endpoint, access};
use crate::request::query;
use crate::response::answers::{not_found, not_reached, timed_out};
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::{Tag, at_least, query};
use crate::routes::{NodeRole, Permission};

/// The maximum number of sagas whose steps one request follows concurrently.
const CONCURRENT_SAGAS: usize = 8;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let status = json!({"type": "string", "enum": SagaStatus::STARTED});
    let from = "The sequence number of any event of the command that started the saga. Defaults to the first \
                event. If that command triggered no other commands, `status` is `none`.";
    vec![
        Endpoint::get("/v1/sagas", search)
            .access(Permission::OperateOnData, NodeRole::Events)
            .describe("searchSagas", Tag::OPERATION, "Search sagas")
            .details(
                "Each request scans the logs backwards for about a second, so a page may be empty. The search is \
                 complete only when `next_cursor` is null.",
            )
            .parameters([query("status", "Only sagas with this status.", status)])
            .parameters(scan::parameters())
            .reply::<SagaPage>(200, "A page of sagas, most recently started first.")
            .problems(&[400, 409, 503, 504]),
        Endpoint::get("/v1/aggregates/{type}/{id}/saga", show)
            .access(Permission::History, NodeRole::Gateway)
            .describe("readSaga", Tag::AGGREGATES, "List the steps of a saga")
            .details(
                "The commands that one command caused, including rejected ones and pending timers. A caller without \
                 `operate` sees the steps of the aggregates whose history it may read.",
            )
            .parameters([query("from_sequence", from, at_least(1))])
            .reply::<Steps>(200, "The saga's status and steps.")
            .problems(&[400, 404, 410, 503, 504]),
    ]
}

/// `GET /v1/sagas`.
async fn search(State(app): AppState, head: request::Parts) -> Answered {
    let names = [
        "aggregate_type",
        "status",
        "since",
        "until",
        "limit",
        "cursor",
    ];
    let [kind, status, since, until, limit, cursor] = query::parse(head.uri.query(), names)?;
    let scope = Scope::read(&app, kind.as_deref(), since.as_deref(), until.as_deref())?;
    let limit = scan::limit(limit.as_deref())?;
    let status = scan::non_blank(status.as_deref());
    let status = status.map(read_status).transpose()?;
    let wanted = |_: ShardId, record: &Record| scope.contains(record) && steps::begins_saga(record);
    let all = Selection::all(app.router.shards());
    let mut scan = Scan::open(&app, &all, cursor.as_deref(), &wanted).await?;
    let mut found: Vec<(Record, Saga)> = Vec::new();
    loop {
        let mut starts = Vec::new();
        while starts.len() < CONCURRENT_SAGAS.min(limit - found.len()) {
            let Some((_, record)) = scan.next_match().await? else {
                break;
            };
            starts.push(record);
        }
        if starts.is_empty() {
            break;
        }
        let mut walks = Vec::new();
        for start in &starts {
            walks.push(follow(&app, &start.stream, start.first_sequence));
        }
        let sagas = try_join_all(walks).await?;
        for (start, saga) in starts.into_iter().zip(sagas) {
            if status.is_none_or(|status| status == saga.status()) {
                found.push((start, saga));
            }
        }
    }
    rendered(&SagaPage {
        sagas: found.iter().map(summarize).collect(),
        progress: scan.finish(),
    })
}

fn read_status(text: &str) -> Result<SagaStatus, Problem> {
    let found = SagaStatus::STARTED.into_iter().find(|it| json!(it) == text);
    let detail = "`status` must be one of running, parked, rejected, done, unknown";
    found.ok_or_else(|| Problem::query("status", detail))
}

/// `GET /v1/aggregates/{type}/{id}/saga`.
async fn show(
    State(app): AppState,
    AggregatePath(stream): AggregatePath,
    head: request::Parts,
) -> Answered {
    let [from] = query::parse(head.uri.query(), ["from_sequence"])?;
    let from = from.map_or(Ok(1), |it| {
        query::number("from_sequence", &it, 1..=u64::MAX)
    })?;
    refuse_erased(&app, &stream).await?;
    let saga = follow(&app, &stream, from).await?;
    let is_operator = access::is_operator(&app, &head);
    let may_read = |stream: &StreamName| {
        let history = Need::History(stream.aggregate_type(), Some(stream.id()));
        is_operator || access::may(&app, &head, history)
    };
    let mut steps = Vec::new();
    for step in &saga.steps {
        if may_read(&step.effect.id.source) {
            let parked = shown_reason(&app.router, &step.effect, is_operator);
            steps.push(show_step(
                step,
                parked,
                may_read(&step.effect.delivery.target),
            ));
        }
    }
    rendered(&Steps {
        status: if saga.steps.is_empty() {
            SagaStatus::None
        } else {
            saga.status()
        },
        complete: !saga.is_cut && steps.len() == saga.steps.len(),
        steps,
    })
}

async fn follow(app: &App, stream: &StreamName, sequence: u64) -> Result<Saga, Problem> {
    let limit = app.limits.request_timeout();
    let saga = tokio::time::timeout(limit, Box::pin(walk(app, stream, sequence))).await;
    saga.map_err(|_| timed_out(false, limit))?
}

async fn walk(app: &App, stream: &StreamName, sequence: u64) -> Result<Saga, Problem> {
    if let Some(saga) = steps::follow(client(app), stream, sequence).await? {
        return Ok(saga);
    }
    let last = listing::last_sequence(&app.router, stream, app.limits.answer_within()).await?;
    Err(last.map_or_else(not_found, not_reached))
}

fn summarize((start, saga): &(Record, Saga)) -> SagaSummary {
    let first = saga.steps.first();
    SagaSummary {
        aggregate_type: start.stream.aggregate_type().to_owned(),
        aggregate_id: start.stream.id().to_owned(),
        sequence_number: start.first_sequence,
        time: Timestamp::from_microsecond(start.time_us).ok(),
        correlationid: first.map(|step| step.effect.correlation_id.clone()),
        status: saga.status(),
        last_event: saga.last_event.clone(),
        rejections: saga.rejections().into_iter().map(str::to_owned).collect(),
    }
}

/// Renders a step. The rejection code is always included, since the source aggregate receives it. The rejection's
/// text and the target's sequence number are included only if `shows_target` is set.
fn show_step(step: &SagaStep, parked: Option<String>, shows_target: bool) -> Step {
    let (effect, delivery) = (&step.effect, &step.effect.delivery);
    let timer = delivery.timer.as_ref();
    let detail = match &step.refusal {
        Some(Refusal::Rejected { detail, .. }) if shows_target => Some(detail.clone()),
        _ => None,
    };
    let code = |refusal: &Refusal| refusal.code().to_owned();
    Step {
        id: effect.id.to_string(),
        state: step.state,
        source: effect.id.source.to_string(),
        sequence_number: effect.id.sequence,
        target: delivery.target.to_string(),
        command: delivery.command.name.clone(),
        body: serde_json::from_str(&delivery.command.body).ok(),
        timer: timer.map(|it| it.name.clone()),
        due: timer.and_then(|it| Timestamp::from_microsecond(it.due_us).ok()),
        time: (step.time_us).and_then(|us| Timestamp::from_microsecond(us).ok()),
        rejection: step.refusal.as_ref().map(code),
        reason: parked.or(detail),
        target_sequence_number: step.target_sequence.filter(|_| shows_target),
        reply_sequence_number: step.reply_sequence,
        reply_rejection: step.reply_refusal.as_ref().map(code),
    }
}
