//! A batch of named transactions. It first finds every item's participants, and then runs the items concurrently.
//!
//! Invariant: an item is submitted only after every earlier item that shares a participant with it was accepted.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use http::{StatusCode, request};
use phalanx_actors::names::StreamName;
use phalanx_actors::request::CommandRequest;
use phalanx_actors::runtime::transaction::TransactionEnvelope;
use phalanx_answers::batches::BatchTransaction;
use phalanx_base::http_values::trace::TraceParent;
use serde_json::value::RawValue;
use tokio::sync::{Semaphore, SetOnce};

use super::{ItemResult, Run};
use crate::api::access;
use crate::api::aggregates::transaction::{self, Options};
use crate::api::problem_reply::problem_reply;
use crate::request::headers::{CommandHeaders, IDEMPOTENT_REPLAY};
use crate::response::answers::timed_out;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, activity};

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
/// Finding participants runs the application's code, so an item first counts against the rate limit. The items that the
/// limit allows run as one wave, whose replays are refunded and make room for the next.
///
/// # Errors
/// 503 if the participants of an item in the first wave cannot be found at present. Nothing has run then.
pub(super) async fn run_all(
    batch: &Run<'_>,
    items: &[BatchTransaction<'_>],
) -> Result<Vec<(usize, ItemResult)>, Box<Problem>> {
    let schedule = Schedule {
        batch,
        accepted: std::iter::repeat_with(SetOnce::new)
            .take(items.len())
            .collect(),
        running: Semaphore::new(batch.limits.width()),
    };
    let mut latest: HashMap<StreamName, usize> = HashMap::new();
    let mut results = Vec::with_capacity(items.len());
    while results.len() < items.len() {
        let first = results.len();
        let wave = match admit_wave(batch, items, first).await {
            Ok(wave) => wave,
            Err(problem) if first == 0 => return Err(problem),
            // Any later item might have to follow this one.
            Err(problem) => (first..items.len()).map(|_| Err(problem.clone())).collect(),
        };
        let mut runs = Vec::with_capacity(wave.len());
        for (index, admitted) in (first..).zip(wave) {
            let streams = (admitted.as_ref().ok()).and_then(|it| it.participants.as_ref().ok());
            // Participants are distinct, so an item never follows itself.
            let earlier =
                (streams.into_iter().flatten()).filter_map(|it| latest.insert(it.clone(), index));
            runs.push(schedule.run_after(earlier.collect(), index, &items[index], admitted));
        }
        results.extend(join_all(runs).await);
    }
    Ok(results)
}

/// Admits the items from `first` on, as far as the rate limit allows.
///
/// # Errors
/// 429 if it allows none, and 503 if an item's participants cannot be found at present.
async fn admit_wave(
    batch: &Run<'_>,
    items: &[BatchTransaction<'_>],
    first: usize,
) -> Result<Vec<Result<Admitted, Box<Problem>>>, Box<Problem>> {
    let mut admissions = Vec::new();
    for (index, item) in items.iter().enumerate().skip(first) {
        match batch.limits.count(index, false).await.map(drop) {
            Ok(()) => admissions.push(admit(batch, item)),
            Err(problem) if index == first => return Err(problem),
            Err(_) => break,
        }
    }
    let admissions = stream::iter(admissions).buffered(batch.limits.width());
    let wave = tokio::time::timeout_at(batch.deadline, admissions.collect::<Vec<_>>()).await;
    let wave = wave.map_err(|_| timed_out(false, batch.app.limits.request_timeout()))?;
    for admitted in &wave {
        if let Err(problem)
        | Ok(Admitted {
            participants: Err(problem),
            ..
        }) = admitted
            && problem.code().describe().status == StatusCode::SERVICE_UNAVAILABLE
        {
            return Err(problem.clone());
        }
    }
    Ok(wave)
}

/// Finds an item's transaction and participants. The application's code runs only for a caller who has a permission
/// for that transaction.
async fn admit(batch: &Run<'_>, item: &BatchTransaction<'_>) -> Result<Admitted, Box<Problem>> {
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
        item: &BatchTransaction<'_>,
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
            Box::pin(run(batch, item, admitted)).await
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
    item: &BatchTransaction<'_>,
    admitted: Result<Admitted, Box<Problem>>,
) -> Answered {
    let (app, key) = (batch.app, item.idempotency_key.as_deref());
    let Admitted {
        name,
        body,
        parts,
        participants,
    } = admitted?;
    let headers = CommandHeaders {
        prefer: batch.headers.prefer,
        trace: TraceParent::of(&batch.parts.headers),
        ..batch.item_headers(key, None, item.occurred_at.as_deref(), item.metadata)?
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
