//! Chooses a schedule's id, and reserves its idempotency key at the target aggregate.
//!
//! Idempotency keys are per aggregate, so only the target can detect that a scheduled and an unscheduled
//! command use the same key. To reserve the key, the target permanently stores a rejection under it, with
//! the schedule's id as the detail. An unscheduled command then finds the key taken, and a retry of the
//! scheduled command finds the same id.

use phalanx_actors::format::lasting::{Outcome, Refusal};
use phalanx_actors::format::{idempotency, schedule_id};
use phalanx_actors::names::StreamName;
use phalanx_actors::request::{Answer, CommandRequest, Precondition};
use ring::digest::{SHA256, digest};

use super::{read, stream_of};
use crate::api::aggregates::erasure::refuse_erased;
use crate::api::app::App;
use crate::response::answers::refusal;
use crate::response::code::Code;
use crate::response::problem::Problem;

/// The rejection code of a reservation; stored, but never shown.
const RESERVED: &str = "scheduled";

/// Returns the schedule's id, which never changes for a given target and idempotency key. Fails for an erased
/// target.
pub(super) async fn schedule_id(
    app: &App,
    target: &StreamName,
    request: &CommandRequest,
) -> Result<String, Problem> {
    let key = request.idempotency_key.as_deref();
    let format_2_id = match key {
        Some(key) => digest_of(target, key),
        None => uuid::Uuid::new_v4().simple().to_string(),
    };
    if key.is_some() && exists(app, &format_2_id).await? {
        return match refuse_erased(app, target).await {
            Err(problem) if problem.code() == Code::AggregateErased => {
                Err(problem.outcome_unknown())
            }
            checked => checked.map(|()| format_2_id),
        };
    }
    let id = schedule_id::beside(target, &format_2_id);
    // If the schedule is in another shard than its target, store a reservation at the target even if the request has
    // no idempotency key. Otherwise a target without events could not be erased, because an erasure needs a record in
    // the target's own shard.
    if key.is_some() || schedule_id::separate_shard(target, app.router.layout()).is_some() {
        return reserve(app, target, request, id).await;
    }
    refuse_erased(app, target).await.map(|()| id)
}

/// Whether a schedule exists for the request's idempotency key. Reserves nothing.
pub(super) async fn has_schedule(
    app: &App,
    target: &StreamName,
    request: &CommandRequest,
) -> Result<bool, Problem> {
    let Some(key) = &request.idempotency_key else {
        return Ok(false);
    };
    let id = digest_of(target, key);
    Ok(exists(app, &id).await? || exists(app, &schedule_id::beside(target, &id)).await?)
}

fn digest_of(target: &StreamName, key: &str) -> String {
    let key = idempotency::unquote(key).unwrap_or_else(|| key.to_owned());
    let hash = digest(&SHA256, format!("{target} {key}").as_bytes());
    let bytes = hash.as_ref().iter().take(16);
    bytes.map(|byte| format!("{byte:02x}")).collect()
}

async fn exists(app: &App, id: &str) -> Result<bool, Problem> {
    match read(app, &stream_of(id)?).await {
        Ok(_) => Ok(true),
        Err(problem) if problem.code() == Code::ScheduleNotFound => Ok(false),
        Err(problem) => Err(problem),
    }
}

/// Reserves the idempotency key. Returns `id`, or the id that an earlier attempt reserved.
async fn reserve(
    app: &App,
    target: &StreamName,
    request: &CommandRequest,
    id: String,
) -> Result<String, Problem> {
    let reservation = Refusal::rejection(RESERVED, &id).command();
    let request = CommandRequest {
        command: reservation.name,
        body: reservation.body.into(),
        precondition: Precondition::Any,
        representation: false,
        traceparent: None,
        idempotency_key: request.idempotency_key.clone().or(Some(id)),
        ..request.clone()
    };
    let (request, within) = (request.lasting(None, None), app.limits.answer_within());
    match Box::pin(app.router.submit(target, &request, within)).await {
        Ok(Answer::Accepted(reply)) => match Outcome::of(&reply)?.refusal {
            Some(Refusal::Rejected { code, detail, .. }) if code == RESERVED => Ok(detail),
            _ => Err(refusal(Answer::KeyReused)),
        },
        Ok(other) => Err(refusal(other)),
        Err(error) => Err(error.into()),
    }
}
