//! A batch of named transactions. It first finds every item's participants, and then runs the items concurrently.
//!
//! Invariant: an item is submitted only after every earlier item that shares a participant with it was accepted.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use http::{StatusCode, request};
use phalanx_actors::names::StreamName;
use phalanx_actors::request::CommandRequest;
use phalanx_actors::runtime::transaction::TransactionEnvelope;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::sync::{Semaphore, SetOnce};

use super::{ItemResult, Run};
use crate::api::access;
use crate::api::aggregates::transaction::{self, Options};
use crate::api::problem_reply::problem_reply;
use crate::request::headers::{self, CommandHeaders, IDEMPOTENT_REPLAY};
use crate::response::answers::timed_out;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, activity};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Item<'a> {
    #[serde(borrow)]
    name: Cow<'a, str>,
    #[serde(borrow, default)]
    body: Option<&'a RawValue>,
    #[serde(default)]
    idempotency_key: Option<String>,
    #[serde(default)]
    occurred_at: Option<String>,
}

/// An item whose transaction exists, and which the caller may run with some body.
struct Admitted {
    name: &'static str,
    body: Bytes,
    /// The request with the claims that were looked up for this item, if any.
    parts: Option<Box<request::Parts>>,
    participants: Result<Vec<StreamName>, Box<Problem>>,
}

/// Orders the items of one batch.
struct Schedule<'a> {
    batch: &'a Run<'a>,
    /// Whether each item was accepted, once it has its result.
    accepted: Vec<SetOnce<bool>>,
    /// Limits the running items. One that waits for its predecessors holds no permit.
    running: Semaphore,
}

/// Returns each item's index and result, in order.
///
/// # Errors
/// 503 if an item's participants cannot be found at present, because any later item might have to follow it. Nothing
/// has run then.
pub(super) async fn run_all(
    batch: &Run<'_>,
    items: &[Item<'_>],
) -> Result<Vec<(usize, ItemResult)>, Box<Problem>> {
    let mut admissions = Vec::with_capacity(items.len());
    for item in items {
        admissions.push(admit(batch, item));
    }
    let admissions = stream::iter(admissions).buffered(batch.limits.width());
    let admitted = tokio::time::timeout_at(batch.deadline, admissions.collect::<Vec<_>>()).await;
    let admitted = admitted.map_err(|_| timed_out(false, batch.app.limits.request_timeout()))?;

    let schedule = Schedule {
        batch,
        accepted: std::iter::repeat_with(SetOnce::new)
            .take(items.len())
            .collect(),
        running: Semaphore::new(batch.limits.width()),
    };
    let mut latest: HashMap<StreamName, usize> = HashMap::new();
    let mut runs = Vec::with_capacity(items.len());
    for (index, (item, admitted)) in items.iter().zip(admitted).enumerate() {
        let mut predecessors = BTreeSet::new();
        match admitted {
            Err(problem)
            | Ok(Admitted {
                participants: Err(problem),
                ..
            }) if problem.code().describe().status == StatusCode::SERVICE_UNAVAILABLE => {
                return Err(problem);
            }
            // Participants are distinct, so an item never follows itself.
            Ok(Admitted {
                participants: Ok(ref streams),
                ..
            }) => {
                for stream in streams {
                    predecessors.extend(latest.insert(stream.clone(), index));
                }
            }
            _ => {}
        }
        runs.push(schedule.run_after(predecessors, index, item, admitted));
    }
    Ok(join_all(runs).await)
}

/// Finds an item's transaction and participants. The application's code runs only for a caller who has a permission
/// for that transaction.
async fn admit(batch: &Run<'_>, item: &Item<'_>) -> Result<Admitted, Box<Problem>> {
    let app = batch.app;
    let check = |parts: &request::Parts| access::admit_transaction(app, parts, &item.name);
    let ((), parts) = Box::pin(access::claims::decide(app, batch.parts, check)).await?;
    let name = match transaction::find(app, &item.name) {
        Ok(name) => name,
        Err(problem) => return Err(batch.unless_behind(problem).await),
    };
    let body = Bytes::copy_from_slice(item.body.map_or("{}", RawValue::get).as_bytes());
    let envelope = TransactionEnvelope::new(CommandRequest::new(name, body.clone()));
    let participants = match app.router.participants(&envelope).await {
        Ok(streams) => Ok(streams),
        Err(invalid) => {
            let problem = transaction::mark_module_dependent(app, name, invalid.into());
            Err(batch.unless_behind(problem).await)
        }
    };
    Ok(Admitted {
        name,
        body,
        parts,
        participants,
    })
}

impl Schedule<'_> {
    /// Runs an item once its predecessors have their results, or skips it if one of them was not accepted.
    async fn run_after(
        &self,
        predecessors: BTreeSet<usize>,
        index: usize,
        item: &Item<'_>,
        admitted: Result<Admitted, Box<Problem>>,
    ) -> (usize, ItemResult) {
        let batch = self.batch;
        let mut blocked_by = Vec::new();
        for earlier in predecessors {
            if !*self.accepted[earlier].wait().await {
                blocked_by.push(earlier);
            }
        }
        let answer = if let Some(earlier) = blocked_by.first() {
            let detail = format!(
                "skipped because transaction {earlier} of this batch shares a participant and was not accepted"
            );
            // Clients do not know the participants, so they need this list to decide what to resend.
            Err(Box::new(
                Problem::new(Code::Skipped, detail).with("blocked_by", blocked_by),
            ))
        } else {
            let _permit = self.running.acquire().await;
            Box::pin(run(batch, index, item, admitted)).await
        };
        let _first = self.accepted[index].set(answer.is_ok());
        let reply = match answer {
            Ok(reply) => reply,
            Err(problem) => {
                let problem = batch.unless_behind(problem).await;
                activity::refused("transaction", ("", &item.name), &problem);
                let path = format!("/v1/transactions/{}", item.name);
                problem_reply(batch.app, *problem, &path, batch.parts)
            }
        };
        let result = ItemResult {
            status: reply.status(),
            replayed: reply.headers().contains_key(IDEMPOTENT_REPLAY),
            body: reply.into_body().0,
        };
        (index, result)
    }
}

/// Makes the same checks as the transaction's own route, in the same order, and runs it.
async fn run(
    batch: &Run<'_>,
    index: usize,
    item: &Item<'_>,
    admitted: Result<Admitted, Box<Problem>>,
) -> Answered {
    let (app, key) = (batch.app, item.idempotency_key.as_deref());
    let _running = batch.limits.count(index, key.is_some()).await?;
    let Admitted {
        name,
        body,
        parts,
        participants,
    } = admitted?;
    let headers = CommandHeaders {
        prefer: batch.headers.prefer,
        trace: headers::trace(&batch.parts.headers),
        ..batch.item_headers(key, None, item.occurred_at.as_deref())?
    };
    let parts = parts.as_deref().unwrap_or(batch.parts);
    let decided = transaction::authorize(app, parts, name, &body).await?;
    let parts = decided.as_deref().unwrap_or(parts);
    // Without participants, the item has no place in the order and must not run.
    participants?;
    let options = Options::in_batch(headers, batch.deadline);
    let reply = transaction::run(app, parts, name, body, options).await?;
    if reply.headers().contains_key(IDEMPOTENT_REPLAY) {
        batch.limits.refund();
    }
    Ok(reply)
}
